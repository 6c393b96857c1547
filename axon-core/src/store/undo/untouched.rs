//! Follows the keys of a large undo while it is applied.
//!
//! Only its history tells whether an absent key was stored and deleted again, and reading that
//! costs much more than restoring the key. One watch tells it for all keys, up to the revision of
//! the last batch. The next batch reads that revision, and its commit checks what came after.

use crate::store::{Store, Watcher};
use crate::types::{KeyRange, Revision};
use crate::watch::WatchEvent;
use bytes::Bytes;
use futures_util::StreamExt;
use std::collections::BTreeSet;
use std::ops::Bound;

/// The keys of a plan that nobody has changed between the plan and its last batch.
#[derive(Default)]
pub(super) struct Untouched {
    pub(super) keys: BTreeSet<Bytes>,
    /// Has the changes since the plan. `None` after an error.
    watcher: Option<Watcher>,
    /// The revision of the last batch, if the watcher has reached it.
    pub(super) upto: Option<Revision>,
}

impl Untouched {
    /// Starts to watch the `keys` of a plan that was made at the revision `planned`.
    pub(super) async fn watch(store: &Store, keys: BTreeSet<Bytes>, planned: Revision) -> Self {
        let (Some(first), Some(last)) = (keys.first().cloned(), keys.last().cloned()) else {
            return Self::default();
        };

        let range = KeyRange { start: Bound::Included(first), end: Bound::Included(last) };
        let watcher = store.range(range).watch().from(planned.next()).start().await.ok();
        Self { keys, watcher, upto: None }
    }

    /// Reads the changes up to the revision that a batch has `made`, if it has made one. The
    /// changes of that batch show when the watch has come that far.
    pub(super) async fn catch_up(&mut self, store: &Store, made: Option<Revision>) {
        self.upto = None;
        let (Some(made), Some(mut watcher)) = (made, self.watcher.take()) else { return };

        let reading = async {
            loop {
                match watcher.next().await {
                    Some(Ok(WatchEvent::Batch { revision, changes, .. })) => {
                        for change in changes {
                            self.keys.remove(change.key());
                        }
                        if revision >= made {
                            return true;
                        }
                    }
                    Some(Ok(WatchEvent::Progress { .. })) => {}
                    _ => return false,
                }
            }
        };
        let reading = async { tokio::time::timeout(store.timeout, reading).await };

        if store.runtime().run(reading).await == Ok(true) {
            self.upto = Some(made);
            self.watcher = Some(watcher);
        }
    }
}
