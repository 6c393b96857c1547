//! Large values, which are stored separately from their keys and written once.
//!
//! A value of more than 512 bytes ([`Sizes::inline_value_bytes_max`]) is a row of its own in
//! `values`, and its version has a [`ValueRef`]. So whatever moves or inspects a version touches no
//! value: an overwrite, a delete, a compare of revisions, a list of keys, a sweep. See Lu et al.,
//! "`WiscKey`: Separating Keys from Values in SSD-conscious Storage", FAST 2016.
//!
//! * In a store with many keys, the limit is 128 bytes. A checkpoint there copies a page for nearly
//!   every put unless a page has many keys. The price is a second read for each listed value.
//! * Ids only grow, and are equal on all replicas. So hashes, snapshots and plug-in engines see
//!   ordinary rows. The row of a value never changes.
//! * Consecutive versions of a key may share a value. The revision that supersedes the last of them
//!   releases the value, and the sweep of that revision removes it.

use super::abort;
use super::meter::{MeteredRows, row_cost};
use super::rows::{self, Value, ValueRef};
use super::{Metadata, ReadRows, WriteBatch, corrupt};
use crate::sizes::Sizes;
use crate::storage::{Result, Table};
use crate::types::Revision;
use bytes::Bytes;

/// One change of the table `values`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ValueChange {
    /// The value's reference. The hash of the state needs nothing else.
    pub reference: ValueRef,
    /// The new value; `None`: it is removed.
    pub bytes: Option<Bytes>,
}

/// Stores `bytes` separately if they are large. Returns the value for the row of their version.
pub(super) fn store(metadata: &mut Metadata, batch: &mut WriteBatch, bytes: Bytes) -> Value {
    let Sizes { mut inline_value_bytes_max, small_store_keys_max, .. } = Sizes::current();
    if batch.store_keys > small_store_keys_max {
        inline_value_bytes_max /= 4;
    }
    if bytes.len() <= inline_value_bytes_max {
        return Value::Inline(bytes);
    }

    let reference = ValueRef::new(metadata.next_value_id, &bytes);
    metadata.next_value_id += 1;
    batch.values.push(ValueChange { reference, bytes: Some(bytes) });
    Value::Separate(reference)
}

/// Records that only the history needs a value from now on.
pub(super) fn release(metadata: &mut Metadata, reference: ValueRef) {
    metadata.released_value_bytes += reference.len;
}

/// Removes a value that was released.
pub(super) fn remove(metadata: &mut Metadata, batch: &mut WriteBatch, reference: ValueRef) {
    metadata.released_value_bytes = metadata.released_value_bytes.saturating_sub(reference.len);
    batch.values.push(ValueChange { reference, bytes: None });
}

/// Returns the values that a row of `changes` has released, and that still exist in a state that is
/// swept up to `swept`.
pub(crate) fn released_by(key: &[u8], row: &Bytes, swept: Revision) -> Result<Vec<ValueRef>> {
    if rows::decode_number(key)? <= swept.0 {
        return Ok(Vec::new());
    }
    Ok(rows::decode_changes(row)?.into_iter().filter_map(|change| change.released).collect())
}

/// Reads the bytes of a value, which must not be swept.
pub fn read(store: &dyn ReadRows, value: &Value) -> Result<Bytes> {
    match value {
        Value::Inline(bytes) => Ok(bytes.clone()),
        Value::Separate(reference) => {
            let row = store.get(Table::Values, &rows::number_key(reference.id))?;
            row.ok_or_else(|| corrupt("a value", format_args!("id {} is missing", reference.id)))
        }
    }
}

/// Like [`read`], but charges the command for it.
pub(super) fn read_metered(store: &MeteredRows, value: &Value) -> abort::Result<Bytes> {
    let cost = match value {
        // It was paid for with the row of its version.
        Value::Inline(_) => 0,
        Value::Separate(reference) => row_cost(size_of_val(&reference.id) + value.size()),
    };
    Ok(read(store.prepay(cost)?, value)?)
}
