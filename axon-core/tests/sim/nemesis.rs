//! Injects faults, one after the other, and ends some of them on the way.
//!
//! It destroys the data of one replica at a time and has that one removed before the next. All other faults
//! may affect all replicas together. A fault counts only if it was really injected.

use crate::observer::Voted;
use crate::plan::FaultKind;
use crate::world::{Instance, World};
use axon_core::Error;
use axon_core::config::{Origin, Promotion};
use axon_core::internals::Rng;
use axon_core::internals::runtime::{self, simulation};
use axon_core::internals::storage::redb::{FILE_NAME, VALUES_NAME};
use axon_core::internals::transport::memory::{Cut, Faults, Scope};
use axon_core::testing::Fault;
use axon_core::transport::Lane;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;

/// The maximum number of replicas at the same time.
const REPLICAS_MAX: usize = 8;
/// One in this many faults is preceded by a quiet period.
const QUIET_ONCE_IN: u64 = 6;
/// The largest frame that passes a link with a wrong MTU.
pub const FRAME_BYTES_MAX: usize = 1_400;
/// The time limit for a membership change.
const CHANGE_DEADLINE: Duration = Duration::from_secs(6);

pub struct Nemesis {
    world: Arc<World>,
    rng: Rng,
    pub faults: usize,
    voted: mpsc::UnboundedReceiver<Voted>,
    /// When stopped replicas restart and paused ones resume.
    due: BTreeMap<u64, Instant>,
    /// How many voters are to crash after their next vote.
    voters_to_crash: u64,
    next_number: u64,
}

impl Nemesis {
    pub fn new(world: Arc<World>, rng: Rng, voted: mpsc::UnboundedReceiver<Voted>) -> Self {
        let next_number = world.plan.replicas + 1;
        Self { world, rng, faults: 0, voted, due: BTreeMap::new(), voters_to_crash: 0, next_number }
    }

    /// Injects the planned number of faults.
    pub async fn run(&mut self) {
        while self.faults < self.world.plan.faults && !self.world.has_failed() {
            let gap = self.rng.below(self.world.plan.gap_max.as_millis() as u64) + 1;
            self.wait_until(runtime::now() + Duration::from_millis(gap)).await;
            self.end_some_faults().await;
            if self.rng.once_in(QUIET_ONCE_IN) {
                self.let_recover().await;
            }
            let kind = self.world.plan.next_fault(&mut self.rng);
            if self.inject(kind).await {
                self.faults += 1;
            }
        }
    }

    /// Lets the cluster recover: without agreement there is nothing to lose.
    async fn let_recover(&mut self) {
        self.world.trace.note("the network is healthy");
        self.world.cut(BTreeMap::new());
        self.world.set_link_faults(self.world.plan.network);
        let quiet = self.some_time(2_000);
        self.wait_until(quiet).await;
    }

    /// Waits until `until`; meanwhile restarts replicas that are due and crashes voters.
    async fn wait_until(&mut self, until: Instant) {
        loop {
            self.restart_due().await;
            let next = self.due.values().min().copied().unwrap_or(until).min(until);
            let next = next.max(runtime::now() + Duration::from_millis(1));
            tokio::select! {
                biased;
                Some(Voted { number }) = self.voted.recv() => self.crash_voter(number).await,
                () = tokio::time::sleep_until(next) => {}
            }
            if runtime::now() >= until || self.world.has_failed() {
                return;
            }
        }
    }

    async fn crash_voter(&mut self, number: u64) {
        if self.voters_to_crash == 0 || !self.rng.once_in(2) {
            return;
        }
        self.voters_to_crash -= 1;
        self.crash(number, "after its vote").await;
        self.faults += 1;
        // It restarts before the election is over, and the candidate may not reach all replicas.
        let soon = Duration::from_millis(1 + self.rng.below(60));
        self.due.insert(number, runtime::now() + soon);
        if self.rng.once_in(2) {
            self.isolate(Cut::Stall);
        }
    }

    async fn restart_due(&mut self) {
        let now = runtime::now();
        let due: Vec<u64> =
            self.due.iter().filter(|(_, at)| **at <= now).map(|(number, _)| *number).collect();
        for number in due {
            self.due.remove(&number);
            if self.world.with(number, |replica| replica.paused) {
                self.world.trace.note(format!("n{number} resumes"));
                self.world.pause(number, false);
            } else {
                self.start(number).await;
            }
        }
    }

    async fn start(&mut self, number: u64) {
        let startable =
            |replica: &crate::world::Replica| replica.cluster.is_none() && !replica.retired;
        if !self.world.with(number, |replica| startable(replica)) {
            return;
        }
        let Err(error) = self.world.start(number).await else { return };
        self.world.trace.note(format!("n{number} does not start: {error}"));
        if self.world.with(number, |replica| replica.corrupted) {
            self.world.with(number, |replica| replica.retired = true);
        } else {
            self.world.fail("start", format!("n{number} does not start: {error}"));
        }
    }

    fn some_time(&mut self, millis_max: u64) -> Instant {
        runtime::now() + Duration::from_millis(self.rng.below(millis_max) + 1)
    }

    fn pick(&mut self, numbers: &[u64]) -> Option<u64> {
        let count = numbers.len() as u64;
        (count > 0).then(|| numbers[self.rng.below(count) as usize])
    }

    /// Returns a running replica that is not paused: the leader in one of three cases.
    fn victim(&mut self) -> Option<u64> {
        let awake = self.world.numbers(|replica| replica.cluster.is_some() && !replica.paused);
        let leader = self.world.leader().filter(|leader| awake.contains(leader));
        if leader.is_some() && self.rng.once_in(3) {
            return leader;
        }
        self.pick(&awake)
    }

    fn note(&self, what: &str) {
        self.world.trace.note(format!("FAULT {}: {what}", self.faults + 1));
    }

    /// Injects a fault. Returns `false` if no replica is suitable.
    async fn inject(&mut self, kind: FaultKind) -> bool {
        match kind {
            FaultKind::Partition => self.partition(),
            FaultKind::Isolate => {
                let cut = if self.rng.once_in(3) { Cut::Break } else { Cut::Stall };
                self.isolate(cut);
            }
            FaultKind::OneWay => return self.one_way(),
            FaultKind::SlowNetwork => self.slow_network(),
            FaultKind::CrashAll => self.crash_all().await,
            FaultKind::Add => return self.add().await,
            FaultKind::Remove => return self.remove(),
            FaultKind::Transfer => return self.transfer(),
            FaultKind::CrashVoter => {
                self.voters_to_crash += 1 + self.rng.below(3);
                self.note("voters will crash");
            }
            _ => {
                let Some(number) = self.victim() else { return false };
                return self.inject_into(kind, number).await;
            }
        }
        true
    }

    /// Injects a fault into one replica.
    async fn inject_into(&mut self, kind: FaultKind, number: u64) -> bool {
        match kind {
            FaultKind::PowerCut => self.cut_power(number).await,
            FaultKind::Stop => {
                self.note(&format!("n{number} shuts down"));
                self.world.stop(number).await;
            }
            FaultKind::Pause => {
                self.note(&format!("n{number} is paused"));
                self.world.pause(number, true);
            }
            FaultKind::DiskError => return self.fail_disk(number),
            FaultKind::SlowDisk => return self.slow_disk(number),
            FaultKind::FullDisk => return self.fill_disk(number),
            FaultKind::Clock => return self.shift_clock(number),
            FaultKind::Corruption => return self.corrupt(number).await,
            _ => self.crash(number, "").await,
        }
        let back = self.some_time(2_500);
        self.due.insert(number, back);
        true
    }

    async fn crash(&mut self, number: u64, why: &str) {
        self.note(&format!("n{number} crashes {why}"));
        self.world.crash(number, self.rng.next_u64()).await;
    }

    async fn crash_all(&mut self) {
        self.note("all replicas crash");
        for Instance { number, .. } in self.world.running() {
            self.world.crash(number, self.rng.next_u64()).await;
            let back = self.some_time(1_500);
            self.due.insert(number, back);
        }
    }

    /// Cuts the power after some more disk operations, in the middle of a write or between two.
    async fn cut_power(&mut self, number: u64) {
        let disk = self.world.with(number, |replica| {
            replica.may_halt = true;
            replica.disk.clone()
        });
        let end = disk.operations() + self.rng.below(30);
        disk.cut_power_after(end);
        let wait_max = runtime::now() + Duration::from_secs(2);
        while disk.operations() < end && runtime::now() < wait_max {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        self.crash(number, "after its power was cut").await;
    }
}

/// Returns a part of a link that can fail.
pub fn any_scope(rng: &mut Rng) -> Scope {
    match rng.below(8) {
        0 => Scope::All,
        1 | 2 => Scope::Dialled,
        3 | 4 => Scope::FramesAbove(FRAME_BYTES_MAX),
        5 => Scope::Lane(Lane::Control),
        6 => Scope::Lane(Lane::Replication),
        _ => Scope::Lane(Lane::Snapshot),
    }
}

/// The network.
impl Nemesis {
    fn numbers(&self) -> Vec<u64> {
        self.world.numbers(|replica| !replica.retired)
    }

    fn partition(&mut self) {
        let numbers = self.numbers();
        let here: BTreeSet<u64> = numbers.iter().copied().filter(|_| self.rng.once_in(2)).collect();
        let cut = if self.rng.once_in(4) { Cut::Break } else { Cut::Stall };
        let mut cuts = BTreeMap::new();
        for one in &numbers {
            for other in &numbers {
                if here.contains(one) != here.contains(other) {
                    cuts.insert((*one, *other), cut);
                }
            }
        }
        self.note(&format!("{here:?} against the rest ({cut:?})"));
        self.world.cut(cuts);
    }

    fn isolate(&mut self, cut: Cut) {
        let numbers = self.numbers();
        let Some(alone) = self.victim() else { return };
        let others = numbers.iter().filter(|other| **other != alone);
        let cuts = others.flat_map(|other| [((alone, *other), cut), ((*other, alone), cut)]);
        self.note(&format!("n{alone} is cut off ({cut:?})"));
        self.world.cut(cuts.collect());
    }

    fn one_way(&mut self) -> bool {
        let numbers = self.numbers();
        let (Some(from), Some(to)) = (self.victim(), self.pick(&numbers)) else { return false };
        // To one replica, to all, or from all.
        let cuts: BTreeMap<(u64, u64), Cut> = match self.rng.below(3) {
            0 => BTreeMap::from([((from, to), Cut::Stall)]),
            1 => numbers.iter().map(|other| ((from, *other), Cut::Stall)).collect(),
            _ => numbers.iter().map(|other| ((*other, from), Cut::Stall)).collect(),
        };
        let scope = if self.rng.once_in(2) { Scope::All } else { any_scope(&mut self.rng) };

        let links: Vec<_> = cuts.keys().collect();
        self.note(&format!("cut in one direction ({scope:?}): {links:?}"));
        self.world.cut_partly(cuts.into_iter().map(|(link, cut)| (link, (cut, scope))).collect());
        true
    }

    fn slow_network(&mut self) {
        let usual = self.world.plan.network;
        let faults = Faults {
            delay_max: usual.delay_min + Duration::from_millis(1 + self.rng.below(200)),
            break_probability: [0.0, 0.01, 0.05][self.rng.below(3) as usize],
            ..usual
        };
        self.note(&format!(
            "up to {:?} a frame, {} of them break their channel",
            faults.delay_max, faults.break_probability
        ));
        self.world.set_link_faults(faults);
    }

    /// Ends some of the faults.
    async fn end_some_faults(&mut self) {
        if self.world.is_cut() && self.rng.once_in(2) {
            self.world.trace.note("the cuts end");
            self.world.cut(BTreeMap::new());
        }
        if self.rng.once_in(5) {
            self.world.set_link_faults(self.world.plan.network);
        }
        // A replica that halted after a disk failure is a process that has exited: restart it.
        for number in self.world.numbers(|replica| replica.may_halt && replica.cluster.is_some()) {
            let halted = self.world.instance(number).is_some_and(
                |instance| !matches!(instance.cluster.status(), Ok(status) if status.halted.is_none()),
            );
            if halted {
                self.world.trace.note(format!("n{number} has halted"));
                self.world.crash(number, self.rng.next_u64()).await;
                let back = self.some_time(800);
                self.due.insert(number, back);
            }
        }
        self.retire().await;
    }
}

/// Disks and clocks.
impl Nemesis {
    fn fail_disk(&mut self, number: u64) -> bool {
        let nth = 1 + self.rng.below(20);
        let sync = self.rng.once_in(2);
        self.note(&format!("n{number}: a {} fails", if sync { "sync" } else { "write" }));
        self.world.with(number, |replica| {
            replica.may_halt = true;
            if sync {
                replica.disk.fail_sync(nth, Fault::Io);
            } else {
                replica.disk.fail_write(nth, Fault::Io);
            }
        });
        true
    }

    fn slow_disk(&mut self, number: u64) -> bool {
        let longest = Duration::from_millis(5 + self.rng.below(200));
        self.note(&format!("n{number}: its disk calls take up to {longest:?}"));
        let node = self.world.with(number, |replica| replica.instance);
        simulation::slow_disk(node, longest);
        true
    }

    fn fill_disk(&mut self, number: u64) -> bool {
        let full = self.rng.once_in(2);
        self.note(&format!(
            "n{number}: {}",
            if full { "its disk is full" } else { "its disk has space" }
        ));
        let free = if full { 1 << 20 } else { 1 << 40 };
        self.world.with(number, |replica| {
            replica.disk.leave_free(free, 1 << 41);
            replica.may_halt |= full;
        });
        true
    }

    fn shift_clock(&mut self, number: u64) -> bool {
        let distance = [100, 2_000, 60_000, 86_400_000][self.rng.below(4) as usize];
        let millis = self.rng.below(2 * distance + 1).cast_signed() - distance.cast_signed();
        self.note(&format!("n{number}: its clock jumps by {millis} ms"));
        let node = self.world.with(number, |replica| replica.instance);
        simulation::shift_wall_clock(node, millis);
        true
    }

    /// Crashes a replica and flips a bit in its state.
    async fn corrupt(&mut self, number: u64) -> bool {
        // With one voter lost for good and another one being removed, there may be no majority left.
        let voters =
            self.world.instance(number).and_then(|instance| instance.cluster.status().ok());
        let enough = voters.is_some_and(|status| status.voters.len() >= 3);
        let changing = !self.world.numbers(|one| one.corrupted || one.leaving).is_empty();
        if !enough || changing {
            return false;
        }
        self.crash(number, "and a bit of its state flips").await;
        let back = self.some_time(500);
        self.due.insert(number, back);

        let disk = self.world.with(number, |replica| replica.disk.clone());
        let mut paths = disk.paths();
        paths.retain(|path| disk.contents(path).is_some_and(|bytes| !bytes.is_empty()));

        let has_values = paths.iter().any(|path| is_value_file(path));
        if has_values && self.rng.once_in(2) {
            paths.retain(|path| is_value_file(path));
        } else {
            paths.retain(|path| path.ends_with(FILE_NAME));
        }

        // A replica that has just joined may have no state yet.
        let Some(path) = paths.get(self.rng.below(paths.len().max(1) as u64) as usize) else {
            return true;
        };
        let bytes = disk.contents(path).unwrap();
        self.world.with(number, |replica| replica.corrupted = true);

        // Most of the file is unused, so aim at the values of clients.
        let values: Vec<u64> = bytes
            .windows(2)
            .enumerate()
            .filter(|(_, two)| two[0] == b'v' && two[1].is_ascii_digit())
            .map(|(at, _)| at as u64)
            .collect();
        let at = match self.pick(&values) {
            Some(at) if !self.rng.once_in(4) => at,
            _ => self.rng.below(bytes.len() as u64),
        };
        disk.flip(path, at, self.rng.below(8) as u8);
        true
    }
}

fn is_value_file(path: &Path) -> bool {
    path.parent().is_some_and(|directory| directory.ends_with(VALUES_NAME))
}

/// Membership.
impl Nemesis {
    async fn add(&mut self) -> bool {
        let present = self.world.numbers(|replica| !replica.retired);
        if present.len() >= REPLICAS_MAX {
            return false;
        }
        let number = self.next_number;
        self.next_number += 1;
        let addresses: Vec<String> =
            present.iter().map(|one| crate::world::address(*one)).collect();
        let promotion = match self.rng.below(4) {
            0 => Promotion::Manual,
            1 => Promotion::Never,
            _ => Promotion::Auto,
        };
        self.note(&format!("n{number} joins ({promotion:?})"));
        self.world.add(number, Origin::Join(addresses), promotion);
        self.start(number).await;
        if promotion == Promotion::Manual {
            self.change_membership("promotes", number);
        }
        true
    }

    fn remove(&mut self) -> bool {
        let members = self.world.numbers(|replica| !replica.retired && !replica.leaving);
        let corrupted = !self.world.numbers(|replica| replica.corrupted).is_empty();
        if members.len() <= 3 || corrupted {
            return false;
        }
        let Some(number) = self.pick(&members) else { return false };
        self.note(&format!("n{number} is removed"));
        self.change_membership("removes", number);
        true
    }

    /// Requests a membership change from a running replica, without waiting for the result.
    fn change_membership(&mut self, what: &'static str, number: u64) {
        let Some(id) = self.world.with(number, |replica| replica.id) else { return };
        if what == "removes" {
            self.world.with(number, |replica| replica.leaving = true);
        }
        let Some(via) = self.victim() else { return };
        let Some(instance) = self.world.instance(via) else { return };
        let (world, cluster) = (self.world.clone(), instance.cluster.clone());
        let changing = async move {
            match what {
                "removes" => cluster.remove(id).await,
                _ => cluster.promote(id).await,
            }
        };
        self.world.changes.fetch_add(1, Ordering::Relaxed);
        drop(runtime::spawn(async move {
            let end = instance.run(CHANGE_DEADLINE, changing).await;
            world.changes.fetch_sub(1, Ordering::Relaxed);
            world
                .trace
                .note(format!("n{via} {what} n{number} (id {id}): {}", describe(end.as_ref())));
        }));
    }

    /// Stops removed replicas, and removes lost ones from the membership.
    async fn retire(&mut self) {
        let retired = self
            .world
            .running()
            .into_iter()
            .filter(|instance| matches!(instance.cluster.status(), Err(Error::Removed { .. })));
        for Instance { number, .. } in retired.collect::<Vec<_>>() {
            if self.rng.once_in(4) {
                self.world.trace.note(format!("n{number}, which was removed, is stopped"));
                self.world.crash(number, self.rng.next_u64()).await;
                self.world.with(number, |replica| replica.retired = true);
            }
        }
        for number in self.world.numbers(|replica| replica.retired && !replica.leaving) {
            self.change_membership("removes", number);
        }
    }

    fn transfer(&mut self) -> bool {
        let (Some(via), numbers) = (self.victim(), self.numbers()) else { return false };
        let to = self.pick(&numbers);
        let to = to.and_then(|number| self.world.with(number, |replica| replica.id));
        let Some(instance) = self.world.instance(via) else { return false };
        self.note(&format!("n{via} transfers leadership to {to:?}"));
        let (world, cluster) = (self.world.clone(), instance.cluster.clone());
        self.world.changes.fetch_add(1, Ordering::Relaxed);
        drop(runtime::spawn(async move {
            let moving = async move { cluster.transfer_leadership(to).await };
            let end = instance.run(CHANGE_DEADLINE, moving).await;
            world.changes.fetch_sub(1, Ordering::Relaxed);
            world.trace.note(format!("n{via} transferred leadership: {}", describe(end.as_ref())));
        }));
        true
    }
}

fn describe<T: std::fmt::Debug>(end: Option<&Result<T, Error>>) -> String {
    match end {
        None => "lost".into(),
        Some(Ok(done)) => format!("{done:?}"),
        Some(Err(error)) => error.to_string(),
    }
}
