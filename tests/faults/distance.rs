//! Nodes that are far apart, or connected by a slow link.

use crate::TestRun;
use axon_testkit::harness::cluster::{Cluster, NODES, Setup};
use axon_testkit::harness::http::{Call, HttpPool};
use axon_testkit::harness::load::{Latencies, SteadyLoad};
use axon_testkit::harness::{Check, WAIT_MAX, v1};
use axon_testkit::{ensure, try_until};
use hyper::Method;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

const ROUND_TRIPS_MILLIS: [usize; 3] = [20, 80, 300];
/// How long the cluster is idle before the load.
const IDLE: Duration = Duration::from_secs(5);
/// Of puts at the leader, and of puts and of gets at a follower.
const CALLS_PER_SECOND: u32 = 100;
/// The round trips that the median put at the leader may take.
const PUT_ROUND_TRIPS_MAX: f64 = 1.3;
/// 40 Mbit/s.
const LINK_BYTES_PER_SECOND: u32 = 5_000_000;
/// With ten puts a second, 2 MB/s.
const VALUE_BYTES: usize = 200_000;
/// The longest that a put may take while a node joins.
const PAUSE_MILLIS_MAX: f64 = 2_000.0;

/// Calls that must all succeed, and their latencies.
struct Measured(SteadyLoad, Arc<Mutex<Latencies>>);

impl Measured {
    fn start(http: &HttpPool, node: SocketAddr, rate: u32, call: fn(u64) -> Call) -> Self {
        let (http, latencies) = (http.clone(), Arc::<Mutex<Latencies>>::default());
        let recorded = latencies.clone();
        let load = SteadyLoad::start(rate, move |number, due| {
            let (http, latencies) = (http.clone(), recorded.clone());
            async move {
                let answer = http.send(node, call(number)).await?;
                ensure!(answer.is_success(), "a request failed: {}", answer.brief());
                latencies.lock().unwrap_or_else(PoisonError::into_inner).record(due.elapsed());
                Ok(())
            }
        });
        Self(load, latencies)
    }

    async fn end(self) -> Check<Latencies> {
        self.0.end().await?;
        Ok(self.1.lock().unwrap_or_else(PoisonError::into_inner).clone())
    }
}

pub async fn run(run: &TestRun) -> Check<String> {
    let mut figures = String::new();
    for millis in run.args.count.map_or(ROUND_TRIPS_MILLIS.to_vec(), |millis| vec![millis]) {
        let round_trip = Duration::from_millis(millis as u64);
        let setup = Setup { round_trip: Some(round_trip), ..Setup::default() };
        let measured = run.on(setup, async |cluster| load(cluster, round_trip, run.time()).await);
        let measured = measured.await.map_err(|error| format!("at {millis} ms: {error}"))?;
        figures = format!("{figures}\n  {millis} ms: {measured}");
    }
    Ok(figures)
}

async fn load(cluster: &Cluster, round_trip: Duration, time: Duration) -> Check<String> {
    let (http, addresses) = (&cluster.http, cluster.addresses());
    let leader = cluster.until_leader().await?;
    let term = cluster.status_number(leader, "term").await?;
    let (first, second) = (addresses[(leader + 1) % NODES], addresses[(leader + 2) % NODES]);
    // Without writes, the leader has only its heartbeats.
    tokio::time::sleep(IDLE).await;
    // Each node opens its session with its first write.
    for node in &addresses {
        http.write(*node, &v1::put("read", "v")).await?;
    }
    let put = |number| v1::put(&format!("far/{}", number % 1_000), "v");
    let get = |_| Call::new(Method::GET, v1::kv_path("read"));
    let loads = [
        Measured::start(http, addresses[leader], CALLS_PER_SECOND, put),
        Measured::start(http, first, CALLS_PER_SECOND, put),
        Measured::start(http, second, CALLS_PER_SECOND, get),
    ];
    let begun = Instant::now();
    while begun.elapsed() < time && !loads.iter().any(|load| load.0.has_failed()) {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let [puts, forwarded, gets] = loads;
    let (mut puts, mut forwarded, mut gets) =
        tokio::try_join!(puts.end(), forwarded.end(), gets.end())?;
    for node in 0..NODES {
        let now = cluster.status_number(node, "term").await?;
        ensure!(now == term, "there were elections: the term rose from {term} to {now}");
    }
    let millis = round_trip.as_secs_f64() * 1e3;
    let measured = cluster.status(leader).await?["peers"][0]["round_trip_ms"].as_f64();
    let measured = measured.filter(|measured| *measured > 0.9 * millis);
    let measured = measured.ok_or("the status lacks the round trip")?;
    let ratio = puts.at(0.5) / millis;
    let figures = format!(
        "term {term}, pings {measured:.0} ms; puts at the leader {} ({ratio:.2} round trips); at a follower puts {}; \
         gets {}",
        puts.summary(),
        forwarded.summary(),
        gets.summary()
    );
    ensure!(ratio <= PUT_ROUND_TRIPS_MAX, "puts are too slow: {figures}");
    Ok(figures)
}

/// Returns bytes that a snapshot cannot compress.
fn random(bytes: usize) -> Vec<u8> {
    let mut value = vec![0; bytes];
    rand::fill(&mut value[..]);
    value
}

/// A second voter joins a large store over a slow link, while much is written and little log is retained.
pub async fn slow_join(run: &TestRun) -> Check<String> {
    let http = HttpPool::default();
    let (_root, mut nodes) = run.nodes(2)?;
    let relay = nodes[1].relay()?;
    relay.set_bandwidth(LINK_BYTES_PER_SECOND);
    // The log is purged only up to a checkpoint, and a small memtable makes those frequent.
    let args = ["--log-retention-bytes", "8MiB", "--memory-bytes", "64MiB"];
    nodes[0].args.extend(args.map(Into::into));
    nodes[0].init().await?;
    nodes[0].start(&[])?;
    let (first, peer) = (nodes[0].address(), nodes[0].peer_address());
    http.until_ready(first).await?;
    let megabytes = run.count(150);
    for number in 0..megabytes {
        http.write(first, &v1::put(&format!("large/{number}"), random(1_000_000))).await?;
    }
    try_until("the start of the log is purged", WAIT_MAX, async || {
        let purged = http.get(first, "/metrics").await?.metric("axon_raft_purged_index");
        Ok(purged.is_some_and(|index| index > 0.0).then_some(()))
    })
    .await?;

    let load = Measured::start(&http, first, 10, |_| v1::put("load", random(VALUE_BYTES)));
    let begun = Instant::now();
    nodes[1].start(&[peer])?;
    let joined = http.until_ready(nodes[1].address()).await;
    let seconds = begun.elapsed().as_secs();
    let mut puts = load.end().await?;
    let metrics = http.get(nodes[1].address(), "/metrics").await?;
    let snapshots = metrics.metric("axon_snapshots_installed_total").unwrap_or_default();
    ensure!(snapshots <= 1.0, "the node got {snapshots} snapshots");
    joined?;
    ensure!(snapshots > 0.0, "the node joined without a snapshot");
    ensure!(puts.at(1.0) <= PAUSE_MILLIS_MAX, "writes paused: {}", puts.summary());
    Ok(format!(
        "{megabytes} MB, voter after {seconds} s and {snapshots} snapshot; puts {}",
        puts.summary()
    ))
}
