//! Deterministic simulation of a whole cluster: replicas with Axon's own core, log and state run on
//! a network and on disks that fail, while clients check what they get.
//!
//! The seed determines everything in a run: `make sim SEEDS=200` runs the seeds 1 to 200, and
//! `SEED=17` replays one of them exactly. Exact replays need `--cfg tokio_unstable` (set in
//! `.cargo/config.toml`), which lets the seed determine the scheduler's own choices too. An edit
//! that adds, removes or reorders a random draw, a spawn or a wait changes what each seed does.
//!
//! The scenarios:
//!
//! * `run`: workloads under random faults. Start reading here.
//! * `liveness`: faults that persist, and what the cluster must still do and report.
//! * `bad_disks`: syncs that stay slow, and flipped bits that nobody repairs by hand.
//! * `lost_disks`: three replicas that are killed, wiped and started in any order.
//! * `identity`: disks that are lost and copied, addresses that move, and recoveries.
//! * `moves`: all replicas restart at new addresses, and find each other by gossip.
//! * `twins`: copies that run beside their originals, rolled back disks, and hung machines.
//! * `scaling`: replicas that come and go with their service, without an operator.
//! * `deploys`: the same with ephemeral disks, during slow syncs, outages, full disks and crashes.
//! * `versions`: deploys and rollbacks of a service, while its minimum version is raised.
//!
//! Their parts:
//!
//! * `plan`: what a seed determines before the run begins.
//! * `simulation`: the replicas, with their disks (`engine`) and their network (`transport`, `dns`).
//! * `nemesis`: injects the faults.
//! * `workloads`: the clients. `recorder` keeps their history for the linearizability checker.
//! * `supervisor`: restarts and calls a replica in the scenarios in which replicas may halt.
//! * `invariants`: what must always hold. `finish`: what must hold once all faults have ended.
//! * `trace`: what happened, and the proof that a replay did the same.
//! * `bugs`: edits that break a guarantee. `mutants` checks that the simulation finds them.
//!
//! Not simulated: TCP, HTTP, and time within a write (a batch is written at one moment, or the
//! power is cut in the middle of it). The files with a replica's identity survive every crash.

#![allow(clippy::unwrap_used, reason = "tests")]

mod bad_disks;
mod bugs;
mod deploys;
mod dns;
mod engine;
mod finish;
mod identity;
mod invariants;
mod liveness;
mod lost_disks;
mod moves;
mod mutants;
mod nemesis;
mod plan;
mod random;
mod recorder;
mod run;
mod scaling;
mod simulation;
mod supervisor;
mod trace;
mod transport;
mod twins;
mod versions;
mod workloads;

use run::RunReport;
use simulation::CheckFailure;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

/// The default number of seeds.
const SEEDS: u64 = 1;
/// The default number of seeds for runs that lose disks.
const LOST_DISKS_SEEDS: u64 = 8;
/// The minimum number of faults in a run.
const FAULTS_MIN: usize = 20;

fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

/// Returns the seeds that the environment asks for; by default, the first `default_count`.
fn requested_seeds(default_count: u64) -> Vec<u64> {
    if let Some(seed) = env_number("SIM_SEED") {
        return vec![seed];
    }

    let count = env_number("SIM_SEEDS").unwrap_or(default_count);
    axon_testkit::seeds(count).collect()
}

/// Calls `work` with each of `items`, on all processors.
fn for_each_in_parallel<T: Copy + Sync>(items: &[T], work: impl Fn(T) + Sync) {
    let next = AtomicUsize::new(0);
    let processors = std::thread::available_parallelism().map_or(1, usize::from);

    std::thread::scope(|scope| {
        for _ in 0..processors.min(items.len()) {
            scope.spawn(|| {
                while let Some(item) = items.get(next.fetch_add(1, Ordering::Relaxed)) {
                    work(*item);
                }
            });
        }
    });
}

/// Runs every seed. Returns the reports, sorted by seed.
fn run_all(seeds: &[u64], run: impl Fn(u64) -> RunReport + Sync) -> Vec<RunReport> {
    run::catch_panics();

    let reports = Mutex::new(Vec::new());
    for_each_in_parallel(seeds, |seed| {
        let report = run(seed);
        if env_number("SIM_VERBOSE").is_some() || report.failure.is_some() {
            print_summary(&report);
        }
        if let Some(failure) = &report.failure {
            print_failure(&report, failure);
        }
        reports.lock().unwrap().push(report);
    });

    let mut reports = reports.into_inner().unwrap();
    reports.sort_by_key(|report| report.seed);
    reports
}

fn print_summary(report: &RunReport) {
    let RunReport { seed, replicas, faults, counts, coverage, simulated, trace_hash, .. } = report;
    println!(
        "seed {seed}: {replicas} replicas, {faults} faults, {} operations ({} acknowledged, {} \
         failed, {} unknown), {} watch events, {} terms, {} states compared, {} snapshots \
         installed, {} checkpoints, compacted to {}, {:.1} s simulated, trace {trace_hash:016x}",
        counts.operations,
        counts.acknowledged,
        counts.failed,
        counts.unknown,
        counts.events,
        coverage.terms,
        coverage.states,
        coverage.snapshots,
        coverage.checkpoints,
        coverage.compacted,
        simulated.as_secs_f64(),
    );
}

/// Saves the trace of a failed run, and prints its end and the command that replays it.
fn print_failure(report: &RunReport, failure: &CheckFailure) {
    let RunReport { seed, trace, trace_tail, .. } = report;
    let file = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("sim-{seed}"));
    let written = std::fs::write(&file, trace);

    println!("{trace_tail}\n\nVIOLATION of {:?}, seed {seed}: {}", failure.check, failure.text);
    println!("the whole trace: {} ({written:?})", file.display());
    println!("replay: make sim SEED={seed}\n");
}

fn failed_seeds(reports: &[RunReport]) -> Vec<u64> {
    reports.iter().filter(|report| report.failure.is_some()).map(|report| report.seed).collect()
}

/// Runs the requested seeds, and checks that none has a violation.
fn check_all(description: &str, default_count: u64, run: fn(u64) -> RunReport) -> Vec<RunReport> {
    check_seeds(description, &requested_seeds(default_count), run)
}

/// Runs `seeds`, and checks that none has a violation.
fn check_seeds(description: &str, seeds: &[u64], run: fn(u64) -> RunReport) -> Vec<RunReport> {
    let started = Instant::now();
    let reports = run_all(seeds, run);
    let violations = failed_seeds(&reports);

    println!(
        "{} seeds {description}, {} faults, {} violations; in {:.1} s",
        reports.len(),
        reports.iter().map(|report| report.faults).sum::<usize>(),
        violations.len(),
        started.elapsed().as_secs_f64(),
    );

    assert!(violations.is_empty(), "violations with the seeds {violations:?}");
    reports
}

#[test]
fn nothing_is_lost_despite_faults() {
    let started = Instant::now();
    let reports = run_all(&requested_seeds(SEEDS), run::run);
    let violations = failed_seeds(&reports);

    let sum = |figure: fn(&RunReport) -> usize| reports.iter().map(figure).sum::<usize>();
    let simulated: f64 = reports.iter().map(|report| report.simulated.as_secs_f64()).sum();
    println!(
        "{} seeds, {} faults (at least {} each), {} operations ({} acknowledged, {} unknown), {} \
         watch events, {} snapshots installed, {} violations; {simulated:.0} s simulated in {:.1} s",
        reports.len(),
        sum(|report| report.faults),
        reports.iter().map(|report| report.faults).min().unwrap_or(0),
        sum(|report| report.counts.operations),
        sum(|report| report.counts.acknowledged),
        sum(|report| report.counts.unknown),
        sum(|report| report.counts.events),
        sum(|report| report.coverage.snapshots as usize),
        violations.len(),
        started.elapsed().as_secs_f64(),
    );

    assert!(violations.is_empty(), "violations with the seeds {violations:?}");
    assert!(reports.iter().all(|report| report.faults >= FAULTS_MIN));
}

#[test]
#[ignore = "slow"]
fn the_archive_restores_any_revision_despite_faults() {
    let reports = check_all("with an archive", SEEDS, run::run_with_archive);

    let restores: usize = reports.iter().map(|report| report.restores).sum();
    println!("{restores} revisions restored");
    assert!(restores >= 4 * reports.len());
}

#[test]
fn leases_and_locks_hold_despite_faults() {
    check_all("with leases and locks", SEEDS, run::run_with_lessees);
}

#[test]
#[ignore = "slow"]
fn bank_transfers_keep_the_sum_and_are_applied_once() {
    check_all("with bank transfers", 1, run::run_with_bankers);
}

#[test]
#[ignore = "slow"]
fn full_disks_always_end_writable_after_a_delete() {
    // Filling disks takes several times as long as any other run, so this has a fifth of the seeds.
    let mut seeds = requested_seeds(1);
    seeds.truncate(seeds.len().div_ceil(5));

    check_seeds("with small disks", &seeds, run::run_with_small_disks);
}

#[test]
fn a_connected_majority_makes_progress_and_says_so() {
    check_all("with frozen faults", SEEDS, liveness::run);
}

#[test]
#[ignore = "slow"]
fn a_leader_is_elected_however_slow_the_syncs_are() {
    check_all("with slow syncs", 1, bad_disks::run_with_slow_syncs);
}

#[test]
#[ignore = "slow"]
fn a_slow_replica_stays_within_its_memory() {
    check_all("with a slow replica", 1, bad_disks::run_with_a_slow_replica);
}

#[test]
#[ignore = "slow"]
fn a_cluster_is_whole_again_after_each_flipped_bit() {
    check_all("with flipped bits", 1, bad_disks::run_with_flips);
}

#[test]
fn no_write_is_lost_with_the_last_block_of_a_log() {
    check_all("with a lost block", 2, bad_disks::run_with_a_lost_block);
}

#[test]
#[ignore = "slow"]
fn a_cluster_follows_its_service() {
    check_all("with scaling", 2, scaling::run);
}

#[test]
#[ignore = "slow"]
fn no_deploy_costs_the_quorum() {
    check_all("with deploys during faults", SEEDS, deploys::run);
}

#[test]
fn no_member_below_the_minimum_version_serves() {
    check_all("with versions of a service", 2, versions::run);
}

#[test]
fn there_is_never_a_second_cluster() {
    check_all("with lost disks", LOST_DISKS_SEEDS, lost_disks::run);
}

#[test]
#[ignore = "slow"]
fn one_cluster_serves_whatever_happens_to_disks_and_addresses() {
    check_all("with copies and moving addresses", SEEDS, identity::run);
}

#[test]
fn replicas_that_have_all_moved_find_each_other() {
    check_all("with replicas that all move", SEEDS, moves::run);
}

#[test]
#[ignore = "expensive"]
fn a_leader_whose_twin_was_elected_stops() {
    check_all("with twins that both run", 2, twins::run_with_twin);
}

#[test]
#[ignore = "expensive"]
fn a_replica_with_writes_that_the_others_have_lost_serves_nothing() {
    check_all("with rolled back disks", 4, twins::run_with_rollback);
}

#[test]
#[ignore = "expensive"]
fn a_frozen_leader_with_lost_writes_serves_nothing() {
    check_all("with frozen witnesses", 2, twins::run_with_frozen_witness);
}

#[test]
#[ignore = "expensive"]
fn a_volume_that_is_forced_off_a_hung_machine_serves_again() {
    check_all("with hung machines", 2, twins::run_with_hung_machine);
}

#[test]
#[ignore = "expensive"]
fn a_process_that_wakes_after_its_move_does_not_halt_both() {
    check_all("with frozen machines", 2, twins::run_with_frozen_machine);
}

#[test]
#[ignore = "slow"]
fn a_distant_cluster_keeps_its_leader_and_loses_nothing() {
    check_all("at a distance", 1, run::run_at_a_distance);
}

/// Without `tokio_unstable`, the seed does not determine the scheduler's own choices.
#[cfg(tokio_unstable)]
#[test]
#[ignore = "slow"]
fn a_seed_replays_exactly() {
    let seeds: Vec<u64> = axon_testkit::seeds(env_number("SIM_TWICE").unwrap_or(1)).collect();
    let originals = run_all(&seeds, run::run);
    let replays = run_all(&seeds, run::run);

    let diverged: Vec<_> = originals
        .iter()
        .zip(&replays)
        .filter(|(original, replay)| original.trace_hash != replay.trace_hash)
        .collect();
    let equal = seeds.len() - diverged.len();

    println!("{equal} of {} seeds have an equal trace when they run again", seeds.len());
    for (original, replay) in diverged {
        let mut lines = original.trace.lines().zip(replay.trace.lines());
        let difference = lines.find(|(expected, found)| expected != found);
        println!("seed {}: the traces differ at {difference:?}", original.seed);
    }

    assert_eq!(equal, seeds.len());
}
