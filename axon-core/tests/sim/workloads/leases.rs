//! Clients that use leases, locks and elections, and check what these promise.
//!
//! * A lease lasts at least its time to live, counted from when the last successful grant or
//!   keepalive was sent.
//! * A key with a time to live lasts that long, unless wall clocks are wrong.
//! * Writes under a lock are accepted in the order of their fencing tokens, so never from two
//!   holders at once.
//!
//! `finish` checks that all leases end once nobody keeps them alive, and that all keys expire.

use crate::plan::FaultKind;
use crate::random::millis_between;
use crate::simulation::{CALL_DEADLINE, Instance, Simulation};
use axon_core::internals::{Rng, runtime};
use axon_core::{
    Error, Leadership, LeaseId, LockGuard, Op, Rejection, Revision, Store, TxnRequest,
};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;

/// The longest time to live of a lease.
pub const TTL_MAX: Duration = Duration::from_secs(4);
/// The longest pause between two rounds, and between two writes under a lock.
const PAUSE_MAX_MILLIS: u64 = 400;
/// How long before its end a lease is checked once more.
const LAST_MOMENT: Duration = Duration::from_millis(50);
/// How far the expiry clocks of two leaders may differ: the longest delay of a reply to a ping.
const CLOCK_ERROR: Duration = Duration::from_secs(1);

/// The fencing token of each write that was accepted under the lock, by the write's revision.
pub type AcceptedWrites = Arc<Mutex<BTreeMap<Revision, Revision>>>;

/// A client that holds a lease or the lock in each round.
pub struct SimLeaseClient {
    pub sim: Arc<Simulation>,
    pub number: u64,
    pub rng: Rng,
    /// Shared by all lessees.
    pub accepted: AcceptedWrites,
}

impl SimLeaseClient {
    pub async fn run(mut self) {
        let mut round = 0;
        while !self.sim.is_ending() {
            round += 1;
            let key = format!("lease/{}-{round}", self.number);
            match self.rng.below(5) {
                0 | 1 => self.hold_lease(key).await,
                2 | 3 => self.hold_lock().await,
                _ => self.put_expiring(key).await,
            }
            self.pause(PAUSE_MAX_MILLIS).await;
        }
    }

    async fn pause(&mut self, millis_max: u64) {
        tokio::time::sleep(millis_between(&mut self.rng, 0, millis_max)).await;
    }

    fn random_ttl(&mut self) -> Duration {
        millis_between(&mut self.rng, 1_000, TTL_MAX.as_millis() as u64)
    }

    /// Attaches `key` to a new lease, keeps that alive for a while, and checks on random replicas
    /// that it does not end early.
    async fn hold_lease(&mut self, key: String) {
        let Some(mut instance) = self.sim.random_instance(&mut self.rng) else { return };
        let ttl = self.random_ttl();

        let mut valid_until = runtime::now() + ttl;
        let grant = grant_with_key(instance.cluster.store(), key.clone(), ttl);
        let Some(Ok(lease)) = instance.run(CALL_DEADLINE, grant).await else { return };
        self.sim.trace.note(format!("lease {lease} of {ttl:?} for {key}"));

        for _ in 0..self.rng.below(12) {
            self.pause(ttl.as_millis() as u64 * 3 / 4).await;
            let Some(other) = self.sim.random_instance(&mut self.rng) else { continue };
            if self.sim.is_ending() {
                return;
            }

            // Sometimes read the key instead of sending a keepalive.
            if self.rng.once_in(3) {
                if is_gone(&other, &key).await {
                    return self.check_not_early(lease, valid_until, "its key is gone");
                }
                continue;
            }

            // Keepalives stay with one replica for as long as it answers. That may be a leader that
            // the others have replaced.
            let store = instance.cluster.store();
            let sent_at = runtime::now();
            let keep_alive = async move { store.leases().keep_alive(lease).await };
            match instance.run(CALL_DEADLINE, keep_alive).await {
                Some(Ok(_)) => valid_until = valid_until.max(sent_at + ttl),
                Some(Err(Error::Rejected(Rejection::LeaseNotFound { .. }))) => {
                    return self.check_not_early(lease, valid_until, "it is not found");
                }
                _ => instance = other,
            }
        }

        tokio::time::sleep_until(valid_until - LAST_MOMENT).await;
        if let Some(other) = self.sim.random_instance(&mut self.rng)
            && is_gone(&other, &key).await
        {
            self.check_not_early(lease, valid_until, "its key is gone at the last moment");
        }
    }

    /// Stores `key` with a time to live, extends that, and checks that it does not expire early.
    async fn put_expiring(&mut self, key: String) {
        let Some(instance) = self.sim.random_instance(&mut self.rng) else { return };
        self.sim.expiring_keys.lock().unwrap().push(key.clone());

        let mut valid_until = runtime::now();
        for ttl in [self.random_ttl(), TTL_MAX] {
            valid_until = runtime::now() + ttl - CLOCK_ERROR;
            let put = instance.cluster.store().put(&key, "v").ttl(ttl);
            let Some(Ok(_)) = instance.run(CALL_DEADLINE, put).await else { return };
        }

        // The wall clocks measure a downtime of all replicas.
        if self.sim.plan.may_inject(FaultKind::Clock) {
            return;
        }
        while runtime::now() < valid_until {
            if let Some(other) = self.sim.random_instance(&mut self.rng)
                && is_gone(&other, &key).await
                && runtime::now() < valid_until
            {
                return self.sim.fail("expiry", format!("{key} has expired early"));
            }
            self.pause(PAUSE_MAX_MILLIS).await;
        }
    }

    /// Checks that a lease that has ended was no longer guaranteed to be valid.
    fn check_not_early(&self, lease: LeaseId, valid_until: Instant, evidence: &str) {
        self.sim.trace.note(format!("lease {lease} has ended: {evidence}"));

        let early = valid_until.saturating_duration_since(runtime::now());
        if early > Duration::ZERO {
            self.sim.fail("lease", format!("lease {lease} ended {early:?} too early: {evidence}"));
        }
    }

    /// Takes the lock that all lessees compete for, and writes under it.
    async fn hold_lock(&mut self) {
        let Some(instance) = self.sim.random_instance(&mut self.rng) else { return };
        let store = instance.cluster.store();
        let ttl = self.random_ttl();

        // Odd lessees campaign instead: an election and a lock with the same name share one queue.
        let campaigns = self.number % 2 == 1;
        let wait = CALL_DEADLINE / 2;
        let acquire = async move {
            if campaigns {
                store.election("lock").ttl(ttl).campaign_within("v", wait).await.map(Holder::Leader)
            } else {
                store.lock_within("lock", wait).ttl(ttl).await.map(Holder::Lock)
            }
        };
        let Some(Ok(lock)) = instance.run(CALL_DEADLINE, Box::pin(acquire)).await else { return };
        self.sim.trace.note(format!("client {} has the lock {}", self.number, lock.token()));

        let lock = Arc::new(lock);
        for _ in 0..self.rng.below(6) {
            let write = write_under_lock(lock.clone());
            if let Some(Ok(Some(revision))) = instance.run(CALL_DEADLINE, write).await {
                self.check_token_order(revision, lock.token());
            }
            self.pause(PAUSE_MAX_MILLIS).await;
        }

        // The task of a write that was aborted may still have a reference.
        let Some(lock) = Arc::into_inner(lock) else { return };
        match self.rng.below(3) {
            0 => drop(instance.run(CALL_DEADLINE, Box::pin(lock.release())).await),
            // Removing the lock key ends its lease.
            1 => {
                let store = instance.cluster.store();
                let token = lock.token();
                lock.detach();
                let unlock = async move { store.unlock("lock", token).await };
                drop(instance.run(CALL_DEADLINE, Box::pin(unlock)).await);
            }
            // The lock is released when its lease expires.
            _ => {
                lock.detach();
            }
        }
    }

    /// Records a write that was accepted, and checks that tokens never decrease as revisions grow.
    fn check_token_order(&self, revision: Revision, token: Revision) {
        let mut accepted = self.accepted.lock().unwrap();
        accepted.insert(revision, token);

        // Responses arrive in any order, so the write may have neighbors on both sides.
        let before = accepted.range(..revision).next_back().map(|(_, token)| *token);
        let after = accepted.range(revision.next()..).next().map(|(_, token)| *token);
        if before.is_some_and(|before| before > token) || after.is_some_and(|after| after < token) {
            let text =
                format!("token {token} is accepted at {revision} between {before:?} and {after:?}");
            self.sim.fail("lock", text);
        }
    }
}

/// The holder of the lock, which has acquired it through either API.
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

/// Grants a lease, and attaches `key` to it.
async fn grant_with_key(store: Store, key: String, ttl: Duration) -> Result<LeaseId, Error> {
    let lease = store.leases().grant(None, ttl).await?;
    store.put(key, "held").lease(lease).await?;
    Ok(lease)
}

/// Returns whether a read on `instance` succeeds and finds no such key.
async fn is_gone(instance: &Instance, key: &str) -> bool {
    let store = instance.cluster.store();
    let key = key.to_owned();
    let read = instance.run(CALL_DEADLINE, async move { store.get(key).await }).await;
    matches!(read, Some(Ok(None)))
}

/// Returns the revision of the write, or `None` if the lock has been lost.
async fn write_under_lock(lock: Arc<Holder>) -> Result<Option<Revision>, Error> {
    let put = Op::put("locked", lock.token().to_string());
    let response = lock.txn().then([put]).commit().await?;
    Ok(if response.succeeded { Some(response.revision) } else { None })
}
