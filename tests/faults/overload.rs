//! Ten times more clients than the cluster can serve, from several addresses. Its memory stays
//! bounded, it answers every request with 2xx, 429 or 503, and it serves as before within seconds
//! after the overload.

use crate::TestRun;
use axon_testkit::ensure;
use axon_testkit::harness::cluster::{Cluster, NODES, Setup};
use axon_testkit::harness::http::{Call, HttpPool};
use axon_testkit::harness::load::Latencies;
use axon_testkit::harness::proc::memory_mib;
use axon_testkit::harness::{Check, v1};
use axon_testkit::try_until;
use hyper::Method;
use serde_json::json;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// Clients that use the whole capacity, and those of the overload.
const CAPACITY: usize = 128;
const OVERLOAD: usize = 10 * CAPACITY;
/// The number of source addresses. It is not a multiple of [`NODES`], so each node sees all of them.
const ADDRESSES: usize = 4;
const VALUE_BYTES: usize = 4 << 10;
/// How long capacity is measured.
const MEASURED: Duration = Duration::from_secs(5);
/// Bodies in flight, the caches of log and state, and an idle node.
const MEMORY_MIB_MAX: f64 = 640.0;
const RECOVERY_MAX: Duration = Duration::from_secs(5);

/// The answers of all clients.
#[derive(Default)]
struct Answers {
    by_status: Mutex<BTreeMap<u16, u64>>,
    acknowledged: AtomicU64,
    missing: AtomicU64,
}

pub async fn run(run: &TestRun) -> Check<String> {
    run.on(Setup::default(), async |cluster| overload(cluster, run.time()).await).await
}

async fn overload(cluster: &mut Cluster, time: Duration) -> Check<String> {
    let capacity = put_all(cluster, CAPACITY, MEASURED).await?;
    let rate = |answers: &Answers, time: Duration| {
        answers.acknowledged.load(Ordering::Relaxed) as f64 / time.as_secs_f64()
    };
    let at_capacity = rate(&capacity.0, MEASURED);
    let (answers, memory) = put_all(cluster, OVERLOAD, time).await?;
    let over = Instant::now();
    let statuses = answers.by_status.lock().unwrap_or_else(PoisonError::into_inner).clone();
    let others = statuses.keys().find(|status| !matches!(status, 200..=299 | 429 | 503));
    ensure!(others.is_none(), "the answers by status: {statuses:?}");
    ensure!(memory <= MEMORY_MIB_MAX, "a node took {memory:.0} MiB of memory");
    let mut latencies = Latencies::default();
    let nodes = cluster.addresses();
    try_until("a hundred puts in a row are acknowledged as before", RECOVERY_MAX, async || {
        for number in 0..100 {
            let sent = Instant::now();
            let put = v1::put(&format!("after/{number}"), "x");
            cluster.http.write(nodes[number % NODES], &put).await?;
            latencies.record(sent.elapsed());
        }
        Ok(Some(()))
    })
    .await?;
    let back = over.elapsed().as_secs_f64();
    ensure!(over.elapsed() <= RECOVERY_MAX, "it served as before only after {back:.1} s");
    let missing = answers.missing.load(Ordering::Relaxed);
    ensure!(missing == 0, "{missing} requests got no answer");
    let hashes = cluster.until_equal().await?;
    Ok(format!(
        "{CAPACITY} clients: {at_capacity:.0} puts/s of {} KiB; {OVERLOAD} clients for {:.0} s: {:.0} \
         puts/s, answers {statuses:?}; {memory:.0} MiB at most; serving as \
         before after {back:.2} s (p99 {:.1} ms); {hashes}",
        VALUE_BYTES >> 10,
        time.as_secs_f64(),
        rate(&answers, time),
        latencies.at(0.99),
    ))
}

/// Puts as fast as possible with so many clients. Returns the answers and the memory of the largest node.
async fn put_all(cluster: &mut Cluster, clients: usize, time: Duration) -> Check<(Answers, f64)> {
    let answers = Arc::new(Answers::default());
    let stop = Arc::new(AtomicBool::new(false));
    let mut tasks = JoinSet::new();
    for client in 0..clients {
        let node = cluster.addresses()[client % NODES];
        let source = [127, 0, 0, 1 + (client % ADDRESSES) as u8];
        let http = HttpPool::bound_to(Some(source.into()));
        tasks.spawn(put_until(client, http, node, Arc::clone(&stop), Arc::clone(&answers)));
    }
    let (begun, mut memory) = (Instant::now(), 0.0_f64);
    while begun.elapsed() < time {
        for node in &mut cluster.nodes {
            let pid = node.pid().ok_or_else(|| format!("{} has exited", node.name))?;
            memory = memory.max(memory_mib(pid)?);
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    stop.store(true, Ordering::Relaxed);
    while let Some(ended) = tasks.join_next().await {
        ended.map_err(|error| format!("a client panicked: {error}"))?;
    }
    let answers = Arc::into_inner(answers).ok_or("a client still runs")?;
    Ok((answers, memory))
}

async fn put_until(
    client: usize,
    http: HttpPool,
    node: SocketAddr,
    stop: Arc<AtomicBool>,
    answers: Arc<Answers>,
) {
    let value = "v".repeat(VALUE_BYTES);
    let mut number = 0;
    while !stop.load(Ordering::Relaxed) {
        // Every other put is a transaction that may return a value, like an update of Kubernetes.
        let key = format!("load/{client}/{}", number % 16);
        let put = if number % 2 == 0 {
            v1::put(&key, value.clone())
        } else {
            let txn = json!({
                "success": [{"put": {"key": key, "value": value}}],
                "failure": [{"get": {"key": key}}],
            });
            Call::new(Method::POST, "/v1/txn").body(txn.to_string())
        };
        number += 1;
        match http.send(node, put).await {
            Ok(answer) => {
                let mut by_status =
                    answers.by_status.lock().unwrap_or_else(PoisonError::into_inner);
                *by_status.entry(answer.status).or_default() += 1;
                if v1::is_done(&answer) {
                    answers.acknowledged.fetch_add(1, Ordering::Relaxed);
                }
            }
            Err(_) => {
                answers.missing.fetch_add(1, Ordering::Relaxed);
            }
        }
    }
}
