//! The deadlines of keys with a time to live, and an index of these keys by their deadlines.
//!
//! * A deadline is part of a key's version. Only the current version is in the index, so an
//!   overwrite or a delete leaves nothing behind.
//! * Deadlines are measured by the expiry clock, whose time leaders write into the log. It keeps
//!   running while the cluster is down, and ignores jumps of a wall clock (`raft/clocks.rs`).
//! * A key exists until it is deleted, which the leader does with
//!   [`ExpireKeys`](super::commands::ExpireKeys). Until then, reads wait or hide the key
//!   (`local/expiry.rs`).
//! * No write sees a key whose deadline has passed. If a write meets one, the state machine first
//!   deletes that key under a revision of its own, so that later reads agree with the write.
//!
//! The rows, in `system`: the key is `f6`, the deadline (big endian), and the key. The row is
//! `1`.

use super::metadata::VERSION_2;
use super::rows::{KeyDeadline, VersionRow};
use super::{Metadata, WriteBatch, corrupt};
use crate::storage::{Result, Table};
use bytes::Bytes;
use std::cell::RefCell;
use std::collections::BTreeSet;

/// The first byte of the keys of its rows.
pub const PREFIX: u8 = 0xf6;
pub(super) const ROW: Bytes = Bytes::from_static(&[1]);

/// A key in the index.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ExpiringKey {
    pub due_millis: u64,
    pub key: Bytes,
}

impl ExpiringKey {
    /// Decodes what [`row_key`] has made.
    pub fn decode(row_key: &Bytes) -> Result<Self> {
        let Some(([_, due @ ..], key)) = row_key.split_first_chunk::<9>() else {
            return Err(corrupt("a deadline", "truncated"));
        };
        Ok(Self { due_millis: u64::from_be_bytes(*due), key: row_key.slice_ref(key) })
    }
}

/// Returns a lower bound for the next deadline; `None` if no key can expire.
pub(crate) fn next_due_millis(metadata: &Metadata) -> Option<u64> {
    (metadata.expiring_keys > 0 && !metadata.is_migrating()).then_some(metadata.next_due_millis)
}

/// Returns the time up to which deadlines have passed, if there may be such keys and writes must
/// not see them.
pub(super) fn hidden_upto(metadata: &Metadata) -> Option<u64> {
    let may_be_due = next_due_millis(metadata).is_some_and(|due| due <= metadata.expiry_millis);
    (may_be_due && metadata.cluster_version >= VERSION_2).then_some(metadata.expiry_millis)
}

/// Hides expired keys from a command, and records those that the command has met. The default
/// hides nothing.
#[derive(Default)]
pub(super) struct ExpiredKeys {
    upto_millis: Option<u64>,
    met: RefCell<BTreeSet<ExpiringKey>>,
}

impl ExpiredKeys {
    /// Hides the keys that writes must not see in the state with `metadata`.
    pub fn of(metadata: &Metadata) -> Self {
        Self { upto_millis: hidden_upto(metadata), met: RefCell::default() }
    }

    /// Hides the keys that are due at `millis`.
    pub fn upto(millis: u64) -> Self {
        Self { upto_millis: Some(millis), met: RefCell::default() }
    }

    /// Reports whether this `version` of `key` is hidden, and records the key if so.
    pub fn hides(&self, key: &Bytes, version: &VersionRow) -> bool {
        let Some(KeyDeadline { due_millis, .. }) = version.deadline else { return false };

        let is_hidden = self.upto_millis.is_some_and(|upto| due_millis <= upto);
        if is_hidden {
            self.met.borrow_mut().insert(ExpiringKey { due_millis, key: key.clone() });
        }
        is_hidden
    }

    /// Reports whether the command has met any hidden key.
    pub fn has_met_any(&self) -> bool {
        !self.met.borrow().is_empty()
    }

    /// Returns the hidden keys that the command has met.
    pub fn into_met(self) -> BTreeSet<ExpiringKey> {
        self.met.into_inner()
    }
}

pub(crate) fn row_key(due_millis: u64, key: &[u8]) -> Bytes {
    [&[PREFIX], due_millis.to_be_bytes().as_slice(), key].concat().into()
}

/// Returns the deadline of a key that is stored now.
pub(super) fn after(metadata: &Metadata, ttl_millis: u64) -> KeyDeadline {
    KeyDeadline {
        due_millis: metadata.expiry_millis.saturating_add(ttl_millis),
        wall_millis: metadata.expiry_wall_millis.saturating_add(ttl_millis),
    }
}

/// Updates the index for a `key` whose deadline changes.
pub(super) fn move_key(
    metadata: &mut Metadata,
    batch: &mut WriteBatch,
    key: &[u8],
    from: Option<KeyDeadline>,
    to: Option<KeyDeadline>,
) {
    let from = from.map(|deadline| deadline.due_millis);
    let to = to.map(|deadline| deadline.due_millis);
    if from == to {
        return;
    }

    if let Some(due_millis) = from {
        batch.change(Table::System, row_key(due_millis, key), Some(ROW), None);
        metadata.expiring_keys -= 1;
    }

    if let Some(due_millis) = to {
        batch.change(Table::System, row_key(due_millis, key), None, Some(ROW));
        if metadata.expiring_keys == 0 || due_millis < metadata.next_due_millis {
            metadata.next_due_millis = due_millis;
        }
        metadata.expiring_keys += 1;
    }
}
