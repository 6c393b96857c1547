//! Injects one fault after another, and heals some of them in between. The name is Jepsen's.
//!
//! The nemesis corrupts the data of at most one replica in a run, so that a majority stays intact.
//! All other faults may affect all replicas at once.
//!
//! This file has the schedule and the faults of processes and clocks. [`network`], [`disks`] and
//! [`membership`] have the rest.

mod disks;
mod membership;
pub mod network;

use crate::invariants::Voted;
use crate::plan::FaultKind;
use crate::random::{choose, millis_between, one_of};
use crate::simulation::{Instance, SimReplica, Simulation};
use axon_core::internals::Rng;
use axon_core::internals::runtime::{self, simulation};
use axon_core::internals::transport::memory::Cut;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;

/// One in this many faults is preceded by a period with a healthy network.
const QUIET_ONCE_IN: u64 = 6;

/// The fault injector of a run.
pub struct Nemesis {
    sim: Arc<Simulation>,
    rng: Rng,
    /// The number of faults so far. An attempt that finds no suitable replica does not count.
    pub faults: usize,
    votes: mpsc::UnboundedReceiver<Voted>,
    /// When each stopped replica restarts, or each paused one resumes.
    restarts: BTreeMap<u64, Instant>,
    /// The number of crashes that are still to follow a vote.
    voters_to_crash: u64,
    /// The number of the next replica that joins.
    next_number: u64,
}

impl Nemesis {
    pub fn new(sim: Arc<Simulation>, rng: Rng, votes: mpsc::UnboundedReceiver<Voted>) -> Self {
        let next_number = sim.plan.replicas + 1;
        let restarts = BTreeMap::new();
        Self { sim, rng, faults: 0, votes, restarts, voters_to_crash: 0, next_number }
    }

    /// Injects the planned number of faults.
    pub async fn run(&mut self) {
        while self.faults < self.sim.plan.faults && !self.sim.has_failed() {
            let next_fault_at = self.random_time_within(self.sim.plan.gap_max);
            self.wait_until(next_fault_at).await;

            self.heal_network_at_random();
            self.restart_halted().await;
            self.retire_replicas().await;
            if self.rng.once_in(QUIET_ONCE_IN) {
                self.let_cluster_recover().await;
            }

            let kind = self.sim.plan.next_fault(&mut self.rng);
            if self.inject(kind).await {
                self.faults += 1;
            }
        }
    }

    /// Heals the network for a while. Otherwise the faults could keep the cluster from committing
    /// anything, and a run without acknowledged writes cannot show that one is lost.
    async fn let_cluster_recover(&mut self) {
        self.sim.trace.note("the network is healthy");
        self.sim.heal_network();

        let quiet_until = self.random_time_within(Duration::from_secs(2));
        self.wait_until(quiet_until).await;
    }

    /// Waits until `until`. Meanwhile, restarts the replicas that are due and crashes voters.
    async fn wait_until(&mut self, until: Instant) {
        loop {
            self.restart_due().await;

            let next_restart = self.restarts.values().min().copied().unwrap_or(until);
            let wake_at = next_restart.min(until).max(runtime::now() + Duration::from_millis(1));
            tokio::select! {
                biased;
                Some(Voted { number }) = self.votes.recv() => self.maybe_crash_voter(number).await,
                () = tokio::time::sleep_until(wake_at) => {}
            }

            if runtime::now() >= until || self.sim.has_failed() {
                return;
            }
        }
    }

    /// Injects a fault. Returns `false` if no replica is suitable.
    async fn inject(&mut self, kind: FaultKind) -> bool {
        match kind {
            FaultKind::Partition => self.partition(),
            FaultKind::Isolate => {
                let cut = if self.rng.once_in(3) { Cut::Break } else { Cut::Stall };
                self.isolate(cut);
            }
            FaultKind::OneWay => return self.cut_one_way(),
            FaultKind::SlowNetwork => self.slow_network(),
            FaultKind::CrashAll => self.crash_all().await,
            FaultKind::Add => return self.add_replica().await,
            FaultKind::Remove => return self.remove_replica(),
            FaultKind::Transfer => return self.transfer_leadership(),
            FaultKind::CrashVoter => {
                self.voters_to_crash += 1 + self.rng.below(3);
                self.note_fault("voters will crash");
            }
            _ => {
                let Some(number) = self.choose_target() else { return false };
                return self.inject_into(kind, number).await;
            }
        }
        true
    }

    /// Injects a fault into one replica. Returns `false` if that is not safe now.
    async fn inject_into(&mut self, kind: FaultKind, number: u64) -> bool {
        match kind {
            FaultKind::DiskError => self.fail_disk(number),
            FaultKind::SlowDisk => self.slow_disk(number),
            FaultKind::FullDisk => self.fill_or_free_disk(number),
            FaultKind::Clock => self.shift_clock(number),
            FaultKind::Corruption => return self.corrupt(number).await,
            _ => self.take_down(kind, number).await,
        }
        true
    }

    /// Returns a running replica that is not paused. One time in three, it prefers the leader.
    fn choose_target(&mut self) -> Option<u64> {
        let active = self.sim.replicas_where(SimReplica::is_active);
        let leader = self.sim.leader().filter(|leader| active.contains(leader));
        if leader.is_some() && self.rng.once_in(3) {
            return leader;
        }
        choose(&mut self.rng, active)
    }

    fn random_time_within(&mut self, delay_max: Duration) -> Instant {
        runtime::now() + millis_between(&mut self.rng, 1, delay_max.as_millis() as u64)
    }

    fn note_fault(&self, description: &str) {
        self.sim.trace.note(format!("FAULT {}: {description}", self.faults + 1));
    }
}

/// Processes and clocks.
impl Nemesis {
    /// Takes a replica out of service in the way that `kind` says, and schedules its return.
    async fn take_down(&mut self, kind: FaultKind, number: u64) {
        match kind {
            FaultKind::PowerCut => self.cut_power(number).await,
            FaultKind::Stop => {
                self.note_fault(&format!("n{number} shuts down"));
                self.sim.stop(number).await;
            }
            FaultKind::Pause => {
                self.note_fault(&format!("n{number} is paused"));
                self.sim.pause(number);
            }
            _ => self.crash(number, "").await,
        }
        self.schedule_restart_within(number, Duration::from_millis(2_500));
    }

    async fn crash(&mut self, number: u64, circumstance: &str) {
        self.note_fault(&format!("n{number} crashes {circumstance}"));
        self.sim.crash(number, self.rng.next_u64()).await;
    }

    async fn crash_all(&mut self) {
        self.note_fault("all replicas crash");
        for Instance { number, .. } in self.sim.running() {
            self.sim.crash(number, self.rng.next_u64()).await;
            self.schedule_restart_within(number, Duration::from_millis(1_500));
        }
    }

    /// May crash a replica that has just voted. If its vote was not durable, it can then vote twice
    /// in one term.
    async fn maybe_crash_voter(&mut self, number: u64) {
        if self.voters_to_crash == 0 || !self.rng.once_in(2) {
            return;
        }
        self.voters_to_crash -= 1;
        self.crash(number, "after its vote").await;
        self.faults += 1;

        // A second vote needs two things: the voter must be back before the election is over, and
        // another candidate must ask for it. Cutting a replica off may keep the first candidate
        // from reaching everybody, which makes a rival more likely.
        self.schedule_restart_within(number, Duration::from_millis(60));
        if self.rng.once_in(2) {
            self.isolate(Cut::Stall);
        }
    }

    fn shift_clock(&mut self, number: u64) {
        let millis_max: u64 = one_of(&mut self.rng, &[100, 2_000, 60_000, 86_400_000]);
        let millis = self.rng.below(2 * millis_max + 1).cast_signed() - millis_max.cast_signed();

        self.note_fault(&format!("n{number}: its clock jumps by {millis} ms"));
        simulation::shift_wall_clock(self.sim.node_of(number), millis);
    }

    /// Treats each replica that has halted after a disk failure as a process that has exited.
    async fn restart_halted(&mut self) {
        let candidates =
            self.sim.replicas_where(|replica| replica.may_halt && replica.cluster.is_some());
        for number in candidates {
            if self.has_halted(number) {
                self.sim.trace.note(format!("n{number} has halted"));
                self.sim.crash(number, self.rng.next_u64()).await;
                self.schedule_restart_within(number, Duration::from_millis(800));
            }
        }
    }

    /// Returns whether a running replica reports a halt, or no status at all.
    fn has_halted(&self, number: u64) -> bool {
        let Some(instance) = self.sim.instance(number) else { return false };
        match instance.cluster.status() {
            Ok(status) => status.halted.is_some(),
            Err(_) => true,
        }
    }

    fn schedule_restart_within(&mut self, number: u64, delay_max: Duration) {
        let restart_at = self.random_time_within(delay_max);
        self.restarts.insert(number, restart_at);
    }

    /// Restarts or resumes the replicas whose time has come.
    async fn restart_due(&mut self) {
        let now = runtime::now();
        let due: Vec<u64> =
            self.restarts.iter().filter(|(_, at)| **at <= now).map(|(number, _)| *number).collect();

        for number in due {
            self.restarts.remove(&number);
            if self.sim.with_replica(number, |replica| replica.paused) {
                self.sim.trace.note(format!("n{number} resumes"));
                self.sim.resume(number);
            } else {
                self.start(number).await;
            }
        }
    }

    /// Starts a replica, unless it is running or retired.
    async fn start(&mut self, number: u64) {
        if !self.sim.with_replica(number, |replica| replica.needs_start()) {
            return;
        }
        if let Err(error) = self.sim.start(number).await {
            self.sim.fail_start(number, &error);
        }
    }
}
