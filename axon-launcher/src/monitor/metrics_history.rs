//! The metrics of the last 24 hours.
//!
//! The stream has every second of the last 15 minutes. Here, seconds are merged into intervals: [`TIERS`] are
//! coarser the further they reach back.
//!
//! * A percentile is that of at least [`REQUESTS_MIN`] requests, if there were as many in the last minute: the
//!   99th percentile of a few requests is the slowest of them.
//! * The file has a bounded size. It is replaced every few minutes and when the launcher stops; what a killed
//!   launcher had not written yet is missing. It is never synced, so that the nodes' logs do not wait for it.

use super::metrics_collector::{Work, to_thousandths};
use crate::wire::{MetricsPage, NodeTick, Tick};
use axon_server::wire::counters::Latencies;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::path::Path;
use std::{fs, io};

/// Requests that a percentile covers, if there were as many within [`SECONDS_MAX`].
pub const REQUESTS_MIN: u64 = 1_000;

/// The seconds that the percentile of a second may cover.
const SECONDS_MAX: usize = 60;

/// The lengths of the intervals in milliseconds: for 1, 6 and 24 hours.
pub const TIERS: [u64; 3] = [10_000, 60_000, 240_000];

/// Intervals of each length.
const INTERVALS_MAX: usize = 360;

/// The metrics of the last 24 hours.
#[derive(Debug)]
pub struct MetricsHistory {
    /// The latencies of the last seconds, newest first.
    latest: VecDeque<(Latencies, Latencies)>,
    tiers: [Tier; TIERS.len()],
}

#[derive(Debug)]
struct Tier {
    interval_ms: u64,
    ticks: VecDeque<Tick>,
    /// The parts of the interval that is not over yet.
    parts: Vec<Work>,
}

/// The content of the file.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Saved {
    /// The seconds of the stream.
    pub seconds: Vec<Tick>,
    tiers: [Vec<Tick>; TIERS.len()],
}

impl Saved {
    /// Reads the file; empty when there is none, or it is damaged.
    pub fn load(path: &Path) -> Self {
        let bytes = fs::read(path).unwrap_or_default();
        serde_json::from_slice(&bytes).unwrap_or_default()
    }

    /// Replaces the file. May block.
    pub fn save(&self, path: &Path) -> io::Result<()> {
        let aside = path.with_added_extension("tmp");
        fs::write(&aside, serde_json::to_vec(self)?)?;
        fs::rename(aside, path)
    }
}

impl MetricsHistory {
    /// Continues an earlier history.
    pub fn new(saved: &mut Saved) -> Self {
        let mut tiers = TIERS.map(|interval_ms| Tier {
            interval_ms,
            ticks: VecDeque::new(),
            parts: Vec::new(),
        });
        for (tier, ticks) in tiers.iter_mut().zip(&mut saved.tiers) {
            tier.ticks = std::mem::take(ticks).into();
        }
        Self { latest: VecDeque::new(), tiers }
    }

    /// Adds a second; returns its tick with the percentiles.
    pub fn add(&mut self, mut work: Work) -> Tick {
        self.latest.push_front((work.reads.clone(), work.writes.clone()));
        self.latest.truncate(SECONDS_MAX);
        let reads = latest(self.latest.iter().map(|(reads, _)| reads));
        let writes = latest(self.latest.iter().map(|(_, writes)| writes));
        set_percentiles(&mut work.tick, &reads, &writes);
        let tick = work.tick.clone();
        add(&mut self.tiers, work);
        tick
    }

    /// Returns the intervals of a length that is in [`TIERS`], with those that are not over yet.
    pub fn page(&self, interval_ms: u64) -> MetricsPage {
        let at = self.tiers.iter().position(|tier| tier.interval_ms == interval_ms);
        let ticks = at
            .into_iter()
            .flat_map(|at| self.tiers[at].ticks.iter().cloned().chain(self.not_over(at)));
        MetricsPage { interval_ms, ticks: ticks.collect() }
    }

    /// The latest seconds have not reached the coarser levels yet: they are taken from the finer ones.
    fn not_over(&self, at: usize) -> Vec<Tick> {
        let (finer, tier) = (&self.tiers[..at], &self.tiers[at]);
        let latest = finer.iter().rev().filter(|finer| !finer.parts.is_empty());
        let latest = latest.map(|finer| merge(&finer.parts));
        let parts: Vec<Work> = tier.parts.iter().cloned().chain(latest).collect();
        let interval = |work: &Work| work.tick.t / tier.interval_ms;
        let intervals = parts.chunk_by(|a, b| interval(a) == interval(b));
        intervals.map(|parts| merge(parts).tick).collect()
    }

    /// Returns the content of the file.
    pub fn saved(&self, seconds: Vec<Tick>) -> Saved {
        let tiers = TIERS.map(|interval_ms| self.page(interval_ms).ticks);
        Saved { seconds, tiers }
    }
}

/// Adds up the latest seconds, as many as [`REQUESTS_MIN`] requests need.
fn latest<'a>(seconds: impl Iterator<Item = &'a Latencies>) -> Latencies {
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
    let of = |latencies: &Latencies, share| latencies.quantile(share).map(to_thousandths);
    tick.write_p50_ms = of(writes, 0.5);
    tick.write_p99_ms = of(writes, 0.99);
    tick.read_p99_ms = of(reads, 0.99);
}

/// Adds work to the finest level; each complete interval is a part of the next level.
fn add(tiers: &mut [Tier], work: Work) {
    let Some((tier, coarser)) = tiers.split_first_mut() else { return };
    let interval = |work: &Work| work.tick.t / tier.interval_ms;
    if tier.parts.first().is_some_and(|first| interval(first) != interval(&work)) {
        let merged = merge(&std::mem::take(&mut tier.parts));
        tier.ticks.push_back(merged.tick.clone());
        // One more is not over yet.
        if tier.ticks.len() >= INTERVALS_MAX {
            tier.ticks.pop_front();
        }
        add(coarser, merged);
    }
    tier.parts.push(work);
}

/// Merges consecutive parts: the averages of rates, and the highest values of each node.
fn merge(parts: &[Work]) -> Work {
    let mut merged = Work::default();
    for Work { tick, reads, writes } in parts {
        merged.reads.add(reads);
        merged.writes.add(writes);
        for (name, node) in &tick.nodes {
            let most = merged.tick.nodes.entry(name.clone()).or_default();
            *most = highest(most, node);
        }
    }
    let mean = |rate: fn(&Tick) -> Option<f64>| {
        let known: Vec<f64> = parts.iter().filter_map(|part| rate(&part.tick)).collect();
        (!known.is_empty()).then(|| to_thousandths(known.iter().sum::<f64>() / known.len() as f64))
    };
    let last = parts.last().map(|part| &part.tick);
    let tick = &mut merged.tick;
    tick.t = last.map_or(0, |last| last.t);
    tick.reads = mean(|tick| tick.reads);
    tick.writes = mean(|tick| tick.writes);
    tick.errors = mean(|tick| tick.errors);
    tick.commits = mean(|tick| tick.commits);
    set_percentiles(tick, &merged.reads, &merged.writes);
    // With few requests, the last part already has the percentiles of more than this interval.
    if let Some(last) = last {
        if merged.writes.count() < REQUESTS_MIN {
            (tick.write_p50_ms, tick.write_p99_ms) = (last.write_p50_ms, last.write_p99_ms);
        }
        if merged.reads.count() < REQUESTS_MIN {
            tick.read_p99_ms = last.read_p99_ms;
        }
    }
    merged
}

fn highest(a: &NodeTick, b: &NodeTick) -> NodeTick {
    let most = |a: Option<f64>, b: Option<f64>| match (a, b) {
        (Some(a), Some(b)) => Some(a.max(b)),
        (a, b) => a.or(b),
    };
    NodeTick {
        lag: a.lag.max(b.lag),
        cpu: most(a.cpu, b.cpu),
        rss: a.rss.max(b.rss),
        log_bytes: a.log_bytes.max(b.log_bytes),
        disk: a.disk.max(b.disk),
        sync_p99_ms: most(a.sync_p99_ms, b.sync_p99_ms),
        probe_rtt_ms: most(a.probe_rtt_ms, b.probe_rtt_ms),
    }
}

/// The committed entries per second between two ticks.
pub fn commit_rate(before: Option<(u64, u64)>, now: (u64, Option<u64>)) -> Option<f64> {
    let ((then, earlier), (t, committed)) = (before?, now);
    // The known commit index may decrease while the leader is unknown.
    let entries = committed?.checked_sub(earlier)?;
    let seconds = t.checked_sub(then).filter(|ms| *ms > 0)? as f64 / 1e3;
    Some(to_thousandths(entries as f64 / seconds))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use axon_server::wire::counters::UNBOUNDED;

    /// So many writes, all within 1 to 2.5 ms, or within 25 to 50 ms if they are `slow`.
    fn writes(count: u64, slow: bool) -> Latencies {
        let fast = u64::from(!slow) * count;
        Latencies(
            [(1_000, 0), (2_500, fast), (25_000, fast), (50_000, count), (UNBOUNDED, count)].into(),
        )
    }

    fn second(t: u64, count: u64, slow: bool) -> Work {
        let node = NodeTick { lag: Some(t / 1_000), cpu: Some(0.5), ..NodeTick::default() };
        let tick = Tick {
            t,
            writes: Some(count as f64),
            nodes: [("node1".to_owned(), node)].into(),
            ..Tick::default()
        };
        Work { tick, writes: writes(count, slow), ..Work::default() }
    }

    fn history() -> MetricsHistory {
        MetricsHistory::new(&mut Saved::default())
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
    fn seconds_are_merged_into_intervals_that_are_coarser_the_older_they_are() {
        let mut history = history();
        for t in 0..24 * 3_600 {
            history.add(second(t * 1_000, 1_000 + t % 2 * 10, false));
        }
        for (interval, hours) in TIERS.into_iter().zip([1, 6, 24]) {
            let MetricsPage { interval_ms, ticks } = history.page(interval);
            let seconds = hours * 3_600;
            assert_eq!(ticks.len() as u64 * interval_ms, seconds * 1_000, "{interval}");
            let first = &ticks[0];
            assert_eq!(first.writes, Some(1_005.0));
            assert_eq!(first.t, (24 * 3_600 - seconds) * 1_000 + interval - 1_000);
            assert_eq!(first.nodes["node1"].lag, Some(first.t / 1_000), "the highest");
        }
        assert!(history.page(5).ticks.is_empty());
    }

    #[test]
    fn a_saved_history_is_continued() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("metrics.json");
        let mut history = history();
        for t in 0..100 {
            history.add(second(t * 1_000, 5, false));
        }
        history.saved(vec![Tick::default()]).save(&path).unwrap();
        let mut saved = Saved::load(&path);
        assert_eq!(saved.seconds.len(), 1);
        let again = MetricsHistory::new(&mut saved);
        assert_eq!(again.page(TIERS[0]), history.page(TIERS[0]));
        fs::write(&path, "{").unwrap();
        assert!(Saved::load(&path).seconds.is_empty());
    }

    #[test]
    fn commits_are_unknown_when_the_index_decreases() {
        assert_eq!(commit_rate(Some((1_000, 10)), (3_000, Some(20))), Some(5.0));
        assert_eq!(commit_rate(Some((1_000, 30)), (3_000, Some(20))), None);
        assert_eq!(commit_rate(Some((1_000, 30)), (3_000, None)), None);
        assert_eq!(commit_rate(None, (3_000, Some(20))), None);
    }
}
