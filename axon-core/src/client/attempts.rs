//! When the attempts of a call may start, and what the call reports when they have ended.

use super::http::TransferActivity;
use crate::error::{Error, ErrorOutcome, Rejection};
use crate::runtime;
use std::time::Duration;
use tokio::time::Instant;

/// How often a call checks whether its transfer still counts as activity.
const ACTIVITY_INTERVAL: Duration = Duration::from_millis(250);

/// What a request does if it is sent twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Idempotence {
    /// Nothing that matters, such as a read.
    None,
    /// It is applied once: a write in a session, or with an idempotency key.
    Once,
    /// It is applied twice. So it is sent again only after an attempt that is known to have failed.
    Each,
}

/// The time limits of a call.
pub(super) struct Schedule {
    pub(super) limit: Duration,
    pub(super) deadline: Instant,
    /// No attempt starts from this time on. The deadline would probably cut it off, and leave its
    /// outcome unknown.
    last_start: Instant,
}

impl Schedule {
    pub(super) fn new(begun: Instant, limit: Duration) -> Self {
        let limit = limit.min(runtime::TIMEOUT_MAX);
        let deadline = begun + limit;
        Self { limit, deadline, last_start: deadline - limit / 8 }
    }

    pub(super) fn may_start_at(&self, time: Instant) -> bool {
        time < self.last_start
    }

    /// Returns how long a node may take for an attempt that starts `now`. The node gives up before
    /// the client does, because it can tell why, and whether a write was applied.
    pub(super) fn attempt_timeout(&self, now: Instant) -> Duration {
        (self.deadline - now).mul_f32(0.9)
    }

    /// Returns when to check again if the call has transferred data within the last `hedge_delay`.
    /// Returns `None` if it is silent, or has reached its deadline.
    pub(super) fn postpone_hedge(
        &self,
        activity: &TransferActivity,
        hedge_delay: Duration,
        now: Instant,
    ) -> Option<Instant> {
        let silent_at = activity.last()? + hedge_delay;
        let due = silent_at.min(self.deadline);
        if now < due { Some(due.min(now + ACTIVITY_INTERVAL)) } else { None }
    }

    pub(super) fn timeout_error(&self) -> Error {
        Error::timeout(self.limit, ErrorOutcome::NotApplied)
    }
}

/// The end of a call.
pub(super) struct Retried<T> {
    pub(super) result: Result<T, Error>,
    /// Whether another attempt than the one with this result may have been applied.
    pub(super) was_repeated: bool,
}

/// The failed attempts of a call.
#[derive(Default)]
pub(super) struct FailedAttempts {
    /// The error to report if no later attempt succeeds.
    pub(super) error: Option<Error>,
    /// The number of failures that made the client avoid a node.
    pub(super) count: u32,
    /// Whether any of the attempts may have been applied.
    pub(super) may_have_applied: bool,
}

impl FailedAttempts {
    /// Ends the call with `result`, while `unanswered` attempts are still on their way.
    pub(super) fn finish<T>(
        self,
        result: Result<T, Error>,
        effect: Idempotence,
        unanswered: usize,
    ) -> Retried<T> {
        let was_repeated = self.may_have_applied || unanswered > 0;
        let result = match result {
            Err(error) if was_repeated && effect != Idempotence::None => Err(error.after_attempt()),
            result => result,
        };
        Retried { result, was_repeated }
    }
}

/// Reports whether the cause of `error` usually lasts longer than a call should wait.
pub(super) fn outlasts_a_call(error: &Error) -> bool {
    matches!(
        error,
        Error::NoQuorum { .. }
            | Error::DiskFull
            | Error::Rejected(Rejection::Migrating)
            | Error::UpgradeNeeded { .. }
            | Error::OtherCluster { .. }
    )
}

/// Returns the error to report: the latest answer of a node of this cluster, or else the first
/// answer of another cluster, or else the first failure to reach a node.
pub(super) fn more_informative(earlier: Option<Error>, later: Error) -> Error {
    let Some(earlier) = earlier else { return later };

    let keeps_earlier = match later {
        Error::Unreachable { .. } => true,
        Error::OtherCluster { .. } => !matches!(earlier, Error::Unreachable { .. }),
        _ => false,
    };
    if keeps_earlier { earlier } else { later }
}
