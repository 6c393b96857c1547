//! The running clock of cluster time on a replica.

use crate::runtime::{self, lock};
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// Cluster time: the last applied stamp of another replica, plus the monotonic time since.
pub(crate) struct ClusterClock {
    reference: Mutex<Reference>,
    /// The time that a test has skipped, until the lessor takes it.
    skipped: Mutex<Duration>,
}

/// The moment from which the clock runs.
struct Reference {
    millis: u64,
    at: Instant,
    /// The highest stamp that this replica has applied or made.
    latest_stamp: u64,
}

impl Reference {
    fn new(millis: u64) -> Self {
        Self { millis, at: runtime::now(), latest_stamp: millis }
    }

    fn now_millis(&self) -> u64 {
        self.millis + self.at.elapsed().as_millis() as u64
    }
}

impl ClusterClock {
    pub(crate) fn new(millis: u64) -> Self {
        Self { reference: Mutex::new(Reference::new(millis)), skipped: Mutex::default() }
    }

    /// Sets the clock to the stamp of an applied entry. Ignores this replica's own stamps, which
    /// would set the clock back by the time that the commit took.
    pub(crate) fn advance(&self, millis: u64) {
        let mut reference = lock(&self.reference);
        if millis > reference.latest_stamp {
            *reference = Reference::new(millis);
        }
    }

    /// Returns the current time.
    pub(crate) fn now_millis(&self) -> u64 {
        lock(&self.reference).now_millis()
    }

    /// Returns the stamp for a command that is proposed now.
    pub(crate) fn stamp(&self) -> u64 {
        let mut reference = lock(&self.reference);
        reference.latest_stamp = reference.now_millis();
        reference.latest_stamp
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
