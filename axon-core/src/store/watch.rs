//! The builder of watches, and the stream of their events.

use super::{Selection, Store};
use crate::error::{ConfigError, Error};
use crate::runtime::TaskRuntime;
use crate::types::Revision;
use crate::watch::{Interest, ProgressPrompt, ProgressRequester, WatchBudget, WatchEvent};
use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

/// The default longest time without an event.
pub const PROGRESS_INTERVAL_DEFAULT: Duration = Duration::from_secs(10);

/// A builder of watches. Created by [`Store::watch`] and [`Query::watch`](super::Query::watch).
#[derive(Debug, Clone)]
#[must_use = "a watch does nothing until it is started"]
pub struct Watch {
    store: Store,
    /// That of the range: see [`Selection`].
    namespace: Option<Bytes>,
    interest: Interest,
    from: Option<Revision>,
    initial_state: bool,
    /// The revision and the last key of an initial state that was interrupted.
    interrupted_state: Option<(Revision, Bytes)>,
}

/// The events of a watch: every change of the range once and in order, all changes of a revision
/// together.
///
/// A watcher is a position in the store's history, not a queue: it buffers almost nothing. So a
/// slow reader costs nothing. It gets [`WatchEvent::Resync`] if changes are compacted before it has
/// read them, or are too large. Drop the watcher to end the watch. `next` is cancel safe: no event
/// is lost.
///
/// A watcher does not keep the replica running, and ends with an error when the replica stops.
///
/// It also ends, with a [retryable](Error::is_retryable) error, when the replica has been without a
/// leader for three election timeouts (3 s by default), or takes no writes because of its disk.
/// Resume [`from`](Watch::from) the revision after that of the last event, on this replica or
/// another one. There is always such an event: if nothing has changed, a `Progress` precedes the
/// error. An ordinary election ends no watch.
///
/// A client's watch resumes on another node by itself. It ends with a retryable error if no node
/// has served it for the store's timeout, or if it is interrupted during the initial state.
#[must_use = "dropping the watcher ends the watch"]
pub struct Watcher {
    pub(crate) events: BoxStream<'static, Result<WatchEvent, Error>>,
    /// The revision after which the watch has started, if the caller has not chosen it, and has got
    /// no event yet.
    pub(crate) start_revision: Option<Revision>,
    /// The error that follows the `Progress` of `start_revision`.
    pub(crate) error: Option<Error>,
    pub(crate) progress: ProgressRequester,
    pub(crate) prompt: ProgressPrompt,
    /// Declared last, so that it outlives the timers and reads of `events`.
    pub(crate) runtime: TaskRuntime,
}

/// Where a watch starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum WatchStart {
    NextChange,
    From(Revision),
    InitialState,
    /// The keys of the state at `revision` that follow `after`.
    RestOfState {
        revision: Revision,
        after: Bytes,
    },
}

opaque_debug!(Watcher);

impl Watcher {
    pub(crate) fn new(
        events: BoxStream<'static, Result<WatchEvent, Error>>,
        start_revision: Option<Revision>,
        progress: ProgressRequester,
        prompt: ProgressPrompt,
        runtime: TaskRuntime,
    ) -> Self {
        Self { events, start_revision, error: None, progress, prompt, runtime }
    }
}

#[cfg(feature = "serve")]
#[cfg_attr(not(any(clippy, doc)), deprecated = "unstable: only for Axon's programs")]
impl Watcher {
    /// Returns the revision after which a watch of the next changes has started. The caller must
    /// then report that position itself. `None` for other watches, and after the first event.
    pub fn take_start_revision(&mut self) -> Option<Revision> {
        self.start_revision.take()
    }

    /// Returns a handle that asks for [`WatchEvent::Progress`] before the interval is over. A
    /// client gets that event within 2 s.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// use axon_core::WatchEvent;
    /// use futures_util::StreamExt;
    ///
    /// let mut changes = store.watch("color").start().await?;
    /// changes.progress_requester().request();
    /// assert!(matches!(changes.next().await, Some(Ok(WatchEvent::Progress { .. }))));
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn progress_requester(&self) -> ProgressRequester {
        self.progress.clone()
    }

    /// Returns a handle that asks this watcher for the progress of a certain revision.
    #[must_use]
    pub fn progress_prompt(&self) -> ProgressPrompt {
        self.prompt.clone()
    }
}

impl Stream for Watcher {
    type Item = Result<WatchEvent, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Self { events, start_revision, error, runtime, .. } = &mut *self;
        if let Some(error) = error.take() {
            return Poll::Ready(Some(Err(error)));
        }

        let event = ready!(runtime.poll(|| events.poll_next_unpin(context)));
        Poll::Ready(match (event, start_revision.take()) {
            (Some(Err(cause)), Some(revision)) if cause.is_retryable() => {
                *error = Some(cause);
                Some(Ok(WatchEvent::progress(revision)))
            }
            (event, _) => event,
        })
    }
}

impl Watch {
    pub(super) fn new(store: Store, selection: Selection) -> Self {
        let Selection { range, namespace } = selection;
        let progress_interval = PROGRESS_INTERVAL_DEFAULT;
        let interest = Interest { range, with_previous: false, progress_interval, budget: None };
        Self {
            store,
            namespace,
            interest,
            from: None,
            initial_state: false,
            interrupted_state: None,
        }
    }

    /// Starts with the changes of `revision`. By default a watch starts with the next change.
    ///
    /// To resume after an event of revision N, start with N + 1. This works even if that revision
    /// was compacted by age or size, as long as the range is known not to have changed in the
    /// compacted part.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// use axon_core::WatchEvent;
    /// use futures_util::StreamExt;
    ///
    /// let first = store.put("color", "red").await?.revision;
    /// let second = store.put("color", "blue").await?.revision;
    /// // Like a client that got the first change, and then lost its connection.
    /// let mut changes = store.watch("color").from(first.next()).start().await?;
    /// match changes.next().await.expect("it does not end by itself")? {
    ///     WatchEvent::Batch { revision, .. } => assert_eq!(revision, second),
    ///     other => panic!("{other:?}"),
    /// }
    /// # Ok(()) }
    /// ```
    pub fn from(mut self, revision: impl Into<Revision>) -> Self {
        self.from = Some(revision.into());
        self
    }

    /// Starts with the existing key-values: batches of puts, all with the current revision, then
    /// [`Progress`](WatchEvent::Progress) of that revision, then the changes. Cannot be combined
    /// with [`from`](Self::from).
    ///
    /// Until that `Progress` the watcher holds a [`Snapshot`](super::Snapshot), so read that far
    /// without delay.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// use axon_core::{WatchChange, WatchEvent};
    /// use futures_util::StreamExt;
    /// use std::collections::BTreeMap;
    ///
    /// store.put("config/color", "red").await?;
    /// let mut changes = store.prefix("config/").watch().with_initial_state().start().await?;
    /// let mut settings = BTreeMap::new();
    /// while let Some(event) = changes.next().await {
    ///     match event? {
    ///         WatchEvent::Batch { changes, .. } => {
    ///             for change in changes {
    ///                 match change {
    ///                     WatchChange::Put { key_value, .. } => {
    ///                         settings.insert(key_value.key, key_value.value)
    ///                     }
    ///                     WatchChange::Delete { key, .. } => settings.remove(&key),
    ///                 };
    ///             }
    ///         }
    ///         // All existing keys are read; the changes follow.
    ///         WatchEvent::Progress { .. } => break,
    ///         // Too slow: start again with the existing key-values.
    ///         WatchEvent::Resync { .. } => panic!("nothing is that slow here"),
    ///     }
    /// }
    /// assert_eq!(settings.len(), 1);
    /// # Ok(()) }
    /// ```
    pub fn with_initial_state(mut self) -> Self {
        self.initial_state = true;
        self
    }

    /// Continues an initial state that was interrupted: starts with the key-values at `revision`
    /// that follow the key `after`. Takes precedence over the other starts. Only a replica can.
    #[cfg(feature = "serve")]
    #[cfg_attr(not(any(clippy, doc)), deprecated = "unstable: only for Axon's programs")]
    pub fn with_rest_of_state(mut self, revision: Revision, after: Bytes) -> Self {
        self.interrupted_state = Some((revision, after));
        self
    }

    /// Adds the previous version to each change, unless it is compacted.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// use axon_core::WatchEvent;
    /// use futures_util::StreamExt;
    ///
    /// store.put("color", "red").await?;
    /// let mut changes = store.watch("color").with_previous().start().await?;
    /// store.put("color", "blue").await?;
    /// match changes.next().await.expect("it does not end by itself")? {
    ///     WatchEvent::Batch { changes, .. } => {
    ///         assert_eq!(changes[0].previous().expect("it was red").value.as_ref(), b"red");
    ///     }
    ///     other => panic!("{other:?}"),
    /// }
    /// # Ok(()) }
    /// ```
    pub fn with_previous(mut self) -> Self {
        self.interest.with_previous = true;
        self
    }

    /// Sets how often the watch sends [`Progress`](WatchEvent::Progress) while nothing changes:
    /// at least a millisecond (for a client, 100 ms), default [`PROGRESS_INTERVAL_DEFAULT`].
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// use axon_core::WatchEvent;
    /// use futures_util::StreamExt;
    ///
    /// let written = store.put("weather", "fine").await?;
    /// let often = std::time::Duration::from_millis(10);
    /// let mut changes = store.watch("color").progress_interval(often).start().await?;
    /// let quiet = changes.next().await.expect("it does not end by itself")?;
    /// assert_eq!(quiet, WatchEvent::progress(written.revision));
    /// # Ok(()) }
    /// ```
    pub fn progress_interval(mut self, interval: Duration) -> Self {
        self.interest.progress_interval = interval;
        self
    }

    /// Waits for `budget` before each read of the history, and before each large event.
    ///
    /// A watcher that is not polled keeps what it has read last. With a budget, a service that has
    /// watchers for many clients can bound the sum of that.
    #[cfg(feature = "serve")]
    #[cfg_attr(not(any(clippy, doc)), deprecated = "unstable: only for Axon's programs")]
    pub fn budget(mut self, budget: Arc<dyn WatchBudget>) -> Self {
        self.interest.budget = Some(budget);
        self
    }

    /// Starts the watch. Waits until this replica has applied the start revision.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// [`Error::Compacted`], [`Error::FutureRevision`]; [`Error::Overloaded`] with too many
    /// watchers; [`Error::Config`] for [`from`](Self::from) together with
    /// [`with_initial_state`](Self::with_initial_state).
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// use axon_core::Error;
    ///
    /// let far = store.watch("color").from(1_000).start().await;
    /// assert!(matches!(far, Err(Error::FutureRevision { .. })));
    /// # Ok(()) }
    /// ```
    pub async fn start(self) -> Result<Watcher, Error> {
        let Self { store, namespace, interest, from, initial_state, interrupted_state } = self;
        store.check_namespace(namespace.as_ref())?;

        // The watch of a single key checks it, as a get does.
        if let Some(key) = interest.range.as_key() {
            store.check_key(key)?;
        }

        let start = match (interrupted_state, from, initial_state) {
            (Some((revision, after)), ..) => WatchStart::RestOfState { revision, after },
            (None, None, false) => WatchStart::NextChange,
            (None, Some(from), false) => WatchStart::From(from),
            (None, None, true) => WatchStart::InitialState,
            (None, Some(_), true) => {
                let reason = "cannot be combined with the initial state";
                return Err(ConfigError::new("from", reason).into());
            }
        };

        let starting = store.backend.clone().watch(store.read_options(None), interest, start);
        store.runtime().run(starting).await
    }
}
