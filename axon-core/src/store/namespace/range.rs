//! Keeps the range of a typed query from being applied to the keys of another namespace.

use crate::error::Error;
use crate::store::Store;
use crate::types::KeyRange;
use bytes::Bytes;

/// The keys that a call reads or deletes: a [`KeyRange`], anything that converts to one, or a
/// [typed query](crate::TypedQuery) without settings.
///
/// A typed query belongs to the [namespace](Store::namespace) of its handle. A call in another
/// namespace fails.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Selection {
    pub(in crate::store) range: KeyRange,
    /// `None` for a range that is meant for any namespace.
    pub(in crate::store) namespace: Option<Bytes>,
}

impl<R: Into<KeyRange>> From<R> for Selection {
    fn from(range: R) -> Self {
        Self { range: range.into(), namespace: None }
    }
}

impl Store {
    /// Fails unless keys of `namespace` mean the same to this handle.
    pub(in crate::store) fn check_namespace(&self, namespace: Option<&Bytes>) -> Result<(), Error> {
        if namespace.is_some_and(|namespace| *namespace != self.namespace) {
            let reason = "the call uses a handle of another namespace: create the typed handle, \
                          the lock or the election from the store that makes the call";
            return Err(Error::invalid_request(reason));
        }
        Ok(())
    }
}
