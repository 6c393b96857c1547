//! The [advisory locks](AdvisoryLock) of transactions, as this replica has applied them.
//!
//! An optimistic transaction that keeps conflicting announces a lock in the log. While the lock is
//! held, each replica holds back the other writes of those keys that it is asked for.
//!
//! The locks are not part of the state, and do not affect what is valid. Each replica times them by
//! its own clock, and a replica that has missed a lock only makes a transaction conflict.

use crate::machine::commands::AnnouncedLock;
use crate::runtime;
use crate::txn::AdvisoryLock;
use crate::types::KeyRange;
use bytes::Bytes;
use std::sync::Mutex;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The most locks, and the most of one user. Further ones are ignored.
const LOCKS_MAX: usize = 256;
const USER_LOCKS_MAX: usize = 64;
/// A lock that is not granted by then is dropped, so that a queue neither outlives those who have
/// formed it, nor holds up the locks behind a wide one for long.
const WAIT_MAX: Duration = Duration::from_millis(2_500);

/// The locks that are held or waiting.
#[derive(Default)]
pub struct AdvisoryLocks {
    queue: Mutex<LockQueue>,
    ended: Notify,
}

/// In the order of the log. A lock is granted once no earlier one shares a key with it.
#[derive(Default)]
struct LockQueue {
    locks: Vec<QueuedLock>,
}

struct QueuedLock {
    lock: AdvisoryLock,
    author: Option<Bytes>,
    is_held: bool,
    /// When it ends, or gives up waiting.
    expires: Instant,
}

impl AdvisoryLocks {
    /// Queues a lock, in place of an earlier one with the same id and author. A lock without ranges
    /// only releases the earlier one.
    pub(super) fn record(&self, AnnouncedLock { lock, author }: AnnouncedLock) {
        let mut queue = runtime::lock(&self.queue);
        queue.expire();

        let is_same = |known: &QueuedLock| known.lock.id == lock.id && known.author == author;
        if let Some(at) = queue.locks.iter().position(is_same) {
            // A repetition neither extends the lock nor loses its position.
            if queue.locks[at].lock.ranges == lock.ranges {
                return;
            }
            queue.remove(at);
            self.ended.notify_waiters();
        }

        let of_author = queue.locks.iter().filter(|known| known.author == author).count();
        let has_room = queue.locks.len() < LOCKS_MAX && of_author < USER_LOCKS_MAX;
        if has_room && !lock.ranges.is_empty() {
            let expires = runtime::now() + WAIT_MAX;
            queue.locks.push(QueuedLock { lock, author, is_held: false, expires });
            let last = queue.locks.len() - 1;
            queue.grant_if_first(last);
        }
    }

    /// Reports whether there are no locks, as nearly always.
    pub(crate) fn is_empty(&self) -> bool {
        runtime::lock(&self.queue).locks.is_empty()
    }

    /// Waits until the lock `id` no longer waits. Cancel safe.
    pub(crate) async fn wait_for_own(&self, id: u64) {
        self.wait_while(|queued| queued.lock.id == id && !queued.is_held).await;
    }

    /// Waits for the locks on any of `ranges` that are held now. Cancel safe.
    ///
    /// It does not wait if the caller's `own` lock is held, because two holders might wait for
    /// each other.
    pub(crate) async fn wait_for_others(&self, ranges: &[KeyRange], own: Option<u64>) {
        // A lock is identified by its id and its end, because a later one may have the same id.
        let mut held = Vec::new();
        for queued in runtime::lock(&self.queue).locks.iter().filter(|queued| queued.is_held) {
            if Some(queued.lock.id) == own {
                return;
            }
            if queued.overlaps(ranges) {
                held.push((queued.lock.id, queued.expires));
            }
        }

        self.wait_while(|queued| held.contains(&(queued.lock.id, queued.expires))).await;
    }

    /// Waits while any lock `blocks`.
    async fn wait_while(&self, blocks: impl Fn(&QueuedLock) -> bool) {
        loop {
            // Before the check, so that no notification is missed.
            let ended = self.ended.notified();

            let next_expiry = {
                let mut queue = runtime::lock(&self.queue);
                queue.expire();
                if !queue.locks.iter().any(&blocks) {
                    return;
                }
                queue.locks.iter().map(|queued| queued.expires).min()
            };

            // Nothing notifies of an expiry, and that of any lock may unblock a waiting one.
            let next_expiry = next_expiry.expect("a lock blocks");
            let _ = tokio::time::timeout_at(next_expiry, ended).await;
        }
    }
}

impl LockQueue {
    fn expire(&mut self) {
        let now = runtime::now();
        while let Some(at) = self.locks.iter().position(|queued| queued.expires <= now) {
            self.remove(at);
        }
    }

    /// Removes a lock, and grants those that have waited only for it.
    fn remove(&mut self, at: usize) {
        let removed = self.locks.remove(at);
        for later in at..self.locks.len() {
            if removed.overlaps(&self.locks[later].lock.ranges) {
                self.grant_if_first(later);
            }
        }
    }

    /// Grants the lock at position `at`, if it waits and no earlier lock shares a key with it.
    fn grant_if_first(&mut self, at: usize) {
        let (earlier, [queued, ..]) = self.locks.split_at_mut(at) else { return };
        let now = runtime::now();

        let is_waiting = !queued.is_held && queued.expires > now;
        if is_waiting && !earlier.iter().any(|other| other.overlaps(&queued.lock.ranges)) {
            queued.is_held = true;
            queued.expires =
                now + Duration::from_millis(queued.lock.millis).min(AdvisoryLock::TIME_MAX);
        }
    }
}

impl QueuedLock {
    fn overlaps(&self, ranges: &[KeyRange]) -> bool {
        self.lock.ranges.iter().any(|own| ranges.iter().any(|other| own.overlaps(other)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn announce(locks: &AdvisoryLocks, id: u64, keys: &str, millis: u64) {
        let ranges = keys.bytes().map(|key| KeyRange::key([key])).collect();
        locks.record(AnnouncedLock { lock: AdvisoryLock { id, ranges, millis }, author: None });
    }

    async fn millis_of(waiting: impl Future<Output = ()>) -> u128 {
        let begun = runtime::now();
        waiting.await;
        begun.elapsed().as_millis()
    }

    #[tokio::test(start_paused = true)]
    async fn locks_on_a_key_follow_each_other_and_a_write_waits_for_one() {
        let locks = AdvisoryLocks::default();
        let write = |key: &'static str, own| {
            let locks = &locks;
            millis_of(async move { locks.wait_for_others(&[KeyRange::key(key)], own).await })
        };
        announce(&locks, 1, "a", 100);
        announce(&locks, 2, "ab", u64::MAX);
        announce(&locks, 3, "b", 100);
        announce(&locks, 4, "c", 100);

        assert_eq!(millis_of(locks.wait_for_own(4)).await, 0);
        assert_eq!([write("a", Some(1)).await, write("b", None).await], [0, 0]);
        assert_eq!(write("a", None).await, 100);
        assert_eq!(millis_of(locks.wait_for_own(3)).await, 2_000);

        announce(&locks, 3, "", 0);
        assert!(locks.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_queue_of_locks_does_not_last() {
        let locks = AdvisoryLocks::default();
        for id in 0..50 {
            announce(&locks, id, "a", u64::MAX);
        }
        announce(&locks, 50, "ab", 100);
        tokio::time::sleep(Duration::from_millis(10)).await;
        announce(&locks, 51, "b", 100);

        assert_eq!(millis_of(locks.wait_for_own(51)).await, 2_490);
        assert_eq!(millis_of(locks.wait_while(|_| true)).await, 1_500);
    }
}
