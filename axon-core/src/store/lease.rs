//! A lease that keeps itself alive.

use super::Store;
use crate::error::Error;
use crate::runtime::{self, AbortOnDrop};
use crate::types::LeaseId;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// A lease is kept alive this many times in its time to live.
const RENEWALS: u32 = 3;
/// The pause after an attempt that failed.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// A lease that is kept alive for as long as this process has it. Created by [`Store::lease`]. Cheap to clone.
///
/// * When the last clone is dropped, the lease is revoked in the background, and its keys with it. If the process
///   dies instead, the lease ends after its time to live.
/// * It is [lost](Self::lost) when it was revoked, or could not be kept alive for its time to live. This process
///   notices that before the cluster ends the lease, unless its own clock stands still: see
///   [`Store::lock`](Store::lock) for writes that must not happen after that.
#[derive(Clone)]
pub struct Lease(Arc<LeaseInner>);

impl fmt::Debug for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lease")
            .field("id", &self.id())
            .field("ttl", &self.ttl())
            .field("is_lost", &self.is_lost())
            .finish_non_exhaustive()
    }
}

struct LeaseInner {
    store: Store,
    id: LeaseId,
    ttl: Duration,
    lost: watch::Receiver<bool>,
    /// Whether dropping it revokes the lease.
    owned: AtomicBool,
    _keeper: AbortOnDrop,
}

impl Store {
    /// Creates a lease that lasts `ttl`, at least 1 s, after it was last kept alive. The returned handle keeps it
    /// alive.
    ///
    /// Not cancel safe: if the future is dropped, a lease may exist until `ttl` has passed.
    ///
    /// # Errors
    /// [`Error::InvalidTtl`]; and as [`put`](Self::put).
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// let lease = store.lease(std::time::Duration::from_secs(10)).await?;
    /// store.put("worker/1", "10.0.0.7").lease(&lease).await?;
    /// tokio::select! {
    ///     () = lease.lost() => println!("the other services do not see this one any more"),
    ///     () = async { /* serve */ } => {}
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn lease(&self, ttl: Duration) -> Result<Lease, Error> {
        let granted = self.runtime().poll(runtime::now);
        let id = self.leases().grant(None, ttl).await?;
        let (lost_sender, lost) = watch::channel(false);
        let store = self.plain();
        let keeping = keep_alive(store.clone(), id, ttl, granted);
        let keeper = self.runtime().spawn(async move {
            keeping.await;
            lost_sender.send_replace(true);
        });
        let owned = AtomicBool::new(true);
        let inner = LeaseInner { store, id, ttl, lost, owned, _keeper: AbortOnDrop(keeper) };
        Ok(Lease(Arc::new(inner)))
    }

    /// Returns a handle on a lease that somebody else keeps alive, such as a client of this process. The handle
    /// only reports that the lease [is lost](Lease::lost), soon after its end.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// [`Error::LeaseNotFound`]; and as [`Leases::get`](super::Leases::get).
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// let id = store.leases().grant(None, std::time::Duration::from_secs(10)).await?;
    /// let lock = store.lock("jobs/nightly").lease(&store.foreign_lease(id).await?).await?;
    /// assert_eq!(lock.detach(), id);
    /// # Ok(()) }
    /// ```
    pub async fn foreign_lease(&self, id: LeaseId) -> Result<Lease, Error> {
        let status = self.leases().get(id).await?;
        let (lost_sender, lost) = watch::channel(false);
        let ended = end(self.clone(), id, status.remaining);
        let observer = self.runtime().spawn(async move {
            ended.await;
            lost_sender.send_replace(true);
        });
        let (store, ttl, owned) = (self.clone(), status.ttl, AtomicBool::new(false));
        let inner = LeaseInner { store, id, ttl, lost, owned, _keeper: AbortOnDrop(observer) };
        Ok(Lease(Arc::new(inner)))
    }
}

impl Lease {
    /// Returns its id.
    #[must_use]
    pub fn id(&self) -> LeaseId {
        self.0.id
    }

    /// Returns its time to live.
    #[must_use]
    pub fn ttl(&self) -> Duration {
        self.0.ttl
    }

    /// Reports whether it is lost.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        // The task that keeps it alive may have ended with the replica.
        *self.0.lost.borrow() || self.0.lost.has_changed().is_err()
    }

    /// Reports whether there are other clones.
    pub(super) fn is_shared(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }

    /// Waits until it is lost.
    ///
    /// Cancel safe.
    pub async fn lost(&self) {
        let _ = self.0.lost.clone().wait_for(|lost| *lost).await;
    }

    /// Revokes it now, and removes its keys. Other clones are lost.
    ///
    /// Not cancel safe: if the future is dropped, it may still be revoked.
    ///
    /// # Errors
    /// As [`Store::put`]. A lease that has already ended is no error.
    pub async fn revoke(self) -> Result<(), Error> {
        match self.0.store.leases().revoke(self.0.id).await {
            Ok(_) | Err(Error::LeaseNotFound { .. }) => {
                self.0.owned.store(false, Ordering::Relaxed);
                Ok(())
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the id, and does not revoke the lease when the last clone is dropped: somebody else keeps it
    /// alive from here on.
    #[must_use]
    pub fn detach(self) -> LeaseId {
        self.0.owned.store(false, Ordering::Relaxed);
        self.0.id
    }
}

impl Drop for LeaseInner {
    fn drop(&mut self) {
        if *self.owned.get_mut() {
            let (store, id) = (self.store.clone(), self.id);
            // After an error, the lease ends by itself.
            drop(self.store.runtime().spawn(async move { drop(store.leases().revoke(id).await) }));
        }
    }
}

/// Waits for the end of a lease, which is `remaining` away or later.
async fn end(store: Store, id: LeaseId, mut remaining: Duration) {
    loop {
        tokio::time::sleep(remaining.max(RETRY_INTERVAL)).await;
        remaining = match store.leases().get(id).await {
            Ok(status) => status.remaining,
            Err(Error::LeaseNotFound { .. }) => return,
            Err(_) => RETRY_INTERVAL,
        };
    }
}

/// Keeps a lease alive until that fails for its time to live, counted from `confirmed`.
async fn keep_alive(store: Store, id: LeaseId, ttl: Duration, mut confirmed: Instant) {
    let leases = store.leases();
    let mut next = confirmed + ttl / RENEWALS;
    loop {
        tokio::time::sleep_until(next).await;
        let begun = runtime::now();
        let attempt = tokio::time::timeout_at(confirmed + ttl, leases.keep_alive(id)).await;
        match attempt {
            Ok(Ok(_)) => {
                confirmed = begun;
                next = begun + ttl / RENEWALS;
            }
            Ok(Err(Error::LeaseNotFound { .. })) | Err(_) => return,
            Ok(Err(_)) => next = runtime::now() + RETRY_INTERVAL,
        }
    }
}
