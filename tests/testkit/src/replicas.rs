//! Clusters of replicas in this process.
//!
//! [`TestCluster`](axon_core::testing::TestCluster) is for the tests of a service. This module
//! instead leaves settings, disks and network to the test, and hands it the replicas. Dropping a
//! replica simulates a crash.
//!
//! Replicas are numbered from 1, and replica `number` is at index `number - 1`.

use crate::{DEADLINE, fill, ports, until};
use axon_core::config::Origin;
use axon_core::internals::runtime::simulation;
use axon_core::internals::transport::memory::MemNetwork;
use axon_core::status::Status;
use axon_core::storage::StorageError;
use axon_core::transport::TransportError;
use axon_core::{Builder, Cluster, Config, Error};
use std::path::Path;
use std::sync::Arc;

/// Returns the settings of a replica with a directory under `root`, on a newly reserved port.
pub fn config(root: &Path, name: &str, origin: Origin) -> Config {
    fill!(Config {
        name: name.into(),
        data_dir: Some(root.join(name)),
        listen: Some(ports::address().to_string()),
        origin
    })
}

/// Describes the replica `node{number}` as [`config`] does.
pub fn on_disk(root: &Path, number: u64) -> Builder {
    Cluster::builder().config(config(root, &format!("node{number}"), Origin::Resume))
}

/// Describes the replica `node{number}` with its data in memory, at the address `n{number}` of
/// `network`.
pub fn in_memory(network: &MemNetwork, number: u64) -> Builder {
    let transport = Arc::new(network.transport(&format!("n{number}")));
    Cluster::builder().name(format!("node{number}")).in_memory().transport(transport)
}

/// Starts the `count` replicas that `describe` returns, and waits until all are ready and vote.
///
/// The first replica creates the cluster, and the others join it. In a simulation, each replica
/// runs on the node with its number.
pub async fn start(count: u64, describe: impl Fn(u64) -> Builder) -> Vec<Cluster> {
    // A single replica keeps the default, so that a test can add two more voters.
    let voters = if count == 1 { 3 } else { count as usize };

    let mut replicas: Vec<Cluster> = Vec::new();
    for number in 1..=count {
        let builder = match replicas.first() {
            None => create(describe(number).voters(voters)).await,
            Some(first) => describe(number).join([peer_address(first).await]),
        };
        let replica = simulation::on_node(number, builder.start()).await.unwrap();
        replica.wait_ready(DEADLINE).await.unwrap();
        replicas.push(replica);
    }

    until_all_vote(&replicas).await;
    replicas
}

/// Returns a builder that starts the first member of a new cluster.
async fn create(builder: Builder) -> Builder {
    let mut has_directory = false;
    let builder = builder.configure(|config| has_directory = config.data_dir.is_some());
    if !has_directory {
        return builder.init();
    }

    builder.clone().create_cluster().await.unwrap();
    builder
}

/// Returns the address at which others join the first member of a cluster.
async fn peer_address(first: &Cluster) -> String {
    until("the first member has an address", async || {
        let address = first.members().ok()?.first()?.member.peer_address.clone();
        (!address.is_empty()).then_some(address)
    })
    .await
}

/// Starts a replica that has crashed or stopped, once its directory and its address are released.
pub async fn restart(config: Config) -> Cluster {
    until("the replica's directory and address are released", async || {
        match Cluster::builder().config(config.clone()).start().await {
            Ok(replica) => Some(replica),
            Err(
                Error::Storage(StorageError::Locked { .. })
                | Error::Transport(TransportError::CannotListen { .. }),
            ) => None,
            Err(error) => panic!("{error}"),
        }
    })
    .await
}

/// Waits until each replica knows exactly `replicas` as the voters, and no membership change is in
/// progress.
pub async fn until_all_vote(replicas: &[Cluster]) {
    until("all replicas vote", async || {
        let statuses = statuses(replicas)?;
        let is_settled = |status: &Status| {
            let all_vote = statuses.iter().all(|other| status.voters.contains(&other.node_id));
            let has_no_others = status.voters.len() == replicas.len() && status.learners.is_empty();
            all_vote && has_no_others && !status.joint
        };
        statuses.iter().all(is_settled).then_some(())
    })
    .await;
}

/// Waits until one of `replicas` is the leader, and returns its index.
pub async fn leader(replicas: &[Cluster]) -> usize {
    let is_leader =
        |replica: &Cluster| replica.status().is_ok_and(|status| status.raft_state.is_leader());
    until("a replica is the leader", async || replicas.iter().position(is_leader)).await
}

/// Waits until all replicas have applied the same entries, and asserts that their states are
/// equal. Returns the status of the first one.
pub async fn converge<'a>(replicas: impl IntoIterator<Item = &'a Cluster> + Clone) -> Status {
    let mut statuses = until("all replicas have applied the same entries", async || {
        let statuses = statuses(replicas.clone())?;
        let is_equal = statuses.windows(2).all(|two| two[0].applied_index == two[1].applied_index);
        is_equal.then_some(statuses)
    })
    .await;

    let state = |status: &Status| (status.state_hash, status.revision, status.compacted_revision);
    for status in &statuses {
        assert_eq!(state(status), state(&statuses[0]), "{statuses:?}");
    }
    statuses.swap_remove(0)
}

/// Returns the status of each replica, if all of them have one.
pub fn statuses<'a>(replicas: impl IntoIterator<Item = &'a Cluster>) -> Option<Vec<Status>> {
    replicas.into_iter().map(|replica| replica.status().ok()).collect()
}
