//! Waits for a condition, with a deadline.

use std::time::Duration;
use tokio::time::Instant;

/// How long a test waits for a condition. This allows for a busy machine, so a test that waits
/// longer is stuck.
pub const DEADLINE: Duration = Duration::from_mins(1);

/// Returns the pause before the next poll. It grows, because polls take CPU from what they wait
/// for.
fn pause(waited: Duration) -> Duration {
    (waited / 10).clamp(Duration::from_millis(10), Duration::from_millis(50))
}

/// Polls `probe` until it returns a value. Uses tokio's clock, so it also works in paused time.
///
/// # Panics
/// After [`DEADLINE`].
pub async fn until<T>(what: &str, mut probe: impl AsyncFnMut() -> Option<T>) -> T {
    let found = try_until(what, DEADLINE, async || Ok(probe().await)).await;
    found.unwrap_or_else(|error| panic!("{error}"))
}

/// Like [`until`], for callers that report errors. An error of `probe` means "not yet".
///
/// # Errors
/// After `limit`, with the last error of `probe`.
pub async fn try_until<T>(
    what: &str,
    limit: Duration,
    mut probe: impl AsyncFnMut() -> Result<Option<T>, String>,
) -> Result<T, String> {
    let begun = Instant::now();
    let mut reason = String::new();
    while begun.elapsed() < limit {
        match probe().await {
            Ok(Some(value)) => return Ok(value),
            Ok(None) => {}
            Err(error) => reason = format!(": {error}"),
        }
        tokio::time::sleep(pause(begun.elapsed())).await;
    }
    Err(format!("not within {limit:?}: {what}{reason}"))
}

/// Like [`until`], but blocks the thread.
///
/// # Panics
/// After `limit`, even if `probe` returns a value then.
#[track_caller]
pub fn within<T>(limit: Duration, what: &str, mut probe: impl FnMut() -> Option<T>) -> T {
    let begun = std::time::Instant::now();
    loop {
        let found = probe();
        assert!(begun.elapsed() < limit, "not within {limit:?}: {what}");
        if let Some(value) = found {
            return value;
        }
        std::thread::sleep(pause(begun.elapsed()));
    }
}
