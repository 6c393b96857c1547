//! Views for readers who take their time, such as the clients of a server.
//!
//! A view keeps its memtables in memory, even after they are checkpointed. Slow readers that began
//! at different times would keep a memtable each. So they hold their views through a slot, a
//! [`HeldView`]. When the obsolete memtables reach a limit, the oldest slots are refreshed to the
//! newest view. Their readers continue in its history, unless their revision is compacted.
//!
//! A view also keeps the pages and files of its checkpoint. So all slots get the newest view while
//! disk space is short.

use super::view::{StateVersion, View};
use crate::error::Error;
use crate::runtime::{read_lock, write_lock};
use crate::types::Revision;
use std::collections::HashSet;
use std::sync::{Arc, RwLock, Weak};

/// A view that may be replaced by a newer one at any time. Cheap to clone.
#[derive(Clone)]
pub struct HeldView(Arc<RwLock<View>>);

impl HeldView {
    /// Returns the view that it has now.
    pub(crate) fn get(&self) -> View {
        read_lock(&self.0).clone()
    }

    /// Like [`get`](Self::get), if that view can be read at revision `at`.
    pub(crate) fn readable_at(&self, at: Revision) -> Result<View, Error> {
        let view = self.get();
        let newest = view.revision();
        let oldest = view.compacted_revision();

        if at > newest {
            return Err(Error::future_revision(at, newest));
        }
        if at < oldest {
            return Err(Error::compacted(at, oldest));
        }
        Ok(view)
    }

    pub(super) fn state_version(&self) -> Arc<StateVersion> {
        read_lock(&self.0).state_version.clone()
    }
}

impl From<View> for HeldView {
    /// The slot keeps `view` for good, unless it is [tracked](HeldViews::track).
    fn from(view: View) -> Self {
        Self(Arc::new(RwLock::new(view)))
    }
}

/// The views that readers hold, and that are no longer the newest. Oldest first.
#[derive(Default)]
pub(super) struct HeldViews(Vec<Weak<RwLock<View>>>);

impl HeldViews {
    /// Tracks a view that is no longer handed out, if a reader holds it.
    pub(super) fn track(&mut self, held: &HeldView) {
        // One reference is the caller's. Any other belongs to a reader.
        if Arc::strong_count(&held.0) > 1 {
            self.0.push(Arc::downgrade(&held.0));
        }
    }

    /// Returns the views that must be refreshed, and forgets those that nobody holds any more.
    ///
    /// Going from newer to older views, it adds up the memtables that only they keep alive. The
    /// view at which the sum reaches `bytes_max` is over the limit, and so are all older ones.
    pub(super) fn over_limit(&mut self, newest: &StateVersion, bytes_max: usize) -> Vec<HeldView> {
        self.0.retain(|slot| slot.strong_count() > 0);

        let mut counted: HashSet<_> = newest.memtables().map(Arc::as_ptr).collect();
        let mut bytes = 0;
        let mut over_limit = Vec::new();

        for held in self.0.iter().rev().filter_map(Weak::upgrade).map(HeldView) {
            let state_version = held.state_version();
            for memtable in state_version.memtables() {
                let is_new = counted.insert(Arc::as_ptr(memtable));
                if is_new {
                    bytes += memtable.bytes();
                }
            }

            if bytes >= bytes_max {
                over_limit.push(held);
            }
        }
        over_limit
    }
}

/// Gives the readers of `held` the `newest` view.
pub(super) fn refresh(held: &HeldView, newest: &View) {
    let obsolete = std::mem::replace(&mut *write_lock(&held.0), newest.clone());

    // Not under the lock: freeing a memtable takes a while.
    drop(obsolete);
}
