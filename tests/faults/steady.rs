//! A steady load with checkpoints, compaction, and a follower that is repeatedly away for so long that
//! it needs a snapshot. Memory, open files, log and state stay bounded, and the history is compacted.

use crate::TestRun;
use axon_testkit::ensure;
use axon_testkit::harness::cluster::{Cluster, NODES, Setup};
use axon_testkit::harness::load::{Latencies, SteadyLoad};
use axon_testkit::harness::proc::{disk_mib, memory_mib, open_files_without_clients, state_mib};
use axon_testkit::harness::{Check, v1};
use serde_json::json;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

const PUTS_PER_SECOND: u32 = 500;
const VALUE_BYTES: usize = 1 << 10;
const KEYS: u64 = 20_000;
/// Small, so that the log is soon purged beyond what an absent follower needs.
const LOG_RETENTION_BYTES: u64 = 8 << 20;
const HISTORY_BYTES: u64 = 16 << 20;
/// Each put stores an idempotency key. They reach this limit after about five minutes, whereas the
/// default would let the state grow for over half an hour.
const IDEMPOTENCY_BYTES: u64 = 16 << 20;
/// How long a follower is away, and how long all nodes run.
const AWAY: Duration = Duration::from_secs(30);
const ALL_RUN: Duration = Duration::from_secs(30);
const SAMPLE_EVERY: Duration = Duration::from_secs(1);
/// How much more memory the last quarter may take than the third.
const GROWTH_MIB_MAX: f64 = 24.0;
/// Without the connections of the load, which opens one for each put that is due during a stall.
const OPEN_FILES_MAX: usize = 128;
/// Retained, active and prepared segments, and entries that wait for a checkpoint.
const LOG_MIB_MAX: f64 = 512.0;

/// The resources of a node at a moment.
#[derive(Debug, Clone, Copy, Default)]
struct ResourceSample {
    memory_mib: f64,
    open_files: usize,
    log_mib: f64,
    state_mib: f64,
}

pub async fn run(run: &TestRun) -> Check<String> {
    let (log, history) = (LOG_RETENTION_BYTES.to_string(), HISTORY_BYTES.to_string());
    let setup = Setup::with_args(&["--log-retention-bytes", &log, "--history-bytes", &history]);
    run.on(setup, async |cluster| steady(cluster, run.time()).await).await
}

async fn steady(cluster: &mut Cluster, time: Duration) -> Check<String> {
    cluster.change_settings(&json!({ "idempotency_bytes": IDEMPOTENCY_BYTES })).await?;

    let latencies = Arc::<Mutex<Latencies>>::default();
    let load = load(cluster, Arc::clone(&latencies));
    let begun = Instant::now();
    let mut samples: Vec<ResourceSample> = Vec::new();
    let mut away = None;
    let (mut absences, mut changed) = (0, begun);
    while begun.elapsed() < time && !load.has_failed() {
        tokio::time::sleep(SAMPLE_EVERY).await;
        match away {
            Some(node) if changed.elapsed() >= AWAY => {
                cluster.start_node(node)?;
                cluster.until_ready().await?;
                cluster.until_caught_up().await?;
                (away, changed) = (None, Instant::now());
            }
            None if changed.elapsed() >= ALL_RUN => {
                let node = 1 + absences % (NODES - 1);
                cluster.kill(node).await?;
                absences += 1;
                (away, changed) = (Some(node), Instant::now());
            }
            _ => {}
        }
        samples.push(sample(cluster)?);
    }
    let rate = load.end().await?;
    cluster.start_all()?;
    cluster.until_ready().await?;
    let hashes = cluster.until_equal().await?;
    let compacted = cluster.status_number(0, "compacted_revision").await?;
    let written = rate * begun.elapsed().as_secs_f64() * VALUE_BYTES as f64;
    let over_budget = written > 4.0 * HISTORY_BYTES as f64;
    ensure!(compacted > 1 || !over_budget, "the history is over its budget and not compacted");
    let puts = latencies.lock().unwrap_or_else(PoisonError::into_inner).summary();
    let resources = check_growth(&samples)?;
    Ok(format!(
        "{rate:.0} puts/s ({puts}), {absences} absences of a node, compacted to revision {compacted}: {resources}; \
         {hashes}"
    ))
}

/// Puts at a steady rate through the first node, which is never away.
fn load(cluster: &Cluster, latencies: Arc<Mutex<Latencies>>) -> SteadyLoad {
    let (http, node) = (cluster.http.clone(), cluster.addresses()[0]);
    SteadyLoad::start(PUTS_PER_SECOND, move |number, due| {
        let (http, latencies) = (http.clone(), Arc::clone(&latencies));
        async move {
            let put = v1::put(&format!("steady/{}", number % KEYS), vec![b's'; VALUE_BYTES]);
            http.retry(&[node], 0, &put, &format!("steady-{number}")).await?;
            latencies.lock().unwrap_or_else(PoisonError::into_inner).record(due.elapsed());
            Ok(())
        }
    })
}

/// Returns the resources of the first node.
fn sample(cluster: &mut Cluster) -> Check<ResourceSample> {
    let node = &mut cluster.nodes[0];
    let pid = node.pid().ok_or("node1 has exited")?;

    Ok(ResourceSample {
        memory_mib: memory_mib(pid)?,
        open_files: open_files_without_clients(pid, node.port)?,
        log_mib: disk_mib(&node.directory.join("log")),
        state_mib: state_mib(&node.directory),
    })
}

/// Compares the third quarter of the run with the last: caches and files fill up in the first half.
fn check_growth(samples: &[ResourceSample]) -> Check<String> {
    let quarter = samples.len() / 4;
    ensure!(quarter > 0, "the run is too short: --seconds");
    let largest = |samples: &[ResourceSample], of: fn(&ResourceSample) -> f64| {
        samples.iter().map(of).fold(0.0_f64, f64::max)
    };
    let (third, last) = samples[2 * quarter..].split_at(quarter);
    let memory = [third, last].map(|part| largest(part, |sample| sample.memory_mib));
    let state = [third, last].map(|part| largest(part, |sample| sample.state_mib));
    let log = largest(samples, |sample| sample.log_mib);
    let files = samples.iter().map(|sample| sample.open_files).max().unwrap_or(0);
    ensure!(memory[1] <= memory[0] + GROWTH_MIB_MAX, "memory grew: {memory:.0?} MiB");
    ensure!(files <= OPEN_FILES_MAX, "{files} files were open");
    ensure!(log <= LOG_MIB_MAX, "the log took {log:.0} MiB");
    ensure!(state[1] <= state[0] * 1.25 + 16.0, "the state grew: {state:.0?} MiB");
    Ok(format!(
        "at most {memory:.0?} MiB of memory and {state:.0?} MiB of state in the third and the last quarter, {files} \
         open files, log {log:.0} MiB"
    ))
}
