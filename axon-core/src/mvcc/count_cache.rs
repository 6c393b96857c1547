//! The partial sums that [counts](super::count) leave behind, one for each block of adjacent keys.
//!
//! * A block knows its number of keys over an interval of revisions.
//! * That is a fact about the store's history, so it holds for every view.
//! * Writes do not touch the cache.

use crate::types::Revision;
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};

/// The memory of a cache, which suffices for about 16 million short keys. A full cache is
/// cleared.
const CACHE_BYTES_MAX: usize = 8 << 20;
/// The memory of a block besides its bounds.
const BLOCK_BYTES: usize = 224;
/// The most sums that a block keeps. A list pages at the revision of its first page, while others
/// count at newer revisions.
const SUMS_MAX: usize = 8;

/// The number of keys that a block has had since a revision.
#[derive(Clone, Copy)]
struct Sum {
    since: Revision,
    keys: u64,
}

/// The keys from the block's start up to its end.
pub(super) struct Block {
    /// The first key after the block.
    pub end: Bytes,
    /// Newest first. There is at least one.
    sums: VecDeque<Sum>,
    /// The last revision at which its number of keys is known.
    pub until: Revision,
}

impl Block {
    /// Returns a block that has this number of `keys` at `revision`.
    pub(super) fn new(end: Bytes, keys: u64, revision: Revision) -> Self {
        Self { end, sums: [Sum { since: revision, keys }].into(), until: revision }
    }

    /// Returns its last known number of keys.
    pub(super) fn keys(&self) -> u64 {
        self.sums[0].keys
    }

    /// Returns its number of keys at `revision`, if that is known.
    pub(super) fn keys_at(&self, revision: Revision) -> Option<u64> {
        if revision > self.until {
            return None;
        }
        self.sums.iter().find(|sum| sum.since <= revision).map(|sum| sum.keys)
    }

    /// Records a key that is created or removed, in the order of revisions.
    fn record(&mut self, change: &CountChange) {
        let keys = self.keys().saturating_add_signed(change.difference);

        // One sum for each revision, however many keys of the block it changes.
        if self.sums[0].since == change.revision {
            self.sums.pop_front();
        }

        self.sums.truncate(SUMS_MAX - 1);
        self.sums.push_front(Sum { since: change.revision, keys });
    }

    fn memory(&self, start: &Bytes) -> usize {
        BLOCK_BYTES + start.len() + self.end.len()
    }
}

/// A key that a revision has created or removed.
pub(super) struct CountChange {
    pub revision: Revision,
    pub key: Bytes,
    /// 1 or -1.
    pub difference: i64,
}

/// Two caches, so that a long list at an old revision and the counts at new ones do not replace
/// each other's blocks.
#[derive(Default)]
pub(crate) struct CountCaches {
    pub(super) both: [CountCache; 2],
    /// The position of the one that the last count has used.
    pub(super) last_used: usize,
}

/// The blocks that were counted. They do not overlap.
#[derive(Default)]
pub(super) struct CountCache {
    by_start: BTreeMap<Bytes, Block>,
    bytes: usize,
}

impl CountCache {
    /// Returns the blocks that start at `key` or later, in order.
    pub(super) fn starting_from(
        &self,
        key: &Bytes,
    ) -> impl Iterator<Item = (&Bytes, &Block)> + use<'_> {
        self.by_start.range::<Bytes, _>(key..)
    }

    /// Returns the block that has `key`.
    fn around(&mut self, key: &Bytes) -> Option<&mut Block> {
        let (_, block) = self.by_start.range_mut::<Bytes, _>(..=key).next_back()?;
        (*key < block.end).then_some(block)
    }

    /// Adds a block, and removes those that it overlaps.
    pub(super) fn insert(&mut self, start: Bytes, block: Block) {
        while let Some((other_start, other)) =
            self.by_start.range::<Bytes, _>(..&block.end).next_back()
            && start < other.end
        {
            self.remove(&other_start.clone());
        }

        if self.bytes + block.memory(&start) > CACHE_BYTES_MAX {
            *self = Self::default();
        }
        self.bytes += block.memory(&start);
        self.by_start.insert(start, block);
    }

    pub(super) fn remove(&mut self, start: &Bytes) {
        if let Some(block) = self.by_start.remove(start) {
            self.bytes -= block.memory(start);
        }
    }

    /// Advances each block whose `until` is in `from..to` to `to`. `changes` are those after `from`.
    pub(super) fn extend(&mut self, from: Revision, to: Revision, changes: &[CountChange]) {
        for change in changes {
            let Some(block) = self.around(&change.key) else { continue };

            let has_no_gap = from <= block.until;
            let lacks_change = block.until < change.revision;
            if has_no_gap && lacks_change {
                block.record(change);
            }
        }

        for block in self.by_start.values_mut() {
            if (from..to).contains(&block.until) {
                block.until = to;
            }
        }
    }
}
