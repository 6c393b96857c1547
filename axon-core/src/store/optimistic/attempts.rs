//! Contention management: what a transaction does between its attempts, so that it does not starve.
//!
//! 1. After a conflict on a key that it writes, the transaction waits in this process's queue for
//!    that key. So a hot key has one contender for each replica or client, however many tasks write
//!    it. Transactions that only read the key cannot invalidate each other, and do not queue.
//! 2. If the conflicts continue, the competing writer is in another process, or is not a
//!    transaction. The transaction then announces an [`AdvisoryLock`] in the log, and every replica
//!    holds back other writes of those keys for a moment.
//!
//! Both only save work. Whether a commit is applied depends on its reads alone.

use crate::error::{Error, ErrorKind, ErrorOutcome, Rejection};
use crate::runtime::{self, KeyedGuard, KeyedMutex};
use crate::store::{
    Deadline, ReadConsistency, Snapshot, Store, Write, WriteRequest, WriteResult, unexpected,
};
use crate::txn::{self, AdvisoryLock, Commit, Read};
use crate::types::{KeyRange, Revision};
use bytes::Bytes;
use std::ops::Bound;
use std::time::Duration;
use tokio::time::Instant;

/// How long a transaction waits in a queue that does not advance. The task at its head may not be
/// polled at all.
const QUEUE_STALL_MAX: Duration = Duration::from_secs(1);
/// How long an advisory lock is held, in attempts. Writes that are in flight when it is granted may
/// still make the first attempt conflict.
const LOCK_ATTEMPTS: u32 = 4;
/// The shortest duration of an advisory lock.
const LOCK_TIME_MIN: Duration = Duration::from_millis(100);
/// How long a transaction conflicts before it takes a lock, which costs two more writes.
const LOCK_AFTER: Duration = Duration::from_millis(50);
/// A commit that takes longer than this, and than its closure, has probably waited for a lock.
const COMMIT_TIME: Duration = Duration::from_millis(100);

/// The queues of this process's transactions, one for each key that is contended now.
#[derive(Debug, Default)]
pub(crate) struct Contention {
    queues: KeyedMutex<Bytes>,
}

impl Contention {
    /// Waits until it is first in the queue of `key`. Returns `None` if the queue stalls.
    async fn wait(&self, key: Bytes) -> Option<KeyedGuard<Bytes>> {
        // The same future is polled across timeouts: a new one would start at the end of the queue.
        let mut locking = std::pin::pin!(self.queues.lock(key.clone()));
        loop {
            let releases = self.queues.releases(&key);
            if let Ok(guard) = tokio::time::timeout(QUEUE_STALL_MAX, &mut locking).await {
                return Some(guard);
            }
            if self.queues.releases(&key) == releases {
                return None;
            }
        }
    }
}

/// The attempts of one transaction.
pub(super) struct Attempts<'a> {
    store: &'a Store,
    deadline: Deadline,
    /// When the current attempt began.
    begun: Instant,
    /// What the first attempt reads instead of the newest revision, unless it is compacted.
    first_revision: Option<Revision>,
    conflicts: Option<Conflicts>,
    /// A transaction enters at most one queue. So it never blocks one queue while it waits in
    /// another, and queues cannot deadlock.
    has_queued: bool,
    /// Keeps the other transactions in that queue waiting.
    queue_guard: Option<KeyedGuard<Bytes>>,
    /// The advisory lock that was announced last. Dropping the attempts releases it.
    lock: Option<AdvisoryLock>,
    /// Cleared when a lock is denied for lack of a permission.
    may_lock: bool,
}

/// The conflicts that a transaction has had so far.
struct Conflicts {
    first_at: Instant,
    last_key: Bytes,
}

/// The result of [`Attempts::commit`].
pub(super) enum CommitResult {
    /// The commit is applied, and the store had this revision afterwards.
    Applied(Revision),
    /// Nothing is applied, and it is time for the next attempt.
    Retry,
}

impl<'a> Attempts<'a> {
    pub(super) fn new(store: &'a Store, first_revision: Option<Revision>) -> Self {
        Self {
            store,
            deadline: Deadline::after(store.timeout),
            begun: runtime::now(),
            first_revision,
            conflicts: None,
            has_queued: false,
            queue_guard: None,
            lock: None,
            may_lock: true,
        }
    }

    /// Begins an attempt, and returns its snapshot.
    pub(super) async fn begin(&mut self) -> Result<Snapshot, Error> {
        self.begun = runtime::now();
        if let Some(revision) = self.first_revision.take()
            && let Ok(snapshot) = self.store_until_deadline()?.snapshot_at(revision).await
        {
            return Ok(snapshot);
        }
        self.store_until_deadline()?.snapshot().await.map_err(|error| self.explain(error))
    }

    /// Tries to commit the current attempt. After a conflict, waits until the next attempt is due.
    /// A minimum version above `minimum_read` is a conflict too.
    pub(super) async fn commit(
        &mut self,
        commit: Commit,
        minimum_read: Option<u32>,
    ) -> Result<CommitResult, Error> {
        let written = txn::written_ranges(&commit.writes);
        let closure_time = self.begun.elapsed();

        // Do not overtake the transactions that already wait for one of these keys.
        if !self.has_queued
            && let Some(read) = self.find_queued(&commit.reads, &written)
        {
            self.wait_in_queue(read, closure_time).await?;
            return Ok(CommitResult::Retry);
        }

        let reads = commit.reads.clone();
        let store = self.store_until_deadline()?;
        let lock_id = self.lock.as_ref().map(|lock| lock.id);
        let batch_index = 0;
        let request = WriteRequest { lock_id, ..store.request(Write::Commit(commit), batch_index) };
        let sent = store.send(request.for_version(minimum_read)).await;

        // Estimate how long an attempt takes, without the time spent waiting for others' locks:
        // count no more of the commit's time than a commit takes without such a wait.
        let commit_time_max = closure_time.max(COMMIT_TIME);
        let attempt_time = self.begun.elapsed().min(closure_time + commit_time_max);

        match sent {
            Ok(WriteResult::Committed(revision)) => return Ok(CommitResult::Applied(revision)),
            Ok(WriteResult::Conflict(index)) if (index as usize) < reads.len() => {
                let stale = &reads[index as usize];

                // Queueing comes first, but works only once, and only for a key that is written.
                let can_queue = !self.has_queued && is_written(stale, &written);
                if can_queue {
                    self.wait_in_queue(stale, attempt_time).await?;
                } else {
                    let rewritten = rewritten_ranges(&reads, &written);
                    self.lock_or_back_off(stale, rewritten, attempt_time).await?;
                }
            }
            Ok(other) => return Err(unexpected(&other)),
            // A concurrent call has used the idempotency key. The next attempt finds its result.
            Err(Error::Rejected(Rejection::IdempotencyMismatch)) => self.back_off().await?,
            // If this process itself is too old by now, the next attempt cannot begin.
            Err(Error::ServiceTooOld { is_replica: false, .. }) if minimum_read.is_some() => {}
            Err(Error::Overloaded { retry_after }) => self.pause(retry_after, attempt_time).await?,
            Err(error) => return Err(self.explain(error)),
        }
        Ok(CommitResult::Retry)
    }

    /// Returns the first of `reads` whose key has a queue, and that overlaps what is `written`.
    fn find_queued<'r>(&self, reads: &'r [Read], written: &[KeyRange]) -> Option<&'r Read> {
        let queues = &self.store.backend.contention().queues;
        let has_queue = |read: &Read| queues.queue_len(&self.queue_key(read)) > 0;
        reads.iter().find(|read| has_queue(read) && is_written(read, written))
    }

    /// Returns the key of the queue for `read`. All namespaces share the queues.
    fn queue_key(&self, read: &Read) -> Bytes {
        if self.store.namespace.is_empty() {
            return first_key(read);
        }
        [&self.store.namespace[..], &first_key(read)].concat().into()
    }

    /// Pauses for a random time, up to the length of the last attempt.
    pub(super) async fn back_off(&self) -> Result<(), Error> {
        let attempt_time = self.begun.elapsed();
        self.pause(runtime::jitter(attempt_time), attempt_time).await
    }

    /// Pauses for `time`, but for at most a quarter of the time that is left.
    async fn pause(&self, time: Duration, attempt_time: Duration) -> Result<(), Error> {
        tokio::time::sleep(time.min(self.deadline.left() / 4)).await;
        self.check_time_for(attempt_time)
    }

    /// Records a conflict on `read`, and returns how long ago the first conflict was.
    fn record_conflict(&mut self, read: &Read) -> Duration {
        let first_at = match &self.conflicts {
            Some(conflicts) => conflicts.first_at,
            None => runtime::now(),
        };
        self.conflicts = Some(Conflicts { first_at, last_key: first_key(read) });
        first_at.elapsed()
    }

    /// Waits behind the transactions of this process that have conflicted on `read` earlier.
    async fn wait_in_queue(&mut self, read: &Read, attempt_time: Duration) -> Result<(), Error> {
        self.record_conflict(read);

        let waiting = self.store.backend.contention().wait(self.queue_key(read));
        let queued = tokio::time::timeout(self.deadline.left(), waiting).await;
        self.queue_guard = queued.map_err(|_| self.timeout_error())?;
        self.has_queued = true;
        self.check_time_for(attempt_time)
    }

    /// Handles a conflict that queueing cannot solve. Once conflicts have lasted for
    /// [`LOCK_AFTER`], takes a lock on the `stale` read and the `rewritten` ranges. Until then, or
    /// if that fails, backs off.
    async fn lock_or_back_off(
        &mut self,
        stale: &Read,
        rewritten: Vec<KeyRange>,
        attempt_time: Duration,
    ) -> Result<(), Error> {
        let contended_for = self.record_conflict(stale);
        if contended_for >= LOCK_AFTER {
            let mut ranges = rewritten;
            ranges.push(stale.range());
            if self.take_lock(ranges, attempt_time).await {
                return self.check_time_for(attempt_time);
            }
        }

        self.pause(runtime::jitter(attempt_time), attempt_time).await
    }

    /// Announces a lock on `ranges`, and waits until it is granted. Returns whether that has
    /// succeeded.
    async fn take_lock(&mut self, ranges: Vec<KeyRange>, attempt_time: Duration) -> bool {
        let Ok(store) = self.store_until_deadline() else { return false };
        if !self.may_lock {
            return false;
        }

        let lock = self.next_lock(ranges, attempt_time);
        let taken = store.for_inner_calls().write(Write::AdvisoryLock(lock)).await;
        let is_denied = taken.as_ref().is_err_and(|error| error.kind() == ErrorKind::Denied);
        self.may_lock = !is_denied;
        taken.is_ok()
    }

    /// Adds `ranges` to this transaction's lock, sets its duration, and returns it.
    ///
    /// A lock has few ranges. The last of `ranges` has the highest priority, and the ranges of the
    /// previous lock have the lowest.
    fn next_lock(&mut self, ranges: Vec<KeyRange>, attempt_time: Duration) -> AdvisoryLock {
        let lock = self.lock.get_or_insert_with(|| AdvisoryLock {
            id: runtime::random_u128() as u64,
            ranges: Vec::new(),
            millis: 0,
        });
        for range in ranges {
            lock.ranges.retain(|known| *known != range);
            lock.ranges.insert(0, range);
        }
        lock.ranges.truncate(AdvisoryLock::RANGES_MAX);

        // A lock keeps its position among the others if it has the same ranges in the same order.
        lock.ranges.sort_by_key(start_of);

        let length = (LOCK_ATTEMPTS * attempt_time).clamp(LOCK_TIME_MIN, AdvisoryLock::TIME_MAX);
        lock.millis = length.as_millis() as u64;
        lock.clone()
    }

    /// Returns a linearizable handle whose timeout is the time that is left.
    fn store_until_deadline(&self) -> Result<Store, Error> {
        self.deadline.check().map_err(|_| self.timeout_error())?;

        let timeout = self.deadline.left();
        Ok(Store { consistency: ReadConsistency::Linearizable, timeout, ..self.store.clone() })
    }

    /// Fails unless another attempt fits well before the deadline. Giving up now is better than a
    /// commit that the deadline cuts off, whose outcome would be unknown.
    fn check_time_for(&self, attempt_time: Duration) -> Result<(), Error> {
        if self.deadline.left() < 2 * attempt_time { Err(self.timeout_error()) } else { Ok(()) }
    }

    /// Turns the timeout of a call, which had only the time that was left, into the transaction's.
    fn explain(&self, error: Error) -> Error {
        match error {
            Error::Timeout { outcome: ErrorOutcome::NotApplied, .. } => self.timeout_error(),
            Error::Timeout { outcome, is_idempotent, .. } => {
                Error::Timeout { waited: self.waited(), outcome, is_idempotent }
            }
            other => other,
        }
    }

    fn waited(&self) -> Duration {
        self.store.timeout.saturating_sub(self.deadline.left())
    }

    /// Returns the error for a transaction that has run out of time.
    fn timeout_error(&self) -> Error {
        let waited = self.waited();
        match &self.conflicts {
            Some(conflicts) => Error::contended(conflicts.last_key.clone(), waited),
            None => Error::timeout(waited, ErrorOutcome::NotApplied),
        }
    }
}

impl Drop for Attempts<'_> {
    fn drop(&mut self) {
        let Some(AdvisoryLock { id, .. }) = self.lock else { return };

        // Announcing the lock without ranges releases it. If that fails, it expires by itself.
        let store = self.store.for_inner_calls();
        let end = Write::AdvisoryLock(AdvisoryLock { id, ranges: Vec::new(), millis: 0 });
        drop(self.store.runtime().spawn(async move { drop(store.write(end).await) }));
    }
}

/// Returns the ranges that a transaction has both read and written, as many as fit into a lock.
fn rewritten_ranges(reads: &[Read], written: &[KeyRange]) -> Vec<KeyRange> {
    let rewritten = reads.iter().filter(|read| is_written(read, written));
    rewritten.take(AdvisoryLock::RANGES_MAX).map(Read::range).collect()
}

/// Reports whether `read` overlaps any of the `written` ranges.
fn is_written(read: &Read, written: &[KeyRange]) -> bool {
    let range = read.range();
    written.iter().any(|written| written.overlaps(&range))
}

/// Returns the key of a read, or the start of its range.
fn first_key(read: &Read) -> Bytes {
    match read {
        Read::Key { key, .. } => key.clone(),
        Read::Range { range, .. } => start_of(range),
    }
}

fn start_of(range: &KeyRange) -> Bytes {
    match &range.start {
        Bound::Included(key) | Bound::Excluded(key) => key.clone(),
        Bound::Unbounded => Bytes::new(),
    }
}
