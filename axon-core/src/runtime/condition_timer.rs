//! Debounces a condition: tells one that lasts from one that passes.

use std::time::Duration;
use tokio::time::Instant;

/// Since when a condition holds.
#[derive(Default)]
pub(crate) struct ConditionTimer(Option<Instant>);

impl ConditionTimer {
    /// Records whether the condition `holds` now. If it does, returns for how long it has.
    pub(crate) fn record(&mut self, holds: bool) -> Option<Duration> {
        if !holds {
            self.0 = None;
            return None;
        }
        Some(self.0.get_or_insert_with(super::now).elapsed())
    }

    /// Records whether the condition `holds` now, and reports whether it has for `time`.
    pub(crate) fn record_and_check(&mut self, holds: bool, time: Duration) -> bool {
        self.record(holds).is_some_and(|lasted| lasted >= time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_interruption_restarts_the_time() {
        let mut lasting = ConditionTimer::default();
        let mut results = Vec::new();

        for holds in [true, true, false, true, true, true] {
            results.push(lasting.record_and_check(holds, Duration::from_secs(2)));
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        assert_eq!(results, [false, false, false, false, false, true]);
    }
}
