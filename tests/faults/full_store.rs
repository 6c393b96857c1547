//! Fills the disks of all nodes, and makes the store writable again with `axon` alone.

use crate::cli::axon;
use crate::limits::{connect, noise, text};
use crate::{SKIPPED, TestRun};
use axon_core::{Error, Expiry, Op, Store};
use axon_testkit::harness::cluster::{Cluster, Setup};
use axon_testkit::harness::mount::Mount;
use axon_testkit::harness::proc::state_mib;
use axon_testkit::harness::{Check, WAIT_MAX};
use axon_testkit::{ensure, try_until};
use futures_util::future::try_join_all;
use std::time::{Duration, Instant};

const DISK_MIB: usize = 600;
/// How soon after the remedy begins a put must succeed.
const RESUMED_WITHIN: Duration = Duration::from_secs(30);
/// The bytes of the values of one write.
const WRITE_BYTES: usize = 200_000;
/// The writes that are in flight together.
const WRITERS: usize = 8;

pub async fn run(run: &TestRun) -> Check<String> {
    let probe = tempfile::tempdir_in(run.directory()).map_err(text)?;
    Mount::over(probe.path(), 1).map_err(|error| format!("{SKIPPED}cannot mount: {error}"))?;

    run.on(Setup { disk_mib: Some(DISK_MIB), ..Setup::default() }, async |cluster| {
        let store = connect(cluster, 0).await?;
        let mut figures = Vec::new();

        for (what, value_bytes) in [("large values", WRITE_BYTES), ("small values", 400)] {
            let megabytes = fill(&store, value_bytes, Expiry::Never).await?;
            let backup = probe.path().join(value_bytes.to_string());
            succeeds(cluster, &["backup", "save", &backup.to_string_lossy()]).await?;

            // An eighth of the keys.
            let took = remedy(cluster, &["rm", "--prefix", "fill/0/", "--yes"]).await?;
            figures.push(format!("{megabytes} MB of {what}: writable after {took:.1?}"));
            empty(cluster).await?;
        }

        overwrite(&store).await?;
        figures.push("history: no put failed".into());

        let lease = store.leases().grant(None, Duration::from_hours(1)).await.map_err(text)?;
        let megabytes = fill(&store, WRITE_BYTES / 10, lease.into()).await?;
        let took = remedy(cluster, &["lease", "revoke", &lease.to_string(), "--yes"]).await?;
        figures.push(format!("{megabytes} MB with a lease: writable after {took:.1?}"));

        cluster.until_equal().await?;
        Ok(figures.join("; "))
    })
    .await
}

/// Stores new keys until the disks stay full. Returns the megabytes that were stored.
async fn fill(store: &Store, value_bytes: usize, expiry: Expiry) -> Check<usize> {
    let value = noise(value_bytes);
    let write = async |writer: usize, number: usize| {
        let key = |key| format!("fill/{writer}/{number:06}/{key:04}");
        let puts = (0..WRITE_BYTES / value_bytes).map(key);
        let puts = puts.map(|key| Op::put_expiring(key, value.clone(), expiry));

        match store.txn().then(puts).commit().await {
            Ok(_) => Ok(WRITE_BYTES),
            Err(Error::DiskFull) => Ok(0),
            // The client has tried another node while the first one waited for space.
            Err(Error::Indeterminate { cause, .. }) if *cause == Error::DiskFull => Ok(0),
            Err(error) => Err(format!("a write failed before the disks were full: {error}")),
        }
    };

    let mut stored = 0;
    let mut last_stored = Instant::now();
    for number in 0.. {
        let round = try_join_all((0..WRITERS).map(|writer| write(writer, number))).await?;
        let bytes: usize = round.iter().sum();
        stored += bytes;

        // The log may still give way.
        if bytes > 0 {
            last_stored = Instant::now();
        } else if last_stored.elapsed() > Duration::from_secs(5) {
            break;
        }
    }
    Ok(stored / 1_000_000)
}

/// Rewrites one key with three times as many bytes as a disk has.
async fn overwrite(store: &Store) -> Check {
    let value = noise(1 << 20);
    for _ in 0..3 * DISK_MIB / WRITERS {
        let puts = (0..WRITERS).map(|_| store.put("one", value.clone()).into_future());
        try_join_all(puts).await.map_err(|error| format!("history did not give way: {error}"))?;
    }
    Ok(())
}

async fn succeeds(cluster: &Cluster, arguments: &[&str]) -> Check {
    let output = axon(cluster.nodes[0].address(), arguments)?.output().await.map_err(text)?;
    let printed = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "axon {}: {printed}", arguments.join(" "));
    Ok(())
}

/// Runs a command of `axon`, and returns the time from its start until all nodes are ready and take
/// puts.
async fn remedy(cluster: &Cluster, arguments: &[&str]) -> Check<Duration> {
    let begun = Instant::now();
    succeeds(cluster, arguments).await?;

    try_until("a put succeeds", RESUMED_WITHIN, async || {
        succeeds(cluster, &["put", "resumed", "yes"]).await.map(Some)
    })
    .await?;
    cluster.until_ready().await?;

    let took = begun.elapsed();
    ensure!(took <= RESUMED_WITHIN, "writes resumed only after {took:?}");
    Ok(took)
}

/// Deletes all keys, and waits until the disks have their space back.
async fn empty(cluster: &Cluster) -> Check {
    succeeds(cluster, &["rm", "--prefix", "fill/", "--yes"]).await?;
    succeeds(cluster, &["config", "set", "history-age", "0", "--yes"]).await?;

    try_until("the states have shrunk", WAIT_MAX, async || {
        let sizes = cluster.nodes.iter().map(|node| state_mib(&node.directory));
        let largest = sizes.fold(0.0, f64::max);
        ensure!(largest < 100.0, "a state still has {largest:.0} MiB");
        Ok(Some(()))
    })
    .await?;
    succeeds(cluster, &["config", "set", "history-age", "24h"]).await
}
