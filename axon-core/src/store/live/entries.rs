//! The content of a live view at one revision.

use crate::error::Error;
use crate::types::KeyValue;
use rpds::RedBlackTreeMapSync;
use std::borrow::Borrow;
use std::fmt;
use std::ops::Bound::{Excluded, Included};
use std::ops::RangeBounds;
use std::sync::Arc;

/// A sorted map whose clones share their nodes. A change copies only the path to its key.
pub(super) type SharedMap<K, V> = RedBlackTreeMapSync<K, V>;

/// A decoded value with its revisions and its expiry, or why it is invalid. The map has its key,
/// so `key` holds the bytes of the stored key and value instead.
pub(super) type Versioned<T> = KeyValue<Result<Arc<T>, Box<Error>>, StoredBytes>;

#[derive(Debug, Clone, Copy)]
pub(super) struct StoredBytes(pub(super) u64);

/// The keys and values of a [`Live`](super::Live) view at one revision. Returned by
/// [`Live::entries`](super::Live::entries).
///
/// It never changes, and shares its memory with the view. You can hold it for as long as you like
/// without slowing the view down.
pub struct Entries<T, K = String>(pub(super) SharedMap<K, Versioned<T>>);

impl<T, K: Ord> Entries<T, K> {
    /// Returns the value of `key`.
    ///
    /// # Errors
    /// [`Error::Value`] if the value is invalid.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Result<Option<&Arc<T>>, Error>
    where
        K: Borrow<Q>,
    {
        self.0.get(key).map(value_of).transpose()
    }

    /// Returns the value of `key` with its revisions and its expiry.
    ///
    /// # Errors
    /// [`Error::Value`] if the value is invalid.
    pub fn entry<Q: Ord + ?Sized>(&self, key: &Q) -> Result<Option<KeyValue<Arc<T>, K>>, Error>
    where
        K: Borrow<Q> + Clone,
    {
        let Some((key, entry)) = self.0.get_key_value(key) else { return Ok(None) };
        Ok(Some(entry.with(key.clone(), value_of(entry)?.clone())))
    }

    /// Iterates over all keys and values, in key order.
    ///
    /// # Errors
    /// An [`Error::Value`] in the place of each invalid value.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = Result<(&K, &Arc<T>), Error>> {
        self.range(..)
    }

    /// Iterates over the keys in `range` and their values, in key order.
    ///
    /// # Errors
    /// An [`Error::Value`] in the place of each invalid value.
    pub fn range(
        &self,
        range: impl RangeBounds<K>,
    ) -> impl DoubleEndedIterator<Item = Result<(&K, &Arc<T>), Error>> {
        within(&self.0, range).map(|(key, entry)| Ok((key, value_of(entry)?)))
    }

    /// Iterates over the keys, in order.
    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &K> {
        self.0.keys()
    }

    /// Iterates over the values, in key order.
    ///
    /// # Errors
    /// An [`Error::Value`] in the place of each invalid value.
    pub fn values(&self) -> impl DoubleEndedIterator<Item = Result<&Arc<T>, Error>> {
        self.0.values().map(value_of)
    }

    /// Returns the number of keys.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.size()
    }

    /// Reports whether there are no keys.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl<T, K: Ord> Clone for Entries<T, K> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T: fmt::Debug, K: Ord + fmt::Debug> fmt::Debug for Entries<T, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

fn value_of<T>(entry: &Versioned<T>) -> Result<&Arc<T>, Error> {
    entry.value.as_ref().map_err(|error| Error::clone(error))
}

/// Like the map's own `range`, which panics if the range ends before its start.
pub(super) fn within<K: Ord, V>(
    map: &SharedMap<K, V>,
    range: impl RangeBounds<K>,
) -> impl DoubleEndedIterator<Item = (&K, &V)> {
    let is_empty = match (range.start_bound(), range.end_bound()) {
        (Included(start), Included(end)) => start > end,
        (Included(start) | Excluded(start), Included(end) | Excluded(end)) => start >= end,
        _ => false,
    };
    (!is_empty).then(|| map.range(range)).into_iter().flatten()
}

pub(super) fn copied<T, K: Clone>((key, value): (&K, &Arc<T>)) -> (K, Arc<T>) {
    (key.clone(), value.clone())
}
