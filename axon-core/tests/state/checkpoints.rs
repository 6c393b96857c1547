//! When checkpoints are written, and when they must not be.

use super::support::{
    RecordingStore, TestReplica, config, delete, position, put, rows, sample_commands, settle,
    simulate,
};
use axon_core::internals::mvcc::State;
use axon_core::internals::storage::memory::MemState;
use axon_core::{Config, KeyRange, LogIndex};
use axon_testkit::fill;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

fn recording_replica() -> (RecordingStore, TestReplica) {
    let recording = RecordingStore::default();
    let replica = TestReplica::open(recording.clone()).unwrap();
    recording.recorded.lock().unwrap().durable = Some(replica.durable.subscribe());
    (recording, replica)
}

#[test]
fn a_checkpoint_commits_only_after_the_log_is_durable_up_to_it() {
    simulate(async {
        let (recording, mut replica) = recording_replica();
        replica.durable.send_replace(LogIndex(0));
        let last = replica.apply(&sample_commands(30)).len() as u64;
        let checkpointer = replica.state.checkpointer();
        let checkpoint = tokio::spawn(async move { checkpointer.checkpoint_now().await });
        for durable in [0, 1, last - 1] {
            replica.durable.send_replace(LogIndex(durable));
            settle().await;
            assert!(!checkpoint.is_finished());
            assert!(replica.reader().checkpoint_position().is_start());
            assert!(
                recording.recorded.lock().unwrap().commits.is_empty(),
                "not before entry {last}"
            );
        }
        // Entries that are applied while it waits are not part of it.
        replica.apply(&[put("later", "1")]);
        replica.durable.send_replace(LogIndex(last));
        assert_eq!(checkpoint.await.unwrap().unwrap(), position(last));
        assert_eq!(recording.recorded.lock().unwrap().commits, [LogIndex(last)]);
        let reopened = TestReplica::open(recording.store).unwrap();
        assert_eq!(reopened.state.position(), position(last));
        assert_eq!(reopened.reader().view().get(b"later").unwrap(), None);
        assert!(replica.reader().view().get(b"later").unwrap().is_some());
    });
}

#[test]
fn a_log_that_closes_early_fails_the_checkpoint() {
    simulate(async {
        let recording = RecordingStore::default();
        let (durable, receiver) = watch::channel(LogIndex(0));
        let mut state = State::open(Arc::new(recording.clone()), receiver, config()).unwrap();
        state.apply(&[], position(4)).unwrap();
        drop(durable);
        let error = state.checkpointer().checkpoint_now().await.unwrap_err();
        assert!(error.to_string().contains("the log was closed"), "{error}");
        assert_eq!(state.apply(&[], position(4)).unwrap_err(), error);
        assert!(TestReplica::open(recording.store).unwrap().state.position().is_start());
    });
}

#[test]
fn a_large_memtable_starts_a_checkpoint() {
    simulate(async {
        let (recording, mut replica) = recording_replica();
        let batch: Vec<_> = (0..20).map(|n| put(&format!("{n}"), &"v".repeat(1_000))).collect();
        while replica.reader().metrics().memtable_bytes < 64 << 10 {
            assert!(recording.recorded.lock().unwrap().commits.is_empty());
            replica.apply(&batch);
        }
        settle().await;
        assert_eq!(recording.recorded.lock().unwrap().commits.len(), 1);
        assert_eq!(replica.reader().checkpoint_position(), replica.state.position());
        assert_eq!(replica.reader().metrics().memtable_bytes, 0, "the memtable is dropped");
    });
}

#[test]
fn an_old_change_starts_a_checkpoint() {
    simulate(async {
        let (recording, mut replica) = recording_replica();
        let commits = || recording.recorded.lock().unwrap().commits.len();
        tokio::time::sleep(Duration::from_mins(1)).await;
        assert_eq!(commits(), 0, "nothing to write");
        replica.apply(&[put("a", "1")]);
        tokio::time::sleep(Duration::from_millis(4_900)).await;
        assert_eq!(commits(), 0, "not old enough");
        replica.apply(&[put("b", "1")]);
        tokio::time::sleep(Duration::from_millis(200)).await;
        assert_eq!(commits(), 1);
        assert_eq!(replica.reader().checkpoint_position(), replica.state.position());
        tokio::time::sleep(Duration::from_mins(1)).await;
        assert_eq!(commits(), 1);
        replica.apply(&[put("c", "1")]);
        tokio::time::sleep(Duration::from_secs(6)).await;
        assert_eq!(commits(), 2);
    });
}

#[test]
fn apply_waits_while_the_memtable_is_full_and_a_checkpoint_runs() {
    simulate(async {
        let (_, mut replica) = recording_replica();
        replica.durable.send_replace(LogIndex(0));
        let batch: Vec<_> = (0..20).map(|n| put(&format!("{n}"), &"v".repeat(1_000))).collect();
        for _ in 0..8 {
            replica.apply(&batch);
        }
        let waited =
            tokio::time::timeout(Duration::from_mins(1), replica.state.wait_for_capacity()).await;
        assert!(waited.is_err(), "the memtable is full, and the log not durable");
        replica.durable.send_replace(LogIndex(u64::MAX));
        tokio::time::timeout(Duration::from_mins(1), replica.state.wait_for_capacity())
            .await
            .unwrap();
        replica.apply(&batch);
        replica.checkpoint().await;
        assert_eq!(replica.reader().checkpoint_position(), replica.state.position());
    });
}

#[test]
fn each_caller_gets_a_checkpoint_of_what_was_applied_before() {
    simulate(async {
        let (_, mut replica) = recording_replica();
        let mut waiting = Vec::new();
        for batch in sample_commands(200).chunks(17) {
            replica.apply(batch);
            let (checkpointer, requested) =
                (replica.state.checkpointer(), replica.state.position());
            let made = async move { (checkpointer.checkpoint_now().await.unwrap(), requested) };
            waiting.push(tokio::spawn(made));
            tokio::time::sleep(Duration::from_micros(300)).await;
        }
        for made in waiting {
            let (made, requested) = made.await.unwrap();
            assert!(made.covers(&requested));
        }
    });
}

#[test]
fn after_a_failed_checkpoint_there_is_no_other() {
    simulate(async {
        let (recording, mut replica) = recording_replica();
        let mut faults = replica.reader().faults();
        replica.apply(&sample_commands(40));
        let before = rows(&replica.reader().view()).unwrap();
        recording.recorded.lock().unwrap().fail = true;
        let error = replica.state.checkpointer().checkpoint_now().await.unwrap_err();
        recording.recorded.lock().unwrap().fail = false;
        assert_eq!(*faults.borrow_and_update(), Some(error.clone()));
        assert_eq!(replica.try_apply(&[put("a", "1")]), Err(error.clone()));
        let again = replica.state.checkpointer().checkpoint_now().await;
        assert_eq!(again.unwrap_err(), error);
        assert_eq!(recording.recorded.lock().unwrap().commits.len(), 1, "it is not retried");
        assert_eq!(rows(&replica.reader().view()).unwrap(), before, "reads stay correct");
    });
}

/// The same on real threads, where a view may be taken between any two steps of a checkpoint.
#[test]
fn readers_on_other_threads_never_see_a_partial_checkpoint() {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_time().build().unwrap();
    let _inside = runtime.enter();
    let small = fill!(Config { memory_bytes: Some(32 << 10), ..config() });
    let mut replica = TestReplica::open_with(Arc::new(MemState::new()), small).unwrap();
    let reader = replica.reader();
    let done = Arc::new(std::sync::atomic::AtomicBool::new(false));
    let stop = done.clone();
    let watching = std::thread::spawn(move || {
        let mut views = 0;
        while !stop.load(std::sync::atomic::Ordering::Relaxed) || views == 0 {
            // Each round writes the same value under every key, in one batch.
            let view = reader.view();
            let pairs = view.page(&axon_core::KeyRange::all(), 99, 1 << 20).unwrap();
            assert!(pairs.windows(2).all(|pair| pair[0].value == pair[1].value), "{pairs:?}");
            assert!(pairs.is_empty() || pairs.len() == 10);
            views += 1;
        }
        views
    });
    // On a busy machine the checkpoint thread may hardly run within 400 rounds.
    let deadline = std::time::Instant::now() + std::time::Duration::from_mins(1);
    let mut round = 0;
    while round < 400 || replica.reader().metrics().checkpoint_micros.count() <= 3 {
        assert!(std::time::Instant::now() < deadline, "no checkpoints in {round} rounds");
        let batch: Vec<_> =
            (0..10).map(|key| put(&format!("key-{key}"), &format!("{round}"))).collect();
        replica.apply(&batch);
        round += 1;
    }
    runtime.block_on(replica.checkpoint());
    done.store(true, std::sync::atomic::Ordering::Relaxed);
    assert!(watching.join().unwrap() > 0);
    assert!(replica.reader().metrics().checkpoint_micros.count() > 3);
}

#[test]
fn scans_that_keep_skipping_deleted_keys_start_a_checkpoint() {
    simulate(async {
        let mut replica =
            TestReplica::open_with(Arc::new(MemState::new()), Config::default()).unwrap();
        for key in (0..1_000).map(|number| number.to_string()) {
            replica.apply(&[put(&key, ""), delete(&key)]);
        }

        for (scans, checkpoints) in [(10, 0), (100, 1)] {
            for _ in 0..scans {
                replica.reader().view().page(&KeyRange::all(), 1, 0).unwrap();
            }
            settle().await;
            assert_eq!(replica.reader().metrics().checkpoint_micros.count(), checkpoints);
        }
    });
}

#[test]
fn the_checkpoint_of_a_large_store_waits_while_the_memtable_grows_quickly() {
    simulate(async {
        let mut replica = TestReplica::open(MemState::new()).unwrap();
        let put_key = |number: u64| put(&number.to_string(), &"v".repeat(120));
        replica.apply(&(0..500).map(put_key).collect::<Vec<_>>());
        let filled = replica.checkpoint().await;

        for number in 0..30 {
            replica.apply(&[put_key(number), put_key(100 + number)]);
            settle().await;
        }
        assert_eq!(replica.reader().checkpoint_position(), filled);

        tokio::time::sleep(Duration::from_secs(3)).await;
        assert_eq!(replica.reader().checkpoint_position(), replica.state.position());
    });
}
