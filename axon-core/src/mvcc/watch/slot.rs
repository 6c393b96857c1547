//! A feed's entry in the hub: its position, and its waker.

use crate::types::Revision;
use std::task::Waker;

/// The state that the hub and a feed share.
pub(super) struct Slot {
    /// The feed has delivered everything before it. Only the feed advances it.
    pub(super) next: Revision,
    /// The first and the last revision that the feed has to read. There is none when `last` is below
    /// `next`.
    pub(super) first: Revision,
    last: Revision,
    /// The hub matches the feed from this revision on, so that the ring has its changes.
    pub(super) ring_from: Revision,
    pub(super) waker: Option<Waker>,
}

impl Slot {
    /// Creates the slot of a feed that starts at `next`, reads by itself up to `last`, and is matched
    /// from `ring_from` on.
    pub(super) const fn new(next: Revision, last: Revision, ring_from: Revision) -> Self {
        Self { next, first: next, last, ring_from, waker: None }
    }

    pub(super) fn has_unread(&self) -> bool {
        self.last >= self.next
    }

    /// Records that the feed has to read `first` to `last`; returns its waker, if it waits.
    pub(super) fn mark(&mut self, first: Revision, last: Revision) -> Option<Waker> {
        if last < self.next {
            return None;
        }
        if !self.has_unread() {
            self.first = first.max(self.next);
        }
        self.last = self.last.max(last);
        self.waker.take()
    }

    /// Records that the feed has read everything up to `through`.
    pub(super) fn advance(&mut self, through: Revision) {
        self.next = self.next.max(through.next());
        self.first = self.next;
    }

    pub(super) fn park(&mut self, waker: &Waker) {
        match &mut self.waker {
            Some(known) => known.clone_from(waker),
            none => *none = Some(waker.clone()),
        }
    }
}
