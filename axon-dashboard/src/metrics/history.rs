//! The metrics of the last 24 hours.
//!
//! Seconds are merged into intervals: [`TIERS`] are coarser the further they reach back.
//!
//! * A percentile is that of at least [`REQUESTS_MIN`] requests, if there were as many in the last minute: the
//!   99th percentile of a few requests is the slowest of them.
//! * The file has a bounded size. It is replaced every few minutes and when the monitor stops; what a killed
//!   process had not written yet is missing. It is never synced, so that the nodes' logs do not wait for it.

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

/// The length of an interval in milliseconds, and their number: for 15 minutes, an hour and 24 hours.
const TIERS: [(u64, usize); 3] = [(1_000, 900), (10_000, 360), (60_000, 1_440)];

/// How far a range may reach beyond a tier, in milliseconds: it was chosen a moment before its request.
const SLACK: u64 = 10_000;

/// The metrics of the last 24 hours.
#[derive(Debug)]
pub(crate) struct MetricsHistory {
    /// The latencies of the last seconds, newest first.
    latest: VecDeque<(Latencies, Latencies)>,
    tiers: [Tier; TIERS.len()],
}

#[derive(Debug)]
struct Tier {
    interval_ms: u64,
    ticks_max: usize,
    ticks: VecDeque<Tick>,
    /// The parts of the interval that is not over yet.
    parts: Vec<Work>,
}

/// The content of the file: the ticks of each tier.
pub(crate) type Saved = [Vec<Tick>; TIERS.len()];

/// Replaces the file. May block.
pub(crate) fn save(path: &Path, saved: &Saved) -> io::Result<()> {
    let aside = path.with_added_extension("tmp");
    let mut file = BufWriter::new(File::create(&aside)?);
    serde_json::to_writer(&mut file, saved)?;
    file.flush()?;
    fs::rename(aside, path)
}

impl MetricsHistory {
    /// Continues the history in the file at `path`, unless that is missing or damaged.
    pub(crate) fn load(path: Option<&Path>) -> Self {
        let file = path.and_then(|path| File::open(path).ok()).map(BufReader::new);
        let saved: Option<Saved> = file.and_then(|file| serde_json::from_reader(file).ok());
        let mut saved = saved.into_iter().flatten();
        let tiers = TIERS.map(|(interval_ms, ticks_max)| {
            let ticks = saved.next().unwrap_or_default().into();
            Tier { interval_ms, ticks_max, ticks, parts: Vec::new() }
        });
        Self { latest: VecDeque::new(), tiers }
    }

    /// Adds a second; returns its tick with the percentiles.
    pub(crate) fn add(&mut self, mut work: Work) -> Tick {
        self.latest.push_front((work.reads.clone(), work.writes.clone()));
        self.latest.truncate(SECONDS_MAX);
        let reads = latest(self.latest.iter().map(|(reads, _)| reads));
        let writes = latest(self.latest.iter().map(|(_, writes)| writes));
        set_percentiles(&mut work.tick, &reads, &writes);
        let tick = work.tick.clone();
        add(&mut self.tiers, work);
        tick
    }

    /// Returns the intervals from `since` to `until`, as short as they are stored at `now`.
    pub(crate) fn page(&self, now: u64, since: u64, until: u64) -> MetricsPage {
        let reaches = |tier: &Tier| {
            now.saturating_sub(since) <= tier.interval_ms * tier.ticks_max as u64 + SLACK
        };
        let at = self.tiers.iter().position(reaches).unwrap_or(TIERS.len() - 1);
        let interval_ms = self.tiers[at].interval_ms;
        let within = since..=until.saturating_add(interval_ms);
        let ticks = self.ticks(at).filter(|tick| within.contains(&tick.t));
        MetricsPage { interval_ms, ticks: ticks.collect() }
    }

    /// Returns the intervals of a tier, with those that are not over yet.
    fn ticks(&self, at: usize) -> impl Iterator<Item = Tick> {
        self.tiers[at].ticks.iter().cloned().chain(self.not_over(at))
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
    pub(crate) fn saved(&self) -> Saved {
        std::array::from_fn(|at| self.ticks(at).collect())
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
        while tier.ticks.len() >= tier.ticks_max {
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
        for node in &tick.nodes {
            match merged.tick.nodes.iter_mut().find(|most| most.id == node.id) {
                Some(most) => *most = highest(most, node),
                None => merged.tick.nodes.push(node.clone()),
            }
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
        id: a.id.clone(),
        lag: a.lag.max(b.lag),
        cpu: most(a.cpu, b.cpu),
        rss: a.rss.max(b.rss),
        log_bytes: a.log_bytes.max(b.log_bytes),
        disk: a.disk.max(b.disk),
        sync_p99_ms: most(a.sync_p99_ms, b.sync_p99_ms),
        probe_rtt_ms: most(a.probe_rtt_ms, b.probe_rtt_ms),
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
