//! Random faults in a [`TestCluster`], while a test runs.

use super::cluster::TestCluster;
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
    /// Starts random faults: partitions, crashes and leadership transfers, one at a time and for up
    /// to 2 s each. The first one begins at once, and hits the leader.
    ///
    /// Calls may fail meanwhile, even with an unknown outcome. `seed` decides the sequence of
    /// faults. They run on real time, so they meet the test at different moments in each run.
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
        let task = self.runtime.spawn(inject_faults(self.clone(), Rng::new(seed), stopped));
        Chaos { stop, task, _cluster: self.clone() }
    }
}

impl Chaos {
    /// Ends the faults. Returns when all replicas are connected and ready, with a description of
    /// each fault.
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

/// Injects one fault after another, until the sender of `stopped` is dropped. Returns their
/// descriptions.
async fn inject_faults(
    cluster: TestCluster,
    mut rng: Rng,
    mut stopped: oneshot::Receiver<()>,
) -> Result<Vec<String>, Error> {
    let mut faults = Vec::new();
    loop {
        let numbers = cluster.numbers();
        let random_replica = numbers[rng.below(numbers.len() as u64) as usize];
        let hits_leader = rng.once_in(2) || faults.is_empty();
        let leader = find_leader(&cluster).unwrap_or(random_replica);
        let victim = if hits_leader { leader } else { random_replica };
        let millis = rng.below(FAULT_MILLIS_MAX);

        match rng.below(3) {
            0 => {
                faults.push(format!("replica {victim} is isolated for {millis} ms"));
                cluster.isolate(victim);
                pause(millis, &mut stopped).await;
            }
            1 => {
                faults.push(format!("replica {victim} crashes for {millis} ms"));
                cluster.crash_with_seed(victim, rng.next_u64()).await;
                pause(millis, &mut stopped).await;
                cluster.launch(victim).await?;
            }
            _ => {
                faults.push(format!("replica {leader} hands its leadership over"));
                // It may have lost the leadership already.
                let _ = cluster.replica(leader).transfer_leadership(None).await;
            }
        }
        cluster.heal().await?;

        pause(rng.below(GAP_MILLIS_MAX), &mut stopped).await;
        if stopped.is_terminated() {
            return Ok(faults);
        }
    }
}

/// Waits for `millis`, or until the faults are stopped.
async fn pause(millis: u64, stopped: &mut oneshot::Receiver<()>) {
    // A receiver panics if it is polled again after it has ended.
    if !stopped.is_terminated() {
        let _ = tokio::time::timeout(Duration::from_millis(millis), stopped).await;
    }
}

/// Returns the number of a replica that considers itself the leader.
fn find_leader(cluster: &TestCluster) -> Option<usize> {
    cluster.numbers().into_iter().find(|number| {
        let Ok(status) = cluster.replica(*number).status() else { return false };
        status.leader.is_some_and(|leader| leader.id == status.node_id)
    })
}
