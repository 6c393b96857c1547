//! Conditions that make a healthy leader slow to answer. None may cost an election.
//!
//! Each runs on a new cluster, while calls on both followers wait for the leader all the time.

use crate::TestRun;
use crate::disks::tamper;
use axon_testkit::ensure;
use axon_testkit::gateway::encoded;
use axon_testkit::harness::cluster::{Cluster, NODES, Setup};
use axon_testkit::harness::http::Call;
use axon_testkit::harness::{Check, v1};
use futures_util::future::{join_all, try_join_all};
use http_body_util::BodyExt;
use hyper::Method;
use rustix::process::Signal;
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The threads that compete for each core.
const SPINNERS_PER_CORE: usize = 8;
/// How long a node under a quota runs, and then stands still.
const QUOTA: Duration = Duration::from_millis(10);
const THROTTLED: Duration = Duration::from_millis(90);
/// Delays each sync, in microseconds.
const SLOW_SYNC: &str = "delay_exit=2000000";
const ROUND_TRIP: Duration = Duration::from_millis(400);
/// The watches on the leader, which all get each transaction.
const WATCH_STREAMS: usize = 50;
const WATCHES_PER_STREAM: usize = 200;
const PUTS_PER_TXN: usize = 128;
const TXN_PAUSE: Duration = Duration::from_secs(5);

/// The callers on each follower. Half of them write.
const CALLERS: usize = 8;
const CALL_PAUSE: Duration = Duration::from_millis(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Condition {
    Overload,
    Quota,
    SlowSyncs,
    Distance,
    FanOut,
}

pub async fn run(run: &TestRun) -> Check<String> {
    let conditions = [
        ("overload", Condition::Overload),
        ("quota", Condition::Quota),
        ("slow syncs", Condition::SlowSyncs),
        ("distance", Condition::Distance),
        ("fan-out", Condition::FanOut),
    ];

    let mut figures = String::new();
    for (name, condition) in conditions {
        if run.args.only.as_ref().is_some_and(|only| !name.contains(only)) {
            continue;
        }

        let round_trip = (condition == Condition::Distance).then_some(ROUND_TRIP);
        let setup = Setup { round_trip, ..Setup::default() };
        let endured = run.on(setup, async |cluster| endure(cluster, condition, run.time()).await);
        let calls = endured.await.map_err(|error| format!("{name}: {error}"))?;
        figures = format!("{figures}\n  {name}: no election during {calls} successful calls");
    }
    Ok(figures)
}

/// Calls the followers for `time` under `condition`, and returns the number of successful calls.
async fn endure(cluster: &Cluster, condition: Condition, time: Duration) -> Check<usize> {
    let leader = cluster.until_leader().await?;
    let term = cluster.status_number(leader, "term").await?;
    let end = Instant::now() + time;

    let followers = (0..NODES).filter(|node| *node != leader);
    let callers = followers.flat_map(|node| (0..CALLERS).map(move |caller| (node, caller)));
    let calling = join_all(callers.map(|(node, caller)| call(cluster, node, caller, end)));
    let (calls, imposed) = tokio::join!(calling, impose(cluster, condition, end));
    imposed?;

    for node in 0..NODES {
        let now = cluster.status_number(node, "term").await?;
        ensure!(now == term, "there were elections: the term rose from {term} to {now}");
    }
    let calls = calls.into_iter().sum();
    ensure!(calls > 0, "no call has succeeded");
    Ok(calls)
}

/// Repeats a put or a get on `node` until `end`, and returns how many have succeeded.
async fn call(cluster: &Cluster, node: usize, caller: usize, end: Instant) -> usize {
    let mut successes = 0;
    while Instant::now() < end {
        let call = if caller.is_multiple_of(2) {
            v1::put("calm", "v")
        } else {
            Call::new(Method::GET, v1::kv_path("calm"))
        };

        let answer = cluster.http.send(cluster.nodes[node].address(), call).await;
        successes += usize::from(answer.is_ok_and(|answer| answer.is_success()));
        sleep(CALL_PAUSE).await;
    }
    successes
}

async fn impose(cluster: &Cluster, condition: Condition, end: Instant) -> Check {
    match condition {
        Condition::Overload => {
            let _spinners = Spinners::start();
            tokio::time::sleep_until(end).await;
        }
        Condition::Quota => {
            try_join_all((0..NODES).map(|node| throttle(cluster, node, end))).await?;
        }
        Condition::SlowSyncs => {
            // The leader comes last. It would rightly hand over to a follower with a fast disk.
            let leader = cluster.until_leader().await?;
            let mut straces = Vec::new();
            for node in (1..=NODES).map(|offset| (leader + offset) % NODES) {
                let trace = cluster.nodes[node].directory.with_extension("syncs");
                straces.push(tamper(cluster, node, SLOW_SYNC, &trace).await?);
            }
            tokio::time::sleep_until(end).await;
        }
        Condition::Distance => {}
        Condition::FanOut => fan_out(cluster, end).await?,
    }
    Ok(())
}

/// Makes the leader send large revisions to thousands of watches.
async fn fan_out(cluster: &Cluster, end: Instant) -> Check {
    let leader = cluster.nodes[cluster.until_leader().await?].address();
    let create = json!({"create_request": {"key": encoded("w/"), "range_end": encoded("w0")}});
    let creates = format!("{create}\n").repeat(WATCHES_PER_STREAM);
    for _ in 0..WATCH_STREAMS {
        let call = Call::json(Method::POST, "/v3/watch", &creates);
        let mut events = cluster.http.open(leader, call).await?.into_body();
        tokio::spawn(async move { while let Some(Ok(_)) = events.frame().await {} });
    }

    let value = encoded([0; 256]);
    let keys = (0..PUTS_PER_TXN).map(|number| encoded(format!("w/{number:014}")));
    let puts: Vec<_> =
        keys.map(|key| json!({"request_put": {"key": key, "value": value}})).collect();
    let txn = json!({"success": puts});
    while Instant::now() < end {
        sleep(TXN_PAUSE).await;
        let answer =
            cluster.http.send(leader, Call::json(Method::POST, "/v3/kv/txn", &txn)).await?;
        ensure!(answer.is_success(), "a transaction failed: {}", answer.brief());
    }
    Ok(())
}

/// Lets `node` run for a tenth of the time, as a cgroup does with a process that is always busy.
async fn throttle(cluster: &Cluster, node: usize, end: Instant) -> Check {
    let process = cluster.nodes[node].process()?;

    // The periods of different machines begin at different times.
    sleep(THROTTLED.mul_f64(rand::random())).await;
    while Instant::now() < end {
        process.signal(Signal::STOP)?;
        sleep(THROTTLED).await;
        process.signal(Signal::CONT)?;
        sleep(QUOTA).await;
    }
    Ok(())
}

/// Threads that keep all cores busy until this is dropped.
struct Spinners {
    is_stopped: Arc<AtomicBool>,
}

impl Spinners {
    fn start() -> Self {
        let is_stopped = Arc::new(AtomicBool::new(false));
        let cores = std::thread::available_parallelism().map_or(1, usize::from);

        for _ in 0..SPINNERS_PER_CORE * cores {
            let is_stopped = is_stopped.clone();
            std::thread::spawn(move || {
                while !is_stopped.load(Ordering::Relaxed) {
                    std::hint::spin_loop();
                }
            });
        }
        Self { is_stopped }
    }
}

impl Drop for Spinners {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }
}
