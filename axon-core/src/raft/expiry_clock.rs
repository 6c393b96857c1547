//! The clock by which keys with a time to live expire.
//!
//! It advances with the monotonic clock, so a wall clock that jumps has no effect. A replica that
//! starts does not know the time until `expiry.rs` has synchronized its clock.

use crate::runtime::{self, lock};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::time::Instant;

pub(crate) struct ExpiryClock {
    /// `None` until the clock is synchronized.
    reference: Mutex<Option<Reading>>,
    has_backlog: AtomicBool,
}

/// What the clock showed at some moment.
#[derive(Clone, Copy)]
struct Reading {
    millis: u64,
    at: Instant,
}

impl ExpiryClock {
    pub(crate) fn new() -> Self {
        Self { reference: Mutex::new(None), has_backlog: AtomicBool::new(true) }
    }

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

    /// Reports whether keys may have expired during an outage, and are not deleted yet. A leader
    /// serves no reads or writes meanwhile.
    pub(crate) fn has_backlog(&self) -> bool {
        self.has_backlog.load(Ordering::Acquire)
    }

    pub(crate) fn set_backlog(&self, has_backlog: bool) {
        self.has_backlog.store(has_backlog, Ordering::Release);
    }
}
