//! Backups: what is restored, what is rejected, and that a rejected restore leaves the directory unchanged.

use axon_core::backup::{self, RestoreOptions, Restored};
use axon_core::config::{History, Origin};
use axon_core::{Cluster, ClusterId, Config, Error, Expect, NodeId, Op, Rejection, Revision, Swap};
use axon_testkit::fill;
use axon_testkit::until;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const DEADLINE: Duration = Duration::from_secs(20);

async fn open(path: &Path) -> Cluster {
    let history = History::Keep { bytes: 1 << 30, age: Duration::from_hours(1) };
    let config =
        fill!(Config { data_dir: Some(path.into()), listen: Some("127.0.0.1:0".into()), history });
    if !path.exists() {
        Cluster::builder().config(config.clone()).create_cluster().await.unwrap();
    }
    let cluster = Cluster::builder().config(config).start().await.unwrap();
    cluster.wait_ready(DEADLINE).await.unwrap();
    cluster
}

async fn take_backup(cluster: &Cluster) -> (Revision, Vec<u8>) {
    let (mut backup, mut file) = (cluster.backup().await.unwrap(), Vec::new());
    while let Some(part) = backup.next().await.unwrap() {
        file.extend_from_slice(&part);
    }
    assert!(backup.next().await.unwrap().is_none());
    (backup.revision(), file)
}

fn restore(file: &[u8], path: &Path) -> Result<backup::Restored, axon_core::Error> {
    Cluster::builder().data_dir(path).restore(file, RestoreOptions::default())
}

/// Returns the files in `path`, if it exists.
fn listing(path: &Path) -> Option<Vec<String>> {
    let entries = fs::read_dir(path).ok()?;
    Some(entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_returns_everything_except_the_cluster_and_its_members() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = open(&dir.path().join("old")).await;
    let store = cluster.store();
    let first = store.put("a", "1").await.unwrap().revision;
    store.put("a", "2").await.unwrap();
    store.put("gone", "x").await.unwrap();
    store.delete("gone").await.unwrap();
    let once = store.with_idempotency_key("key-1").unwrap().put("once", "v").await.unwrap();
    let large = vec![7; 900 << 10];
    for number in 0..4 {
        store.put(format!("large/{number}"), large.clone()).await.unwrap();
    }
    let (revision, file) = take_backup(&cluster).await;
    let old = cluster.status().unwrap();
    assert_eq!(revision, old.revision);

    let path = dir.path().join("new");
    let restored = restore(&file[..], &path).unwrap();
    let Restored { cluster_id, node_id, .. } = restored;
    assert_ne!(cluster_id, old.cluster_id);
    assert_eq!(node_id, NodeId(2), "ids are not reused");
    assert!(restored.revision > revision);
    assert_eq!(restored.contents.keys, 6);

    let new = open(&path).await;
    let status = new.status().unwrap();
    assert_eq!((status.cluster_id, status.node_id), (cluster_id, node_id));
    assert_eq!(status.voters, [node_id]);
    assert_eq!(status.revision, restored.revision);
    let store = new.store();
    let changed = store.get("a").await.unwrap().unwrap().mod_revision;
    assert_eq!(changed, first.next(), "revisions keep their meaning");
    assert_eq!(store.get("large/3").await.unwrap().unwrap().value, large);
    let again = store.with_idempotency_key("key-1").unwrap();
    assert_eq!(again.put("once", "v").await.unwrap(), once, "idempotency keys are restored");
    let other = store.with_idempotency_key("key-1").unwrap().put("once", "w").await;
    assert_eq!(other.unwrap_err(), Error::Rejected(Rejection::IdempotencyMismatch));
}

/// Revisions that a client remembers from the old cluster are rejected by the new one, unless they are still
/// valid.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_revision_is_used_twice_however_often_a_backup_is_restored() {
    let dir = tempfile::tempdir().unwrap();
    let old = open(&dir.path().join("old")).await;
    let green = old.store().put("color", "green").await.unwrap().revision;
    let (_, file) = take_backup(&old).await;
    let mut revisions = vec![old.store().put("color", "red").await.unwrap().revision];
    for attempt in 0..3 {
        let path = dir.path().join(format!("new{attempt}"));
        restore(&file[..], &path).unwrap();
        let new = open(&path).await;
        let store = new.store();
        let color = store.get("color").await.unwrap().unwrap();
        assert_eq!((color.mod_revision, color.value.as_ref()), (green, &b"green"[..]), "unchanged");
        for revision in &revisions {
            let watch = store.watch("color").from(revision.next()).start().await;
            assert!(
                matches!(watch.err(), Some(Error::Compacted { .. })),
                "the watch has to start again"
            );
            let read = store.snapshot_at(*revision).await;
            assert!(matches!(read.err(), Some(Error::Compacted { .. })));
        }
        let blue = store.put("color", "blue").await.unwrap().revision;
        assert!(revisions.iter().all(|revision| *revision < blue), "{blue:?} after {revisions:?}");
        assert!(blue.0 < 1 << 53, "exact in JSON");
        for revision in &revisions {
            let result = store.put_if("color", Expect::ModRevision(*revision), "x").await.unwrap();
            assert!(matches!(result, Swap::Conflict(Some(_))));
        }
        revisions.push(blue);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_nodes_join_a_restored_cluster_with_new_ids_and_become_equal() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = open(&dir.path().join("old")).await;
    for number in 0..100 {
        cluster.store().put(format!("k{number}"), "v").await.unwrap();
    }
    let (_, file) = take_backup(&cluster).await;
    restore(&file[..], &dir.path().join("new")).unwrap();
    let new = open(&dir.path().join("new")).await;
    let address = async || {
        let members = new.members().unwrap();
        Some(members[0].member.peer_address.clone()).filter(|address| !address.is_empty())
    };
    let address = until("its address is known", address).await;
    let joiner = Cluster::builder()
        .config(fill!(Config {
            name: "node2".into(),
            data_dir: Some(dir.path().join("joiner")),
            listen: Some("127.0.0.1:0".into()),
            origin: Origin::Join(vec![address])
        }))
        .start();
    let joiner = joiner.await.unwrap();
    joiner.wait_ready(DEADLINE).await.unwrap();
    assert_eq!(joiner.status().unwrap().node_id, NodeId(3));
    until("both are equal", async || {
        let (one, two) = (new.status().ok()?, joiner.status().ok()?);
        let settled = one.learners.len() == 1 && one.applied_index == two.applied_index;
        (settled && one.state_hash == two.state_hash).then_some(())
    })
    .await;
    assert!(joiner.store().get("k99").await.unwrap().is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_during_writes_shows_one_revision() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = open(&dir.path().join("old")).await;
    let (done, store) = (AtomicBool::new(false), cluster.store());
    let put = |key: &'static str, number: u64| Op::put(key, number.to_string());
    let writing = async {
        let mut number = 0_u64;
        while !done.load(Ordering::Relaxed) {
            number += 1;
            store.txn().then([put("left", number), put("right", number)]).commit().await.unwrap();
        }
    };
    let backing_up = async {
        // A backup may be faster than a write, so only those of different revisions count.
        let mut files = BTreeMap::new();
        while files.len() < 5 {
            files.extend([take_backup(&cluster).await]);
        }
        done.store(true, Ordering::Relaxed);
        files
    };
    let ((), files) = tokio::join!(writing, backing_up);
    for (number, (revision, file)) in files.into_iter().enumerate() {
        let path = dir.path().join(number.to_string());
        let restored = restore(&file[..], &path).unwrap();
        assert!(restored.revision > revision);
        let new = open(&path).await;
        let store = new.store();
        let (left, right) = (store.get("left").await.unwrap(), store.get("right").await.unwrap());
        let value = |pair: &Option<axon_core::KeyValue>| {
            pair.as_ref().map(|pair| (pair.value.clone(), pair.mod_revision))
        };
        assert_eq!(value(&left), value(&right));
        assert!(left.is_none_or(|left| left.mod_revision == revision));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_backup_is_rejected_and_leaves_the_directory_unchanged() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = open(&dir.path().join("old")).await;
    for number in 0..20 {
        cluster.store().put(format!("k{number}"), "value").await.unwrap();
    }
    let (_, file) = take_backup(&cluster).await;
    let (missing, empty) = (dir.path().join("missing"), dir.path().join("empty"));
    fs::create_dir(&empty).unwrap();
    let expect_rejected = |bad: &[u8], path: &Path, what: &str| {
        let before = listing(path);
        let error = restore(bad, path).expect_err(what).to_string();
        assert!(error.contains("backup"), "{what}: {error}");
        assert_eq!(listing(path), before, "{what}");
    };
    // The whole header and end, and a sample of the bytes in between.
    let len = file.len();
    let sample = |at: &usize| *at < 20 || *at > len - 8 || at.is_multiple_of(61);
    for at in (0..len).filter(sample) {
        let mut bad = file.clone();
        bad[at] ^= 1 << (at % 8);
        expect_rejected(&bad, &missing, &format!("byte {at} of {len}"));
        expect_rejected(&file[..at], &empty, &format!("cut at {at} of {len}"));
    }
    expect_rejected(&[&file[..], &[0]].concat(), &empty, "a byte after the end");
    expect_rejected(b"PK\x03\x04 some other file", &empty, "a wrong file");
    restore(&file[..], &empty).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_needs_an_empty_directory_and_a_new_cluster_id() {
    let dir = tempfile::tempdir().unwrap();
    let old = dir.path().join("old");
    let cluster = open(&old).await;
    cluster.store().put("k", "v").await.unwrap();
    let (_, file) = take_backup(&cluster).await;
    let id = cluster.status().unwrap().cluster_id;
    let restore_error = |path: &Path| restore(&file, path).unwrap_err().to_string();
    assert!(restore_error(&old).contains("already contains a replica"));
    assert!(cluster.store().get("k").await.unwrap().is_some(), "the replica keeps running");

    let full = dir.path().join("full");
    fs::create_dir(&full).unwrap();
    fs::write(full.join("thesis.tex"), "").unwrap();
    assert!(restore_error(&full).contains("thesis.tex"));

    let new = dir.path().join("new");
    let restore_as = |name, id| {
        let options = fill!(RestoreOptions { cluster_id: Some(id), drop_tokens: false });
        Cluster::builder().name(name).data_dir(&new).restore(&file[..], options)
    };
    assert!(restore_as("node1", id).unwrap_err().to_string().contains("needs a new id"));
    assert!(listing(&new).is_none());
    assert!(restore_as("No Name", ClusterId(7)).unwrap_err().to_string().contains("name"));
    assert_eq!(restore_as("node1", ClusterId(7)).unwrap().cluster_id, ClusterId(7));
}

#[tokio::test]
async fn a_backup_has_no_history_and_can_be_inspected() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::open(dir.path().join("old")).await.unwrap();
    let mut rng = axon_core::internals::Rng::new(1);
    let noise: Vec<u8> = (0..100_000).flat_map(|_| rng.next_u64().to_le_bytes()).collect();
    for _ in 0..12 {
        cluster.store().put("k", noise.clone()).await.unwrap();
    }
    cluster.store().put("k", "small").await.unwrap();
    let (revision, file) = take_backup(&cluster).await;
    assert!(file.len() < 4096, "{} bytes", file.len());
    let contents = backup::inspect(&file[..]).unwrap();
    assert_eq!((contents.revision, contents.keys), (revision, 1));
    let restored = restore(&file[..], &dir.path().join("new")).unwrap();
    assert_eq!(restored.contents, contents);
}

#[tokio::test]
async fn the_first_backup_of_a_new_cluster_has_its_id() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::open(dir.path().join("old")).await.unwrap();
    let (_, file) = take_backup(&cluster).await;
    let cluster_id = Some(cluster.status().unwrap().cluster_id);
    let same = fill!(RestoreOptions { cluster_id, drop_tokens: false });
    let builder = Cluster::builder().data_dir(dir.path().join("new"));
    assert!(builder.restore(&file[..], same).unwrap_err().to_string().contains("needs a new id"));
}

/// No checksum covers the format number, but the rows of one format are invalid in the others.
#[tokio::test]
async fn a_backup_with_a_damaged_format_number_is_rejected() {
    const FORMAT_OFFSET: usize = 8;

    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::open(dir.path()).await.unwrap();
    let (_, file) = take_backup(&cluster).await;

    for flip in 1..=u8::MAX {
        let mut damaged = file.clone();
        damaged[FORMAT_OFFSET] ^= flip;
        assert!(backup::inspect(&damaged[..]).is_err(), "{flip:#b} was not detected");
    }
}

/// The file was written by the first version of this format: `a` = `1`, then `2`, and `b` = all byte values.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_of_format_1_can_be_restored() {
    let dir = tempfile::tempdir().unwrap();
    let file = include_bytes!("fixtures/backup-1.axon");
    let restored = restore(&file[..], dir.path()).unwrap();
    assert_eq!(restored.contents.keys, 2);
    let cluster = open(dir.path()).await;
    let found = cluster.store().get("a").await.unwrap().unwrap();
    assert_eq!((found.value.as_ref(), found.mod_revision), (&b"2"[..], Revision(3)));
    let every: Vec<u8> = (0..=255).collect();
    assert_eq!(cluster.store().get("b").await.unwrap().unwrap().value, Bytes::from(every));

    let mut newer = file.to_vec();
    newer[8] = 99;
    let error = restore(&newer[..], &dir.path().join("new")).unwrap_err();
    assert!(error.to_string().contains("use a newer version"), "{error}");
}
