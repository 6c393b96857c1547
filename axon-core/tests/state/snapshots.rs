//! Snapshot transfer: complete snapshots are installed, all others are rejected.

use super::support::{
    CLUSTER, TestReplica, bootstrap, config, logged, put, rows, sample_commands, settle, simulate,
};
use axon_core::internals::mvcc::transfer::{SnapshotSink, SnapshotSource};
use axon_core::internals::storage::memory::MemState;
use axon_core::internals::storage::redb::RedbState;
use axon_core::serve::{RawOp, Txn};
use axon_core::storage::disk::RealDisk;
use axon_core::storage::{StateStore, StorageError};
use axon_core::{ClusterId, KeyRange, LogIndex};
use bytes::Bytes;
use std::sync::Arc;

/// A store with a checkpoint of several chunks, and the replica that wrote it.
async fn source() -> (MemState, TestReplica) {
    let store = MemState::new();
    let mut replica = TestReplica::open(store.clone()).unwrap();
    replica.apply(&sample_commands(300));
    let mut random = 1_u32;
    for n in 0..3 {
        let noise: String = std::iter::repeat_with(|| {
            random = random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            char::from(b' ' + (random >> 26) as u8)
        })
        .take(axon_testkit::size(100_000, 900_000))
        .collect();
        replica.apply(&[put(&format!("large-{n}"), &noise)]);
    }
    replica.checkpoint().await;
    (store, replica)
}

fn chunks(store: &dyn StateStore) -> Vec<Bytes> {
    let mut source = SnapshotSource::open(store).unwrap();
    std::iter::from_fn(|| source.next_chunk().unwrap()).collect()
}

fn load(store: &dyn StateStore, chunks: &[Bytes]) -> Result<SnapshotSink, StorageError> {
    let mut sink = SnapshotSink::begin(store, Some(CLUSTER))?;
    for chunk in chunks {
        sink.take_chunk(chunk)?;
    }
    Ok(sink)
}

#[test]
fn a_revision_that_is_larger_than_a_chunk_is_sent_in_several() {
    simulate(async {
        let store = MemState::new();
        let mut replica = TestReplica::open(store.clone()).unwrap();
        let keys = (0..200).map(|number| put(&format!("{number:04000}"), ""));
        replica.apply(&[bootstrap()].into_iter().chain(keys).collect::<Vec<_>>());
        replica.apply(&[logged(Txn {
            then: vec![RawOp::delete_range(KeyRange::all())],
            ..Txn::default()
        })]);
        assert_eq!(replica.reader().view().totals().rows[0], 0);
        replica.checkpoint().await;

        let chunks = chunks(&store);
        let content_bytes = |chunk: &Bytes| u32::from_le_bytes(chunk[9..13].try_into().unwrap());
        assert_eq!(chunks.iter().map(content_bytes).max(), Some(64 << 10));
        load(&MemState::new(), &chunks).unwrap().verify().unwrap();
    });
}

#[test]
fn a_transfer_resumes_after_any_chunk() {
    simulate(async {
        let (store, _) = source().await;
        let chunks = chunks(&store);

        for received in 0..=chunks.len() {
            let mut sink = load(&MemState::new(), &chunks[..received]).unwrap();
            let mut rest = SnapshotSource::open(&store).unwrap().resume(sink.rewind()).unwrap();
            while let Some(chunk) = rest.next_chunk().unwrap() {
                sink.take_chunk(&chunk).unwrap();
            }
            sink.verify().unwrap();
        }
    });
}

#[test]
fn a_snapshot_is_installed_unchanged_and_survives_a_restart() {
    simulate(async {
        let (store, from) = source().await;
        let chunks = chunks(&store);
        assert!(chunks.len() >= 4, "header, rows, trailer: {}", chunks.len());
        let directory = tempfile::tempdir().unwrap();
        let open = || RedbState::open(Arc::new(RealDisk), directory.path(), 4 << 20);
        let target =
            Arc::new(RedbState::create(Arc::new(RealDisk), directory.path(), 4 << 20).unwrap());
        let mut to = TestReplica::open_with(target.clone(), config()).unwrap();
        to.apply(&[put("old", "1")]);
        to.checkpoint().await;
        let old_view = to.reader().view();
        let mut applied = to.reader().applied();

        let snapshot = load(&*target, &chunks).unwrap().verify().unwrap();
        assert_eq!(snapshot.position(), &from.state.position());
        to.state.install(snapshot).await.unwrap();

        assert!(old_view.get(b"old").unwrap().is_some(), "an old view shows the old state");
        let expected = rows(&from.reader().view()).unwrap();
        assert_eq!(rows(&to.reader().view()).unwrap(), expected);
        assert_eq!(to.state.position(), from.state.position());
        assert_eq!(to.reader().checkpoint_position(), from.state.position());
        assert_eq!(*applied.borrow_and_update(), from.state.position().index);
        assert_eq!(to.hash(), from.hash());
        assert_eq!(to.reader().metadata(), from.reader().metadata());
        assert_eq!(to.reader().metadata().cluster_id, Some(CLUSTER));

        // Both continue alike.
        let mut from = from;
        (to.next, from.next) = (from.next, from.next);
        assert_eq!(to.apply(&sample_commands(40)), from.apply(&sample_commands(40)));
        assert_eq!(to.hash(), from.hash());
        to.checkpoint().await;
        drop((to, target, old_view));
        settle().await;
        let again = TestReplica::open(open().unwrap()).unwrap();
        assert_eq!(again.hash(), from.hash());
        assert_eq!(rows(&again.reader().view()).unwrap(), rows(&from.reader().view()).unwrap());
    });
}

#[test]
fn an_incomplete_snapshot_is_rejected_and_changes_nothing() {
    simulate(async {
        let (store, _) = source().await;
        let intact = chunks(&store);
        let last = intact.len() - 1;
        let target = MemState::new();
        let mut replica = TestReplica::open(target.clone()).unwrap();
        replica.apply(&[put("k", "v")]);
        replica.checkpoint().await;
        let assert_rejected = |chunks: &[Bytes], why: &str| {
            let result = load(&target, chunks).and_then(SnapshotSink::verify);
            assert!(result.is_err(), "{why}");
        };
        for chunk in 0..intact.len() {
            for byte in (0..intact[chunk].len()).step_by(intact[chunk].len() / 40 + 1) {
                let mut damaged = intact.clone();
                let mut bytes = damaged[chunk].to_vec();
                bytes[byte] ^= 0x10;
                damaged[chunk] = bytes.into();
                assert_rejected(&damaged, &format!("a flip at {byte} of chunk {chunk}"));
            }
            let mut cut = intact.clone();
            cut[chunk] = intact[chunk].slice(1..);
            assert_rejected(&cut, "a chunk cut short");
            let mut missing = intact.clone();
            missing.remove(chunk);
            assert_rejected(&missing, "a missing chunk");
            let mut twice = intact.clone();
            twice.insert(chunk, intact[chunk].clone());
            assert_rejected(&twice, "a chunk that comes twice");
        }
        let mut swapped = intact.clone();
        swapped.swap(1, 2);
        assert_rejected(&swapped, "chunks in the wrong order");
        assert_rejected(&intact[..last], "a stream without its end");
        assert_rejected(&[], "nothing at all");

        // A valid chunk of another snapshot.
        let other = MemState::new();
        let mut another = TestReplica::open(other.clone()).unwrap();
        another.apply(&sample_commands(299));
        another.checkpoint().await;
        let mut mixed = intact.clone();
        mixed[1] = chunks(&other)[1].clone();
        assert_rejected(&mixed, "a chunk of another snapshot");

        let view = replica.reader().view();
        assert_eq!(view.page(&KeyRange::all(), 9, 999).unwrap().len(), 1);
        let reopened = TestReplica::open(target).unwrap();
        assert_eq!(reopened.hash(), replica.hash());
    });
}

#[test]
fn a_snapshot_of_another_cluster_is_rejected() {
    simulate(async {
        let (store, _) = source().await;
        let header = &chunks(&store)[0];
        let target = MemState::new();
        let mut other = SnapshotSink::begin(&target, Some(ClusterId(5))).unwrap();
        assert!(matches!(other.take_chunk(header), Err(StorageError::Mismatch { .. })));
        let mut any = SnapshotSink::begin(&target, None).unwrap();
        any.take_chunk(header).unwrap();
        assert!(any.position().is_some());
    });
}

#[test]
fn an_older_snapshot_is_rejected_and_the_replica_continues() {
    simulate(async {
        let (store, mut replica) = source().await;
        let chunks = chunks(&store);
        replica.apply(&[put("newer", "1")]);
        let snapshot = load(&store, &chunks).unwrap().verify().unwrap();
        let error = replica.state.install(snapshot).await.unwrap_err();
        assert!(matches!(error, StorageError::Mismatch { .. }));
        replica.apply(&[put("newest", "1")]);
        replica.checkpoint().await;
        assert!(replica.reader().view().get(b"newer").unwrap().is_some());
    });
}

/// The rows of a waiting checkpoint must not be written over the snapshot's.
#[test]
fn an_install_cancels_a_waiting_checkpoint() {
    simulate(async {
        let (store, from) = source().await;
        let chunks = chunks(&store);
        let target = MemState::new();
        let mut to = TestReplica::open(target.clone()).unwrap();
        to.durable.send_replace(LogIndex(0));
        to.apply(&[put("old", "1")]);
        let checkpointer = to.state.checkpointer();
        let waiting = tokio::spawn(async move { checkpointer.checkpoint_now().await });
        settle().await;
        let snapshot = load(&target, &chunks).unwrap().verify().unwrap();
        to.state.install(snapshot).await.unwrap();
        to.durable.send_replace(LogIndex(u64::MAX));
        assert_eq!(waiting.await.unwrap().unwrap(), from.state.position());
        settle().await;
        let reopened = TestReplica::open(target).unwrap();
        assert_eq!(reopened.hash(), from.hash());
        assert_eq!(to.reader().view().get(b"old").unwrap(), None);
    });
}
