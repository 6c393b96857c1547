//! The minimum version of a service. `sim/versions.rs` tests it under faults.

use axon_core::backup::RestoreOptions;
use axon_core::testing::TestCluster;
use axon_core::{Cluster, Config, Error, Transaction};
use axon_testkit::{DEADLINE, until};
use futures_util::StreamExt;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

fn version(number: u32) -> impl FnOnce(&mut Config) {
    move |config| config.service_version = Some(number)
}

#[track_caller]
fn assert_too_old<T: std::fmt::Debug>(result: Result<T, Error>) {
    let error = result.unwrap_err();
    assert!(matches!(error, Error::ServiceTooOld { minimum: 2, .. }), "{error}");
}

/// Returns the bytes of each file below `path`.
fn contents(path: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for path in fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            found.extend(contents(&path));
        } else {
            found.insert(path.clone(), fs::read(path).unwrap());
        }
    }
    found
}

#[tokio::test]
async fn the_minimum_waits_for_every_member_and_then_refuses_older_builds() {
    let cluster = TestCluster::start_with(version(1)).await.unwrap();
    let raise = async || cluster.replica(0).raise_minimum_version(2).await;
    for number in cluster.numbers() {
        cluster.restart_with(number, version(2)).await.unwrap();
    }

    // A member that was rolled back counts as old, even while it is down.
    cluster.restart_with(2, version(1)).await.unwrap();
    cluster.crash(2).await;
    let error = raise().await.unwrap_err().to_string();
    assert!(error.contains("replica-2") && error.contains("version 1"), "{error}");
    assert_eq!(cluster.store(0).minimum_version().await.unwrap(), 0);

    // One that is down with the new version does not hold the others up.
    cluster.restart_with(2, version(2)).await.unwrap();
    until("its version is recorded", async || {
        let members = cluster.replica(0).members().unwrap();
        members.iter().all(|member| member.service_version == Some(2)).then_some(())
    })
    .await;
    cluster.crash(2).await;

    let store = cluster.store(1);
    let (waited, raised) = tokio::join!(store.wait_for_minimum_version(2), raise());
    waited.and(raised).unwrap();
    cluster.replica(0).raise_minimum_version(1).await.unwrap();
    assert_eq!(store.minimum_version().await.unwrap(), 2);

    assert_too_old(cluster.restart_with(2, version(1)).await);
    assert_too_old(cluster.add().await);
    assert_eq!(cluster.replica(0).members().unwrap().len(), 3);

    cluster.restart_with(2, version(2)).await.unwrap();
    cluster.add_with(version(3)).await.unwrap();
    cluster.add_with(|config| config.service_version = None).await.unwrap();
}

#[tokio::test]
async fn a_raise_does_not_overtake_a_rollback() {
    let cluster = TestCluster::start_with(version(2)).await.unwrap();
    let first = cluster.replica(0);
    until("all versions are recorded", async || {
        first
            .members()
            .unwrap()
            .iter()
            .all(|member| member.service_version == Some(2))
            .then_some(())
    })
    .await;

    // The restart returns when the new version is recorded, which is after the raise has begun.
    let stopped = cluster.replica(2);
    let raising = async {
        while cluster.replica(2).config().service_version == stopped.config().service_version {
            tokio::task::yield_now().await;
        }
        first.raise_minimum_version(2).await
    };
    let (restarted, raised) = tokio::join!(cluster.restart_with(2, version(1)), raising);
    assert!(matches!(raised, Err(Error::Conflict { .. })), "{raised:?}");
    restarted.unwrap();
}

#[tokio::test]
async fn a_removed_member_and_one_without_a_version_are_no_obstacle() {
    let cluster = TestCluster::start_with(version(2)).await.unwrap();
    cluster.add_with(|config| config.service_version = None).await.unwrap();
    let old = cluster.add_with(version(1)).await.unwrap();
    assert!(cluster.replica(0).raise_minimum_version(2).await.is_err());

    cluster.remove(old).await.unwrap();
    cluster.replica(0).raise_minimum_version(2).await.unwrap();
}

#[tokio::test]
async fn an_older_build_changes_nothing_on_disk_and_a_backup_keeps_the_minimum() {
    let root = tempfile::tempdir().unwrap();
    let builder = |name, version| {
        Cluster::builder().data_dir(root.path().join(name)).service_version(version)
    };
    let replica = builder("first", 2).init().start().await.unwrap();
    replica.store().put("k", "v").await.unwrap();
    replica.raise_minimum_version(2).await.unwrap();
    let mut parts = replica.backup().await.unwrap();
    let mut backup = Vec::new();
    while let Some(part) = parts.next().await.unwrap() {
        backup.extend(part);
    }
    drop(parts);
    let cluster_id = replica.status().unwrap().cluster_id;
    replica.shutdown().await.unwrap();

    let before = contents(root.path());
    assert_too_old(builder("first", 1).start().await);
    assert!(contents(root.path()) == before);

    let survey = builder("first", 2).survey(&[root.path().join("first")]).unwrap();
    survey.recover(cluster_id, true).await.unwrap();
    let before = contents(root.path());
    assert_too_old(builder("first", 1).start().await);
    assert!(contents(root.path()) == before);

    // The members of the backup's cluster are gone, and must not hold up the next raise.
    builder("restored", 2).restore(&backup[..], RestoreOptions::default()).unwrap();
    let before = contents(root.path());
    assert_too_old(builder("restored", 1).start().await);
    assert!(contents(root.path()) == before);

    let restored = builder("restored", 3).start().await.unwrap();
    restored.wait_ready(DEADLINE).await.unwrap();
    assert_eq!(restored.store().minimum_version().await.unwrap(), 2);
    restored.raise_minimum_version(3).await.unwrap();
}

#[tokio::test]
async fn a_transaction_that_has_read_the_minimum_runs_again_after_a_raise() {
    let replica = Cluster::builder().in_memory().init().service_version(2).start().await.unwrap();
    let seen = Mutex::new(Vec::new());

    let write = async |tx: &Transaction| {
        seen.lock().unwrap().push(tx.minimum_version());
        tx.put("format", tx.minimum_version().to_string());
        replica.raise_minimum_version(2).await
    };
    replica.store().transact(write).await.unwrap();
    assert_eq!(*seen.lock().unwrap(), [0, 2]);
    assert_eq!(replica.store().get("format").await.unwrap().unwrap().value, "2");
}

#[tokio::test]
async fn an_older_client_of_a_test_cluster_is_refused() {
    let cluster = TestCluster::start_replicas(1, version(2)).await.unwrap();
    let old = cluster.client_with_version(1);
    let mut watch = old.prefix("").watch().start().await.unwrap();

    cluster.replica(0).raise_minimum_version(2).await.unwrap();
    cluster.client_with_version(2).put("k", "new").await.unwrap();
    assert_too_old(old.get("k").await);
    assert_too_old(old.put("k", "old").await);
    assert_too_old(watch.next().await.unwrap());
    assert_eq!(cluster.client().get("k").await.unwrap().unwrap().value, "new");
}
