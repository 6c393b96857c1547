//! The metrics of a log.

use crate::runtime;
use crate::storage::LogMetrics;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

/// Counters since the log was opened, and the latency of recent syncs.
pub(super) struct LogCounters {
    totals: LogMetrics,
    /// The latest syncs, oldest first: the end and duration (in microseconds) of each.
    latest: VecDeque<(Instant, u32)>,
    /// The start of the running write or sync.
    pending: Option<Instant>,
}

impl Default for LogCounters {
    fn default() -> Self {
        let latest = VecDeque::with_capacity(Self::LATEST_MAX);
        Self { totals: LogMetrics::default(), latest, pending: None }
    }
}

impl LogCounters {
    const LATEST_MAX: usize = 512;
    /// Older syncs do not count, so that a disk that has recovered is not reported as slow, even with few
    /// writes.
    const LATEST_AGE: Duration = Duration::from_secs(5);

    /// Counts a group.
    pub(super) fn count(&mut self, entries: u64, bytes: u64) {
        self.totals.appended_entries += entries;
        self.totals.appended_bytes += bytes;
        if entries > 0 {
            self.totals.group_entries.record(entries);
        }
    }

    /// Records that a write or a sync starts or ends.
    pub(super) fn set_pending(&mut self, pending: bool) {
        self.pending = pending.then(runtime::now);
    }

    /// Counts a sync.
    pub(super) fn count_sync(&mut self, took: Duration) {
        let micros = u32::try_from(took.as_micros()).unwrap_or(u32::MAX);
        self.totals.syncs += 1;
        self.totals.sync_durations.record(u64::from(micros));
        if self.latest.len() == Self::LATEST_MAX {
            self.latest.pop_front();
        }
        self.latest.push_back((runtime::now(), micros));
    }

    /// Returns the metrics, except `disk_bytes`.
    pub(super) fn metrics(&self) -> LogMetrics {
        let old = self.latest.partition_point(|(at, _)| at.elapsed() >= Self::LATEST_AGE);
        let mut latest: Vec<u32> = self.latest.range(old..).map(|(_, micros)| *micros).collect();
        latest.sort_unstable();
        // The smallest value that 99 of 100 syncs do not exceed.
        let rank = (latest.len() * 99).div_ceil(100).saturating_sub(1);
        let p99 = latest.get(rank).copied().unwrap_or(0);
        // All other writes wait for the running one. If the disk is stalled, no sync ends and could be counted.
        let pending_micros = self.pending.map_or(0, |since| since.elapsed().as_micros() as u64);
        let sync_p99_micros = u64::from(p99).max(pending_micros);
        LogMetrics { sync_p99_micros, pending_micros, ..self.totals }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_sync_expires_without_further_syncs() {
        let mut counters = LogCounters::default();
        counters.count_sync(Duration::from_secs(2));
        tokio::time::advance(Duration::from_secs(3)).await;
        counters.count_sync(Duration::from_micros(9));
        assert_eq!(counters.metrics().sync_p99_micros, 2_000_000);
        tokio::time::advance(Duration::from_secs(2)).await;
        assert_eq!(counters.metrics().sync_p99_micros, 9);
        tokio::time::advance(Duration::from_secs(3)).await;
        assert_eq!(counters.metrics().sync_p99_micros, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_running_sync_counts_before_it_returns() {
        let mut counters = LogCounters::default();
        counters.count_sync(Duration::from_micros(9));
        counters.set_pending(true);
        tokio::time::advance(Duration::from_secs(2)).await;
        let metrics = counters.metrics();
        assert_eq!((metrics.sync_p99_micros, metrics.pending_micros), (2_000_000, 2_000_000));
        counters.set_pending(false);
        let metrics = counters.metrics();
        assert_eq!((metrics.sync_p99_micros, metrics.pending_micros), (9, 0));
    }

    #[test]
    fn the_99th_percentile_covers_the_latest_syncs() {
        let mut counters = LogCounters::default();
        assert_eq!(counters.metrics().sync_p99_micros, 0);
        for micros in 1..=100 {
            counters.count_sync(Duration::from_micros(micros));
        }
        assert_eq!(counters.metrics().sync_p99_micros, 99);
        for _ in 0..512 {
            counters.count_sync(Duration::from_micros(7));
        }
        let metrics = counters.metrics();
        assert_eq!(metrics.sync_p99_micros, 7);
        assert_eq!(metrics.syncs, 612);
        assert_eq!(metrics.sync_durations.count(), 612);
        assert_eq!(metrics.sync_durations.sum(), 5050 + 512 * 7);
    }
}
