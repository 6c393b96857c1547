//! `load failover`: how long writes pause after the leader is killed or frozen.

use crate::Check;
use crate::report::{OutputArgs, median};
use crate::size::KillableNodes;
use crate::system::{ClientApi, EtcdApiTarget, System};
use crate::work::{RequestSettings, name};
use axon_core::Store;
use axon_testkit::harness::WAIT_MAX;
use axon_testkit::harness::cluster::NODES;
use axon_testkit::harness::process::Process;
use axon_testkit::try_until;
use clap::ValueEnum;
use rustix::process::Signal;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// The interval between puts during the pause. None waits for an earlier one, because etcd answers
/// a put that it has forwarded to the dead leader only after several seconds.
const PUT_INTERVAL: Duration = Duration::from_millis(10);
/// How long all nodes run before the next failure.
const SETTLING: Duration = Duration::from_secs(2);

#[derive(Debug, clap::Args)]
pub struct FailoverArgs {
    /// How many leaders of each target fail in each way
    #[arg(long, default_value_t = 15)]
    kills: usize,
    /// How they fail
    #[arg(long, value_enum, value_delimiter = ',', default_value = "kill,freeze")]
    failures: Vec<Failure>,
    /// What to measure; the ratios are those of the first to each other one
    #[arg(long, value_enum, value_delimiter = ',', default_value = "etcd,axon,axon-client")]
    targets: Vec<FailoverTarget>,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Failure {
    /// The process dies, and the kernel closes its connections
    Kill,
    /// The process stops, and its connections stay open, as if its machine had failed
    Freeze,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum FailoverTarget {
    /// Puts through a follower of etcd
    Etcd,
    /// The same requests to a follower of Axon
    Axon,
    /// One put through `Store::connect`, which sends it to the leader
    AxonClient,
}

pub async fn run(args: &FailoverArgs) -> Check {
    let report = args.output.report(true, async |directory, results| {
        for failure in &args.failures {
            for target in &args.targets {
                let store = match target {
                    FailoverTarget::Etcd => EtcdApiTarget::Etcd,
                    FailoverTarget::Axon | FailoverTarget::AxonClient => EtcdApiTarget::Axon,
                };
                let mut nodes = KillableNodes::start(store, directory).await?;
                let mut pauses = Vec::new();
                for _ in 0..args.kills {
                    let pause = fail_leader(&mut nodes, *failure, *target).await?;
                    pauses.push(pause.as_secs_f64() * 1e3);
                }

                let longest = pauses.iter().copied().fold(0.0, f64::max);
                let median = median(pauses).ok_or("no leader has failed")?;
                let figures =
                    vec![("pause p50 ms".into(), median), ("pause max ms".into(), longest)];
                results.add("failure", &name(failure), &name(target), figures);
            }
        }
        Ok(())
    });
    report.await
}

impl Failure {
    fn strike(self, process: &Process) -> Check {
        process.signal(if self == Self::Kill { Signal::KILL } else { Signal::STOP })
    }
}

/// Makes the leader fail, and starts it again. Returns the time until a put was acknowledged.
async fn fail_leader(
    nodes: &mut KillableNodes,
    failure: Failure,
    target: FailoverTarget,
) -> Check<Duration> {
    let system = System::new(ClientApi::Etcd { nodes: nodes.addresses(), connections: None });
    let work = RequestSettings::new(1, 256, 100);
    for node in 0..NODES {
        let put = async || system.connect(node).send(work.put(0)).await.map(Some);
        try_until("the node takes a put", WAIT_MAX, put).await?;
    }
    tokio::time::sleep(SETTLING).await;

    let leader = system.until_leader().await?;
    let process = nodes.process(leader)?;
    let strike = || failure.strike(process);
    let pause = if target == FailoverTarget::AxonClient {
        pause_of_client(&system, leader, strike).await?
    } else {
        pause_of_follower(&system, leader, &work, strike).await?
    };

    process.kill();
    nodes.start_node(leader)?;
    Ok(pause)
}

async fn pause_of_client(
    system: &System,
    leader: usize,
    strike: impl FnOnce() -> Check,
) -> Check<Duration> {
    let failed = |error: axon_core::Error| error.to_string();
    let store = Store::connect([system.addresses()[leader].to_string()]).await.map_err(failed)?;
    store.put("failover", "before").await.map_err(failed)?;

    let struck = Instant::now();
    strike()?;
    store.put("failover", "after").await.map_err(failed)?;
    Ok(struck.elapsed())
}

async fn pause_of_follower(
    system: &System,
    leader: usize,
    work: &RequestSettings,
    strike: impl FnOnce() -> Check,
) -> Check<Duration> {
    let follower = system.connect((leader + 1) % NODES);
    follower.send(work.put(0)).await?;

    let struck = Instant::now();
    strike()?;

    let mut puts = JoinSet::new();
    let mut ticks = tokio::time::interval(PUT_INTERVAL);
    while struck.elapsed() < WAIT_MAX {
        tokio::select! {
            _ = ticks.tick() => {
                let follower = follower.clone();
                let put = work.put(0);
                puts.spawn(async move { follower.send(put).await });
            }
            Some(Ok(Ok(()))) = puts.join_next() => return Ok(struck.elapsed()),
        }
    }
    Err("writes did not resume".into())
}
