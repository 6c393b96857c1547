//! How soon a cluster works again after processes were killed, and that no acknowledged write is
//! lost.

use crate::TestRun;
use axon_testkit::ensure;
use axon_testkit::harness::cluster::{Cluster, NODES, Setup};
use axon_testkit::harness::ledger::PutLedger;
use axon_testkit::harness::load::Latencies;
use axon_testkit::harness::stream::PutStream;
use axon_testkit::harness::{Check, WAIT_MAX};
use axon_testkit::try_until;
use std::time::{Duration, Instant};

/// Leaders killed by default.
const KILLS: usize = 20;
/// Milliseconds until the next acknowledged write.
const P50_MS_MAX: f64 = 1_000.0;
const P99_MS_MAX: f64 = 2_500.0;

const KEYS: [(u32, &str); 2] = [(100_000, "restart/100k"), (1_000_000, "restart/1m")];
const VALUE_BYTES: usize = 256;
/// How long clients write before a kill.
const WRITING: Duration = Duration::from_secs(2);
/// How long a killed node may take from its start until it serves.
const SERVING_MAX: Duration = Duration::from_secs(2);

/// Kills one leader after the other under a stream of puts.
pub async fn leaders(run: &TestRun) -> Check<String> {
    let kills = run.count(KILLS);
    run.on(Setup::default(), async |cluster| {
        let stream = PutStream::start(&cluster.http, &cluster.addresses(), "leaders");
        let mut gaps = Latencies::default();
        for _ in 0..kills {
            cluster.until_ready().await?;
            let leader = cluster.until_leader().await?;
            stream.acknowledged_after(Instant::now()).await?;
            let killed = Instant::now();
            cluster.kill(leader).await?;
            gaps.record(stream.acknowledged_after(killed).await?);
            cluster.start_node(leader)?;
        }
        cluster.until_ready().await?;
        let mut ledger = PutLedger::default();
        stream.end(&mut ledger).await?;
        let hashes = cluster.until_equal().await?;
        cluster.until_complete(&ledger).await?;
        let (p50, p99, max) = (gaps.at(0.5), gaps.at(0.99), gaps.at(1.0));
        let figures = format!("p50 {p50:.0} ms, p99 {p99:.0} ms, max {max:.0} ms");
        ensure!(p50 < P50_MS_MAX && p99 < P99_MS_MAX, "the next acknowledgment took {figures}");
        let puts = ledger.acknowledged().len();
        Ok(format!(
            "{kills} leaders killed, next acknowledgment after {figures}; 0 of {puts} acknowledged puts lost; {hashes}"
        ))
    })
    .await
}

/// Kills a follower, the leader and all nodes of a cluster with many keys, while clients write.
pub async fn restarts(run: &TestRun) -> Check<String> {
    run.on(Setup::default(), async |cluster| {
        let mut figures = Vec::new();
        for (keys, prefix) in KEYS {
            let value = "v".repeat(VALUE_BYTES);
            let pair = |number| (format!("fill/{number:08}"), value.clone());
            cluster.http.fill(&cluster.addresses(), keys, pair).await?;
            let stream = PutStream::start(&cluster.http, &cluster.addresses(), prefix);
            let leader = cluster.until_leader().await?;
            let follower = restart(cluster, &[(leader + 1) % NODES]).await?;
            let leader = cluster.until_leader().await?;
            let leader = restart(cluster, &[leader]).await?;
            let all = restart(cluster, &[0, 1, 2]).await?;
            let mut ledger = PutLedger::default();
            stream.end(&mut ledger).await?;
            let hashes = cluster.until_equal().await?;
            let [one, two, three] = [follower, leader, all].map(|took| took.as_secs_f64());
            let times =
                format!("{keys} keys: follower {one:.2} s, leader {two:.2} s, all {three:.2} s");
            let slowest = follower.max(leader).max(all);
            ensure!(slowest <= SERVING_MAX, "killed nodes served again too late: {times}");
            figures.push(format!("{times}, {hashes}"));
        }
        Ok(format!("killed nodes served again with {}", figures.join("; ")))
    })
    .await
}

/// Kills nodes and starts them again; returns the time from the start until all of them serve.
async fn restart(cluster: &mut Cluster, nodes: &[usize]) -> Check<Duration> {
    cluster.until_ready().await?;
    tokio::time::sleep(WRITING).await;
    for node in nodes {
        cluster.kill(*node).await?;
    }
    let begun = Instant::now();
    for node in nodes {
        cluster.start_node(*node)?;
    }
    try_until("the killed nodes serve", WAIT_MAX, async || {
        for node in nodes {
            // Linearizable, so the node has caught up.
            let read = cluster.http.read(cluster.nodes[*node].address(), "fill/00000000").await?;
            ensure!(read.is_some(), "node{} has lost a key", node + 1);
        }
        Ok(Some(()))
    })
    .await?;
    Ok(begun.elapsed())
}
