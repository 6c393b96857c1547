//! Fault tests: Axon's promises, checked on real processes.
//!
//! Each test starts its own cluster of `axon-server` processes, breaks or loads it, and checks that
//! it behaves as documented. It prints one line of figures. A test that fails keeps its cluster's
//! directory; the remaining tests still run, and the program exits with status 1. A test that lacks
//! a privilege or a program is reported with `SKIPPED`, and fails where `CI` is set. The seed fixes
//! the order of faults and requests, not their timing.

mod archive;
mod calm;
mod cli;
mod clients;
mod clocks;
mod consistency;
mod disks;
mod distance;
mod faults;
mod findings;
mod flaky_proxy;
mod flips;
mod full_store;
mod hostile;
mod kills;
mod kubernetes;
mod lessees;
mod limits;
mod members;
mod migrate;
mod names;
mod overload;
mod pages;
mod pairs;
mod proxies;
mod remote;
mod resources;
mod scaling;
mod steady;
mod tenants;
mod transactions;
mod upgrade;
mod watches;

use axon_testkit::ensure;
use axon_testkit::harness::cluster::{Cluster, Setup};
use axon_testkit::harness::node::Node;
use axon_testkit::harness::{Check, binary, interrupted};
use axon_testkit::ports;
use clap::{Parser, ValueEnum};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// The prefix of the error of a test that cannot run here.
const SKIPPED: &str = "SKIPPED: ";

/// Tests Axon's promises on real processes.
#[derive(Parser)]
struct FaultsArgs {
    /// The tests to run, in this order; by default all, but those of upgrades only with --from
    #[arg(value_enum)]
    tests: Vec<Test>,
    /// Run the tests that belong to this part of `make test-deep`
    #[arg(long, value_enum, conflicts_with = "tests")]
    part: Option<DeepPart>,
    /// How long `processes`, `network`, `leases`, `client`, `distance`, `calm`, `overload`,
    /// `costly`, `scaling`, `tenants`, `steady`, `hanging-bucket` and `archive-cost` take, each
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// How much a test does: leaders killed, bits flipped, keys, pairs, passes of `hostile`, megabytes of
    /// `slow-join`, `kubernetes`, `migrate` and `migrate-large`; the one round trip of `distance`, in milliseconds
    #[arg(long)]
    count: Option<usize>,
    /// Run only the requests of `hostile`, the faults of `findings` or the conditions of `calm`
    /// whose names contain this
    #[arg(long)]
    only: Option<String>,
    /// The seed of faults and requests; printed with every run
    #[arg(long, env = "AXON_TEST_SEED")]
    seed: Option<u64>,
    /// The axon-server to test; by default the one beside this program
    #[arg(long)]
    server: Option<PathBuf>,
    /// The directory with the older programs that the tests of upgrades start from
    #[arg(long)]
    from: Option<PathBuf>,
    /// The axon-launcher that `hostile` and `upgrade-launcher` test; by default the one beside this program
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
enum Test {
    /// Clients read and write while processes are killed and paused, data is wiped, a disk is full, the network
    /// is slow
    Processes,
    /// The same while links are cut or lossy and wall clocks jump
    Network,
    /// Leases and locks keep their promises while processes are killed and paused
    Leases,
    /// Time from a leader's death to the next acknowledged write
    Leaders,
    /// A paused leader that resumes serves no stale read
    Paused,
    /// Time until killed nodes with many keys serve again
    Restarts,
    /// A node whose sync fails exits and loses nothing
    FailedSync,
    /// No write is acknowledged while two of three disks do not sync
    BlockedSync,
    /// Ten times more requests than a cluster can serve
    Overload,
    /// Requests at each limit pass a lagging follower, a snapshot, a restart and the archive within 512 MiB
    Limits,
    /// Deleting a gigabyte takes no memory, and overwritten values leave the disk
    LargeValues,
    /// No put fails while another user sends the costliest requests
    Costly,
    /// Disks of 600 MiB are filled by keys, by history and by leases, and `axon` makes them
    /// writable again
    FullStore,
    /// One user does its worst, while another keeps its lock and has each repeated add applied once
    Tenants,
    /// Malformed and hostile requests, to a server, a launcher and their peer ports
    Hostile,
    /// Under steady load, with compaction and snapshots, memory and files stay bounded
    Steady,
    /// A removed node that keeps running does not disturb the cluster
    Removed,
    /// Leadership moves away from a slow disk
    SlowDisk,
    /// Values written through one node are read through another, byte for byte
    Pairs,
    /// Writers share syncs, and an idle node is small
    Resources,
    /// A flipped bit in any data file is never served, and needs no operator
    Flips,
    /// Concurrent transactions lose no increment, and no snapshot shows half of one
    Transactions,
    /// A watcher that reconnects receives every change once and in order
    Watches,
    /// Pages of a million keys show one revision while others write
    Pages,
    /// Wall clocks that jump expire neither history nor idempotency keys
    Clocks,
    /// Nodes that are 20, 80 and 300 ms apart keep their leader, and a put takes one round trip
    Distance,
    /// Overloaded cores, a CPU quota, slow syncs, a long distance and many watches cause no election
    Calm,
    /// A node that joins over a slow link needs one snapshot, and does not pause writes
    SlowJoin,
    /// Members find each other while the name server is down, also after a restart
    Names,
    /// No call fails while a service that embeds Axon is scaled, deployed and killed
    Scaling,
    /// Writes continue while the three voters of five processes are destroyed, a minute apart
    LostVoters,
    /// Watches pass through nginx, and gRPC through haproxy
    Proxies,
    /// The Rust client is linearizable, and adds once, while responses are lost and leaders are killed
    Client,
    /// Status, `axon doctor`, the dashboard, the webhook and Prometheus agree on the finding of
    /// each fault, and have none under full load
    Findings,
    /// `axon ls` of a million keys takes little memory, and `axon get` little time
    Cli,
    /// Kubernetes with many and large objects survives a restart of its API server, a killed leader, and an outage
    Kubernetes,
    /// Kubernetes and a lock move from etcd to Axon and back under load, also while `axon migrate` and
    /// leaders are killed
    Migrate,
    /// `axon migrate` moves 2 GB in less than 256 MiB of memory
    MigrateLarge,
    /// Killed and paused leaders leave no gap in an S3 bucket, and the loss of all nodes loses one interval
    Archive,
    /// A bucket that hangs slows no put
    HangingBucket,
    /// What archiving costs in puts and memory, and how fast a restore is
    ArchiveCost,
    /// A cluster under load rolls from an older build to this one, back, and forward again
    Upgrade,
    /// So does a service that embeds Axon, which then finishes the upgrade by itself
    UpgradeService,
    /// This launcher and an older one open each other's directory
    UpgradeLauncher,
}

/// A part of `make test-deep` that runs fault tests, named after its target in the Makefile.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum DeepPart {
    FaultsSafety,
    FaultsOperations,
    FaultsLoad,
    Steady,
    Kubernetes,
    EtcdMigrate,
    S3,
    UpgradeTest,
}

impl Test {
    /// Returns the part that runs this test. Each part must stay under 40 minutes on two cores.
    fn part(self) -> DeepPart {
        match self {
            Self::Processes
            | Self::Network
            | Self::Leases
            | Self::Paused
            | Self::Hostile
            | Self::Removed
            | Self::SlowDisk
            | Self::Pairs
            | Self::Flips
            | Self::Transactions
            | Self::Watches
            | Self::Pages
            | Self::Clocks => DeepPart::FaultsSafety,
            Self::Leaders
            | Self::FailedSync
            | Self::BlockedSync
            | Self::Distance
            | Self::Calm
            | Self::SlowJoin
            | Self::Names
            | Self::Scaling
            | Self::LostVoters
            | Self::Proxies
            | Self::Client
            | Self::Findings => DeepPart::FaultsOperations,
            Self::Restarts
            | Self::Overload
            | Self::Limits
            | Self::LargeValues
            | Self::Costly
            | Self::FullStore
            | Self::Tenants
            | Self::Resources
            | Self::Cli => DeepPart::FaultsLoad,
            Self::Steady => DeepPart::Steady,
            Self::Upgrade | Self::UpgradeService | Self::UpgradeLauncher => DeepPart::UpgradeTest,
            Self::Kubernetes => DeepPart::Kubernetes,
            Self::Migrate | Self::MigrateLarge => DeepPart::EtcdMigrate,
            Self::Archive | Self::HangingBucket | Self::ArchiveCost => DeepPart::S3,
        }
    }
}

/// What the tests of a run share.
struct TestRun {
    args: FaultsArgs,
    server: PathBuf,
    seed: u64,
}

impl TestRun {
    /// Starts a cluster, runs `test` on it and stops it. Keeps the data after an error.
    async fn on<T>(
        &self,
        setup: Setup,
        test: impl AsyncFnOnce(&mut Cluster) -> Check<T>,
    ) -> Check<T> {
        let mut cluster = Cluster::start(&self.server, &self.directory(), &setup).await?;
        let outcome = test(&mut cluster).await;
        let failed = outcome.as_ref().is_err_and(|error| !error.starts_with(SKIPPED));
        if failed || self.args.keep {
            cluster.keep();
        }
        let outcome = outcome?;
        cluster.stop().await?;
        Ok(outcome)
    }

    /// Describes `count` nodes for a test that starts them itself, and returns their directory.
    fn nodes(&self, count: u16) -> Check<(TempDir, Vec<Node>)> {
        let root = tempfile::tempdir_in(self.directory()).map_err(|error| error.to_string())?;
        let base = ports::find(count.into())?;
        let node = |at: u16| {
            let name = format!("node{}", at + 1);
            Node::new(&self.server, root.path(), &name, base + at * ports::STEP)
        };
        let nodes = (0..count).map(node).collect();
        Ok((root, nodes))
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

    async fn run_one(&self, test: Test) -> Check<String> {
        match test {
            Test::Processes => consistency::processes(self).await,
            Test::Network => consistency::network(self).await,
            Test::Leases => lessees::run(self).await,
            Test::Leaders => kills::leaders(self).await,
            Test::Paused => members::paused(self).await,
            Test::Restarts => kills::restarts(self).await,
            Test::FailedSync => disks::failed(self).await,
            Test::BlockedSync => disks::blocked(self).await,
            Test::Overload => overload::run(self).await,
            Test::Limits => Box::pin(limits::limits(self)).await,
            Test::LargeValues => limits::large_values(self).await,
            Test::Costly => limits::costly(self).await,
            Test::FullStore => Box::pin(full_store::run(self)).await,
            Test::Tenants => Box::pin(tenants::run(self)).await,
            Test::Hostile => Box::pin(hostile::run(self)).await,
            Test::Steady => steady::run(self).await,
            Test::Removed => members::removed(self).await,
            Test::SlowDisk => disks::slow(self).await,
            Test::Pairs => pairs::run(self).await,
            Test::Resources => resources::run(self).await,
            Test::Flips => flips::run(self).await,
            Test::Transactions => transactions::run(self).await,
            Test::Watches => watches::run(self).await,
            Test::Pages => pages::run(self).await,
            Test::Clocks => clocks::run(self).await,
            Test::Distance => distance::run(self).await,
            Test::Calm => calm::run(self).await,
            Test::SlowJoin => distance::slow_join(self).await,
            Test::Names => names::run(self).await,
            Test::Scaling => scaling::run(self).await,
            Test::LostVoters => scaling::lose_voters(self).await,
            Test::Proxies => proxies::run(self).await,
            Test::Client => remote::run(self).await,
            Test::Findings => Box::pin(findings::run(self)).await,
            Test::Cli => cli::scale(self).await,
            Test::Kubernetes => kubernetes::run(self).await,
            Test::Migrate => Box::pin(migrate::run(self)).await,
            Test::MigrateLarge => migrate::large::run(self).await,
            Test::Archive => archive::leaders(self).await,
            Test::HangingBucket => archive::hanging_bucket(self).await,
            Test::ArchiveCost => archive::cost(self).await,
            Test::Upgrade => Box::pin(upgrade::run(self)).await,
            Test::UpgradeService => upgrade::service::run(self).await,
            Test::UpgradeLauncher => upgrade::launcher::run(self).await,
        }
    }
}

/// Reports that `what` cannot run here. That is an error where `CI` is set.
fn skip(what: &str, reason: &str) -> Check {
    ensure!(std::env::var_os("CI").is_none(), "{what} cannot run: {reason}");
    println!("{what} {SKIPPED}{reason}");
    Ok(())
}

#[tokio::main]
async fn main() -> ExitCode {
    let args = FaultsArgs::parse();
    let outcome = tokio::select! {
        outcome = run(args) => outcome,
        // Dropping the test ends its processes and removes its data.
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

async fn run(args: FaultsArgs) -> Check {
    let seed = args.seed.unwrap_or_else(rand::random);
    println!("faults --seed {seed}");
    let server = binary(args.server.as_deref(), "axon-server")?;
    let run = TestRun { args, server, seed };

    let mut tests = Test::value_variants().to_vec();
    if !run.args.tests.is_empty() {
        tests.clone_from(&run.args.tests);
    } else if let Some(part) = run.args.part {
        tests.retain(|test| test.part() == part);
    } else if run.args.from.is_none() {
        tests.retain(|test| test.part() != DeepPart::UpgradeTest);
    }

    let mut failed = Vec::new();
    for test in tests {
        let value = test.to_possible_value().ok_or("a test without a name")?;
        let name = value.get_name();
        let begun = Instant::now();
        let outcome = run.run_one(test).await;
        let seconds = begun.elapsed().as_secs();

        let verdict = match outcome {
            Ok(figures) => {
                println!("{name} ok in {seconds} s: {figures}");
                Ok(())
            }
            Err(error) => match error.strip_prefix(SKIPPED) {
                Some(reason) => skip(name, reason),
                None => Err(error),
            },
        };
        if let Err(error) = verdict {
            eprintln!("{name} FAILED in {seconds} s: {error}");
            failed.push(name.to_owned());
        }
    }

    ensure!(failed.is_empty(), "{} (--seed {seed})", failed.join(", "));
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::{DeepPart, Test};
    use clap::ValueEnum;

    #[test]
    fn the_deep_tests_include_every_part() {
        let makefile = include_str!("../../Makefile");
        let (_, rest) = makefile.split_once("\nDEEP_PARTS :=").unwrap();
        let (list, _) = rest.split_once("\n\n").unwrap();

        for part in DeepPart::value_variants() {
            let value = part.to_possible_value().unwrap();
            let name = value.get_name();
            assert!(list.split_whitespace().any(|word| word == name), "DEEP_PARTS omits {name}");
        }
    }

    #[test]
    fn the_documentation_cites_only_tests_that_exist() {
        for citation in include_str!("../../docs/reliability.md").split("**`").skip(1) {
            let (name, _) = citation.split_once('`').unwrap();
            assert!(Test::from_str(name, false).is_ok(), "there is no fault test {name}");
        }
    }
}
