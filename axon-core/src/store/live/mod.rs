//! Live views: the typed values of a range in memory, which follow the store.
//!
//! A task watches the range (`updater.rs`). It applies each revision as a whole, to the values and
//! their indexes, before it publishes that the view has that revision.
//!
//! A view always has the content that the store had at its revision. So it stops before a value
//! that it cannot decode. Leaving the key out would claim that it is absent, and keeping its former
//! value would show half of a transaction.

mod entries;
mod index;
mod updater;

pub use entries::Entries;
pub use index::{Index, IndexEntries};

use super::{Codec, Store, Typed};
use crate::error::{Error, ErrorKind, ErrorOutcome};
use crate::key::Key;
use crate::runtime::{AbortOnDrop, lock, read_lock, write_lock};
use crate::types::{KeyRange, KeyValue, Revision};
use bytes::Bytes;
use entries::{SharedMap, Versioned, copied};
use futures_util::stream::{self, BoxStream};
use index::Derived;
use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeBounds;
use std::sync::{Arc, Mutex, RwLock, RwLockReadGuard, Weak};
use tokio::sync::watch;
use updater::LiveUpdater;

/// The keys that have changed since a subscriber last looked, and whether each existed then.
type ChangedKeys<K> = Mutex<BTreeMap<K, bool>>;

/// The typed values of a range, in memory. Created by [`Typed::live`] and
/// [`TypedQuery::live`](super::TypedQuery::live). Cheap to clone.
///
/// * It is complete from the beginning, and follows every change: usually within a millisecond
///   after this replica has applied it.
/// * Reads do not wait and cost nanoseconds. They return what this replica has applied, as
///   [`Local`](super::ReadConsistency::Local) reads do; [`barrier`](Self::barrier) waits for a
///   revision.
/// * If a value cannot be decoded, or makes the decoder panic, the view does not start. A running
///   view stops following until that value is replaced or deleted.
/// * A key that is not a `K` is left out: [`invalid`](Self::invalid) lists it, and a warning is
///   logged. The keys of locks and elections are left out silently.
/// * While it cannot follow, as without a quorum or a permission, the values remain, and
///   [`readiness`](Self::readiness) says why they may be stale. It catches up by itself afterwards.
/// * On a store with [`Local`](super::ReadConsistency::Local) consistency, it also starts without a
///   quorum.
/// * It keeps the replica running, like a [`Store`]. When the replica stops, the values remain.
pub struct Live<T, K = String> {
    view: Arc<LiveState<T, K>>,
    following: Arc<AbortOnDrop>,
    store: Store,
}

/// What a view does with a value that it cannot decode.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum InvalidValues {
    Interrupt,
    Skip,
}

/// What a view shares with the task that follows the store.
struct LiveState<T, K> {
    content: RwLock<Content<T, K>>,
    /// Locked for a whole update, so that a new index misses none.
    indexes: Mutex<Vec<Weak<dyn Derived<T, K>>>>,
    subscribers: Mutex<Vec<Weak<ChangedKeys<K>>>>,
    progress: watch::Sender<LiveProgress>,
    /// The revision for which a barrier has last asked.
    awaited: watch::Sender<Revision>,
}

struct Content<T, K> {
    values: SharedMap<K, Versioned<T>>,
    /// The stored keys that are left out, and why.
    invalid: BTreeMap<Bytes, Error>,
}

/// What a view applies in one step.
struct Update<T, K> {
    revision: Revision,
    changes: Vec<LiveChange<T, K>>,
    /// Whether the changes are the whole content, which replaces the old one.
    is_complete: bool,
}

/// The change of one key.
struct LiveChange<T, K> {
    stored_key: Bytes,
    /// The decoded key; `None` if it is invalid.
    key: Option<K>,
    /// The new value, or why it is left out; `None` if the key is removed.
    value: Option<Result<Versioned<T>, Error>>,
}

/// The progress of a view.
#[derive(Debug, Clone, Default)]
struct LiveProgress {
    /// The view has all changes up to this revision.
    revision: Revision,
    /// Why the view is not updated.
    interrupted: Option<Error>,
}

impl<T, K> Clone for Live<T, K> {
    fn clone(&self) -> Self {
        Self {
            view: self.view.clone(),
            following: self.following.clone(),
            store: self.store.clone(),
        }
    }
}

impl<T, K: Key> fmt::Debug for Live<T, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Live")
            .field("revision", &self.revision())
            .field("len", &self.len())
            .finish_non_exhaustive()
    }
}

impl<T: Send + Sync + 'static, K: Key> Live<T, K> {
    /// Reads `range`, and follows it.
    pub(super) async fn start<C: Codec<T>>(
        typed: Typed<T, K, C>,
        range: KeyRange,
        invalid_values: InvalidValues,
    ) -> Result<Self, Error> {
        let store = typed.store.clone();
        let view = Arc::new(LiveState {
            content: RwLock::new(Content::new()),
            indexes: Mutex::default(),
            subscribers: Mutex::default(),
            progress: watch::Sender::default(),
            awaited: watch::Sender::default(),
        });

        let updater = Arc::new(LiveUpdater { typed, range, invalid_values, view: view.clone() });
        let following = store.runtime().run(updater.start()).await?;
        Ok(Self { view, following: Arc::new(AbortOnDrop::new(following)), store })
    }

    /// Returns the value of `key`.
    #[must_use]
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<Arc<T>>
    where
        K: Borrow<Q>,
    {
        self.view.read().values.get(key).map(|entry| entry.value.clone())
    }

    /// Returns the value of `key` with its revisions and its expiry. Use its `mod_revision` as the
    /// condition of a write that depends on the value.
    #[must_use]
    pub fn entry<Q: Ord + ?Sized>(&self, key: &Q) -> Option<KeyValue<Arc<T>, K>>
    where
        K: Borrow<Q>,
    {
        self.entries().entry(key)
    }

    /// Returns a stream of the keys that are stored or removed from now on, in sorted batches. The
    /// view has a change before the stream yields its key.
    ///
    /// A slow reader gets each key once, however often it has changed, and no key that was created
    /// and removed meanwhile. After the view had to read the whole range again, a batch has all
    /// keys.
    ///
    /// # Errors
    /// The stream ends with the cause if the replica has stopped.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// use futures_util::StreamExt;
    ///
    /// let limits = store.typed::<u32>("limit/").live().await?;
    /// let mut changes = limits.changes();
    /// store.put("limit/login", "5").await?;
    /// assert_eq!(changes.next().await.expect("the replica runs")?, ["login"]);
    /// assert_eq!(limits.len(), 1);
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn changes(&self) -> BoxStream<'static, Result<Vec<K>, Error>> {
        let changed = Arc::new(ChangedKeys::default());
        let mut subscribers = lock(&self.view.subscribers);
        subscribers.retain(|subscriber| subscriber.strong_count() > 0);
        subscribers.push(Arc::downgrade(&changed));

        Box::pin(stream::try_unfold((self.clone(), changed), |(live, changed)| async move {
            // The keys may be gone again when they are taken, because an update forgets a key that
            // was created and removed since the last batch.
            let mut keys = BTreeMap::new();
            while keys.is_empty() {
                live.wait_until(|_| !lock(&changed).is_empty()).await?;
                keys = std::mem::take(&mut *lock(&changed));
            }
            Ok(Some((keys.into_keys().collect(), (live, changed))))
        }))
    }
}

impl<T, K: Key> Live<T, K> {
    /// Returns the keys in `range` with their values, in key order.
    #[must_use]
    pub fn range(&self, range: impl RangeBounds<K>) -> Vec<(K, Arc<T>)> {
        copied(self.entries().range(range))
    }

    /// Returns all keys and values of one revision, without copying them. Use it for several reads
    /// that must agree, for the first few entries of a large range, or for a reverse order.
    #[must_use]
    pub fn entries(&self) -> Entries<T, K> {
        Entries(self.view.read().values.clone())
    }

    /// Returns the stored keys that are left out because they cannot be decoded, each with its
    /// [`Error::Value`]. So are those with invalid values, if the view
    /// [skips them](super::TypedQuery::live_skipping_invalid).
    #[must_use]
    pub fn invalid(&self) -> BTreeMap<Bytes, Error> {
        self.view.read().invalid.clone()
    }

    /// Returns the number of keys.
    #[must_use]
    pub fn len(&self) -> usize {
        self.view.read().values.size()
    }

    /// Reports whether there are no keys.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the revision up to which the view has everything.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.view.progress.borrow().revision
    }

    /// Returns `Ok` while the view follows the store.
    ///
    /// # Errors
    /// The reason why the values may be stale: the replica has been without a leader for some
    /// seconds, or has stopped; no node serves the client; or a value cannot be decoded.
    pub fn readiness(&self) -> Result<(), Error> {
        match &self.view.progress.borrow().interrupted {
            Some(cause) => Err(cause.clone()),
            None => Ok(()),
        }
    }

    /// Waits until the view has everything up to `revision`, such as a write's. For a read of the
    /// view that is as current as a linearizable one, pass the revision of a
    /// [snapshot](Store::snapshot).
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// After the store's timeout, the error of [`readiness`](Self::readiness), or else
    /// [`Error::Timeout`]. The cause if the replica has stopped.
    pub async fn barrier(&self, revision: Revision) -> Result<(), Error> {
        let waited = self.store.timeout;
        let reached = self.wait_until(|progress| {
            // The view hears of revisions that changed nothing in it only if it asks. Ask at each
            // step, because another barrier may have asked for an earlier revision meanwhile.
            let is_reached = progress.revision >= revision;
            if !is_reached {
                self.view.awaited.send_replace(revision);
            }
            is_reached
        });
        // The block delays creating the timer until it is in the store's runtime.
        let waiting = async { tokio::time::timeout(waited, reached).await };

        if let Ok(reached) = self.store.runtime().run(waiting).await {
            return reached;
        }

        self.readiness()?;
        Err(Error::timeout(waited, ErrorOutcome::NotApplied))
    }

    /// Waits until `reached` holds. Fails if the view has stopped following for good before that.
    async fn wait_until(&self, reached: impl Fn(&LiveProgress) -> bool) -> Result<(), Error> {
        let mut progress = self.view.progress.subscribe();
        let has_ended = |now: &LiveProgress| now.interrupted.as_ref().is_some_and(is_final);
        let found = progress.wait_for(|now| reached(now) || has_ended(now)).await;
        let found = found.map_err(|_| Error::ShutDown)?.clone();

        match &found.interrupted {
            Some(cause) if is_final(cause) && !reached(&found) => Err(cause.clone()),
            _ => Ok(()),
        }
    }
}

/// Reports whether a view can never follow again. Anything else may be repaired, even a permission.
fn is_final(cause: &Error) -> bool {
    cause.kind() == ErrorKind::Stopped
}

impl<T, K> LiveState<T, K> {
    fn read(&self) -> RwLockReadGuard<'_, Content<T, K>> {
        read_lock(&self.content)
    }
}

impl<T, K: Key> LiveState<T, K> {
    /// Applies `update` atomically for readers, and then publishes its revision.
    fn apply(&self, update: &Update<T, K>) {
        let mut registered = lock(&self.indexes);
        registered.retain(|index| index.strong_count() > 0);
        let indexes: Vec<_> = registered.iter().filter_map(Weak::upgrade).collect();

        // Do slow work, and run the service's code, before taking the lock that readers need.
        let index_updates: Vec<_> = indexes.iter().map(|index| index.prepare(update)).collect();
        let mut replacement = Content::new();
        if update.is_complete {
            replacement.apply(&update.changes);
        }

        let mut content = write_lock(&self.content);
        self.record_changed_keys(&content, update);
        if update.is_complete {
            // A swap, so that the old content is freed only after the lock is released.
            std::mem::swap(&mut *content, &mut replacement);
        } else {
            content.apply(&update.changes);
        }
        for apply in index_updates {
            apply();
        }
        drop(content);

        self.progress.send_replace(LiveProgress { revision: update.revision, interrupted: None });
    }

    /// Adds the keys of `update` to the changed keys of each subscriber.
    fn record_changed_keys(&self, before: &Content<T, K>, update: &Update<T, K>) {
        for subscriber in lock(&self.subscribers).iter().filter_map(Weak::upgrade) {
            let mut changed = lock(&subscriber);
            let mut record = |key: &K, is_removed: bool| {
                let existed =
                    *changed.entry(key.clone()).or_insert(before.values.contains_key(key));

                // Forgetting keys that have come and gone bounds the memory of a subscriber that
                // never looks.
                if is_removed && !existed {
                    changed.remove(key);
                }
            };

            // A complete update removes all keys, and then stores those that it has.
            if update.is_complete {
                let is_removed = true;
                for key in before.values.keys() {
                    record(key, is_removed);
                }
            }
            for change in &update.changes {
                if let Some(key) = &change.key {
                    record(key, change.value.is_none());
                }
            }
        }
    }
}

impl<T, K: Key> Content<T, K> {
    fn new() -> Self {
        Self { values: SharedMap::default(), invalid: BTreeMap::new() }
    }

    fn apply(&mut self, changes: &[LiveChange<T, K>]) {
        for change in changes {
            if let Some(Err(error)) = &change.value {
                self.invalid.insert(change.stored_key.clone(), error.clone());
            } else {
                self.invalid.remove(&change.stored_key);
            }

            let Some(key) = &change.key else { continue };
            if let Some(value) = change.valid_value() {
                self.values.insert_mut(key.clone(), value.clone());
            } else {
                self.values.remove_mut(key);
            }
        }
    }
}

impl<T, K> LiveChange<T, K> {
    fn valid_value(&self) -> Option<&Versioned<T>> {
        self.value.as_ref()?.as_ref().ok()
    }
}
