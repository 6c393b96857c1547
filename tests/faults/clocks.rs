//! Wall clocks jump by an hour, back and forth, on the leader and on all nodes. Nothing that is kept for an
//! hour expires: history, sessions, idempotency keys.
//!
//! It needs libfaketime. A server repeats its last `Date` until time has passed it, so that a clock set back
//! shows only after a restart.

use crate::{SKIPPED, TestRun};
use axon_testkit::ensure;
use axon_testkit::harness::cluster::{Cluster, NODES, Setup};
use axon_testkit::harness::http::Call;
use axon_testkit::harness::{Check, WAIT_MAX, clocks, v1};
use axon_testkit::try_until;
use hyper::Method;
use std::time::{Duration, Instant};

/// Longer than history and idle sessions are kept.
const JUMP_SECONDS: i64 = 3_700;
/// A `Date` has whole seconds, and the library reads the offset once a second.
const TOLERANCE_SECONDS: i64 = 30;
/// How long a cluster runs with a new time: several intervals of the compaction task.
const RUNNING: Duration = Duration::from_secs(5);

const KEY: &str = "clocks/old";
const IDEMPOTENCY_KEY: &str = "before-every-jump";

pub async fn run(run: &TestRun) -> Check<String> {
    let library = clocks::library().ok_or(format!("{SKIPPED}libfaketime is not installed"))?;
    let setup = Setup { clocks: Some(library), ..Setup::with_args(&["--history-age", "60m"]) };
    run.on(setup, async |cluster| {
        let nodes = cluster.addresses();
        let put = v1::put(KEY, "first").header("idempotency-key", IDEMPOTENCY_KEY);
        let first = v1::revision(&cluster.http.write(nodes[0], &put).await?)?;
        cluster.http.write(nodes[1], &v1::put(KEY, "second")).await?;
        check(cluster, first, "before any jump").await?;

        let leader = cluster.until_leader().await?;
        jump(cluster, &[leader], JUMP_SECONDS).await?;
        check(cluster, first, "with the leader's clock an hour ahead").await?;
        restart(cluster, leader).await?;
        check(cluster, first, "with another leader").await?;
        jump(cluster, &[0, 1, 2], JUMP_SECONDS).await?;
        check(cluster, first, "with every clock an hour ahead").await?;
        for node in 0..NODES {
            clocks::set(cluster.root(), &cluster.nodes[node].name, -JUMP_SECONDS)?;
        }
        check(cluster, first, "with every clock two hours back").await?;
        let leader = cluster.until_leader().await?;
        restart(cluster, leader).await?;
        until_shown(cluster, leader, -JUMP_SECONDS).await?;
        check(cluster, first, "with another leader, an hour behind").await?;
        let hashes = cluster.until_equal().await?;
        Ok(format!(
            "clocks moved by {JUMP_SECONDS} s back and forth: history, sessions and idempotency key kept; {hashes}"
        ))
    })
    .await
}

async fn restart(cluster: &mut Cluster, node: usize) -> Check {
    cluster.kill(node).await?;
    cluster.start_node(node)?;
    cluster.until_ready().await
}

async fn jump(cluster: &Cluster, nodes: &[usize], seconds: i64) -> Check {
    for node in nodes {
        clocks::set(cluster.root(), &cluster.nodes[*node].name, seconds)?;
    }
    for node in nodes {
        until_shown(cluster, *node, seconds).await?;
    }
    Ok(())
}

/// Waits until a node answers with its new time.
async fn until_shown(cluster: &Cluster, node: usize, seconds: i64) -> Check {
    try_until("the clock has jumped", WAIT_MAX, async || {
        let answer = cluster.http.get(cluster.nodes[node].address(), "/livez").await?;
        let date = answer.header("date");
        let offset = clocks::offset(date.unwrap_or_default())?;
        let jumped = (offset - seconds).abs() <= TOLERANCE_SECONDS;
        ensure!(jumped, "the clock of node{} is {offset} s off, not {seconds}", node + 1);
        Ok(Some(()))
    })
    .await
}

/// Writes for a while, then checks on every node that nothing has expired.
async fn check(cluster: &Cluster, first: u64, when: &str) -> Check {
    let begun = Instant::now();
    while begun.elapsed() < RUNNING {
        // Through each node, whose session exists since its start.
        for node in cluster.addresses() {
            cluster.http.write(node, &v1::put("clocks/new", "x")).await?;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let compacted = cluster.status_number(0, "compacted_revision").await?;
    ensure!(compacted == 1, "{when}: the history is compacted to revision {compacted}");
    for node in cluster.addresses() {
        let path = format!("{}?revision={first}", v1::kv_path(KEY));
        let answer = cluster.http.send(node, Call::new(Method::GET, path)).await?;
        let found = answer.status == 200 && answer.body == "first";
        ensure!(found, "{when}: revision {first} is {}", answer.brief());
        let again = v1::put(KEY, "first").header("idempotency-key", IDEMPOTENCY_KEY);
        let revision = v1::revision(&cluster.http.write(node, &again).await?)?;
        ensure!(revision == first, "{when}: the first put was applied again, as {revision}");
    }
    Ok(())
}
