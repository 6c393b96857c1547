//! Clusters that restart, with disks that may be restored from snapshots, in simulated time.

use axon_core::internals::transport::memory::MemNetwork;
use axon_core::testing::FaultyDisk;
use axon_core::{Builder, Cluster};
use axon_testkit::bucket::{Behavior, FaultyBucket};
use axon_testkit::{DEADLINE, replicas, simulate, until};
use futures_util::future::join_all;
use std::time::Duration;
use tempfile::TempDir;

/// A cluster with an archive.
struct Volumes {
    root: TempDir,
    network: MemNetwork,
    bucket: FaultyBucket,
    disks: Vec<FaultyDisk>,
}

impl Volumes {
    fn describe(&self, number: u64) -> Builder {
        let disk = &self.disks[number as usize - 1];
        let builder = crate::disk_space::describe(self.root.path(), &self.network, number, disk);
        builder.archive(self.bucket.archive())
    }

    /// Runs `count` replicas, and then replaces the disks of `restored` of them by snapshots that
    /// lack the last writes.
    async fn rolled_back(count: u64, restored: usize) -> Self {
        let mut volumes = Self {
            root: tempfile::tempdir().unwrap(),
            network: MemNetwork::new(),
            bucket: FaultyBucket::default(),
            disks: (0..count).map(|_| FaultyDisk::new()).collect(),
        };
        let cluster = replicas::start(count, |number| volumes.describe(number)).await;

        put_and_archive(&cluster[0], "before").await;
        let snapshots: Vec<_> = volumes.disks[..restored].iter().map(FaultyDisk::fork).collect();
        for _ in 0..10 {
            put_and_archive(&cluster[0], "after").await;
        }

        join_all(cluster.iter().map(Cluster::kill)).await;
        volumes.disks.splice(..restored, snapshots);
        volumes
    }

    async fn start(&self, numbers: impl IntoIterator<Item = u64>) -> Vec<Cluster> {
        let starting = numbers.into_iter().map(|number| self.describe(number).start());
        join_all(starting).await.into_iter().map(Result::unwrap).collect()
    }
}

async fn put_and_archive(replica: &Cluster, value: &'static str) {
    let revision = replica.store().put("k", value).await.unwrap().revision;
    until("the put is archived", async || {
        let window = replica.status().ok()?.archive?.windows.pop()?;
        (window.to.revision >= revision).then_some(())
    })
    .await;
}

async fn assert_not_serving(replica: &Cluster) {
    let reason = replica.wait_ready(Duration::from_secs(20)).await.unwrap_err().to_string();
    assert!(reason.contains("axon-server restore"), "{reason}");
    assert!(reason.contains("axon-server recover"), "{reason}");

    replica.store().put("k", "again").await.unwrap_err();
    replica.store().get("k").await.unwrap_err();
    assert!(replica.health().unwrap().finding("archive_ahead").is_some());
}

#[test]
#[ignore = "expensive"]
fn a_cluster_that_is_behind_its_archive_does_not_serve() {
    for count in [1, 3] {
        simulate(1, async {
            let volumes = Volumes::rolled_back(count, count as usize).await;

            // Neither time nor a restart changes that.
            for _ in 0..2 {
                let cluster = volumes.start(1..=count).await;
                cluster[0].store().put("k", "at once").await.unwrap_err();
                for replica in &cluster {
                    assert_not_serving(replica).await;
                }
                join_all(cluster.iter().map(Cluster::shutdown)).await;
            }
            assert!(volumes.bucket.paths("fork").is_empty());
        });
    }
}

#[test]
fn restored_voters_wait_for_the_one_that_has_the_archived_writes() {
    simulate(1, async {
        let volumes = Volumes::rolled_back(3, 2).await;
        let restored = volumes.start([1, 2]).await;
        assert_not_serving(&restored[0]).await;

        let _intact = volumes.start([3]).await;
        restored[0].wait_ready(DEADLINE).await.unwrap();
        assert_eq!(restored[0].store().get("k").await.unwrap().unwrap().value, "after");
    });
}

#[test]
fn an_unreachable_archive_does_not_prevent_a_start() {
    for count in [1, 3] {
        simulate(1, async {
            let volumes = Volumes::rolled_back(count, 0).await;
            volumes.bucket.set(Behavior::Hangs);

            let cluster = volumes.start(1..=count).await;
            cluster[0].wait_ready(Duration::from_secs(6)).await.unwrap();
        });
    }
}

#[test]
#[ignore = "expensive"]
fn an_archive_that_answers_late_still_stops_a_cluster_that_is_behind_it() {
    for seconds in [2, 10] {
        simulate(1, async {
            let volumes = Volumes::rolled_back(3, 3).await;
            volumes.bucket.set(Behavior::Denies);
            let cluster = volumes.start(1..=3).await;

            let early = cluster[0].wait_ready(Duration::from_secs(seconds)).await;
            assert_eq!(early.is_ok(), seconds > 3);
            volumes.bucket.set(Behavior::Healthy);
            tokio::time::sleep(Duration::from_secs(10)).await;

            cluster[0].store().put("k", "again").await.unwrap_err();
            assert!(cluster[0].health().unwrap().finding("archive_ahead").is_some());
        });
    }
}

#[test]
fn hashes_are_compared_after_an_election_and_when_a_member_returns() {
    simulate(1, async {
        let volumes = Volumes::rolled_back(3, 0).await;
        let mut cluster = volumes.start(1..=3).await;
        let leader = cluster[0].clone();
        let last_comparison = async || {
            tokio::time::sleep(Duration::from_secs(10)).await;
            leader.status().unwrap().integrity.recorded_index
        };
        let lead = async |replica: &Cluster| {
            replica.wait_ready(DEADLINE).await.unwrap();
            replica.transfer_leadership(Some(replica.status().unwrap().node_id)).await.unwrap();
        };

        lead(&cluster[1]).await;
        let before = last_comparison().await;
        assert_eq!(last_comparison().await, before);

        lead(&leader).await;
        let after_election = last_comparison().await;
        assert!(after_election > before);

        cluster[2].kill().await;
        cluster[2] = volumes.describe(3).start().await.unwrap();
        assert!(last_comparison().await > after_election);
    });
}
