//! Simulates a whole cluster: several replicas with Axon's own core, log and state, on a network and disks
//! that fail, with clients that record their requests and answers.
//!
//! The seed determines everything in a run: `make sim SEEDS=200` runs the seeds 1 to 200, and `SEED=17`
//! replays one of them exactly. Exact replays need `--cfg tokio_unstable` (set in `.cargo/config.toml`),
//! which makes the scheduler's own choices follow from the seed.
//!
//! * `plan`: what a seed determines beforehand; `world`: replicas, disks and network; `nemesis`: faults;
//! * `client` and `watcher`: make requests; `record`: their history, for the checker;
//! * `lessee`: uses leases and locks, and checks them;
//! * `bulk`: makes writes that meet the limits, and checks them;
//! * `tenants`: users who share the cluster; `filler`: fills the disks, and empties them;
//! * `banker`: transfers money in transactions, and checks the books;
//! * `archive`: restores revisions from a bucket that fails;
//! * `liveness`: faults that stay, and what the cluster must still do and say;
//! * `lost_disks`: three replicas that are killed, emptied and started in any order;
//! * `observer`: invariants that must always hold; `finish`: what must hold after all faults have ended;
//! * `trace`: what happened, and the proof that a replay did the same;
//! * `bugs`: edits that break a guarantee; `mutants`: whether all this finds them.
//!
//! Not simulated: time within a write (a batch is written at one moment, or the power is cut in the middle of
//! it), gossip, TCP and HTTP. The files with a replica's identity survive everything.

#![allow(clippy::unwrap_used, reason = "tests")]

mod archive;
mod banker;
mod bugs;
mod bulk;
mod client;
mod engine;
mod filler;
mod finish;
mod lessee;
mod liveness;
mod lost_disks;
mod mutants;
mod nemesis;
mod observer;
mod plan;
mod record;
mod run;
mod tenants;
mod trace;
mod watcher;
mod wire;
mod world;

use run::Report;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

/// The default number of seeds.
const SEEDS: u64 = 1;
/// The default number of seeds for runs that lose disks.
const LOST_DISKS_SEEDS: u64 = 8;
/// The minimum number of faults in a run.
const FAULTS_MIN: usize = 20;

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

/// Returns the requested seeds, or `usual` many.
fn seeds(usual: u64) -> Vec<u64> {
    if let Some(seed) = number("SIM_SEED") {
        return vec![seed];
    }
    let first = number("SIM_FIRST").unwrap_or(1);
    (first..first + number("SIM_SEEDS").unwrap_or(usual)).collect()
}

/// Runs every seed, on all processors. The reports are sorted by seed.
fn run_all(seeds: &[u64], run: impl Fn(u64) -> Report + Sync) -> Vec<Report> {
    run::catch_panics();
    let next = AtomicUsize::new(0);
    let reports = Mutex::new(Vec::new());
    let threads = std::thread::available_parallelism().map_or(1, usize::from).min(seeds.len());
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while let Some(seed) = seeds.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let report = run(*seed);
                    print(&report);
                    reports.lock().unwrap().push(report);
                }
            });
        }
    });
    let mut reports = reports.into_inner().unwrap();
    reports.sort_by_key(|report| report.seed);
    reports
}

/// Prints the result of a run, if requested or if it failed.
fn print(report: &Report) {
    let Report { seed, replicas, faults, count, coverage, simulated, hash, .. } = report;
    if number("SIM_VERBOSE").is_some() || report.failure.is_some() {
        println!(
            "seed {seed}: {replicas} replicas, {faults} faults, {} operations ({} acknowledged, {} \
             failed, {} unknown), {} watch events, {} terms, {} states compared, {} \
             snapshots installed, {} checkpoints, compacted to {}, {:.1} s simulated, trace {hash:016x}",
            count.operations,
            count.acknowledged,
            count.failed,
            count.unknown,
            count.events,
            coverage.terms,
            coverage.states,
            coverage.snapshots,
            coverage.checkpoints,
            coverage.compacted,
            simulated.as_secs_f64(),
        );
    }
    if let Some(failure) = &report.failure {
        let file = std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("sim-{seed}"));
        let written = std::fs::write(&file, &report.text);
        println!(
            "{}\n\nVIOLATION of {:?}, seed {seed}: {}",
            report.tail, failure.check, failure.text
        );
        println!("the whole trace: {} ({written:?})", file.display());
        println!("replay: make sim SEED={seed}\n");
    }
}

#[test]
fn nothing_is_lost_despite_faults() {
    let (seeds, begun) = (seeds(SEEDS), Instant::now());
    let reports = run_all(&seeds, run::run);
    let sum = |of: fn(&Report) -> usize| reports.iter().map(of).sum::<usize>();
    let violations: Vec<u64> =
        reports.iter().filter(|one| one.failure.is_some()).map(|one| one.seed).collect();
    let simulated: f64 = reports.iter().map(|one| one.simulated.as_secs_f64()).sum();
    println!(
        "{} seeds, {} faults (at least {} each), {} operations ({} acknowledged, {} unknown), {} \
         watch events, {} snapshots installed, {} violations; {simulated:.0} s simulated in {:.1} s",
        reports.len(),
        sum(|one| one.faults),
        reports.iter().map(|one| one.faults).min().unwrap_or(0),
        sum(|one| one.count.operations),
        sum(|one| one.count.acknowledged),
        sum(|one| one.count.unknown),
        sum(|one| one.count.events),
        sum(|one| one.coverage.snapshots as usize),
        violations.len(),
        begun.elapsed().as_secs_f64(),
    );
    assert!(violations.is_empty(), "violations with the seeds {violations:?}");
    assert!(reports.iter().all(|report| report.faults >= FAULTS_MIN));
}

/// Runs the requested seeds, or `usual` many, and checks that none has a violation.
fn check_all(what: &str, usual: u64, run: fn(u64) -> Report) -> Vec<Report> {
    let begun = Instant::now();
    let reports = run_all(&seeds(usual), run);
    let violations: Vec<u64> =
        reports.iter().filter(|one| one.failure.is_some()).map(|one| one.seed).collect();
    println!(
        "{} seeds {what}, {} faults, {} violations; in {:.1} s",
        reports.len(),
        reports.iter().map(|one| one.faults).sum::<usize>(),
        violations.len(),
        begun.elapsed().as_secs_f64(),
    );
    assert!(violations.is_empty(), "violations with the seeds {violations:?}");
    reports
}

#[test]
fn the_archive_restores_any_revision_despite_faults() {
    let reports = check_all("with an archive", SEEDS, run::run_with_archive);
    let restores: usize = reports.iter().map(|one| one.restores).sum();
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
    check_all("with small disks", 1, run::run_with_small_disks);
}

#[test]
fn a_connected_majority_makes_progress_and_says_so() {
    check_all("with frozen faults", SEEDS, liveness::run);
}

#[test]
fn there_is_never_a_second_cluster() {
    check_all("with lost disks", LOST_DISKS_SEEDS, lost_disks::run);
}

#[test]
#[ignore = "slow"]
fn a_distant_cluster_keeps_its_leader_and_loses_nothing() {
    check_all("at a distance", 1, run::run_at_a_distance);
}

/// Without the flag the scheduler's own choices do not follow from the seed.
#[cfg(tokio_unstable)]
#[test]
#[ignore = "slow"]
fn a_seed_replays_exactly() {
    let seeds: Vec<u64> = (1..=number("SIM_TWICE").unwrap_or(1)).collect();
    let (first, again) = (run_all(&seeds, run::run), run_all(&seeds, run::run));
    let equal = first.iter().zip(&again).filter(|(one, other)| one.hash == other.hash).count();
    println!("{equal} of {} seeds have an equal trace when they run again", seeds.len());
    for (one, other) in first.iter().zip(&again).filter(|(one, other)| one.hash != other.hash) {
        let difference = one.text.lines().zip(other.text.lines()).find(|(one, other)| one != other);
        println!("seed {}: the traces differ at {difference:?}", one.seed);
    }
    assert_eq!(equal, seeds.len());
}
