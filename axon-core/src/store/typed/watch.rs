//! Watches of typed keys.

use super::{Codec, Json, Typed};
use crate::error::Error;
use crate::key::Key;
use crate::store::Watch;
use crate::types::{KeyRange, KeyValue, Revision};
use crate::watch::{WatchChange, WatchEvent};
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt};
use std::fmt;
use std::time::Duration;

/// An event of a [`TypedWatch`]. A change whose key or value is invalid is an [`Error::Value`].
pub type TypedEvent<T, K = String> = WatchEvent<Result<WatchChange<T, K>, Error>>;

/// A builder of watches of typed keys. Created by [`TypedQuery::watch`](super::TypedQuery::watch).
///
/// The watch has the guarantees of a [`Watcher`](crate::Watcher). Each change has its previous
/// version, unless that is compacted or invalid. The keys of locks and elections are left out.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
/// # let dir = tempfile::tempdir().expect("a directory");
/// # let store = axon_core::Cluster::open(dir.path()).await?.store();
/// use axon_core::{WatchChange, WatchEvent};
/// use futures_util::StreamExt;
///
/// let charges = store.typed::<u32>("charges/").keys::<(String, u64)>();
/// let mut events = charges.prefix("ann").watch().start().await?;
/// charges.put(("ann", 7), &250).await?;
///
/// let Some(Ok(WatchEvent::Batch { changes, .. })) = events.next().await else { panic!() };
/// let Ok(WatchChange::Put { key_value, .. }) = &changes[0] else { panic!("it was a put") };
/// assert_eq!((key_value.key.1, key_value.value), (7, 250));
/// # Ok(()) }
/// ```
#[must_use = "a watch does nothing until it is started"]
pub struct TypedWatch<T, K = String, C = Json> {
    typed: Typed<T, K, C>,
    watch: Watch,
}

impl<T, K, C> fmt::Debug for TypedWatch<T, K, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("TypedWatch").field(&self.watch).finish()
    }
}

impl<T: 'static, K: Key, C: Codec<T>> TypedWatch<T, K, C> {
    pub(super) fn new(typed: Typed<T, K, C>, range: KeyRange) -> Self {
        // Only its previous version tells whether a deleted key belonged to a lock.
        let watch = typed.store.range(range).watch().with_previous();
        Self { typed, watch }
    }

    /// Starts with the changes of `revision`. See [`Watch::from`].
    pub fn from(self, revision: impl Into<Revision>) -> Self {
        Self { watch: self.watch.from(revision), ..self }
    }

    /// Starts with the existing entries. See [`Watch::with_initial_state`].
    pub fn with_initial_state(self) -> Self {
        Self { watch: self.watch.with_initial_state(), ..self }
    }

    /// Sets how often it reports progress. See [`Watch::progress_interval`].
    pub fn progress_interval(self, interval: Duration) -> Self {
        Self { watch: self.watch.progress_interval(interval), ..self }
    }

    /// Starts the watch.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// As [`Watch::start`].
    pub async fn start(self) -> Result<BoxStream<'static, Result<TypedEvent<T, K>, Error>>, Error>
    where
        T: Send,
    {
        let Self { typed, watch } = self;
        let events = watch.start().await?.try_filter_map(move |event| {
            let decoded = without_lock_keys(event).map(|event| typed.event_of(event));
            std::future::ready(Ok(decoded))
        });
        Ok(events.boxed())
    }
}

/// Removes the changes of locks and elections; `None` if a batch has no others.
fn without_lock_keys(mut event: WatchEvent) -> Option<WatchEvent> {
    let WatchEvent::Batch { changes, .. } = &mut event else { return Some(event) };

    changes.retain(|change| match change {
        WatchChange::Put { key_value, .. } => !key_value.is_lock_key(),
        WatchChange::Delete { previous, .. } => {
            !previous.as_ref().is_some_and(KeyValue::is_lock_key)
        }
    });
    if changes.is_empty() { None } else { Some(event) }
}

impl<T: 'static, K: Key, C: Codec<T>> Typed<T, K, C> {
    fn event_of(&self, event: WatchEvent) -> TypedEvent<T, K> {
        match event {
            WatchEvent::Batch { revision, changes, user, time } => {
                let changes = changes.iter().map(|change| self.change_of(change)).collect();
                WatchEvent::Batch { revision, changes, user, time }
            }
            WatchEvent::Progress { revision, .. } => WatchEvent::progress(revision),
            WatchEvent::Resync { from, to } => WatchEvent::Resync { from, to },
        }
    }

    fn change_of(&self, change: &WatchChange) -> Result<WatchChange<T, K>, Error> {
        let previous = change.previous().and_then(|previous| self.entry_of(previous).ok());
        Ok(match change {
            WatchChange::Put { key_value, .. } => {
                WatchChange::Put { key_value: self.entry_of(key_value)?, previous }
            }
            WatchChange::Delete { key, revision, .. } => {
                WatchChange::Delete { key: self.key_of(key)?, revision: *revision, previous }
            }
        })
    }
}
