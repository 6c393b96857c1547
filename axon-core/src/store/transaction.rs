//! One attempt of a transaction: a snapshot, what was read from it, and the buffered writes.

use super::put::millis;
use super::{LIMIT_MAX, Snapshot};
use crate::error::{Error, check_len};
use crate::runtime::lock;
use crate::txn::{Commit, KeyLease, Op, Read, sum};
use crate::types::{KeyRange, KeyValue, LeaseId, Revision, key_bytes};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Mutex;
use std::time::Duration;

/// The most memory for the key-values that one call returns.
const RANGE_BYTES_MAX: usize = 64 << 20;

/// The reads and writes of a transaction. Passed to the closure of [`Store::transact`](super::Store::transact).
///
/// Reads see one snapshot and the transaction's own writes. A key that it has written has no revision yet: its
/// `mod_revision` is 0, and so is the `create_revision` of a new key.
#[derive(Debug)]
pub struct Transaction {
    snapshot: Snapshot,
    reads: Mutex<Reads>,
    writes: Mutex<BTreeMap<Bytes, Write>>,
}

#[derive(Debug, Default)]
struct Reads {
    all: Vec<Read>,
    /// The single keys among them.
    keys: BTreeSet<Bytes>,
    /// Whether one has failed because the snapshot is compacted. Only that of a client can be.
    is_compacted: bool,
}

/// The combined effect of all writes of a key.
#[derive(Debug, Clone)]
enum Write {
    Put { value: Bytes, lease: KeyLease },
    Add(i64),
    Delete,
}

impl Transaction {
    pub(super) fn new(snapshot: Snapshot) -> Self {
        Self { snapshot, reads: Mutex::default(), writes: Mutex::default() }
    }

    pub(super) fn snapshot(&self) -> &Snapshot {
        &self.snapshot
    }

    /// Reads `key`. The transaction commits only if the key is still the same, or still absent.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// [`Error::EmptyKey`], [`Error::TooLarge`]; as [`Store::add`](super::Store::add) after an [`add`](Self::add).
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<KeyValue>, Error> {
        let key = key_bytes(key);
        let stored = self.snapshot.get(&key).await.inspect_err(|error| self.failed(error))?;
        self.record(Read::Key { key: key.clone(), existed: stored.is_some() });
        match lock(&self.writes).get(&key) {
            Some(write) => write.apply(key, stored.as_ref()),
            None => Ok(stored),
        }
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

    /// Reads the first `limit` keys of `range`, in order. The transaction commits only if no key was added, changed or
    /// removed in the part of the range that was read.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// [`Error::TooLarge`] if the keys and values take more than 64 MiB in memory.
    pub async fn range(&self, mut range: KeyRange, limit: usize) -> Result<Vec<KeyValue>, Error> {
        if limit == 0 {
            return Ok(Vec::new());
        }
        let mut writes = lock(&self.writes).clone();
        writes.retain(|key, _| range.contains(key));
        let deletes = writes.values().filter(|write| matches!(write, Write::Delete)).count();
        let items = limit.saturating_add(deletes);
        let stored = self.read_range(range.clone(), items).await;
        let stored = stored.inspect_err(|error| self.failed(error))?;
        if let Some(last) = stored.last().filter(|_| stored.len() == items) {
            range.end = Bound::Included(last.key.clone());
            writes.retain(|key, _| key <= &last.key);
        }
        self.record(Read::Range { range, keys: stored.len() as u64 });
        let mut found: BTreeMap<_, _> = stored.into_iter().map(|it| (it.key.clone(), it)).collect();
        for (key, write) in writes {
            let stored = found.remove(&key);
            found.extend(write.apply(key.clone(), stored.as_ref())?.map(|it| (key, it)));
        }
        Ok(found.into_values().take(limit).collect())
    }

    /// Stores `value` under `key`. The key keeps its lease, unless the returned put sets another one.
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> PendingPut<'_> {
        let (key, value) = (key_bytes(key), value.into());
        let mut writes = lock(&self.writes);
        let lease = writes.get(&key).map_or(KeyLease::Keep, Write::lease);
        writes.insert(key.clone(), Write::Put { value, lease });
        PendingPut { transaction: self, key }
    }

    /// Adds `amount` to the number under `key`, like [`Store::add`](super::Store::add). It does not read the key, so it causes no
    /// conflict.
    ///
    /// # Errors
    /// As [`Store::add`](super::Store::add) if the transaction has written the key. Otherwise its commit fails with these errors.
    pub fn add(&self, key: impl AsRef<[u8]>, amount: i64) -> Result<(), Error> {
        let key = key_bytes(key);
        let mut writes = lock(&self.writes);
        let put = |value, lease| {
            Ok::<_, Error>(Write::Put { value: sum(value, amount)?.to_string().into(), lease })
        };
        let write = match writes.get(&key) {
            None => Write::Add(amount),
            Some(Write::Add(earlier)) => {
                Write::Add(earlier.checked_add(amount).ok_or(Error::Overflow)?)
            }
            Some(Write::Put { value, lease }) => put(Some(value), *lease)?,
            Some(Write::Delete) => put(None, KeyLease::None)?,
        };
        writes.insert(key, write);
        Ok(())
    }

    /// Removes `key`, if it exists.
    pub fn delete(&self, key: impl AsRef<[u8]>) {
        lock(&self.writes).insert(key_bytes(key), Write::Delete);
    }

    pub(super) fn is_compacted(&self) -> bool {
        lock(&self.reads).is_compacted
    }

    fn failed(&self, error: &Error) {
        lock(&self.reads).is_compacted |= matches!(error, Error::Compacted { .. });
    }

    pub(super) fn into_commit(self) -> Commit {
        let writes = std::mem::take(&mut *lock(&self.writes)).into_iter();
        let writes = writes.map(|(key, write)| match write {
            Write::Put { value, lease } => Op::PutLeased { key, value: Some(value), lease },
            Write::Add(amount) => Op::Add { key, amount },
            Write::Delete => Op::Delete { key },
        });
        let reads = std::mem::take(&mut lock(&self.reads).all);
        let revision = self.snapshot.revision();
        Commit { revision, reads, writes: writes.collect(), memo: Bytes::new() }
    }

    /// Reads `items` key-values of the snapshot; fewer only at the end of `range`.
    async fn read_range(&self, range: KeyRange, items: usize) -> Result<Vec<KeyValue>, Error> {
        let mut query = self.snapshot.range(range);
        let mut found = Vec::new();
        let mut bytes = 0;

        loop {
            let page = query.clone().limit((items - found.len()).min(LIMIT_MAX)).page().await?;

            for item in &page.items {
                bytes += size_of::<KeyValue>() + item.key.len() + item.value.len();
            }
            check_len("range", bytes, RANGE_BYTES_MAX)?;

            found.extend(page.items);
            match page.next {
                Some(next) if found.len() < items => query = query.cursor(next),
                _ => return Ok(found),
            }
        }
    }

    fn record(&self, read: Read) {
        let mut reads = lock(&self.reads);
        let is_new = match &read {
            Read::Key { key, .. } => reads.keys.insert(key.clone()),
            Read::Range { .. } => true,
        };
        if is_new {
            reads.all.push(read);
        }
    }
}

impl Write {
    fn lease(&self) -> KeyLease {
        match self {
            Self::Put { lease, .. } => *lease,
            Self::Add(_) => KeyLease::Keep,
            Self::Delete => KeyLease::None,
        }
    }

    /// Returns `key` as it will be after this write.
    fn apply(&self, key: Bytes, stored: Option<&KeyValue>) -> Result<Option<KeyValue>, Error> {
        let value = match self {
            Self::Put { value, .. } => value.clone(),
            Self::Add(amount) => sum(stored.map(|it| &it.value), *amount)?.to_string().into(),
            Self::Delete => return Ok(None),
        };
        let lease = match self.lease() {
            KeyLease::Keep | KeyLease::KeepExisting => stored.and_then(|it| it.lease),
            KeyLease::Attached(lease) => Some(lease),
            KeyLease::None | KeyLease::New { .. } => None,
        };
        let (create_revision, version) =
            stored.map_or((Revision(0), 1), |it| (it.create_revision, it.version + 1));
        Ok(Some(KeyValue {
            key,
            value,
            create_revision,
            mod_revision: Revision(0),
            version,
            lease,
        }))
    }
}

/// A put of a transaction, whose lease can still be set. Returned by [`Transaction::put`].
#[derive(Debug)]
pub struct PendingPut<'a> {
    transaction: &'a Transaction,
    key: Bytes,
}

impl PendingPut<'_> {
    /// Attaches the key to `lease`. If the lease has ended, the commit fails with [`Error::LeaseNotFound`].
    pub fn lease(self, lease: impl Into<LeaseId>) {
        self.key_lease(KeyLease::Attached(lease.into()));
    }

    /// Removes the key `ttl` (at least 1 s) after the commit.
    pub fn ttl(self, ttl: Duration) {
        self.key_lease(KeyLease::New { ttl_millis: millis(ttl) });
    }

    /// Sets the lease that the key has after the put. [`KeyLease::None`] makes it permanent.
    pub fn key_lease(self, new: KeyLease) {
        if let Some(Write::Put { lease, .. }) = lock(&self.transaction.writes).get_mut(&self.key) {
            *lease = new;
        }
    }
}
