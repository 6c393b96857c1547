//! Live views: the typed values of a range in memory, which follow the store.
//!
//! A task watches the range. It applies each revision as a whole, before it publishes that the view has it.
//! After a resync it reads the whole range again, and replaces the map in one step. The content of a view depends only
//! on its revision, not on when it started.

use super::{Store, Watcher};
use crate::error::{Error, ErrorOutcome};
use crate::runtime::{AbortOnDrop, catch_panic, lock, read_lock, write_lock};
use crate::types::{KeyRange, KeyValue, Revision};
use crate::watch::{WatchChange, WatchEvent};
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, RwLock, RwLockReadGuard, Weak};
use std::time::Duration;
use tokio::sync::watch;

/// How long a barrier waits for a revision that changed nothing in the view.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// The pause before the range is read again after an error.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

type Decode<T> = fn(&KeyValue) -> Result<T, Error>;
/// A key with its new value, or why that is invalid; `None` if the key is removed.
type Change<T> = (Bytes, Option<Result<Arc<T>, Error>>);
/// The keys that have changed since a subscriber last looked, and whether each existed then.
type ChangedKeys = Mutex<BTreeMap<Bytes, bool>>;

/// The typed values under a prefix, in memory. Created by [`Query::live`](super::Query::live) and
/// [`Typed::live`](super::Typed::live). Cheap to clone.
///
/// * It is complete from the beginning, and follows every change: usually within a millisecond after this
///   replica has applied it.
/// * Reads do not wait and cost nanoseconds. They return what this replica has applied, as
///   [`Local`](super::ReadConsistency::Local) reads do; [`barrier`](Self::barrier) waits for a revision.
/// * A key whose value cannot be decoded, or makes the decoder panic, is left out: [`invalid`](Self::invalid) lists
///   it, and a warning is logged.
/// * While its replica is cut off, the values remain, and [`readiness`](Self::readiness) says that they may be stale.
///   The view catches up by itself afterwards.
/// * It keeps the replica running, like a [`Store`]. When the replica stops, the values remain.
pub struct Live<T> {
    view: Arc<LiveState<T>>,
    following: Arc<AbortOnDrop>,
    store: Store,
}

struct LiveState<T> {
    content: RwLock<Content<T>>,
    position: watch::Sender<LiveProgress>,
    subscribers: Mutex<Vec<Weak<ChangedKeys>>>,
}

struct Content<T> {
    /// Copied on write while a reader has it.
    values: Arc<BTreeMap<Bytes, Arc<T>>>,
    invalid: BTreeMap<Bytes, Error>,
}

impl<T> Content<T> {
    fn new() -> Self {
        Self { values: Arc::default(), invalid: BTreeMap::new() }
    }

    fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.values.keys().chain(self.invalid.keys())
    }

    fn contains(&self, key: &Bytes) -> bool {
        self.values.contains_key(key) || self.invalid.contains_key(key)
    }

    fn apply(&mut self, (key, value): Change<T>) {
        let values = Arc::make_mut(&mut self.values);
        values.remove(&key);
        self.invalid.remove(&key);
        match value {
            Some(Ok(value)) => drop(values.insert(key, value)),
            Some(Err(error)) => drop(self.invalid.insert(key, error)),
            None => {}
        }
    }
}

/// The progress of a view.
#[derive(Debug, Clone, Default)]
struct LiveProgress {
    /// Everything up to this revision.
    revision: Revision,
    /// Why the view is not updated: for a while if the error is retryable, otherwise for good.
    interrupted: Option<Error>,
}

impl<T> Clone for Live<T> {
    fn clone(&self) -> Self {
        let (view, following) = (self.view.clone(), self.following.clone());
        Self { view, following, store: self.store.clone() }
    }
}

impl<T> fmt::Debug for Live<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Live")
            .field("revision", &self.revision())
            .field("len", &self.len())
            .finish_non_exhaustive()
    }
}

impl<T: Send + Sync + 'static> Live<T> {
    /// Reads `range`, and follows it. Keys lose their first `prefix` bytes.
    pub(super) async fn start(
        store: Store,
        range: KeyRange,
        prefix: usize,
        decode: Decode<T>,
    ) -> Result<Self, Error> {
        let source = Source { store: store.clone(), range, prefix, decode };
        let (watcher, content, revision) = source.read().await?;
        let position = LiveProgress { revision, interrupted: None };
        let view = Arc::new(LiveState {
            content: RwLock::new(content),
            position: watch::Sender::new(position),
            subscribers: Mutex::default(),
        });
        let following = store.runtime().spawn(source.follow(watcher, view.clone()));
        Ok(Self { view, following: Arc::new(AbortOnDrop(following)), store })
    }

    /// Returns a stream of the keys that are stored or removed from now on, in sorted batches. The view has a change
    /// before the stream yields its key.
    ///
    /// A slow reader gets each key once, however often it has changed, and no key that has come and gone meanwhile. After
    /// the view had to read the whole range again, a batch has all keys.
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
    /// let limits = store.prefix("limit/").live::<u32>().await?;
    /// let mut changes = limits.changes();
    /// store.put("limit/login", "5").await?;
    /// assert_eq!(changes.next().await.expect("the replica runs")?, ["login"]);
    /// assert_eq!(limits.len(), 1);
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn changes(&self) -> BoxStream<'static, Result<Vec<Bytes>, Error>> {
        let changed = Arc::new(ChangedKeys::default());
        let mut subscribers = lock(&self.view.subscribers);
        subscribers.retain(|subscriber| subscriber.strong_count() > 0);
        subscribers.push(Arc::downgrade(&changed));
        Box::pin(stream::try_unfold((self.clone(), changed), |(live, changed)| async move {
            let mut keys = BTreeMap::new();
            while keys.is_empty() {
                live.wait_until(|_| !lock(&changed).is_empty()).await?;
                keys = std::mem::take(&mut *lock(&changed));
            }
            Ok(Some((keys.into_keys().collect(), (live, changed))))
        }))
    }
}

impl<T> Live<T> {
    /// Returns the value of `key`, without the prefix.
    #[must_use]
    pub fn get(&self, key: impl AsRef<[u8]>) -> Option<Arc<T>> {
        self.view.read().values.get(key.as_ref()).cloned()
    }

    /// Returns all values, of one revision, without copying them. The map does not change. If the view changes while
    /// the map is held, the view copies its keys once.
    #[must_use]
    pub fn entries(&self) -> Arc<BTreeMap<Bytes, Arc<T>>> {
        self.view.read().values.clone()
    }

    /// Returns the keys that are left out because their values cannot be decoded, each with its [`Error::Value`].
    #[must_use]
    pub fn invalid(&self) -> BTreeMap<Bytes, Error> {
        self.view.read().invalid.clone()
    }

    /// Returns the number of keys.
    #[must_use]
    pub fn len(&self) -> usize {
        self.view.read().values.len()
    }

    /// Reports whether there are no keys.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the revision up to which the view has everything.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.view.position.borrow().revision
    }

    /// Returns `Ok` while the view follows the store.
    ///
    /// # Errors
    /// Why its values may be stale: the replica has been without a leader for some seconds, or has stopped.
    pub fn readiness(&self) -> Result<(), Error> {
        self.view.position.borrow().interrupted.clone().map_or(Ok(()), Err)
    }

    /// Waits until the view has everything up to `revision`, such as a write's. That takes up to 100 ms if the
    /// latest revisions changed nothing in the view.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// [`Error::Timeout`] after the store's timeout; the cause if the replica has stopped.
    pub async fn barrier(&self, revision: Revision) -> Result<(), Error> {
        let timeout = self.store.timeout;
        let late = Error::Timeout { waited: timeout, outcome: ErrorOutcome::NotApplied };
        let reached = self.wait_until(|position| position.revision >= revision);
        let waiting = async { tokio::time::timeout(timeout, reached).await };
        self.store.runtime().run(waiting).await.unwrap_or(Err(late))
    }

    async fn wait_until(&self, reached: impl Fn(&LiveProgress) -> bool) -> Result<(), Error> {
        let mut position = self.view.position.subscribe();
        let has_ended = |now: &LiveProgress| now.interrupted.as_ref().is_some_and(is_final);
        let found = position.wait_for(|now| reached(now) || has_ended(now)).await;
        let found = found.map_err(|_| Error::ShutDown)?.clone();
        match &found.interrupted {
            Some(cause) if is_final(cause) && !reached(&found) => Err(cause.clone()),
            _ => Ok(()),
        }
    }
}

impl<T> LiveState<T> {
    fn read(&self) -> RwLockReadGuard<'_, Content<T>> {
        read_lock(&self.content)
    }

    /// Applies `change`, which affects `keys`, and then publishes that the view has `revision`.
    fn change(&self, revision: Revision, keys: &[Bytes], change: impl FnOnce(&mut Content<T>)) {
        let mut content = write_lock(&self.content);
        let existed: Vec<bool> = keys.iter().map(|key| content.contains(key)).collect();
        change(&mut content);
        for subscriber in lock(&self.subscribers).iter().filter_map(Weak::upgrade) {
            let mut changed = lock(&subscriber);
            for (key, existed) in keys.iter().zip(&existed) {
                // Forgetting keys that have come and gone bounds the memory of a subscriber that never looks.
                if !*changed.entry(key.clone()).or_insert(*existed) && !content.contains(key) {
                    changed.remove(key);
                }
            }
        }
        drop(content);
        self.position.send_replace(LiveProgress { revision, interrupted: None });
    }
}

fn is_final(cause: &Error) -> bool {
    !cause.is_retryable()
}

/// Where a view comes from.
struct Source<T> {
    store: Store,
    range: KeyRange,
    prefix: usize,
    decode: Decode<T>,
}

impl<T: Send + Sync + 'static> Source<T> {
    /// Reads the whole range, and returns the watcher of what follows.
    async fn read(&self) -> Result<(Watcher, Content<T>, Revision), Error> {
        let watch = self.store.range(self.range.clone()).watch().with_initial_state();
        let mut watcher = watch.progress_interval(PROGRESS_INTERVAL).start().await?;
        let mut content = Content::new();
        loop {
            match watcher.next().await.unwrap_or(Err(Error::ShutDown))? {
                WatchEvent::Batch { changes, .. } => {
                    for change in &changes {
                        content.apply(self.decode(change));
                    }
                }
                WatchEvent::Progress(revision) => return Ok((watcher, content, revision)),
                WatchEvent::Resync { .. } => content = Content::new(),
            }
        }
    }

    /// Applies all changes to `view` until the replica stops.
    async fn follow(self, mut watcher: Watcher, view: Arc<LiveState<T>>) {
        loop {
            let mut cause = self.apply_all(&mut watcher, &view).await;
            let (next, content, revision) = loop {
                if let Some(cause) = cause {
                    let has_ended = is_final(&cause);
                    view.position.send_modify(|now| now.interrupted = Some(cause));
                    if has_ended {
                        return;
                    }
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
                match self.read().await {
                    Ok(read) => break read,
                    Err(error) => cause = Some(error),
                }
            };
            watcher = next;
            let keys: Vec<_> = view.read().keys().chain(content.keys()).cloned().collect();
            view.change(revision, &keys, |current| *current = content);
        }
    }

    /// Applies changes until the watcher is too slow, or ends with an error.
    async fn apply_all(&self, watcher: &mut Watcher, view: &LiveState<T>) -> Option<Error> {
        loop {
            match watcher.next().await {
                Some(Ok(WatchEvent::Batch { revision, changes, .. })) => {
                    let changes: Vec<_> =
                        changes.iter().map(|change| self.decode(change)).collect();
                    let keys: Vec<_> = changes.iter().map(|(key, _)| key.clone()).collect();
                    view.change(revision, &keys, |content| {
                        for change in changes {
                            content.apply(change);
                        }
                    });
                }
                Some(Ok(WatchEvent::Progress(revision))) => {
                    view.position.send_modify(|position| position.revision = revision);
                }
                Some(Ok(WatchEvent::Resync { .. })) => return None,
                Some(Err(cause)) => return Some(cause),
                None => return Some(Error::ShutDown),
            }
        }
    }

    fn decode(&self, change: &WatchChange) -> Change<T> {
        let key = change.key().slice(self.prefix..);
        let WatchChange::Put { key_value, .. } = change else { return (key, None) };
        let decoded = catch_panic("the decoder", || Ok((self.decode)(key_value)));
        let value = decoded.unwrap_or_else(|panic| {
            Err(Error::Value { key: key_value.key.clone(), reason: panic.to_string() })
        });
        let warn = |error: &Error| tracing::warn!("{error}; the live view leaves the key out");
        (key, Some(value.inspect_err(warn).map(Arc::new)))
    }
}
