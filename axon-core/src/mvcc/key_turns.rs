//! The [turns](KeyTurn) of transactions, as this replica has applied them.
//!
//! An optimistic transaction that keeps conflicting announces a turn in the log. While the turn is
//! running, each replica holds back the other writes of those keys that it is asked for.
//!
//! Turns are not part of the state, and do not affect what is valid. Each replica times them by its
//! own clock, and a replica that has missed a turn only makes a transaction conflict.

use crate::machine::commands::AnnouncedTurn;
use crate::runtime::{self, lock};
use crate::txn::KeyTurn;
use crate::types::KeyRange;
use bytes::Bytes;
use std::sync::Mutex;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The most turns, and the most of one user. Further ones are ignored.
const TURNS_MAX: usize = 256;
const USER_TURNS_MAX: usize = 64;
/// A turn that has not begun by then is dropped, so that a queue neither outlives those who have
/// formed it, nor holds up the turns behind a wide one for long.
const WAIT_MAX: Duration = Duration::from_millis(2_500);

/// The turns that run or wait.
#[derive(Default)]
pub struct KeyTurns {
    queue: Mutex<TurnQueue>,
    ended: Notify,
}

/// In the order of the log. A turn runs once no earlier one shares a key with it.
#[derive(Default)]
struct TurnQueue {
    turns: Vec<QueuedTurn>,
}

struct QueuedTurn {
    turn: KeyTurn,
    author: Option<Bytes>,
    is_running: bool,
    /// When it ends, or gives up waiting.
    expires: Instant,
}

impl KeyTurns {
    /// Queues a turn, in place of an earlier one with the same id and author. A turn without ranges
    /// only ends the earlier one.
    pub(super) fn record(&self, AnnouncedTurn { turn, author }: AnnouncedTurn) {
        let mut queue = lock(&self.queue);
        queue.expire();

        let is_same = |known: &QueuedTurn| known.turn.id == turn.id && known.author == author;
        if let Some(at) = queue.turns.iter().position(is_same) {
            // A repetition neither extends the turn nor loses its place.
            if queue.turns[at].turn.ranges == turn.ranges {
                return;
            }
            queue.remove(at);
            self.ended.notify_waiters();
        }

        let of_author = queue.turns.iter().filter(|known| known.author == author).count();
        let has_room = queue.turns.len() < TURNS_MAX && of_author < USER_TURNS_MAX;
        if has_room && !turn.ranges.is_empty() {
            let expires = runtime::now() + WAIT_MAX;
            queue.turns.push(QueuedTurn { turn, author, is_running: false, expires });
            let last = queue.turns.len() - 1;
            queue.begin_if_first(last);
        }
    }

    /// Reports whether there are no turns, as nearly always.
    pub(crate) fn is_empty(&self) -> bool {
        lock(&self.queue).turns.is_empty()
    }

    /// Waits until the turn `id` no longer waits. Cancel safe.
    pub(crate) async fn wait_for_own(&self, id: u64) {
        self.wait_while(|queued| queued.turn.id == id && !queued.is_running).await;
    }

    /// Waits for the turns on any of `ranges` that are running now. Cancel safe.
    ///
    /// It does not wait if the caller's `own` turn is running, because two holders might wait for
    /// each other.
    pub(crate) async fn wait_for_others(&self, ranges: &[KeyRange], own: Option<u64>) {
        // A turn is identified by its id and its end, because a later one may have the same id.
        let mut running = Vec::new();
        for queued in lock(&self.queue).turns.iter().filter(|queued| queued.is_running) {
            if Some(queued.turn.id) == own {
                return;
            }
            if queued.overlaps(ranges) {
                running.push((queued.turn.id, queued.expires));
            }
        }

        self.wait_while(|queued| running.contains(&(queued.turn.id, queued.expires))).await;
    }

    /// Waits while any turn `blocks`.
    async fn wait_while(&self, blocks: impl Fn(&QueuedTurn) -> bool) {
        loop {
            // Before the check, so that no notification is missed.
            let ended = self.ended.notified();

            let next_expiry = {
                let mut queue = lock(&self.queue);
                queue.expire();
                if !queue.turns.iter().any(&blocks) {
                    return;
                }
                queue.turns.iter().map(|queued| queued.expires).min()
            };

            // Nothing notifies of an expiry, and that of any turn may let a waiting one begin.
            let next_expiry = next_expiry.expect("a turn blocks");
            let _ = tokio::time::timeout_at(next_expiry, ended).await;
        }
    }
}

impl TurnQueue {
    fn expire(&mut self) {
        let now = runtime::now();
        while let Some(at) = self.turns.iter().position(|queued| queued.expires <= now) {
            self.remove(at);
        }
    }

    /// Removes a turn, and begins those that have waited only for it.
    fn remove(&mut self, at: usize) {
        let removed = self.turns.remove(at);
        for later in at..self.turns.len() {
            if removed.overlaps(&self.turns[later].turn.ranges) {
                self.begin_if_first(later);
            }
        }
    }

    /// Begins the turn at position `at`, if it waits and no earlier turn shares a key with it.
    fn begin_if_first(&mut self, at: usize) {
        let (earlier, [queued, ..]) = self.turns.split_at_mut(at) else { return };
        let now = runtime::now();

        let is_waiting = !queued.is_running && queued.expires > now;
        if is_waiting && !earlier.iter().any(|other| other.overlaps(&queued.turn.ranges)) {
            queued.is_running = true;
            queued.expires = now + Duration::from_millis(queued.turn.millis).min(KeyTurn::TIME_MAX);
        }
    }
}

impl QueuedTurn {
    fn overlaps(&self, ranges: &[KeyRange]) -> bool {
        self.turn.ranges.iter().any(|own| ranges.iter().any(|other| own.overlaps(other)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn announce(turns: &KeyTurns, id: u64, keys: &str, millis: u64) {
        let ranges = keys.bytes().map(|key| KeyRange::key([key])).collect();
        turns.record(AnnouncedTurn { turn: KeyTurn { id, ranges, millis }, author: None });
    }

    async fn millis_of(waiting: impl Future<Output = ()>) -> u128 {
        let begun = runtime::now();
        waiting.await;
        begun.elapsed().as_millis()
    }

    #[tokio::test(start_paused = true)]
    async fn turns_on_a_key_follow_each_other_and_a_write_waits_for_one() {
        let turns = KeyTurns::default();
        let write = |key: &'static str, own| {
            let turns = &turns;
            millis_of(async move { turns.wait_for_others(&[KeyRange::key(key)], own).await })
        };
        announce(&turns, 1, "a", 100);
        announce(&turns, 2, "ab", u64::MAX);
        announce(&turns, 3, "b", 100);
        announce(&turns, 4, "c", 100);

        assert_eq!(millis_of(turns.wait_for_own(4)).await, 0);
        assert_eq!([write("a", Some(1)).await, write("b", None).await], [0, 0]);
        assert_eq!(write("a", None).await, 100);
        assert_eq!(millis_of(turns.wait_for_own(3)).await, 2_000);

        announce(&turns, 3, "", 0);
        assert!(turns.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_queue_of_turns_does_not_last() {
        let turns = KeyTurns::default();
        for id in 0..50 {
            announce(&turns, id, "a", u64::MAX);
        }
        announce(&turns, 50, "ab", 100);
        tokio::time::sleep(Duration::from_millis(10)).await;
        announce(&turns, 51, "b", 100);

        assert_eq!(millis_of(turns.wait_for_own(51)).await, 2_490);
        assert_eq!(millis_of(turns.wait_while(|_| true)).await, 1_500);
    }
}
