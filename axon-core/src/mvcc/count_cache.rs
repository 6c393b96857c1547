//! The partial sums that [counts](super::count) leave behind, one for each block of adjacent keys.
//!
//! * A block knows its number of keys over an interval of revisions.
//! * That is a fact about the store's history, so it holds for every view.
//! * Writes do not touch the cache.

use crate::types::Revision;
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};

/// The memory of a cache. Beyond about 16 million short keys, its blocks are merged to fit.
const CACHE_BYTES_MAX: usize = 8 << 20;
/// The memory of a block besides its bounds.
const BLOCK_BYTES: usize = 224;
/// The most sums that a block keeps. A list pages at the revision of its first page, while others
/// count at newer revisions.
const SUMS_MAX: usize = 8;
/// The most lists whose next count is remembered.
const LISTS_MAX: usize = 256;

/// The number of keys that a block has had since a revision.
#[derive(Clone, Copy)]
struct Sum {
    since: Revision,
    keys: u64,
}

/// The keys from the block's start up to its end.
pub(super) struct CountBlock {
    /// The first key after the block.
    pub end: Bytes,
    /// Newest first. There is at least one.
    sums: VecDeque<Sum>,
    /// The last revision at which its number of keys is known.
    pub until: Revision,
}

impl CountBlock {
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

    /// Extends it over the adjacent block `next`, which must be known until the same revision.
    fn absorb(&mut self, next: Self) {
        let since = self.sums[0].since.max(next.sums[0].since);
        self.sums = [Sum { since, keys: self.keys() + next.keys() }].into();
        self.end = next.end;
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
    /// The number of keys that remain after the latest pages of lists, newest first.
    remainders: VecDeque<(RangeAt, u64)>,
}

/// A range of keys at a revision.
#[derive(PartialEq, Eq)]
pub(super) struct RangeAt {
    pub at: Revision,
    /// Included.
    pub start: Bytes,
    /// Excluded.
    pub end: Option<Bytes>,
}

impl CountCaches {
    /// Records that `range` is what remains of a list, and has so many `keys`.
    pub(super) fn add_remainder(&mut self, range: RangeAt, keys: u64) {
        self.remainders.truncate(LISTS_MAX - 1);
        self.remainders.push_front((range, keys));
    }

    /// Removes the remainder `range`, and returns its number of keys.
    pub(super) fn take_remainder(&mut self, range: &RangeAt) -> Option<u64> {
        let position = self.remainders.iter().position(|(known, _)| known == range)?;
        self.remainders.remove(position).map(|(_, keys)| keys)
    }
}

/// The blocks that were counted. They do not overlap.
#[derive(Default)]
pub(super) struct CountCache {
    by_start: BTreeMap<Bytes, CountBlock>,
    bytes: usize,
}

impl CountCache {
    /// Returns the blocks that start at `key` or later, in order.
    pub(super) fn starting_from(
        &self,
        key: &Bytes,
    ) -> impl Iterator<Item = (&Bytes, &CountBlock)> + use<'_> {
        self.by_start.range::<Bytes, _>(key..)
    }

    /// Returns the block that has `key`.
    fn around(&mut self, key: &Bytes) -> Option<&mut CountBlock> {
        let (_, block) = self.by_start.range_mut::<Bytes, _>(..=key).next_back()?;
        (*key < block.end).then_some(block)
    }

    /// Adds a block, and removes those that it overlaps.
    pub(super) fn insert(&mut self, start: Bytes, block: CountBlock) {
        while let Some((other_start, other)) =
            self.by_start.range::<Bytes, _>(..&block.end).next_back()
            && start < other.end
        {
            self.remove(&other_start.clone());
        }

        self.bytes += block.memory(&start);
        self.by_start.insert(start, block);

        if self.bytes > CACHE_BYTES_MAX {
            self.merge_blocks();
        }
    }

    /// Makes room by merging adjacent blocks, up to three times their mean size so that none grows
    /// far beyond the others. Clears the cache if that frees too little.
    fn merge_blocks(&mut self) {
        let keys: u64 = self.by_start.values().map(CountBlock::keys).sum();
        let keys_max = 3 * keys / self.by_start.len() as u64;

        let mut merged: Vec<(Bytes, CountBlock)> = Vec::new();
        for (start, block) in std::mem::take(self).by_start {
            if let Some((_, previous)) = merged.last_mut()
                && (&previous.end, previous.until) == (&start, block.until)
                && previous.keys() + block.keys() <= keys_max
            {
                previous.absorb(block);
            } else {
                merged.push((start, block));
            }
        }

        let bytes = merged.iter().map(|(start, block)| block.memory(start)).sum();
        if bytes <= CACHE_BYTES_MAX / 8 * 7 {
            *self = Self { by_start: merged.into_iter().collect(), bytes };
        }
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::rows::number_key;

    #[test]
    fn a_full_cache_still_covers_all_keys() {
        const BLOCKS: u64 = 100_000;
        let at = Revision(7);
        let mut cache = CountCache::default();
        for number in 0..BLOCKS {
            cache.insert(number_key(number), CountBlock::new(number_key(number + 1), 1, at));
        }

        let mut keys = 0;
        for (start, block) in &cache.by_start {
            assert_eq!(*start, number_key(keys));
            assert!(block.keys() < 10);
            keys += block.keys_at(at).unwrap_or_default();
            assert_eq!(block.end, number_key(keys));
        }
        assert_eq!(keys, BLOCKS);
        assert!(cache.bytes <= CACHE_BYTES_MAX);
    }
}
