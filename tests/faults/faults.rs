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
pub enum Fault {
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
pub const PROCESS_FAULTS: [Fault; 10] = [
    Fault::KillLeader,
    Fault::KillFollower,
    Fault::KillMajority,
    Fault::KillAll,
    Fault::PauseLeader,
    Fault::PauseFollower,
    Fault::PauseMajority,
    Fault::Wipe,
    Fault::DiskFull,
    Fault::Delay,
];
/// Faults of the network.
pub const NETWORK_FAULTS: [Fault; 5] = [
    Fault::Isolate,
    Fault::IsolateLeader,
    Fault::ReceivesNothing,
    Fault::SendsNothing,
    Fault::Loss,
];
/// Faults of the wall clocks.
pub const CLOCK_FAULTS: [Fault; 2] = [Fault::ClockJump, Fault::ClocksJump];

/// Chooses and causes faults.
pub struct Faults {
    pub count: BTreeMap<Fault, usize>,
    kinds: Vec<Fault>,
    /// The kinds that are still to come in this round.
    left: Vec<Fault>,
    /// The faults until the network is fast again.
    delayed: usize,
    rng: StdRng,
}

impl Faults {
    pub fn new(kinds: Vec<Fault>, rng: StdRng) -> Self {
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

    async fn cause(&mut self, fault: Fault, cluster: &mut Cluster) -> Check {
        let any = self.rng.random_range(0..NODES);
        let leader = cluster.leader().await.unwrap_or(any);
        let follower = (leader + self.rng.random_range(1..NODES)) % NODES;
        match fault {
            Fault::KillLeader => self.kill(cluster, &[leader]).await,
            Fault::KillFollower => self.kill(cluster, &[follower]).await,
            Fault::KillMajority => self.kill(cluster, &[leader, follower]).await,
            Fault::KillAll => self.kill(cluster, &[0, 1, 2]).await,
            Fault::PauseLeader => self.pause(cluster, &[leader]).await,
            Fault::PauseFollower => self.pause(cluster, &[follower]).await,
            Fault::PauseMajority => self.pause(cluster, &[leader, follower]).await,
            Fault::Wipe => {
                cluster.until_ready().await?;
                cluster.until_caught_up().await?;
                cluster.kill(follower).await?;
                cluster.wipe(follower)?;
                cluster.start_node(follower)?;
                cluster.until_ready().await
            }
            Fault::DiskFull => {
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
            Fault::Delay => {
                cluster.set_round_trip(self.time(20, 400));
                self.delayed = DELAYED_FAULTS;
                let time = self.time(2_000, 5_000);
                tokio::time::sleep(time).await;
                Ok(())
            }
            Fault::Isolate => self.cut(cluster, |from, to| from == any || to == any).await,
            Fault::IsolateLeader => {
                self.cut(cluster, |from, to| from == leader || to == leader).await
            }
            Fault::ReceivesNothing => self.cut(cluster, |_, to| to == leader).await,
            Fault::SendsNothing => self.cut(cluster, |from, _| from == leader).await,
            Fault::Loss => {
                cluster.network.as_ref().ok_or("no network")?.lose()?;
                let time = self.time(2_000, 5_000);
                tokio::time::sleep(time).await;
                cluster.network.as_ref().ok_or("no network")?.heal()
            }
            Fault::ClockJump => self.jump(cluster, &[any]).await,
            Fault::ClocksJump => self.jump(cluster, &[0, 1, 2]).await,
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
