//! One attempt of a transaction: a snapshot, what was read from it, and the buffered writes.

use super::typed_reads::TypedReads;
use super::write_buffer::WriteBuffer;
use crate::error::{Error, Limit, Rejection, check_len};
use crate::runtime::lock;
use crate::store::ops::check_is_data;
use crate::store::{Expiry, LIMIT_MAX, Selection, Snapshot, Store, check_limit};
use crate::txn::{Commit, Read};
use crate::types::{KeyRange, KeyValue, LeaseId, Revision, key_bytes};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

/// The most memory for the key-values that one call returns.
const RANGE_BYTES_MAX: usize = 64 << 20;

/// The reads and writes of a transaction. Passed to the closure of
/// [`Store::transact`](crate::Store::transact).
///
/// Reads see one snapshot and the transaction's own writes. A key that the transaction has written
/// has no revision yet: its `mod_revision` is 0, and so is the `create_revision` of a new key.
#[derive(Debug)]
pub struct Transaction {
    attempt: Arc<TxnAttempt>,
    /// What [`untracked`](Self::untracked) returns; `None` in that handle itself.
    untracked: Option<Box<Self>>,
}

#[derive(Debug)]
struct TxnAttempt {
    snapshot: Snapshot,
    reads: Mutex<Reads>,
    writes: Mutex<WriteBuffer>,
    typed_reads: Mutex<TypedReads>,
    /// The error of the first call that was invalid, but could not return it.
    invalid_call: OnceLock<Error>,
    has_read_minimum: AtomicBool,
}

/// The read set, which the commit validates.
#[derive(Debug, Default)]
struct Reads {
    all: Vec<Read>,
    /// The keys that were read one by one, so that each is recorded once.
    keys: BTreeSet<Bytes>,
    /// Whether a read has failed because the snapshot is compacted. Only a client's snapshot can
    /// be.
    is_compacted: bool,
}

/// Which keys a read of a range returns.
pub(in crate::store) struct RangeSelection {
    pub(in crate::store) range: KeyRange,
    pub(in crate::store) reverse: bool,
    pub(in crate::store) limit: usize,
    /// Whether to include the keys of locks and elections.
    pub(in crate::store) with_lock_keys: bool,
}

/// The result of scanning the snapshot for a [`RangeSelection`].
struct Scanned {
    /// The part of the selection's range that was scanned.
    range: KeyRange,
    /// How many keys the snapshot has in `range`.
    stored_keys: u64,
    /// The selected ones among those keys, with the transaction's writes applied.
    found: BTreeMap<Bytes, KeyValue>,
}

impl Transaction {
    pub(super) fn new(snapshot: Snapshot) -> Self {
        let attempt = Arc::new(TxnAttempt {
            snapshot,
            reads: Mutex::default(),
            writes: Mutex::default(),
            typed_reads: Mutex::default(),
            invalid_call: OnceLock::new(),
            has_read_minimum: AtomicBool::new(false),
        });
        let untracked = Self { attempt: attempt.clone(), untracked: None };
        Self { attempt, untracked: Some(Box::new(untracked)) }
    }

    pub(in crate::store) fn snapshot(&self) -> &Snapshot {
        &self.attempt.snapshot
    }

    /// Returns the revision that the transaction reads. To wait until what it has read changes,
    /// watch from the next revision.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.snapshot().revision()
    }

    /// Returns the cluster's [minimum version](Store::minimum_version) of your service. The
    /// transaction commits only if the minimum is still the same, and otherwise runs again.
    ///
    /// So nothing that it writes for an older version arrives after the minimum was raised.
    #[must_use]
    pub fn minimum_version(&self) -> u32 {
        if self.is_tracked() {
            self.attempt.has_read_minimum.store(true, Ordering::Relaxed);
        }
        self.snapshot().minimum_version
    }

    /// Returns the minimum version on which the commit depends, if it does.
    pub(super) fn minimum_read(&self) -> Option<u32> {
        let has_read = self.attempt.has_read_minimum.load(Ordering::Relaxed);
        has_read.then_some(self.snapshot().minimum_version)
    }

    /// Makes all later reads and the commit fail, unless the keys of `store` mean the same here.
    pub(in crate::store) fn check_namespace(&self, store: &Store) {
        self.require_namespace(Some(&store.namespace));
    }

    /// Returns the range of `selection`, and checks its namespace likewise.
    fn own_range(&self, selection: Selection) -> KeyRange {
        self.require_namespace(selection.namespace.as_ref());
        selection.range
    }

    fn require_namespace(&self, namespace: Option<&Bytes>) {
        if let Err(error) = self.snapshot().store().check_namespace(namespace) {
            self.attempt.invalid_call.get_or_init(|| error);
        }
    }

    fn check_valid(&self) -> Result<(), Error> {
        self.attempt.invalid_call.get().cloned().map_or(Ok(()), Err)
    }

    fn is_tracked(&self) -> bool {
        self.untracked.is_some()
    }

    /// Returns the same transaction, with reads that cause no conflict: it commits even if what
    /// they have returned has changed. Other databases call this a snapshot read.
    ///
    /// Use them to choose among many keys, and read the chosen one again as usual.
    #[must_use]
    pub fn untracked(&self) -> &Self {
        self.untracked.as_deref().unwrap_or(self)
    }

    /// Reads `key`. The transaction commits only if the key is still the same, or still absent.
    /// If the transaction puts an absent key, nobody may have stored and deleted it meanwhile.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// [`Error::EmptyKey`], [`Rejection::TooLarge`](crate::Rejection::TooLarge); as
    /// [`Store::add`](crate::Store::add) after an [`add`](Self::add).
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<KeyValue>, Error> {
        self.check_valid()?;

        let key = key_bytes(key);
        let stored = self.snapshot().get(&key).await;
        let stored = stored.inspect_err(|error| self.record_failure(error))?;
        self.record(Read::Key { key: key.clone(), existed: stored.is_some() });

        lock(&self.attempt.writes).apply(key, stored)
    }

    /// Reads all keys that start with `prefix`, like [`range`](Self::range).
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// As [`range`](Self::range).
    pub async fn prefix(&self, prefix: impl AsRef<[u8]>) -> Result<Vec<KeyValue>, Error> {
        self.range(KeyRange::prefix(prefix), usize::MAX).await
    }

    /// Reads the first `limit` keys of `range`, in order. The transaction commits only if no key
    /// was added, changed or removed in the part of the range that was read.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// [`Rejection::TooLarge`](crate::Rejection::TooLarge) if the keys and values take more than 64
    /// MiB in memory; [`Error::Config`] for a `limit` of 0.
    pub async fn range(
        &self,
        range: impl Into<Selection>,
        limit: usize,
    ) -> Result<Vec<KeyValue>, Error> {
        let selection = RangeSelection {
            range: self.own_range(range.into()),
            reverse: false,
            limit,
            with_lock_keys: true,
        };
        self.select(selection).await
    }

    /// Stores `value` under `key`. As with [`Store::put`](crate::Store::put), the key is then
    /// permanent, unless you set an expiry on the returned put.
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> PendingPut<'_> {
        let key = key_bytes(key);

        // The value that was read is gone, so it can no longer be edited or moved.
        self.typed_reads().by_key.remove(&key);
        let replaced = lock(&self.attempt.writes).put(key.clone(), value.into());
        PendingPut { transaction: self, key, replaced, is_typed: false }
    }

    /// Like [`put`](Self::put), for a value of a [`Typed`](crate::Typed).
    pub(in crate::store) fn put_typed(&self, key: &[u8], value: Vec<u8>) -> PendingPut<'_> {
        PendingPut { is_typed: true, ..self.put(key, value) }
    }

    pub(in crate::store) fn typed_reads(&self) -> MutexGuard<'_, TypedReads> {
        lock(&self.attempt.typed_reads)
    }

    /// Reports whether `key` still has a value that a typed read has decoded.
    pub(in crate::store) fn has_typed_read(&self, key: &[u8]) -> bool {
        let is_read = self.typed_reads().by_key.contains_key(key);
        is_read && lock(&self.attempt.writes).expiry_of(key).is_some()
    }

    /// Returns the expiry that a key which was read has after the writes so far.
    pub(in crate::store) fn expiry_of(&self, read: &KeyValue) -> Expiry {
        match lock(&self.attempt.writes).expiry_of(&read.key) {
            None | Some(Expiry::Keep) => Expiry::of(read),
            Some(written) => written,
        }
    }

    /// Adds `amount` to the number under `key`, like [`Store::add`](crate::Store::add). This does
    /// not read the key, so it causes no conflict.
    ///
    /// # Errors
    /// As [`Store::add`](crate::Store::add) if the transaction has written the key. Otherwise the
    /// commit fails with these errors.
    pub fn add(&self, key: impl AsRef<[u8]>, amount: i64) -> Result<(), Error> {
        lock(&self.attempt.writes).add(key_bytes(key), amount)
    }

    /// Removes `key`, like [`Store::delete`](crate::Store::delete).
    pub fn delete(&self, key: impl AsRef<[u8]>) {
        lock(&self.attempt.writes).delete(key_bytes(key));
    }

    /// Removes the keys that `range` has at the commit, except for lock keys and keys that the
    /// transaction stores later. It does not read them, so it causes no conflict. They count
    /// towards the [cost](crate::limits::COST_MAX) of the commit.
    pub fn delete_range(&self, range: impl Into<Selection>) {
        let range = self.own_range(range.into());
        lock(&self.attempt.writes).delete_range(range);
    }

    /// Reports whether a read has failed because the snapshot is compacted.
    pub(super) fn is_compacted(&self) -> bool {
        lock(&self.attempt.reads).is_compacted
    }

    fn record_failure(&self, error: &Error) {
        lock(&self.attempt.reads).is_compacted |= matches!(error, Error::Compacted { .. });
    }

    pub(super) fn into_commit(self) -> Result<Commit, Error> {
        self.check_valid()?;

        let writes = std::mem::take(&mut *lock(&self.attempt.writes));
        self.typed_reads().check_moves(&writes)?;

        let writes = writes.into_ops();
        let reads = std::mem::take(&mut lock(&self.attempt.reads).all);
        Ok(Commit { revision: self.revision(), reads, writes, stored_result: Bytes::new() })
    }

    /// Reads a range as it would be after the buffered writes, and adds it to the read set.
    pub(in crate::store) async fn select(
        &self,
        selection: RangeSelection,
    ) -> Result<Vec<KeyValue>, Error> {
        self.check_valid()?;
        check_limit(selection.limit)?;
        if selection.range.is_empty() {
            return Ok(Vec::new());
        }

        // The writes are copied, because their lock cannot be held across the scan.
        let writes = lock(&self.attempt.writes).clone();
        let scanned = self.scan(&selection, &writes).await;
        let Scanned { range, stored_keys, mut found } =
            scanned.inspect_err(|error| self.record_failure(error))?;

        // Add the keys that the transaction has created, which the snapshot lacks.
        for key in writes.keys().filter(|key| range.contains(key)) {
            if !found.contains_key(key)
                && let Some(created) = writes.apply(key.clone(), None)?
                && selection.includes(&created)
            {
                found.insert(key.clone(), created);
            }
        }
        self.record(Read::Range { range, keys: stored_keys });

        let mut found: Vec<_> = found.into_values().collect();
        if selection.reverse {
            found.reverse();
        }
        found.truncate(selection.limit);
        Ok(found)
    }

    /// Reads the snapshot until it has enough keys for `selection`, or the range ends.
    async fn scan(
        &self,
        selection: &RangeSelection,
        writes: &WriteBuffer,
    ) -> Result<Scanned, Error> {
        let mut range = selection.range.clone();
        let mut query = self.snapshot().range(range.clone());
        if selection.reverse {
            query = query.reverse();
        }

        let mut found = BTreeMap::new();
        let mut stored_keys = 0;
        let mut bytes = 0;

        loop {
            // Read as many more keys as were skipped so far. So the pages grow in a range that the
            // transaction has deleted.
            let skipped = stored_keys as usize - found.len();
            let missing = selection.limit - found.len();
            let page_items = missing.saturating_add(skipped).min(LIMIT_MAX);
            let page = query.clone().limit(page_items).page().await?;

            for stored in page.items {
                stored_keys += 1;
                let key = stored.key.clone();
                let current = writes.apply(key.clone(), Some(stored))?;
                let Some(item) = current.filter(|item| selection.includes(item)) else { continue };

                bytes += size_of::<KeyValue>() + item.size();
                check_len(Limit::Range, bytes, RANGE_BYTES_MAX)?;
                found.insert(key.clone(), item);

                // Cut the range off here, so that changes beyond this key cause no conflict.
                if found.len() == selection.limit {
                    if selection.reverse {
                        range.start = Bound::Included(key);
                    } else {
                        range.end = Bound::Included(key);
                    }
                    return Ok(Scanned { range, stored_keys, found });
                }
            }

            let Some(next) = page.next else { return Ok(Scanned { range, stored_keys, found }) };
            query = query.cursor(next);
        }
    }

    /// Adds `read` to the read set, unless this is the untracked handle.
    fn record(&self, read: Read) {
        if !self.is_tracked() {
            return;
        }

        let mut reads = lock(&self.attempt.reads);
        let is_new = match &read {
            Read::Key { key, .. } => reads.keys.insert(key.clone()),
            Read::Range { .. } => true,
        };
        if is_new {
            reads.all.push(read);
        }
    }
}

impl RangeSelection {
    fn includes(&self, item: &KeyValue) -> bool {
        self.with_lock_keys || !item.is_lock_key()
    }
}

/// A put of a transaction, whose expiry can still be set. Returned by [`Transaction::put`].
#[derive(Debug)]
pub struct PendingPut<'a> {
    transaction: &'a Transaction,
    key: Bytes,
    /// The expiry that the transaction's earlier writes had left the key; `None` if they had
    /// deleted it.
    replaced: Option<Expiry>,
    is_typed: bool,
}

impl PendingPut<'_> {
    /// Attaches the key to `lease`. If the lease has ended, the commit fails with
    /// [`Rejection::LeaseNotFound`](crate::Rejection::LeaseNotFound).
    pub fn lease(self, lease: impl Into<LeaseId>) {
        self.expiry(Expiry::Lease(lease.into()));
    }

    /// Removes the key `ttl` (not zero) after the commit.
    pub fn ttl(self, ttl: Duration) {
        self.expiry(Expiry::after(ttl));
    }

    /// Sets when the key expires. With [`Expiry::Keep`], it keeps its lease or its deadline, and
    /// the commit fails if it is absent.
    pub fn expiry(self, expiry: Expiry) {
        self.with_default_expiry(expiry);
    }

    /// Sets an expiry that the caller can still change.
    pub(in crate::store) fn with_default_expiry(self, expiry: Expiry) -> Self {
        let attempt = &self.transaction.attempt;
        let checked = if self.is_typed { check_is_data(&self.key, expiry) } else { Ok(()) };
        let expiry = if expiry == Expiry::Keep { self.replaced } else { Some(expiry) };

        match checked.and(expiry.ok_or(Rejection::KeyNotFound.into())) {
            Ok(expiry) => lock(&attempt.writes).set_expiry(&self.key, expiry),
            Err(error) => drop(attempt.invalid_call.get_or_init(|| error)),
        }
        self
    }
}
