//! Faults of processes, disks, networks and clocks: one after the other in random order, each repaired after
//! a while.
//!
//! A majority of intact logs always comes back, because Axon promises nothing without one: data is only wiped
//! after all other nodes have caught up.

use axon_testkit::harness::cluster::{Cluster, NODES, SMALL_DISK};
use axon_testkit::harness::{Check, clocks};
use rand::RngExt;
use rand::rngs::StdRng;
use rustix::process::Signal;
use std::collections::BTreeMap;
use std::time::Duration;

/// Longer than the retention of history, sessions and idempotency keys by time, where it is set to an hour.
const JUMP_SECONDS: i64 = 3_700;

/// The other faults that happen during a delay.
const DELAYED_FAULTS: usize = 3;

/// A kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClusterFault {
    KillLeader,
    KillFollower,
    KillMajority,
    KillAll,
    PauseLeader,
    PauseFollower,
    PauseMajority,
    Wipe,
    DiskFull,
    Delay,
    Isolate,
    IsolateLeader,
    ReceivesNothing,
    SendsNothing,
    Loss,
    ClockJump,
    ClocksJump,
}

/// Faults of processes and disks, and the one of the network that needs no namespace.
pub const PROCESS_FAULTS: [ClusterFault; 10] = [
    ClusterFault::KillLeader,
    ClusterFault::KillFollower,
    ClusterFault::KillMajority,
    ClusterFault::KillAll,
    ClusterFault::PauseLeader,
    ClusterFault::PauseFollower,
    ClusterFault::PauseMajority,
    ClusterFault::Wipe,
    ClusterFault::DiskFull,
    ClusterFault::Delay,
];
/// Faults of the network.
pub const NETWORK_FAULTS: [ClusterFault; 5] = [
    ClusterFault::Isolate,
    ClusterFault::IsolateLeader,
    ClusterFault::ReceivesNothing,
    ClusterFault::SendsNothing,
    ClusterFault::Loss,
];
/// Faults of the wall clocks.
pub const CLOCK_FAULTS: [ClusterFault; 2] = [ClusterFault::ClockJump, ClusterFault::ClocksJump];

/// Chooses and causes faults.
pub struct FaultInjector {
    pub count: BTreeMap<ClusterFault, usize>,
    kinds: Vec<ClusterFault>,
    /// The kinds that are still to come in this round.
    left: Vec<ClusterFault>,
    /// The faults until the network is fast again.
    delayed: usize,
    rng: StdRng,
}

impl FaultInjector {
    pub fn new(kinds: Vec<ClusterFault>, rng: StdRng) -> Self {
        Self { count: BTreeMap::new(), left: Vec::new(), delayed: 0, kinds, rng }
    }

    /// Causes one fault and repairs it. Each kind comes once before any comes again.
    pub async fn next(&mut self, cluster: &mut Cluster) -> Check {
        if self.left.is_empty() {
            self.left.clone_from(&self.kinds);
        }
        let at = self.rng.random_range(0..self.left.len());
        let fault = self.left.swap_remove(at);
        println!("  {fault:?}");
        self.cause(fault, cluster).await.map_err(|error| format!("{fault:?}: {error}"))?;
        match self.delayed.checked_sub(1) {
            Some(left) => self.delayed = left,
            None => cluster.set_round_trip(Duration::ZERO),
        }
        *self.count.entry(fault).or_default() += 1;
        tokio::time::sleep(self.time(300, 1_500)).await;
        Ok(())
    }

    fn time(&mut self, from_ms: u64, to_ms: u64) -> Duration {
        Duration::from_millis(self.rng.random_range(from_ms..to_ms))
    }

    async fn cause(&mut self, fault: ClusterFault, cluster: &mut Cluster) -> Check {
        let any = self.rng.random_range(0..NODES);
        let leader = cluster.leader().await.unwrap_or(any);
        let follower = (leader + self.rng.random_range(1..NODES)) % NODES;
        match fault {
            ClusterFault::KillLeader => self.kill(cluster, &[leader]).await,
            ClusterFault::KillFollower => self.kill(cluster, &[follower]).await,
            ClusterFault::KillMajority => self.kill(cluster, &[leader, follower]).await,
            ClusterFault::KillAll => self.kill(cluster, &[0, 1, 2]).await,
            ClusterFault::PauseLeader => self.pause(cluster, &[leader]).await,
            ClusterFault::PauseFollower => self.pause(cluster, &[follower]).await,
            ClusterFault::PauseMajority => self.pause(cluster, &[leader, follower]).await,
            ClusterFault::Wipe => {
                cluster.until_ready().await?;
                cluster.until_caught_up().await?;
                cluster.kill(follower).await?;
                cluster.wipe(follower)?;
                cluster.start_node(follower)?;
                cluster.until_ready().await
            }
            ClusterFault::DiskFull => {
                let disk = cluster.small_disk.as_ref().ok_or("no small disk")?;
                disk.fill()?;
                let time = self.time(2_000, 5_000);
                tokio::time::sleep(time).await;
                cluster.small_disk.as_ref().ok_or("no small disk")?.free()?;
                if cluster.nodes[SMALL_DISK].pid().is_none() {
                    cluster.start_node(SMALL_DISK)?;
                }
                Ok(())
            }
            ClusterFault::Delay => {
                cluster.set_round_trip(self.time(20, 400));
                self.delayed = DELAYED_FAULTS;
                let time = self.time(2_000, 5_000);
                tokio::time::sleep(time).await;
                Ok(())
            }
            ClusterFault::Isolate => self.cut(cluster, |from, to| from == any || to == any).await,
            ClusterFault::IsolateLeader => {
                self.cut(cluster, |from, to| from == leader || to == leader).await
            }
            ClusterFault::ReceivesNothing => self.cut(cluster, |_, to| to == leader).await,
            ClusterFault::SendsNothing => self.cut(cluster, |from, _| from == leader).await,
            ClusterFault::Loss => {
                cluster.network.as_ref().ok_or("no network")?.lose()?;
                let time = self.time(2_000, 5_000);
                tokio::time::sleep(time).await;
                cluster.network.as_ref().ok_or("no network")?.heal()
            }
            ClusterFault::ClockJump => self.jump(cluster, &[any]).await,
            ClusterFault::ClocksJump => self.jump(cluster, &[0, 1, 2]).await,
        }
    }

    async fn kill(&mut self, cluster: &mut Cluster, nodes: &[usize]) -> Check {
        for node in nodes {
            cluster.kill(*node).await?;
        }
        let time = self.time(0, 3_000);
        tokio::time::sleep(time).await;
        cluster.start_all()
    }

    async fn pause(&mut self, cluster: &mut Cluster, nodes: &[usize]) -> Check {
        for node in nodes {
            cluster.nodes[*node].process()?.signal(Signal::STOP)?;
        }
        let time = self.time(500, 5_000);
        tokio::time::sleep(time).await;
        nodes.iter().try_for_each(|node| cluster.nodes[*node].process()?.signal(Signal::CONT))
    }

    async fn cut(&mut self, cluster: &mut Cluster, chosen: impl Fn(usize, usize) -> bool) -> Check {
        let network = cluster.network.as_ref().ok_or("no network")?;
        network.cut(&network.links(chosen))?;
        let time = self.time(1_000, 5_000);
        tokio::time::sleep(time).await;
        network.heal()
    }

    async fn jump(&mut self, cluster: &mut Cluster, nodes: &[usize]) -> Check {
        for node in nodes {
            let seconds = if self.rng.random() { JUMP_SECONDS } else { -JUMP_SECONDS };
            clocks::set(cluster.root(), &format!("node{}", node + 1), seconds)?;
        }
        // The library reads the offset once a second.
        let time = self.time(1_500, 3_000);
        tokio::time::sleep(time).await;
        Ok(())
    }
}
