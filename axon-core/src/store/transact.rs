//! Runs a closure as a transaction, and again after a conflict.
//!
//! * An attempt reads one snapshot, and buffers its writes. Its [`Commit`] is applied only if the reads are still
//!   current, so transactions are serializable.
//! * Transactions of one replica or client that conflict on a key take turns. A hot key has about one contender for each
//!   of them, however many tasks write it. Turns only save work: nothing depends on them.
//! * Under an idempotency key the result is stored with the commit. Each attempt looks for it first, because the closure
//!   may decide differently once its own writes are applied.

use super::transaction::Transaction;
use super::{Deadline, ReadConsistency, Snapshot, Store, Write, WriteResult, unexpected};
use crate::error::{Error, ErrorOutcome, check_len};
use crate::runtime;
use crate::txn::{Commit, Read};
use crate::types::Revision;
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::ops::Bound;
use std::time::Duration;
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

/// The longest result of a transaction under an idempotency key, in bytes of JSON.
pub const RESULT_BYTES_MAX: usize = 4 << 10;
/// Queues for contended keys: enough that two hot keys rarely share one.
const QUEUES: usize = 256;

/// The queues of transactions that conflict, by the hash of the key.
#[derive(Debug)]
pub(crate) struct Contention(Box<[Mutex<()>]>);

impl Default for Contention {
    fn default() -> Self {
        Self((0..QUEUES).map(|_| Mutex::default()).collect())
    }
}

/// How a transaction has ended.
pub(super) enum Committed<T> {
    /// This call has committed it, and the store had this revision afterwards.
    Now(Revision, T),
    /// An earlier call with the same idempotency key has, with this encoded result.
    Earlier(Revision, Bytes),
}

impl Store {
    /// Runs `body` as a serializable transaction, and returns its result.
    ///
    /// `body` reads one snapshot and its own writes. If it returns `Ok`, its writes are applied once, under one revision,
    /// provided that nothing it read has changed. Otherwise a clone of `body` runs again after a pause, until this
    /// handle's timeout. So it should have no effects outside the store. If it returns `Err`, nothing is written, and
    /// the error is returned. Reads are linearizable, whatever the consistency of this handle.
    ///
    /// Under an [idempotency key](Self::with_idempotency_key) the result is stored as JSON, which is why `T` must be
    /// serializable. A repeated call returns it without running `body`: closures cannot be compared, so the key alone
    /// identifies the transaction.
    ///
    /// Not cancel safe: if the future is dropped, the writes may still be applied, but only once.
    ///
    /// # Errors
    /// The error of `body`. [`Error::Timeout`] if conflicts go on; [`Error::TooMany`] beyond 512 written keys;
    /// [`Error::TooCostly`] if it has read more than a commit can validate; [`Error::TooLarge`] if a result that must be
    /// stored exceeds [`RESULT_BYTES_MAX`]; and as [`put`](Self::put).
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// use axon_core::Error;
    ///
    /// store.put("draft", "hello").await?;
    /// let published = store
    ///     .transact(async |tx| {
    ///         let Some(draft) = tx.get("draft").await? else { return Ok(false) };
    ///         tx.put("page", draft.value);
    ///         tx.delete("draft");
    ///         Ok::<_, Error>(true)
    ///     })
    ///     .await?;
    /// assert!(published);
    /// # Ok(()) }
    /// ```
    // With `AsyncFnMut`, the compiler cannot prove that the future is `Send` if the closure captures a reference.
    pub async fn transact<T, E>(
        &self,
        body: impl AsyncFnOnce(&Transaction) -> Result<T, E> + Clone,
    ) -> Result<T, E>
    where
        T: Serialize + DeserializeOwned,
        E: From<Error>,
    {
        let encode = |result: &T| {
            let encoded = serde_json::to_vec(result)?;
            check_len("result", encoded.len(), RESULT_BYTES_MAX)?;
            // A result that cannot be decoded must fail now, not when the call is repeated.
            serde_json::from_slice::<T>(&encoded)?;
            Ok(encoded)
        };
        match self.run_transaction(b"", body, encode).await? {
            Committed::Now(_, result) => Ok(result),
            Committed::Earlier(_, result) => {
                serde_json::from_slice(&result).map_err(|_| Error::IdempotencyMismatch.into())
            }
        }
    }

    /// Runs `body` until it commits. Under an idempotency key, `encode` makes the stored result, and a repeated call must
    /// have the same `name`.
    pub(super) async fn run_transaction<T, E: From<Error>>(
        &self,
        name: &[u8],
        body: impl AsyncFnOnce(&Transaction) -> Result<T, E> + Clone,
        encode: impl Fn(&T) -> Result<Vec<u8>, Error>,
    ) -> Result<Committed<T>, E> {
        let name = xxh3_64(name).to_be_bytes();
        // `body` is not polled in the backend's runtime: its timers and tasks belong to the caller's.
        let runtime = self.runtime();
        let mut attempts = runtime.poll(|| Attempts::new(self));
        loop {
            let snapshot = runtime.run(attempts.begin()).await?;
            if let Some((revision, result)) =
                runtime.run(self.earlier_commit(&snapshot, name)).await?
            {
                return Ok(Committed::Earlier(revision, result));
            }
            let transaction = Transaction::new(snapshot);
            let result = body.clone()(&transaction).await;
            if transaction.is_compacted() {
                drop(result);
                runtime.run(attempts.back_off(None)).await?;
                continue;
            }
            let result = result?;
            let mut commit = transaction.into_commit();
            if self.idempotency_key.is_some() {
                commit.memo = [&name[..], &encode(&result)?].concat().into();
            } else if commit.writes.is_empty() {
                return Ok(Committed::Now(commit.revision, result));
            }
            if let Some(revision) = runtime.run(attempts.commit(commit)).await? {
                return Ok(Committed::Now(revision, result));
            }
        }
    }

    /// Returns the revision and the result of the transaction that has used this handle's idempotency key.
    async fn earlier_commit(
        &self,
        snapshot: &Snapshot,
        name: [u8; 8],
    ) -> Result<Option<(Revision, Bytes)>, Error> {
        let Some(key) = &self.idempotency_key else { return Ok(None) };
        let (store, user) = (snapshot.store(), self.user.as_deref());
        match store.backend.committed(store.reading(None), user, key).await? {
            None => Ok(None),
            Some((revision, memo)) if memo.starts_with(&name) => {
                Ok(Some((revision, memo.slice(name.len()..))))
            }
            Some(_) => Err(Error::IdempotencyMismatch),
        }
    }
}

/// The attempts of one transaction.
struct Attempts<'a> {
    store: &'a Store,
    deadline: Deadline,
    /// When the current attempt began.
    begun: Instant,
    /// Whether it has waited in a queue. It does so once, so it never holds one turn while it waits for another.
    has_queued: bool,
    turn: Option<MutexGuard<'a, ()>>,
}

impl<'a> Attempts<'a> {
    fn new(store: &'a Store) -> Self {
        let deadline = Deadline::after(store.timeout);
        Self { store, deadline, begun: runtime::now(), has_queued: false, turn: None }
    }

    /// Returns a handle with the time that is left.
    fn store(&self) -> Result<Store, Error> {
        self.deadline.check()?;
        let (timeout, consistency) = (self.deadline.left(), ReadConsistency::Linearizable);
        Ok(Store { consistency, timeout, ..self.store.clone() })
    }

    async fn begin(&mut self) -> Result<Snapshot, Error> {
        self.begun = runtime::now();
        self.store()?.snapshot().await
    }

    /// Returns the store's revision after the commit; `None` once it is time for another attempt.
    async fn commit(&mut self, commit: Commit) -> Result<Option<Revision>, Error> {
        let queues: Vec<_> = commit.reads.iter().map(|read| self.queue(read)).collect();
        let is_busy = |queue: &&Mutex<()>| !self.has_queued && queue.try_lock().is_err();
        let mut contended = queues.iter().copied().find(is_busy);
        if contended.is_none() {
            match self.store()?.write(Write::Commit(commit)).await {
                Ok(WriteResult::Committed(revision)) => return Ok(Some(revision)),
                Ok(WriteResult::Conflict(read)) => contended = queues.get(read as usize).copied(),
                Ok(other) => return Err(unexpected(&other)),
                // A concurrent call has used the key: the next attempt finds its result.
                Err(Error::IdempotencyMismatch) => {}
                Err(Error::Overloaded { retry_after }) => self.pause(retry_after).await,
                Err(error) => return Err(error),
            }
        }
        self.back_off(contended).await.map(|()| None)
    }

    async fn back_off(&mut self, contended: Option<&'a Mutex<()>>) -> Result<(), Error> {
        let attempt = self.begun.elapsed();
        let mut pause = attempt;
        if let Some(queue) = contended.filter(|_| !self.has_queued) {
            self.has_queued = true;
            // The task that has the turn may be slow, or not be polled at all.
            self.turn = tokio::time::timeout(self.deadline.left() / 2, queue.lock()).await.ok();
            // Without gaps between its turns, the leader would always be faster than the other replicas.
            pause *= 4;
        }
        self.pause(runtime::jitter(pause)).await;
        // An attempt that the deadline cuts off may have an unknown outcome.
        if self.deadline.left() < 2 * attempt {
            let waited = self.store.timeout.saturating_sub(self.deadline.left());
            return Err(Error::Timeout { waited, outcome: ErrorOutcome::NotApplied });
        }
        Ok(())
    }

    async fn pause(&self, time: Duration) {
        tokio::time::sleep(time.min(self.deadline.left() / 4)).await;
    }

    fn queue(&self, read: &Read) -> &'a Mutex<()> {
        let key: &[u8] = match read {
            Read::Key { key, .. } => key,
            Read::Range { range, .. } => match &range.start {
                Bound::Included(key) | Bound::Excluded(key) => key,
                Bound::Unbounded => &[],
            },
        };
        &self.store.backend.contention().0[xxh3_64(key) as usize % QUEUES]
    }
}
