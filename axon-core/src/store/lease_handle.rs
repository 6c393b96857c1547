//! [`Lease`]: a handle that keeps its lease alive, and reports when the lease is lost.
//!
//! A background task (`lease_keeper.rs`) renews the lease and publishes its expiry. The expiry is
//! counted from the moment before each request was sent, so it passes here before it does in the
//! cluster. A handle from `Store::foreign_lease` only observes its lease, and gives no such
//! guarantee. The calls that take a lease's id are in `lease_by_id.rs`.

use super::lease_keeper::{LeaseLoss, LossRecord, keep_alive, observe};
use super::{Deadline, Leases, Store};
use crate::error::{Error, Rejection};
use crate::runtime::{self, AbortOnDrop, lock};
use crate::types::LeaseId;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// How long a shutdown waits for the holders of lost leases to drop them.
const DROP_GRACE: Duration = Duration::from_secs(1);
/// How often it looks whether they have.
const DROP_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// A lease that is kept alive for as long as this process holds it. Created by [`Store::lease`].
/// Cheap to clone.
///
/// * When the last clone is dropped, the lease is revoked in the background, and its keys are
///   removed. If the process dies instead, the lease ends after its time to live.
/// * It is renewed only while the tokio runtime that took it runs tasks. If all threads of that
///   runtime are blocked, or it shuts down, the lease ends within its time to live. That holds for a
///   client too, and whether or not the runtime's clock is paused. A lease that was taken outside
///   of any runtime, or with [`Store::ignoring_stalls`], is renewed while the process runs.
/// * When its replica is shut down, the lease is lost. It is revoked if you drop it within a
///   second, and otherwise ends after its time to live.
/// * The lease is [lost](Self::lost) when it was revoked, or could not be kept alive for its time
///   to live. This process notices that before the cluster ends the lease, unless its own clock
///   stands still. See [`Store::lock`] for writes that must not happen after the loss.
/// * A lost lease stays lost, and a warning in the log says why. For a key that should come back
///   after an outage, use [`Store::register`].
#[derive(Clone)]
#[must_use = "dropping the last clone revokes the lease"]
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
    /// The time until which the lease is known to last. The channel closes when the lease is lost.
    expiry: watch::Receiver<Instant>,
    keeping: Keeping,
    loss: LossRecord,
    revokes_on_drop: AtomicBool,
    /// The task that owns the sender of `expiry`: [`keep_alive`], or [`observe`] if foreign.
    keeper: AbortOnDrop,
}

/// Who keeps a lease alive.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Keeping {
    /// This handle alone.
    Own,
    /// This handle, and possibly others: see [`Store::joint_lease`].
    Joint,
    /// Somebody else.
    Foreign,
}

impl Store {
    /// Creates a lease that lasts `ttl` (at least 1 s) after it was last kept alive. The returned
    /// handle keeps it alive.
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
        let store = self.for_caller();
        self.runtime().run(store.until_available(|| store.new_lease(ttl))).await
    }

    /// Makes one attempt at [`lease`](Self::lease), in the backend's runtime.
    pub(super) async fn new_lease(&self, ttl: Duration) -> Result<Lease, Error> {
        let leases = self.leases();
        self.own_lease(ttl, || leases.grant(None, ttl)).await
    }

    /// Like [`lease`](Self::lease), but the lease also ends with the lock that you acquire with it
    /// through [`reentrant`](super::LockRequest::reentrant). A lock creates such a lease by
    /// default, so you need this only to have the handle while you are still waiting.
    ///
    /// Not cancel safe: if the future is dropped, a lease may exist until `ttl` has passed.
    ///
    /// # Errors
    /// As [`lease`](Self::lease).
    #[doc(hidden)]
    #[cfg_attr(not(any(clippy, doc)), deprecated = "unstable: only for Axon's programs")]
    pub async fn lock_lease(&self, ttl: Duration) -> Result<Lease, Error> {
        let store = self.for_caller();
        let leases = store.leases();
        self.runtime().run(store.own_lease(ttl, || leases.grant_for_lock(None, ttl))).await
    }

    /// Returns the handle that owns the lease that `grant` creates, with most of its time left.
    async fn own_lease<F>(&self, ttl: Duration, grant: impl Fn() -> F) -> Result<Lease, Error>
    where
        F: Future<Output = Result<LeaseId, Error>>,
    {
        let deadline = Deadline::after(self.timeout);
        // Under an idempotency key, an earlier call may have created the lease long ago.
        let is_new = self.idempotency_key.is_none();

        loop {
            self.check_not_shutting_down()?;
            let requested_at = runtime::now();
            let id = grant().await?;
            if is_new && is_recent(requested_at, ttl) {
                return self.own(id, ttl, requested_at);
            }

            match self.resume_lease(&self.leases(), id, ttl).await {
                // The lease has expired while the answer was on its way.
                Err(Error::Rejected(Rejection::LeaseNotFound { .. })) if is_new => {
                    deadline.check()?;
                }
                resumed => return resumed,
            }
        }
    }

    /// Renews the lease `id` through `leases`, and returns a handle that owns it, with most of its
    /// time left.
    pub(super) async fn resume_lease(
        &self,
        leases: &Leases,
        id: LeaseId,
        ttl: Duration,
    ) -> Result<Lease, Error> {
        let deadline = Deadline::after(self.timeout);
        loop {
            let requested_at = runtime::now();
            leases.keep_alive(id).await?;
            if is_recent(requested_at, ttl) {
                return self.own(id, ttl, requested_at);
            }
            deadline.check()?;
        }
    }

    fn own(&self, id: LeaseId, ttl: Duration, renewed_at: Instant) -> Result<Lease, Error> {
        let lease = self.keep(id, ttl, renewed_at, Keeping::Own);
        if let Some(held) = self.backend.held_leases() {
            held.insert(&lease)?;
        }
        Ok(lease)
    }

    /// Fails once the replica has begun to [give up its leases](HeldLeases::release_all).
    pub(super) fn check_not_shutting_down(&self) -> Result<(), Error> {
        match self.backend.held_leases() {
            Some(held) if lock(&held.leases).is_none() => Err(Error::ShutDown),
            _ => Ok(()),
        }
    }

    /// Runs `cleanup` for a handle that was dropped, in a task that a shutdown waits for.
    pub(super) fn clean_up(&self, cleanup: impl Future<Output = ()> + Send + 'static) {
        let pending = self.backend.held_leases().map(|held| held.cleanups.subscribe());
        drop(self.runtime().spawn(async move {
            cleanup.await;
            drop(pending);
        }));
    }

    /// Returns the lease of all calls with the idempotency key of this store, which the first of
    /// them creates. Each handle keeps it alive, and none revokes it on drop. The lease ends with
    /// its lock key.
    ///
    /// An earlier call may have left little of its time, or none. So the handle's expiry holds only
    /// once [`Lease::renew`] has succeeded.
    pub(super) async fn joint_lease(&self, ttl: Duration) -> Result<Lease, Error> {
        // The idempotency key counts against the caller's limit, so only the handle is trusted.
        let id = self.leases().grant_for_lock(None, ttl).await?;
        let now = self.runtime().poll(runtime::now);
        Ok(self.trusted().keep(id, ttl, now, Keeping::Joint))
    }

    /// Returns a handle that keeps the lease `id` alive, which lasts `ttl` from `renewed_at`.
    fn keep(&self, id: LeaseId, ttl: Duration, renewed_at: Instant, keeping: Keeping) -> Lease {
        let (sender, expiry) = watch::channel(renewed_at + ttl);
        let store = self.for_inner_calls();
        let loss = LossRecord::default();
        let keeper = self.runtime().spawn(keep_alive(store.clone(), id, ttl, sender, loss.clone()));

        Lease(Arc::new(LeaseInner {
            store,
            id,
            ttl,
            expiry,
            keeping,
            loss,
            revokes_on_drop: AtomicBool::new(keeping == Keeping::Own),
            keeper: AbortOnDrop::new(keeper),
        }))
    }

    /// Returns a handle on a lease that somebody else keeps alive, such as a client of this
    /// process.
    ///
    /// The handle looks the lease up whenever it is due to expire. It is [lost](Lease::lost) if the
    /// lease has ended, or if there is no answer within this store's [timeout](Self::with_timeout).
    /// So it reports a loss after the end of the lease, not before.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// [`Rejection::LeaseNotFound`]; and as [`Leases::get`](super::Leases::get).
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
    #[cfg(feature = "serve")]
    #[cfg_attr(not(any(clippy, doc)), deprecated = "unstable: only for Axon's programs")]
    pub async fn foreign_lease(&self, id: LeaseId) -> Result<Lease, Error> {
        let requested_at = self.runtime().poll(runtime::now);
        let status = self.leases().get(id).await?;

        let (sender, expiry) = watch::channel(requested_at + status.remaining);
        let observer = self.runtime().spawn(observe(self.clone(), id, sender));
        Ok(Lease(Arc::new(LeaseInner {
            store: self.clone(),
            id,
            ttl: status.ttl,
            expiry,
            keeping: Keeping::Foreign,
            loss: LossRecord::default(),
            revokes_on_drop: AtomicBool::new(false),
            keeper: AbortOnDrop::new(observer),
        })))
    }
}

/// Reports whether a request that was sent then leaves enough of `ttl` for the next renewal.
fn is_recent(requested_at: Instant, ttl: Duration) -> bool {
    requested_at.elapsed() < ttl / 2
}

impl Lease {
    /// Returns the lease's id.
    #[must_use]
    pub fn id(&self) -> LeaseId {
        self.0.id
    }

    /// Returns the lease's time to live.
    #[must_use]
    pub fn ttl(&self) -> Duration {
        self.0.ttl
    }

    /// Reports whether the lease is lost.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        // The clock decides as well, because a busy runtime may not have run the keeper.
        let has_expired = self.0.keeping != Keeping::Foreign && self.remaining().is_zero();
        has_expired || self.has_keeper_ended()
    }

    /// Returns how long the lease lasts at least, unless it is revoked. Keepalives extend this.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        if self.has_keeper_ended() {
            return Duration::ZERO;
        }

        let now = self.0.store.runtime().poll(runtime::now);
        self.0.expiry.borrow().duration_since(now)
    }

    fn has_keeper_ended(&self) -> bool {
        // `has_changed` fails once the sender is dropped.
        self.0.expiry.has_changed().is_err()
    }

    /// Reports whether somebody else may keep the lease alive. If so, the lease may still exist
    /// after this handle is lost.
    pub(super) fn has_other_keepers(&self) -> bool {
        self.0.keeping != Keeping::Own
    }

    /// Gives the lease its full time to live now.
    pub(super) async fn renew(&self) -> Result<(), Error> {
        self.0.store.leases().keep_alive(self.id()).await?;
        Ok(())
    }

    /// Stops keeping the lease alive, so that all clones are lost.
    pub(super) fn abandon(&self) {
        self.0.keeper.abort();
    }

    /// Loses the lease now, because a write has found that it has ended.
    pub(super) fn mark_ended(&self) {
        self.0.loss.set(&self.0.store, self.id(), LeaseLoss::Ended);
        self.abandon();
    }

    /// Returns why the lease was lost; `None` if it was not, or with its replica's shutdown.
    pub(super) fn loss(&self) -> Option<&LeaseLoss> {
        self.0.loss.get()
    }

    /// Reports whether there are other clones.
    pub(super) fn is_shared(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }

    /// Waits until the lease is lost.
    ///
    /// Cancel safe.
    pub async fn lost(&self) {
        // No value matches, so this returns when the channel closes.
        let _ = self.0.expiry.clone().wait_for(|_| false).await;
    }

    /// Revokes the lease now, and removes its keys. Other clones are lost.
    ///
    /// Not cancel safe: if the future is dropped, the lease may still be revoked.
    ///
    /// # Errors
    /// As [`Store::put`]. A lease that has already ended is no error.
    pub async fn revoke(self) -> Result<(), Error> {
        self.0.loss.set(&self.0.store, self.id(), LeaseLoss::Released);
        match self.0.store.leases().revoke(self.0.id).await {
            Ok(_) | Err(Error::Rejected(Rejection::LeaseNotFound { .. })) => {}
            Err(error) => return Err(error),
        }
        self.0.revokes_on_drop.store(false, Ordering::Relaxed);

        // An abort takes effect later. Wait for it, so that the other clones are lost on return.
        self.abandon();
        self.lost().await;
        Ok(())
    }

    /// Returns the id, and does not revoke the lease when the last clone is dropped. Somebody else
    /// must keep it alive from then on.
    #[must_use]
    pub fn detach(self) -> LeaseId {
        self.0.revokes_on_drop.store(false, Ordering::Relaxed);
        self.0.id
    }
}

impl Drop for LeaseInner {
    fn drop(&mut self) {
        if let Some(held) = self.store.backend.held_leases()
            && self.keeping == Keeping::Own
        {
            held.remove(self.id);
        }

        if *self.revokes_on_drop.get_mut() {
            let store = self.store.clone();
            let id = self.id;

            // If this fails, the lease expires by itself.
            self.store.clean_up(async move { drop(store.leases().revoke(id).await) });
        }
    }
}

/// The leases that only the handles of one replica keep alive.
pub(crate) struct HeldLeases {
    /// `None` once the replica is shutting down.
    leases: Mutex<Option<BTreeMap<LeaseId, Weak<LeaseInner>>>>,
    /// Has a receiver for each [cleanup](Store::clean_up) that is running.
    cleanups: watch::Sender<()>,
}

impl HeldLeases {
    pub(crate) fn new() -> Self {
        Self { leases: Mutex::new(Some(BTreeMap::new())), cleanups: watch::Sender::new(()) }
    }

    fn insert(&self, lease: &Lease) -> Result<(), Error> {
        let mut leases = lock(&self.leases);
        leases.as_mut().ok_or(Error::ShutDown)?.insert(lease.id(), Arc::downgrade(&lease.0));
        Ok(())
    }

    /// Forgets a handle that is being dropped. A later handle of the same lease stays.
    fn remove(&self, id: LeaseId) {
        if let Some(leases) = &mut *lock(&self.leases)
            && leases.get(&id).is_some_and(|lease| lease.strong_count() == 0)
        {
            leases.remove(&id);
        }
    }

    /// Tells all holders that their leases are lost, and waits for the cleanup of the handles that
    /// are dropped in time. A lease that is still held must expire instead, because its holder may
    /// still be working under a lock. So does one that cannot be revoked within `timeout`.
    pub(crate) async fn release_all(&self, timeout: Duration) {
        let held = lock(&self.leases).take().unwrap_or_default();
        for lease in held.values().filter_map(Weak::upgrade) {
            lease.keeper.abort();
        }

        let lost_at = runtime::now();
        let is_any_held = || held.values().any(|lease| lease.strong_count() > 0);
        let mut is_dropping = !held.is_empty();
        while is_dropping && lost_at.elapsed() < DROP_GRACE {
            // The last handle starts its cleanup only after its count has reached 0.
            is_dropping = is_any_held();
            sleep(DROP_CHECK_INTERVAL).await;
        }

        let _ = tokio::time::timeout(timeout, self.cleanups.closed()).await;
    }
}
