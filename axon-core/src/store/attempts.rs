//! What a transaction does between its attempts, so that it does not starve.
//!
//! 1. After a conflict on a key that it writes, it waits in the queue of that key in this process.
//!    So a hot key has one contender for each replica or client, however many tasks write it.
//!    Those that only read it are no rivals of each other, and do not queue.
//! 2. If it keeps conflicting, the rival is elsewhere, or is no transaction. It then takes a
//!    [`KeyTurn`], which holds off the other writes of those keys in the whole cluster.
//!
//! Both only save work. Whether a commit is applied depends on its reads alone.

use super::{
    Deadline, ReadConsistency, Snapshot, Store, Write, WriteRequest, WriteResult, unexpected,
};
use crate::error::{Error, ErrorKind, ErrorOutcome};
use crate::runtime::{self, lock};
use crate::txn::{self, Commit, KeyTurn, Read};
use crate::types::{KeyRange, Revision};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;

/// A queue that does not advance for this long is left: its first task may not be polled at all.
const QUEUE_STALL_MAX: Duration = Duration::from_secs(1);
/// A turn lasts this many attempts. Writes that are under way when it begins may spoil the first.
const TURN_ATTEMPTS: u32 = 4;
const TURN_MIN: Duration = Duration::from_millis(100);
/// For so long a transaction only tries again: a turn costs two more writes.
const TURN_AFTER: Duration = Duration::from_millis(50);
/// A commit that takes longer than this, and than its closure, has probably waited for a turn.
const COMMIT_TIME: Duration = Duration::from_millis(100);

/// The queues of this process's transactions, for the keys that have one now.
#[derive(Debug, Default)]
pub(crate) struct Contention(Mutex<BTreeMap<Bytes, Arc<KeyQueue>>>);

#[derive(Debug, Default)]
struct KeyQueue {
    first: Arc<tokio::sync::Mutex<()>>,
    /// How many transactions have been the first one.
    served: AtomicU64,
}

/// A transaction in a [`KeyQueue`].
struct Queued<'a> {
    contention: &'a Contention,
    key: Bytes,
    queue: Option<Arc<KeyQueue>>,
    first: Option<OwnedMutexGuard<()>>,
}

impl Contention {
    /// Returns the first of `reads` that overlaps what is `written`, and whose key has a queue.
    fn find_queued<'a>(&self, reads: &'a [Read], written: &[KeyRange]) -> Option<&'a Read> {
        let queues = lock(&self.0);
        reads.iter().find(|read| queues.contains_key(&first_key(read)) && is_written(read, written))
    }

    /// Waits to be the first in the queue of `key`, unless that stalls.
    async fn wait(&self, key: Bytes) -> Queued<'_> {
        let queue = lock(&self.0).entry(key.clone()).or_default().clone();
        let mut queued = Queued { contention: self, key, queue: Some(queue), first: None };
        let queue = queued.queue.as_ref().expect("it is taken only when this is dropped");

        let mut first = std::pin::pin!(queue.first.clone().lock_owned());
        loop {
            let served = queue.served.load(Ordering::Relaxed);
            if let Ok(first) = tokio::time::timeout(QUEUE_STALL_MAX, &mut first).await {
                queue.served.fetch_add(1, Ordering::Relaxed);
                queued.first = Some(first);
                return queued;
            }
            if queue.served.load(Ordering::Relaxed) == served {
                return queued;
            }
        }
    }
}

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        // References are counted and given up under the lock, so exactly one is the last.
        let mut queues = lock(&self.contention.0);
        drop(self.queue.take());
        if queues.get(&self.key).is_some_and(|queue| Arc::strong_count(queue) == 1) {
            queues.remove(&self.key);
        }
    }
}

/// The attempts of one transaction.
pub(super) struct Attempts<'a> {
    store: &'a Store,
    deadline: Deadline,
    /// When the current attempt began.
    begun: Instant,
    /// When the first conflict was found, and the key of the last one.
    conflict: Option<(Instant, Bytes)>,
    /// It enters only one queue, so it never leads one while it waits in another.
    queued: Option<Queued<'a>>,
    turn: Option<KeyTurn>,
    may_take_turns: bool,
}

impl<'a> Attempts<'a> {
    pub(super) fn new(store: &'a Store) -> Self {
        Self {
            store,
            deadline: Deadline::after(store.timeout),
            begun: runtime::now(),
            conflict: None,
            queued: None,
            turn: None,
            may_take_turns: true,
        }
    }

    pub(super) async fn begin(&mut self) -> Result<Snapshot, Error> {
        self.begun = runtime::now();
        self.store()?.snapshot().await
    }

    /// Returns the store's revision after the commit; `None` once it is time for another attempt.
    pub(super) async fn commit(&mut self, commit: Commit) -> Result<Option<Revision>, Error> {
        let written = txn::written_ranges(&commit.writes);
        let closure_time = self.begun.elapsed();

        // It would overtake the transactions that wait for one of its keys.
        if self.queued.is_none()
            && let Some(read) = self.store.backend.contention().find_queued(&commit.reads, &written)
        {
            return self.wait_in_queue(read, closure_time).await.map(|()| None);
        }

        let reads = commit.reads.clone();
        let store = self.store()?;
        let turn = self.turn.as_ref().map(|turn| turn.id);
        let request = WriteRequest { turn, ..store.request(Write::Commit(commit), 0) };

        let sent = store.send(request).await;
        let attempt = self.begun.elapsed().min(closure_time + closure_time.max(COMMIT_TIME));

        match sent {
            Ok(WriteResult::Committed(revision)) => return Ok(Some(revision)),
            Ok(WriteResult::Conflict(at)) if (at as usize) < reads.len() => {
                let read = &reads[at as usize];
                if self.queued.is_none() && is_written(read, &written) {
                    self.wait_in_queue(read, attempt).await?;
                } else {
                    let rewritten = reads.iter().filter(|read| is_written(read, &written));
                    let rewritten = rewritten.take(KeyTurn::RANGES_MAX).map(Read::range).collect();
                    self.hold_off_rivals(read, rewritten, attempt).await?;
                }
            }
            Ok(other) => return Err(unexpected(&other)),
            // A concurrent call has used the key: the next attempt finds its result.
            Err(Error::IdempotencyMismatch) => self.back_off().await?,
            Err(Error::Overloaded { retry_after }) => self.pause(retry_after, attempt).await?,
            Err(error) => return Err(error),
        }
        Ok(None)
    }

    /// Pauses for up to the length of the last attempt.
    pub(super) async fn back_off(&self) -> Result<(), Error> {
        let attempt = self.begun.elapsed();
        self.pause(runtime::jitter(attempt), attempt).await
    }

    async fn pause(&self, time: Duration, attempt: Duration) -> Result<(), Error> {
        tokio::time::sleep(time.min(self.deadline.left() / 4)).await;
        self.check_time_for(attempt)
    }

    /// Records a conflict on `read`, and returns how long ago the first one was.
    fn record_conflict(&mut self, read: &Read) -> Duration {
        let since = self.conflict.as_ref().map_or_else(runtime::now, |(since, _)| *since);
        self.conflict = Some((since, first_key(read)));
        since.elapsed()
    }

    /// Waits for the transactions of this process that were first to conflict on `read`.
    async fn wait_in_queue(&mut self, read: &Read, attempt: Duration) -> Result<(), Error> {
        self.record_conflict(read);

        let waiting = self.store.backend.contention().wait(first_key(read));
        let queued = tokio::time::timeout(self.deadline.left(), waiting).await;
        self.queued = Some(queued.map_err(|_| self.late())?);
        self.check_time_for(attempt)
    }

    /// Waits until another attempt has a chance against whoever changes `read`, or the ranges that
    /// the transaction has both read and written.
    async fn hold_off_rivals(
        &mut self,
        read: &Read,
        rewritten: Vec<KeyRange>,
        attempt: Duration,
    ) -> Result<(), Error> {
        if self.record_conflict(read) >= TURN_AFTER {
            let mut ranges = rewritten;
            ranges.push(read.range());
            if self.take_turn(ranges, attempt).await {
                return self.check_time_for(attempt);
            }
        }
        self.pause(runtime::jitter(attempt), attempt).await
    }

    /// Waits for a turn on the last of `ranges`, and on as many other and earlier ones as it can
    /// have. Returns whether it has one.
    async fn take_turn(&mut self, ranges: Vec<KeyRange>, attempt: Duration) -> bool {
        let Ok(store) = self.store() else { return false };
        if !self.may_take_turns {
            return false;
        }

        let turn = self.turn.get_or_insert_with(|| KeyTurn {
            id: runtime::random_u128() as u64,
            ranges: Vec::new(),
            millis: 0,
        });
        for range in ranges {
            turn.ranges.retain(|known| *known != range);
            turn.ranges.insert(0, range);
        }
        turn.ranges.truncate(KeyTurn::RANGES_MAX);
        // The same keys in the same order keep its place.
        turn.ranges.sort_by_key(start_of);
        turn.millis =
            (TURN_ATTEMPTS * attempt).clamp(TURN_MIN, KeyTurn::TIME_MAX).as_millis() as u64;

        let taken = store.plain().write(Write::Turn(turn.clone())).await;
        self.may_take_turns = !taken.as_ref().is_err_and(|error| error.kind() == ErrorKind::Denied);
        taken.is_ok()
    }

    /// Returns a handle with the time that is left.
    fn store(&self) -> Result<Store, Error> {
        self.deadline.check().map_err(|_| self.late())?;

        let timeout = self.deadline.left();
        Ok(Store { consistency: ReadConsistency::Linearizable, timeout, ..self.store.clone() })
    }

    /// An attempt that the deadline cuts off may have an unknown outcome.
    fn check_time_for(&self, attempt: Duration) -> Result<(), Error> {
        if self.deadline.left() < 2 * attempt { Err(self.late()) } else { Ok(()) }
    }

    fn late(&self) -> Error {
        let waited = self.store.timeout.saturating_sub(self.deadline.left());
        match self.conflict.clone() {
            Some((_, key)) => Error::Contended { key, waited },
            None => Error::Timeout { waited, outcome: ErrorOutcome::NotApplied },
        }
    }
}

impl Drop for Attempts<'_> {
    fn drop(&mut self) {
        let Some(KeyTurn { id, .. }) = self.turn else { return };

        // After an error, the turn ends by itself.
        let store = self.store.plain();
        let end = Write::Turn(KeyTurn { id, ranges: Vec::new(), millis: 0 });
        drop(self.store.runtime().spawn(async move { drop(store.write(end).await) }));
    }
}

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
