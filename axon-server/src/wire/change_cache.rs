//! Encodes a change once for all the watchers that receive it.

use super::watch::Change;
use axon_core::WatchChange;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::hash::{Hash, Hasher};
use std::sync::{Arc, OnceLock};

/// A smaller change is cheaper to encode than to look up.
const CHANGE_BYTES_MIN: usize = 1 << 10;
/// The size of the cached changes at which the cache is emptied. Their JSON takes up to twice as
/// much again.
const CACHE_BYTES_MAX: usize = 4 << 20;

/// The JSON of the changes that were sent last. Cheap to clone.
///
/// Watchers that keep up receive a change at nearly the same time, and never need it again. So the
/// cache is simply emptied when it is full.
#[derive(Clone, Default)]
pub(crate) struct ChangeCache(Arc<Mutex<CacheEntries>>);

#[derive(Default)]
struct CacheEntries {
    documents: HashMap<CacheKey, Arc<OnceLock<Bytes>>>,
    bytes: usize,
}

/// A change that is compared as a whole, but hashed without its values.
#[derive(PartialEq, Eq)]
struct CacheKey(WatchChange);

impl Hash for CacheKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let revision = match &self.0 {
            WatchChange::Put { key_value, .. } => key_value.mod_revision,
            WatchChange::Delete { revision, .. } => *revision,
        };
        (revision.0, self.0.key()).hash(state);
    }
}

impl ChangeCache {
    /// Returns `change` as JSON, or `None` if it is too small to be worth sharing.
    pub(crate) fn encode(&self, change: &WatchChange) -> Option<Bytes> {
        if change.size() < CHANGE_BYTES_MIN {
            return None;
        }

        // Encoded outside the lock, so that only the watchers of this change wait for it.
        let document = self.entry(change);
        Some(document.get_or_init(|| super::encode(&Change::from(change))).clone())
    }

    fn entry(&self, change: &WatchChange) -> Arc<OnceLock<Bytes>> {
        let key = CacheKey(change.clone());
        let mut entries = self.0.lock();
        if let Some(document) = entries.documents.get(&key) {
            return document.clone();
        }

        if entries.bytes >= CACHE_BYTES_MAX {
            *entries = CacheEntries::default();
        }
        entries.bytes += change.size();
        entries.documents.entry(key).or_default().clone()
    }
}
