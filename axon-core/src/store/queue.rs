//! Fair queues, from which locks and elections are built.
//!
//! * The holder and each waiter of the queue `NAME` have a lock key, `NAME/LEASE`, which is
//!   attached to that lease. etcd's clients write the same keys, so they can share locks and
//!   elections with this library.
//! * A lease that the caller provides may have several lock keys, `NAME/LEASE-RANDOM`, so that each
//!   guard excludes all others. Requests that [share](Sharing) a lock key have no suffix.
//! * Lock keys are ordered by the revisions that created them, and the first one holds the lock or
//!   leads. That revision is the key's fencing token: it is higher for each new holder, and a
//!   transaction that compares it fails once the lock is lost.
//! * A lock key ends with its lease, or when it is deleted. A put cannot detach it from its lease,
//!   except in a migration or at cluster version 1, and then that ends it too.
//! * A lease that was created for a lock ends with its lock key, unless the key is removed by an
//!   attempt that gives up. The next attempt needs that lease.
//! * The attempts of a request with an idempotency key get the same lease, on any replica, and
//!   through it the same lock key and token.
//! * Somebody else may keep a lease alive: a client of this process, or another attempt. Its handle
//!   may then be lost while the lease still exists.
//! * A waiter reads and watches only the key before its own, so a release wakes one waiter.
//! * A queue is read from an index (`machine/lock_keys.rs`), so data below its name costs nothing.
//! * Values are read only for those who ask for them, so large ones do not slow the queue down.

use super::write::scoped_key;
use super::{
    Compare, Expiry, Lease, Op, OpResult, PAGE_BYTES_MAX, Page, QueuePart, Store, Transaction,
    TxnRequest, TxnResult,
};
use crate::error::{Error, ErrorOutcome, Limit, Rejection, check_len};
use crate::runtime;
use crate::txn::{RawOp, Relation};
use crate::types::{KeyRange, KeyValue, LeaseId, Revision, key_bytes};
use crate::watch::{WatchChange, WatchEvent};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use std::time::Duration;
use tokio::time::Instant;

/// The default time to live of the lease of a lock key.
pub(super) const TTL_DEFAULT: Duration = Duration::from_secs(10);
/// How many values are read concurrently.
const CONCURRENT_VALUES: usize = 4;
/// The pause after a read that failed, for example because there is no leader.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The pause after a write that was rejected, for example for lack of a permission.
const DENIED_INTERVAL: Duration = Duration::from_millis(500);

/// Returns `part` of the lock keys of the queue `name` without their values, oldest first.
///
/// The token of a lock key is its `create_revision`.
pub(super) async fn lock_keys(store: &Store, name: &Bytes, part: QueuePart) -> Result<Page, Error> {
    let reading = store.backend.lock_keys(store.read_options(None), name.clone(), part);
    store.runtime().run(reading).await
}

/// Like [`lock_keys`], with their values. They must fit into the bytes of one page.
pub(super) async fn lock_keys_with_values(
    store: &Store,
    name: &Bytes,
) -> Result<Vec<KeyValue>, Error> {
    let lock_keys = stream::iter(lock_keys(store, name, QueuePart::All).await?.items);
    let mut reads = lock_keys.map(|key| with_value(store, key)).buffered(CONCURRENT_VALUES);

    let mut found = Vec::new();
    let mut bytes = 0;
    while let Some(lock_key) = reads.try_next().await? {
        bytes += lock_key.as_ref().map_or(0, KeyValue::size);
        check_len(Limit::Queue, bytes, PAGE_BYTES_MAX)?;
        found.extend(lock_key);
    }
    Ok(found)
}

/// The head of a queue.
pub(super) struct QueueHead {
    /// The first lock key, with its value; `None` if the queue is empty.
    pub(super) lock_key: Option<KeyValue>,
    /// A revision at which that was the head.
    pub(super) revision: Revision,
}

/// Reads the head of the queue `name`.
pub(super) async fn head(store: &Store, name: &Bytes) -> Result<QueueHead, Error> {
    loop {
        let Page { items, revision, .. } = lock_keys(store, name, QueuePart::HEAD).await?;
        let Some(first) = items.into_iter().next() else {
            return Ok(QueueHead { lock_key: None, revision });
        };

        // If the lock key has ended between the two reads, another one is the head by now.
        if let Some(first) = with_value(store, first).await? {
            return Ok(QueueHead { lock_key: Some(first), revision });
        }
    }
}

/// Reads the value of `lock_key`; `None` if the lock key has ended meanwhile.
async fn with_value(store: &Store, lock_key: KeyValue) -> Result<Option<KeyValue>, Error> {
    let stored = store.get(&lock_key.key).await?;
    Ok(stored.filter(|stored| stored.create_revision == lock_key.create_revision))
}

/// Whether the requests with one lease share a lock key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Sharing {
    /// Each has a lock key of its own.
    Exclusive,
    /// They share one, as in etcd. The latest request removes it if it gives up.
    Reentrant,
    /// They are attempts of one request, and share one lock key. An attempt that gives up, or whose
    /// guard is dropped, removes it only if no other has used it.
    Repeatable,
}

/// The settings with which a lock or an election enters its queue.
#[derive(Debug, Clone)]
pub(super) struct QueueRequest {
    pub(super) store: Store,
    pub(super) name: Bytes,
    pub(super) ttl: Duration,
    /// `None`: the lock key gets a lease of its own.
    pub(super) lease: Option<Lease>,
    /// With a `lease`: whether all requests with that lease share one lock key.
    pub(super) is_reentrant: bool,
    /// Without a `lease`: identifies the attempts of this request.
    pub(super) idempotency_key: Option<Bytes>,
}

impl QueueRequest {
    pub(super) fn new(store: &Store, name: impl AsRef<[u8]>) -> Self {
        Self {
            store: store.for_inner_calls(),
            name: key_bytes(name),
            ttl: TTL_DEFAULT,
            lease: None,
            is_reentrant: false,
            idempotency_key: store.idempotency_key.clone(),
        }
    }

    fn sharing(&self) -> Sharing {
        match self.lease {
            Some(_) if self.is_reentrant => Sharing::Reentrant,
            None if self.idempotency_key.is_some() => Sharing::Repeatable,
            _ => Sharing::Exclusive,
        }
    }

    /// Returns the lease for the lock key: that of the caller, that of all attempts, or a new one.
    async fn lease(&self) -> Result<Lease, Error> {
        if let Some(lease) = &self.lease {
            return Ok(lease.clone());
        }

        // The guard must be able to revoke the lease after the caller has lost its permissions.
        let Some(key) = &self.idempotency_key else {
            return self.store.trusted().lock_lease(self.ttl).await;
        };

        // The grant does not name the queue, so its key does: two queues never share a lease.
        let key_in_queue = scoped_key(&self.name, key);
        self.store.with_idempotency_key(key_in_queue)?.joint_lease(self.ttl).await
    }

    /// Enters the queue, and waits until the lock key is the first one. Leaves again if that takes
    /// longer than `wait`.
    pub(super) async fn acquire(
        mut self,
        value: Bytes,
        wait: Option<Duration>,
    ) -> Result<LockKey, Error> {
        self.store = self.store.for_caller();
        let runtime = self.store.runtime().clone();

        // An attempt that fails leaves the queue, so another one can follow it.
        runtime.run(self.enter_and_wait(value, wait)).await.map_err(Error::of_idempotent_call)
    }

    async fn enter_and_wait(self, value: Bytes, wait: Option<Duration>) -> Result<LockKey, Error> {
        let deadline = wait.map(|wait| runtime::now() + wait.min(runtime::TIMEOUT_MAX));
        let sharing = self.sharing();
        let mut lock_key = self.enter(value, sharing).await?;

        let waiting = async {
            // Only an attempt that has entered renews the joint lease. Otherwise rejected ones, as
            // on a full disk, would keep a lock held whose token no client knows.
            if sharing == Sharing::Repeatable {
                lock_key.lease.renew().await?;
            }
            lock_key.wait_until_first(deadline).await
        };

        match waiting.await {
            Ok(()) => {
                // The caller of another attempt may have this token too, and rely on it.
                if sharing != Sharing::Repeatable {
                    lock_key.take_ownership();
                }
                Ok(lock_key)
            }
            Err(error) => {
                // Leave before returning, because the caller may look at the queue next. If this
                // fails, dropping the `LockKey` continues in the background.
                if lock_key.removes_on_drop {
                    let _ = lock_key.leave().await;
                }
                Err(error)
            }
        }
    }

    /// Enters the queue at its end. A request that shares an existing lock key keeps that key. A
    /// reentrant one stores its value there.
    async fn enter(self, value: Bytes, sharing: Sharing) -> Result<LockKey, Error> {
        if self.name.is_empty() {
            return Err(Error::EmptyKey);
        }

        let is_shared = sharing != Sharing::Exclusive;
        let needs_suffix = self.lease.is_some() && !is_shared;
        let suffix = if needs_suffix { Some(runtime::random_u128() as u64) } else { None };

        // Check the key's length before a lease is granted, assuming the longest id.
        self.store.check_key(&LeaseId(i64::MAX as u64).lock_key(&self.name, suffix))?;
        let lease = self.lease().await?;

        // Create the `LockKey` before the write, so that dropping it removes the key if the write
        // is cancelled or fails. A shared key may belong to an earlier request, and must stay.
        let key = lease.id().lock_key(&self.name, suffix);
        let mut lock_key = LockKey {
            store: self.store,
            name: self.name,
            key: key.clone(),
            token: Revision(0),
            lease,
            removal: LockKeyRemoval { condition: None, op: release(&key) },
            removes_on_drop: !is_shared,
        };

        // The token is the revision that created the key: an earlier one if the key existed.
        let stored = lock_key.store_key(value, sharing).await?;
        lock_key.token = match stored.results.first() {
            Some(OpResult::Get(Some(earlier))) => earlier.create_revision,
            _ => stored.revision,
        };

        // If this request gives up, a retry may take over a shared lock key and get the lock. The
        // retry's put then keeps this request from removing the key, however late it tries.
        if is_shared {
            let is_unchanged = Compare::mod_revision(&key, Relation::Equal, stored.revision);
            lock_key.removal = LockKeyRemoval {
                condition: Some(is_unchanged),
                op: Op::of(RawOp::LeaveQueue { key }),
            };
        } else {
            lock_key.take_ownership();
        }

        // An attempt may arrive after the one whose client holds the lock by now.
        let is_repeated = sharing == Sharing::Repeatable && lock_key.token != stored.revision;
        lock_key.removes_on_drop = !is_repeated;
        Ok(lock_key)
    }
}

/// The key of a holder or a waiter. Dropping it leaves the queue in the background.
#[derive(Debug)]
pub(super) struct LockKey {
    store: Store,
    name: Bytes,
    pub(super) key: Bytes,
    /// 0 until the queue is entered.
    pub(super) token: Revision,
    pub(super) lease: Lease,
    removal: LockKeyRemoval,
    /// Whether the key must still be removed on drop.
    removes_on_drop: bool,
}

impl LockKey {
    /// Stores the key. The first result is the version that the key had before.
    async fn store_key(&self, value: Bytes, sharing: Sharing) -> Result<TxnResult, Error> {
        let key = &self.key;
        let mut put = Op::put_expiring(key.clone(), value, self.lease.id());

        // A late attempt must not undo a change of the value. It still stores the key, because the
        // new `mod_revision` keeps the first attempt from removing the lock key.
        if sharing == Sharing::Repeatable {
            put = Op::txn([Compare::present(key)], [Op::set_expiry(key, Expiry::Keep)], [put]);
        }

        loop {
            // A key that exists without the lease would get its old revision as its token. Delete
            // it first, so that the next round creates it anew. The state machine knows a lock call
            // by this form (`machine/lock_rules.rs`).
            let is_detached = [Compare::present(key), self.compare_lease(Relation::NotEqual)];
            let leave = Op::of(RawOp::LeaveQueue { key: key.clone() });
            let txn = self.store.txn().when(is_detached).then([leave]);
            let done = txn.or_else([Op::get(key), put.clone()]).commit().await?;

            let was_detached = done.succeeded;
            if !was_detached {
                return Ok(done);
            }
        }
    }

    /// Waits until the lock key is the first one in its queue.
    ///
    /// # Errors
    /// [`Error::Held`] at the deadline; [`Rejection::LeaseNotFound`] once the lock key is lost. If
    /// the queue cannot be read at either moment, the error of that read.
    async fn wait_until_first(&self, deadline: Option<Instant>) -> Result<(), Error> {
        let time_left = || deadline.map_or(Duration::MAX, |at| at - runtime::now());
        let may_wait = || !time_left().is_zero() && !self.lease.is_lost();

        loop {
            let reading = lock_keys(&self.store, &self.name, QueuePart::Around(self.token));
            let Page { items, revision, .. } = match reading.await {
                Err(error) if error.is_transient() && may_wait() => {
                    tokio::time::sleep(RETRY_INTERVAL).await;
                    continue;
                }
                read => read?,
            };

            self.store.check_not_shutting_down()?;
            let mine = self.position_in(&items)?;
            let Some(before) = mine.checked_sub(1) else { return Ok(()) };

            if time_left().is_zero() {
                let holder = &items[0];
                let lease = holder.lease.unwrap_or(self.lease.id());
                return Err(Error::held(lease, holder.create_revision));
            }

            // Whatever ends this wait, the next read of the queue decides.
            let predecessor = &items[before].key;
            tokio::select! {
                biased;
                () = self.lease.lost() => {}
                () = tokio::time::sleep(time_left()) => {}
                watched = watch_for_end(&self.store, predecessor, revision.next()) => {
                    if watched.is_err() {
                        tokio::time::sleep(RETRY_INTERVAL).await;
                    }
                }
            }
        }
    }

    /// Returns the position of this lock key among `lock_keys`. Fails if it or its lease is lost.
    fn position_in(&self, lock_keys: &[KeyValue]) -> Result<usize, Error> {
        match lock_keys.iter().position(|lock_key| self.matches(lock_key)) {
            Some(position) if !self.lease.is_lost() => Ok(position),
            // The lease still exists, but its handle could not confirm that in time. A retry helps,
            // unless it would use the same handle.
            Some(_) if self.lease.has_other_keepers() || !self.lease.is_shared() => {
                Err(Error::timeout(self.store.timeout, ErrorOutcome::NotApplied))
            }
            _ => Err(Error::Rejected(Rejection::LeaseNotFound { lease: self.lease.id() })),
        }
    }

    /// Reports whether `stored` is this lock key, and not a later one with the same name.
    fn matches(&self, stored: &KeyValue) -> bool {
        stored.key == self.key && stored.create_revision == self.token && stored.is_lock_key()
    }

    /// Returns a transaction that is applied only while the lock key exists. Otherwise its
    /// `or_else` is applied.
    pub(super) fn txn(&self) -> TxnRequest {
        self.store.txn().when([self.compare_token(), self.compare_lease(Relation::Equal)])
    }

    /// Returns a compare that holds while the stored key has the token of this lock key.
    fn compare_token(&self) -> Compare {
        Compare::create_revision(self.key.clone(), Relation::Equal, self.token)
    }

    /// Compares the lease of the stored key with that of this lock key.
    fn compare_lease(&self, relation: Relation) -> Compare {
        Compare::lease(&self.key, relation, Some(self.lease.id()))
    }

    /// Lets `transaction` commit only while the lock key exists.
    pub(super) async fn fence(&self, transaction: &Transaction) -> Result<(), Error> {
        transaction.check_namespace(&self.store);
        match transaction.get(&self.key).await? {
            Some(lock_key) if self.matches(&lock_key) => Ok(()),
            _ => Err(Error::not_held(self.token)),
        }
    }

    /// Changes the value of the lock key.
    pub(super) async fn set_value(&self, value: Bytes) -> Result<Revision, Error> {
        let put = Op::put_expiring(self.key.clone(), value, self.lease.id());
        let done = self.txn().then([put]).commit().await?;
        if !done.succeeded {
            return Err(Error::not_held(self.token));
        }
        Ok(done.revision)
    }

    /// Waits until the lock key is lost.
    pub(super) async fn lost(&self) {
        let removed = async {
            // After an error, or when the history is compacted, the watch starts again.
            while !matches!(self.watch_for_removal().await, Ok(WatchEnd::KeyEnded)) {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        };
        let lost = async {
            tokio::select! {
                () = self.lease.lost() => {}
                () = removed => {}
            }
        };
        self.store.runtime().run(lost).await;
    }

    /// Waits until the lock key has ended, or may have.
    async fn watch_for_removal(&self) -> Result<WatchEnd, Error> {
        // A page has the revision too, and unlike a snapshot it pins nothing during the wait.
        let page = self.store.range(KeyRange::key(&self.key)).keys_only().page().await?;
        if !page.items.iter().any(|stored| self.matches(stored)) {
            return Ok(WatchEnd::KeyEnded);
        }

        watch_for_end(&self.store, &self.key, page.revision.next()).await
    }

    /// Reports whether others use the lease, so that leaving must remove the lock key instead of
    /// revoking the lease.
    fn shares_lease(&self) -> bool {
        self.lease.is_shared() || self.lease.has_other_keepers()
    }

    /// Makes leaving or dropping remove the lock key, even if it was stored again meanwhile.
    fn take_ownership(&mut self) {
        self.removal =
            LockKeyRemoval { condition: Some(self.compare_token()), op: release(&self.key) };
        self.removes_on_drop = true;
    }

    /// Passes the lock to the next waiter.
    pub(super) fn release(mut self) -> impl Future<Output = Result<(), Error>> {
        self.take_ownership();
        self.leave()
    }

    /// Leaves the queue.
    async fn leave(mut self) -> Result<(), Error> {
        if self.shares_lease() {
            self.removal.commit(&self.store).await?;
        } else {
            self.lease.clone().revoke().await?;
        }
        self.removes_on_drop = false;
        Ok(())
    }

    /// Keeps the lock key when this is dropped. Somebody else must keep its lease alive from then
    /// on.
    pub(super) fn detach(mut self) -> LeaseId {
        self.removes_on_drop = false;
        self.lease.clone().detach()
    }
}

impl Drop for LockKey {
    fn drop(&mut self) {
        // A lease that only this lock key uses is dropped with it. That revokes the lease, which
        // removes the key.
        if !self.removes_on_drop || !self.shares_lease() {
            return;
        }

        let removing =
            remove_with_retries(self.store.clone(), self.removal.clone(), self.lease.clone());
        self.store.clean_up(removing);
    }
}

/// Removes a dropped lock key, which would otherwise block its queue for as long as `lease` lives.
async fn remove_with_retries(store: Store, removal: LockKeyRemoval, lease: Lease) {
    let begun = runtime::now();

    while let Err(error) = removal.commit(&store).await {
        // This process stops renewing a lost lease of its own, so the key expires with it. Any
        // other lease may live on, so only a permanent error ends the retries.
        let is_transient = error.is_transient();
        let gives_up = if lease.has_other_keepers() { !is_transient } else { lease.is_lost() };
        if gives_up {
            return;
        }

        // A missing permission may be granted again. If it is not, let the lease expire.
        if !is_transient && begun.elapsed() > lease.ttl() {
            lease.abandon();
            return;
        }

        let pause = if is_transient { RETRY_INTERVAL } else { DENIED_INTERVAL };
        tokio::time::sleep(pause).await;
    }
}

/// Returns the operation that deletes the lock key `key`, which [`Op::delete`] refuses to do.
fn release(key: &[u8]) -> Op {
    Op::of(RawOp::DeleteRangeWithLocks { range: KeyRange::key(key) })
}

/// The write that removes a lock key.
#[derive(Debug, Clone)]
struct LockKeyRemoval {
    condition: Option<Compare>,
    op: Op,
}

impl LockKeyRemoval {
    async fn commit(&self, store: &Store) -> Result<(), Error> {
        let Self { condition, op } = self.clone();

        // If the condition does not hold, the key is gone or belongs to somebody else.
        let _ = store.trusted().txn().when(condition).then([op]).commit().await?;
        Ok(())
    }
}

/// What [`edit_lock_key`] does.
pub(super) enum LockKeyEdit {
    SetValue(Bytes),
    Remove,
}

/// Changes or removes the lock key with `token` in the queue `name`, whoever owns it.
pub(super) async fn edit_lock_key(
    store: &Store,
    name: &Bytes,
    token: Revision,
    edit: LockKeyEdit,
) -> Result<Revision, Error> {
    let lock_keys = lock_keys(store, name, QueuePart::Around(token)).await?.items;
    let lock_key = lock_keys.into_iter().find(|lock_key| lock_key.create_revision == token);
    let key = lock_key.ok_or(Error::not_held(token))?.key;

    let op = match edit {
        LockKeyEdit::SetValue(value) => Op::put_expiring(&key, value, Expiry::Keep),
        LockKeyEdit::Remove => release(&key),
    };

    // The lock key may have ended since it was read.
    let has_token = Compare::create_revision(key, Relation::Equal, token);
    let done = store.txn().when([has_token]).then([op]).commit().await?;
    if !done.succeeded {
        return Err(Error::not_held(token));
    }
    Ok(done.revision)
}

/// Why the watch of a lock key has returned.
enum WatchEnd {
    /// The key was deleted, or detached from its lease.
    KeyEnded,
    /// The watch has missed changes, so the lock key may or may not exist.
    MissedChanges,
}

/// Waits until the lock key ends at the revision `from` or later.
async fn watch_for_end(store: &Store, key: &Bytes, from: Revision) -> Result<WatchEnd, Error> {
    let mut events = store.watch(key.clone()).from(from).start().await?;
    while let Some(event) = events.next().await {
        match event? {
            WatchEvent::Batch { changes, .. } => {
                // A put that keeps the lease only changes the value of the lock key.
                let is_still_queued = changes.iter().all(WatchChange::stores_lock_key);
                if !is_still_queued {
                    return Ok(WatchEnd::KeyEnded);
                }
            }
            WatchEvent::Progress { .. } => {}
            WatchEvent::Resync { .. } => return Ok(WatchEnd::MissedChanges),
        }
    }
    Err(Error::ShutDown)
}
