//! The requests of a node in a few numbers. The dashboard charts them.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// The response to `GET /v1/counters`: the requests for keys since the node's start, over all APIs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Counters {
    /// Reads with a status below 500.
    pub reads: Latencies,
    /// Acknowledged writes.
    pub writes: Latencies,
    /// Requests that failed with a 5xx status.
    pub errors: Latencies,
    /// Size of the log on disk.
    pub log_bytes: u64,
    /// Where writes have spent their time.
    pub write_times: WriteTimes,
}

/// The total time that writes have spent in each group of phases.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct WriteTimes {
    /// The number of writes, including failed ones.
    pub writes: u64,
    /// Waiting behind other writes.
    pub queue_micros: u64,
    /// Waiting for the leader's disk, or for disk space.
    pub disk_micros: u64,
    /// Waiting for a leader, the network or the followers.
    pub quorum_micros: u64,
    /// Waiting to be applied.
    pub apply_micros: u64,
}

impl WriteTimes {
    /// Returns what a node has counted since the reading `before`.
    #[must_use]
    pub fn since(self, before: Self) -> Self {
        Self {
            writes: self.writes.saturating_sub(before.writes),
            queue_micros: self.queue_micros.saturating_sub(before.queue_micros),
            disk_micros: self.disk_micros.saturating_sub(before.disk_micros),
            quorum_micros: self.quorum_micros.saturating_sub(before.quorum_micros),
            apply_micros: self.apply_micros.saturating_sub(before.apply_micros),
        }
    }

    /// Adds the writes of `other`.
    pub fn merge(&mut self, other: Self) {
        self.writes += other.writes;
        self.queue_micros += other.queue_micros;
        self.disk_micros += other.disk_micros;
        self.quorum_micros += other.quorum_micros;
        self.apply_micros += other.apply_micros;
    }
}

/// A cumulative histogram: the number of requests up to each bound, in microseconds. The last bound
/// is 2^64 - 1.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(value_type = BTreeMap<String, u64>)]
pub struct Latencies(pub BTreeMap<u64, u64>);

/// The bound of the last bucket.
pub const UNBOUNDED: u64 = u64::MAX;

impl Latencies {
    /// Converts the `counts` of a histogram whose bucket `i` ends at `1 << i` microseconds, except
    /// for the last one.
    #[must_use]
    pub fn of_micros(counts: &[u64]) -> Self {
        let mut latencies = BTreeMap::new();
        let mut total = 0;

        for (bucket, count) in counts.iter().enumerate() {
            total += count;
            let is_last = bucket + 1 == counts.len();
            let bound = if is_last { UNBOUNDED } else { 1 << bucket };
            latencies.insert(bound, total);
        }
        Self(latencies)
    }

    /// Returns the number of requests.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.0.get(&UNBOUNDED).copied().unwrap_or_default()
    }

    /// Returns the requests since `before`, or all if the node was restarted in between.
    #[must_use]
    pub fn since(&self, before: &Self) -> Self {
        let earlier = |bound: &u64| before.0.get(bound).copied().unwrap_or_default();

        let has_restarted = self.0.iter().any(|(bound, count)| *count < earlier(bound));
        if has_restarted {
            return self.clone();
        }
        Self(self.0.iter().map(|(bound, count)| (*bound, count - earlier(bound))).collect())
    }

    /// Adds the requests of another node.
    pub fn add(&mut self, other: &Self) {
        for (bound, count) in &other.0 {
            *self.0.entry(*bound).or_default() += count;
        }
    }

    /// Returns the quantile `share` in milliseconds, interpolated within its bucket. In the last
    /// bucket, which has no upper bound, it is the lower bound.
    #[must_use]
    pub fn quantile(&self, share: f64) -> Option<f64> {
        let total = self.count();
        if total == 0 {
            return None;
        }
        let rank = share * total as f64;

        // Find the first bucket whose cumulative count reaches the rank.
        let mut lower_bound = 0;
        let mut count_below = 0;
        for (&upper_bound, &count) in &self.0 {
            if count as f64 >= rank {
                if upper_bound == UNBOUNDED {
                    break;
                }

                // With a rank of 0 the bucket may be empty, so avoid a division by zero.
                let count_inside = (count - count_below).max(1);
                let fraction = (rank - count_below as f64) / count_inside as f64;
                let micros = lower_bound as f64 + fraction * (upper_bound - lower_bound) as f64;
                return Some(micros / 1e3);
            }
            lower_bound = upper_bound;
            count_below = count;
        }
        Some(lower_bound as f64 / 1e3)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quantile_beyond_the_last_bound_is_that_bound() {
        let times = Latencies(BTreeMap::from([(1_000, 1), (5_000_000, 2), (UNBOUNDED, 100)]));
        assert_eq!(times.quantile(0.99), Some(5_000.0));
        assert_eq!(times.quantile(0.01), Some(1.0));
        assert_eq!(Latencies::default().quantile(0.5), None);
    }
}
