//! Each fault has the same finding wherever an operator looks, and a healthy cluster has none.
//!
//! `faults.rs` has the table of faults, and `observers.rs` the places where findings appear.

mod faults;
mod observers;

use crate::{SKIPPED, TestRun};
use axon_core::Cluster as Replica;
use axon_testkit::harness::cluster::{Cluster, NODES, Setup};
use axon_testkit::harness::http::Call;
use axon_testkit::harness::{Check, WAIT_MAX, command, v1};
use axon_testkit::{ensure, try_until};
use faults::{FAULTS, FaultCase, FaultTarget, Prerequisites};
use futures_util::future::try_join_all;
use observers::Observers;
use serde_json::Value;
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// The writers of the full load, each of which sends one put after the other.
const WRITERS: usize = 256;

pub async fn run(run: &TestRun) -> Check<String> {
    command("prometheus", &["--version"]).map_err(|error| format!("{SKIPPED}{error}"))?;
    let is_chosen = |name: &str| run.args.only.as_ref().is_none_or(|only| name.contains(only));

    let mut count = 0;
    for fault in FAULTS.iter().filter(|fault| is_chosen(fault.name)) {
        let took = check(run, fault).await.map_err(|error| format!("{}: {error}", fault.name))?;
        println!("  {}: {} after {:.1} s", fault.name, fault.finding, took.as_secs_f64());
        count += 1;
    }

    let mut figures = format!("{count} faults had their finding everywhere");
    if is_chosen("a follower repairs itself") {
        run.on(Prerequisites::Nothing.setup(&run.directory())?, check_repair).await?;
        figures = format!("{figures}; a repair was reported");
    }

    if is_chosen("full load") {
        let archive = tempfile::tempdir_in(run.directory()).map_err(|error| error.to_string())?;
        let archive_flag = format!("--archive={}", archive.path().display());
        let setup = Setup::with_args(&[&archive_flag, "--archive-plaintext", "--archive-local"]);

        let puts = run.on(setup, async |cluster| full_load(run, cluster).await).await?;
        figures = format!("{figures}; {puts} puts of {WRITERS} writers had none");
    }
    Ok(figures)
}

/// Causes `fault` in a new cluster, and returns the time until the status had its finding.
async fn check(run: &TestRun, fault: &FaultCase) -> Check<Duration> {
    let kinds = Replica::finding_kinds();
    let kind = kinds.iter().find(|kind| kind.name == fault.finding).ok_or("no such finding")?;
    let archive = tempfile::tempdir_in(run.directory()).map_err(|error| error.to_string())?;

    run.on(fault.needs.setup(archive.path())?, async |cluster| {
        let observers = Observers::start(cluster).await?;
        observers.until_quiet().await?;

        // Some faults show only while there are writes.
        let _writes = keep_writing(cluster);
        let mut target = FaultTarget { cluster, archive: archive.path(), strace: None };
        (fault.cause)(&mut target).await?;

        let begun = Instant::now();
        observers.until_in_status(kind).await?;
        let took = begun.elapsed();

        observers.until_everywhere(kind).await?;
        until_puts_agree(target.cluster, &observers, fault.is_writable).await?;

        // A node with such a fault may not stop in time.
        drop(target);
        for node in 0..NODES {
            if cluster.nodes[node].pid().is_some() {
                cluster.kill(node).await?;
            }
        }
        Ok(took)
    })
    .await
}

/// Checks that a repair, which may be over before anybody has seen its finding, stays in the event
/// log of another node as an error with its cause.
async fn check_repair(cluster: &mut Cluster) -> Check {
    FaultTarget { cluster, archive: Path::new(""), strace: None }.flip_bit().await?;
    cluster.start_node(1)?;

    try_until("the repair is in the event log", WAIT_MAX, async || {
        let page = cluster.http.get_json(cluster.nodes[0].address(), "/api/v1/events").await?;
        let is_repair = |event: &Value| {
            let text = event["text"].as_str().unwrap_or_default();
            let names_cause = text.contains("node2 was quarantined") && text.contains("checksum");
            names_cause && event["severity"] == "error"
        };

        let events = page["events"].as_array().ok_or("no events")?;
        ensure!(events.iter().any(is_repair), "it has {page}");
        Ok(Some(()))
    })
    .await?;
    cluster.until_ready().await
}

/// Sends a few puts a second to each node, until the result is dropped.
fn keep_writing(cluster: &Cluster) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    for node in cluster.addresses() {
        let http = cluster.http.clone();
        tasks.spawn(async move {
            loop {
                let _ = http.send(node, large_put()).await;
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        });
    }
    tasks
}

/// Returns a put that does not fit into one packet.
fn large_put() -> Call {
    v1::put("probe", vec![b'x'; 3_000])
}

/// Waits until both the verdict and a put say that the cluster is writable, or that it is not.
async fn until_puts_agree(cluster: &Cluster, observers: &Observers, is_writable: bool) -> Check {
    try_until("the verdict agrees with a put", WAIT_MAX, async || {
        let health = observers.health().await?;
        ensure!(health["writable"] == is_writable, "the verdict is {health}");

        let mut is_written = false;
        for node in cluster.addresses() {
            let answer = cluster.http.send(node, large_put()).await;
            is_written = is_written || answer.is_ok_and(|answer| v1::is_done(&answer));
        }
        ensure!(is_written == is_writable, "the puts contradict {health}");
        Ok(Some(()))
    })
    .await
}

/// Writes as fast as the cluster allows, and checks that no observer has a finding at any time.
async fn full_load(run: &TestRun, cluster: &Cluster) -> Check<usize> {
    let observers = Observers::start(cluster).await?;
    observers.until_quiet().await?;
    let end = Instant::now() + run.time();

    let write = async |writer: usize| {
        let node = cluster.nodes[writer % NODES].address();
        let mut puts = 0;
        while Instant::now() < end {
            let key = format!("{writer}/{}", puts % 100);
            cluster.http.write(node, &v1::put(&key, vec![b'x'; 1_000])).await?;
            puts += 1;
        }
        Check::Ok(puts)
    };
    let observe = async {
        while Instant::now() < end {
            observers.check_quiet().await?;
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
        Ok(())
    };

    let (puts, ()) = tokio::try_join!(try_join_all((0..WRITERS).map(write)), observe)?;
    observers.until_panels_have_data().await?;
    Ok(puts.into_iter().sum())
}
