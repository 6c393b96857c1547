//! The running clock of cluster time on a replica.

use crate::runtime::{self, lock};
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// Cluster time: the last applied stamp plus the monotonic time since.
pub(crate) struct ClusterClock {
    stamp: Mutex<(u64, Instant)>,
    /// The time that a test has skipped, until the lessor takes it.
    skipped: Mutex<Duration>,
}

impl ClusterClock {
    pub(crate) fn new(millis: u64) -> Self {
        Self { stamp: Mutex::new((millis, runtime::now())), skipped: Mutex::default() }
    }

    /// Advances the clock to the stamp of an applied entry.
    pub(crate) fn advance(&self, millis: u64) {
        let mut clock = lock(&self.stamp);
        if millis > clock.0 {
            *clock = (millis, runtime::now());
        }
    }

    /// Returns the stamp for a command that is proposed now.
    pub(crate) fn now_millis(&self) -> u64 {
        let (millis, at) = *lock(&self.stamp);
        millis + at.elapsed().as_millis() as u64
    }

    /// Lets this clock and the clock of leases jump ahead.
    #[cfg(feature = "testing")]
    pub(crate) fn skip(&self, time: Duration) {
        self.advance(self.now_millis() + time.as_millis() as u64);
        *lock(&self.skipped) += time;
    }

    /// Returns the time that was skipped since the last call.
    pub(crate) fn take_skipped(&self) -> Duration {
        std::mem::take(&mut lock(&self.skipped))
    }
}
