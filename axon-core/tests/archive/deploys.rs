//! Deploys that replace every replica while the archive is down.

use super::failures::{INTERVAL, fill};
use super::*;
use axon_core::Builder;
use axon_core::internals::runtime::simulation;
use axon_core::internals::transport::memory::MemNetwork;
use axon_testkit::bucket::Behavior;
use axon_testkit::{replicas, simulate};
use futures_util::future::join_all;
use std::ops::RangeInclusive;
use std::sync::Arc;
use tokio::time::{Instant, sleep};

/// Starts three replicas, and writes while the archive is down. Returns the last revision too.
async fn write_during_an_outage(
    bucket: &FaultyBucket,
    describe: impl Fn(u64) -> Builder,
) -> (Vec<Cluster>, Revision) {
    let running = replicas::start(3, describe).await;
    put(&running[0]).await;
    archived(&running[0]).await;
    sleep(4 * INTERVAL).await;

    bucket.set(Behavior::Denies);
    let revision = fill(&running[0], 3).await;
    (running, revision)
}

/// Replaces the oldest replica with each of `numbers`.
async fn deploy(
    running: &mut Vec<Cluster>,
    numbers: RangeInclusive<u64>,
    describe: impl Fn(u64) -> Builder,
) {
    for number in numbers {
        let joining = describe(number).join([format!("n{}", number - 1)]).start();
        let new = simulation::on_node(number, joining).await.unwrap();
        new.wait_ready(DEADLINE).await.unwrap();
        put(&new).await;

        running.push(new);
        running.remove(0).shutdown().await.unwrap();
    }
    let purged = running[0].status().unwrap().purged_index;
    assert!(purged.0 > 0, "the new replicas have had no snapshot");
}

async fn assert_no_gap(bucket: &FaultyBucket, replica: &Cluster, revision: Revision) {
    bucket.set(Behavior::Healthy);
    let begun = Instant::now();
    assert_eq!(archived(replica).await.windows.len(), 1);
    assert!(begun.elapsed() < 12 * INTERVAL, "{:?}", begun.elapsed());
    assert_restores(bucket, replica, revision).await;
}

fn archiving(builder: Builder, bucket: &FaultyBucket) -> Builder {
    builder.archive(bucket.archive()).configure(|config| config.log_retention_bytes = 0)
}

#[test]
fn entries_that_the_archive_lacks_outlive_a_deploy_without_disks() {
    simulate(1, async {
        let bucket = FaultyBucket::default();
        let network = MemNetwork::new();
        let describe = |number| archiving(replicas::in_memory(&network, number), &bucket);
        let (mut running, revision) = write_during_an_outage(&bucket, describe).await;

        // Each replica is replaced twice, so some pass on what they have got themselves.
        deploy(&mut running, 4..=9, describe).await;
        assert_no_gap(&bucket, &running[0], revision).await;
    });
}

#[test]
#[ignore = "expensive"]
fn entries_that_were_passed_on_outlive_a_restart_of_all_replicas() {
    let root = tempfile::tempdir().unwrap();
    simulate(1, async {
        let bucket = FaultyBucket::default();
        let network = MemNetwork::new();
        let in_memory = |number| archiving(replicas::in_memory(&network, number), &bucket);
        let on_disk = |number| {
            let transport = Arc::new(network.transport(&format!("n{number}")));
            archiving(replicas::on_disk(root.path(), number).transport(transport), &bucket)
        };
        let (mut running, revision) = write_during_an_outage(&bucket, in_memory).await;
        deploy(&mut running, 4..=6, on_disk).await;

        join_all(running.iter().map(Cluster::shutdown)).await;
        let restart = |number| simulation::on_node(number, on_disk(number).start());
        let restarted = join_all((4..=6).map(restart)).await;
        let replica = restarted[0].as_ref().unwrap();
        replica.wait_ready(DEADLINE).await.unwrap();
        assert_no_gap(&bucket, replica, revision).await;

        put(replica).await;
        archived(replica).await;
        sleep(4 * INTERVAL).await;
        assert_eq!(std::fs::read_dir(root.path().join("node4/unarchived")).unwrap().count(), 0);
    });
}
