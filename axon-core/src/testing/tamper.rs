//! Changes rows behind a replica's back, so that only the hash of its state reveals it.

use crate::mvcc::edit_with_checksum;
use crate::storage::{Result, RowChange, Space, StateStore};
use bytes::{Bytes, BytesMut};

/// Flips `bit` of the last byte of a row in the base, and gives the row a matching checksum,
/// as a bug would leave it. Returns `false` if there is no such row.
///
/// Views that are already open do not show the change; the base that the next checkpoint opens
/// does.
pub fn tamper(store: &dyn StateStore, space: Space, key: &[u8], bit: u8) -> Result<bool> {
    let Some(checksummed) = store.view()?.get(space, key)? else { return Ok(false) };

    let mut changed = BytesMut::from(&checksummed[..]);
    let value = edit_with_checksum(space, key, &mut changed, |row| {
        if let Some(last) = row.last_mut() {
            *last ^= 1 << (bit % 8);
        }
    });

    let change = RowChange { space, key: Bytes::copy_from_slice(key), value: Some(value) };
    store.commit(&mut [change].into_iter())?;
    Ok(true)
}
