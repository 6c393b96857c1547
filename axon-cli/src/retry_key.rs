//! The idempotency keys that `axon` makes up. The cluster stores them only for minutes, so each
//! one says when it was made.

use crate::failure::{FailureCode, Result};
use axon_core::limits::{RETRY_KEY_LIFETIME, RETRY_KEY_PREFIX};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// How long after its first use a key may be used again. The rest of its lifetime is for the retry.
pub const REUSE_WITHIN: Duration = Duration::from_secs(RETRY_KEY_LIFETIME.as_secs() / 2);

pub fn generate() -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    format!("{RETRY_KEY_PREFIX}{}-{:032x}", now.as_secs(), rand::random::<u128>())
}

/// Fails if `key` is one of those keys, and the cluster may have forgotten it.
pub fn check_reusable(key: &str) -> Result {
    let is_too_old = |made: SystemTime| made.elapsed().is_ok_and(|age| age > REUSE_WITHIN);
    if !made_at(key).is_some_and(is_too_old) {
        return Ok(());
    }

    Err(FailureCode::Unknown
        .because("it is too late to retry: the cluster may no longer know of the first attempt")
        .hint("run `axon history KEY` to see whether the write was applied"))
}

fn made_at(key: &str) -> Option<SystemTime> {
    let (seconds, _random) = key.strip_prefix(RETRY_KEY_PREFIX)?.split_once('-')?;
    UNIX_EPOCH.checked_add(Duration::from_secs(seconds.parse().ok()?))
}
