//! Fair queues, from which locks and elections are built.
//!
//! * A *place* in the queue `NAME` is a key `NAME/LEASE` that is attached to that lease. etcd's
//!   clients write the same keys, so they can share locks and elections with this library.
//! * A lease that the caller provides may have several places, `NAME/LEASE-RANDOM`, so that each
//!   guard excludes all others. Requests that [share](Sharing) a place have no suffix.
//! * Places are ordered by the revisions that created them, and the first one holds the lock or
//!   leads. That revision is the place's fencing token: it is higher for each new holder, and a
//!   transaction that compares it fails once the lock is lost.
//! * A place ends with its lease, or when its key is deleted or detached from that lease.
//! * The attempts of a request with an idempotency key get the same lease, on any replica, and
//!   through it the same place and token.
//! * Somebody else may keep a lease alive: a client of this process, or another attempt. Its handle
//!   may then be lost while the lease still exists.
//! * A waiter watches only the place before its own, so a release wakes one waiter.
//! * A queue is read from an index (`machine/places.rs`), so data below its name costs nothing.
//! * Values are read only for those who ask for them, so large ones do not slow the queue down.

use super::{Lease, OpResult, PAGE_BYTES_MAX, Page, Store, Transaction, TxnRequest, TxnResult};
use crate::error::{Error, ErrorOutcome, Limit, Rejection, check_len};
use crate::runtime;
use crate::txn::{Compare, Expiry, Op, Relation, Target, Txn};
use crate::types::{KeyRange, KeyValue, LeaseId, Revision, key_bytes};
use crate::watch::{WatchChange, WatchEvent};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use std::time::Duration;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_128;

/// The default time to live of the lease of a place.
pub(super) const TTL_DEFAULT: Duration = Duration::from_secs(10);
/// How many values are read concurrently.
const CONCURRENT_VALUES: usize = 4;
/// The pause after a read that failed, for example because there is no leader.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The pause after a write that was rejected, for example for lack of a permission.
const DENIED_INTERVAL: Duration = Duration::from_millis(500);

/// Returns the places of the queue `name` without their values, oldest first.
///
/// The token of a place is its `create_revision`.
pub(super) async fn places(store: &Store, name: &Bytes) -> Result<Page, Error> {
    store.runtime().run(store.backend.places(store.read_options(None), name.clone())).await
}

/// Like [`places`], with their values. They must fit into the bytes of one page.
pub(super) async fn places_with_values(
    store: &Store,
    name: &Bytes,
) -> Result<Vec<KeyValue>, Error> {
    let places = stream::iter(places(store, name).await?.items);
    let mut reads = places.map(|place| with_value(store, place)).buffered(CONCURRENT_VALUES);

    let mut found = Vec::new();
    let mut bytes = 0;
    while let Some(place) = reads.try_next().await? {
        bytes += place.as_ref().map_or(0, KeyValue::size);
        check_len(Limit::Queue, bytes, PAGE_BYTES_MAX)?;
        found.extend(place);
    }
    Ok(found)
}

/// The head of a queue.
pub(super) struct QueueHead {
    /// The first place, with its value; `None` if the queue is empty.
    pub(super) place: Option<KeyValue>,
    /// A revision at which that was the head.
    pub(super) revision: Revision,
}

/// Reads the head of the queue `name`.
pub(super) async fn head(store: &Store, name: &Bytes) -> Result<QueueHead, Error> {
    loop {
        let Page { items, revision, .. } = places(store, name).await?;
        let Some(first) = items.into_iter().next() else {
            return Ok(QueueHead { place: None, revision });
        };

        // If the place has ended between the two reads, another one is the head by now.
        if let Some(first) = with_value(store, first).await? {
            return Ok(QueueHead { place: Some(first), revision });
        }
    }
}

/// Reads the value of `place`; `None` if the place has ended meanwhile.
async fn with_value(store: &Store, place: KeyValue) -> Result<Option<KeyValue>, Error> {
    let stored = store.get(&place.key).await?;
    Ok(stored.filter(|stored| stored.create_revision == place.create_revision))
}

/// Whether the requests with one lease share a place.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Sharing {
    /// Each has a place of its own.
    Exclusive,
    /// They share one, as in etcd. The latest request removes it if it gives up.
    Reentrant,
    /// They are attempts of one request, and share one place. An attempt that gives up, or whose
    /// guard is dropped, removes it only if no other has used it.
    Repeatable,
}

/// The settings with which a lock or an election enters its queue.
#[derive(Debug, Clone)]
pub(super) struct QueueRequest {
    pub(super) store: Store,
    pub(super) name: Bytes,
    pub(super) ttl: Duration,
    /// `None`: the place gets a lease of its own.
    pub(super) lease: Option<Lease>,
    /// With a `lease`: whether all requests with that lease share one place.
    pub(super) is_reentrant: bool,
    /// Without a `lease`: identifies the attempts of this request.
    idempotency_key: Option<Bytes>,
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

    /// Returns the lease for the place: that of the caller, that of all attempts, or a new one.
    async fn lease(&self) -> Result<Lease, Error> {
        if let Some(lease) = &self.lease {
            return Ok(lease.clone());
        }

        // The guard must be able to revoke the lease after the caller has lost its permissions.
        let store = self.store.trusted();
        let Some(key) = &self.idempotency_key else { return store.lease(self.ttl).await };

        // The grant does not name the queue, so its key does: two queues never share a lease.
        let key_in_queue = format!("{:032x}{:032x}", xxh3_128(&self.name), xxh3_128(key));
        store.with_idempotency_key(key_in_queue)?.joint_lease(self.ttl).await
    }

    /// Enters the queue, and waits until the place is the first one. Leaves again if that takes
    /// longer than `wait`.
    pub(super) async fn acquire(
        self,
        value: Bytes,
        wait: Option<Duration>,
    ) -> Result<Place, Error> {
        let runtime = self.store.runtime().clone();
        runtime.run(self.enter_and_wait(value, wait)).await
    }

    async fn enter_and_wait(self, value: Bytes, wait: Option<Duration>) -> Result<Place, Error> {
        let deadline = wait.map(|wait| runtime::now() + wait.min(runtime::TIMEOUT_MAX));
        let sharing = self.sharing();
        let mut place = self.enter(value, sharing).await?;

        let waiting = async {
            // Only an attempt that has entered renews the joint lease. Otherwise rejected ones, as
            // on a full disk, would keep a lock held whose token no client knows.
            if sharing == Sharing::Repeatable {
                place.lease.renew().await?;
            }
            place.wait_until_first(deadline).await
        };

        match waiting.await {
            Ok(()) => {
                // The caller of another attempt may have this token too, and rely on it.
                if sharing != Sharing::Repeatable {
                    place.take_ownership();
                }
                Ok(place)
            }
            Err(error) => {
                // Leave before returning, because the caller may look at the queue next. If this
                // fails, dropping the place continues in the background.
                if place.removes_on_drop {
                    let _ = place.leave().await;
                }
                Err(error)
            }
        }
    }

    /// Enters the queue at its end. A request that shares an existing place keeps that place. A
    /// reentrant one stores its value there.
    async fn enter(self, value: Bytes, sharing: Sharing) -> Result<Place, Error> {
        if self.name.is_empty() {
            return Err(Error::EmptyKey);
        }

        let is_shared = sharing != Sharing::Exclusive;
        let needs_suffix = self.lease.is_some() && !is_shared;
        let suffix = if needs_suffix { Some(runtime::random_u128() as u64) } else { None };

        // Check the key's length before a lease is granted, assuming the longest id.
        self.store.check_key(&LeaseId(i64::MAX as u64).place_in(&self.name, suffix))?;
        let lease = self.lease().await?;

        // Create the `Place` before the write, so that dropping it removes the key if the write is
        // cancelled or fails. A shared key may belong to an earlier request, and must stay.
        let key = lease.id().place_in(&self.name, suffix);
        let mut place = Place {
            store: self.store,
            name: self.name,
            key: key.clone(),
            token: Revision(0),
            lease,
            remove_if: None,
            removes_on_drop: !is_shared,
        };

        // The token is the revision that created the key: an earlier one if the key existed.
        let stored = place.store_key(value, sharing).await?;
        place.token = match stored.results.first() {
            Some(OpResult::Get(Some(earlier))) => earlier.create_revision,
            _ => stored.revision,
        };

        // If this request gives up, a retry may take over a shared place and get the lock. The
        // retry's put then keeps this request from removing the key, however late it tries.
        place.remove_if = Some(if is_shared {
            Compare::mod_revision(key, Relation::Equal, stored.revision)
        } else {
            place.compare_token()
        });

        // An attempt may arrive after the one whose client holds the lock by now.
        let is_repeated = sharing == Sharing::Repeatable && place.token != stored.revision;
        place.removes_on_drop = !is_repeated;
        Ok(place)
    }
}

/// A place in a queue. Dropping it leaves the queue in the background.
#[derive(Debug)]
pub(super) struct Place {
    store: Store,
    name: Bytes,
    pub(super) key: Bytes,
    /// 0 until the queue is entered.
    pub(super) token: Revision,
    pub(super) lease: Lease,
    /// The condition under which leaving removes the key.
    remove_if: Option<Compare>,
    /// Whether dropping the place must still remove its key.
    removes_on_drop: bool,
}

impl Place {
    /// Stores the key of the place. The first result is the version that the key had before.
    async fn store_key(&self, value: Bytes, sharing: Sharing) -> Result<TxnResult, Error> {
        let key = &self.key;
        let mut put = Op::put_expiring(key.clone(), value, self.lease.id());

        // A late attempt must not undo a change of the value. It still stores the key, because the
        // new `mod_revision` keeps the first attempt from removing the place.
        if sharing == Sharing::Repeatable {
            let touch = Op::PutExpiring { key: key.clone(), value: None, expiry: Expiry::Keep };
            let when = vec![Compare::present(key)];
            put = Op::Txn(Box::new(Txn { when, then: vec![touch], or_else: vec![put] }));
        }

        loop {
            // A key that was detached from the lease must not get its old token back. Delete it
            // first, so that the next round creates it anew.
            let is_detached = [Compare::present(key), self.compare_lease(Relation::NotEqual)];
            let txn = self.store.txn().when(is_detached).then([Op::delete(key)]);
            let done = txn.or_else([Op::get(key), put.clone()]).commit().await?;

            let was_detached = done.succeeded;
            if !was_detached {
                return Ok(done);
            }
        }
    }

    /// Waits until the place is the first one in its queue.
    ///
    /// # Errors
    /// [`Error::Held`] at the deadline; [`Rejection::LeaseNotFound`] once the place is lost. If the
    /// queue cannot be read at either moment, the error of that read.
    async fn wait_until_first(&self, deadline: Option<Instant>) -> Result<(), Error> {
        let time_left = || deadline.map_or(Duration::MAX, |at| at - runtime::now());
        let may_wait = || !time_left().is_zero() && !self.lease.is_lost();

        loop {
            let Page { items: places, revision, .. } = match places(&self.store, &self.name).await {
                Err(error) if error.is_retryable() && may_wait() => {
                    tokio::time::sleep(RETRY_INTERVAL).await;
                    continue;
                }
                read => read?,
            };

            self.store.check_not_shutting_down()?;
            let mine = self.position_in(&places)?;
            let Some(before) = mine.checked_sub(1) else { return Ok(()) };

            if time_left().is_zero() {
                let holder = &places[0];
                let lease = holder.lease.unwrap_or(self.lease.id());
                return Err(Error::Held { lease, token: holder.create_revision });
            }

            // Free the queue, or each waiter would keep a copy of it in memory.
            let predecessor = places[before].key.clone();
            drop(places);

            // Whatever ends this wait, the next read of the queue decides.
            tokio::select! {
                biased;
                () = self.lease.lost() => {}
                () = tokio::time::sleep(time_left()) => {}
                watched = watch_for_end(&self.store, &predecessor, revision.next()) => {
                    if watched.is_err() {
                        tokio::time::sleep(RETRY_INTERVAL).await;
                    }
                }
            }
        }
    }

    /// Returns the position of this place among `places`. Fails if it or its lease is lost.
    fn position_in(&self, places: &[KeyValue]) -> Result<usize, Error> {
        match places.iter().position(|place| self.matches(place)) {
            Some(position) if !self.lease.is_lost() => Ok(position),
            // The lease still exists, but its handle could not confirm that in time.
            Some(_) if self.lease.has_other_keepers() => Err(Error::Timeout {
                waited: self.store.timeout,
                outcome: ErrorOutcome::NotApplied,
            }),
            _ => Err(Error::Rejected(Rejection::LeaseNotFound { lease: self.lease.id() })),
        }
    }

    /// Reports whether `stored` is this place, and not a later one with the same key.
    fn matches(&self, stored: &KeyValue) -> bool {
        stored.key == self.key && stored.create_revision == self.token && stored.is_place()
    }

    /// Returns a transaction that is applied only while the place exists. Otherwise its `or_else`
    /// is applied.
    pub(super) fn txn(&self) -> TxnRequest {
        self.store.txn().when([self.compare_token(), self.compare_lease(Relation::Equal)])
    }

    /// Returns a compare that holds while the stored key has the token of this place.
    fn compare_token(&self) -> Compare {
        Compare::create_revision(self.key.clone(), Relation::Equal, self.token)
    }

    /// Compares the lease of the stored key with that of this place.
    fn compare_lease(&self, relation: Relation) -> Compare {
        Compare { key: self.key.clone(), target: Target::Lease(Some(self.lease.id())), relation }
    }

    /// Lets `transaction` commit only while the place exists.
    pub(super) async fn fence(&self, transaction: &Transaction) -> Result<(), Error> {
        match transaction.get(&self.key).await? {
            Some(place) if self.matches(&place) => Ok(()),
            _ => Err(Error::NotHeld { token: self.token }),
        }
    }

    /// Changes the value of the place.
    pub(super) async fn set_value(&self, value: Bytes) -> Result<Revision, Error> {
        let put = Op::put_expiring(self.key.clone(), value, self.lease.id());
        let done = self.txn().then([put]).commit().await?;
        if !done.succeeded {
            return Err(Rejection::LeaseNotFound { lease: self.lease.id() }.into());
        }
        Ok(done.revision)
    }

    /// Waits until the place is lost.
    pub(super) async fn lost(&self) {
        let removed = async {
            // After an error, or when the history is compacted, the watch starts again.
            while !matches!(self.watch_for_removal().await, Ok(WatchEnd::PlaceEnded)) {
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

    /// Waits until the place has ended, or may have.
    async fn watch_for_removal(&self) -> Result<WatchEnd, Error> {
        // A page has the revision too, and unlike a snapshot it pins nothing during the wait.
        let page = self.store.range(KeyRange::key(&self.key)).keys_only().page().await?;
        if !page.items.iter().any(|stored| self.matches(stored)) {
            return Ok(WatchEnd::PlaceEnded);
        }

        watch_for_end(&self.store, &self.key, page.revision.next()).await
    }

    /// Reports whether the lease must outlive the place, because others may have keys attached to
    /// it.
    fn lease_stays(&self) -> bool {
        self.lease.is_shared() || self.lease.has_other_keepers()
    }

    /// Makes leaving or dropping remove the place, even if its key was stored again meanwhile.
    fn take_ownership(&mut self) {
        self.remove_if = Some(self.compare_token());
        self.removes_on_drop = true;
    }

    /// Gives the first place to the next waiter.
    pub(super) fn release(mut self) -> impl Future<Output = Result<(), Error>> {
        self.take_ownership();
        self.leave()
    }

    /// Leaves the queue.
    async fn leave(mut self) -> Result<(), Error> {
        if self.lease_stays() {
            remove(&self.store, &self.key, self.remove_if.clone()).await?;
        } else {
            self.lease.clone().revoke().await?;
        }
        self.removes_on_drop = false;
        Ok(())
    }

    /// Keeps the place when this is dropped. Somebody else must keep its lease alive from then on.
    pub(super) fn detach(mut self) -> LeaseId {
        self.removes_on_drop = false;
        self.lease.clone().detach()
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        // A lease that only this place uses is dropped with it. That revokes the lease, which
        // removes the key.
        if !self.removes_on_drop || !self.lease_stays() {
            return;
        }

        let condition = self.remove_if.take();
        let removing = remove_with_retries(
            self.store.clone(),
            self.key.clone(),
            condition,
            self.lease.clone(),
        );
        drop(self.store.runtime().spawn(removing));
    }
}

/// Removes a dropped place, which would otherwise block its queue for as long as `lease` lives.
async fn remove_with_retries(store: Store, key: Bytes, condition: Option<Compare>, lease: Lease) {
    let begun = runtime::now();

    while let Err(error) = remove(&store, &key, condition.clone()).await {
        // This process stops renewing a lost lease of its own, so the key expires with it. Any
        // other lease may live on, so only a permanent error ends the retries.
        let is_transient = error.is_retryable();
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

/// Deletes the `key` of a place if `condition` holds.
async fn remove(store: &Store, key: &Bytes, condition: Option<Compare>) -> Result<(), Error> {
    store.trusted().txn().when(condition).then([Op::delete(key)]).commit().await?;
    Ok(())
}

/// What [`edit_place`] does.
pub(super) enum PlaceEdit {
    SetValue(Bytes),
    Remove,
}

/// Changes or removes the place with `token` in the queue `name`, whoever has that place.
pub(super) async fn edit_place(
    store: &Store,
    name: &Bytes,
    token: Revision,
    edit: PlaceEdit,
) -> Result<Revision, Error> {
    let places = places(store, name).await?.items;
    let place = places.into_iter().find(|place| place.create_revision == token);
    let key = place.ok_or(Error::NotHeld { token })?.key;

    let op = match edit {
        PlaceEdit::SetValue(value) => {
            Op::PutExpiring { key: key.clone(), value: Some(value), expiry: Expiry::Keep }
        }
        PlaceEdit::Remove => Op::delete(key.clone()),
    };

    // The place may have ended since it was read.
    let has_token = Compare::create_revision(key, Relation::Equal, token);
    let done = store.txn().when([has_token]).then([op]).commit().await?;
    if !done.succeeded {
        return Err(Error::NotHeld { token });
    }
    Ok(done.revision)
}

/// Why the watch of a place has returned.
enum WatchEnd {
    /// The key was deleted, or detached from its lease.
    PlaceEnded,
    /// The watch has missed changes, so the place may or may not exist.
    MissedChanges,
}

/// Waits until the place `key` ends at the revision `from` or later.
async fn watch_for_end(store: &Store, key: &Bytes, from: Revision) -> Result<WatchEnd, Error> {
    let mut events = store.watch(key.clone()).from(from).start().await?;
    while let Some(event) = events.next().await {
        match event? {
            WatchEvent::Batch { changes, .. } => {
                // A put that keeps the lease only changes the value of the place.
                let is_still_a_place = changes.iter().all(WatchChange::stores_place);
                if !is_still_a_place {
                    return Ok(WatchEnd::PlaceEnded);
                }
            }
            WatchEvent::Progress(_) => {}
            WatchEvent::Resync { .. } => return Ok(WatchEnd::MissedChanges),
        }
    }
    Err(Error::ShutDown)
}
