//! The deadlines of keys with a time to live, and an index of these keys by their deadlines.
//!
//! * A deadline is part of a key's version. Only the current version is in the index, so an
//!   overwrite or a delete leaves nothing behind.
//! * Deadlines are measured by the expiry clock, whose time leaders write into the log. It keeps
//!   running while the cluster is down, and ignores jumps of a wall clock (`raft/expiry_clock.rs`).
//! * A key exists until [`ExpireKeys`](super::commands::ExpireKeys) deletes it.
//!
//! The rows, in `system`: the key is `f6`, the deadline (big endian), and the key. The row is
//! `1`.

use super::rows::KeyDeadline;
use super::{Metadata, WriteBatch, corrupt};
use crate::storage::{Result, Table};
use bytes::Bytes;

/// The first byte of the keys of its rows.
pub const PREFIX: u8 = 0xf6;
pub(super) const ROW: Bytes = Bytes::from_static(&[1]);

/// A key in the index.
pub(super) struct ExpiringKey {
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

pub(super) fn row_key(due_millis: u64, key: &[u8]) -> Bytes {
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
