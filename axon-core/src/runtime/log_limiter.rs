//! Limits the log lines that clients can cause.

use super::{lock, now};
use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// The largest burst of lines for one key. After it, one line a second is logged.
const BURST: u32 = 20;

/// A token bucket for each key, so that the noise of one key does not hide the others. Buckets are
/// never removed, so there must be few keys.
#[derive(Debug)]
pub struct LogRateLimiter<K>(Mutex<HashMap<K, TokenBucket>>);

#[derive(Debug)]
struct TokenBucket {
    tokens: u32,
    refilled: Instant,
    /// The lines that were omitted since the last one that was logged.
    omitted: u64,
}

impl TokenBucket {
    /// Adds a token for each whole second since the last refill.
    fn refill(&mut self, now: Instant) {
        let seconds = now.duration_since(self.refilled).as_secs();
        self.refilled += Duration::from_secs(seconds);
        self.tokens = self.tokens.saturating_add(seconds as u32).min(BURST);
    }
}

impl<K> Default for LogRateLimiter<K> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Eq + Hash> LogRateLimiter<K> {
    /// Decides whether a line for `key` is logged. If so, returns how many were omitted before it.
    pub fn allow(&self, key: K) -> Option<u64> {
        let mut buckets = lock(&self.0);
        let now = now();
        let bucket =
            buckets.entry(key).or_insert(TokenBucket { tokens: BURST, refilled: now, omitted: 0 });
        bucket.refill(now);

        if bucket.tokens == 0 {
            bucket.omitted += 1;
            return None;
        }
        bucket.tokens -= 1;
        Some(std::mem::take(&mut bucket.omitted))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_lines_of_each_key_are_limited_and_counted() {
        let limiter = LogRateLimiter::default();
        assert_eq!((0..BURST + 5).filter_map(|_| limiter.allow("noisy")).count(), BURST as usize);
        assert_eq!(limiter.allow("quiet"), Some(0));
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!((limiter.allow("noisy"), limiter.allow("noisy")), (Some(5), None));
    }
}
