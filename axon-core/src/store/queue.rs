//! Fair queues, of which locks and elections are made.
//!
//! * A place in the queue `NAME` is a key `NAME/LEASE` that is attached to that lease. etcd's clients write the
//!   same keys, so that they can share locks and elections with this library.
//! * A lease of the caller may have several places, `NAME/LEASE-RANDOM`, so that each guard excludes all others.
//! * Places are ordered by the revisions that created them: their tokens. The first one holds the lock, or leads.
//!   So every next holder has a higher token.
//! * A place ends with its lease, or when its key is deleted or detached from that lease.
//! * A queue is read from an index, so the data below its name costs nothing.
//! * Values are read only for those who ask for them, so that large ones do not hinder the queue.

use super::{Lease, OpResult, PAGE_BYTES_MAX, Page, Store, Transaction, TxnRequest};
use crate::error::{Error, ErrorOutcome, check_len};
use crate::runtime;
use crate::txn::{Compare, KeyLease, Op, Relation, Target};
use crate::types::{KeyRange, KeyValue, LeaseId, Revision, key_bytes};
use crate::watch::{WatchChange, WatchEvent};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use std::time::Duration;
use tokio::time::Instant;

/// The time to live of the lease of a place, by default.
pub(super) const TTL_DEFAULT: Duration = Duration::from_secs(10);
/// Values that are read at once.
const CONCURRENT_VALUES: usize = 4;
/// The pause after a read that failed, for example because there is no leader.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The pause after a write that was refused.
const DENIED_INTERVAL: Duration = Duration::from_millis(500);

/// Returns the places of the queue `name` without their values, first come first.
///
/// The token of a place is its `create_revision`.
pub(super) async fn places(store: &Store, name: &Bytes) -> Result<Page, Error> {
    store.runtime().run(store.backend.places(store.reading(None), name.clone())).await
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
        bytes += place.as_ref().map_or(0, |place| place.key.len() + place.value.len());
        check_len("queue", bytes, PAGE_BYTES_MAX)?;
        found.extend(place);
    }
    Ok(found)
}

/// Returns the first place of the queue `name` with its value, and a revision at which it was the
/// first one.
pub(super) async fn first_place(
    store: &Store,
    name: &Bytes,
) -> Result<(Revision, Option<KeyValue>), Error> {
    loop {
        let Page { items, revision, .. } = places(store, name).await?;
        let Some(first) = items.into_iter().next() else { return Ok((revision, None)) };

        if let Some(first) = with_value(store, first).await? {
            return Ok((revision, Some(first)));
        }
    }
}

/// Reads the value of `place`; `None` if the place has ended meanwhile.
async fn with_value(store: &Store, place: KeyValue) -> Result<Option<KeyValue>, Error> {
    let stored = store.get(&place.key).await?;
    Ok(stored.filter(|stored| stored.create_revision == place.create_revision))
}

/// How a place is entered.
#[derive(Debug, Clone)]
pub(super) struct QueueRequest {
    pub(super) store: Store,
    pub(super) name: Bytes,
    pub(super) ttl: Duration,
    /// `None`: the place gets a lease of its own.
    pub(super) lease: Option<Lease>,
    /// Whether all requests with this lease share one place.
    pub(super) reentrant: bool,
}

impl QueueRequest {
    pub(super) fn new(store: &Store, name: impl AsRef<[u8]>) -> Self {
        Self {
            store: store.plain(),
            name: key_bytes(name),
            ttl: TTL_DEFAULT,
            lease: None,
            reentrant: false,
        }
    }

    /// Enters the queue, and waits until the place is the first one. After `wait` it leaves again.
    pub(super) async fn first(self, value: Bytes, wait: Option<Duration>) -> Result<Place, Error> {
        let runtime = self.store.runtime().clone();
        runtime.run(self.enter_and_wait(value, wait)).await
    }

    async fn enter_and_wait(self, value: Bytes, wait: Option<Duration>) -> Result<Place, Error> {
        let deadline = wait.map(|wait| runtime::now() + wait);
        let mut place = self.enter(value).await?;

        match place.wait(deadline).await {
            Ok(()) => {
                place.remove_if = Some(place.exists());
                Ok(place)
            }
            Err(error) => {
                // Before it returns, because the caller may look at the queue next. If this fails,
                // it goes on in the background.
                let _ = place.leave().await;
                Err(error)
            }
        }
    }

    /// Enters the queue at its end. If the request is reentrant, a lease that has a place keeps it, and gets the new value.
    async fn enter(self, value: Bytes) -> Result<Place, Error> {
        let Self { store, name, ttl, lease, reentrant } = self;
        if name.is_empty() {
            return Err(Error::EmptyKey);
        }

        let suffix = (lease.is_some() && !reentrant).then(|| runtime::random_u128() as u64);
        store.check_key(&LeaseId(i64::MAX as u64).place_in(&name, suffix))?;
        let lease = match lease {
            Some(lease) => lease,
            // Its guard must be able to revoke it, even after the caller has lost its rights.
            None => store.trusted().lease(ttl).await?,
        };

        // The place exists before the write: if that is cancelled or fails, dropping it removes the
        // key. A reentrant place may belong to an earlier request, and stays.
        let key = lease.id().place_in(&name, suffix);
        let mut place = Place {
            store,
            name,
            key: key.clone(),
            token: Revision(0),
            lease,
            remove_if: None,
            left: reentrant,
        };

        let put = Op::put_leased(key.clone(), value, place.lease.id());
        let done = loop {
            // A key that was detached from the lease must not get its old token back.
            let is_detached = [Compare::present(&key), place.compare_lease(Relation::NotEqual)];
            let txn = place.store.txn().when(is_detached).then([Op::delete(&key)]);

            let done = txn.or_else([Op::get(&key), put.clone()]).commit().await?;
            if !done.succeeded {
                break done;
            }
        };
        place.token = match done.results.first() {
            Some(OpResult::Get(Some(earlier))) => earlier.create_revision,
            _ => done.revision,
        };

        // If a reentrant request gives up, a retry may take its place and get the lock. That put
        // keeps this request from removing the key, however late that happens.
        place.remove_if = Some(if reentrant {
            Compare::mod_revision(key, Relation::Equal, done.revision)
        } else {
            place.exists()
        });
        place.left = false;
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
    left: bool,
}

impl Place {
    /// Waits until it is the first one.
    ///
    /// # Errors
    /// [`Error::Held`] at the deadline; [`Error::LeaseNotFound`] once the place is lost. If the
    /// queue cannot be read at either moment, the error of that read.
    async fn wait(&self, deadline: Option<Instant>) -> Result<(), Error> {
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

            let mine = match places.iter().position(|place| self.is(place)) {
                Some(mine) if !self.lease.is_lost() => mine,
                // The lease exists, but could not be confirmed in time.
                Some(_) if self.lease.is_foreign() => {
                    return Err(Error::Timeout {
                        waited: self.store.timeout,
                        outcome: ErrorOutcome::NotApplied,
                    });
                }
                _ => return Err(Error::LeaseNotFound { lease: self.lease.id() }),
            };
            let Some(before) = mine.checked_sub(1) else { return Ok(()) };

            if time_left().is_zero() {
                let holder = &places[0];
                let lease = holder.lease.unwrap_or(self.lease.id());
                return Err(Error::Held { lease, token: holder.create_revision });
            }

            // Otherwise each of those who wait would keep the whole queue in memory.
            let predecessor = places[before].key.clone();
            drop(places);

            // Whatever ends this wait, the next read of the queue decides.
            tokio::select! {
                biased;
                () = self.lease.lost() => {}
                () = tokio::time::sleep(time_left()) => {}
                gone = ended(&self.store, &predecessor, revision.next()) => {
                    if gone.is_err() {
                        tokio::time::sleep(RETRY_INTERVAL).await;
                    }
                }
            }
        }
    }

    /// Reports whether `stored` is this place, and not a later one with the same key.
    fn is(&self, stored: &KeyValue) -> bool {
        stored.key == self.key && stored.create_revision == self.token && stored.is_place()
    }

    /// Returns a transaction that is applied only while the place exists. Otherwise its `or_else` is applied.
    pub(super) fn txn(&self) -> TxnRequest {
        self.store.txn().when([self.exists(), self.compare_lease(Relation::Equal)])
    }

    /// Compares the lease of the stored key with that of this place.
    fn compare_lease(&self, relation: Relation) -> Compare {
        Compare { key: self.key.clone(), target: Target::Lease(Some(self.lease.id())), relation }
    }

    /// Lets `transaction` commit only while the place exists.
    pub(super) async fn fence(&self, transaction: &Transaction) -> Result<(), Error> {
        match transaction.get(&self.key).await? {
            Some(place) if self.is(&place) => Ok(()),
            _ => Err(Error::NotHeld { token: self.token }),
        }
    }

    fn exists(&self) -> Compare {
        Compare::create_revision(self.key.clone(), Relation::Equal, self.token)
    }

    /// Changes the value of the place.
    pub(super) async fn set_value(&self, value: Bytes) -> Result<Revision, Error> {
        let put = Op::put_leased(self.key.clone(), value, self.lease.id());
        let done = self.txn().then([put]).commit().await?;
        let lost = Error::LeaseNotFound { lease: self.lease.id() };
        if done.succeeded { Ok(done.revision) } else { Err(lost) }
    }

    /// Waits until the place is lost.
    pub(super) async fn lost(&self) {
        let removed = async {
            // After an error, or when the history is compacted, the watch starts again.
            while !matches!(self.is_removed().await, Ok(true)) {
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

    /// Waits until the place may have ended, and reports whether it has.
    async fn is_removed(&self) -> Result<bool, Error> {
        // A page has the revision too, and unlike a snapshot it pins nothing during the wait.
        let page = self.store.range(KeyRange::key(&self.key)).keys_only().page().await?;
        if !page.items.iter().any(|stored| self.is(stored)) {
            return Ok(true);
        }
        ended(&self.store, &self.key, page.revision.next()).await
    }

    /// Reports whether the lease must outlive the place, because others may have keys attached to
    /// it.
    fn lease_stays(&self) -> bool {
        self.lease.is_shared() || self.lease.is_foreign()
    }

    /// Leaves the queue.
    pub(super) async fn leave(mut self) -> Result<(), Error> {
        if self.lease_stays() {
            remove(&self.store, &self.key, self.remove_if.clone()).await?;
        } else {
            self.lease.clone().revoke().await?;
        }
        self.left = true;
        Ok(())
    }

    /// Keeps the place when this is dropped: somebody else keeps its lease alive from here on.
    pub(super) fn detach(mut self) -> LeaseId {
        self.left = true;
        self.lease.clone().detach()
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        // A lease of its own is revoked now, which removes the key.
        if self.left || !self.lease_stays() {
            return;
        }

        let condition = self.remove_if.take();
        let removing =
            remove_for_good(self.store.clone(), self.key.clone(), condition, self.lease.clone());
        drop(self.store.runtime().spawn(removing));
    }
}

/// Removes a place, which would block its queue for as long as `lease` is kept alive.
async fn remove_for_good(store: Store, key: Bytes, condition: Option<Compare>, lease: Lease) {
    let begun = runtime::now();

    while let Err(error) = remove(&store, &key, condition.clone()).await {
        let may_pass = error.is_retryable();
        let is_pointless = if lease.is_foreign() { !may_pass } else { lease.is_lost() };
        if is_pointless {
            return;
        }

        // A missing permission may come back as well. If not, only the end of the lease helps.
        if !may_pass && begun.elapsed() > lease.ttl() {
            return lease.abandon();
        }
        tokio::time::sleep(if may_pass { RETRY_INTERVAL } else { DENIED_INTERVAL }).await;
    }
}

/// Gives the place with `token` a new value, whoever has it; `None` removes it.
pub(super) async fn change(
    store: &Store,
    name: &Bytes,
    token: Revision,
    value: Option<Bytes>,
) -> Result<Revision, Error> {
    let places = places(store, name).await?.items;
    let place = places.into_iter().find(|place| place.create_revision == token);
    let key = place.ok_or(Error::NotHeld { token })?.key;
    let op = match value {
        None => Op::delete(key.clone()),
        value => Op::PutLeased { key: key.clone(), value, lease: KeyLease::Keep },
    };
    let mine = Compare::create_revision(key, Relation::Equal, token);
    let done = store.txn().when([mine]).then([op]).commit().await?;
    if done.succeeded { Ok(done.revision) } else { Err(Error::NotHeld { token }) }
}

async fn remove(store: &Store, key: &Bytes, condition: Option<Compare>) -> Result<(), Error> {
    store.trusted().txn().when(condition).then([Op::delete(key)]).commit().await.map(drop)
}

/// Waits until the place `key` ends at `from` or later. Returns `false` if that is not certain, because the history
/// was compacted meanwhile.
async fn ended(store: &Store, key: &Bytes, from: Revision) -> Result<bool, Error> {
    let mut events = store.watch(key.clone()).from(from).start().await?;
    while let Some(event) = events.next().await {
        match event? {
            WatchEvent::Batch { changes, .. } => {
                if !changes.iter().all(WatchChange::stores_place) {
                    return Ok(true);
                }
            }
            WatchEvent::Progress(_) => {}
            WatchEvent::Resync { .. } => return Ok(false),
        }
    }
    Err(Error::ShutDown)
}
