//! `load` without a subcommand: compares Axon and etcd under several workloads, in one table.
//!
//! * Both get the same requests from the same gRPC client, compactions included.
//! * Both run with their defaults, except for etcd's quota.
//! * Each workload and target has one cluster, which is filled once. Its runs follow each other,
//!   and background work ends between them.

mod background;
mod run;

use self::run::WorkloadRun;
use crate::drive::{fill_in_batches, settle};
use crate::etcd_cluster;
use crate::report::{OutputArgs, Results};
use crate::system::EtcdApiTarget;
use crate::work::{BenchOp, RequestSettings, name};
use crate::{Check, seconds};
use axon_testkit::harness::{command, proc};
use clap::ValueEnum;
use std::fmt;
use std::num::{NonZeroU64, NonZeroUsize};
use std::path::Path;
use std::time::{Duration, Instant};

/// The percentage of puts in [`WorkloadOp::Mixed`].
const PUT_PERCENT: u32 = 50;

#[derive(Debug, clap::Args)]
#[group(id = "comparison")]
pub struct WorkloadsArgs {
    /// The data in the store
    #[arg(long, value_enum, value_delimiter = ',', default_value = "256b,4k,100k,2m")]
    workloads: Vec<Workload>,
    /// The requests of the clients, in the order of the runs
    #[arg(long, value_enum, value_delimiter = ',', default_value = "put,get,mixed,list,txn")]
    op: Vec<WorkloadOp>,
    /// How the clients connect
    #[arg(long, value_enum, value_delimiter = ',', default_value = "shared,own")]
    connections: Vec<ConnectionMode>,
    /// What to measure; the ratios are those of the first to the second
    #[arg(long, value_enum, value_delimiter = ',', default_value = "axon,etcd")]
    targets: Vec<EtcdApiTarget>,
    /// Seconds of each run
    #[arg(long, default_value = "60", value_parser = seconds)]
    seconds: Duration,
    /// Seconds between compactions; each removes the history from before the previous one, and
    /// 0 disables them
    #[arg(long, value_delimiter = ',', default_value = "10", value_parser = seconds)]
    compact_seconds: Vec<Duration>,
    /// Maximum seconds to wait after a run until the nodes are idle
    #[arg(long, default_value = "600", value_parser = seconds)]
    settle_seconds: Duration,
    /// Numbers of clients, each with one request in flight
    #[arg(long, value_delimiter = ',', default_value = "64")]
    clients: Vec<NonZeroUsize>,
    /// Number of connections in `shared`; at least one to each node
    #[arg(long, default_value_t = 3)]
    shared_connections: usize,
    /// Number of keys, instead of that of each workload
    #[arg(long)]
    keys: Option<NonZeroU64>,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Workload {
    /// 50,000 keys with values of 256 bytes
    #[value(name = "256b")]
    SmallValues,
    /// 50,000 keys with values of 4 KiB
    #[value(name = "4k")]
    MediumValues,
    /// 2,000 keys with values of 100 kB
    #[value(name = "100k")]
    LargeValues,
    /// Two million keys with values of 256 bytes
    #[value(name = "2m")]
    ManyKeys,
}

impl Workload {
    fn keys(self) -> u64 {
        match self {
            Self::SmallValues | Self::MediumValues => 50_000,
            Self::LargeValues => 2_000,
            Self::ManyKeys => 2_000_000,
        }
    }

    fn value_bytes(self) -> usize {
        match self {
            Self::SmallValues | Self::ManyKeys => 256,
            Self::MediumValues => 4096,
            Self::LargeValues => 100_000,
        }
    }
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum WorkloadOp {
    /// Overwrites of random keys
    Put,
    /// Linearizable reads of random keys
    Get,
    /// Puts and gets in equal parts
    Mixed,
    /// Pages of up to 500 keys and 1 MiB of values, from random keys
    List,
    /// Kubernetes' compare-and-put, with one watcher of all keys
    Txn,
}

impl From<WorkloadOp> for BenchOp {
    fn from(operation: WorkloadOp) -> Self {
        match operation {
            WorkloadOp::Put => Self::Put,
            WorkloadOp::Get => Self::Get,
            WorkloadOp::Mixed => Self::Mixed,
            WorkloadOp::List => Self::Page,
            WorkloadOp::Txn => Self::CompareAndPut,
        }
    }
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum ConnectionMode {
    /// All clients share a few connections
    Shared,
    /// Each client has its own connection
    Own,
}

/// What varies between the runs on one cluster.
#[derive(Clone, Copy)]
struct RunParams {
    operation: WorkloadOp,
    connections: ConnectionMode,
    clients: usize,
    /// Zero for a run without compactions.
    compact_interval: Duration,
}

impl WorkloadsArgs {
    /// Returns all combinations of the flags, in the order of the runs.
    fn shapes(&self) -> Vec<RunParams> {
        let mut shapes = Vec::new();
        for &compact_interval in &self.compact_seconds {
            for &operation in &self.op {
                for &connections in &self.connections {
                    let shape =
                        |clients| RunParams { operation, connections, clients, compact_interval };
                    shapes.extend(self.clients.iter().map(|clients| shape(clients.get())));
                }
            }
        }
        shapes
    }
}

impl fmt::Display for RunParams {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { operation, connections, clients, compact_interval } = self;
        write!(f, "{} {clients} {}", name(operation), name(connections))?;
        if compact_interval.is_zero() {
            return write!(f, ", no compaction");
        }
        write!(f, ", {compact_interval:?}")
    }
}

pub async fn run(args: &WorkloadsArgs) -> Check {
    proc::raise_open_files();
    if args.targets.contains(&EtcdApiTarget::Etcd) {
        etcd_cluster::print_version()?;
    }

    let report = args.output.report(true, async |directory, results| {
        for workload in &args.workloads {
            for target in &args.targets {
                let outcome = measure(args, directory, *workload, *target, results).await;
                outcome.map_err(|error| format!("{} {}: {error}", name(workload), name(target)))?;
            }
        }
        Ok(())
    });
    report.await
}

/// Measures all operations and kinds of connections on one cluster.
async fn measure(
    args: &WorkloadsArgs,
    directory: &Path,
    workload: Workload,
    target: EtcdApiTarget,
    results: &mut Results,
) -> Check {
    let mut system = target.start(directory).await?;

    let keys = args.keys.map_or(workload.keys(), NonZeroU64::get);
    let mut work = RequestSettings::new(keys, workload.value_bytes(), PUT_PERCENT);
    let begun = Instant::now();
    fill_in_batches(&system.connect(system.until_leader().await?), &work).await?;
    println!("{} stored {keys} keys in {:.1?}", name(&target), begun.elapsed());

    settle(&system, args.settle_seconds).await?;

    for shape in args.shapes() {
        system = system.over_grpc(match shape.connections {
            ConnectionMode::Shared => Some(args.shared_connections),
            ConnectionMode::Own => None,
        });

        work.seed += 1;
        if BenchOp::from(shape.operation) == BenchOp::CompareAndPut {
            work.revisions = system.connect(0).revisions(keys).await?;
        }

        // No run pays for the history of an earlier one, or for writes that the kernel has delayed.
        if !shape.compact_interval.is_zero() {
            let client = system.connect(0);
            client.compact(client.revision().await?).await?;
            settle(&system, args.settle_seconds).await?;
        }
        command("sync", &[])?;

        let run = WorkloadRun { args, system: &system, directory, work: &work, shape };
        let row = format!("{} {shape}", name(&workload));
        results.add("workload", &row, &name(&target), run.measure().await?);
    }
    Ok(())
}
