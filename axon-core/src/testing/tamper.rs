//! Changes rows behind a replica's back, so that only the hash of its state reveals it.

use crate::mvcc::edit_with_checksum;
use crate::storage::{Result, RowChange, StateStore, Table};
use bytes::{Bytes, BytesMut};

/// Flips `bit` of the last byte of a row in the checkpoint, and gives the row a matching checksum,
/// as a bug would leave it. Returns `false` if there is no such row.
///
/// Views that are already open do not show the change; the next checkpoint does.
pub fn tamper(store: &dyn StateStore, table: Table, key: &[u8], bit: u8) -> Result<bool> {
    let Some(checksummed) = store.view()?.get(table, key)? else { return Ok(false) };

    let mut changed = BytesMut::from(&checksummed[..]);
    let value = edit_with_checksum(table, key, &mut changed, |row| {
        if let Some(last) = row.last_mut() {
            *last ^= 1 << (bit % 8);
        }
    });

    let change = RowChange { table, key: Bytes::copy_from_slice(key), value: Some(value) };
    store.commit(&mut [change].into_iter())?;
    Ok(true)
}
