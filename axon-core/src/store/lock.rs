//! Locks with a fencing token. The holder of a lock is the first in its queue (`queue.rs`).

use super::queue::{self, LockKey, LockKeyEdit, QueueRequest};
use super::{Lease, QueuePart, Store, Transaction, TxnRequest};
use crate::error::Error;
use crate::types::{KeyValue, LeaseId, Revision, key_bytes};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use std::time::Duration;

impl Store {
    /// Waits for the lock `name`, in a fair queue. Await the returned request.
    ///
    /// # No lock without a token
    ///
    /// No lock service can stop a holder that was paused, and continues after its lock was given to
    /// somebody else. The resource that the lock protects must reject such a holder. It does so by
    /// checking the guard's [`token`](LockGuard::token), which is higher for each new holder:
    ///
    /// * Axon itself: write with [`LockGuard::fence`] or [`LockGuard::txn`].
    /// * A database: store the token with the data, and update it only
    ///   `WHERE token <= $token`.
    /// * An object store: write with a condition on the version that was read, and reject objects
    ///   whose token, in their metadata, is higher.
    ///
    /// # Repeating a request
    ///
    /// All requests for this lock with the same [idempotency key](Self::with_idempotency_key) get
    /// the same lease, lock key and token, in any process. Once that lease has ended, they fail
    /// with [`Rejection::LeaseNotFound`](crate::Rejection::LeaseNotFound). The key has no effect on
    /// a request with a [`lease`](LockRequest::lease) of its own.
    ///
    /// An attempt never takes the lock from another one by giving up, or by dropping its guard:
    /// once two have used the lock key, it stays until it is [released](LockGuard::release) or no
    /// attempt has kept it alive for its time to live.
    ///
    /// # Errors
    /// [`Error::EmptyKey`]; [`Rejection::TooLarge`](crate::Rejection::TooLarge) if the name is too
    /// long, or the keys of the queue exceed 4 MiB; and as [`put`](Self::put).
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// use axon_core::Op;
    ///
    /// let lock = store.lock("jobs/nightly").await?;
    /// let report = lock.txn().then([Op::put("report", "done")]).commit().await?;
    /// assert!(report.succeeded, "otherwise the lock is lost, and nothing was written");
    /// lock.release().await?;
    /// # Ok(()) }
    /// ```
    pub fn lock(&self, name: impl AsRef<[u8]>) -> LockRequest {
        LockRequest { request: QueueRequest::new(self, name), wait: None }
    }

    /// Waits for the lock `name` like [`lock`](Self::lock), but at most for `wait`.
    ///
    /// # Errors
    /// [`Error::Held`] if somebody else still holds it; and as [`lock`](Self::lock).
    pub fn lock_within(&self, name: impl AsRef<[u8]>, wait: Duration) -> LockRequest {
        LockRequest { request: QueueRequest::new(self, name), wait: Some(wait) }
    }

    /// Takes the lock `name` if it is free and nobody waits for it.
    ///
    /// # Errors
    /// As [`lock_within`](Self::lock_within).
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// use axon_core::Error;
    ///
    /// let first = store.try_lock("jobs/nightly").await?;
    /// let Err(Error::Held { token, .. }) = store.try_lock("jobs/nightly").await else { panic!() };
    /// assert_eq!(token, first.token());
    /// # Ok(()) }
    /// ```
    pub fn try_lock(&self, name: impl AsRef<[u8]>) -> LockRequest {
        self.lock_within(name, Duration::ZERO)
    }

    /// Releases the lock `name` on behalf of the holder, or the waiter, that has `token`. If its
    /// lease was created for the lock, the lease ends too.
    ///
    /// Not cancel safe: if the future is dropped, the lock may still be released.
    ///
    /// # Errors
    /// [`Error::NotHeld`]; and as [`lock_queue`](Self::lock_queue) and [`put`](Self::put).
    pub async fn unlock(&self, name: impl AsRef<[u8]>, token: Revision) -> Result<(), Error> {
        let store = self.for_inner_calls();
        queue::edit_lock_key(&store, &key_bytes(name), token, LockKeyEdit::Remove).await?;
        Ok(())
    }

    /// Returns the holder of the lock `name`, then its waiters in their order. Each is a key with a
    /// `lease`, whose `create_revision` is the token.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// [`Rejection::TooLarge`](crate::Rejection::TooLarge) if the keys of the queue exceed 4 MiB;
    /// and as [`get`](Self::get).
    pub async fn lock_queue(&self, name: impl AsRef<[u8]>) -> Result<Vec<KeyValue>, Error> {
        Ok(queue::lock_keys(self, &key_bytes(name), QueuePart::All).await?.items)
    }

    /// Like [`lock_queue`](Self::lock_queue), but returns only `part` of the queue.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// As [`lock_queue`](Self::lock_queue).
    #[cfg(feature = "serve")]
    #[cfg_attr(not(any(clippy, doc)), deprecated = "unstable: only for Axon's programs")]
    pub async fn lock_queue_part(
        &self,
        name: impl AsRef<[u8]>,
        part: QueuePart,
    ) -> Result<Vec<KeyValue>, Error> {
        Ok(queue::lock_keys(self, &key_bytes(name), part).await?.items)
    }
}

/// A request for a lock, which is made when it is awaited. Created by [`Store::lock`].
#[derive(Debug)]
#[must_use = "a lock is requested only when this is awaited"]
pub struct LockRequest {
    request: QueueRequest,
    wait: Option<Duration>,
}

impl LockRequest {
    /// Sets how long the lock stays with a holder that has died: at least 1 s, default 10 s.
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.request.ttl = ttl;
        self
    }

    /// Attaches the lock to `lease`, so that they are lost together. By default a lock has its own
    /// lease. Guards with the same lease exclude each other like any others.
    pub fn lease(mut self, lease: &Lease) -> Self {
        self.request.lease = Some(lease.clone());
        self
    }

    /// Like [`lease`](Self::lease), but with etcd's rule: all requests with this lease share one
    /// lock key, and do not exclude each other. If `lease` was created for another lock, releasing
    /// either lock ends the lease.
    pub fn reentrant(mut self, lease: &Lease) -> Self {
        self.request.is_reentrant = true;
        self.lease(lease)
    }
}

impl IntoFuture for LockRequest {
    type Output = Result<LockGuard, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    /// Dropping the future leaves the queue.
    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { self.request.acquire(Bytes::new(), self.wait).await.map(LockGuard) })
    }
}

/// A held lock. Dropping it releases the lock in the background. If the process dies instead, the
/// lock is released after its [`ttl`](LockRequest::ttl).
#[derive(Debug)]
#[must_use = "dropping the guard releases the lock"]
pub struct LockGuard(pub(super) LockKey);

impl LockGuard {
    /// Returns the fencing token: a revision that is higher for each new holder of this lock.
    #[must_use]
    pub fn token(&self) -> Revision {
        self.0.token
    }

    /// Returns its lock key.
    #[must_use]
    pub fn key(&self) -> &Bytes {
        &self.0.key
    }

    /// Returns the lease of the lock. Unless you [provided](LockRequest::lease) the lease, it ends
    /// with the lock, and any keys that you attach to it are then removed.
    pub fn lease(&self) -> &Lease {
        &self.0.lease
    }

    /// Creates a transaction that is applied only while the lock is held. After that, its `or_else`
    /// is applied instead, and `succeeded` is false.
    pub fn txn(&self) -> TxnRequest {
        self.0.txn()
    }

    /// Lets `transaction` commit only while the lock is held.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// [`Error::NotHeld`] once the lock is lost: return it from the transaction. Otherwise as
    /// [`Transaction::get`].
    pub async fn fence(&self, transaction: &Transaction) -> Result<(), Error> {
        self.0.fence(transaction).await
    }

    /// Waits until the lock is lost: its lease has ended, or somebody else has released it.
    ///
    /// Cancel safe.
    pub async fn lost(&self) {
        self.0.lost().await;
    }

    /// Releases the lock, and returns once the next waiter can take it.
    ///
    /// Cancel safe: if the future is dropped, the lock is released in the background.
    ///
    /// # Errors
    /// As [`Store::put`]. The lock is then released in the background, or after its time to live.
    pub async fn release(self) -> Result<(), Error> {
        self.0.release().await
    }

    /// Gives up the guard without releasing the lock, and returns the lock's lease. Somebody else
    /// must keep that lease alive from then on.
    #[must_use]
    pub fn detach(self) -> LeaseId {
        self.0.detach()
    }
}
