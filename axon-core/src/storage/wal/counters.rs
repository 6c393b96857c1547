//! The metrics of a log.

use crate::runtime;
use crate::storage::LogMetrics;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

/// Counters since the log was opened, and the latency of recent syncs.
pub(super) struct LogCounters {
    totals: LogMetrics,
    /// The latest syncs, oldest first.
    latest: VecDeque<SyncSample>,
    /// The start of the running write or sync.
    pending_since: Option<Instant>,
}

struct SyncSample {
    ended: Instant,
    micros: u32,
}

impl Default for LogCounters {
    fn default() -> Self {
        let latest = VecDeque::with_capacity(Self::LATEST_MAX);
        Self { totals: LogMetrics::default(), latest, pending_since: None }
    }
}

impl LogCounters {
    const LATEST_MAX: usize = 512;
    /// Older syncs are ignored, so that a disk that has recovered is no longer reported as slow,
    /// even if few writes follow.
    const LATEST_AGE: Duration = Duration::from_secs(5);

    /// Counts a group that was written.
    pub(super) fn count_group(&mut self, entries: u64, bytes: u64) {
        self.totals.appended_entries += entries;
        self.totals.appended_bytes += bytes;
        if entries > 0 {
            self.totals.group_entries.record(entries);
        }
    }

    /// Records that a write or a sync starts.
    pub(super) fn begin_io(&mut self) {
        self.pending_since = Some(runtime::now());
    }

    /// Records that the write or sync has returned.
    pub(super) fn end_io(&mut self) {
        self.pending_since = None;
    }

    /// Counts a sync.
    pub(super) fn count_sync(&mut self, took: Duration) {
        let micros = u32::try_from(took.as_micros()).unwrap_or(u32::MAX);
        self.totals.syncs += 1;
        self.totals.sync_durations.record(u64::from(micros));

        if self.latest.len() == Self::LATEST_MAX {
            self.latest.pop_front();
        }
        self.latest.push_back(SyncSample { ended: runtime::now(), micros });
    }

    /// Returns the metrics, except `disk_bytes`.
    pub(super) fn metrics(&self) -> LogMetrics {
        let p99 = self.recent_p99_micros();

        // On a stalled disk no sync ends, so the percentile alone would look healthy.
        let pending_micros =
            self.pending_since.map_or(0, |since| since.elapsed().as_micros() as u64);
        let sync_p99_micros = u64::from(p99).max(pending_micros);
        LogMetrics { sync_p99_micros, pending_micros, ..self.totals }
    }

    /// Returns the shortest duration that 99 of 100 recent syncs did not exceed; 0 without any.
    fn recent_p99_micros(&self) -> u32 {
        let expired = self.latest.partition_point(|sync| sync.ended.elapsed() >= Self::LATEST_AGE);
        let mut recent: Vec<u32> = self.latest.range(expired..).map(|sync| sync.micros).collect();
        recent.sort_unstable();

        let rank = (recent.len() * 99).div_ceil(100).saturating_sub(1);
        recent.get(rank).copied().unwrap_or(0)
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
        counters.begin_io();
        tokio::time::advance(Duration::from_secs(2)).await;
        let metrics = counters.metrics();
        assert_eq!((metrics.sync_p99_micros, metrics.pending_micros), (2_000_000, 2_000_000));

        counters.end_io();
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
