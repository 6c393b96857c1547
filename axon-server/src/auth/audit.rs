//! The audit log: sign-ins, refusals and administrative actions, under the tracing target `axon_audit`.
//!
//! With `--log-format json` each entry is a line of JSON. An entry has the user, the client's address and the
//! action, never a secret, a key or a value. Refusals, which anybody can cause, are limited to
//! [`REFUSALS_MAX`] and one more a second; the next entry counts the omitted ones.

use crate::auth::caller::Caller;
use axon_core::runtime;
use std::sync::{LazyLock, Mutex};
use std::time::Duration;
use tokio::time::Instant;

/// The target of all entries.
pub(crate) const TARGET: &str = "axon_audit";

const REFUSALS_MAX: u32 = 20;

/// Records that `caller` has done something administrative, or signed in.
pub(crate) fn record(caller: &Caller, action: &str, object: &str) {
    let (user, address) = (caller.name(), caller.address());
    tracing::info!(target: TARGET, user, %address, action, object, "done");
}

/// Records that something was refused to `caller`.
pub(crate) fn refused(caller: &Caller, reason: &str) {
    static LIMIT: LazyLock<Mutex<Limit>> = LazyLock::new(|| Mutex::new(Limit::new(runtime::now())));
    let Some(omitted) = runtime::lock(&LIMIT).admit(runtime::now()) else { return };
    let (user, address) = (caller.name(), caller.address());
    tracing::warn!(target: TARGET, user, %address, reason, omitted, "refused");
}

/// Limits the number of entries.
struct Limit {
    left: u32,
    refilled: Instant,
    omitted: u64,
}

impl Limit {
    fn new(now: Instant) -> Self {
        Self { left: REFUSALS_MAX, refilled: now, omitted: 0 }
    }

    /// Returns the number of entries omitted before this one; `None` if it is omitted as well.
    fn admit(&mut self, now: Instant) -> Option<u64> {
        let seconds = now.duration_since(self.refilled).as_secs();
        self.refilled += Duration::from_secs(seconds);
        self.left = self.left.saturating_add(seconds as u32).min(REFUSALS_MAX);
        if self.left == 0 {
            self.omitted += 1;
            return None;
        }
        self.left -= 1;
        Some(std::mem::take(&mut self.omitted))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn refusals_are_limited_and_counted() {
        let begun = runtime::now();
        let mut limit = Limit::new(begun);
        let admitted = (0..100).filter(|_| limit.admit(begun).is_some()).count();
        assert_eq!(admitted, REFUSALS_MAX as usize);
        assert_eq!(limit.admit(begun + Duration::from_millis(1500)), Some(80));
        assert_eq!(limit.admit(begun + Duration::from_millis(1900)), None);
        assert_eq!(limit.admit(begun + Duration::from_secs(2)), Some(1));
    }
}
