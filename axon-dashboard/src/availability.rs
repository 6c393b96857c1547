//! The periods in which the cluster is known to have taken writes. Pure.
//!
//! Each monitor records what it sees, and merges what the others have seen. That answers two
//! questions which no single monitor can:
//!
//! * Was there an outage, or was only this node cut off?
//! * Was there an outage while no monitor ran?

use serde::{Deserialize, Serialize};
use std::ops::Range;

/// A shorter gap is an election, or the time between two polls. Times are in milliseconds.
pub(crate) const GAP_MIN: u64 = 3_000;
/// The number of periods that are kept.
const PERIODS_MAX: usize = 16;

/// The latest periods, oldest first, in milliseconds since 1970.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Availability(Vec<Range<u64>>);

impl Availability {
    /// Records that the cluster takes writes `now`.
    pub(crate) fn record(&mut self, now: u64) {
        self.merge(Self(std::iter::once(now..now).collect()));
    }

    /// Adds what another monitor knows.
    pub(crate) fn merge(&mut self, other: Self) {
        // The other list comes from the network, so its length is not trusted.
        let mut all = std::mem::take(&mut self.0);
        all.extend(other.0.into_iter().take(PERIODS_MAX));
        all.sort_by_key(|period| period.start);

        // Periods that overlap, or that only a short gap separates, become one.
        for period in all {
            match self.0.last_mut() {
                Some(last) if period.start.saturating_sub(last.end) < GAP_MIN => {
                    last.end = last.end.max(period.end);
                }
                _ => self.0.push(period),
            }
        }

        let excess = self.0.len().saturating_sub(PERIODS_MAX);
        self.0.drain(..excess);
    }

    /// Returns the times between the periods, oldest first.
    pub(crate) fn gaps(&self) -> impl Iterator<Item = Range<u64>> {
        self.0.windows(2).map(|pair| pair[0].end..pair[1].start)
    }

    /// Returns `time` without the periods that contain its start and its end: the span from the
    /// first to the last moment at which no writes are known. If a period of at least `pause_max`
    /// lies in between, it separates two outages, and only the later one is returned: whoever saw
    /// that period has recorded the earlier one. `None` if nothing remains.
    pub(crate) fn uncovered(&self, time: Range<u64>, pause_max: u64) -> Option<Range<u64>> {
        let period_at = |moment: u64| {
            self.0.iter().find(|period| (period.start..=period.end).contains(&moment))
        };

        let start = period_at(time.start).map_or(time.start, |period| period.end);
        let end = period_at(time.end).map_or(time.end, |period| period.start);

        let divides = |period: &&Range<u64>| {
            (start..end).contains(&period.end) && period.end - period.start >= pause_max
        };
        let start = self.0.iter().rfind(divides).map_or(start, |period| period.end);
        (start < end).then_some(start..end)
    }
}
