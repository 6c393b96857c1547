//! Optimistic transactions: runs a closure, and runs it again after a conflict.
//!
//! * An attempt reads one snapshot (`transaction.rs`) and buffers its writes (`write_buffer.rs`).
//!   One [`Commit`](crate::txn::Commit) then validates the reads and applies the writes, so
//!   transactions are serializable.
//! * Transactions that conflict queue up and take advisory locks, so that none starves
//!   (`attempts.rs`).
//! * Under an idempotency key, the closure's result is stored with the commit, and each attempt
//!   looks for it first. Running the closure again would not do: at a new snapshot it sees its own
//!   writes, its first snapshot may be compacted before the key expires, and it need not be
//!   deterministic.
//!
//! [`Typed::update`](super::Typed::update) and [`Store::undo`] are built on this.

mod attempts;
mod transaction;
mod typed_reads;
mod write_buffer;

pub(crate) use attempts::Contention;
pub(super) use transaction::RangeSelection;
pub use transaction::{PendingPut, Transaction};
pub(super) use typed_reads::TypedRead;

use super::{Codec, Json, Snapshot, Store, StoredCommit};
use crate::error::{Error, Limit, Rejection, check_len};
use crate::types::Revision;
use attempts::{Attempts, CommitResult};
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The longest result of a transaction under an idempotency key, in bytes of JSON.
pub const RESULT_BYTES_MAX: usize = 4 << 10;

/// The result of a transaction with its revision. Returned by [`Store::transact_with_revision`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Transacted<T> {
    /// What the closure has returned.
    pub result: T,
    /// The revision of the writes. If they changed nothing, a revision at which the reads were
    /// current.
    pub revision: Revision,
}

impl<T> Transacted<T> {
    /// Creates a result, for example in a test.
    pub fn new(result: T, revision: Revision) -> Self {
        Self { result, revision }
    }
}

/// How a transaction has ended.
pub(super) enum Committed<T> {
    /// This call has committed it.
    Now(Transacted<T>),
    /// An earlier call with the same idempotency key has committed it. The result is encoded.
    Earlier(Transacted<Bytes>),
}

impl Store {
    /// Runs `body` as a serializable transaction, and returns its result.
    ///
    /// `body` reads one snapshot and its own writes. If it returns `Ok` and nothing that it read
    /// has changed, its writes are applied once, under one revision. After a conflict a clone of
    /// `body` runs again, until this handle's timeout, so it should have no effects outside the
    /// store. If it returns `Err`, nothing is written, and the error is returned. Reads are
    /// linearizable, whatever the consistency of this handle.
    ///
    /// After repeated conflicts the transaction takes an advisory lock: other writes of the keys in
    /// conflict wait for its next attempt, each for 2 s at most. That needs the permission to write
    /// those keys.
    ///
    /// Under an [idempotency key](Self::with_idempotency_key) the result is stored as JSON, which
    /// is why `T` must be serializable. A repeated call returns it without running `body`: closures
    /// cannot be compared, so the key and the [fingerprint](Self::with_fingerprint) identify the
    /// transaction.
    ///
    /// Not cancel safe: if the future is dropped, the writes may still be applied, but only once.
    ///
    /// # Errors
    /// * The error of `body`.
    /// * [`Error::Contended`] if the conflicts continue until the timeout.
    /// * [`Rejection::TooMany`] beyond 512 written keys.
    /// * [`Rejection::TooCostly`] if `body` has read more than a commit can validate.
    /// * [`Rejection::TooLarge`] if a result that must be stored exceeds [`RESULT_BYTES_MAX`].
    /// * [`Error::ResultLost`] if an earlier call with the same idempotency key was applied, and
    ///   its result is not a `T`.
    /// * The errors of [`put`](Self::put).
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
    // `body` is not an `AsyncFnMut`, because the compiler then cannot prove that the future is
    // `Send` if the closure captures a reference. Such a transaction could not be spawned.
    pub async fn transact<T, E>(
        &self,
        body: impl AsyncFnOnce(&Transaction) -> Result<T, E> + Clone,
    ) -> Result<T, E>
    where
        T: Serialize + DeserializeOwned,
        E: From<Error>,
    {
        Ok(self.transact_with_revision(body).await?.result)
    }

    /// Like [`transact`](Self::transact), but also returns the revision: for a
    /// [`barrier`](super::Live::barrier), an [`undo`](Self::undo), or a read of
    /// [at least](super::ReadConsistency::AtLeast) that revision.
    ///
    /// Not cancel safe: if the future is dropped, the writes may still be applied, but only once.
    ///
    /// # Errors
    /// As [`transact`](Self::transact).
    pub async fn transact_with_revision<T, E>(
        &self,
        body: impl AsyncFnOnce(&Transaction) -> Result<T, E> + Clone,
    ) -> Result<Transacted<T>, E>
    where
        T: Serialize + DeserializeOwned,
        E: From<Error>,
    {
        let encode = |result: &T| {
            let encoded = Json.encode(result)?;
            check_len(Limit::Result, encoded.len(), RESULT_BYTES_MAX)?;
            Ok(encoded)
        };

        // A closure has no name to compare, so the idempotency key and the fingerprint identify it.
        match self.run_transaction(b"", body, encode).await? {
            Committed::Now(transacted) => Ok(transacted),
            Committed::Earlier(Transacted { result, revision }) => match Json.decode(&result) {
                Ok(result) => Ok(Transacted { result, revision }),
                Err(error) => Err(Error::from(error).after_write(revision).into()),
            },
        }
    }

    /// Runs `body` until it commits.
    ///
    /// Under an idempotency key, the commit stores a hash of `name` and the fingerprint, followed
    /// by the result as `encode` returns it. A repeated call must have the same hash.
    pub(super) async fn run_transaction<T, E: From<Error>>(
        &self,
        name: &[u8],
        body: impl AsyncFnOnce(&Transaction) -> Result<T, E> + Clone,
        encode: impl Fn(&T) -> Result<Vec<u8>, Error>,
    ) -> Result<Committed<T>, E> {
        self.run_transaction_from(None, name, body, encode).await
    }

    /// Like [`run_transaction`](Self::run_transaction). If there is a `first_revision`, the first
    /// attempt reads that one. So the result may be stale if `body` writes nothing.
    pub(super) async fn run_transaction_from<T, E: From<Error>>(
        &self,
        first_revision: Option<Revision>,
        name: &[u8],
        body: impl AsyncFnOnce(&Transaction) -> Result<T, E> + Clone,
        encode: impl Fn(&T) -> Result<Vec<u8>, Error>,
    ) -> Result<Committed<T>, E> {
        let name_hash = xxh3_64_with_seed(name, self.fingerprint).to_be_bytes();
        let runtime = self.runtime();
        let mut attempts = runtime.poll(|| Attempts::new(self, first_revision));

        loop {
            let snapshot = runtime.run(attempts.begin()).await?;
            if let Some(earlier) = runtime.run(self.earlier_commit(&snapshot, name_hash)).await? {
                return Ok(Committed::Earlier(earlier));
            }

            // `body` runs outside the backend's runtime: its timers and tasks are the caller's.
            let transaction = Transaction::new(snapshot);
            let result = body.clone()(&transaction).await;

            // The result does not count if a read has failed because the snapshot was compacted.
            if transaction.is_compacted() {
                drop(result);
                runtime.run(attempts.back_off()).await?;
                continue;
            }
            let result = result?;

            let minimum_read = transaction.minimum_read();
            let mut commit = transaction.into_commit()?;
            if self.idempotency_key.is_some() {
                commit.stored_result = [&name_hash[..], &encode(&result)?].concat().into();
            } else if commit.writes.is_empty() {
                // All reads came from one linearizable snapshot, so there is nothing to validate.
                return Ok(Committed::Now(Transacted { result, revision: commit.revision }));
            }

            match runtime.run(attempts.commit(commit, minimum_read)).await? {
                CommitResult::Applied(revision) => {
                    return Ok(Committed::Now(Transacted { result, revision }));
                }
                CommitResult::Retry => {}
            }
        }
    }

    /// Returns the transaction that has already used this handle's idempotency key, if any.
    async fn earlier_commit(
        &self,
        snapshot: &Snapshot,
        name_hash: [u8; 8],
    ) -> Result<Option<Transacted<Bytes>>, Error> {
        let Some(key) = &self.idempotency_key else { return Ok(None) };

        let pinned = snapshot.store();
        let lookup = pinned.backend.committed(pinned.read_options(None), self.user.as_deref(), key);
        let Some(StoredCommit { revision, stored_result }) = lookup.await? else { return Ok(None) };

        if !stored_result.starts_with(&name_hash) {
            return Err(Rejection::IdempotencyMismatch.into());
        }
        Ok(Some(Transacted { result: stored_result.slice(name_hash.len()..), revision }))
    }
}
