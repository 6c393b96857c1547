//! The metrics of the last 24 hours.
//!
//! Seconds are merged into intervals. The further one of the [`TIERS`] reaches back, the longer its
//! intervals are. [`Work`] has the metrics of one interval, together with the
//! latencies from which its percentiles are computed.
//!
//! * A percentile covers at least [`REQUESTS_MIN`] requests, if there were that many in the last
//!   minute. The 99th percentile of only a few requests would simply be the slowest one.
//! * The file has a bounded size. It is replaced every few minutes and when the monitor stops, so a
//!   killed process loses its last minutes. It is never synced, so that the nodes' logs do not wait
//!   for it.

use super::work::{Work, to_thousandths};
use crate::wire::{MetricsPage, NodeTick, Tick};
use axon_core::wire::counters::Latencies;
use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Write};
use std::path::Path;

/// Requests that a percentile covers, if there were as many within [`SECONDS_MAX`].
const REQUESTS_MIN: u64 = 1_000;

/// The seconds that the percentile of a second may cover.
const SECONDS_MAX: usize = 60;

/// The resolution and the capacity of a tier.
#[derive(Debug, Clone, Copy)]
struct TierSpec {
    interval_ms: u64,
    ticks_max: usize,
}

/// The tiers for 15 minutes, an hour and 24 hours.
const TIERS: [TierSpec; 3] = [
    TierSpec { interval_ms: 1_000, ticks_max: 900 },
    TierSpec { interval_ms: 10_000, ticks_max: 360 },
    TierSpec { interval_ms: 60_000, ticks_max: 1_440 },
];

/// How far a range may reach beyond a tier, in milliseconds. A client computes its range a moment
/// before its request arrives.
const SLACK: u64 = 10_000;

/// The metrics of the last 24 hours.
#[derive(Debug)]
pub(crate) struct MetricsHistory {
    /// The latencies of the last seconds, newest first.
    latest: VecDeque<Second>,
    /// The finest tier first.
    tiers: [Tier; TIERS.len()],
}

/// The latencies of one second.
#[derive(Debug)]
struct Second {
    reads: Latencies,
    writes: Latencies,
}

#[derive(Debug)]
struct Tier {
    interval_ms: u64,
    ticks_max: usize,
    /// The complete intervals, oldest first.
    ticks: VecDeque<Tick>,
    /// The parts of the current interval, which is incomplete.
    parts: Vec<Work>,
}

impl Tier {
    /// Returns the number of the interval that `work` belongs to.
    fn interval_of(&self, work: &Work) -> u64 {
        work.tick.t / self.interval_ms
    }
}

/// The content of the file: the ticks of each tier.
pub(crate) type Saved = [Vec<Tick>; TIERS.len()];

/// Replaces the file. May block.
pub(crate) fn save(path: &Path, saved: &Saved) -> io::Result<()> {
    let temporary = path.with_added_extension("tmp");
    let mut file = BufWriter::new(File::create(&temporary)?);
    serde_json::to_writer(&mut file, saved)?;
    file.flush()?;
    fs::rename(temporary, path)
}

impl MetricsHistory {
    /// Continues the history in the file at `path`, unless that is missing or damaged.
    pub(crate) fn load(path: Option<&Path>) -> Self {
        let file = path.and_then(|path| File::open(path).ok()).map(BufReader::new);
        let saved: Option<Saved> = file.and_then(|file| serde_json::from_reader(file).ok());

        let mut saved_tiers = saved.unwrap_or_default().into_iter();
        let tiers = TIERS.map(|TierSpec { interval_ms, ticks_max }| {
            let ticks = saved_tiers.next().unwrap_or_default().into();
            Tier { interval_ms, ticks_max, ticks, parts: Vec::new() }
        });
        Self { latest: VecDeque::new(), tiers }
    }

    /// Adds the work of a second, and returns its tick with the percentiles filled in.
    pub(crate) fn add(&mut self, mut work: Work) -> Tick {
        self.latest.push_front(Second { reads: work.reads.clone(), writes: work.writes.clone() });
        self.latest.truncate(SECONDS_MAX);

        // While no node responds, the latency is unknown. Earlier requests must not fill the gap.
        if work.tick.writes.is_some() {
            let reads = sum_latest(self.latest.iter().map(|second| &second.reads));
            let writes = sum_latest(self.latest.iter().map(|second| &second.writes));
            set_percentiles(&mut work.tick, &reads, &writes);
        }

        let tick = work.tick.clone();
        add_to_tiers(&mut self.tiers, work);
        tick
    }

    /// Returns the intervals from `since` to `until`, from the finest tier that reaches back so far
    /// at `now`.
    pub(crate) fn page(&self, now: u64, since: u64, until: u64) -> MetricsPage {
        let age = now.saturating_sub(since);
        let reaches_back = |tier: &Tier| age <= tier.interval_ms * tier.ticks_max as u64 + SLACK;
        let index = self.tiers.iter().position(reaches_back).unwrap_or(TIERS.len() - 1);

        // The time of a tick is the end of its interval, so the last one may lie after `until`.
        let interval_ms = self.tiers[index].interval_ms;
        let within = since..=until.saturating_add(interval_ms);
        let ticks = self.ticks(index).filter(|tick| within.contains(&tick.t));
        MetricsPage { interval_ms, ticks: ticks.collect() }
    }

    /// Returns all intervals of the tier `index`, including the incomplete ones.
    fn ticks(&self, index: usize) -> impl Iterator<Item = Tick> {
        self.tiers[index].ticks.iter().cloned().chain(self.incomplete_ticks(index))
    }

    /// Returns the intervals of the tier `index` that it has not completed yet.
    fn incomplete_ticks(&self, index: usize) -> Vec<Tick> {
        let tier = &self.tiers[index];
        let mut parts = tier.parts.clone();

        // The latest seconds have not reached this tier yet. They are still in the finer tiers, the
        // newest in the finest.
        for finer in self.tiers[..index].iter().rev() {
            if !finer.parts.is_empty() {
                parts.push(merge(&finer.parts));
            }
        }

        let intervals = parts.chunk_by(|a, b| tier.interval_of(a) == tier.interval_of(b));
        intervals.map(|parts| merge(parts).tick).collect()
    }

    /// Returns the content of the file.
    pub(crate) fn saved(&self) -> Saved {
        std::array::from_fn(|index| self.ticks(index).collect())
    }
}

/// Adds up `seconds` until the sum has [`REQUESTS_MIN`] requests.
fn sum_latest<'a>(seconds: impl Iterator<Item = &'a Latencies>) -> Latencies {
    let mut sum = Latencies::default();
    for second in seconds {
        sum.add(second);
        if sum.count() >= REQUESTS_MIN {
            break;
        }
    }
    sum
}

fn set_percentiles(tick: &mut Tick, reads: &Latencies, writes: &Latencies) {
    let quantile = |latencies: &Latencies, share| latencies.quantile(share).map(to_thousandths);
    tick.write_p50_ms = quantile(writes, 0.5);
    tick.write_p99_ms = quantile(writes, 0.99);
    tick.read_p99_ms = quantile(reads, 0.99);
}

/// Adds `work` to the first of `tiers`. An interval that this completes becomes a part of the next
/// tier.
fn add_to_tiers(tiers: &mut [Tier], work: Work) {
    let Some((tier, coarser)) = tiers.split_first_mut() else { return };

    let current = tier.parts.first().map(|part| tier.interval_of(part));
    if current.is_some_and(|current| current != tier.interval_of(&work)) {
        let complete = merge(&std::mem::take(&mut tier.parts));
        tier.ticks.push_back(complete.tick.clone());

        // The incomplete interval counts towards the capacity, too.
        while tier.ticks.len() >= tier.ticks_max {
            tier.ticks.pop_front();
        }
        add_to_tiers(coarser, complete);
    }

    tier.parts.push(work);
}

/// Merges consecutive parts: the averages of the rates, and the highest values of each node.
fn merge(parts: &[Work]) -> Work {
    let mut merged = Work::default();
    for Work { tick, reads, writes, write_times } in parts {
        merged.reads.add(reads);
        merged.writes.add(writes);
        merged.write_times.merge(*write_times);
        for node in &tick.nodes {
            match merged.tick.nodes.iter_mut().find(|known| known.id == node.id) {
                Some(known) => *known = highest(known, node),
                None => merged.tick.nodes.push(node.clone()),
            }
        }
    }

    merged.set_write_averages();
    let tick = &mut merged.tick;
    tick.reads = mean(parts, |tick| tick.reads);
    tick.writes = mean(parts, |tick| tick.writes);
    tick.errors = mean(parts, |tick| tick.errors);
    tick.commits = mean(parts, |tick| tick.commits);
    set_percentiles(tick, &merged.reads, &merged.writes);

    let Some(Work { tick: last, .. }) = parts.last() else { return merged };
    tick.t = last.t;

    // With few requests, the 99th percentile of this interval would just be its slowest request.
    // Use those of the last part instead, which reach back further (`sum_latest`).
    if merged.writes.count() < REQUESTS_MIN {
        tick.write_p50_ms = last.write_p50_ms;
        tick.write_p99_ms = last.write_p99_ms;
    }
    if merged.reads.count() < REQUESTS_MIN {
        tick.read_p99_ms = last.read_p99_ms;
    }
    merged
}

/// Returns the average `rate` of the parts in which it is known.
fn mean(parts: &[Work], rate: fn(&Tick) -> Option<f64>) -> Option<f64> {
    let known: Vec<f64> = parts.iter().filter_map(|part| rate(&part.tick)).collect();
    if known.is_empty() {
        return None;
    }
    Some(to_thousandths(known.iter().sum::<f64>() / known.len() as f64))
}

/// Returns the higher one of each value.
fn highest(a: &NodeTick, b: &NodeTick) -> NodeTick {
    let max = |a: Option<f64>, b: Option<f64>| match (a, b) {
        (Some(a), Some(b)) => Some(a.max(b)),
        (a, b) => a.or(b),
    };

    NodeTick {
        id: a.id.clone(),
        lag: a.lag.max(b.lag),
        cpu: max(a.cpu, b.cpu),
        rss: a.rss.max(b.rss),
        log_bytes: a.log_bytes.max(b.log_bytes),
        disk: a.disk.max(b.disk),
        sync_p99_ms: max(a.sync_p99_ms, b.sync_p99_ms),
        probe_rtt_ms: max(a.probe_rtt_ms, b.probe_rtt_ms),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use axon_core::wire::counters::UNBOUNDED;

    /// So many writes, all within 1 to 2.5 ms, or within 25 to 50 ms if they are `slow`.
    fn writes(count: u64, slow: bool) -> Latencies {
        let fast = u64::from(!slow) * count;
        Latencies(
            [(1_000, 0), (2_500, fast), (25_000, fast), (50_000, count), (UNBOUNDED, count)].into(),
        )
    }

    fn second(t: u64, count: u64, slow: bool) -> Work {
        let node = NodeTick { lag: Some(t / 1_000), cpu: Some(0.5), ..NodeTick::default() };
        let tick = Tick { t, writes: Some(count as f64), nodes: vec![node], ..Tick::default() };
        Work { tick, writes: writes(count, slow), ..Work::default() }
    }

    fn history() -> MetricsHistory {
        MetricsHistory::load(None)
    }

    #[test]
    fn a_percentile_covers_a_thousand_requests_or_a_minute() {
        let mut history = history();
        history.add(second(0, 600, true));
        // Half of the latest 1,200 requests were slow.
        let p99 = |tick: Tick| tick.write_p99_ms.unwrap();
        assert!(p99(history.add(second(1_000, 600, false))) > 25.0);
        assert!(p99(history.add(second(2_000, 600, false))) < 2.5);
        assert!(p99(history.add(second(3_000, 0, false))) < 2.5, "the last known ones");
        for t in 4..=63 {
            history.add(second(t * 1_000, 0, false));
        }
        assert_eq!(history.add(second(64_000, 0, false)).write_p99_ms, None);
    }

    #[test]
    fn the_latency_is_unknown_while_no_node_responds() {
        let mut history = history();
        history.add(second(0, 600, false));
        assert_eq!(history.add(Work::default()).write_p99_ms, None);
    }

    #[test]
    fn seconds_are_merged_into_intervals_that_are_coarser_the_older_they_are() {
        let mut history = history();
        for t in 0..24 * 3_600 {
            history.add(second(t * 1_000, 1_000 + t % 2 * 10, false));
        }

        let now = 24 * 3_600_000;
        for (interval, minutes) in [(10_000, 20), (10_000, 60), (60_000, 6 * 60), (60_000, 24 * 60)]
        {
            let since = now - minutes * 60_000;
            let MetricsPage { interval_ms, ticks } = history.page(now, since, now);
            assert_eq!((interval_ms, ticks.len() as u64), (interval, minutes * 60_000 / interval));
            let first = &ticks[0];
            assert_eq!((first.writes, first.t), (Some(1_005.0), since + interval - 1_000));
            assert_eq!(first.nodes[0].lag, Some(first.t / 1_000), "the highest");
        }

        assert_eq!(history.page(now, now - 900_000, now).ticks.len(), 900);
        assert_eq!(
            history.page(now, 3_600_000, 3_900_000).ticks.len(),
            6,
            "five minutes of the night"
        );
    }

    #[test]
    fn a_saved_history_is_continued() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("metrics.json");
        let mut history = history();
        for t in 0..100 {
            history.add(second(t * 1_000, 5, false));
        }
        save(&path, &history.saved()).unwrap();
        assert_eq!(MetricsHistory::load(Some(&path)).saved(), history.saved());
        fs::write(&path, "{").unwrap();
        assert_eq!(MetricsHistory::load(Some(&path)).saved(), Saved::default());
    }
}
