//! Trace ids that callers give to requests.
//!
//! A write carries the trace id of its [`Trace::scope`] from a follower to the leader, and both
//! replicas log its result with that id. A request without one costs only a lookup in task-local
//! storage.
//!
//! The trace id belongs to the task of the call. It does not reach tasks that this task spawns.

use std::fmt;
use std::future::Future;
use std::sync::Arc;

tokio::task_local! {
    static CURRENT: Trace;
}

/// A trace id: 1 to 64 printable characters without spaces, so that it is safe in any log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Trace(Arc<str>);

impl Trace {
    /// The longest trace id in bytes.
    pub const BYTES_MAX: usize = 64;

    /// Creates a trace id; `None` if `name` is invalid.
    #[must_use]
    pub fn new(name: &str) -> Option<Self> {
        let has_valid_length = (1..=Self::BYTES_MAX).contains(&name.len());
        if !has_valid_length || !name.bytes().all(|byte| byte.is_ascii_graphic()) {
            return None;
        }
        Some(Self(name.into()))
    }

    /// Returns the trace id as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Runs `future`. Its writes carry this trace id.
    ///
    /// As cancel safe as `future`.
    pub fn scope<F: Future>(self, future: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, future)
    }

    /// Returns the trace id of the current task, if any.
    #[must_use]
    pub fn current() -> Option<Self> {
        CURRENT.try_with(Self::clone).ok()
    }
}

impl fmt::Display for Trace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn rejects_ids_that_could_break_a_log() {
        for bad in ["", "two words", "line\nbreak", "caf\u{e9}", &"x".repeat(65)] {
            assert_eq!(Trace::new(bad), None, "{bad:?}");
        }
        assert_eq!(Trace::new("a-1:/b").unwrap().as_str(), "a-1:/b");
    }

    #[tokio::test]
    async fn is_current_only_inside_its_scope() {
        assert_eq!(Trace::current(), None);
        let trace = Trace::new("a").unwrap();
        assert_eq!(trace.clone().scope(async { Trace::current() }).await, Some(trace));
        assert_eq!(Trace::current(), None);
    }
}
