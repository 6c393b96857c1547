//! Round trips to peers, and the deadlines that follow from them.
//!
//! Each deadline between replicas is a constant for a fast network plus a multiple of the measured
//! round trip. So a fast network fails over quickly, and a slow one keeps its leader. No timeout
//! affects safety.
//!
//! Pings measure the round trip, so it includes the time for which a throttled process does not
//! run.

use crate::config::{Config, ELECTION_TIMEOUT_MIN_DEFAULT};
use crate::runtime;
use crate::runtime::silence::SILENCE_MIN;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Semaphore;

/// The number of pings that an estimate is based on: those of four seconds.
const SAMPLES: usize = 16;
/// The number of round trips that a request may take. A follower's read takes up to five: one to
/// the leader, and two each for the leader's current round and its next one, since a heartbeat
/// waits for the reply to the previous one.
pub(super) const REQUEST_ROUND_TRIPS: u32 = 6;
/// Below this round trip, requests do not [`Overlap`].
const OVERLAP_FROM: Duration = Duration::from_millis(8);
/// An overlapping request starts after the round trip divided by this.
const OVERLAP_DIVISOR: u32 = 8;
/// The most overlapping requests of one kind.
const OVERLAPPING_MAX: usize = 64;

/// The latest round trips to one peer.
#[derive(Debug, Default)]
pub(super) struct RoundTrips(VecDeque<Duration>);

impl RoundTrips {
    pub(super) fn record(&mut self, round_trip: Duration) {
        if self.0.len() == SAMPLES {
            self.0.pop_front();
        }
        self.0.push_back(round_trip);
    }

    /// Returns the upper quartile, which follows a slower network within a second and ignores a
    /// short stall.
    pub(super) fn estimate(&self) -> Option<Duration> {
        let mut sorted: Vec<Duration> = self.0.iter().copied().collect();
        sorted.sort_unstable();
        sorted.get(sorted.len() * 3 / 4).copied()
    }

    pub(super) fn shortest(&self) -> Option<Duration> {
        self.0.iter().copied().min()
    }
}

/// The timeouts of one replica.
#[derive(Debug)]
pub(crate) struct Timing {
    election_timeout: Range<Duration>,
    round_trip_micros: AtomicU64,
}

impl Timing {
    pub(super) fn new(config: &Config) -> Self {
        let election_timeout = config.election_timeout_min..config.election_timeout_max;
        Self { election_timeout, round_trip_micros: AtomicU64::new(0) }
    }

    /// Returns the shortest silence after which a leader is replaced. Whoever lengthens the election
    /// timeout expects long pauses, and wants no election in them.
    pub(super) fn silence_min(&self) -> Duration {
        SILENCE_MIN + self.election_timeout.start.saturating_sub(ELECTION_TIMEOUT_MIN_DEFAULT)
    }

    /// Returns the round trip to the most distant voter that is alive.
    pub(crate) fn round_trip(&self) -> Duration {
        Duration::from_micros(self.round_trip_micros.load(Ordering::Relaxed))
    }

    pub(super) fn set_round_trip(&self, round_trip: Duration) {
        self.round_trip_micros.store(round_trip.as_micros() as u64, Ordering::Relaxed);
    }

    /// Returns how long a request to the voters may take, if it may take `base` on a fast network.
    pub(crate) fn deadline(&self, base: Duration) -> Duration {
        base + REQUEST_ROUND_TRIPS * self.round_trip()
    }

    /// Returns the range of the randomized election timeout, which depends on the round trip.
    pub(crate) fn election_timeout(&self) -> Range<Duration> {
        let Range { start, end } = self.election_timeout;
        let round_trip = self.round_trip();

        // A heartbeat waits for the reply to the previous one, so a distant leader is heard less
        // often. And candidates that start within one round trip split the vote. Both get a margin.
        let delay = 3 * round_trip;
        let spread = 2 * round_trip;
        start + delay..end + delay + spread
    }

    /// Returns how long a replica refuses to vote after it has heard from its leader (Raft thesis,
    /// section 4.2.3). This is less than the election timeout, so the first candidate finds voters.
    pub(crate) fn leader_stickiness(&self) -> Duration {
        self.election_timeout().start * 2 / 3
    }

    /// Returns how long a heartbeat may take on a fast network. If it is lost, the next one must
    /// still arrive before the election timeout.
    pub(super) fn heartbeat_deadline(&self) -> Duration {
        self.election_timeout.start / 2
    }
}

/// Pipelines batched requests on a slow network.
///
/// On a fast network a batch waits for the previous one and grows meanwhile, which saves work. On a
/// slow network that wait would take most of a round trip.
#[derive(Clone)]
pub(crate) struct Overlap(Arc<Semaphore>);

impl Overlap {
    pub(crate) fn new() -> Self {
        Self(Arc::new(Semaphore::new(OVERLAPPING_MAX)))
    }

    /// Runs `request`, and returns when the next one should start. If `request` has not ended by
    /// then, it continues in a task.
    pub(crate) async fn run(
        &self,
        timing: &Timing,
        request: impl Future<Output = ()> + Send + 'static,
    ) {
        let round_trip = timing.round_trip();
        if round_trip < OVERLAP_FROM {
            return request.await;
        }

        let Ok(permit) = self.0.clone().try_acquire_owned() else { return request.await };
        let task = runtime::spawn(async move {
            request.await;
            drop(permit);
        });
        let _ = tokio::time::timeout(round_trip / OVERLAP_DIVISOR, task).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_estimate_ignores_a_short_stall_and_follows_a_slower_network() {
        let mut round_trips = RoundTrips::default();
        assert_eq!(round_trips.estimate(), None);
        let mut after = |count, millis| {
            (0..count).for_each(|_| round_trips.record(Duration::from_millis(millis)));
            round_trips.estimate().map(|estimate| estimate.as_millis())
        };
        assert_eq!(after(1, 2), Some(2));
        assert_eq!(after(SAMPLES, 1), Some(1));
        assert_eq!(after(3, 400), Some(1));
        assert_eq!(after(1, 400), Some(400));
        assert_eq!(after(SAMPLES, 1), Some(1));
    }
}
