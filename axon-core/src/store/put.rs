//! Puts, with or without a lease.

use super::{Lease, Store, Write, WriteResult, Written, unexpected};
use crate::error::Error;
use crate::txn::KeyLease;
use crate::types::LeaseId;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

/// A put that is applied when it is awaited. Created by [`Store::put`] and [`Store::put_if`].
#[must_use = "a put is applied only when it is awaited"]
pub struct PutRequest<T = Written> {
    lease: KeyLease,
    state: PutState<T>,
}

type PutFuture<T> = BoxFuture<'static, Result<T, Error>>;

enum PutState<T> {
    /// Not polled yet, so the lease can still change. The function creates the future.
    New(Box<dyn FnOnce(KeyLease) -> PutFuture<T> + Send>),
    Running(PutFuture<T>),
    Done,
}

impl<T> fmt::Debug for PutRequest<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PutRequest").field("lease", &self.lease).finish_non_exhaustive()
    }
}

impl PutRequest {
    pub(super) fn unconditional(store: Store, key: Bytes, value: Bytes) -> Self {
        Self::new(KeyLease::None, move |lease| async move {
            let put = Write::Put { key, value, lease };
            match store.runtime().run(store.write(put)).await? {
                WriteResult::Put(written) => Ok(written),
                other => Err(unexpected(&other)),
            }
        })
    }
}

impl<T> PutRequest<T> {
    /// Creates a request that calls `apply` when it is first polled. `apply` gets the lease that
    /// the caller has set by then, or else `lease`.
    pub(super) fn new<F>(
        lease: KeyLease,
        apply: impl FnOnce(KeyLease) -> F + Send + 'static,
    ) -> Self
    where
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        let state = PutState::New(Box::new(|lease| Box::pin(apply(lease))));
        Self { lease, state }
    }

    /// Attaches the key to `lease`, so that the key is removed when the lease ends. A later
    /// [`Store::put`] without a lease detaches it.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// let lease = store.lease(std::time::Duration::from_secs(10)).await?;
    /// store.put("worker/1", "10.0.0.7").lease(&lease).await?;
    /// lease.revoke().await?;
    /// assert_eq!(store.get("worker/1").await?, None);
    /// # Ok(()) }
    /// ```
    pub fn lease(self, lease: impl Into<LeaseId>) -> Self {
        self.key_lease(KeyLease::Attached(lease.into()))
    }

    /// Removes the key after `ttl` (at least 1 s), unless it is stored again before.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// store.put("session/7", "ann").ttl(std::time::Duration::from_secs(1800)).await?;
    /// # Ok(()) }
    /// ```
    pub fn ttl(self, ttl: Duration) -> Self {
        self.key_lease(KeyLease::New { ttl_millis: millis(ttl) })
    }

    /// Sets the lease that the key has after the put.
    pub fn key_lease(self, lease: KeyLease) -> Self {
        Self { lease, ..self }
    }
}

/// Converts a time to live to milliseconds. Saturates, so that an overlong TTL is rejected later
/// instead of wrapping around.
pub(super) fn millis(ttl: Duration) -> u64 {
    u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX)
}

impl From<&Lease> for LeaseId {
    fn from(lease: &Lease) -> Self {
        lease.id()
    }
}

impl<T> Future for PutRequest<T> {
    type Output = Result<T, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let mut running = match std::mem::replace(&mut self.state, PutState::Done) {
            PutState::New(apply) => apply(self.lease),
            PutState::Running(running) => running,
            PutState::Done => panic!("a put was polled after completion"),
        };

        let polled = running.as_mut().poll(context);
        if polled.is_pending() {
            self.state = PutState::Running(running);
        }
        polled
    }
}
