//! Cluster time: the time as replicated by the log.
//!
//! Leaders stamp entries, and the highest stamp so far is the time. It never decreases, does not
//! follow jumps of a wall clock, and does not advance without a leader. Sessions, idempotency keys
//! and the history age by it. Keys with a time to live have [a clock of their
//! own](super::deadlines).

use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The leader's clocks when it proposed an entry. Zero in entries without commands.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp {
    /// Cluster time.
    pub cluster_millis: u64,
    /// The wall clock, in milliseconds since 1970.
    pub wall_millis: u64,
    /// The reading of the expiry clock.
    pub expiry_millis: u64,
}

/// A moment of cluster time, in milliseconds since the cluster began.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClusterTime(u64);

impl ClusterTime {
    /// Returns the moment `millis` after the beginning.
    #[must_use]
    pub const fn at(millis: u64) -> Self {
        Self(millis)
    }

    /// Returns the milliseconds since the beginning.
    #[must_use]
    pub const fn millis(self) -> u64 {
        self.0
    }

    /// Advances to `stamp_millis`; an earlier stamp has no effect.
    pub fn advance(&mut self, stamp_millis: u64) {
        self.0 = self.0.max(stamp_millis);
    }

    /// Returns the time since `earlier`; zero when that is in the future.
    #[must_use]
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_time_never_decreases() {
        let mut clock = ClusterTime::default();
        for (stamp, expected) in [(5, 5), (3, 5), (0, 5), (9, 9)] {
            clock.advance(stamp);
            assert_eq!(clock.millis(), expected);
        }
        assert_eq!(clock.since(ClusterTime::at(4)), Duration::from_millis(5));
        assert_eq!(clock.since(ClusterTime::at(40)), Duration::ZERO);
    }
}
