//! Measures Axon with more of something, with a table and charts for each axis.
//!
//! | axis | what runs |
//! |---|---|
//! | `keys` | one embedded replica in its own process, which is killed and restarted |
//! | `values` | three embedded replicas |
//! | `connections` | three `axon-server` processes |
//! | `watchers` | three embedded replicas |
//! | `leases` | three embedded replicas |
//! | `expiry` | three `axon-server` processes |
//! | `replicas` | embedded replicas |
//! | `standbys` | `axon-server` processes, three of which vote; the figures are the leader's |
//!
//! Each value of an axis has a new cluster.

mod expiry;
pub mod keys;
mod leases;
mod watchers;

use crate::report::{Figures, OutputArgs, Results};
use crate::system::{ClientApi, System};
use crate::work::{BenchOp, RequestSettings, name};
use crate::{Check, drive, seconds};
use axon_benches::Replicas;
use axon_core::config::History;
use axon_testkit::harness::cluster::{Cluster, Setup};
use axon_testkit::harness::node::Node;
use axon_testkit::harness::{binary, proc};
use axon_testkit::ports;
use clap::ValueEnum;
use std::path::Path;
use std::time::Duration;

/// The size of values and the number of keys, unless they vary.
const VALUE_BYTES: usize = 256;
const KEYS: u64 = 10_000;

/// Puts in flight while a store is filled: few, because the bytes in flight are limited.
const FILLERS: usize = 16;

/// The approximate size of all values, and the retention of the log, to limit the use of the disk.
const VALUES_BYTES: usize = 64 << 20;

/// A load: its name, the requests, and the number of clients.
type Load = (&'static str, BenchOp, usize);

const LOADS: [Load; 5] = [
    ("local-get, 1 client", BenchOp::LocalGet, 1),
    ("get, 1 client", BenchOp::Get, 1),
    ("put, 1 client", BenchOp::Put, 1),
    ("get, 64 clients", BenchOp::Get, 64),
    ("put, 64 clients", BenchOp::Put, 64),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Axis {
    Keys,
    Values,
    Connections,
    Watchers,
    Leases,
    Expiry,
    Replicas,
    Standbys,
}

#[derive(Debug, Clone, clap::Args)]
pub struct ScaleArgs {
    /// The axes to measure
    #[arg(long, value_enum, value_delimiter = ',',
          default_values = ["keys", "values", "connections", "watchers", "leases", "expiry", "replicas", "standbys"])]
    only: Vec<Axis>,
    /// Numbers of keys; 10,000,000 need about 8 GiB of disk and a quarter of an hour
    #[arg(long, value_delimiter = ',', default_values_t = [1_000, 10_000, 100_000, 1_000_000])]
    keys: Vec<u64>,
    /// How often the replica with keys is killed; the restart time is the median
    #[arg(long, default_value_t = 3)]
    restarts: u32,
    /// Seconds of each measurement
    #[arg(long, default_value = "2", value_parser = seconds)]
    seconds: Duration,
    #[command(flatten)]
    output: OutputArgs,
}

pub async fn run(args: &ScaleArgs) -> Check {
    // The nodes inherit the limit.
    proc::raise_open_files();
    let measure = args.output.report(false, async |directory, results| {
        for axis in &args.only {
            let measured = match axis {
                Axis::Keys => keys::measure(args, directory, results).await,
                Axis::Values => values(args, directory, results).await,
                Axis::Connections => connections(args, directory, results).await,
                Axis::Watchers => watchers::measure(args, directory, results).await,
                Axis::Leases => leases::measure(args, directory, results).await,
                Axis::Expiry => expiry::measure(args, directory, results).await,
                Axis::Replicas => replicas(args, directory, results).await,
                Axis::Standbys => standbys(args, directory, results).await,
            };
            measured.map_err(|error| format!("{}: {error}", name(axis)))?;
        }
        Ok(())
    });
    measure.await
}

/// Measures loads on a filled cluster. Returns the name and the figures of each.
async fn measure_all(
    system: &System,
    work: &RequestSettings,
    loads: &[Load],
    length: Duration,
) -> Check<Vec<(String, Figures)>> {
    let mut measured = Vec::new();
    for (name, op, clients) in loads {
        // Many connections take time to open.
        let warmup = Duration::from_millis(500 + *clients as u64 / 2);
        let figures = drive::measure(system, work, (*op, *clients), 0, warmup, length).await?;
        measured.push(((*name).to_owned(), figures));
    }
    Ok(measured)
}

async fn values(args: &ScaleArgs, directory: &Path, results: &mut Results) -> Check {
    for bytes in [16, 256, 4_096, 65_536, 1_048_576] {
        let replicas = Replicas::start_with(3, directory, |_, builder| {
            builder.configure(|config| {
                config.history = History::LatestOnly;
                config.log_retention_bytes = VALUES_BYTES as u64;
            })
        });
        let system = System::new(ClientApi::Embedded(replicas.await));
        let work = RequestSettings::new((VALUES_BYTES / bytes).clamp(16, 1_000) as u64, bytes, 0);
        drive::fill(&system, &work, FILLERS).await?;
        let loads = [("put, 16 clients", BenchOp::Put, 16), ("get, 16 clients", BenchOp::Get, 16)];
        for (load, figures) in measure_all(&system, &work, &loads, args.seconds).await? {
            results.add("value bytes", &bytes, &load, figures);
        }
        system.stop().await;
    }
    Ok(())
}

async fn connections(args: &ScaleArgs, directory: &Path, results: &mut Results) -> Check {
    let work = RequestSettings::new(KEYS, VALUE_BYTES, 0);
    for count in [1, 10, 100, 1_000, 10_000] {
        // A new cluster each time, because memory is not returned after many connections.
        let system = System::axon(None, directory, &[]).await?;
        drive::fill(&system, &work, FILLERS).await?;
        let loads = [("get", BenchOp::Get, count), ("put", BenchOp::Put, count)];
        for (load, figures) in measure_all(&system, &work, &loads, args.seconds).await? {
            results.add("connections", &count, &load, figures);
        }
    }
    Ok(())
}

async fn replicas(args: &ScaleArgs, directory: &Path, results: &mut Results) -> Check {
    let work = RequestSettings::new(KEYS, VALUE_BYTES, 0);
    for count in [1, 3, 5, 7] {
        let system = System::new(ClientApi::Embedded(Replicas::start(count, directory).await));
        drive::fill(&system, &work, FILLERS).await?;
        for (load, figures) in measure_all(&system, &work, &LOADS, args.seconds).await? {
            results.add("replicas", &count, &load, figures);
        }
        system.stop().await;
    }
    Ok(())
}

/// The rate is fixed, and low enough for all processes to share the cores.
async fn standbys(args: &ScaleArgs, directory: &Path, results: &mut Results) -> Check {
    const PUTS_PER_SECOND: f64 = 100.0;
    let work = RequestSettings::new(KEYS, VALUE_BYTES, 0);
    let server = binary(None, "axon-server")?;
    for count in [1, 9, 27] {
        let mut cluster = Cluster::start(&server, directory, &Setup::default()).await?;
        for number in 0..count {
            let mut node =
                Node::new(&server, cluster.root(), &format!("standby{number}"), ports::find(1)?);
            node.start(&[cluster.nodes[0].peer_address()])?;
            cluster.http.until_ready(node.address()).await?;
            cluster.nodes.push(node);
        }

        let standby = cluster.nodes.last().ok_or("there is no standby")?;
        let idle = System::one_node(standby.address(), standby.process()?);
        let usage = drive::usage(&idle, args.seconds, args.seconds).await?;
        results.add("standbys", &count, "an idle standby", usage);

        let leader = &cluster.nodes[cluster.until_leader().await?];
        let system = System::one_node(leader.address(), leader.process()?);
        let load = drive::RunningLoad::start(
            system.clients(16, 0),
            &work,
            BenchOp::Put,
            Some(PUTS_PER_SECOND),
        );
        let (elapsed, usage) =
            load.measure(drive::usage(&system, Duration::ZERO, args.seconds)).await;
        results.add(
            "standbys",
            &count,
            "put",
            [load.end().await?.figures(elapsed), usage?].concat(),
        );
    }
    Ok(())
}
