//! The three clocks with which a leader stamps each entry.

use super::engine::clock::ClusterClock;
use super::peers::Peers;
use crate::deadlines::CLUSTER_NEW_FOR;
use crate::machine::clock::Stamp;
use crate::runtime::{self, lock};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;

/// How far the wall clock in a timestamp may differ from the median of the members' clocks.
const CLOCK_DEVIATION_MILLIS_MAX: u64 = 1_000;

/// The clocks of a replica.
pub(crate) struct Clocks {
    /// Cluster time, which ages sessions and the history.
    pub(crate) cluster: Arc<ClusterClock>,
    pub(crate) expiry: ExpiryClock,
    peers: Arc<Peers>,
}

impl Clocks {
    pub(super) fn new(cluster: Arc<ClusterClock>, peers: Arc<Peers>) -> Self {
        Self { cluster, expiry: ExpiryClock::default(), peers }
    }

    /// Returns the stamp for an entry that is proposed now.
    pub(super) fn stamp(&self) -> Stamp {
        Stamp {
            cluster_millis: self.cluster.stamp(),
            wall_millis: self.wall_millis(),
            expiry_millis: self.expiry.now_millis(),
        }
    }

    /// Returns this replica's wall clock, or the median of all members' clocks if that differs by
    /// more than a second. The times of revisions rarely decrease, so a single clock in the future
    /// could otherwise hold them there.
    pub(crate) fn wall_millis(&self) -> u64 {
        let own = runtime::wall_clock_millis();
        let mut clocks = self.peers.wall_clocks_millis();
        clocks.push(own);
        clocks.sort_unstable();

        let median = clocks[(clocks.len() - 1) / 2];
        if own.abs_diff(median) > CLOCK_DEVIATION_MILLIS_MAX { median } else { own }
    }

    /// Reports whether the cluster has only just been created, so that it cannot be in a deploy.
    pub(crate) fn is_cluster_new(&self) -> bool {
        Duration::from_millis(self.cluster.now_millis()) < CLUSTER_NEW_FOR
    }
}

/// The clock by which keys with a time to live expire.
///
/// It advances with the monotonic clock, so a wall clock that jumps has no effect. A replica that
/// starts does not know the time until it has synchronized this clock with its cluster.
#[derive(Default)]
pub(crate) struct ExpiryClock {
    /// `None` until the clock is synchronized.
    reference: Mutex<Option<Reading>>,
}

/// What the clock showed at some moment.
#[derive(Clone, Copy)]
struct Reading {
    millis: u64,
    at: Instant,
}

impl ExpiryClock {
    /// Returns the time; 0 until the clock is synchronized.
    pub(crate) fn now_millis(&self) -> u64 {
        let Some(Reading { millis, at }) = *lock(&self.reference) else { return 0 };
        millis.saturating_add(at.elapsed().as_millis() as u64)
    }

    /// Sets the clock so that it showed `millis` at the moment `at`.
    pub(crate) fn set(&self, millis: u64, at: Instant) {
        *lock(&self.reference) = Some(Reading { millis, at });
    }

    /// Sets the clock to `millis`, unless it is past that.
    pub(crate) fn advance_to(&self, millis: u64) {
        if millis > self.now_millis() {
            self.set(millis, runtime::now());
        }
    }

    /// Reports whether the clock was ever set.
    pub(crate) fn is_synchronized(&self) -> bool {
        lock(&self.reference).is_some()
    }
}
