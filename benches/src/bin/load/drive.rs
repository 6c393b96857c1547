//! The closed loop: each client has one request in flight and sends the next after the answer.
//!
//! * Errors are counted by kind, not as operations; the client pauses after one.
//! * Throughput counts the requests completed within the measured window.
//! * Latency includes every request that overlaps the window, also those that end after it. A closed loop
//!   sends less while it waits, so a stall is seen by as many requests as there are clients.
//! * With a rate ([`RunningLoad::start`]), each client sends at fixed times. If it is still busy
//!   then, it sends later, and the latency counts from the time when the request was due.

use crate::Check;
use crate::client::BenchClient;
use crate::etcd::EtcdClient;
use crate::report::Figures;
use crate::system::System;
use crate::work::{BenchOp, BenchRequest, RequestSettings};
use axon_testkit::harness::WAIT_MAX;
use axon_testkit::try_until;
use futures_util::{TryStreamExt, stream};
use hdrhistogram::Histogram;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// The pause of a client after an error.
const PAUSE: Duration = Duration::from_millis(10);

/// How often a request is repeated while the store is filled.
const FILL_TRIES: usize = 100;

/// The size of a transaction that fills the store, within the default limits of etcd.
const BATCH_KEYS: usize = 128;
const BATCH_BYTES: usize = 1 << 20;

/// How many of these transactions are in flight.
const BATCHES_IN_FLIGHT: usize = 8;

/// How long to wait after filling a store, so that Axon has written its checkpoint.
pub const SETTLING: Duration = Duration::from_secs(10);

/// Clients share tallies, because ten thousand histograms would take a gigabyte.
const TALLIES: usize = 32;

const QUANTILES: [(&str, f64); 5] =
    [("p50", 0.5), ("p90", 0.9), ("p99", 0.99), ("p99.9", 0.999), ("max", 1.0)];

/// The results of some clients.
#[derive(Debug, Clone)]
pub struct LoadResults {
    operations: u64,
    /// Latencies in nanoseconds.
    puts: Histogram<u32>,
    gets: Histogram<u32>,
    errors: BTreeMap<String, u64>,
}

impl Default for LoadResults {
    fn default() -> Self {
        // From 100 ns to two minutes with three digits: 90 KB each.
        let latency = Histogram::new_with_bounds(100, 120_000_000_000, 3);
        let latency = latency.expect("the bounds are valid");
        Self { operations: 0, puts: latency.clone(), gets: latency, errors: BTreeMap::new() }
    }
}

impl LoadResults {
    /// Returns the results of successful puts, or gets, that took so long.
    pub fn of(is_put: bool, latencies: &[Duration]) -> Self {
        let mut results = Self { operations: latencies.len() as u64, ..Self::default() };
        for latency in latencies {
            results.record(is_put, *latency);
        }
        results
    }

    fn record(&mut self, is_put: bool, latency: Duration) {
        let latencies = if is_put { &mut self.puts } else { &mut self.gets };
        latencies.saturating_record(latency.as_nanos() as u64);
    }

    pub fn add(&mut self, other: &Self) {
        self.operations += other.operations;
        for (sum, latencies) in [(&mut self.puts, &other.puts), (&mut self.gets, &other.gets)] {
            sum.add(latencies).expect("all histograms have the same bounds");
        }
        for (kind, count) in &other.errors {
            *self.errors.entry(kind.clone()).or_default() += count;
        }
    }

    /// Counts a failure outside the loop of the clients.
    pub fn record_failure(&mut self, kind: String) {
        *self.errors.entry(kind).or_default() += 1;
    }

    /// Returns the number of failures of each kind.
    pub fn failures(&self) -> &BTreeMap<String, u64> {
        &self.errors
    }

    pub fn operations(&self) -> u64 {
        self.operations
    }

    /// Returns the number of successful puts.
    pub fn puts(&self) -> u64 {
        self.puts.len()
    }

    /// Returns the same figures for any operation: throughput, latencies and all failures.
    pub fn summary(&self, elapsed: Duration) -> Figures {
        let mut latencies = self.puts.clone();
        latencies.add(&self.gets).expect("all histograms have the same bounds");

        let mut figures = vec![("op/s".to_owned(), self.operations as f64 / elapsed.as_secs_f64())];
        for (name, share) in [("p50 ms", 0.5), ("p99 ms", 0.99), ("p99.9 ms", 0.999)] {
            let nanos = if latencies.is_empty() {
                f64::NAN
            } else {
                latencies.value_at_quantile(share) as f64
            };
            figures.push((name.to_owned(), nanos / 1e6));
        }

        let failures: u64 = self.errors.values().sum();
        figures.push(("failures".to_owned(), failures as f64));
        figures
    }

    /// Returns throughput, latencies, and the number of errors of each kind.
    pub fn figures(&self, elapsed: Duration) -> Figures {
        let mut figures = vec![("op/s".to_owned(), self.operations as f64 / elapsed.as_secs_f64())];
        for (op, latencies) in [("put", &self.puts), ("get", &self.gets)] {
            if latencies.is_empty() {
                continue;
            }
            for (name, share) in QUANTILES {
                let millis = latencies.value_at_quantile(share) as f64 / 1e6;
                figures.push((format!("{op} {name} ms"), millis));
            }
        }
        figures.extend(self.errors.iter().map(|(kind, count)| (kind.clone(), *count as f64)));
        figures
    }
}

/// Measures `system` under load for `length`, after a warm-up. `first` is the node of the first client.
pub async fn measure(
    system: &System,
    work: &RequestSettings,
    (op, clients): (BenchOp, usize),
    first: usize,
    warmup: Duration,
    length: Duration,
) -> Check<Figures> {
    let load = RunningLoad::start(system.clients(clients, first), work, op, None);
    tokio::time::sleep(warmup).await;
    let syncs = system.syncs().await?;
    let (elapsed, cpu) = load
        .measure(async {
            let before = system.cpu_us()?;
            tokio::time::sleep(length).await;
            let after = system.cpu_us()?;
            Ok::<_, String>([after[0] - before[0], after[1] - before[1]])
        })
        .await;
    let tally = load.end().await?;
    let [nodes, own] = cpu?;
    let syncs = system.syncs().await? - syncs;
    let operations = tally.operations as f64;
    let mut figures = tally.figures(elapsed);
    let costs = [
        ("CPU us/op", nodes / operations),
        ("client us", own / operations),
        ("syncs/op", syncs / operations),
        ("MiB/node", system.memory_mib()?),
    ];
    let known = costs.into_iter().filter(|(_, value)| value.is_finite());
    figures.extend(known.map(|(name, value)| (name.to_owned(), value)));
    Ok(figures)
}

/// Measures the CPU time and the memory of `system` for `length`, after a warm-up.
pub async fn usage(system: &System, warmup: Duration, length: Duration) -> Check<Figures> {
    tokio::time::sleep(warmup).await;
    let cpu = cpu_percent(system, length).await?;
    Ok(vec![("CPU %/node".into(), cpu), ("MiB/node".into(), system.memory_mib()?)])
}

/// Measures for `length` which percentage of a core a node takes on average.
pub async fn cpu_percent(system: &System, length: Duration) -> Check<f64> {
    let [before, _] = system.cpu_us()?;
    tokio::time::sleep(length).await;
    let [after, _] = system.cpu_us()?;

    Ok(100.0 * (after - before) / length.as_micros() as f64 / system.nodes() as f64)
}

/// Waits until the nodes have written their checkpoints and are idle, at most for `limit`. Returns
/// for how much of that time they were busy.
pub async fn settle(system: &System, limit: Duration) -> Check<Duration> {
    const SAMPLE: Duration = Duration::from_millis(250);
    const IDLE_CPU_PERCENT: f64 = 10.0;
    const IDLE_MEMTABLE_BYTES: f64 = 1e6;

    let begun = Instant::now();
    let mut busy = Duration::ZERO;
    while begun.elapsed() < limit {
        if cpu_percent(system, SAMPLE).await? >= IDLE_CPU_PERCENT {
            busy += SAMPLE;
        } else if system.metric_sum("axon_memtable_bytes").await? < IDLE_MEMTABLE_BYTES {
            return Ok(busy);
        }
    }

    println!("the nodes are still busy after {limit:?}; the next run includes that work");
    Ok(busy)
}

/// What the clients of a load share.
struct LoadState {
    /// How often the measured window was opened or closed: odd while it is open.
    changes: AtomicU32,
    stopped: AtomicBool,
    tallies: Vec<Mutex<LoadResults>>,
}

/// Running clients.
pub struct RunningLoad {
    shared: Arc<LoadState>,
    tasks: JoinSet<()>,
}

impl RunningLoad {
    /// Starts the loop of each client. With a `rate`, all together send so many requests a second.
    pub fn start(
        clients: Vec<BenchClient>,
        work: &RequestSettings,
        op: BenchOp,
        rate: Option<f64>,
    ) -> Self {
        let count = clients.len();
        let tallies = (0..count.min(TALLIES)).map(|_| Mutex::default()).collect();
        let (changes, stopped) = (AtomicU32::new(0), AtomicBool::new(false));
        let shared = Arc::new(LoadState { changes, stopped, tallies });
        let mut tasks = JoinSet::new();
        for (number, client) in clients.into_iter().enumerate() {
            let slots = rate.map(|rate| Slots::of(number, count, rate));
            let requests = work.requests(op, number);
            tasks.spawn(send_all(client, requests, slots, Arc::clone(&shared), number));
        }
        Self { shared, tasks }
    }

    /// Opens the measured window while `future` runs. Returns how long that was, and its output.
    pub async fn measure<T>(&self, future: impl Future<Output = T>) -> (Duration, T) {
        self.shared.changes.fetch_add(1, Ordering::Relaxed);
        let begun = Instant::now();
        let output = future.await;
        self.shared.changes.fetch_add(1, Ordering::Relaxed);
        (begun.elapsed(), output)
    }

    /// Waits for the requests in flight. Returns the results of the measured windows.
    pub async fn end(mut self) -> Check<LoadResults> {
        self.shared.stopped.store(true, Ordering::Relaxed);
        while let Some(ended) = self.tasks.join_next().await {
            ended.map_err(|error| format!("a client: {error}"))?;
        }
        let mut sum = LoadResults::default();
        for tally in &self.shared.tallies {
            sum.add(&tally.lock().unwrap_or_else(PoisonError::into_inner));
        }
        Ok(sum)
    }
}

async fn send_all(
    mut client: BenchClient,
    requests: impl Iterator<Item = BenchRequest>,
    mut slots: Option<Slots>,
    shared: Arc<LoadState>,
    number: usize,
) {
    for request in requests {
        let begun = match &mut slots {
            Some(slots) => slots.next().await,
            None => Instant::now(),
        };
        if shared.stopped.load(Ordering::Relaxed) {
            return;
        }
        let before = shared.changes.load(Ordering::Relaxed);
        let is_put = request.is_put();
        let answer = client.send(request).await;
        let latency = begun.elapsed();
        let after = shared.changes.load(Ordering::Relaxed);
        let failed = answer.is_err();
        // Includes a request that began before the window and ended after it.
        if before != after || before % 2 == 1 {
            let tally = &shared.tallies[number % shared.tallies.len()];
            let mut tally = tally.lock().unwrap_or_else(PoisonError::into_inner);
            match answer {
                Ok(()) => {
                    tally.operations += u64::from(after % 2 == 1);
                    tally.record(is_put, latency);
                }
                Err(kind) => tally.record_failure(kind),
            }
        }
        if failed {
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// The times at which a client of a steady load sends.
struct Slots {
    next: Instant,
    every: Duration,
}

impl Slots {
    /// Returns the times of client `number` of `clients` that send `rate` requests a second together.
    fn of(number: usize, clients: usize, rate: f64) -> Self {
        let next = Instant::now() + Duration::from_secs_f64(number as f64 / rate);
        Self { next, every: Duration::from_secs_f64(clients as f64 / rate) }
    }

    /// Waits for the next time. Returns the time from which the latency counts.
    async fn next(&mut self) -> Instant {
        let due = self.next;
        self.next += self.every;
        if Instant::now() >= due {
            // The client was busy when the request was due.
            return due;
        }
        tokio::time::sleep_until(due.into()).await;
        // A timer is up to a millisecond late, which does not count.
        Instant::now()
    }
}

/// Puts every key, `fillers` at a time, and waits until every node has them all, because local reads on a
/// node that lags would miss some.
pub async fn fill(system: &System, work: &RequestSettings, fillers: usize) -> Check {
    let mut tasks = JoinSet::new();
    for (number, mut client) in system.clients(fillers, 0).into_iter().enumerate() {
        let work = work.clone();
        tasks.spawn(async move {
            for key in (number as u64..work.keys).step_by(fillers) {
                retry(&mut client, &work.put(key)).await?;
            }
            Ok::<(), String>(())
        });
    }
    while let Some(filler) = tasks.join_next().await {
        filler.map_err(|error| format!("a filler: {error}"))??;
    }
    // A node that has the last write has all earlier ones.
    let mut clients = system.clients(system.nodes(), 0);
    retry(&mut clients[0], &work.put(work.keys)).await?;
    for client in &mut clients {
        retry(client, &work.get(work.keys, true)).await?;
    }
    Ok(())
}

/// Puts every key in order, in transactions of many puts.
pub async fn fill_in_batches(client: &EtcdClient, work: &RequestSettings) -> Check {
    let batch_keys = (BATCH_BYTES / work.value_bytes.max(1)).clamp(1, BATCH_KEYS);
    let put_batch = async |first: u64| {
        let numbers = (first..work.keys).take(batch_keys);
        let pairs = numbers.map(|number| (RequestSettings::key(number), work.value(number)));
        let put = async || client.put_all(pairs.clone()).await.map(Some);
        try_until("keys are stored", WAIT_MAX, put).await
    };

    let firsts = stream::iter((0..work.keys).step_by(batch_keys).map(Ok));
    firsts.try_for_each_concurrent(BATCHES_IN_FLIGHT, put_batch).await
}

/// Repeats a request until it succeeds, at most [`FILL_TRIES`] times.
async fn retry(client: &mut BenchClient, request: &BenchRequest) -> Check {
    let mut last = String::new();
    for _ in 0..FILL_TRIES {
        match client.send(request.clone()).await {
            Ok(()) => return Ok(()),
            Err(kind) => last = kind,
        }
        tokio::time::sleep(PAUSE).await;
    }
    Err(format!("the store cannot be filled: {last} after {FILL_TRIES} tries"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn tallies_add_up() {
        let mut sum = LoadResults::default();
        let mut one = LoadResults { operations: 2, ..LoadResults::default() };
        one.record(true, Duration::from_millis(1));
        one.record(false, Duration::from_hours(1));
        one.errors.insert("deadline".into(), 1);
        sum.add(&one);
        sum.add(&one);
        let figures: BTreeMap<String, f64> =
            sum.figures(Duration::from_secs(2)).into_iter().collect();
        assert_eq!((figures["op/s"], figures["deadline"]), (2.0, 2.0));
        assert!((figures["put p50 ms"] - 1.0).abs() < 0.01);
        assert!((119_000.0..240_000.0).contains(&figures["get max ms"]));
    }

    #[test]
    fn a_summary_has_all_latencies_and_always_the_failures() {
        let summary = |tally: &LoadResults| -> BTreeMap<String, f64> {
            tally.summary(Duration::from_secs(1)).into_iter().collect()
        };
        let mut tally = LoadResults::default();
        assert_eq!(summary(&tally)["failures"] as u64, 0);
        assert!(summary(&tally)["p99.9 ms"].is_nan());

        tally.record(true, Duration::from_millis(1));
        tally.record(false, Duration::from_millis(9));
        tally.record_failure("deadline".into());
        tally.record_failure("absent key".into());

        let figures = summary(&tally);
        assert_eq!(figures["failures"] as u64, 2);
        assert!((figures["p50 ms"] - 1.0).abs() < 0.01);
        assert!((figures["p99.9 ms"] - 9.0).abs() < 0.01);
    }

    #[tokio::test]
    async fn latency_counts_from_when_a_request_was_due() {
        let every = Duration::from_millis(10);
        let now = Instant::now();
        let first = now.checked_sub(Duration::from_millis(25)).unwrap();
        let mut slots = Slots { next: first, every };
        // Due 25, 15 and 5 ms ago.
        let late = [slots.next().await, slots.next().await, slots.next().await];
        assert_eq!(late, [first, first + every, first + every * 2]);
        // Waits for the next time.
        assert!(slots.next().await >= first + every * 3);
    }
}
