//! What a view shares with the task that follows the store, and how an update changes it.

use super::entries::{Entries, SharedMap, Versioned};
use crate::error::Error;
use crate::key::Key;
use crate::runtime::{lock, read_lock, write_lock};
use crate::types::Revision;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, RwLock, RwLockReadGuard, Weak};
use std::time::SystemTime;
use tokio::sync::watch;

/// The keys that have changed since a subscriber last looked, and whether each existed then.
pub(super) type ChangedKeys<K> = Mutex<BTreeMap<K, bool>>;
pub(super) type Indexes<T, K> = Vec<Weak<dyn Derived<T, K>>>;

pub(super) struct LiveState<T, K> {
    pub(super) prefix: Bytes,
    pub(super) content: RwLock<Content<T, K>>,
    /// Locked for a whole update, so that a new index misses none.
    pub(super) indexes: Mutex<Indexes<T, K>>,
    pub(super) subscribers: Mutex<Vec<Weak<ChangedKeys<K>>>>,
    pub(super) progress: watch::Sender<LiveProgress>,
    /// The revision for which a barrier has last asked.
    pub(super) awaited: watch::Sender<Revision>,
    /// The metric that counts the invalid keys of all views of the replica.
    pub(super) invalid_total: Arc<AtomicU64>,
    /// This view's share of it.
    pub(super) invalid_count: AtomicU64,
}

pub(super) struct Content<T, K> {
    pub(super) entries: Entries<T, K>,
    /// The errors among the entries.
    pub(super) invalid: SharedMap<K, Error>,
    /// The stored keys that are not a `K`.
    pub(super) foreign: BTreeMap<Bytes, Error>,
    pub(super) deadlines: BTreeSet<(SystemTime, K)>,
    /// The sum of the stored sizes of the entries.
    pub(super) bytes: u64,
}

/// What a view applies in one step. `None` removes a key.
pub(super) struct Update<T, K> {
    pub(super) changes: Vec<(K, Option<Versioned<T>>)>,
    pub(super) foreign: Vec<(Bytes, Option<Error>)>,
    /// Whether the changes are the whole content, which replaces the old one.
    pub(super) is_complete: bool,
    /// How many values were decoded for it, and their stored sizes: the progress of a load.
    pub(super) stored_keys: usize,
    pub(super) stored_bytes: u64,
}

/// The progress of a view.
#[derive(Debug, Clone, Default)]
pub(super) struct LiveProgress {
    /// The view has all changes up to this revision.
    pub(super) revision: Revision,
    /// The view has the changes up to this time of the wall clock, in milliseconds since 1970.
    pub(super) current_at: u64,
    /// Why the view is not updated.
    pub(super) interrupted: Option<Error>,
}

/// An index with the type of its index keys erased, so that a view can hold several.
pub(super) trait Derived<T, K>: Send + Sync {
    /// Indexes the values of `update`, unseen by readers. Makes those invalid that it cannot index.
    fn prepare(&self, update: &mut Update<T, K>);

    /// Shows readers what was prepared, without the values that any index has made invalid.
    fn publish(&self, update: &Update<T, K>, invalid: &SharedMap<K, Error>);
}

impl<T, K> Update<T, K> {
    pub(super) fn of(changes: Vec<(K, Option<Versioned<T>>)>) -> Self {
        Self { changes, foreign: Vec::new(), is_complete: false, stored_keys: 0, stored_bytes: 0 }
    }

    /// Iterates over the keys that get an invalid value.
    pub(super) fn invalid(&self) -> impl Iterator<Item = (&K, &Error)> {
        let changes = self.changes.iter();
        changes.filter_map(|(key, entry)| Some((key, &**entry.as_ref()?.value.as_ref().err()?)))
    }
}

impl<T, K: Key> LiveState<T, K> {
    pub(super) fn read(&self) -> RwLockReadGuard<'_, Content<T, K>> {
        read_lock(&self.content)
    }

    /// Applies `update` atomically for readers. The caller has locked `indexes`, and publishes the
    /// progress afterwards.
    pub(super) fn apply(&self, indexes: &mut Indexes<T, K>, mut update: Update<T, K>) {
        indexes.retain(|index| index.strong_count() > 0);
        let indexes: Vec<_> = indexes.iter().filter_map(Weak::upgrade).collect();

        // Do slow work, and run the service's code, before taking the lock that readers need.
        for index in &indexes {
            index.prepare(&mut update);
        }
        let mut replacement = Content::new();
        if update.is_complete {
            replacement.apply(&update);
        }

        let foreign = update.foreign.iter().filter_map(|(_, error)| error.as_ref());
        if let Some(error) = update.invalid().map(|(_, error)| error).chain(foreign).next() {
            tracing::warn!("{error}; `Live::invalid` lists all such keys of the live view");
        }

        let mut content = write_lock(&self.content);
        self.record_changed_keys(&content.entries, &update);
        if update.is_complete {
            // A swap, so that the old content is freed only after the lock is released.
            std::mem::swap(&mut *content, &mut replacement);
        } else {
            content.apply(&update);
        }
        for index in &indexes {
            index.publish(&update, &content.invalid);
        }
        self.report_invalid(content.invalid.size() + content.foreign.len());
    }

    /// Adds the keys of `update` to the changed keys of each subscriber.
    fn record_changed_keys(&self, Entries(before): &Entries<T, K>, update: &Update<T, K>) {
        for subscriber in lock(&self.subscribers).iter().filter_map(Weak::upgrade) {
            // A complete update removes all keys, and then stores those that it has.
            let cleared = update.is_complete.then(|| before.keys()).into_iter().flatten();
            let written = update.changes.iter().map(|(key, entry)| (key, entry.is_none()));

            let mut changed = lock(&subscriber);
            for (key, is_removed) in cleared.map(|key| (key, true)).chain(written) {
                // Forgetting keys that have come and gone bounds the memory of a subscriber that
                // never looks.
                let existed = *changed.entry(key.clone()).or_insert(before.contains_key(key));
                if is_removed && !existed {
                    changed.remove(key);
                }
            }
        }
    }
}

impl<T, K> LiveState<T, K> {
    fn report_invalid(&self, count: usize) {
        let before = self.invalid_count.swap(count as u64, Ordering::Relaxed);
        self.invalid_total.fetch_add((count as u64).wrapping_sub(before), Ordering::Relaxed);
    }
}

impl<T, K> Drop for LiveState<T, K> {
    fn drop(&mut self) {
        self.report_invalid(0);
    }
}

impl<T, K: Key> Content<T, K> {
    pub(super) fn new() -> Self {
        Self {
            entries: Entries(SharedMap::default()),
            invalid: SharedMap::default(),
            foreign: BTreeMap::new(),
            deadlines: BTreeSet::new(),
            bytes: 0,
        }
    }

    fn apply(&mut self, update: &Update<T, K>) {
        let Entries(entries) = &mut self.entries;
        for (key, entry) in &update.changes {
            self.invalid.remove_mut(key);
            if let Some(old) = entries.get(key) {
                self.bytes -= old.key.0;
                if let Some(deadline) = old.expires_at {
                    self.deadlines.remove(&(deadline, key.clone()));
                }
            }

            let Some(entry) = entry else {
                entries.remove_mut(key);
                continue;
            };
            self.bytes += entry.key.0;
            self.deadlines.extend(entry.expires_at.map(|deadline| (deadline, key.clone())));
            entries.insert_mut(key.clone(), entry.clone());
        }

        for (key, error) in update.invalid() {
            self.invalid.insert_mut(key.clone(), error.clone());
        }
        for (key, error) in &update.foreign {
            self.foreign.remove(key);
            self.foreign.extend(error.clone().map(|error| (key.clone(), error)));
        }
    }
}
