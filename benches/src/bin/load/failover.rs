//! `load failover`: how long writes pause after `kill -9` of the leader.

use crate::Check;
use crate::report::{OutputArgs, median};
use crate::size::KillableNodes;
use crate::system::{ClientApi, EtcdApiTarget, System};
use crate::work::{RequestSettings, name};
use axon_testkit::harness::WAIT_MAX;
use axon_testkit::harness::cluster::NODES;
use axon_testkit::try_until;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// The interval between puts during the pause. None waits for an earlier one, because etcd answers
/// a put that it has forwarded to the dead leader only after several seconds.
const PUT_INTERVAL: Duration = Duration::from_millis(10);
/// How long all nodes run before the next kill.
const SETTLING: Duration = Duration::from_secs(2);

#[derive(Debug, clap::Args)]
pub struct FailoverArgs {
    /// How many leaders of each store are killed
    #[arg(long, default_value_t = 15)]
    kills: usize,
    #[command(flatten)]
    output: OutputArgs,
}

pub async fn run(args: &FailoverArgs) -> Check {
    let report = args.output.report(true, async |directory, results| {
        for target in [EtcdApiTarget::Axon, EtcdApiTarget::Etcd] {
            let mut nodes = KillableNodes::start(target, directory).await?;
            let mut pauses = Vec::new();
            for _ in 0..args.kills {
                pauses.push(kill_leader(&mut nodes).await?.as_secs_f64() * 1e3);
            }

            let longest = pauses.iter().copied().fold(0.0, f64::max);
            let median = median(pauses).ok_or("no leader was killed")?;
            let figures = vec![("pause p50 ms".into(), median), ("pause max ms".into(), longest)];
            results.add("kills", &args.kills, &name(&target), figures);
        }
        Ok(())
    });
    report.await
}

/// Kills the leader and starts it again. Returns the time until a follower acknowledged a put.
async fn kill_leader(nodes: &mut KillableNodes) -> Check<Duration> {
    let system = System::new(ClientApi::Etcd { nodes: nodes.addresses(), connections: None });
    let work = RequestSettings::new(1, 256, 100);
    for node in 0..NODES {
        let put = async || system.connect(node).send(work.put(0)).await.map(Some);
        try_until("the node takes a put", WAIT_MAX, put).await?;
    }
    tokio::time::sleep(SETTLING).await;

    let leader = system.until_leader().await?;
    let follower = system.connect((leader + 1) % NODES);
    follower.send(work.put(0)).await?;

    let killed = Instant::now();
    nodes.process(leader)?.kill();

    let mut puts = JoinSet::new();
    let mut ticks = tokio::time::interval(PUT_INTERVAL);
    while killed.elapsed() < WAIT_MAX {
        tokio::select! {
            _ = ticks.tick() => {
                let follower = follower.clone();
                let put = work.put(0);
                puts.spawn(async move { follower.send(put).await });
            }
            Some(result) = puts.join_next() => {
                if let Ok(Ok(())) = result {
                    let pause = killed.elapsed();
                    nodes.start_node(leader)?;
                    return Ok(pause);
                }
            }
        }
    }
    Err("writes did not resume".into())
}
