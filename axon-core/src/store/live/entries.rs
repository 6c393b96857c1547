//! The content of a live view at one revision.

use crate::types::KeyValue;
use rpds::RedBlackTreeMapSync;
use std::borrow::Borrow;
use std::fmt;
use std::ops::Bound::{Excluded, Included};
use std::ops::RangeBounds;
use std::sync::Arc;

/// A sorted map whose clones share their nodes. A change copies only the path to its key.
pub(super) type SharedMap<K, V> = RedBlackTreeMapSync<K, V>;

/// A decoded value with its revisions and its expiry. The map has its key.
pub(super) type Versioned<T> = KeyValue<Arc<T>, ()>;

/// The keys and values of a [`Live`](super::Live) view at one revision. Returned by
/// [`Live::entries`](super::Live::entries).
///
/// It never changes, and shares its memory with the view. You can hold it for as long as you like
/// without slowing the view down.
pub struct Entries<T, K = String>(pub(super) SharedMap<K, Versioned<T>>);

impl<T, K: Ord> Entries<T, K> {
    /// Returns the value of `key`.
    #[must_use]
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&Arc<T>>
    where
        K: Borrow<Q>,
    {
        self.0.get(key).map(|entry| &entry.value)
    }

    /// Returns the value of `key` with its revisions and its expiry.
    #[must_use]
    pub fn entry<Q: Ord + ?Sized>(&self, key: &Q) -> Option<KeyValue<Arc<T>, K>>
    where
        K: Borrow<Q> + Clone,
    {
        let (key, entry) = self.0.get_key_value(key)?;
        Some(entry.with(key.clone(), entry.value.clone()))
    }

    /// Iterates over all keys and values, in key order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &Arc<T>)> {
        self.0.iter().map(|(key, entry)| (key, &entry.value))
    }

    /// Iterates over the keys in `range` and their values, in key order.
    pub fn range(
        &self,
        range: impl RangeBounds<K>,
    ) -> impl DoubleEndedIterator<Item = (&K, &Arc<T>)> {
        within(&self.0, range).map(|(key, entry)| (key, &entry.value))
    }

    /// Iterates over the keys, in order.
    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &K> {
        self.0.keys()
    }

    /// Iterates over the values, in key order.
    pub fn values(&self) -> impl DoubleEndedIterator<Item = &Arc<T>> {
        self.0.values().map(|entry| &entry.value)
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
        f.debug_map().entries(self.iter()).finish()
    }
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

pub(super) fn copied<'a, T: 'a, K: Clone + 'a>(
    entries: impl Iterator<Item = (&'a K, &'a Arc<T>)>,
) -> Vec<(K, Arc<T>)> {
    entries.map(|(key, value)| (key.clone(), value.clone())).collect()
}
