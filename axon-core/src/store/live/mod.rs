//! Live views: the typed values of a range in memory, which follow the store.
//!
//! A task watches the range (`updater.rs`). It applies each revision as a whole, to the values and
//! their indexes, before it publishes that the view has that revision.
//!
//! A value that cannot be decoded stays in the view as an error. Leaving its key out would claim
//! that it is absent, and keeping its former value would show half of a transaction.

mod entries;
mod index;
mod state;
mod updater;

pub use entries::Entries;
pub use index::{Index, IndexEntries};

use super::{Codec, Store, Typed};
use crate::error::{Error, ErrorKind, ErrorOutcome};
use crate::key::{self, Key};
use crate::runtime::{self, AbortOnDrop, catch_panic, lock};
use crate::types::{KeyRange, KeyValue, Revision};
use bytes::Bytes;
use entries::copied;
use futures_util::stream::{self, BoxStream};
use state::{ChangedKeys, Content, LiveProgress, LiveState};
use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeBounds;
use std::sync::{Arc, Mutex, RwLock};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use updater::{LiveUpdater, OnProgress};

/// The typed values of a range, in memory. Created by [`Typed::live`] and
/// [`TypedQuery::live`](super::TypedQuery::live). Cheap to clone.
///
/// * It is complete from the beginning, and follows every change: usually within a millisecond
///   after this replica has applied it.
/// * Reads do not wait and cost nanoseconds. They return what this replica has applied, as
///   [`Local`](super::ReadConsistency::Local) reads do; [`barrier`](Self::barrier) waits for a
///   revision.
/// * A value that cannot be decoded, or makes the decoder or an index function panic, is invalid.
///   A read of its key returns an [`Error::Value`], and the other keys are not affected.
/// * A key that is not a `K` is left out. So are the keys of locks and elections.
/// * While it cannot follow, as without a quorum or a permission, the values remain, and
///   [`readiness`](Self::readiness) says why they may be stale. It catches up by itself afterwards.
///   Keys with a time to live still go away at their deadlines.
/// * On a store with [`Local`](super::ReadConsistency::Local) consistency, it also starts without a
///   quorum, and waits for as long as its replica joins.
/// * It keeps the replica running, like a [`Store`]. When the replica stops, the values remain.
pub struct Live<T, K = String> {
    view: Arc<LiveState<T, K>>,
    following: Arc<AbortOnDrop>,
    store: Store,
}

/// The size of a [`Live`] view, and how current it is. Returned by [`Live::status`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct LiveStatus {
    /// The number of keys.
    pub keys: usize,
    /// The bytes of their stored keys and values. The decoded ones may take more memory, or less.
    pub bytes: u64,
    /// The revision of the keys.
    pub revision: Revision,
    /// How long ago the view last had all changes of its replica or node. It grows while the view
    /// is cut off, or decodes more slowly than others write.
    ///
    /// It is up to 100 ms while nothing changes. After a change, it includes the offset between this
    /// machine's clock and the leader's.
    pub lag: Duration,
}

impl LiveStatus {
    fn new(keys: usize, bytes: u64, revision: Revision, current_at: u64) -> Self {
        let lag = Duration::from_millis(runtime::wall_clock_millis().saturating_sub(current_at));
        Self { keys, bytes, revision, lag }
    }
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
        on_progress: OnProgress<'_>,
    ) -> Result<Self, Error> {
        let store = typed.store.clone();
        let view = Arc::new(LiveState {
            prefix: typed.prefix.clone(),
            content: RwLock::new(Content::new()),
            indexes: Mutex::default(),
            subscribers: Mutex::default(),
            progress: watch::Sender::default(),
            awaited: watch::Sender::default(),
            invalid_total: store.backend.invalid_live_keys(),
            invalid_count: 0.into(),
        });

        let updater = LiveUpdater { typed, range, view: view.clone(), reload: Notify::new() };
        let updater = Arc::new(updater);
        let starting = store.until_available(|| updater.clone().start(on_progress));
        let following = store.runtime().run(starting).await?;
        Ok(Self { view, following: Arc::new(AbortOnDrop::new(following)), store })
    }

    /// Returns the value of `key`.
    ///
    /// # Errors
    /// [`Error::Value`] if the value is invalid.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Result<Option<Arc<T>>, Error>
    where
        K: Borrow<Q>,
    {
        Ok(self.view.read().entries.get(key)?.cloned())
    }

    /// Like [`get`](Self::get), with the revisions and the expiry of the value. Use its
    /// `mod_revision` as the condition of a write that depends on the value.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub fn entry<Q: Ord + ?Sized>(&self, key: &Q) -> Result<Option<KeyValue<Arc<T>, K>>, Error>
    where
        K: Borrow<Q>,
    {
        self.view.read().entries.entry(key)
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
    ///
    /// # Errors
    /// An [`Error::Value`] in the place of each invalid value.
    #[must_use]
    pub fn range(&self, range: impl RangeBounds<K>) -> Vec<Result<(K, Arc<T>), Error>> {
        self.entries().range(range).map(|entry| entry.map(copied)).collect()
    }

    /// Returns all keys and values of one revision, without copying them. Use it for several reads
    /// that must agree, for the first few entries of a large range, or for a reverse order.
    #[must_use]
    pub fn entries(&self) -> Entries<T, K> {
        self.view.read().entries.clone()
    }

    /// Returns the stored keys that have an invalid value or are not a `K`, each with its
    /// [`Error::Value`]. The metric `axon_live_invalid_keys` counts them.
    #[must_use]
    pub fn invalid(&self) -> BTreeMap<Bytes, Error> {
        let content = self.view.read();
        let stored =
            |(key, error): (&K, &Error)| (key::encode(&self.view.prefix, key), error.clone());
        content.invalid.iter().map(stored).chain(content.foreign.clone()).collect()
    }

    /// Returns the number of keys.
    #[must_use]
    pub fn len(&self) -> usize {
        self.view.read().entries.len()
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

    /// Returns the size of the view and its lag, for the metrics of your service.
    #[must_use]
    pub fn status(&self) -> LiveStatus {
        let LiveProgress { revision, current_at, .. } = *self.view.progress.borrow();
        let content = self.view.read();
        LiveStatus::new(content.entries.len(), content.bytes, revision, current_at)
    }

    /// Returns `Ok` while the view follows the store.
    ///
    /// # Errors
    /// The reason why the values may be stale: the replica has been without a leader for some
    /// seconds, or has stopped; or no node serves the client.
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

/// Runs `what`, which is the service's code, and turns a panic into an invalid value.
fn catch_panic_for<V>(
    stored_key: impl FnOnce() -> Bytes,
    what: &'static str,
    call: impl FnOnce() -> Result<V, Error>,
) -> Result<V, Error> {
    let called = catch_panic(what, || Ok(call()));
    called.unwrap_or_else(|panic| Err(Error::stored_value(stored_key(), panic.to_string())))
}
