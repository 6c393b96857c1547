//! Tests Axon's promises on real processes; `docs/reliability.md` lists them as R1 to R20.
//!
//! Each trial starts its own cluster of `axon-server` processes, breaks or loads it, and checks that it
//! behaves as documented. It prints one line of figures. The first error ends the run with status 1 and keeps
//! the cluster's directory. What needs missing privileges or tools is skipped, with a line that begins with
//! `SKIPPED`. The seed fixes the order of faults and requests, not their timing.

mod clients;
mod clocks;
mod consistency;
mod disks;
mod faults;
mod flips;
mod hostile;
mod kills;
mod lessees;
mod members;
mod overload;
mod pages;
mod pairs;
mod resources;
mod steady;
mod transactions;
mod upgrade;
mod watches;

use axon_testkit::harness::cluster::{Cluster, Setup};
use axon_testkit::harness::{Check, binary, interrupted};
use clap::{Parser, ValueEnum};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// What the error of a trial begins with that cannot run here.
const SKIPPED: &str = "SKIPPED: ";

/// Tests Axon's promises on real processes.
#[derive(Parser)]
struct Args {
    /// The trials to run, in this order; all by default
    #[arg(value_enum)]
    trials: Vec<Trial>,
    /// How long `processes`, `network`, `leases`, `overload` and `steady` take, each
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// How much a trial does: leaders killed, bits flipped, keys, pairs, passes of `hostile`
    #[arg(long)]
    count: Option<usize>,
    /// Run only the requests of `hostile` whose names contain this
    #[arg(long)]
    only: Option<String>,
    /// The seed of faults and requests; printed with every run
    #[arg(long)]
    seed: Option<u64>,
    /// The axon-server to test; by default the one beside this program
    #[arg(long)]
    server: Option<PathBuf>,
    /// The older axon-server that `upgrade` starts with
    #[arg(long)]
    previous: Option<PathBuf>,
    /// The axon-launcher that `hostile` tests; by default the one beside this program
    #[arg(long)]
    launcher: Option<PathBuf>,
    /// Where data is stored; by default in the system's temporary directory
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Keep the data after a success, too
    #[arg(long)]
    keep: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Trial {
    /// R4: clients read and write while processes are killed and paused, data is wiped, a disk is full
    Processes,
    /// R5: the same while links are cut or lossy and wall clocks jump
    Network,
    /// Leases and locks keep their promises while processes are killed and paused
    Leases,
    /// R6: time from a leader's death to the next acknowledged write
    Leaders,
    /// R7: a paused leader that resumes serves no stale read
    Paused,
    /// R8: time until killed nodes with many keys serve again
    Restarts,
    /// R11: a node whose sync fails exits and loses nothing
    FailedSync,
    /// No write is acknowledged while two of three disks do not sync
    BlockedSync,
    /// R15: ten times more requests than a cluster can serve
    Overload,
    /// R16: malformed and hostile requests, to a server, a launcher and their peer ports
    Hostile,
    /// R18: under steady load, with compaction and snapshots, memory and files stay bounded
    Steady,
    /// R19: a removed node that keeps running does not disturb the cluster
    Removed,
    /// R20: leadership moves away from a slow disk
    SlowDisk,
    /// Values written through one node are read through another, byte for byte
    Pairs,
    /// Writers share syncs, and an idle node is small
    Resources,
    /// A flipped bit in a stopped node's files is detected or harmless, never served
    Flips,
    /// Concurrent transactions lose no increment, and no snapshot shows half of one
    Transactions,
    /// A watcher that reconnects receives every change once and in order
    Watches,
    /// Pages of a million keys show one revision while others write
    Pages,
    /// Wall clocks that jump expire neither history nor idempotency keys
    Clocks,
    /// Nodes of `--previous` are upgraded one at a time under load, and every revision stays readable
    Upgrade,
}

/// What the trials of a run share.
struct Run {
    args: Args,
    server: PathBuf,
    seed: u64,
}

impl Run {
    /// Starts a cluster, runs `trial` on it and stops it. Keeps the data after an error.
    async fn on<T>(
        &self,
        setup: Setup,
        trial: impl AsyncFnOnce(&mut Cluster) -> Check<T>,
    ) -> Check<T> {
        let mut cluster = Cluster::start(&self.server, &self.directory(), &setup).await?;
        let outcome = trial(&mut cluster).await;
        let failed = outcome.as_ref().is_err_and(|error| !error.starts_with(SKIPPED));
        if failed || self.args.keep {
            cluster.keep();
        }
        let outcome = outcome?;
        cluster.stop().await?;
        Ok(outcome)
    }

    fn directory(&self) -> PathBuf {
        self.args.dir.clone().unwrap_or_else(std::env::temp_dir)
    }

    fn count(&self, default: usize) -> usize {
        self.args.count.unwrap_or(default)
    }

    fn time(&self) -> Duration {
        Duration::from_secs(self.args.seconds)
    }

    async fn try_one(&self, trial: Trial) -> Check<String> {
        match trial {
            Trial::Processes => consistency::processes(self).await,
            Trial::Network => consistency::network(self).await,
            Trial::Leases => lessees::run(self).await,
            Trial::Leaders => kills::leaders(self).await,
            Trial::Paused => members::paused(self).await,
            Trial::Restarts => kills::restarts(self).await,
            Trial::FailedSync => disks::failed(self).await,
            Trial::BlockedSync => disks::blocked(self).await,
            Trial::Overload => overload::run(self).await,
            Trial::Hostile => Box::pin(hostile::run(self)).await,
            Trial::Steady => steady::run(self).await,
            Trial::Removed => members::removed(self).await,
            Trial::SlowDisk => disks::slow(self).await,
            Trial::Pairs => pairs::run(self).await,
            Trial::Resources => resources::run(self).await,
            Trial::Flips => flips::run(self).await,
            Trial::Transactions => transactions::run(self).await,
            Trial::Watches => watches::run(self).await,
            Trial::Pages => pages::run(self).await,
            Trial::Upgrade => upgrade::run(self).await,
            Trial::Clocks => clocks::run(self).await,
        }
    }
}

#[tokio::main]
async fn main() -> ExitCode {
    let args = Args::parse();
    let outcome = tokio::select! {
        outcome = run(args) => outcome,
        // Dropping the trial ends its processes and removes its data.
        outcome = interrupted() => outcome,
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("FAILED: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn run(args: Args) -> Check {
    let seed = args.seed.unwrap_or_else(rand::random);
    println!("reliability --seed {seed}");
    let server = binary(args.server.as_deref(), "axon-server")?;
    let run = Run { args, server, seed };
    let all = Trial::value_variants();
    let trials = if run.args.trials.is_empty() { all } else { &run.args.trials };
    for trial in trials {
        let value = trial.to_possible_value().ok_or("a trial without a name")?;
        let (name, begun) = (value.get_name(), Instant::now());
        match run.try_one(*trial).await {
            Ok(figures) => {
                println!("{name} ok in {:.0} s: {figures}", begun.elapsed().as_secs_f64());
            }
            Err(error) if error.starts_with(SKIPPED) => println!("{name} {error}"),
            Err(error) => return Err(format!("{name}: {error}")),
        }
    }
    Ok(())
}
