//! Refuses a request that a browser has sent again by itself.
//!
//! If a connection breaks before the response, a browser repeats the request, whatever its method,
//! and does not tell the page. That would rotate a token twice, or report "not found" for what the
//! first request has removed. So the dashboard gives each write a random `X-Axon-Attempt`.

use crate::wire::problem::{Code, Problem};
use axum::http::{HeaderMap, HeaderName};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};

const ATTEMPT: HeaderName = HeaderName::from_static("x-axon-attempt");
/// A browser repeats a request immediately, so few others come in between.
const REMEMBERED_MAX: usize = 1024;

/// The latest attempts that have arrived.
#[derive(Debug, Default)]
pub struct Attempts {
    hasher: RandomState,
    latest: Mutex<VecDeque<u64>>,
}

impl Attempts {
    /// Remembers the attempt that `headers` name, if any.
    ///
    /// # Errors
    /// If it has arrived before. Its outcome is then unknown.
    pub fn admit(&self, headers: &HeaderMap) -> Result<(), Problem> {
        let Some(attempt) = headers.get(ATTEMPT) else { return Ok(()) };
        let attempt = self.hasher.hash_one(attempt);

        let mut latest = self.latest.lock();
        if latest.contains(&attempt) {
            let text = "the connection broke before the response arrived";
            return Err(Problem::new(Code::Timeout, text).outcome_unknown());
        }

        if latest.len() == REMEMBERED_MAX {
            latest.pop_front();
        }
        latest.push_back(attempt);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_recent_attempt_is_refused() {
        let attempts = Attempts::default();
        let admits =
            |n: usize| attempts.admit(&HeaderMap::from_iter([(ATTEMPT, n.into())])).is_ok();

        assert!((0..REMEMBERED_MAX).all(admits));
        assert!(!admits(0));
        assert!(admits(REMEMBERED_MAX));
        assert!(admits(0), "it was forgotten");
        assert!((0..2).all(|_| attempts.admit(&HeaderMap::new()).is_ok()));
    }
}
