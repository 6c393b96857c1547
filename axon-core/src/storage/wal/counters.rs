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
}

struct SyncSample {
    ended: Instant,
    micros: u32,
}

impl Default for LogCounters {
    fn default() -> Self {
        let latest = VecDeque::with_capacity(Self::LATEST_MAX);
        Self { totals: LogMetrics::default(), latest }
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
        LogMetrics { sync_p99_micros: self.recent_p99_micros().into(), ..self.totals }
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
