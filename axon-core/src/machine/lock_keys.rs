//! An index of the keys that queue for a lock or an election.
//!
//! A lock key is a leased key below the name of the queue, among any amount of other data. With
//! this index, a queue is read without scanning that data.
//!
//! The rows, in `system`: the key is `f8`, the escaped name, and the rest of the lock key. The
//! row is `1`.

use super::corrupt;
use super::rows::{VersionRow, put_escaped, take_escaped};
use crate::storage::Result;
use crate::types::LeaseId;
use bytes::{BufMut, Bytes, BytesMut};

/// The first byte of the keys of its rows.
pub const PREFIX: u8 = 0xf8;
/// The content of each row.
pub const ROW: Bytes = Bytes::from_static(&[1]);

/// Returns the key of the row of `key`, if it is a lock key while it is attached to `lease`.
pub fn row_key(lease: LeaseId, key: &[u8]) -> Option<Bytes> {
    let name = lease.queue_of(key)?;
    let mut row_key = rows_of(name);
    row_key.put_slice(&key[name.len()..]);
    Some(row_key.freeze())
}

/// Returns the key of the row of `key`, if its `version` is a lock key.
pub fn row_key_of(key: &[u8], version: &VersionRow) -> Option<Bytes> {
    if version.is_data { None } else { row_key(version.lease?, key) }
}

/// The inverse of [`row_key`]: returns the lock key that a row refers to.
pub fn lock_key(row_key: &[u8]) -> Result<Bytes> {
    let parts = row_key.strip_prefix(&[PREFIX]).and_then(take_escaped);
    let (mut key, rest) = parts.ok_or_else(|| corrupt("a lock key", "invalid encoding"))?;
    key.put_slice(rest);
    Ok(key.freeze())
}

/// Returns what the keys of all rows of the queue `name` begin with.
pub fn rows_of(name: &[u8]) -> BytesMut {
    let mut prefix = BytesMut::from(&[PREFIX][..]);
    put_escaped(&mut prefix, name);
    prefix
}
