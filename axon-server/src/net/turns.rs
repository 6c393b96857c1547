//! A fair mutex for each key.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, Weak};
use tokio::sync::{self, OwnedMutexGuard};

/// Lets the tasks with the same key proceed one at a time, in the order of their arrival. Placed in
/// front of a shared queue, it serves the keys round-robin.
#[derive(Debug)]
pub(crate) struct Turns<K>(Mutex<HashMap<K, Weak<sync::Mutex<()>>>>);

impl<K> Default for Turns<K> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Eq + Hash> Turns<K> {
    /// Waits for the turn, which ends when the result is dropped. Cancel safe.
    pub(crate) async fn take(&self, key: K) -> OwnedMutexGuard<()> {
        self.queue(key).lock_owned().await
    }

    fn queue(&self, key: K) -> Arc<sync::Mutex<()>> {
        let mut queues = self.0.lock();

        // Unused keys are removed whenever the map would otherwise grow.
        if queues.len() == queues.capacity() {
            queues.retain(|_, queue| queue.strong_count() > 0);
        }

        let known = queues.entry(key).or_default();
        let queue = known.upgrade().unwrap_or_default();
        *known = Arc::downgrade(&queue);
        queue
    }
}
