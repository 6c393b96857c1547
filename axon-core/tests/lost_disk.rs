//! Replicas that lose their disks, on a real file system and over TCP: there is never a second cluster.

use axon_core::archive::{RestorePoint, Selection};
use axon_core::backup::RestoreOptions;
use axon_core::config::Promotion;
use axon_core::storage::StorageError;
use axon_core::{Builder, Cluster, ClusterId, Error};
use axon_testkit::bucket::FaultyBucket;
use axon_testkit::replicas::{self, until_all_vote};
use axon_testkit::{ports, until};
use std::fs;
use std::path::Path;
use std::time::Duration;

const DEADLINE: Duration = Duration::from_mins(1);

/// Returns addresses that stay reserved while their replicas are down.
fn addresses<const N: usize>() -> [String; N] {
    std::array::from_fn(|_| ports::address().to_string())
}

fn replica(root: &Path, name: &str, address: &str) -> Builder {
    Cluster::builder().name(name).data_dir(root.join(name)).listen(address)
}

async fn ready(builder: Builder) -> Cluster {
    let replica = builder.start().await.unwrap();
    replica.wait_ready(DEADLINE).await.unwrap();
    replica
}

fn cluster_id(replica: &Cluster) -> ClusterId {
    replica.status().unwrap().cluster_id
}

/// Starts three replicas with data. The first one created the cluster, the others joined it.
async fn start_three(root: &Path, addresses: &[String; 3]) -> [Cluster; 3] {
    let describe = |number| replica(root, &format!("n{number}"), &addresses[number as usize - 1]);
    let replicas = replicas::start(3, describe).await;
    replicas[0].store().put("color", "green").await.unwrap();
    replicas.try_into().unwrap()
}

async fn lose_disk(root: &Path, name: &str, replica: &Cluster) {
    replica.shutdown().await.unwrap();
    fs::remove_dir_all(root.join(name)).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_first_node_that_lost_its_disk_does_not_create_another_cluster() {
    let (dir, addresses) = (tempfile::tempdir().unwrap(), addresses());
    let [n1, n2, _n3] = start_three(dir.path(), &addresses).await;
    lose_disk(dir.path(), "n1", &n1).await;

    // A start script that always creates a cluster.
    let started = replica(dir.path(), "n1", &addresses[0]).init().start().await;
    let Err(Error::Storage(StorageError::Mismatch { reason, .. })) = started else {
        panic!("it was not rejected")
    };
    assert!(reason.contains("members"), "{reason}");

    let back = ready(replica(dir.path(), "n1", &addresses[0]).join([&addresses[1]])).await;
    assert_eq!(back.store().get("color").await.unwrap().unwrap().value, "green");
    assert_eq!(cluster_id(&back), cluster_id(&n2));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_that_is_created_again_does_not_start_next_to_the_running_one() {
    let (dir, addresses) = (tempfile::tempdir().unwrap(), addresses());
    let [n1, _n2, _n3] = start_three(dir.path(), &addresses).await;
    lose_disk(dir.path(), "n1", &n1).await;

    // A script that creates a cluster before each start.
    let again = replica(dir.path(), "n1", &addresses[0]);
    again.clone().create_cluster().await.unwrap();
    for _ in 0..2 {
        let Err(Error::Quarantined { reason, .. }) = again.clone().start().await else {
            panic!("it started")
        };
        assert!(reason.contains("n1 is a member of cluster"), "{reason}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn listed_nodes_that_all_lost_their_disks_wait_until_the_archive_is_restored() {
    let old = tempfile::tempdir().unwrap();
    let new = tempfile::tempdir().unwrap();
    let addresses: [String; 2] = addresses();
    let bucket = FaultyBucket::default();
    let start = async |root: &Path, name, address| {
        let builder = replica(root, name, address).members(&addresses);
        let builder =
            builder.configure(|config| config.archive_interval = Duration::from_millis(100));
        builder.archive(bucket.archive()).start().await.unwrap()
    };

    let n1 = start(old.path(), "n1", &addresses[0]).await;
    let n2 = start(old.path(), "n2", &addresses[1]).await;
    n1.create_cluster(DEADLINE).await.unwrap();
    n1.wait_ready(DEADLINE).await.unwrap();
    let revision = n1.store().put("color", "green").await.unwrap().revision;
    let is_archived = async || {
        let window = n1.status().ok()?.archive?.windows.pop()?;
        (window.to.revision >= revision).then_some(())
    };
    until("the put is archived", is_archived).await;
    n1.shutdown().await.unwrap();
    n2.shutdown().await.unwrap();

    let n1 = start(new.path(), "n1", &addresses[0]).await;
    let n2 = start(new.path(), "n2", &addresses[1]).await;
    let reasons = || format!("{:?}", [n1.readiness(), n2.readiness()]);
    until("a node names the restore", async || reasons().find("axon-server restore")).await;

    n1.shutdown().await.unwrap();
    let data_dir = new.path().join("n1");
    let target = Cluster::builder().name("n1").data_dir(&data_dir);
    let latest = Selection::from(RestorePoint::Latest);
    target
        .restore_archive(&bucket.archive(), latest, None, RestoreOptions::default(), drop)
        .await
        .unwrap();

    let _n1 = start(new.path(), "n1", &addresses[0]).await;
    n2.wait_ready(DEADLINE).await.unwrap();
    assert_eq!(n2.store().get("color").await.unwrap().unwrap().value, "green");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_cluster_halts_when_a_majority_of_the_first_one_returns() {
    let (dir, addresses) = (tempfile::tempdir().unwrap(), addresses());
    let [n1, n2, n3] = start_three(dir.path(), &addresses).await;
    for replica in [&n2, &n3] {
        replica.shutdown().await.unwrap();
    }
    n1.shutdown().await.unwrap();
    fs::remove_dir_all(dir.path().join("n1")).unwrap();
    let again = replica(dir.path(), "n1", &addresses[0]);
    again.clone().create_cluster().await.unwrap();
    let second = ready(again).await;

    // One of three alone does not stop it: its cluster may have been abandoned.
    let n2 = replica(dir.path(), "n2", &addresses[1]).start().await.unwrap();
    let stopped = tokio::time::timeout(Duration::from_secs(2), second.stopped()).await;
    assert!(stopped.is_err(), "{stopped:?}");
    let n3 = ready(replica(dir.path(), "n3", &addresses[2])).await;
    let cause = second.stopped().await;
    assert!(cause.to_string().contains("n1 is a member of cluster"), "{cause}");
    assert!(second.store().put("color", "red").await.is_err());
    assert_eq!(cluster_id(&n2), cluster_id(&n3));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_list_of_members_works_for_every_start_even_with_an_empty_disk() {
    let (dir, addresses) = (tempfile::tempdir().unwrap(), addresses::<3>());
    let start = |number: usize| {
        let name = format!("n{}", number + 1);
        let builder = replica(dir.path(), &name, &addresses[number]).members(&addresses);
        async move { builder.start().await.unwrap() }
    };
    let (first, second) = (start(0).await, start(1).await);
    // A member that does not answer might belong to a cluster.
    let waits = |one: &Cluster| {
        let reason = one.readiness().unwrap_err().to_string();
        reason.contains(&format!("waiting for {} ", addresses[2]))
    };
    until("they report the missing member", async || {
        (waits(&first) && waits(&second)).then_some(())
    })
    .await;

    let mut replicas = [first, second, start(2).await];
    replicas[0].create_cluster(DEADLINE).await.unwrap();
    for replica in &replicas {
        replica.wait_ready(DEADLINE).await.unwrap();
    }
    until_all_vote(&replicas).await;
    let id = cluster_id(&replicas[0]);
    replicas[0].store().put("color", "green").await.unwrap();
    for number in 0..3 {
        lose_disk(dir.path(), &format!("n{}", number + 1), &replicas[number]).await;
        replicas[number] = start(number).await;
        replicas[number].wait_ready(DEADLINE).await.unwrap();
        until_all_vote(&replicas).await;
        assert_eq!(cluster_id(&replicas[number]), id);
        let found = replicas[number].store().get("color").await.unwrap();
        assert_eq!(found.unwrap().value, "green");
    }
}

#[tokio::test]
async fn a_member_list_without_the_replica_itself_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let listed = replica(dir.path(), "n1", "0.0.0.0:7000").members(["a:7000", "b:7000"]);
    let Some(Error::Config(error)) = listed.start().await.err() else { panic!("not rejected") };
    assert!(error.to_string().contains("`advertise`"), "{error}");
    let creator = replica(dir.path(), "n1", "a:7000").members(["a:7000", "b:7000"]);
    let reader = creator.configure(|config| config.promotion = Promotion::Never);
    assert!(matches!(reader.start().await.err(), Some(Error::Config(_))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_lists_only_loopback_addresses_does_not_start_anew_without_its_disk() {
    let dir = tempfile::tempdir().unwrap();
    let addresses: [String; 1] = addresses();
    let describe = || replica(dir.path(), "n1", &addresses[0]).members(&addresses);
    describe().create_cluster().await.unwrap();
    lose_disk(dir.path(), "n1", &ready(describe()).await).await;

    let empty = describe().start().await.unwrap();
    let waits = until("the node decides", async || match empty.readiness() {
        Ok(()) => Some(false),
        Err(reason) => reason.to_string().contains("create-cluster").then_some(true),
    });
    assert!(waits.await, "it serves an empty store");
}
