//! The memory that `axon migrate` takes for a large etcd.

use super::stores::OperatorShell;
use super::{require_etcd, until_printed};
use crate::TestRun;
use axon_testkit::ensure;
use axon_testkit::gateway::{call, encoded};
use axon_testkit::harness::cluster::Setup;
use axon_testkit::harness::etcd::EtcdProcess;
use axon_testkit::harness::http::Client;
use axon_testkit::harness::process::Process;
use axon_testkit::harness::{Check, proc};
use serde_json::json;
use std::time::{Duration, Instant};

const MEGABYTES: usize = 2_000;
const MIB_MAX: f64 = 256.0;
/// Each megabyte is one revision, with values of one of these sizes in turn.
const VALUE_BYTES: [usize; 3] = [8_000, 100_000, 1_000_000];

pub async fn run(run: &TestRun) -> Check<String> {
    require_etcd()?;
    let megabytes = run.count(MEGABYTES);

    let etcd = EtcdProcess::start_with(&["--quota-backend-bytes=8000000000"]).await;
    fill(&etcd, megabytes).await?;

    run.on(Setup::default(), async |cluster| {
        let shell = OperatorShell::new(cluster, etcd.address.to_string());

        let start = Instant::now();
        let copy = shell.start("copy", "exec axon migrate copy")?;
        until_printed(&copy, "Axon is following etcd").await?;
        let copy_time = start.elapsed();
        let copy_mib = proc::peak_memory_mib(copy.id().ok_or("copy has ended")?)?;

        let switch =
            shell.start("switch", "exec axon migrate switch --stop-clients 'touch stop'")?;
        let (switch_mib, pause) = observe(&switch, &shell).await?;

        let figures = format!(
            "{megabytes} MB were copied in {copy_time:.0?} and {copy_mib:.0} MiB; the switch took \
             {switch_mib:.0} MiB, and stopped the clients for {pause:.2?}"
        );
        ensure!(copy_mib.max(switch_mib) < MIB_MAX && pause < super::PAUSE_MAX, "{figures}");
        Ok(figures)
    })
    .await
}

/// Writes the keys, and compacts the first half of their revisions.
async fn fill(etcd: &EtcdProcess, megabytes: usize) -> Check {
    let mut client = Client::to(etcd.address);
    let values = VALUE_BYTES.map(|bytes| encoded("v".repeat(bytes)));

    for megabyte in 0..megabytes {
        let size = megabyte % VALUE_BYTES.len();
        let puts = (0..1_000_000 / VALUE_BYTES[size]).map(|number| {
            let key = encoded(format!("{size}/{megabyte}/{number}"));
            json!({"request_put": {"key": key, "value": values[size]}})
        });
        let puts: Vec<_> = puts.collect();

        let answer = call(&mut client, "kv/txn", &json!({"success": puts})).await;
        ensure!(answer["succeeded"] == true, "{answer}");
    }

    let answer = call(&mut client, "kv/compaction", &json!({"revision": 1 + megabytes / 2})).await;
    ensure!(answer["header"].is_object(), "{answer}");
    Ok(())
}

/// Waits until `switch` has succeeded. Returns its peak memory, and for how long the clients were stopped.
async fn observe(switch: &Process, shell: &OperatorShell) -> Check<(f64, Duration)> {
    let mut mib = 0.0;
    let mut stopped_at = None;

    while let Some(id) = switch.id() {
        mib = proc::peak_memory_mib(id).unwrap_or(mib);
        if shell.directory.join("stop").exists() {
            stopped_at.get_or_insert_with(Instant::now);
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }

    ensure!(switch.exit_status().is_some_and(|status| status.success()), "{}", switch.output());
    Ok((mib, stopped_at.ok_or("the clients were not stopped")?.elapsed()))
}
