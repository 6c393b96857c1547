//! A fair asynchronous mutex for each key.

use super::lock;
use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, Mutex};
use tokio::sync::OwnedMutexGuard;

/// Lets tasks with the same key proceed one at a time, in order of arrival. A key uses memory only
/// while a task holds its lock or waits for it.
///
/// To serve clients round-robin, have each task hold the lock of its client while it waits for a
/// shared resource. Each client then has at most one task in the queue of that resource.
#[derive(Debug)]
pub struct KeyedMutex<K> {
    queues: Arc<Mutex<HashMap<K, WaitQueue>>>,
}

#[derive(Debug, Default)]
struct WaitQueue {
    /// Tokio's mutex is fair, so its waiters are the queue.
    mutex: Arc<tokio::sync::Mutex<()>>,
    /// The number of tasks that hold the lock or wait for it.
    len: usize,
    releases: u64,
}

impl<K> Default for KeyedMutex<K> {
    fn default() -> Self {
        Self { queues: Arc::default() }
    }
}

impl<K: Clone + Eq + Hash> KeyedMutex<K> {
    /// Locks `key` until the guard is dropped. Cancel safe.
    pub async fn lock(&self, key: K) -> KeyedGuard<K> {
        let mutex = {
            let mut queues = lock(&self.queues);
            let queue = queues.entry(key.clone()).or_default();
            queue.len += 1;
            queue.mutex.clone()
        };

        // The guard exists before the wait, so that a cancelled wait leaves the queue, too.
        let mut guard = KeyedGuard { queues: self.queues.clone(), key, held: None };
        guard.held = Some(mutex.lock_owned().await);
        guard
    }

    /// Returns how many tasks hold the lock of `key` or wait for it.
    pub(crate) fn queue_len(&self, key: &K) -> usize {
        lock(&self.queues).get(key).map_or(0, |queue| queue.len)
    }

    /// Returns how often the lock of `key` was released since its queue was last empty.
    pub(crate) fn releases(&self, key: &K) -> u64 {
        lock(&self.queues).get(key).map_or(0, |queue| queue.releases)
    }
}

/// Holds the lock of one key of a [`KeyedMutex`].
#[derive(Debug)]
pub struct KeyedGuard<K: Eq + Hash> {
    queues: Arc<Mutex<HashMap<K, WaitQueue>>>,
    key: K,
    /// `None` while [`KeyedMutex::lock`] waits.
    held: Option<OwnedMutexGuard<()>>,
}

impl<K: Eq + Hash> Drop for KeyedGuard<K> {
    fn drop(&mut self) {
        let mut queues = lock(&self.queues);
        let queue = queues.get_mut(&self.key).expect("a queue outlives its guards");

        queue.len -= 1;
        if queue.len == 0 {
            queues.remove(&self.key);
        } else if self.held.is_some() {
            queue.releases += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[test]
    fn only_equal_keys_wait_and_nothing_is_left_behind() {
        let mutex = KeyedMutex::default();
        let first = mutex.lock("a").now_or_never().expect("the key is free");
        assert!(mutex.lock("b").now_or_never().is_some());
        assert!(mutex.lock("a").now_or_never().is_none());

        let mut second = Box::pin(mutex.lock("a"));
        assert!(second.as_mut().now_or_never().is_none());
        assert_eq!((mutex.queue_len(&"a"), mutex.releases(&"a")), (2, 0));

        drop(first);
        assert_eq!(mutex.releases(&"a"), 1);
        assert!(second.now_or_never().is_some());
        assert!(lock(&mutex.queues).is_empty());
    }
}
