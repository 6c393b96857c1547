//! Random faults in a [`TestCluster`], while a test runs.

use super::cluster::{REPLICAS, TestCluster};
use super::rng::Rng;
use crate::error::Error;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// The longest time between two faults.
const GAP_MILLIS_MAX: u64 = 300;
/// The longest fault: long enough for an election.
const FAULT_MILLIS_MAX: u64 = 2_000;

/// Faults that go on until this is stopped or dropped. Created by [`TestCluster::chaos`].
#[derive(Debug)]
#[must_use = "dropping it ends the faults"]
pub struct Chaos {
    stop: oneshot::Sender<()>,
    task: JoinHandle<Result<Vec<String>, Error>>,
    /// Keeps the task's runtime alive.
    _cluster: TestCluster,
}

impl TestCluster {
    /// Starts random faults: partitions, crashes and transfers of the leadership, one at a time and for up to 2 s each.
    /// The first one begins at once, and hits the leader.
    ///
    /// Calls may fail meanwhile, also with an unknown outcome.
    /// `seed` decides the sequence of faults. They run on real time, so they meet the test at different
    /// moments in each run.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// let cluster = axon_core::testing::TestCluster::start().await?;
    /// let visit = cluster.store(0).with_idempotency_key("visit 1")?;
    /// let chaos = cluster.chaos(7);
    /// while visit.add("visits", 1).await.is_err() {}
    /// let faults = chaos.stop().await?;
    /// assert_eq!(cluster.store(0).add("visits", 0).await?, 1, "after {faults:?}");
    /// # Ok(()) }
    /// ```
    pub fn chaos(&self, seed: u64) -> Chaos {
        let (stop, stopped) = oneshot::channel();
        let task = self.runtime.spawn(run(self.clone(), Rng::new(seed), stopped));
        Chaos { stop, task, _cluster: self.clone() }
    }
}

impl Chaos {
    /// Ends the faults. Returns when all replicas are connected and ready, with a description of each fault.
    ///
    /// Cancel safe: the faults end even if the future is dropped.
    ///
    /// # Errors
    /// If a replica has not recovered from a fault.
    pub async fn stop(self) -> Result<Vec<String>, Error> {
        drop(self.stop);
        self.task.await.unwrap_or(Err(Error::ShutDown))
    }
}

async fn run(
    cluster: TestCluster,
    mut rng: Rng,
    mut stopped: oneshot::Receiver<()>,
) -> Result<Vec<String>, Error> {
    // Returns whether the faults go on.
    let mut pause = async |millis| {
        !stopped.is_terminated()
            && tokio::time::timeout(Duration::from_millis(millis), &mut stopped).await.is_err()
    };
    let mut faults = Vec::new();
    loop {
        let (any, hits_leader) = (rng.below(REPLICAS as u64) as usize, rng.once_in(2));
        let leader = (0..REPLICAS).find(|number| {
            cluster
                .replica(*number)
                .status()
                .is_ok_and(|status| status.leader.is_some_and(|leader| leader.id == status.node_id))
        });
        let victim = leader.filter(|_| hits_leader || faults.is_empty()).unwrap_or(any);
        let millis = rng.below(FAULT_MILLIS_MAX);
        match rng.below(3) {
            0 => {
                faults.push(format!("replica {victim} is isolated for {millis} ms"));
                cluster.isolate(victim);
                pause(millis).await;
            }
            1 => {
                faults.push(format!("replica {victim} crashes for {millis} ms"));
                cluster.crash_with_seed(victim, rng.next_u64()).await;
                pause(millis).await;
                cluster.launch(victim).await?;
            }
            _ => {
                let leader = leader.unwrap_or(any);
                faults.push(format!("replica {leader} hands its leadership over"));
                // It may have lost the leadership already.
                let _ = cluster.replica(leader).transfer_leadership(None).await;
            }
        }
        cluster.heal().await?;
        if !pause(rng.below(GAP_MILLIS_MAX)).await {
            return Ok(faults);
        }
    }
}
