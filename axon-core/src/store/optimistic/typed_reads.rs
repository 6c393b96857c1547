//! What a transaction has read and put through a [`Typed`](crate::Typed), so that it drops no
//! stored field unasked.

use super::write_buffer::WriteBuffer;
use crate::error::Error;
use crate::types::KeyValue;
use bytes::Bytes;
use std::any::TypeId;
use std::collections::{BTreeMap, BTreeSet};

/// A value that a typed read has decoded.
pub(in crate::store) struct TypedRead {
    pub(in crate::store) stored: KeyValue,
    pub(in crate::store) value_type: TypeId,
    pub(in crate::store) check_known: Box<CheckKnown>,
}

/// Fails if a stored value has fields that the type which it was read as does not know.
type CheckKnown = dyn Fn(&KeyValue) -> Result<(), Error> + Send;

#[derive(Default)]
pub(in crate::store) struct TypedReads {
    pub(in crate::store) by_key: BTreeMap<Bytes, TypedRead>,
    /// The types of the values that were stored with `put`.
    pub(in crate::store) put_types: BTreeSet<TypeId>,
}

opaque_debug!(TypedReads);

impl TypedReads {
    /// Fails if `key` was read, and has fields that its type does not know.
    pub(in crate::store) fn check_known(&self, key: &[u8]) -> Result<(), Error> {
        self.by_key.get(key).map_or(Ok(()), |read| (read.check_known)(&read.stored))
    }

    /// Fails if `writes` may move a value without its unknown fields: they delete it, and put a
    /// value of the same type.
    pub(super) fn check_moves(&self, writes: &WriteBuffer) -> Result<(), Error> {
        for (key, read) in &self.by_key {
            if self.put_types.contains(&read.value_type) && writes.expiry_of(key).is_none() {
                self.check_known(key)?;
            }
        }
        Ok(())
    }
}
