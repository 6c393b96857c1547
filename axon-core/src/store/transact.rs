//! Runs a closure as a transaction, and again after a conflict.
//!
//! * An attempt reads one snapshot, and buffers its writes. Its [`Commit`] is applied only if the reads are still
//!   current, so transactions are serializable.
//! * Transactions that conflict take turns, so that none starves (`attempts.rs`).
//! * Under an idempotency key the result is stored with the commit. Each attempt looks for it first, because the closure
//!   may decide differently once its own writes are applied.

use super::attempts::Attempts;
use super::transaction::Transaction;
use super::{Codec, Json, Snapshot, Store};
use crate::error::{Error, check_len};
use crate::types::Revision;
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use xxhash_rust::xxh3::xxh3_64;

/// The longest result of a transaction under an idempotency key, in bytes of JSON.
pub const RESULT_BYTES_MAX: usize = 4 << 10;

/// The result of a transaction with its revision. Returned by [`Store::transact_with_revision`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Transacted<T> {
    /// What the closure has returned.
    pub result: T,
    /// The revision of its writes. If they changed nothing, one at which its reads were current.
    pub revision: Revision,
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
    /// provided that nothing it read has changed. Otherwise a clone of `body` runs again, until this
    /// handle's timeout. So it should have no effects outside the store. If it returns `Err`, nothing is written, and
    /// the error is returned. Reads are linearizable, whatever the consistency of this handle.
    ///
    /// After repeated conflicts the transaction takes a turn: other writes of the keys in conflict
    /// wait for its next attempt, each for 2 s at most. That needs the permission to write those keys.
    ///
    /// Under an [idempotency key](Self::with_idempotency_key) the result is stored as JSON, which is why `T` must be
    /// serializable. A repeated call returns it without running `body`: closures cannot be compared, so the key alone
    /// identifies the transaction.
    ///
    /// Not cancel safe: if the future is dropped, the writes may still be applied, but only once.
    ///
    /// # Errors
    /// The error of `body`. [`Error::Contended`] if conflicts go on; [`Error::TooMany`] beyond 512 written keys;
    /// [`Error::TooCostly`] if it has read more than a commit can validate; [`Error::TooLarge`] if a result that must be
    /// stored exceeds [`RESULT_BYTES_MAX`]; and as [`put`](Self::put). [`Error::ResultLost`]: an
    /// earlier call with the same idempotency key was applied, and its result is not a `T`.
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
        Ok(self.transact_with_revision(body).await?.result)
    }

    /// Like [`transact`](Self::transact), but also returns the revision: for a
    /// [`barrier`](super::Live::barrier), a read of [at least](super::ReadConsistency::AtLeast) that
    /// revision, or an [`undo`](Self::undo).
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
            let encoded = Json::encode(result)?;
            check_len("result", encoded.len(), RESULT_BYTES_MAX)?;
            Ok(encoded)
        };

        match self.run_transaction(b"", body, encode).await? {
            Committed::Now(revision, result) => Ok(Transacted { result, revision }),
            Committed::Earlier(revision, encoded) => match Json::decode(&encoded) {
                Ok(result) => Ok(Transacted { result, revision }),
                Err(error) => Err(Error::from(error).after_write(revision).into()),
            },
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
                runtime.run(attempts.back_off()).await?;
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
