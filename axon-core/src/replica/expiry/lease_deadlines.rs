//! The deadlines of all leases, in the memory of the leader and on its clock.
//!
//! A lease takes about 100 bytes. Keeping one alive changes only its deadline, not its entry in the
//! priority queue. When that entry comes up, the lease either expires or is queued again at its new
//! deadline. All times are milliseconds of the [`LeaseClock`], which starts at 0 with each lessor.
//!
//! As in etcd, a lease checkpoint writes the remaining times of leases to the
//! log, so that the next leader does not give them their full time again.

use crate::machine::leases::LeaseRow;
use crate::raft::peers::message::LeaseTimes;
use crate::runtime;
use crate::types::LeaseId;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, HashMap, VecDeque};
use std::ops::Bound;
use std::time::Duration;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

/// How much longer a lease may last according to the log than according to the leader, before a
/// checkpoint corrects the log.
const CHECKPOINT_MILLIS: u64 = 5 * 60 * 1_000;
/// The most inherited leases in one checkpoint of a young term.
const INHERITED_MAX: usize = 1_000;
/// How many obsolete entries the queue may have, besides one for each lease.
const OBSOLETE_MAX: usize = 1_000;

/// The clock on which a leader's leases expire.
///
/// It stands still while the process is suspended, since nobody could keep a lease alive then.
pub(crate) struct LeaseClock {
    passed: Duration,
    last_read: Instant,
}

impl LeaseClock {
    /// The most by which the clock advances between two reads.
    const ADVANCE_MAX: Duration = Duration::from_secs(1);
    /// How often the clock must be read to keep time.
    pub(crate) const READ_INTERVAL: Duration = Duration::from_millis(900);

    pub(crate) fn start() -> Self {
        Self { passed: Duration::ZERO, last_read: runtime::now() }
    }

    pub(crate) fn skip(&mut self, time: Duration) {
        self.passed += time;
    }

    /// Advances the clock by the time since the last read, but by at most [`Self::ADVANCE_MAX`].
    /// Returns the milliseconds since the start.
    pub(crate) fn now(&mut self) -> u64 {
        let now = runtime::now();
        self.passed += now.duration_since(self.last_read).min(Self::ADVANCE_MAX);
        self.last_read = now;
        self.passed.as_millis() as u64
    }
}

/// The deadlines of all leases.
#[derive(Default)]
pub(crate) struct LeaseDeadlines {
    leases: HashMap<LeaseId, LeaseDeadline>,
    /// When to look at each lease next, earliest first.
    queue: BinaryHeap<Reverse<(u64, LeaseId)>>,
    /// The expired leases of each owner, in the order in which they are removed. Some may be gone.
    expired: BTreeMap<Owner, VecDeque<LeaseId>>,
    /// The owner whose leases were removed last.
    last_owner: Owner,
    /// The leases that the running checkpoint has yet to write.
    to_checkpoint: Vec<LeaseId>,
    /// The leases that have expired, and are not reported yet.
    unreported: Vec<ExpiredLease>,
}

/// A lease whose time is up.
pub(crate) struct ExpiredLease {
    pub(crate) id: LeaseId,
    pub(crate) ttl_millis: u64,
    /// Whether anybody is known to have kept it alive, or may have in an earlier term. Otherwise
    /// it was probably meant to expire.
    pub(crate) had_holder: bool,
}

/// A hash of the name of a user.
type Owner = u64;

struct LeaseDeadline {
    owner: Owner,
    ttl: u64,
    ends: u64,
    /// The time of its entry in the queue. Other entries of the same lease are obsolete.
    queued: u64,
    /// The remaining time according to the log, which the next leader would give the lease.
    logged: u64,
    /// It has expired, and cannot be kept alive any more.
    expired: bool,
    /// It is from an earlier term, and was not kept alive in this one.
    inherited: bool,
    /// It was kept alive in this term.
    renewed: bool,
}

impl LeaseDeadline {
    /// Returns the remaining time, if a checkpoint should write it to the log.
    fn time_to_log(&self, now: u64) -> Option<u64> {
        // In the log, a remaining time of 0 means that the lease has ended.
        let remaining = self.ends.saturating_sub(now).max(1);
        let excess = self.logged.saturating_sub(remaining);
        let is_due = if is_young(now) { self.inherited } else { excess >= CHECKPOINT_MILLIS };
        (is_due && !self.expired).then_some(remaining)
    }
}

/// Reports whether the term began less than [`CHECKPOINT_MILLIS`] ago.
///
/// A young term checkpoints the leases that it has inherited, however little time has passed.
/// Otherwise a series of short terms would write no checkpoint. Each leader would give a lease the
/// same time again, and it might never end.
const fn is_young(now: u64) -> bool {
    now < CHECKPOINT_MILLIS
}

impl LeaseDeadlines {
    pub(crate) fn with_capacity(count: usize) -> Self {
        let leases = HashMap::with_capacity(count);
        Self { leases, queue: BinaryHeap::with_capacity(count), ..Self::default() }
    }

    /// Adopts a lease of an earlier term, at the start of the [`LeaseClock`].
    pub(crate) fn inherit(&mut self, lease: LeaseId, row: LeaseRow) {
        let clock_start = 0;
        self.update(lease, Some(row), clock_start);
        self.leases.entry(lease).and_modify(|known| known.inherited = true);
    }

    /// Adopts the row of a lease, or `None` if the lease no longer exists. A known deadline stays,
    /// since only the leader changes it.
    pub(crate) fn update(&mut self, lease: LeaseId, row: Option<LeaseRow>, now: u64) {
        let Some(row) = row else {
            self.remove(lease);
            return;
        };

        let is_unchanged = |known: &LeaseDeadline| {
            // Only a migration changes the time to live.
            let has_same_ttl = known.ttl == row.ttl_millis;
            // The row of a lease that has ended stays until all of its keys are removed.
            let has_just_ended = row.is_ending() && !known.expired;
            has_same_ttl && !has_just_ended
        };
        if self.leases.get(&lease).is_some_and(is_unchanged) {
            return;
        }

        let ends = now.saturating_add(row.remaining_millis);
        let deadline = LeaseDeadline {
            owner: xxh3_64(&row.owner),
            ttl: row.ttl_millis,
            ends,
            queued: ends,
            logged: row.remaining_millis,
            expired: row.is_ending(),
            inherited: false,
            renewed: false,
        };
        self.leases.insert(lease, deadline);
        self.queue.push(Reverse((ends, lease)));
    }

    fn remove(&mut self, lease: LeaseId) {
        self.leases.remove(&lease);

        // The queue entry of a revoked lease would stay for the rest of its time, which may be
        // years. So the queue is rebuilt when most of it is obsolete.
        if self.queue.len() > 2 * self.leases.len() + OBSOLETE_MAX {
            let entries = self.leases.iter().map(|(lease, known)| Reverse((known.queued, *lease)));
            self.queue = entries.collect();
        }
    }

    /// Returns all leases, in no order.
    pub(crate) fn ids(&self) -> Vec<LeaseId> {
        self.leases.keys().copied().collect()
    }

    /// Returns the times of a lease; `None` if it does not exist or has expired.
    pub(crate) fn times(&self, lease: LeaseId, now: u64) -> Option<LeaseTimes> {
        let known = self.leases.get(&lease).filter(|known| !known.expired)?;
        let remaining_millis = known.ends.saturating_sub(now);
        Some(LeaseTimes { ttl_millis: known.ttl, remaining_millis, is_paused: false })
    }

    /// Reports whether a checkpoint has shortened the time of a lease in the log. The full time
    /// must be restored before the lease is kept alive, or the next leader would end it too early.
    pub(crate) fn is_checkpointed(&self, lease: LeaseId) -> bool {
        self.leases.get(&lease).is_some_and(|known| known.logged < known.ttl && !known.expired)
    }

    /// Records that the log has the full time of a lease.
    pub(crate) fn record_restored(&mut self, lease: LeaseId) {
        if let Some(known) = self.leases.get_mut(&lease) {
            known.logged = known.ttl;
        }
    }

    /// Gives a lease its full time, counted from `at`. Has no effect on one that has expired.
    pub(crate) fn renew(&mut self, lease: LeaseId, at: u64) {
        if let Some(known) = self.leases.get_mut(&lease).filter(|known| !known.expired) {
            known.ends = known.ends.max(at.saturating_add(known.ttl));
            known.inherited = false;
            known.renewed = true;
        }
    }

    /// Returns when [`next_expired`](Self::next_expired) or
    /// [`next_to_checkpoint`](Self::next_to_checkpoint) has something to do; `None` without leases.
    pub(crate) fn next_due(&self) -> Option<u64> {
        if self.leases.is_empty() {
            return None;
        }
        if !self.expired.is_empty() || !self.to_checkpoint.is_empty() {
            return Some(0);
        }
        self.queue.peek().map(|Reverse((queued, _))| *queued)
    }

    /// Returns up to `count` expired leases of one owner. The caller must make progress on the
    /// first one at least. Leases that still exist afterwards are returned again.
    ///
    /// Removing a lease may take long. So the owners are served round-robin, and so are the leases
    /// of each.
    pub(crate) fn next_expired(&mut self, now: u64, count: usize) -> Vec<LeaseId> {
        self.collect_expired(now);

        while let Some((owner, mut queue)) = self.take_next_owner() {
            // Drop the leases that were removed since they expired.
            let is_expired =
                |lease: &LeaseId| self.leases.get(lease).is_some_and(|known| known.expired);
            let queued = std::iter::from_fn(|| queue.pop_front());
            let leases: Vec<_> = queued.filter(is_expired).take(count).collect();
            let Some((first, others)) = leases.split_first() else { continue };

            debug_assert!(
                leases.iter().all(|lease| self.leases[lease].ends <= now),
                "a lease expires before its time"
            );

            // The first lease was served and goes to the back. The others keep their positions.
            for lease in others.iter().rev() {
                queue.push_front(*lease);
            }
            queue.push_back(*first);
            self.expired.insert(owner, queue);
            return leases;
        }
        Vec::new()
    }

    /// Returns the leases that have expired since the last call.
    pub(crate) fn take_unreported(&mut self) -> Vec<ExpiredLease> {
        std::mem::take(&mut self.unreported)
    }

    /// Moves the leases whose time is up from the queue to their owners.
    fn collect_expired(&mut self, now: u64) {
        while let Some(&Reverse((queued, lease))) = self.queue.peek()
            && queued <= now
        {
            self.queue.pop();
            let known = self.leases.get_mut(&lease).filter(|known| known.queued == queued);
            let Some(known) = known else { continue };
            debug_assert!(known.queued <= known.ends, "a lease is queued for after its end");

            if known.ends <= now {
                known.expired = true;
                // It needs no entry in the queue any more; this makes all of them obsolete.
                known.queued = u64::MAX;
                self.expired.entry(known.owner).or_default().push_back(lease);

                let had_holder = known.renewed || known.inherited;
                self.unreported.push(ExpiredLease { id: lease, ttl_millis: known.ttl, had_holder });
            } else {
                // The lease was kept alive since it was queued.
                known.queued = known.ends;
                self.queue.push(Reverse((known.queued, lease)));
            }
        }
    }

    /// Takes the expired leases of the next owner in round-robin order.
    fn take_next_owner(&mut self) -> Option<(Owner, VecDeque<LeaseId>)> {
        let mut later = self.expired.range((Bound::Excluded(self.last_owner), Bound::Unbounded));
        let (&owner, _) = later.next().or_else(|| self.expired.first_key_value())?;

        self.last_owner = owner;
        self.expired.remove_entry(&owner)
    }

    /// Queues the leases that have too much time in the log. In a young term, these are the
    /// inherited leases that end first.
    pub(crate) fn begin_checkpoint(&mut self, now: u64) {
        let leases = self.leases.iter();
        let due = leases.filter_map(|(lease, known)| Some((known.time_to_log(now)?, *lease)));
        let mut due: Vec<_> = due.collect();

        if is_young(now) && due.len() > INHERITED_MAX {
            due.select_nth_unstable(INHERITED_MAX);
            due.truncate(INHERITED_MAX);
        }

        // `next_to_checkpoint` pops from the back, so that is where the earliest deadline goes.
        due.sort_unstable();
        self.to_checkpoint = due.into_iter().rev().map(|(_, lease)| lease).collect();
    }

    /// Takes up to `count` leases that [`begin_checkpoint`](Self::begin_checkpoint) has queued, and
    /// returns them in the order of their ids. Each comes with its remaining time, which the caller
    /// must write to the log. Skips those that were kept alive meanwhile.
    pub(crate) fn next_to_checkpoint(&mut self, now: u64, count: usize) -> Vec<(LeaseId, u64)> {
        let mut remaining = Vec::new();
        while remaining.len() < count
            && let Some(lease) = self.to_checkpoint.pop()
        {
            let Some(known) = self.leases.get_mut(&lease) else { continue };
            if let Some(millis) = known.time_to_log(now) {
                known.logged = millis;
                remaining.push((lease, millis));
            }
        }

        remaining.sort_unstable();
        remaining
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: LeaseId = LeaseId(1);
    const B: LeaseId = LeaseId(2);

    fn lease(ttl_millis: u64, remaining_millis: u64) -> LeaseRow {
        LeaseRow { ttl_millis, remaining_millis, owner: bytes::Bytes::new(), for_lock: false }
    }

    fn checkpoint(leases: &mut LeaseDeadlines, now: u64) -> Vec<(LeaseId, u64)> {
        leases.begin_checkpoint(now);
        leases.next_to_checkpoint(now, usize::MAX)
    }

    #[test]
    fn a_lease_expires_after_its_last_renewal_and_only_once() {
        let mut leases = LeaseDeadlines::default();
        leases.update(A, Some(lease(1_000, 1_000)), 0);
        leases.update(B, Some(lease(5_000, 2_000)), 0);
        leases.renew(A, 900);

        assert_eq!(leases.next_expired(1_899, 9), []);
        assert_eq!(leases.times(A, 1_899).map(|times| times.remaining_millis), Some(1));
        assert_eq!(leases.next_expired(2_000, 1), [A]);
        assert_eq!(leases.times(A, 2_000), None, "too late to keep it alive");
        assert_eq!(leases.next_expired(2_000, 9), [B, A], "again, if they still exist");

        leases.update(A, None, 3_000);
        leases.update(A, Some(lease(1_000, 1_000)), 3_000);
        leases.update(B, None, 3_000);
        assert_eq!(leases.next_expired(3_999, 9), [], "a new lease with the id of an old one");
        assert_eq!(leases.next_expired(4_000, 9), [A]);
    }

    #[test]
    fn the_owners_of_expired_leases_are_served_round_robin() {
        let mut leases = LeaseDeadlines::default();
        for id in 1..=1_000 {
            leases.update(LeaseId(id), Some(lease(1_000, 1_000)), 0);
        }
        let other = LeaseId(2_000);
        leases.update(other, Some(LeaseRow { owner: "other".into(), ..lease(1_001, 1_001) }), 0);

        let rounds = [(); 2].map(|()| leases.next_expired(1_001, 9));
        assert!(rounds.contains(&vec![other]), "{rounds:?}");
        assert_eq!(leases.next_due(), Some(0));
    }

    #[test]
    fn a_checkpoint_runs_in_batches_and_skips_what_is_kept_alive_in_between() {
        let mut leases = LeaseDeadlines::default();
        let long = 10 * CHECKPOINT_MILLIS;
        leases.update(A, Some(lease(long, long)), 0);
        leases.update(B, Some(lease(long, long)), 0);

        leases.begin_checkpoint(CHECKPOINT_MILLIS);
        assert_eq!(
            leases.next_to_checkpoint(CHECKPOINT_MILLIS, 1),
            [(A, long - CHECKPOINT_MILLIS)]
        );
        leases.renew(B, CHECKPOINT_MILLIS);
        assert_eq!(leases.next_to_checkpoint(CHECKPOINT_MILLIS, 1), []);
    }

    #[test]
    fn revoked_leases_take_no_memory() {
        let mut leases = LeaseDeadlines::default();
        leases.update(A, Some(lease(1_000, 1_000)), 0);
        for id in (2..10_000).map(LeaseId) {
            leases.update(id, Some(lease(u64::MAX, u64::MAX)), 0);
            leases.update(id, None, 0);
        }
        assert!(leases.queue.len() <= 2 + OBSOLETE_MAX);
        assert_eq!(leases.next_expired(1_000, 9), [A]);
    }

    #[test]
    fn an_ending_lease_is_returned_immediately() {
        let mut leases = LeaseDeadlines::default();
        leases.update(A, Some(lease(60_000, 60_000)), 0);
        leases.update(A, Some(lease(60_000, 0)), 5);
        assert_eq!(leases.times(A, 5), None);
        assert_eq!(leases.next_expired(5, 9), [A]);
    }

    #[test]
    fn a_young_term_checkpoints_the_inherited_leases_that_end_first() {
        let mut leases = LeaseDeadlines::default();
        leases.inherit(A, lease(5_000, 4_000));
        leases.inherit(B, lease(5_000, 5_000));
        leases.update(LeaseId(3), Some(lease(1_000, 1_000)), 0);
        leases.renew(B, 100);
        assert_eq!(checkpoint(&mut leases, 250), [(A, 3_750)]);
        assert!(leases.is_checkpointed(A));

        (4..5_000).for_each(|id| leases.inherit(LeaseId(id), lease(9_000, 9_000)));
        let many = checkpoint(&mut leases, 500);
        assert_eq!((many.len(), many[0]), (INHERITED_MAX, (A, 3_500)));
    }

    #[test]
    fn only_a_long_lease_that_is_not_kept_alive_is_checkpointed() {
        let mut leases = LeaseDeadlines::default();
        let long = 10 * CHECKPOINT_MILLIS;
        leases.update(A, Some(lease(long, long)), 0);
        leases.update(B, Some(lease(CHECKPOINT_MILLIS - 1, CHECKPOINT_MILLIS - 1)), 0);
        assert_eq!(checkpoint(&mut leases, CHECKPOINT_MILLIS - 1), []);
        assert!(!leases.is_checkpointed(A));
        assert_eq!(checkpoint(&mut leases, CHECKPOINT_MILLIS), [(A, long - CHECKPOINT_MILLIS)]);
        assert!(
            leases.is_checkpointed(A),
            "the log must have its full time before it is kept alive"
        );
        assert_eq!(checkpoint(&mut leases, 2 * CHECKPOINT_MILLIS - 1), [], "the log is recent");

        leases.record_restored(A);
        leases.renew(A, CHECKPOINT_MILLIS);
        assert_eq!(checkpoint(&mut leases, 2 * CHECKPOINT_MILLIS - 1), []);
        assert!(!leases.is_checkpointed(A));
    }
}
