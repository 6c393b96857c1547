//! One run of a seed, from the creation of a cluster to the verdict of the checker.
//!
//! A run creates a cluster and starts the workloads. The nemesis then injects the planned faults.
//! At last all faults end, and the checks of [`finish`] must pass.

use crate::finish;
use crate::invariants::{Coverage, InvariantChecker};
use crate::nemesis::Nemesis;
use crate::plan::RunPlan;
use crate::recorder::{OpCounts, Recorder};
use crate::simulation::{CheckFailure, Instance, Simulation, address};
use crate::workloads::archive::{self, Samples};
use crate::workloads::bank::Banker;
use crate::workloads::bulk::BulkClient;
use crate::workloads::full_disks::DiskFiller;
use crate::workloads::kv::KvClient;
use crate::workloads::leases::{AcceptedWrites, SimLeaseClient};
use crate::workloads::tenants::Tenants;
use crate::workloads::watch::{WatchClient, WatcherProgress};
use axon_core::config::{Origin, Promotion};
use axon_core::internals::Rng;
use axon_core::internals::runtime::{self, simulation};
use futures_util::future::join_all;
use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

/// The time limit for creating a cluster without faults.
const START_DEADLINE: Duration = Duration::from_secs(30);
/// The time limit of a run.
const DEADLINE: Duration = Duration::from_mins(10);
/// How long clients continue after all faults have ended and the cluster serves again.
const FINAL_WORKLOAD: Duration = Duration::from_secs(1);
/// The number of the client that writes and reads on every replica at the end.
const FINAL_CLIENT: u64 = 99;

/// The result of a run.
#[derive(Default)]
pub struct RunReport {
    pub seed: u64,
    pub replicas: u64,
    pub faults: usize,
    /// The number of revisions that were restored from the archive.
    pub restores: usize,
    pub counts: OpCounts,
    pub coverage: Coverage,
    /// The duration of the run in simulated time.
    pub simulated: Duration,
    pub failure: Option<CheckFailure>,
    /// Equal for two runs in which the same happened.
    pub trace_hash: u64,
    /// The last lines of the trace.
    pub trace_tail: String,
    /// The whole trace.
    pub trace: String,
}

impl RunReport {
    /// Returns the size, the failure and the trace of `sim`. The caller adds its own figures.
    pub fn of(sim: &Simulation) -> Self {
        Self {
            replicas: sim.plan.replicas,
            failure: sim.failure(),
            trace_tail: sim.trace.tail(),
            trace: sim.trace.text(),
            ..Self::default()
        }
    }
}

/// Runs `seed` with clients that read, write and watch.
pub fn run(seed: u64) -> RunReport {
    simulate(seed, |seed| scenario(seed, |plan, _| plan))
}

/// Runs `seed` with clients that use leases and locks.
pub fn run_with_lessees(seed: u64) -> RunReport {
    simulate(seed, |seed| scenario(seed, |plan, _| plan.with_lessees()))
}

/// Runs `seed` with clients that transfer money in transactions.
pub fn run_with_bankers(seed: u64) -> RunReport {
    simulate(seed, |seed| scenario(seed, |plan, _| plan.with_bankers()))
}

/// Runs `seed` with a client that fills the disks.
pub fn run_with_small_disks(seed: u64) -> RunReport {
    simulate(seed, |seed| scenario(seed, |plan, _| plan.with_small_disks()))
}

/// Runs `seed` with replicas that are far apart.
pub fn run_at_a_distance(seed: u64) -> RunReport {
    simulate(seed, |seed| scenario(seed, RunPlan::at_a_distance))
}

/// Runs `seed` with an archive. Odd seeds use leases and bulk writes, and every third seed keeps no
/// history.
pub fn run_with_archive(seed: u64) -> RunReport {
    let adapt = |mut plan: RunPlan, rng: &mut Rng| {
        if !seed.is_multiple_of(2) {
            plan = plan.with_lessees();
        }
        if seed % 3 == 1 {
            plan = plan.without_history();
        }
        plan.with_archive(rng)
    };
    simulate(seed, |seed| scenario(seed, adapt))
}

thread_local! {
    /// The panics of this thread since the run began.
    static PANICS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

/// Installs a hook that records the panics of all simulated tasks, so that they fail their run.
pub fn catch_panics() {
    let previous_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        if !simulation::active() {
            return previous_hook(info);
        }

        // Damaged pages make redb panic; the state store expects and catches that.
        let location = info.location().map_or(String::new(), ToString::to_string);
        if !location.contains("redb") {
            PANICS.with_borrow_mut(|panics| panics.push(info.to_string()));
        }
    }));
}

/// Runs `scenario` on this thread, with simulated time and with randomness derived from `seed`.
pub fn simulate(seed: u64, scenario: impl AsyncFnOnce(u64) -> RunReport) -> RunReport {
    PANICS.with_borrow_mut(Vec::clear);

    let result = catch_unwind(AssertUnwindSafe(|| {
        let runtime = seeded_runtime(seed);
        let report = runtime.block_on(async {
            simulation::begin(seed);
            scenario(seed).await
        });
        drop(runtime);
        report
    }));
    simulation::end();

    // A panic replaces any other failure.
    let mut report = result.unwrap_or_default();
    report.seed = seed;
    if let Some(panic) = PANICS.with_borrow(|panics| panics.first().cloned()) {
        report.failure = Some(CheckFailure { check: "panic", text: panic });
    }
    report
}

fn seeded_runtime(seed: u64) -> tokio::runtime::Runtime {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_time().start_paused(true);

    #[cfg(tokio_unstable)]
    builder.rng_seed(tokio::runtime::RngSeed::from_bytes(&seed.to_le_bytes()));
    let _ = seed; // Unused without `tokio_unstable`.

    builder.build().expect("a runtime")
}

/// Runs workloads under random faults, with the plan of `seed` as changed by `adapt`.
async fn scenario(seed: u64, adapt: impl Fn(RunPlan, &mut Rng) -> RunPlan) -> RunReport {
    let mut rng = Rng::new(seed);
    let plan = RunPlan::random(&mut rng);
    let sim = Simulation::new(adapt(plan, &mut rng));
    let recorder = Recorder::new(sim.trace.clone());
    let invariants = InvariantChecker::new(sim.clone());
    let started = runtime::now();

    let mut totals = RunTotals::default();
    let phases = Box::pin(run_phases(&sim, &recorder, &invariants, &mut rng, &mut totals));
    if tokio::time::timeout(DEADLINE, phases).await.is_err() {
        sim.fail("deadline", format!("the run does not end within {DEADLINE:?}"));
    }

    if sim.has_failed() && sim.plan.fills_disks {
        sim.note_disks();
    }
    if let Err(violation) = recorder.check() {
        sim.fail("history", violation);
    }

    let coverage = invariants.coverage();
    sim.tear_down().await;
    RunReport {
        faults: totals.faults,
        restores: totals.restores,
        counts: recorder.counts(),
        coverage,
        simulated: started.elapsed(),
        trace_hash: sim.trace.hash(),
        ..RunReport::of(&sim)
    }
}

/// What [`run_phases`] has done. It is not a return value, because a timeout must not lose it.
#[derive(Default)]
struct RunTotals {
    faults: usize,
    restores: usize,
}

async fn run_phases(
    sim: &Arc<Simulation>,
    recorder: &Recorder,
    invariants: &InvariantChecker,
    rng: &mut Rng,
    totals: &mut RunTotals,
) {
    let (vote_sender, votes) = mpsc::unbounded_channel();
    drop(runtime::spawn(invariants.clone().run(vote_sender)));
    create_cluster(sim).await;
    sim.set_link_faults(sim.plan.network);

    let mut workloads = Workloads::start(sim, recorder, rng);
    check_stable_leader(sim).await;

    let mut nemesis = Nemesis::new(sim.clone(), Rng::new(rng.next_u64()), votes);
    nemesis.run().await;
    totals.faults = nemesis.faults;

    finish::end_faults(sim);
    workloads.stop_once_served(sim).await;
    if sim.has_failed() {
        return;
    }

    if sim.plan.lessees > 0 {
        finish::wait_until_leases_end(sim).await;
    } else if sim.plan.clients > 0 {
        finish::write_and_read_all(sim, &mut workloads.final_client).await;
    }

    finish::join_new_replica(sim).await;
    if let Some(revision) = finish::wait_until_equal(sim).await {
        finish::wait_for_watchers(sim, recorder, &workloads.watchers, revision).await;
    }

    if let (Some(bucket), Some(sampler)) = (&sim.plan.bucket, workloads.archive_sampler) {
        let samples = sampler.await.unwrap();
        match archive::check(sim, bucket, samples).await {
            Ok(restores) => totals.restores = restores,
            Err(text) => sim.fail("archive", text),
        }
    }
}

/// The running workloads of a plan.
struct Workloads {
    /// The clients whose operations are recorded for the checker.
    clients: Vec<JoinHandle<()>>,
    /// The number of their operations that were acknowledged.
    acknowledged: Arc<AtomicU64>,
    /// A client that stays idle until the others have stopped.
    final_client: KvClient,
    self_checking_clients: Vec<JoinHandle<()>>,
    watchers: Vec<Arc<WatcherProgress>>,
    archive_sampler: Option<JoinHandle<Samples>>,
}

impl Workloads {
    fn start(sim: &Arc<Simulation>, recorder: &Recorder, rng: &mut Rng) -> Self {
        let acknowledged = Arc::new(AtomicU64::new(0));
        let mut new_client = |number| {
            let rng = Rng::new(rng.next_u64());
            KvClient::new(sim.clone(), recorder.clone(), number, rng, acknowledged.clone())
        };
        let final_client = new_client(FINAL_CLIENT);
        let clients =
            (1..=sim.plan.clients).map(|number| runtime::spawn(new_client(number).run())).collect();

        let self_checking_clients = start_self_checking_clients(sim, rng);
        let watchers = start_watchers(sim, recorder, rng);
        let archive_sampler = if sim.plan.bucket.is_some() {
            Some(runtime::spawn(archive::sample(sim.clone(), Rng::new(rng.next_u64()))))
        } else {
            None
        };

        Self {
            clients,
            acknowledged,
            final_client,
            self_checking_clients,
            watchers,
            archive_sampler,
        }
    }

    /// Waits for the cluster to recover, checks that it serves the clients again, and stops them.
    async fn stop_once_served(&mut self, sim: &Simulation) {
        // A replica that is far behind may have no space for a snapshot until the store is emptied,
        // which the client that fills the disks does before it stops.
        if sim.plan.fills_disks {
            sim.stop_clients();
            finish::keep_running_until(sim, join_all(self.self_checking_clients.drain(..))).await;
        }
        finish::wait_until_serving(sim).await;

        let acknowledged_before = self.acknowledged.load(Ordering::Relaxed);
        tokio::time::sleep(FINAL_WORKLOAD).await;
        sim.stop_clients();
        for client in self.clients.drain(..).chain(self.self_checking_clients.drain(..)) {
            let _ = client.await;
        }

        let is_served = self.acknowledged.load(Ordering::Relaxed) > acknowledged_before;
        if sim.plan.clients > 0 && !is_served {
            sim.fail("serve", "no client is served after all faults have ended");
        }
    }
}

fn start_self_checking_clients(sim: &Arc<Simulation>, rng: &mut Rng) -> Vec<JoinHandle<()>> {
    let RunPlan { lessees, bankers, bulk_writers, fills_disks, .. } = sim.plan;
    let mut next_rng = || Rng::new(rng.next_u64());
    let mut clients = Vec::new();

    let accepted = AcceptedWrites::default();
    for number in 1..=lessees + bankers + bulk_writers {
        let sim = sim.clone();
        let rng = next_rng();
        let client = if number <= lessees {
            runtime::spawn(SimLeaseClient { sim, number, rng, accepted: accepted.clone() }.run())
        } else if number <= lessees + bankers {
            runtime::spawn(Banker { sim, number, rng }.run())
        } else {
            runtime::spawn(BulkClient::new(sim, number, rng).run())
        };
        clients.push(client);
    }

    if fills_disks {
        clients.push(runtime::spawn(DiskFiller { sim: sim.clone(), rng: next_rng() }.run()));
    }
    if fills_disks || bulk_writers > 0 {
        clients.push(runtime::spawn(Tenants { sim: sim.clone(), rng: next_rng() }.run()));
    }
    clients
}

fn start_watchers(
    sim: &Arc<Simulation>,
    recorder: &Recorder,
    rng: &mut Rng,
) -> Vec<Arc<WatcherProgress>> {
    let mut watchers = Vec::new();
    for number in 1..=sim.plan.watchers {
        let progress = Arc::new(WatcherProgress::default());
        let watcher = WatchClient {
            sim: sim.clone(),
            recorder: recorder.clone(),
            number,
            rng: Rng::new(rng.next_u64()),
            progress: progress.clone(),
        };

        drop(runtime::spawn(watcher.run()));
        watchers.push(progress);
    }
    watchers
}

/// Checks that there is no election before the first fault.
async fn check_stable_leader(sim: &Simulation) {
    let before = highest_term(sim);
    tokio::time::sleep(sim.plan.undisturbed).await;
    let after = highest_term(sim);

    if after != before {
        let text = format!("without a fault, the term rose from {before:?} to {after:?}");
        sim.fail("stable leader", text);
    }
}

pub fn highest_term(sim: &Simulation) -> Option<u64> {
    let statuses = sim.running().into_iter().filter_map(|instance| instance.cluster.status().ok());
    statuses.map(|status| status.term).max()
}

/// Starts the planned replicas, and waits until all of them are voters and ready.
pub async fn create_cluster(sim: &Simulation) {
    let members: Vec<String> = (1..=sim.plan.replicas).map(address).collect();
    for number in 1..=sim.plan.replicas {
        sim.add(number, Origin::Members(members.clone()), Promotion::Auto);
        if let Err(error) = sim.start(number).await {
            return sim.fail_start(number, &error);
        }
    }

    if !sim.running().remove(0).request_cluster(START_DEADLINE).await {
        return sim.fail("start", "no cluster was created");
    }

    let deadline = runtime::now() + START_DEADLINE;
    let is_ready = |instance: &Instance| {
        let voters = instance.cluster.status().map_or(0, |status| status.voters.len() as u64);
        voters == sim.plan.replicas && instance.cluster.readiness().is_ok()
    };
    while !sim.running().iter().all(is_ready) {
        if runtime::now() >= deadline || sim.has_failed() {
            return sim.fail("start", "not every replica became a voter");
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }

    sim.trace.note(format!("{} voters", sim.plan.replicas));
}
