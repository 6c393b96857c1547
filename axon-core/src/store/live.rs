//! Live views: the typed values of a range in memory, which follow the store.
//!
//! A task watches the range. It applies each revision as a whole, before it publishes that the view has it.
//! After a resync it reads the whole range again, and replaces the map in one step.

use super::{Store, WatchChange, WatchEvent, Watcher};
use crate::error::{Error, ErrorOutcome};
use crate::runtime::AbortOnDrop;
use crate::types::{KeyRange, KeyValue, Revision};
use bytes::Bytes;
use futures_util::StreamExt;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};
use std::time::Duration;
use tokio::sync::watch;

/// How long a barrier waits for a revision that changed nothing in the view.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// The pause before the range is read again after an error.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

type Decode<T> = fn(&KeyValue) -> Result<T, Error>;
type Map<T> = BTreeMap<Bytes, Arc<T>>;

/// The typed values under a prefix, in memory. Created by [`Query::live`](super::Query::live) and
/// [`Typed::live`](super::Typed::live). Cheap to clone.
///
/// * It is complete from the beginning, and follows every change: usually within a millisecond after this
///   replica has applied it.
/// * Reads do not wait and cost nanoseconds. They return what this replica has applied, as
///   [`Local`](super::ReadConsistency::Local) reads do; [`barrier`](Self::barrier) waits for a revision.
/// * A new value that cannot be decoded is logged as a warning, and the former value stays.
/// * While its replica is cut off, the values remain, and [`readiness`](Self::readiness) says that they may be stale.
///   The view catches up by itself afterwards.
/// * It keeps the replica running, like a [`Store`]. When the replica stops, the values remain.
pub struct Live<T> {
    view: Arc<LiveState<T>>,
    following: Arc<AbortOnDrop>,
    store: Store,
}

struct LiveState<T> {
    map: RwLock<Map<T>>,
    position: watch::Sender<LiveProgress>,
}

/// The progress of a view.
#[derive(Debug, Clone, Default)]
struct LiveProgress {
    /// Everything up to this revision.
    revision: Revision,
    /// The last revision that changed the view.
    changed: Revision,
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
        let (watcher, map, revision) = source.read(|_, error| Err(error)).await?;
        let position = LiveProgress { revision, changed: revision, interrupted: None };
        let view =
            Arc::new(LiveState { map: RwLock::new(map), position: watch::Sender::new(position) });
        let following = store.runtime().spawn(source.follow(watcher, view.clone()));
        Ok(Self { view, following: Arc::new(AbortOnDrop(following)), store })
    }
}

impl<T> Live<T> {
    /// Returns the value of `key`, without the prefix.
    #[must_use]
    pub fn get(&self, key: impl AsRef<[u8]>) -> Option<Arc<T>> {
        self.view.read().get(key.as_ref()).cloned()
    }

    /// Returns a copy of the map, all of one revision.
    #[must_use]
    pub fn to_map(&self) -> BTreeMap<Bytes, Arc<T>> {
        self.view.read().clone()
    }

    /// Returns the number of keys.
    #[must_use]
    pub fn len(&self) -> usize {
        self.view.read().len()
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
        let reached = self.position(|position| position.revision >= revision);
        let waiting = async { tokio::time::timeout(timeout, reached).await };
        self.store.runtime().run(waiting).await.unwrap_or(Err(late)).map(drop)
    }

    /// Waits until a revision after `after` has changed the view, and returns the last one that did. Pass it to
    /// the next call, so that no change is missed; begin with [`revision`](Self::revision).
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// The cause if the replica has stopped.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// let limits = store.prefix("limit/").live::<u32>().await?;
    /// let seen = limits.revision();
    /// store.put("limit/login", "5").await?;
    /// limits.changed(seen).await?;
    /// assert_eq!(limits.len(), 1);
    /// # Ok(()) }
    /// ```
    pub async fn changed(&self, after: Revision) -> Result<Revision, Error> {
        Ok(self.position(|position| position.changed > after).await?.changed)
    }

    async fn position(
        &self,
        reached: impl Fn(&LiveProgress) -> bool,
    ) -> Result<LiveProgress, Error> {
        let mut position = self.view.position.subscribe();
        let has_ended = |now: &LiveProgress| now.interrupted.as_ref().is_some_and(is_final);
        let found = position.wait_for(|now| reached(now) || has_ended(now)).await;
        let found = found.map_err(|_| Error::ShutDown)?.clone();
        match &found.interrupted {
            Some(cause) if !reached(&found) => Err(cause.clone()),
            _ => Ok(found),
        }
    }
}

impl<T> LiveState<T> {
    fn read(&self) -> RwLockReadGuard<'_, Map<T>> {
        self.map.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the map, and then publishes that it has `revision`.
    fn change(&self, revision: Revision, change: impl FnOnce(&mut Map<T>)) {
        change(&mut self.map.write().unwrap_or_else(PoisonError::into_inner));
        self.position.send_modify(|position| {
            *position = LiveProgress { revision, changed: revision, interrupted: None };
        });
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
    /// Reads the whole range, and returns the watcher of what follows. `invalid` replaces values that cannot be
    /// decoded.
    async fn read(
        &self,
        invalid: impl Fn(&Bytes, Error) -> Result<Option<Arc<T>>, Error>,
    ) -> Result<(Watcher, Map<T>, Revision), Error> {
        let watch = self.store.range(self.range.clone()).watch().with_initial_state();
        let mut watcher = watch.progress_interval(PROGRESS_INTERVAL).start().await?;
        let mut map = Map::new();
        loop {
            match watcher.next().await.unwrap_or(Err(Error::ShutDown))? {
                WatchEvent::Batch { changes, .. } => {
                    for change in &changes {
                        let WatchChange::Put { key_value, .. } = change else { continue };
                        let key = key_value.key.slice(self.prefix..);
                        let value = match (self.decode)(key_value) {
                            Ok(value) => Some(Arc::new(value)),
                            Err(error) => invalid(&key, error)?,
                        };
                        map.extend(value.map(|value| (key, value)));
                    }
                }
                WatchEvent::Progress(revision) => return Ok((watcher, map, revision)),
                WatchEvent::Resync { .. } => map.clear(),
            }
        }
    }

    /// Applies all changes to `view` until the replica stops.
    async fn follow(self, mut watcher: Watcher, view: Arc<LiveState<T>>) {
        loop {
            let mut cause = self.apply_all(&mut watcher, &view).await;
            let (next, map, revision) = loop {
                if let Some(cause) = cause {
                    let has_ended = is_final(&cause);
                    view.position.send_modify(|now| now.interrupted = Some(cause));
                    if has_ended {
                        return;
                    }
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
                let former = |key: &Bytes, error| {
                    tracing::warn!("{error}; keeping the previous value");
                    Ok(view.read().get(key).cloned())
                };
                match self.read(former).await {
                    Ok(read) => break read,
                    Err(error) => cause = Some(error),
                }
            };
            watcher = next;
            view.change(revision, |current| *current = map);
        }
    }

    /// Applies changes until the watcher is too slow, or ends with an error.
    async fn apply_all(&self, watcher: &mut Watcher, view: &LiveState<T>) -> Option<Error> {
        loop {
            match watcher.next().await {
                Some(Ok(WatchEvent::Batch { revision, changes, .. })) => {
                    let changes: Vec<_> =
                        changes.iter().filter_map(|change| self.decoded(change)).collect();
                    view.change(revision, |map| {
                        for (key, value) in changes {
                            match value {
                                Some(value) => map.insert(key, value),
                                None => map.remove(&key),
                            };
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

    /// Returns the key and its new value; `None` if the value cannot be decoded.
    fn decoded(&self, change: &WatchChange) -> Option<(Bytes, Option<Arc<T>>)> {
        let key = change.key().slice(self.prefix..);
        let WatchChange::Put { key_value, .. } = change else { return Some((key, None)) };
        match (self.decode)(key_value) {
            Ok(value) => Some((key, Some(Arc::new(value)))),
            Err(error) => {
                tracing::warn!("{error}; keeping the previous value");
                None
            }
        }
    }
}
