//! The writes of a transaction until its commit, combined into one for each key.

use crate::error::{Error, Rejection};
use crate::store::Expiry;
use crate::txn::{RawOp, sum};
use crate::types::{KeyRange, KeyValue, Revision};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Bound;

#[derive(Debug, Clone, Default)]
pub(super) struct WriteBuffer {
    /// The last write of each key. A put or an add in a `deleted` range came after that delete.
    keys: BTreeMap<Bytes, BufferedWrite>,
    /// The ranges that were deleted.
    deleted: Vec<KeyRange>,
}

/// The combined effect of all writes of a key.
#[derive(Debug, Clone)]
enum BufferedWrite {
    Put { value: Bytes, expiry: Expiry },
    Add(i64),
    Delete,
}

impl WriteBuffer {
    /// Stores `value` under `key`, which then does not expire. Returns the expiry that the earlier
    /// writes had left it; `None` if they have deleted it.
    pub(super) fn put(&mut self, key: Bytes, value: Bytes) -> Option<Expiry> {
        let replaced = self.expiry_of(&key);
        self.keys.insert(key, BufferedWrite::Put { value, expiry: Expiry::Never });
        replaced
    }

    /// Returns the expiry that these writes leave `key`; `None` if they delete it.
    pub(super) fn expiry_of(&self, key: &[u8]) -> Option<Expiry> {
        match self.get(key) {
            None | Some(BufferedWrite::Add(_)) => Some(Expiry::Keep),
            Some(BufferedWrite::Put { expiry, .. }) => Some(*expiry),
            Some(BufferedWrite::Delete) => None,
        }
    }

    /// Sets the expiry of the put of `key`, unless the key was deleted since.
    pub(super) fn set_expiry(&mut self, key: &[u8], new: Expiry) {
        if let Some(BufferedWrite::Put { expiry, .. }) = self.keys.get_mut(key) {
            *expiry = new;
        }
    }

    /// Adds `amount` to `key`. After a put or a delete the sum is known, so this becomes a put.
    pub(super) fn add(&mut self, key: Bytes, amount: i64) -> Result<(), Error> {
        let write = match self.get(&key) {
            None => BufferedWrite::Add(amount),
            Some(BufferedWrite::Add(earlier)) => {
                BufferedWrite::Add(earlier.checked_add(amount).ok_or(Rejection::Overflow)?)
            }
            Some(BufferedWrite::Put { value, expiry }) => put_sum(Some(value), amount, *expiry)?,
            Some(BufferedWrite::Delete) => put_sum(None, amount, Expiry::Never)?,
        };
        self.keys.insert(key, write);
        Ok(())
    }

    pub(super) fn delete(&mut self, key: Bytes) {
        self.keys.insert(key, BufferedWrite::Delete);
    }

    pub(super) fn delete_range(&mut self, range: KeyRange) {
        // An earlier delete stays: if its key is a lock key, the commit must fail, not skip it.
        self.keys
            .retain(|key, write| matches!(write, BufferedWrite::Delete) || !range.contains(key));
        self.deleted.push(range);
    }

    /// Returns the keys that were written one by one.
    pub(super) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.keys.keys()
    }

    /// Returns `key` as it will be after these writes, given its `stored` version.
    pub(super) fn apply(
        &self,
        key: Bytes,
        stored: Option<KeyValue>,
    ) -> Result<Option<KeyValue>, Error> {
        // A range delete skips lock keys.
        let is_lock_key = stored.as_ref().is_some_and(KeyValue::is_lock_key);
        let write = if is_lock_key { self.keys.get(&key) } else { self.get(&key) };
        let Some(write) = write else { return Ok(stored) };
        let stored = stored.as_ref();

        let value = match write {
            BufferedWrite::Put { value, .. } => value.clone(),
            BufferedWrite::Add(amount) => {
                sum(stored.map(|stored| &stored.value), *amount)?.to_string().into()
            }
            BufferedWrite::Delete => return Ok(None),
        };
        let expiry = match write {
            BufferedWrite::Put { expiry, .. } if *expiry != Expiry::Keep => *expiry,
            _ => stored.map_or(Expiry::Never, Expiry::of),
        };
        let lease = if let Expiry::Lease(lease) = expiry { Some(lease) } else { None };

        // The deadline of a new time to live is known only at the commit.
        let expires_at = if let Expiry::At { deadline } = expiry { Some(deadline) } else { None };

        let create_revision = stored.map_or(Revision(0), |stored| stored.create_revision);
        let version = stored.map_or(1, |stored| stored.version + 1);
        let is_data = !is_lock_key && lease.is_some_and(|lease| lease.queue_of(&key).is_some());
        Ok(Some(KeyValue {
            key,
            value,
            create_revision,
            mod_revision: Revision(0),
            version,
            lease,
            expires_at,
            is_data,
            is_outer_lock_key: false,
        }))
    }

    /// Returns the operations of the commit: the range deletes, then the writes of single keys.
    pub(super) fn into_ops(self) -> Vec<RawOp> {
        // A commit must not both store and remove a key, so split each deleted range around the
        // keys that were written after it.
        let mut ranges = Vec::new();
        for range in self.deleted {
            let mut start = range.start.clone();
            for key in self.keys.keys().filter(|key| range.contains(key)) {
                ranges.push(KeyRange { start, end: Bound::Excluded(key.clone()) });
                start = Bound::Excluded(key.clone());
            }
            ranges.push(KeyRange { start, end: range.end });
        }
        ranges.retain(|range| !range.is_empty());

        let writes = self.keys.into_iter().map(|(key, write)| match write {
            BufferedWrite::Put { value, expiry } => {
                RawOp::PutExpiring { key, value: Some(value), expiry: expiry.into() }
            }
            BufferedWrite::Add(amount) => RawOp::Add { key, amount },
            BufferedWrite::Delete => RawOp::Delete { key },
        });
        ranges.into_iter().map(RawOp::delete_range).chain(writes).collect()
    }

    /// Returns the buffered write of `key`, which may be the delete of a range around it.
    fn get(&self, key: &[u8]) -> Option<&BufferedWrite> {
        static DELETE: BufferedWrite = BufferedWrite::Delete;

        if let Some(write) = self.keys.get(key) {
            return Some(write);
        }

        let is_deleted = self.deleted.iter().any(|range| range.contains(key));
        if is_deleted { Some(&DELETE) } else { None }
    }
}

/// Returns the put of the number in `value` plus `amount`. An absent value counts as 0.
fn put_sum(value: Option<&Bytes>, amount: i64, expiry: Expiry) -> Result<BufferedWrite, Error> {
    let value = sum(value, amount)?.to_string().into();
    Ok(BufferedWrite::Put { value, expiry })
}
