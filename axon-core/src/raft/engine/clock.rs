//! The running clock of cluster time on a replica.

use crate::runtime::{self, lock};
use std::sync::Mutex;
use tokio::time::Instant;

/// Cluster time: the last applied stamp plus the monotonic time since.
pub(crate) struct ClusterClock(Mutex<(u64, Instant)>);

impl ClusterClock {
    pub(crate) fn new(millis: u64) -> Self {
        Self(Mutex::new((millis, runtime::now())))
    }

    /// Advances the clock to the stamp of an applied entry.
    pub(crate) fn advance(&self, millis: u64) {
        let mut clock = lock(&self.0);
        if millis > clock.0 {
            *clock = (millis, runtime::now());
        }
    }

    /// Returns the stamp for a command that is proposed now.
    pub(crate) fn now_millis(&self) -> u64 {
        let (millis, at) = *lock(&self.0);
        millis + at.elapsed().as_millis() as u64
    }
}
