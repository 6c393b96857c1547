//! A histogram with a bucket for each power of two.
//!
//! Finding a value's bucket takes one instruction, for any unit (microseconds, entries, bytes), and
//! a quantile is off by at most a factor of two. It has no lock of its own.

use std::sync::atomic::{AtomicU64, Ordering};

/// Counts of values by size, with their sum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Histogram {
    counts: [u64; Self::BUCKETS],
    sum: u64,
}

impl Default for Histogram {
    fn default() -> Self {
        Self { counts: [0; Self::BUCKETS], sum: 0 }
    }
}

impl Histogram {
    /// The number of buckets. Bucket `i` counts the values up to `1 << i` that no earlier bucket
    /// counts. The last bucket also counts all larger values.
    pub const BUCKETS: usize = 28;

    /// Counts `value`.
    pub fn record(&mut self, value: u64) {
        self.counts[bucket_of(value)] += 1;
        self.sum = self.sum.saturating_add(value);
    }

    /// Returns the number of values in each bucket.
    #[must_use]
    pub const fn counts(&self) -> &[u64; Self::BUCKETS] {
        &self.counts
    }

    /// Returns the upper bound of each bucket but the last, and the number of values up to it.
    pub fn cumulative_counts(&self) -> impl Iterator<Item = (u64, u64)> {
        let mut total = 0;
        self.counts[..Self::BUCKETS - 1].iter().enumerate().map(move |(exponent, count)| {
            total += count;
            (1 << exponent, total)
        })
    }

    /// Returns the sum of all values.
    #[must_use]
    pub const fn sum(&self) -> u64 {
        self.sum
    }

    /// Returns the number of values.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }
}

fn bucket_of(value: u64) -> usize {
    // The logarithm to base 2, rounded up.
    let bucket = u64::BITS - value.saturating_sub(1).leading_zeros();
    (bucket as usize).min(Histogram::BUCKETS - 1)
}

/// A [`Histogram`] in which many threads record at once.
#[derive(Debug, Default)]
pub(crate) struct SharedHistogram {
    counts: [AtomicU64; Histogram::BUCKETS],
    sum: AtomicU64,
}

impl SharedHistogram {
    pub(crate) fn record(&self, value: u64) {
        self.counts[bucket_of(value)].fetch_add(1, Ordering::Relaxed);
        self.sum.fetch_add(value, Ordering::Relaxed);
    }

    pub(crate) fn read(&self) -> Histogram {
        Histogram {
            counts: self.counts.each_ref().map(|count| count.load(Ordering::Relaxed)),
            sum: self.sum.load(Ordering::Relaxed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_a_value_in_the_smallest_bucket_that_fits() {
        let mut histogram = Histogram::default();
        for (value, bucket) in [
            (0, 0),
            (1, 0),
            (2, 1),
            (3, 2),
            (4, 2),
            (5, 3),
            (1 << 26, 26),
            (1 << 27, 27),
            (u64::MAX, 27),
        ] {
            let before = histogram.counts()[bucket];
            histogram.record(value);
            assert_eq!(histogram.counts()[bucket], before + 1, "{value}");
        }
        assert_eq!(histogram.count(), 9);
        assert_eq!(histogram.sum(), u64::MAX, "it does not wrap");
    }
}
