//! Puts, and when their keys expire.

use super::{Expiry, Lease, Op, Store, Write, WriteResult, Written, unexpected};
use crate::error::{Error, Rejection};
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
    expiry: Expiry,
    state: PutState<T>,
}

type PutFuture<T> = BoxFuture<'static, Result<T, Error>>;

enum PutState<T> {
    /// Not polled yet, so the expiry can still change. The function creates the future.
    New(Box<dyn FnOnce(Expiry) -> PutFuture<T> + Send>),
    Running(PutFuture<T>),
    Done,
}

impl<T> fmt::Debug for PutRequest<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PutRequest").field("expiry", &self.expiry).finish_non_exhaustive()
    }
}

impl PutRequest {
    pub(super) fn unconditional(store: Store, key: Bytes, value: Bytes) -> Self {
        Self::new(move |expiry| async move {
            let put = Write::Put { key, value, expiry: expiry.into() };
            match store.runtime().run(store.write(put)).await? {
                WriteResult::Put(written) => Ok(written),
                other => Err(unexpected(&other)),
            }
        })
    }
}

impl<T> PutRequest<T> {
    /// Creates a request that calls `apply` when it is first polled. `apply` gets the expiry that
    /// the caller has set by then.
    pub(super) fn new<F>(apply: impl FnOnce(Expiry) -> F + Send + 'static) -> Self
    where
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        let state = PutState::New(Box::new(|expiry| Box::pin(apply(expiry))));
        Self { expiry: Expiry::Never, state }
    }

    /// Attaches the key to `lease`, so that the key is removed when the lease ends. A later put
    /// without a lease detaches it.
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
        self.expiry(Expiry::Lease(lease.into()))
    }

    /// Deletes the key after `ttl` (not zero), unless it is stored again before. The time
    /// also passes while the store is closed.
    ///
    /// Read the deadline from [`KeyValue::expires_at`](crate::KeyValue::expires_at), and extend it
    /// with [`Store::set_ttl`].
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// store.put("session/7", "ann").ttl(std::time::Duration::from_secs(1800)).await?;
    /// # Ok(()) }
    /// ```
    pub fn ttl(self, ttl: Duration) -> Self {
        self.expiry(Expiry::after(ttl))
    }

    /// Sets when the key expires. With [`Expiry::Keep`], it keeps its lease or its deadline.
    pub fn expiry(self, expiry: Expiry) -> Self {
        Self { expiry, ..self }
    }
}

impl Store {
    /// Deletes `key` after `ttl` (not zero), in place of its current deadline or lease. Returns
    /// `false` if the key does not exist.
    ///
    /// The key keeps its value, but gets a new version, which watchers see as a put.
    ///
    /// Not cancel safe: if the future is dropped, the write may still be applied.
    ///
    /// # Errors
    /// As [`put`](Self::put).
    pub async fn set_ttl(&self, key: impl AsRef<[u8]>, ttl: Duration) -> Result<bool, Error> {
        match self.txn().then([Op::set_expiry(key, Expiry::after(ttl))]).commit().await {
            Ok(_) => Ok(true),
            Err(Error::Rejected(Rejection::KeyNotFound)) => Ok(false),
            Err(error) => Err(error),
        }
    }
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
            PutState::New(apply) => apply(self.expiry),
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
