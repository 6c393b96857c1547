//! A feed's entry in the hub: its position, and its waker.
//!
//! When a revision changes a watched key, the hub marks the revision as unread in the feed's slot.

use crate::types::Revision;
use std::task::Waker;

/// The state that the hub and a feed share.
pub(super) struct Slot {
    /// The feed has delivered everything before this revision. Only the feed advances it.
    pub(super) next: Revision,
    /// The first revision that the feed has to read, if it [has any](Self::has_unread).
    pub(super) first_unread: Revision,
    /// The last revision that the feed has to read. There is none if this is below `next`.
    last_unread: Revision,
    /// The hub matches the feed from this revision on, so the recent changes include those of its
    /// range.
    pub(super) matched_from: Revision,
    pub(super) waker: Option<Waker>,
}

impl Slot {
    /// Creates the slot of a feed that starts at `next`. The hub has matched the revisions up to
    /// `missed_upto` without this feed, so the feed reads those by itself.
    pub(super) fn new(next: Revision, missed_upto: Revision) -> Self {
        Self {
            next,
            first_unread: next,
            last_unread: missed_upto,
            matched_from: missed_upto.next(),
            waker: None,
        }
    }

    pub(super) fn has_unread(&self) -> bool {
        self.last_unread >= self.next
    }

    /// Records that the feed has to read `first` to `last`; returns its waker, if it waits.
    pub(super) fn mark_unread(&mut self, first: Revision, last: Revision) -> Option<Waker> {
        if last < self.next {
            return None;
        }

        if !self.has_unread() {
            self.first_unread = first.max(self.next);
        }
        self.last_unread = self.last_unread.max(last);
        self.waker.take()
    }

    /// Records that the feed has read everything up to `through`.
    pub(super) fn advance(&mut self, through: Revision) {
        self.next = self.next.max(through.next());
        self.first_unread = self.next;
    }

    /// Stores the waker of a feed that waits.
    pub(super) fn park(&mut self, waker: &Waker) {
        match &mut self.waker {
            Some(known) => known.clone_from(waker),
            none => *none = Some(waker.clone()),
        }
    }
}
