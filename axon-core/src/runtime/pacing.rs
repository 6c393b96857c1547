//! Paces background work, so that requests do not wait behind it.
//!
//! Low priority is not enough. A busy thread keeps its processor for milliseconds while other
//! threads become ready, and a put passes through several threads. A sync of the log also waits
//! behind everything that the disk was given before. So background work proceeds in short time
//! slices, and only as fast as it must, like the spread checkpoints of Postgres.

use super::{lock, now, try_sleep};
use std::cell::RefCell;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;

/// How long work runs between two pauses.
const SLICE_MAX: Duration = Duration::from_micros(200);
/// How long a pace lasts unless it is set again. Without requests, pauses gain nothing.
const SETTING_LIFETIME: Duration = Duration::from_millis(100);
/// The longest pause, however long a time slice took.
const PAUSE_MAX: Duration = Duration::from_millis(10);

/// How fast background work proceeds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pace {
    /// Requests arrive, and the work can wait: it runs an eighth of the time.
    Slow,
    /// It runs more than half of the time.
    Normal,
    /// Requests wait for the work, or soon will: it does not pause.
    Full,
}

impl Pace {
    /// Returns the bytes that may be written between two syncs.
    pub(crate) fn sync_bytes(self) -> u64 {
        match self {
            Self::Slow => 64 << 10,
            Self::Normal => 256 << 10,
            Self::Full => 2 << 20,
        }
    }

    /// Returns the pause after a time slice that took `worked`.
    fn pause(self, worked: Duration) -> Option<Duration> {
        match self {
            Self::Slow => Some(PAUSE_MAX.min(worked * 7)),
            Self::Normal => Some(SLICE_MAX / 2),
            Self::Full => None,
        }
    }
}

/// Controls the pace of some work from any thread. Starts at [`Pace::Normal`]. Clones share it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Pacer {
    /// The pace that was last set, and when.
    setting: Arc<Mutex<Option<(Pace, Instant)>>>,
}

/// The current time slice of paced work.
struct TimeSlice {
    pacer: Pacer,
    since: Instant,
}

thread_local! {
    static SLICE: RefCell<Option<TimeSlice>> = const { RefCell::new(None) };
}

impl Pacer {
    /// Returns a pacer that starts at `pace`.
    pub(crate) fn at(pace: Pace) -> Self {
        Self { setting: Arc::new(Mutex::new(Some((pace, now())))) }
    }

    /// Returns to [`Pace::Normal`] until the next [`set`](Self::set).
    pub(crate) fn reset(&self) {
        *lock(&self.setting) = None;
    }

    /// Sets the pace for a moment. Unless that is repeated, the work continues at full speed.
    pub(crate) fn set(&self, pace: Pace) {
        *lock(&self.setting) = Some((pace, now()));
    }

    fn get(&self) -> Pace {
        match *lock(&self.setting) {
            Some((_, since)) if since.elapsed() >= SETTING_LIFETIME => Pace::Full,
            Some((pace, _)) => pace,
            None => Pace::Normal,
        }
    }

    /// Runs `work` on this thread, which pauses in [`pause_if_paced`].
    pub(crate) fn run<T>(&self, work: impl FnOnce() -> T) -> T {
        /// Ends the pacing of this thread, even if `work` panics.
        struct Unpace;
        impl Drop for Unpace {
            fn drop(&mut self) {
                SLICE.set(None);
            }
        }

        SLICE.set(Some(TimeSlice { pacer: self.clone(), since: now() }));
        let _unpace = Unpace;
        work()
    }
}

/// Returns the pace of the work on this thread.
pub(crate) fn pace() -> Pace {
    SLICE.with_borrow(|slice| slice.as_ref().map_or(Pace::Normal, |slice| slice.pacer.get()))
}

/// Pauses paced work, such as a checkpoint, if it has run for a while and is in no hurry. Returns
/// whether it paused. Does nothing on a thread whose work is not paced.
pub fn pause_if_paced() -> bool {
    SLICE.with_borrow_mut(|slice| {
        let Some(TimeSlice { pacer, since }) = slice else { return false };
        let worked = since.elapsed();
        if worked < SLICE_MAX {
            return false;
        }

        let paused = match pacer.get().pause(worked) {
            Some(pause) => try_sleep(pause),
            None => false,
        };
        *since = now();
        paused
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Works for longer than a time slice, and calls [`pause_if_paced`].
    fn work_long() -> bool {
        std::thread::sleep(SLICE_MAX);
        pause_if_paced()
    }

    #[test]
    fn only_paced_work_that_has_time_pauses() {
        let pacer = Pacer::default();
        assert!(pacer.run(work_long));
        assert!(!work_long());
        pacer.set(Pace::Full);
        assert!(!pacer.run(work_long));
    }

    #[tokio::test(start_paused = true)]
    async fn work_speeds_up_when_nobody_sets_its_pace_any_more() {
        let pacer = Pacer::default();
        for set in [Pace::Slow, Pace::Normal, Pace::Full] {
            pacer.set(set);
            assert_eq!(pacer.run(pace), set);
            tokio::time::advance(SETTING_LIFETIME).await;
            assert_eq!(pacer.run(pace), Pace::Full);
        }
    }
}
