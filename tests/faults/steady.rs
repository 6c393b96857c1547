//! A steady load with checkpoints, compaction, and a follower that is repeatedly away for so long that
//! it needs a snapshot. Memory, open files, log and state stay bounded, and the history is compacted.

use crate::TestRun;
use axon_testkit::ensure;
use axon_testkit::harness::cluster::{Cluster, NODES, Setup};
use axon_testkit::harness::load::{Latencies, SteadyLoad};
use axon_testkit::harness::proc::{disk_mib, memory_mib, open_files_without_clients, state_mib};
use axon_testkit::harness::{Check, v1};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

const PUTS_PER_SECOND: u32 = 500;
const VALUE_BYTES: usize = 1 << 10;
const KEYS: u64 = 20_000;
/// Small, so that the log is soon purged beyond what an absent follower needs.
const LOG_RETENTION_BYTES: u64 = 8 << 20;
const HISTORY_BYTES: u64 = 16 << 20;
/// How long all nodes run between two absences.
const ALL_RUN: Duration = Duration::from_secs(30);
const SAMPLE_EVERY: Duration = Duration::from_secs(1);
/// How much more memory than in the third quarter a node may take at its peak in the last one.
const PEAK_GROWTH_MIB_MAX: f64 = 24.0;
/// The same for the median of the node that is never restarted, which varies much less.
const MEDIAN_GROWTH_MIB_MAX: f64 = 4.0;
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

/// A follower that was killed.
#[derive(Clone, Copy)]
struct Absence {
    node: usize,
    /// An entry that it lacks.
    next_index: u64,
}

pub async fn run(run: &TestRun) -> Check<String> {
    let (log, history) = (LOG_RETENTION_BYTES.to_string(), HISTORY_BYTES.to_string());
    let setup = Setup::with_args(&["--log-retention-bytes", &log, "--history-bytes", &history]);
    run.on(setup, async |cluster| steady(cluster, run.time()).await).await
}

async fn steady(cluster: &mut Cluster, time: Duration) -> Check<String> {
    let latencies = Arc::<Mutex<Latencies>>::default();
    let load = load(cluster, Arc::clone(&latencies));
    let begun = Instant::now();
    let mut samples: [Vec<ResourceSample>; NODES] = Default::default();
    let mut absence = None;
    let mut absences = 0;
    let mut returned = begun;

    while begun.elapsed() < time && !load.has_failed() {
        tokio::time::sleep(SAMPLE_EVERY).await;
        match absence {
            Some(Absence { node, next_index }) if has_purged(cluster, node, next_index).await? => {
                return_by_snapshot(cluster, node).await?;
                absences += 1;
                absence = None;
                returned = Instant::now();
            }
            None if returned.elapsed() >= ALL_RUN => {
                let node = 1 + absences % (NODES - 1);
                cluster.kill(node).await?;

                // An entry of any earlier leader is in the logs of the others by then.
                tokio::time::sleep(SAMPLE_EVERY).await;
                let next_index = cluster.status_number(0, "last_log_index").await? + 1;
                absence = Some(Absence { node, next_index });
            }
            _ => {}
        }

        for (node, samples) in samples.iter_mut().enumerate() {
            if absence.is_none_or(|absence| absence.node != node) {
                samples.push(sample(cluster, node)?);
            }
        }
    }
    ensure!(absences > 0, "no follower has needed a snapshot: raise --seconds");

    let rate = load.end().await?;
    cluster.start_all()?;
    cluster.until_ready().await?;
    let hashes = cluster.until_equal().await?;
    let compacted = cluster.status_number(0, "compacted_revision").await?;
    let written = rate * begun.elapsed().as_secs_f64() * VALUE_BYTES as f64;
    let over_budget = written > 4.0 * HISTORY_BYTES as f64;
    ensure!(compacted > 1 || !over_budget, "the history is over its budget and not compacted");
    let puts = latencies.lock().unwrap_or_else(PoisonError::into_inner).summary();

    let mut resources = String::new();
    for (node, samples) in samples.iter().enumerate() {
        let name = format!("node{}", node + 1);
        let figures = check_growth(samples).map_err(|error| format!("{name}: {error}"))?;
        resources = format!("{resources}\n  {name}: {figures}");
    }

    let medians = last_quarters(&samples[0]).map(median_memory_mib);
    let has_grown = medians[1] > medians[0] + MEDIAN_GROWTH_MIB_MAX;
    ensure!(!has_grown, "the median memory of node1 grew: {medians:.1?} MiB{resources}");
    Ok(format!(
        "{rate:.0} puts/s ({puts}), {absences} returns by snapshot, compacted to revision {compacted}; \
         {hashes}; the median memory of node1 was {medians:.1?} MiB{resources}"
    ))
}

/// Reports whether all nodes but `absent` have purged the entry at `index`.
async fn has_purged(cluster: &Cluster, absent: usize, index: u64) -> Check<bool> {
    for node in (0..NODES).filter(|node| *node != absent) {
        if cluster.status_number(node, "purged_index").await? < index {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Starts `node`, and checks that it catches up with a snapshot.
async fn return_by_snapshot(cluster: &mut Cluster, node: usize) -> Check {
    cluster.start_node(node)?;
    cluster.until_ready().await?;
    cluster.until_caught_up().await?;

    let metrics = cluster.http.get(cluster.nodes[node].address(), "/metrics").await?;
    let snapshots = metrics.metric("axon_snapshots_installed_total").unwrap_or_default();
    ensure!(snapshots > 0.0, "node{} has caught up without a snapshot", node + 1);
    Ok(())
}

/// Puts at a steady rate through the first node, which is never away. The puts have no
/// idempotency keys, because those would add to the state for a whole day.
fn load(cluster: &Cluster, latencies: Arc<Mutex<Latencies>>) -> SteadyLoad {
    let (http, node) = (cluster.http.clone(), cluster.addresses()[0]);
    SteadyLoad::start(PUTS_PER_SECOND, move |number, due| {
        let (http, latencies) = (http.clone(), Arc::clone(&latencies));
        async move {
            let put = v1::put(&format!("steady/{}", number % KEYS), vec![b's'; VALUE_BYTES]);
            http.repeat(&[node], 0, &put).await?;
            latencies.lock().unwrap_or_else(PoisonError::into_inner).record(due.elapsed());
            Ok(())
        }
    })
}

/// Returns the resources of a running node.
fn sample(cluster: &mut Cluster, node: usize) -> Check<ResourceSample> {
    let node = &mut cluster.nodes[node];
    let pid = node.pid().ok_or("a node has exited")?;

    Ok(ResourceSample {
        memory_mib: memory_mib(pid)?,
        open_files: open_files_without_clients(pid, node.port)?,
        log_mib: disk_mib(&node.directory.join("log")),
        state_mib: state_mib(&node.directory),
    })
}

/// Returns the third and the last quarter of a run. Caches and files fill up in the first half.
fn last_quarters(samples: &[ResourceSample]) -> [&[ResourceSample]; 2] {
    let quarter = samples.len() / 4;
    samples[2 * quarter..].split_at(quarter).into()
}

fn median_memory_mib(samples: &[ResourceSample]) -> f64 {
    let mut sorted: Vec<_> = samples.iter().map(|sample| sample.memory_mib).collect();
    sorted.sort_by(f64::total_cmp);
    sorted[sorted.len() / 2]
}

/// Checks the limits of a node, and compares its peaks in the last two quarters.
fn check_growth(samples: &[ResourceSample]) -> Check<String> {
    ensure!(samples.len() >= 4, "the run is too short: --seconds");
    let largest = |samples: &[ResourceSample], of: fn(&ResourceSample) -> f64| {
        samples.iter().map(of).fold(0.0_f64, f64::max)
    };
    let memory = last_quarters(samples).map(|part| largest(part, |sample| sample.memory_mib));
    let state = last_quarters(samples).map(|part| largest(part, |sample| sample.state_mib));
    let log = largest(samples, |sample| sample.log_mib);
    let files = samples.iter().map(|sample| sample.open_files).max().unwrap_or(0);
    ensure!(memory[1] <= memory[0] + PEAK_GROWTH_MIB_MAX, "memory grew: {memory:.0?} MiB");
    ensure!(files <= OPEN_FILES_MAX, "{files} files were open");
    ensure!(log <= LOG_MIB_MAX, "the log took {log:.0} MiB");
    ensure!(state[1] <= state[0] * 1.25 + 16.0, "the state grew: {state:.0?} MiB");
    Ok(format!(
        "at most {memory:.0?} MiB of memory and {state:.0?} MiB of state in the third and the last quarter, {files} \
         open files, log {log:.0} MiB"
    ))
}
