//! A leader that resumes after a pause, and a removed node that keeps running.

use crate::TestRun;
use axon_testkit::ensure;
use axon_testkit::harness::cluster::{Cluster, NODES, Setup};
use axon_testkit::harness::http::Call;
use axon_testkit::harness::{Check, v1};
use axon_testkit::try_until;
use hyper::Method;
use rustix::process::Signal;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// How long a leader is paused, and how often.
const PAUSE: Duration = Duration::from_secs(5);
const PAUSES: usize = 3;
/// Reads that wait for the paused leader.
const READS: usize = 64;
/// How long the term is observed after a removal.
const OBSERVED: Duration = Duration::from_mins(1);
/// The exit code of a removed node.
const REMOVED: i32 = 4;

/// Pauses the leader while another one replaces a value; the reads it then answers must not be stale.
pub async fn paused(run: &TestRun) -> Check<String> {
    run.on(Setup::default(), async |cluster| {
        let (mut fresh, mut rejected) = (0, 0);
        for round in 0..PAUSES {
            let reads = pause(cluster, &format!("paused/{round}")).await?;
            (fresh, rejected) = (fresh + reads.0, rejected + reads.1);
            cluster.until_ready().await?;
        }
        let hashes = cluster.until_equal().await?;
        let seconds = PAUSE.as_secs();
        Ok(format!(
            "leader paused {PAUSES} times for {seconds} s: {fresh} reads fresh, {rejected} rejected, 0 stale; {hashes}"
        ))
    })
    .await
}

/// Returns how many reads returned the new value, and how many were rejected.
async fn pause(cluster: &mut Cluster, key: &str) -> Check<(usize, usize)> {
    let leader = cluster.until_leader().await?;
    let (http, address) = (cluster.http.clone(), cluster.nodes[leader].address());
    http.write(address, &v1::put(key, "before")).await?;
    // Opens the connections, so that the requests have arrived when the leader resumes.
    let open = (0..READS).map(|_| http.read(address, key));
    futures_util::future::try_join_all(open).await?;
    cluster.nodes[leader].process()?.signal(Signal::STOP)?;
    let paused = Instant::now();
    let other = cluster.nodes[(leader + 1) % NODES].address();
    let replaced = try_until("the others write", PAUSE, async || {
        http.write(other, &v1::put(key, "after")).await.map(Some)
    })
    .await;
    let mut reads = JoinSet::new();
    for _ in 0..READS {
        let (http, read) = (http.clone(), Call::new(Method::GET, v1::kv_path(key)));
        reads.spawn(async move { http.send(address, read).await });
    }
    tokio::time::sleep(PAUSE.saturating_sub(paused.elapsed())).await;
    cluster.nodes[leader].process()?.signal(Signal::CONT)?;
    replaced?;
    let (mut fresh, mut rejected) = (0, 0);
    while let Some(read) = reads.join_next().await {
        match read.map_err(|error| error.to_string())? {
            Ok(answer) if answer.status == 200 => {
                ensure!(answer.body == "after", "a stale read: {}", answer.brief());
                fresh += 1;
            }
            _ => rejected += 1,
        }
    }
    Ok((fresh, rejected))
}

/// Removes a voter that is paused, resumes it, and observes the term of the others.
pub async fn removed(run: &TestRun) -> Check<String> {
    run.on(Setup::default(), async |cluster| {
        cluster.add_node().await?;
        // The fourth must not be the leader: its pause would start an election.
        let leader = try_until("another node is the leader", PAUSE, async || {
            Ok(cluster.leader().await.filter(|leader| *leader != NODES))
        })
        .await?;
        let id = cluster.status_number(NODES, "node_id").await?;
        cluster.nodes[NODES].process()?.signal(Signal::STOP)?;
        let remove = Call::new(Method::DELETE, format!("/v1/members/{id}"));
        cluster.http.write(cluster.nodes[leader].address(), &remove).await?;
        let term = cluster.status_number(leader, "term").await?;
        cluster.nodes[NODES].process()?.signal(Signal::CONT)?;
        let begun = Instant::now();
        while begun.elapsed() < OBSERVED {
            for node in 0..NODES {
                let now = cluster.status_number(node, "term").await?;
                ensure!(now == term, "the term moved from {term} to {now}");
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        let exited = cluster.nodes[NODES].process()?.wait(Duration::from_secs(1)).await?;
        ensure!(exited.code() == Some(REMOVED), "the removed node exited with {exited}");
        cluster.nodes.pop();
        let (seconds, hashes) = (OBSERVED.as_secs(), cluster.until_equal().await?);
        Ok(format!("removed while paused, then resumed: term {term} for {seconds} s; {hashes}"))
    })
    .await
}
