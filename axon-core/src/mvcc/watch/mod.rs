//! Watches: delivers the changes of each revision to those who watch the keys.
//!
//! A watcher pulls its events and has no queue. A [`Feed`] reads the changes from the store's history
//! ([`View`](super::View)) when its reader polls it. So a slow reader costs nothing. It falls
//! behind until the history is compacted beyond its position, and then gets [`WatchEvent::Resync`].
//!
//! Each replica has one [`Hub`] that wakes the feeds. It reads the changes of each new revision once
//! for all feeds, looks the keys up in an index of the watched ranges ([`index`]), and marks the first
//! revision that a feed has to read. It keeps the decoded changes for a moment ([`recent`]), for the
//! feeds that are polled promptly; the others read them from the state ([`read`]).
//!
//! Apply never waits for this module, and without a watcher nothing here runs.
//!
//! * **Position**: every revision up to the hub's position was matched with every feed, except those
//!   that the feed must read by itself because they are older than its registration (its `ring_from`).
//! * **No lost wake-up**: a feed checks its slot and leaves its waker under the same lock under which
//!   the hub marks slots and takes wakers. The hub reads the state after it has subscribed to the next
//!   batch.
//! * **Order**: a feed's `next` only grows. Events come in the order of revisions, all changes of a
//!   revision together.
//! * **Progress**: `Progress(r)` is sent only when the feed has read everything up to `r`.
//! * **Compaction**: a feed skips swept revisions only if they did not change its range
//!   ([`View::resume_watch`](super::View::resume_watch)). Compacted revisions are read until they are swept: so a
//!   watcher gets current changes even if the store keeps no history and compacts them within the same batch.
//!
//! Everything is bounded: what a feed buffers (the result of one read), the recent changes (in bytes),
//! concurrent reads of the disk, and the number of feeds.

mod feed;
mod hub;
mod index;
mod read;
mod recent;
mod slot;

pub use feed::{Feed, Interest, ProgressRequester, Reservation, WatchBudget};
pub use hub::Hub;
#[cfg(feature = "testing")]
pub use hub::WATCHERS_MAX;

use crate::types::{KeyValue, Revision};
use bytes::Bytes;
use std::sync::Arc;
use std::time::SystemTime;

/// An event of a watch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WatchEvent {
    /// All that one revision changed in the range. For the initial state: a part of the existing keys.
    Batch {
        /// The revision.
        revision: Revision,
        /// The changes, in the order of the operations that made them. Those of one range are in key order.
        changes: Vec<WatchChange>,
        /// The user who made them, if known. `None` for the initial state.
        user: Option<Arc<str>>,
        /// [When](crate::Store::revision_at) they were made. `None` for the initial state.
        time: Option<SystemTime>,
    },
    /// All changes up to and including this revision were delivered: a watch can resume after it.
    Progress(Revision),
    /// The revisions `from` to `to`, both included, were compacted before the reader got their changes. The
    /// next event is about a revision after `to`: read the range at `to`, or later, first.
    Resync {
        /// The first revision that was not delivered.
        from: Revision,
        /// The last revision that was not delivered.
        to: Revision,
    },
}

/// One key's change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WatchChange {
    /// A value was stored.
    Put {
        /// The key after the change.
        key_value: KeyValue,
        /// The key before the change; `None` when it is new, was not requested, or is compacted.
        previous: Option<KeyValue>,
    },
    /// The key was removed.
    Delete {
        /// The key.
        key: Bytes,
        /// The revision that removed it.
        revision: Revision,
        /// The key before the change; `None` when it was not requested, or is compacted.
        previous: Option<KeyValue>,
    },
}

impl WatchEvent {
    fn size(&self) -> usize {
        let Self::Batch { changes, .. } = self else { return 0 };
        changes.iter().map(WatchChange::size).sum()
    }
}

impl WatchChange {
    /// Returns about how much memory it takes, in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        let of = |key_value: &KeyValue| key_value.key.len() + key_value.value.len();
        let own = match self {
            Self::Put { key_value, .. } => of(key_value),
            Self::Delete { key, .. } => key.len(),
        };
        size_of::<Self>() + 64 + own + self.previous().map_or(0, of)
    }

    /// Returns the key that changed.
    #[must_use]
    pub fn key(&self) -> &Bytes {
        match self {
            Self::Put { key_value, .. } => &key_value.key,
            Self::Delete { key, .. } => key,
        }
    }

    /// Returns the key before the change; `None` when it is new, was not requested, or is compacted.
    #[must_use]
    pub fn previous(&self) -> Option<&KeyValue> {
        match self {
            Self::Put { previous, .. } | Self::Delete { previous, .. } => previous.as_ref(),
        }
    }

    /// Returns a copy without the previous version.
    fn without_previous(&self) -> Self {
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
