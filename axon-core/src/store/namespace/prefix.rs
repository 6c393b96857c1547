//! Adds the prefix of a namespace to keys, ranges and writes, and removes it from results.
//!
//! The key that equals the prefix would be empty inside, so it does not belong to the namespace.

use super::Result;
use crate::error::Error;
use crate::store::cursor::{CursorPosition, fingerprint};
use crate::store::{Listing, OpResult, RangeRead, Write};
use crate::txn::{RawOp, Read, Target, Txn};
use crate::types::{KeyRange, KeyValue};
use crate::watch::{WatchChange, WatchEvent};
use bytes::{Buf, Bytes};
use std::ops::Bound;

/// The prefix of a namespace; not empty.
#[derive(Debug, Clone)]
pub(super) struct Prefix(pub(super) Bytes);

/// Arguments.
impl Prefix {
    pub(super) fn join(&self, bytes: &[u8]) -> Bytes {
        [&self.0[..], bytes].concat().into()
    }

    /// Returns `key` as it is stored.
    pub(super) fn key(&self, key: &[u8]) -> Result<Bytes> {
        if key.is_empty() { Err(Error::EmptyKey) } else { Ok(self.join(key)) }
    }

    /// Returns the stored keys of `range`.
    pub(super) fn range(&self, range: &KeyRange) -> KeyRange {
        let start = match &range.start {
            Bound::Included(key) if !key.is_empty() => Bound::Included(self.join(key)),
            Bound::Excluded(key) => Bound::Excluded(self.join(key)),
            Bound::Included(_) | Bound::Unbounded => Bound::Included(KeyRange::key_after(&self.0)),
        };
        KeyRange { start, end: self.end(&range.end) }
    }

    fn end(&self, end: &Bound<Bytes>) -> Bound<Bytes> {
        match end {
            Bound::Unbounded => KeyRange::prefix(&self.0).end,
            end => end.as_ref().map(|key| self.join(key)),
        }
    }

    pub(super) fn add_to_write(&self, write: &mut Write) -> Result<()> {
        match write {
            Write::Put { key, .. } | Write::Delete { key } => *key = self.key(key)?,
            Write::Txn(txn) => self.add_to_txn(txn)?,
            Write::Commit(commit) => {
                for read in &mut commit.reads {
                    match read {
                        Read::Key { key, .. } => *key = self.key(key)?,
                        Read::Range { range, .. } => *range = self.range(range),
                    }
                }
                self.add_to_ops(&mut commit.writes)?;
            }
            Write::DeleteBatch(range) => *range = self.range(range),
            Write::AdvisoryLock(lock) => {
                lock.ranges = lock.ranges.iter().map(|range| self.range(range)).collect();
            }
            Write::GrantLease { .. } | Write::RevokeLease(_) => {}
        }
        Ok(())
    }

    fn add_to_txn(&self, txn: &mut Txn) -> Result<()> {
        for compare in &mut txn.when {
            compare.key = self.key(&compare.key)?;
            if let Target::Each { end, .. } = &mut compare.target {
                *end = self.end(end);
            }
        }
        self.add_to_ops(&mut txn.then)?;
        self.add_to_ops(&mut txn.or_else)
    }

    fn add_to_ops(&self, ops: &mut [RawOp]) -> Result<()> {
        for op in ops {
            match op {
                RawOp::Get { key }
                | RawOp::Put { key, .. }
                | RawOp::PutExpiring { key, .. }
                | RawOp::Add { key, .. }
                | RawOp::Delete { key }
                | RawOp::LeaveQueue { key } => *key = self.key(key)?,
                RawOp::Range { range, .. }
                | RawOp::DeleteRange { range }
                | RawOp::DeleteRangeWithLocks { range } => *range = self.range(range),
                RawOp::Txn(inner) => self.add_to_txn(inner)?,
            }
        }
        Ok(())
    }

    /// Returns the query of the stored keys for `read`.
    pub(super) fn query(&self, read: &RangeRead, delimiter: &[u8]) -> StoredQuery<'_> {
        // Only the range of a prefix can be grouped by a delimiter.
        let range = match read.range.as_prefix() {
            Some(inner) if !delimiter.is_empty() => KeyRange::prefix(self.join(&inner)),
            _ => self.range(&read.range),
        };

        let hash = |range| fingerprint(range, read.reverse, read.keys_only, delimiter);
        let hash_difference = hash(&read.range) ^ hash(&range);

        let mut read = RangeRead { range, ..read.clone() };
        if let Some(cursor) = &mut read.cursor {
            cursor.query ^= hash_difference;
            let (CursorPosition::Key(key) | CursorPosition::Child(key)) = &mut cursor.position;
            *key = self.join(key);
        }
        StoredQuery { prefix: self, read, hash_difference }
    }
}

/// A query of the stored keys of a namespace.
pub(super) struct StoredQuery<'a> {
    prefix: &'a Prefix,
    pub(super) read: RangeRead,
    /// A cursor has the hash of its query. This turns that of the caller's query into that of the
    /// stored one, and back.
    hash_difference: u64,
}

impl StoredQuery<'_> {
    pub(super) fn strip_listing(&self, listing: &mut Listing) {
        self.prefix.strip_all(&mut listing.items);
        listing.items.retain(|item| !item.key.is_empty());

        for child in &mut listing.children {
            self.prefix.strip(&mut child.prefix);
        }
        if let Some(cursor) = &mut listing.next {
            cursor.query ^= self.hash_difference;
            let (CursorPosition::Key(key) | CursorPosition::Child(key)) = &mut cursor.position;
            self.prefix.strip(key);
        }
    }
}

/// Results.
impl Prefix {
    pub(super) fn strip(&self, key: &mut Bytes) {
        // A key without the prefix can only come from a faulty node, which must not cause a panic.
        if key.starts_with(&self.0) {
            key.advance(self.0.len());
        }
    }

    pub(super) fn strip_all<'a>(&self, items: impl IntoIterator<Item = &'a mut KeyValue>) {
        for item in items {
            let is_lock_key = item.is_lock_key();
            self.strip(&mut item.key);
            item.is_outer_lock_key = is_lock_key && item.queue().is_none();
        }
    }

    pub(super) fn strip_results(&self, results: &mut [OpResult]) {
        for result in results {
            match result {
                OpResult::Get(found) => self.strip_all(found),
                OpResult::Range { items, .. } => self.strip_all(items),
                OpResult::Txn { results, .. } => self.strip_results(results),
                OpResult::Put { .. }
                | OpResult::Add { .. }
                | OpResult::Delete { .. }
                | OpResult::DeleteRange { .. } => {}
            }
        }
    }

    pub(super) fn strip_event(&self, mut event: WatchEvent) -> WatchEvent {
        let WatchEvent::Batch { changes, .. } = &mut event else { return event };
        for change in changes {
            match change {
                WatchChange::Put { key_value, previous } => {
                    self.strip_all([key_value].into_iter().chain(previous));
                }
                WatchChange::Delete { key, previous, .. } => {
                    self.strip(key);
                    self.strip_all(previous);
                }
            }
        }
        event
    }
}
