//! Tells a condition that lasts from one that passes.

use crate::runtime;
use std::time::Duration;
use tokio::time::Instant;

/// Since when a condition holds.
#[derive(Default)]
pub(super) struct Lasting(Option<Instant>);

impl Lasting {
    /// Records whether the condition `holds` now, and reports whether it has for `time`.
    pub(super) fn has_lasted(&mut self, holds: bool, time: Duration) -> bool {
        if !holds {
            self.0 = None;
            return false;
        }
        self.0.get_or_insert_with(runtime::now).elapsed() >= time
    }
}
