//! Limits the log lines that clients can cause.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::hash::Hash;
use std::time::Duration;
use tokio::time::Instant;

/// The lines of one key at once. After them, there is one a second.
const BURST: u32 = 20;

/// A token bucket for each key, so that the noise of one key does not hide the others. There must be few keys.
#[derive(Debug)]
pub(crate) struct Throttle<K>(Mutex<HashMap<K, Bucket>>);

#[derive(Debug)]
struct Bucket {
    left: u32,
    refilled: Instant,
    omitted: u64,
}

impl<K> Default for Throttle<K> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Eq + Hash> Throttle<K> {
    /// Returns the number of lines of `key` that were omitted before this one; `None` if it is omitted as well.
    pub(crate) fn admit(&self, key: K) -> Option<u64> {
        let (mut buckets, now) = (self.0.lock(), Instant::now());
        let bucket =
            buckets.entry(key).or_insert(Bucket { left: BURST, refilled: now, omitted: 0 });
        let seconds = now.duration_since(bucket.refilled).as_secs();
        bucket.refilled += Duration::from_secs(seconds);
        bucket.left = bucket.left.saturating_add(seconds as u32).min(BURST);
        if bucket.left == 0 {
            bucket.omitted += 1;
            return None;
        }
        bucket.left -= 1;
        Some(std::mem::take(&mut bucket.omitted))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_lines_of_each_key_are_limited_and_counted() {
        let throttle = Throttle::default();
        assert_eq!((0..BURST + 5).filter_map(|_| throttle.admit("noisy")).count(), BURST as usize);
        assert_eq!(throttle.admit("quiet"), Some(0));
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!((throttle.admit("noisy"), throttle.admit("noisy")), (Some(5), None));
    }
}
