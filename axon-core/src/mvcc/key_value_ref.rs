//! Key-values that a scan lends, so that they can be counted or encoded without a copy.

use super::view::View;
use crate::error::StorageError;
use crate::machine::rows::{Value, VersionRow};
use crate::machine::values;
use crate::types::KeyValue;
use bytes::Bytes;
use std::fmt;

/// A key-value that borrows the memory of the storage engine.
pub type KeyValueRef<'a> = KeyValue<StoredValue<'a>, &'a [u8]>;

/// The value of a [`KeyValueRef`]. A large value is read from the disk only on request.
#[allow(unnameable_types, reason = "a service meets it only in an `impl` of `KeyValue`")]
pub struct StoredValue<'a> {
    view: &'a View,
    value: Value<&'a [u8]>,
}

impl fmt::Debug for StoredValue<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.value.fmt(f)
    }
}

impl StoredValue<'_> {
    /// Returns the length of the value in bytes, without reading it.
    #[must_use]
    pub fn size(&self) -> usize {
        self.value.size()
    }

    /// Reads the value. May block on the disk.
    ///
    /// # Errors
    /// If the value cannot be read from the disk.
    pub fn read(&self) -> Result<Bytes, StorageError> {
        match self.value {
            Value::Inline(bytes) => Ok(Bytes::copy_from_slice(bytes)),
            Value::Separate(reference) => {
                let layers = self.view.state_version.layers();
                self.view.report_error(values::read(&layers, &Value::Separate(reference)))
            }
        }
    }

    /// Appends the value to `out`. May block on the disk.
    ///
    /// # Errors
    /// If the value cannot be read from the disk.
    pub fn append_to(&self, out: &mut Vec<u8>) -> Result<(), StorageError> {
        match self.value {
            Value::Inline(bytes) => out.extend_from_slice(bytes),
            Value::Separate(_) => out.extend_from_slice(&self.read()?),
        }
        Ok(())
    }

    /// Replaces the value with an empty one.
    pub(crate) const fn clear(&mut self) {
        self.value = Value::Inline(&[]);
    }
}

impl KeyValueRef<'_> {
    /// Returns a copy that owns its key and its value. May block on the disk.
    ///
    /// # Errors
    /// If the value cannot be read from the disk.
    pub fn read(&self) -> Result<KeyValue, StorageError> {
        Ok(self.with(Bytes::copy_from_slice(self.key), self.value.read()?))
    }
}

impl View {
    /// Combines `key` with a `version` of it, which must not be swept.
    pub(super) fn lend<'a>(
        &'a self,
        key: &'a [u8],
        version: &VersionRow<&'a [u8]>,
    ) -> KeyValueRef<'a> {
        version.key_value(key, StoredValue { view: self, value: version.value.clone() })
    }
}
