//! The creation of a cluster of several machines, in simulated time.

use axon_core::internals::transport::memory::MemNetwork;
use axon_core::testing::FaultyDisk;
use axon_core::{Builder, Cluster, Error};
use axon_testkit::bucket::{Behavior, FaultyBucket};
use axon_testkit::{DEADLINE, copy_directory, replicas, simulate};
use futures_util::future::join_all;
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

const MEMBERS: [&str; 3] = ["n1", "n2", "n3"];
/// Much longer than a node takes to join or to create a cluster.
const OBSERVATION: Duration = Duration::from_secs(20);

/// Machines with the addresses `n1`, `n2` and so on.
struct Machines {
    root: TempDir,
    network: MemNetwork,
}

impl Machines {
    fn new() -> Self {
        Self { root: tempfile::tempdir().unwrap(), network: MemNetwork::new() }
    }

    /// Describes the replica `number`, on an empty disk.
    fn empty(&self, number: u64) -> Builder {
        let _ = std::fs::remove_dir_all(self.root.path().join(format!("node{number}")));
        crate::disk_space::describe(self.root.path(), &self.network, number, &FaultyDisk::new())
    }

    async fn start_listed(&self, number: u64) -> Cluster {
        self.empty(number).members(MEMBERS).start().await.unwrap()
    }

    async fn start_three(&self) -> [Cluster; 3] {
        [self.start_listed(1).await, self.start_listed(2).await, self.start_listed(3).await]
    }
}

/// Returns why `replica` has no cluster.
async fn why_waiting(replica: &Cluster) -> String {
    let reason = replica.wait_ready(OBSERVATION).await.unwrap_err().to_string();
    assert!(replica.status().is_err(), "it has a cluster: {reason}");
    reason
}

/// Returns why a request to `replica` creates no cluster.
async fn why_refused(replica: &Cluster) -> String {
    let error = replica.create_cluster(OBSERVATION).await.unwrap_err();
    assert!(matches!(error, Error::Conflict { .. }), "{error}");
    error.to_string()
}

#[test]
fn of_several_requests_one_creates_the_cluster() {
    simulate(1, async {
        let machines = Machines::new();
        let all = machines.start_three().await;

        let results = join_all(all.iter().map(|replica| replica.create_cluster(DEADLINE))).await;
        let [id] = results.iter().flatten().collect::<Vec<_>>()[..] else { panic!("{results:?}") };
        replicas::until_all_vote(&all).await;

        for replica in &all {
            assert_eq!(replica.status().unwrap().cluster_id, *id);
            assert!(why_refused(replica).await.contains(&id.to_string()));
        }
    });
}

#[test]
fn a_request_that_was_refused_creates_nothing_later() {
    simulate(1, async {
        let machines = Machines::new();
        let first = machines.start_listed(1).await;
        let second = machines.start_listed(2).await;
        assert!(why_refused(&second).await.contains("waiting for n3"));

        let _third = machines.start_listed(3).await;
        why_waiting(&first).await;
        second.create_cluster(DEADLINE).await.unwrap();
    });
}

#[test]
fn one_listed_node_can_keep_a_cluster_from_being_created() {
    simulate(1, async {
        let machines = Machines::new();
        let first = machines.start_listed(1).await;
        let _second = machines.start_listed(2).await;
        let assert_refused = async |third: Builder, part: &str| {
            let third = third.start().await.unwrap();
            let reason = why_refused(&first).await;
            assert!(reason.contains(part), "{reason}");
            third.shutdown().await.unwrap();
        };

        assert_refused(machines.empty(3).members(["n1", "n3"]), "another list").await;
        assert_refused(machines.empty(3).join(["n1"]), "only joins").await;

        let expecting = machines.empty(3).expected_cluster_id("7".repeat(32).parse().unwrap());
        assert_refused(expecting.members(MEMBERS), "expects cluster 7777").await;
        why_waiting(&first).await;

        let with_data = machines.empty(3).listen("n3").members(MEMBERS);
        let id = with_data.clone().create_cluster().await.unwrap();
        assert_refused(with_data, &id.to_string()).await;
    });
}

#[test]
fn a_volume_that_is_mounted_late_is_not_overwritten() {
    simulate(1, async {
        let machines = Machines::new();
        let volume = machines.root.path().join("volume");
        let mount_point = machines.root.path().join("mount");
        let transport = Arc::new(machines.network.transport("n1"));

        let original = Cluster::open(&volume).await.unwrap();
        original.store().put("k", "v").await.unwrap();
        original.shutdown().await.unwrap();

        let waiting = Cluster::builder().data_dir(&mount_point).transport(transport);
        let waiting = waiting.members(["n1"]).start().await.unwrap();
        why_waiting(&waiting).await;
        std::fs::remove_dir_all(&mount_point).unwrap();
        copy_directory(&volume, &mount_point);

        waiting.create_cluster(OBSERVATION).await.unwrap_err();
        assert!(waiting.stopped().await.to_string().contains("restart the node"));
        waiting.shutdown().await.unwrap();

        let restarted = Cluster::open(&mount_point).await.unwrap();
        assert_eq!(restarted.store().get("k").await.unwrap().unwrap().value, "v");
    });
}

#[test]
fn no_cluster_is_created_beside_an_archived_one() {
    simulate(1, async {
        let machines = Machines::new();
        let bucket = FaultyBucket::default();
        let describe = || machines.empty(1).members(["n1"]).archive(bucket.archive());

        let lost = describe().start().await.unwrap();
        lost.create_cluster(DEADLINE).await.unwrap();
        lost.store().put("k", "v").await.unwrap();
        sleep(OBSERVATION).await;
        lost.shutdown().await.unwrap();

        let empty = describe().start().await.unwrap();
        assert!(why_refused(&empty).await.contains("the archive already contains"));
        why_waiting(&empty).await;
    });
}

#[test]
fn a_request_waits_for_an_unavailable_archive_but_not_for_a_forbidden_one() {
    simulate(1, async {
        let machines = Machines::new();
        let bucket = FaultyBucket::default();
        let node = machines.empty(1).members(["n1"]).archive(bucket.archive());
        let node = node.start().await.unwrap();

        bucket.set(Behavior::Denies);
        let begun = Instant::now();
        assert!(why_refused(&node).await.contains("no access to the archive"));
        assert!(begun.elapsed() < OBSERVATION / 2);

        bucket.set(Behavior::Throttles);
        assert!(why_refused(&node).await.contains("the archive is unavailable"));

        let recover = async {
            sleep(OBSERVATION / 2).await;
            bucket.set(Behavior::Healthy);
        };
        let (created, ()) = tokio::join!(node.create_cluster(OBSERVATION), recover);
        created.unwrap();
    });
}

#[test]
fn listed_nodes_with_empty_disks_wait_for_the_command() {
    simulate(1, async {
        let machines = Machines::new();
        for replica in &machines.start_three().await {
            let reason = why_waiting(replica).await;
            assert!(reason.contains("axon-server create-cluster --members n1,n2,n3"), "{reason}");
        }
    });
}

#[test]
fn an_empty_node_joins_only_a_cluster_that_it_was_pointed_to() {
    simulate(1, async {
        let machines = Machines::new();
        let first = machines.empty(1).listen("n1").members(["n1", "n4"]);
        let cluster_id = first.clone().create_cluster().await.unwrap();
        let production = first.start().await.unwrap();
        production.wait_ready(DEADLINE).await.unwrap();

        // A node of another cluster has got an address that production still lists.
        for stranger in [machines.empty(4).members(["n4", "n5"]), machines.empty(5).join(["n4"])] {
            let stranger = stranger.start().await.unwrap();
            why_waiting(&stranger).await;
            sleep(OBSERVATION).await;
            assert_eq!(production.members().unwrap().len(), 1);
            stranger.shutdown().await.unwrap();
        }

        let expecting = machines.empty(4).members(["n4", "n5"]).expected_cluster_id(cluster_id);
        expecting.start().await.unwrap().wait_ready(DEADLINE).await.unwrap();
    });
}
