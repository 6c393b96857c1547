//! `load size`: fills three nodes in the order of the keys, and measures what grows with the store.

use crate::drive::{RunningLoad, SETTLING, fill_in_batches};
use crate::etcd_cluster::{EtcdCluster, LARGE_QUOTA, program};
use crate::report::{Figures, OutputArgs};
use crate::system::{ClientApi, EtcdApiTarget, System};
use crate::work::{BenchOp, RequestSettings, name};
use crate::{Check, seconds};
use axon_testkit::harness::cluster::{Cluster, NODES, Setup};
use axon_testkit::harness::process::Process;
use axon_testkit::harness::{binary, command, proc};
use axon_testkit::try_until;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tokio::time::sleep;

const CLIENTS: usize = 64;
const JOIN_MAX: Duration = Duration::from_mins(30);
const JOIN_PUTS_PER_SECOND: f64 = 10.0;

#[derive(Debug, clap::Args)]
pub struct SizeArgs {
    /// What to measure. The disk needs five times the size of the values
    #[arg(long, value_enum, value_delimiter = ',', default_value = "axon,etcd")]
    targets: Vec<EtcdApiTarget>,
    /// Numbers of keys
    #[arg(long, value_delimiter = ',', default_values_t = [1_000_000, 10_000_000])]
    keys: Vec<u64>,
    /// The size of each value
    #[arg(long, default_value_t = 100)]
    value_bytes: usize,
    /// Requests a second while latency is measured: gets and puts of random keys, in equal parts
    #[arg(long, default_value_t = 1000.0)]
    rate: f64,
    /// How long latency is measured
    #[arg(long, default_value = "20", value_parser = seconds)]
    seconds: Duration,
    #[command(flatten)]
    output: OutputArgs,
}

pub async fn run(args: &SizeArgs) -> Check {
    let report = args.output.report(false, async |directory, results| {
        for keys in &args.keys {
            for target in &args.targets {
                let (mut nodes, mut figures) =
                    (KillableNodes::start(*target, directory).await?, Figures::new());
                let work = RequestSettings::new(*keys, args.value_bytes, 50);
                let outcome = Box::pin(measure(&mut nodes, &work, args, &mut figures)).await;
                // How far it has come is a result, too.
                results.add("keys", keys, &name(target), figures);
                outcome?;
            }
        }
        Ok(())
    });
    report.await
}

async fn timed(name: &str, step: impl Future<Output = Check>) -> Check<(String, f64)> {
    let begun = Instant::now();
    step.await.map_err(|error| format!("{name}: {error}"))?;
    Ok((format!("{name} s"), begun.elapsed().as_secs_f64()))
}

async fn measure(
    nodes: &mut KillableNodes,
    work: &RequestSettings,
    args: &SizeArgs,
    figures: &mut Figures,
) -> Check {
    let system = System::new(ClientApi::Etcd { nodes: nodes.addresses(), connections: None });
    let serves = async |at| {
        let get = async || system.connect(at).send(work.get(0, false)).await.map(Some);
        try_until("the node serves a linearizable get", JOIN_MAX, get).await
    };

    let filler = system.connect(system.until_leader().await?);
    figures.push(timed("fill", fill_in_batches(&filler, work)).await?);
    for at in 0..NODES {
        serves(at).await?;
    }
    sleep(SETTLING).await;

    let load =
        RunningLoad::start(system.clients(CLIENTS, 0), work, BenchOp::Mixed, Some(args.rate));
    let (elapsed, ()) = load.measure(sleep(args.seconds)).await;
    figures.extend(load.end().await?.figures(elapsed));

    let leader = system.until_leader().await?;
    let pid = nodes.process(leader)?.id();
    figures.push(("memory MiB".into(), proc::memory_mib(pid.ok_or("the leader has exited")?)?));
    figures.push(("disk MiB".into(), proc::disk_mib(&nodes.directory(leader))));

    let follower = (leader + 1) % NODES;
    nodes.process(follower)?.kill();
    nodes.start_node(follower)?;
    figures.push(timed("restart", serves(follower)).await?);

    if let KillableNodes::Etcd(cluster) = nodes {
        cluster.replace_member(follower).await?;
    }
    nodes.destroy(follower)?;

    // A new member of etcd 3.7 may not serve until an entry follows its snapshot.
    let writer = RunningLoad::start(
        system.clients(1, leader),
        work,
        BenchOp::Put,
        Some(JOIN_PUTS_PER_SECOND),
    );
    nodes.start_node(follower)?;
    figures.push(timed("join", serves(follower)).await?);
    writer.end().await?;

    // The backup and the restored store each take the disk space of a node.
    let file = nodes.destroy(follower)?;
    figures.push(timed("backup", async { nodes.backup(leader, &file) }).await?);
    let directory = nodes.destroy(leader)?;
    figures.push(timed("restore", async { nodes.restore(&file, &directory) }).await?);
    Ok(())
}

/// Three nodes that can be killed and started.
pub enum KillableNodes {
    Axon(Box<Cluster>),
    Etcd(EtcdCluster),
}

impl KillableNodes {
    pub async fn start(target: EtcdApiTarget, parent: &Path) -> Check<Self> {
        Ok(match target {
            EtcdApiTarget::Axon => {
                let server = binary(None, "axon-server")?;
                Self::Axon(Cluster::start(&server, parent, &Setup::default()).await?.into())
            }
            EtcdApiTarget::Etcd => {
                Self::Etcd(EtcdCluster::start(parent, &[LARGE_QUOTA.into()]).await?)
            }
        })
    }

    pub fn addresses(&self) -> Vec<SocketAddr> {
        match self {
            Self::Axon(cluster) => cluster.addresses(),
            Self::Etcd(cluster) => cluster.addresses.clone(),
        }
    }

    pub fn process(&self, at: usize) -> Check<&Process> {
        match self {
            Self::Axon(cluster) => cluster.nodes[at].process(),
            Self::Etcd(cluster) => Ok(&cluster.processes[at]),
        }
    }

    fn directory(&self, at: usize) -> PathBuf {
        match self {
            Self::Axon(cluster) => cluster.nodes[at].directory.clone(),
            Self::Etcd(cluster) => cluster.directory(at),
        }
    }

    pub fn start_node(&mut self, at: usize) -> Check {
        match self {
            Self::Axon(cluster) => cluster.start_node(at),
            Self::Etcd(cluster) => cluster.start_node(at),
        }
    }

    /// Kills a node and removes its directory. Returns the path that is now free.
    fn destroy(&self, at: usize) -> Check<PathBuf> {
        self.process(at)?.kill();
        std::fs::remove_dir_all(self.directory(at)).map_err(|error| error.to_string())?;
        Ok(self.directory(at))
    }

    fn backup(&self, at: usize, file: &Path) -> Check {
        let (endpoints, file) =
            (format!("--endpoints={}", self.addresses()[at]), file.to_string_lossy());
        match self {
            Self::Axon(_) => command(
                &binary(None, "axon")?.to_string_lossy(),
                &[&endpoints, "backup", "save", &file],
            ),
            Self::Etcd(_) => {
                command(&program("etcdctl")?, &[&endpoints, "snapshot", "save", &file])
            }
        }
    }

    fn restore(&self, file: &Path, directory: &Path) -> Check {
        let (directory, file) =
            (format!("--data-dir={}", directory.display()), file.to_string_lossy());
        match self {
            Self::Axon(_) => {
                let server = binary(None, "axon-server")?;
                command(
                    &server.to_string_lossy(),
                    &["restore", "--name=new", "--from", &file, &directory],
                )
            }
            Self::Etcd(_) => {
                command(&program("etcdutl")?, &["snapshot", "restore", &file, &directory])
            }
        }
    }
}
