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
use faults::{FAULTS, FaultCase, FaultTarget};
use futures_util::future::try_join_all;
use observers::Observers;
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
    if is_chosen("full load") {
        let archive = tempfile::tempdir_in(run.directory()).map_err(|error| error.to_string())?;
        let archive_flag = format!("--archive={}", archive.path().display());
        let setup = Setup::with_args(&[&archive_flag, "--archive-plaintext"]);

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
