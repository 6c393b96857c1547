//! A lease that keeps itself alive.

use super::{LeaseStatus, Store};
use crate::error::Error;
use crate::runtime::{self, AbortOnDrop};
use crate::types::LeaseId;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, Sleep, sleep, sleep_until};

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
    /// Until when the cluster is known to keep it. The channel is closed when it is lost.
    expiry: watch::Receiver<Instant>,
    /// Whether somebody else keeps it alive.
    is_foreign: bool,
    revokes_on_drop: AtomicBool,
    keeper: AbortOnDrop,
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

        let (sender, expiry) = watch::channel(granted + ttl);
        let store = self.plain();
        let keeper = self.runtime().spawn(keep_alive(store.clone(), id, ttl, sender));
        Ok(Lease(Arc::new(LeaseInner {
            store,
            id,
            ttl,
            expiry,
            is_foreign: false,
            revokes_on_drop: AtomicBool::new(true),
            keeper: AbortOnDrop(keeper),
        })))
    }

    /// Returns a handle on a lease that somebody else keeps alive, such as a client of this
    /// process.
    ///
    /// The handle asks for the lease whenever it is due to expire. It is [lost](Lease::lost) if the
    /// lease has ended, or if there is no answer within this store's [timeout](Self::with_timeout).
    /// So it reports a loss after the end of the lease, not before.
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
        let asked = self.runtime().poll(runtime::now);
        let status = self.leases().get(id).await?;

        let (sender, expiry) = watch::channel(asked + status.remaining);
        let observer = self.runtime().spawn(observe(self.clone(), id, sender));
        Ok(Lease(Arc::new(LeaseInner {
            store: self.clone(),
            id,
            ttl: status.ttl,
            expiry,
            is_foreign: true,
            revokes_on_drop: AtomicBool::new(false),
            keeper: AbortOnDrop(observer),
        })))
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
        // The clock decides as well, because a busy runtime may not have run the keeper.
        let has_expired = !self.0.is_foreign && self.remaining().is_zero();
        has_expired || self.0.expiry.has_changed().is_err()
    }

    /// Returns how long it lasts at least, unless it is revoked. Each keepalive extends that.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        if self.0.expiry.has_changed().is_err() {
            return Duration::ZERO;
        }
        let now = self.0.store.runtime().poll(runtime::now);
        self.0.expiry.borrow().duration_since(now)
    }

    /// Reports whether somebody else keeps it alive. Then it may still exist after this handle is
    /// lost.
    pub(super) fn is_foreign(&self) -> bool {
        self.0.is_foreign
    }

    /// Stops keeping it alive, so that all clones are lost.
    pub(super) fn abandon(&self) {
        self.0.keeper.0.abort();
    }

    /// Reports whether there are other clones.
    pub(super) fn is_shared(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }

    /// Waits until it is lost.
    ///
    /// Cancel safe.
    pub async fn lost(&self) {
        let _ = self.0.expiry.clone().wait_for(|_| false).await;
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
                self.0.revokes_on_drop.store(false, Ordering::Relaxed);

                // The end of the keeper tells the other clones.
                self.0.keeper.0.abort();
                self.lost().await;
                Ok(())
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the id, and does not revoke the lease when the last clone is dropped: somebody else keeps it
    /// alive from here on.
    #[must_use]
    pub fn detach(self) -> LeaseId {
        self.0.revokes_on_drop.store(false, Ordering::Relaxed);
        self.0.id
    }
}

impl Drop for LeaseInner {
    fn drop(&mut self) {
        if *self.revokes_on_drop.get_mut() {
            let (store, id) = (self.store.clone(), self.id);
            // After an error, the lease ends by itself.
            drop(self.store.runtime().spawn(async move { drop(store.leases().revoke(id).await) }));
        }
    }
}

/// Updates the `expiry` of a foreign lease, until it is lost.
async fn observe(store: Store, id: LeaseId, expiry: watch::Sender<Instant>) {
    let leases = store.leases();
    loop {
        let due = (runtime::now() + RETRY_INTERVAL).max(*expiry.borrow());
        sleep_until(due).await;

        let deadline = sleep(store.timeout);
        let Some((asked, status)) = confirm(deadline, || leases.get(id)).await else { return };
        expiry.send_replace(asked + status.remaining);
    }
}

/// Keeps a lease alive and updates its `expiry`, until it is lost.
async fn keep_alive(store: Store, id: LeaseId, ttl: Duration, expiry: watch::Sender<Instant>) {
    // What is left of the TTL when a renewal is due.
    let margin = ttl / RENEWALS * (RENEWALS - 1);
    // A client tries another node after a part of its timeout.
    let leases = store.with_timeout(store.timeout.min(margin)).leases();

    let renewals = async {
        loop {
            let expires = *expiry.borrow();
            sleep_until(expires - margin).await;

            let deadline = sleep_until(expires);
            let Some((asked, _)) = confirm(deadline, || leases.keep_alive(id)).await else {
                return;
            };
            expiry.send_replace(asked + ttl);
        }
    };

    // A restore may have brought back keys that their owner has removed, such as a lock's.
    tokio::select! {
        biased;
        () = store.backend.restored() => {}
        () = renewals => {}
    }
}

/// Repeats `request` until it finds the lease, and returns when that attempt began, with its
/// result. Returns `None` if the lease has ended, and at `deadline`.
async fn confirm<F>(deadline: Sleep, request: impl Fn() -> F) -> Option<(Instant, LeaseStatus)>
where
    F: Future<Output = Result<LeaseStatus, Error>>,
{
    let attempts = async {
        loop {
            let asked = runtime::now();
            match request().await {
                Ok(status) => return Some((asked, status)),
                Err(Error::LeaseNotFound { .. }) => return None,
                Err(_) => sleep(RETRY_INTERVAL).await,
            }
        }
    };

    // The deadline comes first: a late answer must not revive a lease that was reported as lost.
    tokio::select! {
        biased;
        () = deadline => None,
        confirmed = attempts => confirmed,
    }
}
