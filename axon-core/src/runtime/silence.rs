//! Tells a silent process from a slow one, for followers and for clients.
//!
//! A process is silent if it leaves a probe unanswered for much longer than any recent round trip.
//! A probe needs no disk and no quorum, so it measures only the network and the scheduler.
//!
//! * A false alarm corrects itself: the late answer is a round trip too, and raises the limit.
//! * Only the time in which this process runs counts. After a pause of its own, the answer may
//!   already be in its socket.

use super::{lock, now};
use std::pin::{Pin, pin};
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// The shortest silence. A CPU quota stops a healthy process for up to 100 ms at a time.
pub(crate) const SILENCE_MIN: Duration = Duration::from_millis(125);
/// How many times the longest recent round trip is added to that.
const MARGIN: u32 = 3;
/// The time after which a long round trip counts half.
const HALF_LIFE: Duration = Duration::from_mins(1);
/// The steps in which a wait is counted. A pause of this process counts as one step.
const STEP: Duration = Duration::from_millis(20);
/// How much longer than the longest recent round trip an answer may take before it is late.
const LATE_AFTER: Duration = Duration::from_millis(5);

/// Knows how long other processes have lately taken to answer.
#[derive(Debug)]
pub(crate) struct SilenceDetector {
    silence_min: Duration,
    longest: Mutex<Option<RoundTrip>>,
}

#[derive(Debug, Clone, Copy)]
struct RoundTrip {
    took: Duration,
    ended: Instant,
}

impl SilenceDetector {
    pub(crate) const fn new(silence_min: Duration) -> Self {
        Self { silence_min, longest: Mutex::new(None) }
    }

    /// Records that an answer has just arrived after `took`.
    pub(crate) fn record(&self, took: Duration) {
        if took > self.longest_round_trip() {
            *lock(&self.longest) = Some(RoundTrip { took, ended: now() });
        }
    }

    fn longest_round_trip(&self) -> Duration {
        let Some(RoundTrip { took, ended }) = *lock(&self.longest) else { return Duration::ZERO };
        let half_lives = ended.elapsed().div_duration_f64(HALF_LIFE);
        took.mul_f64(0.5_f64.powf(half_lives))
    }

    /// Returns how long a probe must be unanswered.
    pub(crate) fn limit(&self) -> Duration {
        self.silence_min + MARGIN * self.longest_round_trip()
    }

    /// Waits for the `answer` to a probe, and reports whether the limit has passed without it.
    /// Calls `on_late` much earlier, so that others can begin their own probes.
    pub(crate) async fn is_silent(&self, answer: impl Future, on_late: impl FnOnce()) -> bool {
        let mut answer = pin!(answer);
        let late_after = LATE_AFTER + self.longest_round_trip();
        if completes_within(late_after, answer.as_mut()).await {
            return false;
        }

        on_late();
        !completes_within(self.limit().saturating_sub(late_after), answer).await
    }
}

/// Reports whether `future` completes before this process has run for `time`.
async fn completes_within(time: Duration, mut future: Pin<&mut impl Future>) -> bool {
    let mut left = time;
    while !left.is_zero() {
        let begun = now();
        if timeout(left.min(STEP), future.as_mut()).await.is_ok() {
            return true;
        }
        left = left.saturating_sub(begun.elapsed().min(STEP));
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::pending;
    use tokio::time::{advance, sleep};

    #[tokio::test(start_paused = true)]
    async fn a_long_round_trip_raises_the_limit_for_a_while() {
        let detector = SilenceDetector::new(SILENCE_MIN);
        let slow = Duration::from_millis(200);
        assert!(detector.is_silent(sleep(slow), || ()).await);

        detector.record(slow);
        detector.record(Duration::from_millis(1));
        assert!(!detector.is_silent(sleep(3 * slow), || ()).await);

        advance(10 * HALF_LIFE).await;
        assert!(detector.is_silent(sleep(slow), || ()).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_of_this_process_is_no_silence() {
        let detector = SilenceDetector::new(SILENCE_MIN);
        let pause = Duration::from_secs(10);
        let begun = now();

        let silence = detector.is_silent(pending::<()>(), || ());
        let (is_silent, ()) = tokio::join!(biased; silence, advance(pause));
        assert!(is_silent);
        assert!(begun.elapsed() + STEP >= pause + SILENCE_MIN);
    }
}
