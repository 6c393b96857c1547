//! The running clock of expiry time, in which the deadlines of keys are measured.
//!
//! It advances with the monotonic clock, so a wall clock that jumps has no effect. A replica that
//! starts does not know the time until `replica/expiry.rs` has synchronized its clock.

use crate::runtime::{self, lock};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::time::Instant;

pub(crate) struct ExpiryClock {
    reference: Mutex<Reading>,
    is_synchronized: AtomicBool,
    has_backlog: AtomicBool,
}

/// What the clock showed at some moment.
struct Reading {
    millis: u64,
    at: Instant,
}

impl ExpiryClock {
    pub(crate) fn new() -> Self {
        let reference = Mutex::new(Reading { millis: 0, at: runtime::now() });
        Self {
            reference,
            is_synchronized: AtomicBool::new(false),
            has_backlog: AtomicBool::new(true),
        }
    }

    pub(crate) fn now_millis(&self) -> u64 {
        let reference = lock(&self.reference);
        reference.millis.saturating_add(reference.at.elapsed().as_millis() as u64)
    }

    /// Sets the clock so that it showed `millis` at the moment `at`.
    pub(crate) fn set(&self, millis: u64, at: Instant) {
        *lock(&self.reference) = Reading { millis, at };
        self.is_synchronized.store(true, Ordering::Release);
    }

    /// Sets the clock to `millis`, unless it is past that.
    pub(crate) fn advance_to(&self, millis: u64) {
        if millis > self.now_millis() {
            self.set(millis, runtime::now());
        }
    }

    /// Reports whether the clock was ever set.
    pub(crate) fn is_synchronized(&self) -> bool {
        self.is_synchronized.load(Ordering::Acquire)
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
