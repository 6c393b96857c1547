//! Watches as data: what a watcher subscribes to, and its events.

use crate::types::{KeyRange, KeyValue, Revision};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::task::AtomicWaker;
use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Context;
use std::time::{Duration, SystemTime};

/// An event of a watch.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::exhaustive_enums, reason = "a wildcard arm would hide missed changes")]
pub enum WatchEvent<C = WatchChange> {
    /// Everything that one revision changed in the range. For the initial state, a part of the
    /// existing keys.
    #[non_exhaustive]
    Batch {
        /// The revision.
        revision: Revision,
        /// The changes, in the order of the operations that made them. The changes of one range
        /// delete are in key order.
        changes: Vec<C>,
        /// The user who made them, if known. `None` for the initial state.
        user: Option<Arc<str>>,
        /// [When](crate::Store::revision_at) they were made. `None` for the initial state.
        time: Option<SystemTime>,
    },
    /// All changes up to and including this revision were delivered: a watch can resume after it.
    #[non_exhaustive]
    Progress {
        /// The revision.
        revision: Revision,
    },
    /// The revisions `from` to `to`, both included, were compacted before the reader got their
    /// changes. The next event is about a revision after `to`, so first read the range at `to` or
    /// later.
    ///
    /// This also replaces the changes of one revision whose keys and values exceed 64 MiB, as the
    /// previous values of a large range delete may.
    #[non_exhaustive]
    Resync {
        /// The first revision that was not delivered.
        from: Revision,
        /// The last revision that was not delivered.
        to: Revision,
    },
}

/// One key's change.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::exhaustive_enums, reason = "a key is either stored or removed")]
pub enum WatchChange<V = Bytes, K = Bytes> {
    /// A value was stored.
    #[non_exhaustive]
    Put {
        /// The key after the change.
        key_value: KeyValue<V, K>,
        /// The key before the change; `None` when it is new, was not requested, or is compacted.
        previous: Option<KeyValue<V, K>>,
    },
    /// The key was removed.
    #[non_exhaustive]
    Delete {
        /// The key.
        key: K,
        /// The revision that removed it.
        revision: Revision,
        /// The key before the change; `None` when it was not requested, or is compacted.
        previous: Option<KeyValue<V, K>>,
    },
}

impl<C> WatchEvent<C> {
    /// Creates [`Self::Batch`], without a user and a time.
    #[must_use]
    pub fn batch(revision: Revision, changes: Vec<C>) -> Self {
        Self::Batch { revision, changes, user: None, time: None }
    }

    /// Creates [`Self::Progress`].
    #[must_use]
    pub fn progress(revision: Revision) -> Self {
        Self::Progress { revision }
    }

    /// Creates [`Self::Resync`].
    #[must_use]
    pub fn resync(from: Revision, to: Revision) -> Self {
        Self::Resync { from, to }
    }
}

impl WatchEvent {
    /// Returns about how much memory the event's changes take, in bytes.
    pub(crate) fn size(&self) -> usize {
        let Self::Batch { changes, .. } = self else { return 0 };
        changes.iter().map(WatchChange::size).sum()
    }
}

impl<V, K> WatchChange<V, K> {
    /// Creates [`Self::Put`].
    pub fn put(key_value: KeyValue<V, K>, previous: Option<KeyValue<V, K>>) -> Self {
        Self::Put { key_value, previous }
    }

    /// Creates [`Self::Delete`].
    pub fn delete(key: K, revision: Revision, previous: Option<KeyValue<V, K>>) -> Self {
        Self::Delete { key, revision, previous }
    }

    /// Returns the key that changed.
    #[must_use]
    pub fn key(&self) -> &K {
        match self {
            Self::Put { key_value, .. } => &key_value.key,
            Self::Delete { key, .. } => key,
        }
    }

    /// Returns the key before the change; `None` if the key is new, or if that version was not
    /// requested or is compacted.
    #[must_use]
    pub fn previous(&self) -> Option<&KeyValue<V, K>> {
        match self {
            Self::Put { previous, .. } | Self::Delete { previous, .. } => previous.as_ref(),
        }
    }
}

impl WatchChange {
    /// Reports whether this stores a [lock key](KeyValue::is_lock_key).
    pub(crate) fn stores_lock_key(&self) -> bool {
        matches!(self, Self::Put { key_value, .. } if key_value.is_lock_key())
    }

    /// Returns about how much memory the change takes, in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        // A rough estimate of the memory besides the struct, the keys and the values.
        const OVERHEAD_BYTES: usize = 64;

        let current = match self {
            Self::Put { key_value, .. } => key_value.size(),
            Self::Delete { key, .. } => key.len(),
        };
        let previous = self.previous().map_or(0, KeyValue::size);
        size_of::<Self>() + OVERHEAD_BYTES + current + previous
    }

    /// Returns a copy without the previous version.
    pub(crate) fn without_previous(&self) -> Self {
        match self {
            Self::Put { key_value, .. } => {
                Self::Put { key_value: key_value.clone(), previous: None }
            }
            Self::Delete { key, revision, .. } => {
                Self::Delete { key: key.clone(), revision: *revision, previous: None }
            }
        }
    }
}

/// Limits the memory of watchers that nobody polls: see
/// [`Watch::budget`](crate::store::Watch::budget).
pub trait WatchBudget: Debug + Send + Sync {
    /// Waits until the budget has `bytes` for a watcher's next read. That is a few MiB, or one
    /// revision if that is larger.
    ///
    /// The watcher calls the returned function with the number of bytes that it has actually read,
    /// which is at most `bytes`. It drops the function when it is polled again after delivering
    /// them.
    fn reserve(&self, bytes: usize) -> BoxFuture<'static, Reservation>;
}

/// A part of a [`WatchBudget`].
pub type Reservation = Box<dyn FnMut(usize) + Send>;

/// What a watcher subscribes to.
#[derive(Debug, Clone)]
pub struct Interest {
    /// The keys.
    pub range: KeyRange,
    /// Whether changes carry the previous version as well.
    pub with_previous: bool,
    /// The longest time without an event: after that comes a [`WatchEvent::Progress`].
    pub progress_interval: Duration,
    /// The budget that reads of the history wait for.
    pub budget: Option<Arc<dyn WatchBudget>>,
}

/// Asks a watcher for [`WatchEvent::Progress`] of a certain revision, even if it is served by
/// another process. Cheap to clone.
#[derive(Clone)]
pub struct ProgressPrompt(Arc<dyn Fn(Revision) -> BoxFuture<'static, ()> + Send + Sync>);

opaque_debug!(ProgressPrompt);

impl ProgressPrompt {
    pub(crate) fn new<F>(prompt: impl Fn(Revision) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        Self(Arc::new(move |revision| Box::pin(prompt(revision))))
    }

    /// Lets the watcher send progress once its replica has applied `revision`. Gives up if that
    /// takes more than a moment. Must be polled in a runtime.
    pub async fn at(&self, revision: Revision) {
        self.0(revision).await;
    }
}

/// Asks a watcher for [`WatchEvent::Progress`]. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct ProgressRequester(Arc<ProgressRequest>);

#[derive(Debug, Default)]
struct ProgressRequest {
    pending: AtomicBool,
    waker: AtomicWaker,
}

impl ProgressRequester {
    /// Lets the watcher send [`WatchEvent::Progress`] once it has delivered all changes so far.
    /// Several requests may get one event.
    pub fn request(&self) {
        self.0.pending.store(true, Ordering::SeqCst);
        self.0.waker.wake();
    }

    /// Reports whether there is a request. If not, the next one wakes the task.
    pub(crate) fn poll(&self, context: &mut Context<'_>) -> bool {
        // Register first, so that a request between the two lines is not missed.
        self.0.waker.register(context.waker());
        self.0.pending.load(Ordering::SeqCst)
    }

    /// Takes the request, if there is one.
    pub(crate) fn take(&self) -> bool {
        self.0.pending.swap(false, Ordering::SeqCst)
    }
}
