//! `load clients`: compares kinds and numbers of clients. Three nodes of one target at a time run
//! under a closed loop of clients, which are spread over all nodes.
//!
//! Targets alternate (A B A B ...), because other programs influence the figures: the result is the ratio
//! within each pair. All targets get the same requests. The load generator shares the machine with the
//! servers, so it reports its own CPU time, too.

use crate::drive::LoadResults;
use crate::report::{Figures, OutputArgs, Results};
use crate::system::{ClientApi, System};
use crate::work::{BenchOp, RequestSettings, name};
use crate::{Check, bare, drive, etcd_cluster, seconds, watch};
use axon_benches::Replicas;
use axon_testkit::harness::cluster::NODES;
use clap::ValueEnum;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Clients that fill a store.
const FILLERS: usize = 64;

/// The rows of a single client.
const ON_LEADER: &str = "1, leader";
const ON_FOLLOWER: &str = "1, follower";

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum CompareTarget {
    /// Three axon-server processes, over HTTP.
    Axon,
    /// The same, over HTTPS
    AxonHttps,
    /// The same, over gRPC: the requests are those to etcd.
    AxonGrpc,
    /// The same, through one `Store::connect`.
    AxonClient,
    /// Three processes of `--baseline`, over HTTP.
    Baseline,
    /// Three replicas of axon-core in this process, over TCP among themselves.
    Embedded,
    /// Three etcd processes, over gRPC.
    Etcd,
    /// The same, through one client of the crate `etcd-client`: only puts and gets, and only their rate.
    EtcdClient,
    /// The limit of the machine: the exchange of one put or get between three threads, without a
    /// store.
    Bare,
    /// The limit of gRPC: three processes that answer each call at once, without a store.
    BareGrpc,
    /// Three processes of `--baseline`, over gRPC.
    BaselineGrpc,
}

#[derive(Debug, Clone, clap::Args)]
pub struct CompareArgs {
    /// What to measure; the ratios are those of the first to each other one
    #[arg(long, value_enum, value_delimiter = ',', default_values = ["embedded", "bare", "axon", "etcd"])]
    targets: Vec<CompareTarget>,
    /// The requests of the clients
    #[arg(long, value_enum, value_delimiter = ',', default_values = ["put", "get"])]
    op: Vec<BenchOp>,
    /// Numbers of clients, each with one request in flight on a connection of its own
    #[arg(long, value_delimiter = ',', default_values_t = [1, 16, 64, 256])]
    clients: Vec<usize>,
    /// Seconds of each measurement
    #[arg(long, default_value = "10", value_parser = seconds)]
    seconds: Duration,
    /// Seconds of the same load before each measurement
    #[arg(long, default_value = "2", value_parser = seconds)]
    warmup: Duration,
    /// How often the targets alternate: A B A B ...; figures are medians
    #[arg(long, default_value_t = 3)]
    pairs: usize,
    /// Number of keys of 16 bytes; all exist before reads begin
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..))]
    keys: u64,
    /// How often each key is written before reads begin
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    versions: u64,
    /// Bytes of each value
    #[arg(long, default_value_t = 256)]
    value_bytes: usize,
    /// Percentage of puts in `mixed`
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(0..=100))]
    put_percent: u32,
    /// Connections that all gRPC clients share; by default one a client
    #[arg(long)]
    etcd_connections: Option<usize>,
    /// Running axon-servers to use instead of new ones: IP:PORT,...
    #[arg(long, value_delimiter = ',')]
    axon_endpoints: Vec<SocketAddr>,
    /// Running etcds to use instead of new ones: IP:PORT,...
    #[arg(long, value_delimiter = ',')]
    etcd_endpoints: Vec<SocketAddr>,
    /// The token for the axon-servers at --axon-endpoints; other users cannot read it from the environment
    #[arg(long, env = "AXON_TOKEN", hide_env_values = true)]
    token: Option<String>,
    /// An argument for each axon-server; may be repeated
    #[arg(long, value_name = "ARG", allow_hyphen_values = true)]
    axon_arg: Vec<String>,
    /// An argument for each etcd; may be repeated
    #[arg(long, value_name = "ARG", allow_hyphen_values = true)]
    etcd_arg: Vec<String>,
    /// Another build of axon-server, for the targets `baseline` and `baseline-grpc`
    #[arg(long, value_name = "PROGRAM")]
    baseline: Option<PathBuf>,
    #[command(flatten)]
    output: OutputArgs,
}

pub async fn run(args: &CompareArgs) -> Check {
    axon_testkit::harness::proc::raise_open_files();
    if args.targets.contains(&CompareTarget::Etcd) && args.etcd_endpoints.is_empty() {
        etcd_cluster::print_version()?;
    }
    let measure = args.output.report(true, async |directory, results| {
        for op in &args.op {
            for pair in 0..args.pairs {
                for target in &args.targets {
                    let series = series(args, directory, *op, pair, *target, results).await;
                    series.map_err(|error| format!("{}: {error}", name(target)))?;
                }
            }
        }
        Ok(())
    });
    measure.await
}

/// Measures all numbers of clients on one cluster.
async fn series(
    args: &CompareArgs,
    directory: &Path,
    op: BenchOp,
    pair: usize,
    target: CompareTarget,
    results: &mut Results,
) -> Check {
    if target == CompareTarget::Bare {
        return measure_bare(args, directory, op, results);
    }

    let system = start(args, directory, target).await?;
    if op == args.op[0] {
        results.add(
            "idle",
            &0,
            &name(&target),
            drive::usage(&system, args.warmup, args.seconds).await?,
        );
    }
    let work = RequestSettings::new(args.keys, args.value_bytes, args.put_percent);
    if !matches!(op, BenchOp::Put | BenchOp::Watch) {
        for _ in 0..args.versions {
            drive::fill(&system, &work, FILLERS).await?;
        }
    }
    for placement in placements(args, pair) {
        let Placement { row, clients, from_leader } = placement;
        let first = system.leader().await?.unwrap_or(0) + from_leader;
        let figures = match op {
            _ if target == CompareTarget::EtcdClient => {
                etcd_client(args, &system, op, clients).await?
            }
            BenchOp::Watch => watch::measure(&system, clients, first, args.seconds).await?,
            _ => {
                let load = (op, clients);
                drive::measure(&system, &work, load, first, args.warmup, args.seconds).await?
            }
        };
        results.add(&name(&op), &row, &name(&target), figures);
    }
    system.stop().await;
    Ok(())
}

/// Starts the nodes of `target`, unless they run elsewhere.
async fn start(args: &CompareArgs, directory: &Path, target: CompareTarget) -> Check<System> {
    let connections = args.etcd_connections;
    Ok(match target {
        CompareTarget::Bare => return Err("the bare exchange has no cluster".into()),
        CompareTarget::Axon if !args.axon_endpoints.is_empty() => {
            let authorization = args.token.as_ref().map(|token| format!("Bearer {token}"));
            System::new(ClientApi::Axon { nodes: args.axon_endpoints.clone(), authorization })
        }
        CompareTarget::Axon => System::axon(None, directory, &args.axon_arg).await?,
        CompareTarget::AxonHttps => System::axon_https(directory, &args.axon_arg).await?,
        CompareTarget::AxonGrpc if !args.axon_endpoints.is_empty() => {
            System::new(ClientApi::Etcd { nodes: args.axon_endpoints.clone(), connections })
        }
        CompareTarget::AxonGrpc => {
            System::axon(None, directory, &args.axon_arg).await?.over_grpc(connections)
        }
        CompareTarget::AxonClient => {
            System::axon(None, directory, &args.axon_arg).await?.over_client().await?
        }
        CompareTarget::Baseline => baseline(args, directory).await?,
        CompareTarget::BaselineGrpc => baseline(args, directory).await?.over_grpc(connections),
        CompareTarget::BareGrpc => {
            System::bare_grpc(directory, args.value_bytes, connections).await?
        }
        CompareTarget::Etcd if !args.etcd_endpoints.is_empty() => {
            System::new(ClientApi::Etcd { nodes: args.etcd_endpoints.clone(), connections })
        }
        CompareTarget::Etcd | CompareTarget::EtcdClient => {
            System::etcd(directory, &args.etcd_arg, connections).await?
        }
        CompareTarget::Embedded => {
            System::new(ClientApi::Embedded(Replicas::start(NODES, directory).await))
        }
    })
}

async fn baseline(args: &CompareArgs, directory: &Path) -> Check<System> {
    let server = args.baseline.as_deref().ok_or("`--baseline` is missing")?;
    System::axon(Some(server), directory, &[]).await
}

/// The clients of one row of the results.
struct Placement {
    row: String,
    clients: usize,
    /// How many nodes after the leader the first client calls.
    from_leader: usize,
}

/// Returns the rows to measure. With few clients it matters whether they call the leader, so a
/// single client gets two rows. Otherwise, the first client moves to the next node with each pair.
fn placements(args: &CompareArgs, pair: usize) -> Vec<Placement> {
    let mut placements = Vec::new();
    for clients in args.clients.iter().copied() {
        if clients == 1 {
            placements.push(Placement { row: ON_LEADER.into(), clients, from_leader: 0 });
            placements.push(Placement { row: ON_FOLLOWER.into(), clients, from_leader: 1 });
        } else {
            placements.push(Placement { row: clients.to_string(), clients, from_leader: pair });
        }
    }
    placements
}

/// Measures the bare exchange, as the limit for both rows of a single client.
fn measure_bare(args: &CompareArgs, directory: &Path, op: BenchOp, results: &mut Results) -> Check {
    let directory = match op {
        BenchOp::Put => Some(directory),
        BenchOp::Get => None,
        _ => return Err("only puts and gets have a bare exchange".into()),
    };
    let latencies = tokio::task::block_in_place(|| bare::measure(directory, args.seconds));
    let latencies = latencies.map_err(|error| error.to_string())?;

    let figures = LoadResults::of(op == BenchOp::Put, &latencies).figures(latencies.iter().sum());
    for row in [ON_LEADER, ON_FOLLOWER] {
        results.add(&name(&op), &row, &name(&CompareTarget::Bare), figures.clone());
    }
    Ok(())
}

/// Runs `tests/etcd/clients/rust/src/bin/throughput.rs`, which is not in the workspace because it needs `protoc`.
async fn etcd_client(
    args: &CompareArgs,
    system: &System,
    op: BenchOp,
    tasks: usize,
) -> Check<Figures> {
    let program =
        axon_testkit::harness::profile_directory().join("../etcd-clients/rust/release/throughput");
    let mut command = tokio::process::Command::new(&program);
    let millis = [args.warmup, args.seconds].map(|time| time.as_millis() as u64);
    let numbers = [tasks as u64, args.keys, args.value_bytes as u64, millis[0], millis[1]];
    command.arg(name(&op)).args(numbers.map(|it| it.to_string()));
    command.args(system.addresses().iter().map(ToString::to_string));
    let output =
        command.output().await.map_err(|error| format!("{}: {error}", program.display()))?;
    let rate = String::from_utf8_lossy(&output.stdout).trim().parse();
    Ok(vec![("op/s".into(), rate.map_err(|_| String::from_utf8_lossy(&output.stderr))?)])
}
