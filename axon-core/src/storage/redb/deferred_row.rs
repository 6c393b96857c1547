//! The encoding of a [deferred](super::deferred) change.

use crate::error::StorageError;
use crate::storage::{Result, RowChange};
use bytes::Bytes;
use std::path::Path;

/// Encodes a deferred change: the row and one more byte, or nothing for a removal, followed by a
/// checksum. The extra byte distinguishes an empty row from a removal. The checksum covers the key,
/// so that a damaged removal cannot delete another row.
pub(super) fn encode_deferred(change: &RowChange) -> Bytes {
    let body_bytes = change.value.as_ref().map_or(0, |row| row.len() + 1);
    let mut stored = Vec::with_capacity(body_bytes + size_of::<u32>());
    if let Some(row) = &change.value {
        stored.extend_from_slice(row);
        stored.push(0);
    }

    let checksum = deferred_checksum(&change.key, &stored);
    stored.extend_from_slice(&checksum);
    stored.into()
}

/// Verifies a deferred change, and returns its row, or `None` for a removal.
pub(super) fn decode_deferred(path: &Path, key: &[u8], stored: &Bytes) -> Result<Option<Bytes>> {
    match stored.split_last_chunk::<4>() {
        Some((body, checksum)) if *checksum == deferred_checksum(key, body) => {
            Ok(body.len().checked_sub(1).map(|row_bytes| stored.slice(..row_bytes)))
        }
        _ => Err(StorageError::corrupt(path, "checksum mismatch in a deferred change")),
    }
}

fn deferred_checksum(key: &[u8], body: &[u8]) -> [u8; 4] {
    crc32c::crc32c_append(crc32c::crc32c(key), body).to_le_bytes()
}
