//! What a node costs: memory when idle, syncs and CPU time of a put.

use crate::TestRun;
use axon_testkit::ensure;
use axon_testkit::harness::cluster::{Cluster, Setup};
use axon_testkit::harness::node::Node;
use axon_testkit::harness::proc::{cpu, memory_mib};
use axon_testkit::harness::{Check, v1};
use futures_util::stream::{self, TryStreamExt};
use std::time::{Duration, Instant};

/// Clients that put concurrently, and all their puts.
const CLIENTS: usize = 64;
const PUTS: usize = 20_000;
/// The least number of puts a sync, on average, at that many clients.
const PUTS_PER_SYNC_MIN: f64 = 5.0;
/// How long a node is idle before its memory is read.
const IDLE: Duration = Duration::from_secs(20);
const IDLE_MIB_MAX: f64 = 45.0;

pub async fn run(run: &TestRun) -> Check<String> {
    run.on(Setup::default(), async |cluster| {
        tokio::time::sleep(IDLE).await;
        let mut idle: f64 = 0.0;
        for pid in pids(cluster)? {
            idle = idle.max(memory_mib(pid)?);
        }
        ensure!(idle < IDLE_MIB_MAX, "an idle node takes {idle:.1} MiB");
        let (before, cpu, begun) = (syncs(cluster).await?, cpu_time(cluster)?, Instant::now());
        let (http, nodes) = (&cluster.http, cluster.addresses());
        let puts = (0..PUTS).map(|number| {
            let put = v1::put(&format!("resources/{number}"), vec![b'v'; 256]);
            let node = nodes[number % nodes.len()];
            Ok::<_, String>(async move { http.write(node, &put).await.map(drop) })
        });
        stream::iter(puts).try_buffer_unordered(CLIENTS).try_collect::<()>().await?;
        let rate = PUTS as f64 / begun.elapsed().as_secs_f64();
        let cpu = cpu_time(cluster)?.saturating_sub(cpu).as_secs_f64() * 1e6 / PUTS as f64;
        let shared = (PUTS * nodes.len()) as f64 / (syncs(cluster).await? - before).max(1.0);
        ensure!(shared > PUTS_PER_SYNC_MIN, "only {shared:.1} puts share a sync");
        Ok(format!(
            "an idle node takes {idle:.1} MiB; {CLIENTS} clients: {rate:.0} puts/s, {shared:.1} puts a sync, \
             {cpu:.0} us of CPU a put"
        ))
    })
    .await
}

fn pids(cluster: &Cluster) -> Check<Vec<u32>> {
    let pids = cluster.nodes.iter().map(Node::pid);
    pids.collect::<Option<_>>().ok_or_else(|| "a node has exited".to_owned())
}

fn cpu_time(cluster: &Cluster) -> Check<Duration> {
    pids(cluster)?.into_iter().map(cpu).sum()
}

/// Returns the syncs of all logs.
async fn syncs(cluster: &Cluster) -> Check<f64> {
    let mut syncs = 0.0;
    for node in cluster.addresses() {
        let answer = cluster.http.get(node, "/metrics").await?;
        syncs += answer.metric("axon_log_syncs_total").ok_or("/metrics has no syncs")?;
    }
    Ok(syncs)
}
