//! The watched changes of the latest revisions, decoded once for all feeds that keep up.
//!
//! This is a ring buffer, bounded in bytes and in revisions. It holds copies, because a row of the
//! state keeps its whole chunk of memory alive. It has every watched change of the matched
//! revisions from `covered_from` on.

use super::{WatchChange, WatchEvent};
use crate::machine::rows::RevisionHeader;
use crate::types::{KeyRange, KeyValue, Revision};
use std::collections::VecDeque;
use std::sync::Arc;

/// Bytes of changes in the ring; feeds read older ones from the state.
pub(super) const RECENT_BYTES_MAX: usize = 8 << 20;
/// Revisions in the ring.
const RECENT_REVISIONS_MAX: usize = 8192;

/// The watched changes of a revision.
pub(super) struct DecodedRevision {
    pub(super) revision: Revision,
    pub(super) changes: Vec<WatchChange>,
    pub(super) header: RevisionHeader,
    /// The memory it takes, roughly.
    pub(super) bytes: usize,
}

impl DecodedRevision {
    /// Returns the changes that a watcher of `range` gets.
    pub(super) fn changes_in(&self, range: &KeyRange) -> impl Iterator<Item = &WatchChange> {
        self.changes.iter().filter(|change| range.contains(change.key()))
    }

    /// Returns the size of [`event`](Self::event), without making it.
    pub(super) fn event_size(&self, range: &KeyRange, with_previous: bool) -> usize {
        let size = |change: &WatchChange| {
            let omitted = change.previous().filter(|_| !with_previous);
            change.size() - omitted.map_or(0, KeyValue::size)
        };
        self.changes_in(range).map(size).sum()
    }

    /// Returns the event for a watcher of `range`; `None` when nothing in it changed.
    pub(super) fn event(&self, range: &KeyRange, with_previous: bool) -> Option<WatchEvent> {
        let inside = self.changes_in(range);
        let changes: Vec<_> = if with_previous {
            inside.cloned().collect()
        } else {
            inside.map(WatchChange::without_previous).collect()
        };
        if changes.is_empty() {
            return None;
        }

        let user = self.header.author.clone();
        let time = Some(self.header.time());
        Some(WatchEvent::Batch { revision: self.revision, changes, user, time })
    }
}

/// The ring buffer, oldest revision first.
#[derive(Default)]
pub(super) struct RecentRevisions {
    revisions: VecDeque<Arc<DecodedRevision>>,
    bytes: usize,
    covered_from: Revision,
}

impl RecentRevisions {
    /// Creates an empty ring that covers the revisions from `covered_from` on.
    pub(super) fn starting_at(covered_from: Revision) -> Self {
        Self { covered_from, ..Self::default() }
    }

    /// Adds the next revision, and drops the oldest ones beyond the limits.
    pub(super) fn push(&mut self, decoded: impl Into<Arc<DecodedRevision>>) {
        let decoded = decoded.into();
        self.bytes += decoded.bytes;
        self.revisions.push_back(decoded);

        while self.bytes > RECENT_BYTES_MAX || self.revisions.len() > RECENT_REVISIONS_MAX {
            let Some(oldest) = self.revisions.pop_front() else { return };
            self.bytes -= oldest.bytes;
            self.covered_from = oldest.revision.next();
        }
    }

    /// Adds the revisions of `following`, which was filled from `from` on.
    pub(super) fn append(&mut self, following: Self, from: Revision) {
        if following.covered_from > from {
            // It has dropped its oldest revisions: there would be a gap between the two.
            *self = following;
            return;
        }

        for decoded in following.revisions {
            self.push(decoded);
        }
    }

    /// Reports whether every watched change from `revision` on is in the ring.
    pub(super) fn covers(&self, revision: Revision) -> bool {
        revision >= self.covered_from
    }

    /// Returns the watched changes from `revision` on.
    pub(super) fn since(&self, revision: Revision) -> impl Iterator<Item = &Arc<DecodedRevision>> {
        let first = self.revisions.partition_point(|decoded| decoded.revision < revision);
        self.revisions.range(first..)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    fn decoded(revision: u64, bytes: usize) -> DecodedRevision {
        let revision = Revision(revision);
        let key = Bytes::from_static(b"k");
        let changes = vec![WatchChange::Delete { key, revision, previous: None }];
        DecodedRevision { revision, changes, header: RevisionHeader::default(), bytes }
    }

    fn held(recent: &RecentRevisions) -> Vec<u64> {
        recent.since(Revision(0)).map(|decoded| decoded.revision.0).collect()
    }

    #[test]
    fn drops_the_oldest_and_reports_what_it_covers() {
        let mut recent = RecentRevisions::starting_at(Revision(5));
        for revision in [6, 8, 9] {
            recent.push(decoded(revision, RECENT_BYTES_MAX / 2));
        }
        assert_eq!(held(&recent), [8, 9]);
        assert!(!recent.covers(Revision(6)) && recent.covers(Revision(7)));
        assert_eq!(recent.since(Revision(9)).count(), 1);

        recent.push(decoded(11, RECENT_BYTES_MAX + 1));
        assert_eq!(held(&recent), [0; 0], "a revision larger than the limit is dropped");
        assert!(!recent.covers(Revision(11)) && recent.covers(Revision(12)));
        for revision in 12..=12 + RECENT_REVISIONS_MAX as u64 {
            recent.push(decoded(revision, 1));
        }
        assert_eq!(held(&recent).len(), RECENT_REVISIONS_MAX);
        assert!(!recent.covers(Revision(12)));
    }

    #[test]
    fn append_leaves_no_gap() {
        let mut recent = RecentRevisions::starting_at(Revision(1));
        recent.push(decoded(2, 1));
        let mut following = RecentRevisions::starting_at(Revision(4));
        following.push(decoded(7, 1));
        recent.append(following, Revision(4));
        assert_eq!(held(&recent), [2, 7]);

        let mut following = RecentRevisions::starting_at(Revision(8));
        following.push(decoded(8, RECENT_BYTES_MAX));
        following.push(decoded(9, 1));
        recent.append(following, Revision(8));
        assert_eq!(held(&recent), [9]);
        assert!(!recent.covers(Revision(8)));
    }
}
