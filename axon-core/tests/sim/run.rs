//! One run: a seed, from the creation of a cluster to the result of the checker.

use crate::archive;
use crate::banker::Banker;
use crate::bulk::BulkWriter;
use crate::client::Client;
use crate::filler::Filler;
use crate::finish;
use crate::lessee::{AcceptedWrites, Lessee};
use crate::nemesis::Nemesis;
use crate::observer::{Coverage, Observer};
use crate::plan::Plan;
use crate::record::{Count, Record};
use crate::tenants::Tenants;
use crate::watcher::{Progress, Watcher};
use crate::world::{Failure, Instance, World, address};
use axon_core::config::{Origin, Promotion};
use axon_core::internals::Rng;
use axon_core::internals::runtime::{self, simulation};
use futures_util::future::join_all;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

/// The time limit for creating a cluster without faults.
const START_DEADLINE: Duration = Duration::from_secs(30);
/// The time limit of a run.
const DEADLINE: Duration = Duration::from_mins(10);
/// How long clients continue after all faults have ended and the cluster serves again.
const FINAL_WORKLOAD: Duration = Duration::from_secs(1);
/// The client that reads everything at the end.
const FINAL_READER: u64 = 99;

/// The result of a run.
#[derive(Default)]
pub struct Report {
    pub seed: u64,
    pub replicas: u64,
    pub faults: usize,
    /// Revisions that were restored from the archive.
    pub restores: usize,
    pub count: Count,
    pub coverage: Coverage,
    pub simulated: Duration,
    /// The hash of the trace: equal if the same happened.
    pub hash: u64,
    pub failure: Option<Failure>,
    /// The last lines of the trace.
    pub tail: String,
    /// The whole trace.
    pub text: String,
}

thread_local! {
    /// Panics of this thread since the run began.
    static PANICS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

/// Installs a hook that records panics of all tasks. Call it once per process.
pub fn catch_panics() {
    let usual = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        if !simulation::active() {
            return usual(info);
        }
        let place = info.location().map_or(String::new(), ToString::to_string);
        // Damaged pages make redb panic; the state store expects and catches that.
        if !place.contains("redb") {
            PANICS.with_borrow_mut(|panics| panics.push(info.to_string()));
        }
    }));
}

fn runtime(seed: u64) -> tokio::runtime::Runtime {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_time().start_paused(true);
    #[cfg(tokio_unstable)]
    builder.rng_seed(tokio::runtime::RngSeed::from_bytes(&seed.to_le_bytes()));
    let _ = seed;
    builder.build().expect("a runtime")
}

/// Runs `seed` with clients that read, write and watch.
pub fn run(seed: u64) -> Report {
    simulate(seed, |seed| play(seed, |plan, _| plan))
}

/// Runs `seed` with clients that use leases and locks.
pub fn run_with_lessees(seed: u64) -> Report {
    simulate(seed, |seed| play(seed, |plan, _| plan.with_lessees()))
}

/// Runs `seed` with clients that transfer money in transactions.
pub fn run_with_bankers(seed: u64) -> Report {
    simulate(seed, |seed| play(seed, |plan, _| plan.with_bankers()))
}

/// Runs `seed` with a client that fills the disks.
pub fn run_with_small_disks(seed: u64) -> Report {
    simulate(seed, |seed| play(seed, |plan, _| plan.with_small_disks()))
}

/// Runs `seed` with replicas that are far apart.
pub fn run_at_a_distance(seed: u64) -> Report {
    simulate(seed, |seed| play(seed, Plan::at_a_distance))
}

/// Runs `seed` with an archive: every second one with leases and bulk writes, and every third one without history.
pub fn run_with_archive(seed: u64) -> Report {
    let adapt = |plan: Plan, rng: &mut Rng| {
        let plan = if seed.is_multiple_of(2) { plan } else { plan.with_lessees() };
        if seed % 3 == 1 { plan.without_history() } else { plan }.with_archive(rng)
    };
    simulate(seed, |seed| play(seed, adapt))
}

/// Runs `play` in a simulation that follows from `seed`.
pub fn simulate(seed: u64, play: impl AsyncFnOnce(u64) -> Report) -> Report {
    PANICS.with_borrow_mut(Vec::clear);
    let played = catch_unwind(AssertUnwindSafe(|| {
        let runtime = runtime(seed);
        let report = runtime.block_on(async {
            simulation::begin(seed);
            play(seed).await
        });
        drop(runtime);
        report
    }));
    simulation::end();
    let mut report = played.unwrap_or_default();
    report.seed = seed;
    if let Some(panic) = PANICS.with_borrow(|panics| panics.first().cloned()) {
        report.failure = Some(Failure { check: "panic", text: panic });
    }
    report
}

async fn play(seed: u64, adapt: impl Fn(Plan, &mut Rng) -> Plan) -> Report {
    let mut rng = Rng::new(seed);
    let world = World::new(adapt(Plan::random(&mut rng), &mut rng));
    let record = Record::new(world.trace.clone());
    let observer = Observer::new(world.clone());
    let mut report = Report { replicas: world.plan.replicas, ..Report::default() };
    let begun = runtime::now();
    let driving = Box::pin(drive(&world, &record, &observer, &mut rng, &mut report));
    if tokio::time::timeout(DEADLINE, driving).await.is_err() {
        world.fail("deadline", format!("the run does not end within {DEADLINE:?}"));
    }
    if world.has_failed() && world.plan.fills_disks {
        world.note_disks();
    }
    if let Err(violation) = record.check() {
        world.fail("history", violation);
    }
    let coverage = observer.coverage();
    for Instance { number, .. } in world.running() {
        world.crash(number, 0).await;
    }
    Report {
        count: record.count(),
        coverage,
        simulated: begun.elapsed(),
        hash: world.trace.hash(),
        failure: world.failure(),
        tail: world.trace.tail(),
        text: world.trace.text(),
        ..report
    }
}

async fn drive(
    world: &Arc<World>,
    record: &Record,
    observer: &Observer,
    rng: &mut Rng,
    report: &mut Report,
) {
    let (voted_sender, voted) = mpsc::unbounded_channel();
    drop(runtime::spawn(observer.clone().run(voted_sender)));
    create_cluster(world).await;
    world.set_link_faults(world.plan.network);
    let stop = Arc::new(AtomicBool::new(false));
    let done = Arc::new(AtomicU64::new(0));
    let mut client = |number| Client {
        world: world.clone(),
        record: record.clone(),
        number,
        rng: Rng::new(rng.next_u64()),
        stop: stop.clone(),
        done: done.clone(),
        known: BTreeMap::new(),
        sent: 0,
    };
    let mut final_reader = client(FINAL_READER);
    let clients: Vec<_> =
        (1..=world.plan.clients).map(|number| runtime::spawn(client(number).run())).collect();
    let mut others = start_self_checking_clients(world, rng, &stop);
    let watchers = start_watchers(world, record, rng);
    let sampling = world.plan.bucket.as_ref().map(|bucket| {
        let rng = Rng::new(rng.next_u64());
        (bucket, runtime::spawn(archive::sample(world.clone(), rng, stop.clone())))
    });
    check_undisturbed(world).await;
    let mut nemesis = Nemesis::new(world.clone(), Rng::new(rng.next_u64()), voted);
    nemesis.run().await;
    report.faults = nemesis.faults;
    finish::end_faults(world);
    if world.plan.fills_disks {
        // A replica that is far behind may have no space for a snapshot until the store is emptied.
        stop.store(true, Ordering::Relaxed);
        finish::keep_running_until(world, join_all(others.drain(..))).await;
    }
    finish::wait_until_serving(world).await;
    let before = done.load(Ordering::Relaxed);
    tokio::time::sleep(FINAL_WORKLOAD).await;
    stop.store(true, Ordering::Relaxed);
    for client in clients.into_iter().chain(others) {
        let _ = client.await;
    }
    let served = world.plan.clients == 0 || done.load(Ordering::Relaxed) > before;
    if !served && !world.has_failed() {
        world.fail("serve", "no client is served after all faults have ended");
    }
    if world.has_failed() {
        return;
    }
    if world.plan.lessees > 0 {
        finish::wait_until_leases_end(world).await;
    } else if world.plan.clients > 0 {
        finish::write_and_read_all(world, &mut final_reader).await;
    }
    finish::join_new_replica(world).await;
    if let Some(revision) = finish::wait_until_equal(world).await {
        finish::wait_for_watchers(world, &final_reader, &watchers, revision).await;
    }
    if let Some((bucket, samples)) = sampling {
        match archive::check(world, bucket, samples.await.unwrap()).await {
            Ok(restores) => report.restores = restores,
            Err(text) => world.fail("archive", text),
        }
    }
}

fn start_watchers(world: &Arc<World>, record: &Record, rng: &mut Rng) -> Vec<Arc<Progress>> {
    let start = |number| {
        let progress = Arc::new(Progress::default());
        let rng = Rng::new(rng.next_u64());
        let (world, record) = (world.clone(), record.clone());

        let watcher = Watcher { world, record, number, rng, progress: progress.clone() };
        drop(runtime::spawn(watcher.run()));
        progress
    };
    (1..=world.plan.watchers).map(start).collect()
}

fn start_self_checking_clients(
    world: &Arc<World>,
    rng: &mut Rng,
    stop: &Arc<AtomicBool>,
) -> Vec<JoinHandle<()>> {
    let Plan { lessees, bankers, bulk_writers, fills_disks, .. } = world.plan;
    let accepted = AcceptedWrites::default();

    let start = |number| {
        let world = world.clone();
        let rng = Rng::new(rng.next_u64());
        let stop = stop.clone();

        if number <= lessees {
            runtime::spawn(Lessee { world, number, rng, stop, accepted: accepted.clone() }.run())
        } else if number <= lessees + bankers {
            runtime::spawn(Banker { world, number, rng, stop }.run())
        } else {
            runtime::spawn(BulkWriter::new(world, number, rng).run(stop))
        }
    };
    let mut clients: Vec<_> = (1..=lessees + bankers + bulk_writers).map(start).collect();

    let mut next = || (world.clone(), Rng::new(rng.next_u64()), stop.clone());
    if fills_disks {
        let (world, rng, stop) = next();
        clients.push(runtime::spawn(Filler { world, rng, stop }.run()));
    }
    if fills_disks || bulk_writers > 0 {
        let (world, rng, stop) = next();
        clients.push(runtime::spawn(Tenants { world, rng, stop }.run()));
    }
    clients
}

/// Checks that there is no election before the first fault.
async fn check_undisturbed(world: &World) {
    let term = || {
        let statuses = world.running().into_iter().filter_map(|it| it.cluster.status().ok());
        statuses.map(|status| status.term).max()
    };
    let before = term();
    tokio::time::sleep(world.plan.undisturbed).await;
    if term() != before {
        let text = format!("without a fault, the term rose from {before:?} to {:?}", term());
        world.fail("stable leader", text);
    }
}

/// Creates a cluster of all replicas, without faults.
pub async fn create_cluster(world: &World) {
    let members: Vec<String> = (1..=world.plan.replicas).map(address).collect();
    for number in 1..=world.plan.replicas {
        world.add(number, Origin::Members(members.clone()), Promotion::Auto);
        if let Err(error) = world.start(number).await {
            return world.fail("start", format!("n{number} does not start: {error}"));
        }
    }
    let deadline = runtime::now() + START_DEADLINE;
    let complete = |instance: &Instance| {
        let voters = instance.cluster.status().map_or(0, |status| status.voters.len() as u64);
        voters == world.plan.replicas && instance.cluster.readiness().is_ok()
    };
    while !world.running().iter().all(complete) {
        if runtime::now() >= deadline || world.has_failed() {
            return world.fail("start", "not every replica became a voter");
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    world.trace.note(format!("{} voters", world.plan.replicas));
}
