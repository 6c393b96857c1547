//! Clients that use leases, locks and elections, and check what these promise.
//!
//! * A lease lasts at least its time to live, counted from the last request that was known to keep it alive.
//! * Writes under a lock are accepted in the order of the locks' tokens: never from two holders at once.
//! * Once nobody keeps them alive and there is a leader, all leases end: see `finish`.

use crate::world::{Instance, World};
use axon_core::internals::{Rng, runtime};
use axon_core::{Error, Leadership, LeaseId, LockGuard, Op, Revision, TxnRequest};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;

/// The longest time to live of a lease.
pub const TTL_MAX: Duration = Duration::from_secs(4);
/// How long a client waits for an answer.
const CALL_DEADLINE: Duration = Duration::from_secs(6);
const PAUSE_MAX_MILLIS: u64 = 400;
/// How long before its end a lease is checked once more.
const LAST_MOMENT: Duration = Duration::from_millis(50);

/// The writes that were accepted under the lock: revision and token.
pub type AcceptedWrites = Arc<Mutex<BTreeMap<Revision, Revision>>>;

pub struct Lessee {
    pub world: Arc<World>,
    pub number: u64,
    pub rng: Rng,
    pub stop: Arc<AtomicBool>,
    pub accepted: AcceptedWrites,
}

impl Lessee {
    pub async fn run(mut self) {
        let mut round = 0;
        while !self.is_over() {
            round += 1;
            if self.rng.once_in(2) {
                self.hold_lease(format!("lease/{}-{round}", self.number)).await;
            } else {
                self.hold_lock().await;
            }
            self.pause(PAUSE_MAX_MILLIS).await;
        }
    }

    fn is_over(&self) -> bool {
        self.stop.load(Ordering::Relaxed) || self.world.has_failed()
    }

    async fn pause(&mut self, millis_max: u64) {
        tokio::time::sleep(Duration::from_millis(self.rng.below(millis_max + 1))).await;
    }

    fn ttl(&mut self) -> Duration {
        Duration::from_millis(1_000 + self.rng.below(TTL_MAX.as_millis() as u64 - 999))
    }

    /// Keeps a lease alive for a while, and reads its key through any replica.
    async fn hold_lease(&mut self, key: String) {
        let Some(mut instance) = self.world.pick(&mut self.rng) else { return };
        let (ttl, begun) = (self.ttl(), runtime::now());
        let (store, attached) = (instance.cluster.store(), key.clone());
        let granting = async move {
            let lease = store.leases().grant(None, ttl).await?;
            store.put(attached, "held").lease(lease).await?;
            Ok::<_, Error>(lease)
        };
        let Some(Ok(lease)) = instance.run(CALL_DEADLINE, granting).await else { return };
        self.world.trace.note(format!("lease {lease} of {ttl:?} for {key}"));
        let mut safe_until = begun + ttl;
        for _ in 0..self.rng.below(12) {
            self.pause(ttl.as_millis() as u64 * 3 / 4).await;
            let Some(other) = self.world.pick(&mut self.rng) else { continue };
            if self.is_over() {
                return;
            }
            if self.rng.once_in(3) {
                if is_gone(&other, &key).await {
                    return self.check_ended(lease, safe_until, "its key is gone");
                }
                continue;
            }
            let (store, begun) = (instance.cluster.store(), runtime::now());
            let keeping = async move { store.leases().keep_alive(lease).await };
            match instance.run(CALL_DEADLINE, keeping).await {
                Some(Ok(_)) => safe_until = safe_until.max(begun + ttl),
                Some(Err(Error::LeaseNotFound { .. })) => {
                    return self.check_ended(lease, safe_until, "it is not found");
                }
                // Stays with a replica that answers, which may be a leader that the others have replaced.
                _ => instance = other,
            }
        }
        tokio::time::sleep_until(safe_until - LAST_MOMENT).await;
        if let Some(other) = self.world.pick(&mut self.rng)
            && is_gone(&other, &key).await
        {
            self.check_ended(lease, safe_until, "its key is gone at the last moment");
        }
    }

    fn check_ended(&self, lease: LeaseId, safe_until: Instant, how: &str) {
        let early = safe_until.saturating_duration_since(runtime::now());
        self.world.trace.note(format!("lease {lease} has ended: {how}"));
        if early > Duration::ZERO {
            self.world.fail("lease", format!("lease {lease} ended {early:?} too early: {how}"));
        }
    }

    /// Takes the lock that all clients want, and writes under it. Every other client campaigns for it: an election of
    /// the same name is the same queue.
    async fn hold_lock(&mut self) {
        let Some(instance) = self.world.pick(&mut self.rng) else { return };
        let (store, ttl) = (instance.cluster.store(), self.ttl());
        let locking = {
            let (campaigns, wait) = (self.number % 2 == 1, CALL_DEADLINE / 2);
            async move {
                if campaigns {
                    store
                        .election("lock")
                        .ttl(ttl)
                        .campaign_within("v", wait)
                        .await
                        .map(Holder::Leader)
                } else {
                    store.lock_within("lock", wait).ttl(ttl).await.map(Holder::Lock)
                }
            }
        };
        let Some(Ok(lock)) = instance.run(CALL_DEADLINE, Box::pin(locking)).await else { return };
        self.world.trace.note(format!("client {} has the lock {}", self.number, lock.token()));
        let lock = Arc::new(lock);
        for _ in 0..self.rng.below(6) {
            let writing = write(lock.clone());
            if let Some(Ok(Some(revision))) = instance.run(CALL_DEADLINE, writing).await {
                self.accept(revision, lock.token());
            }
            self.pause(PAUSE_MAX_MILLIS).await;
        }
        let Some(lock) = Arc::into_inner(lock) else { return };
        if self.rng.once_in(2) {
            let _ = instance.run(CALL_DEADLINE, lock.release()).await;
        } else {
            // It ends with its lease.
            lock.detach();
        }
    }

    /// Records a write that was accepted, and checks that tokens never decrease.
    fn accept(&self, revision: Revision, token: Revision) {
        let mut accepted = self.accepted.lock().unwrap();
        accepted.insert(revision, token);
        let before = accepted.range(..revision).next_back().map(|(_, token)| *token);
        let after = accepted.range(revision.next()..).next().map(|(_, token)| *token);
        if before.is_some_and(|before| before > token) || after.is_some_and(|after| after < token) {
            let text =
                format!("token {token} is accepted at {revision} between {before:?} and {after:?}");
            self.world.fail("lock", text);
        }
    }
}

/// The first of the queue.
enum Holder {
    Lock(LockGuard),
    Leader(Leadership),
}

impl Holder {
    fn token(&self) -> Revision {
        match self {
            Self::Lock(lock) => lock.token(),
            Self::Leader(leader) => leader.token(),
        }
    }

    fn txn(&self) -> TxnRequest {
        match self {
            Self::Lock(lock) => lock.txn(),
            Self::Leader(leader) => leader.txn(),
        }
    }

    async fn release(self) -> Result<(), Error> {
        match self {
            Self::Lock(lock) => lock.release().await,
            Self::Leader(leader) => leader.resign().await,
        }
    }

    fn detach(self) -> LeaseId {
        match self {
            Self::Lock(lock) => lock.detach(),
            Self::Leader(leader) => leader.detach(),
        }
    }
}

/// Reports whether a replica knows that there is no such key.
async fn is_gone(instance: &Instance, key: &str) -> bool {
    let (store, key) = (instance.cluster.store(), key.to_owned());
    let read = instance.run(CALL_DEADLINE, async move { store.get(key).await }).await;
    matches!(read, Some(Ok(None)))
}

/// Writes under the lock; returns the revision if it was accepted.
async fn write(lock: Arc<Holder>) -> Result<Option<Revision>, Error> {
    let put = Op::put("locked", lock.token().to_string());
    let done = lock.txn().then([put]).commit().await?;
    Ok(done.succeeded.then_some(done.revision))
}
