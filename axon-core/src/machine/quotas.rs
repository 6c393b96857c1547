//! Quotas: limits for the bytes and the number of the keys with a prefix.
//!
//! * The usage is derived from each command's write batch, so no command can evade a
//!   quota.
//! * A command is rejected only if it raises a usage, and that usage ends above its limit.
//! * The keys that are older than their quota are counted incrementally, in key order. Changes
//!   count only for keys that the count has passed, so the usage is exact when the count ends.
//! * A quota's row is written once per apply batch, and its content depends only on the log up to
//!   there.
//!
//! The rows, in `system`: the key is `f9` and the prefix, the row a [`QuotaUsage`] encoded by
//! [`codec`]. All rows are in memory as well.

use super::abort;
use super::meter::MeteredRows;
use super::{Metadata, ReadRows, RowUpdate, WriteBatch, corrupt, kv, rows};
use crate::error::{Limit, Rejection};
use crate::runtime::codec;
use crate::settings::{Quota, QuotaStatus};
use crate::storage::{Result, Table};
use crate::types::KeyRange;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

/// The first byte of the keys of the rows.
pub const PREFIX: u8 = 0xf9;

/// A quota with its usage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct QuotaUsage {
    quota: Quota,
    bytes: u64,
    keys: u64,
    /// The key from which nothing is counted yet; `None` once all keys are.
    uncounted: Option<Bytes>,
}

/// Returns the `row` of the quota of `prefix` as it was before any key was counted.
pub(super) fn uncounted(prefix: &[u8], row: &Bytes) -> Result<Bytes> {
    let QuotaUsage { quota, .. } = codec::decode(row).map_err(|error| corrupt("a quota", error))?;
    let uncounted = Some(Bytes::copy_from_slice(prefix));
    Ok(codec::encode(&QuotaUsage { quota, bytes: 0, keys: 0, uncounted }))
}

/// A change of a usage.
#[derive(Debug, Clone, Copy, Default)]
struct Delta {
    bytes: i64,
    keys: i64,
}

impl Delta {
    /// Returns the effect of a change of `kv`.
    fn of(change: &RowUpdate) -> Result<Self> {
        let mut delta = Self::default();
        for (row, sign) in [(&change.old, -1), (&change.new, 1)] {
            if let Some(row) = row {
                let bytes = change.key.len() + rows::decode_version(row)?.value.size();
                delta.bytes += sign * bytes.cast_signed() as i64;
                delta.keys += sign;
            }
        }
        Ok(delta)
    }
}

/// All quotas. Cheap to clone between batches.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct QuotaTracker {
    by_prefix: Arc<BTreeMap<Bytes, QuotaUsage>>,
    /// The prefixes whose rows have changed since the last flush.
    dirty: BTreeSet<Bytes>,
}

impl QuotaTracker {
    /// Adds the quota of a row.
    pub(super) fn load(&mut self, prefix: &[u8], row: &Bytes) -> Result<()> {
        let account = codec::decode(row).map_err(|error| corrupt("a quota", error))?;
        Arc::make_mut(&mut self.by_prefix).insert(Bytes::copy_from_slice(prefix), account);
        Ok(())
    }

    /// Returns the number of quotas.
    pub fn count(&self) -> usize {
        self.by_prefix.len()
    }

    /// Returns the quota of exactly this prefix, if it has one.
    pub(super) fn get(&self, prefix: &[u8]) -> Option<&Quota> {
        self.by_prefix.get(prefix).map(|account| &account.quota)
    }

    /// Returns each quota with its usage, in the order of their prefixes.
    pub fn statuses(&self) -> impl Iterator<Item = QuotaStatus> {
        self.by_prefix.iter().map(|(prefix, account)| QuotaStatus {
            prefix: prefix.clone(),
            quota: account.quota,
            bytes: account.bytes,
            keys: account.keys,
            is_counting: account.uncounted.is_some(),
        })
    }

    /// Returns the quota of the whole store, if it has one.
    pub(crate) fn of_store(&self) -> Option<QuotaStatus> {
        self.statuses().next().filter(|first| first.prefix.is_empty())
    }

    /// Returns the first prefix whose keys are not all counted.
    pub(crate) fn next_uncounted(&self) -> Option<&Bytes> {
        let found = self.by_prefix.iter().find(|(_, account)| account.uncounted.is_some());
        found.map(|(prefix, _)| prefix)
    }

    /// Creates or replaces the quota of `prefix`.
    pub(super) fn set(&mut self, prefix: &[u8], quota: Quota) {
        // The command's buffer may be large, and must not stay in memory.
        let prefix = Bytes::copy_from_slice(prefix);
        let new = QuotaUsage { quota, bytes: 0, keys: 0, uncounted: Some(prefix.clone()) };

        self.dirty.insert(prefix.clone());

        // An existing quota keeps its usage.
        let account = Arc::make_mut(&mut self.by_prefix).entry(prefix).or_insert(new);
        account.quota = quota;
    }

    /// Removes the quota of `prefix`, if it has one.
    pub(super) fn remove(&mut self, prefix: &Bytes) {
        self.dirty.insert(prefix.clone());
        Arc::make_mut(&mut self.by_prefix).remove(prefix);
    }

    /// Counts keys that are older than their quotas, until there are none or the batch is full.
    pub(super) fn count_batch(
        &mut self,
        metadata: &Metadata,
        store: &MeteredRows,
    ) -> abort::Result<()> {
        while !store.is_batch_full()
            && let Some(prefix) = self.next_uncounted().cloned()
        {
            // Taking `uncounted` marks the count as complete, unless the batch ends early below.
            let account = self.account_mut(&prefix);
            let start = account.uncounted.take().map_or(Bound::Unbounded, Bound::Included);
            let rest = KeyRange { start, ..KeyRange::prefix(&prefix) };

            // At least one key is counted, however long it is.
            let mut is_full = false;
            for found in kv::scan(metadata, store, &rest)? {
                let (key, current) = found?;
                if is_full {
                    account.uncounted = Some(Bytes::copy_from_slice(&key));
                    break;
                }

                account.bytes += (key.len() + current.version.value.size()) as u64;
                account.keys += 1;
                is_full = store.is_batch_full();
            }
        }
        Ok(())
    }

    /// Adds the `changes` of a command to the usage. Changes nothing if it rejects the command.
    pub(super) fn charge(&mut self, changes: &[RowUpdate]) -> abort::Result<()> {
        if self.by_prefix.is_empty() {
            return Ok(());
        }

        let deltas = self.deltas(changes)?;
        for (prefix, delta) in &deltas {
            let QuotaUsage { quota, bytes, keys, .. } = self.by_prefix[prefix];
            check(prefix, Limit::Bytes, bytes, delta.bytes, quota.bytes)?;
            check(prefix, Limit::Keys, keys, delta.keys, quota.keys)?;
        }

        for (prefix, delta) in &deltas {
            let account = self.account_mut(prefix);
            account.bytes = account.bytes.saturating_add_signed(delta.bytes);
            account.keys = account.keys.saturating_add_signed(delta.keys);
        }
        Ok(())
    }

    /// Sums up `changes` for each quota that they concern.
    fn deltas(&self, changes: &[RowUpdate]) -> Result<BTreeMap<Bytes, Delta>> {
        let mut deltas = BTreeMap::<Bytes, Delta>::new();

        for change in changes.iter().filter(|change| change.table == Table::Kv) {
            let Delta { bytes, keys } = Delta::of(change)?;

            for (prefix, account) in self.covering(&change.key) {
                // A key that is not counted yet is left to the batch that will count it.
                let is_counted = account.uncounted.as_ref().is_none_or(|first| change.key < first);
                if is_counted {
                    let sum = deltas.entry(prefix.clone()).or_default();
                    sum.bytes += bytes;
                    sum.keys += keys;
                }
            }
        }
        Ok(deltas)
    }

    /// Returns the quotas whose prefixes `key` begins with, longest first.
    fn covering<'a>(&'a self, key: &'a [u8]) -> impl Iterator<Item = (&'a Bytes, &'a QuotaUsage)> {
        // Every further match is a prefix of `rest`. Each round looks at the last quota that sorts
        // at or before it, and shortens it.
        let mut rest = Some(key);

        std::iter::from_fn(move || {
            loop {
                let upper = rest?;
                let bounds = (Bound::Unbounded, Bound::Included(upper));
                let (prefix, account) = self.by_prefix.range::<[u8], _>(bounds).next_back()?;

                if upper.starts_with(prefix) {
                    rest = prefix.len().checked_sub(1).map(|shorter| &upper[..shorter]);
                    return Some((prefix, account));
                }

                // A match sorts before this quota, so it can only be a prefix of both.
                rest = Some(rows::common_prefix(upper, prefix));
            }
        })
    }

    /// Returns an account that is about to change, and marks it for the next flush.
    fn account_mut(&mut self, prefix: &Bytes) -> &mut QuotaUsage {
        self.dirty.insert(prefix.clone());
        Arc::make_mut(&mut self.by_prefix).get_mut(prefix).expect("the quota exists")
    }

    /// Writes the rows of the quotas that changed.
    pub(super) fn flush(&mut self, store: &impl ReadRows, batch: &mut WriteBatch) -> Result<()> {
        while let Some(prefix) = self.dirty.pop_first() {
            let key = Bytes::from([&[PREFIX], &prefix[..]].concat());
            let old = store.get(Table::System, &key)?;
            let new = self.by_prefix.get(&prefix).map(codec::encode);
            if old != new {
                batch.change(Table::System, key, old, new);
            }
        }
        Ok(())
    }
}

/// Rejects a command that raises the usage of `what` by `delta`, to more than `limit`.
fn check(
    prefix: &Bytes,
    what: Limit,
    used: u64,
    delta: i64,
    limit: Option<u64>,
) -> abort::Result<()> {
    match limit {
        Some(limit) if delta > 0 && used.saturating_add_signed(delta) > limit => {
            Err(Rejection::QuotaExceeded { prefix: prefix.clone(), what, limit }.into())
        }
        _ => Ok(()),
    }
}
