//! Counts the keys of a range, without reading most of them again.
//!
//! etcd's API returns the number of keys with every page of a list, and the engine has no order statistics. So a count
//! leaves its partial sums in a cache, one for each block of adjacent keys. A later count adds up the blocks in its
//! range, and reads only the rows between them.
//!
//! * A block has the same number of keys over an interval of revisions. A count at a later revision extends that from
//!   the changes in between, unless reading the rows again is less work.
//! * A block states a fact about the store's history, so it holds for every view.
//! * Writes do not touch the cache.

use super::gaps::successor;
use super::view::View;
use crate::error::Error;
use crate::machine::rows::Kind;
use crate::runtime::lock;
use crate::sizes::Sizes;
use crate::storage::{Result, Space};
use crate::types::{KeyRange, Revision};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Bound;

/// The memory of the cache, which suffices for about 15 million short keys. A full cache is cleared.
const CACHE_BYTES_MAX: usize = 4 << 20;
/// The memory of a block besides its bounds.
const BLOCK_BYTES: usize = 100;
/// The bytes of keys after which a step ends.
const STEP_BYTES: usize = 1 << 20;
/// The changed keys after which a step ends.
const STEP_CHANGES: u64 = 2_000;

/// The keys from the block's start up to its end.
struct Block {
    /// Excluded.
    end: Bytes,
    keys: u64,
    /// The first and the last revision at which it is known to have so many keys.
    since: Revision,
    until: Revision,
}

impl Block {
    fn is_valid_at(&self, revision: Revision) -> bool {
        (self.since..=self.until).contains(&revision)
    }

    fn memory(&self, start: &Bytes) -> usize {
        BLOCK_BYTES + start.len() + self.end.len()
    }
}

/// A key that a revision has created or removed.
struct Turnover {
    revision: Revision,
    key: Bytes,
    /// 1 or -1.
    difference: i64,
}

/// The blocks that were counted. They do not overlap.
#[derive(Default)]
pub(crate) struct CountCache {
    by_start: BTreeMap<Bytes, Block>,
    bytes: usize,
}

impl CountCache {
    /// Returns the blocks that start at `key` or later, in order.
    fn starting_from(&self, key: &Bytes) -> impl Iterator<Item = (&Bytes, &Block)> + use<'_> {
        self.by_start.range::<Bytes, _>(key..)
    }

    /// Returns the block that has `key`.
    fn around(&mut self, key: &Bytes) -> Option<&mut Block> {
        let (_, block) = self.by_start.range_mut::<Bytes, _>(..=key).next_back()?;
        (*key < block.end).then_some(block)
    }

    /// Adds a block, and removes those that it overlaps.
    fn insert(&mut self, start: &Bytes, block: Block) {
        while let Some((other_start, other)) =
            self.by_start.range::<Bytes, _>(..&block.end).next_back()
            && *start < other.end
        {
            self.remove(&other_start.clone());
        }

        if self.bytes + block.memory(start) > CACHE_BYTES_MAX {
            *self = Self::default();
        }
        self.bytes += block.memory(start);

        // A copy, because the bound of a range may share the memory of a whole request.
        self.by_start.insert(Bytes::copy_from_slice(start), block);
    }

    fn remove(&mut self, start: &Bytes) {
        if let Some(block) = self.by_start.remove(start) {
            self.bytes -= block.memory(start);
        }
    }

    /// Extends the blocks that are valid at `from` or later up to `to`, by the turnover after `from`.
    fn extend(&mut self, from: Revision, to: Revision, turnover: &[Turnover]) {
        for Turnover { revision, key, difference } in turnover {
            if let Some(block) = self.around(key)
                && (from..*revision).contains(&block.until)
            {
                block.keys = block.keys.saturating_add_signed(*difference);
                block.since = *revision;
            }
        }

        for block in self.by_start.values_mut() {
            if (from..to).contains(&block.until) {
                block.until = to;
            }
        }
    }
}

/// What a count must read before the cache helps again.
enum Missing {
    /// The changes after this revision.
    Changes(Revision),
    /// The rows up to the start of the next block, or else up to the end of the range.
    Rows { next_block: Option<Bytes> },
}

/// Counts the keys of a range in short steps. Created by [`LocalSnapshot::counter`](crate::LocalSnapshot::counter).
#[derive(Clone)]
pub struct KeyCounter {
    view: View,
    at: Revision,
    /// The first key that is not counted yet.
    next: Bytes,
    /// The end of the range, excluded.
    end: Option<Bytes>,
    keys: u64,
    /// How many more changes may be read: no more than the rows that this saves.
    changes_left: u64,
}

opaque_debug!(KeyCounter);

impl KeyCounter {
    /// Starts to count `range` at revision `at`, which must be neither compacted nor in the future.
    pub(crate) fn new(view: View, range: &KeyRange, at: Revision) -> Self {
        let next = match &range.start {
            Bound::Included(key) => key.clone(),
            Bound::Excluded(key) => successor(key),
            Bound::Unbounded => Bytes::new(),
        };
        let end = match &range.end {
            Bound::Included(key) => Some(successor(key)),
            Bound::Excluded(key) => Some(key.clone()),
            Bound::Unbounded => None,
        };

        let mut counter = Self { view, at, next, end, keys: 0, changes_left: 0 };
        counter.changes_left = counter.cached_keys();
        counter
    }

    /// Takes a step of a few milliseconds. Returns the number of keys after the last one. May block on the disk.
    ///
    /// # Errors
    /// If the state cannot be read from the disk.
    pub fn step(&mut self) -> std::result::Result<Option<u64>, Error> {
        // No key is empty, so a range from the key 0 has them all.
        let is_all_keys = self.next[..] <= [0][..] && self.end.is_none();
        if is_all_keys && self.at == self.view.revision() {
            return Ok(Some(self.view.totals().rows[Space::Kv.place()]));
        }

        match self.add_cached() {
            Missing::Changes(after) => self.read_changes(after)?,
            Missing::Rows { next_block } => return Ok(self.read_rows(next_block)?),
        }
        Ok(None)
    }

    /// Returns the keys of all blocks in the rest of the range, whatever their revisions are.
    fn cached_keys(&self) -> u64 {
        let cache = lock(&self.view.moment.counts);
        let blocks = cache.starting_from(&self.next).take_while(|(_, block)| self.covers(block));
        blocks.map(|(_, block)| block.keys).sum()
    }

    /// Reports whether `block` ends within the range.
    fn covers(&self, block: &Block) -> bool {
        self.end.as_ref().is_none_or(|end| block.end <= *end)
    }

    /// Reports whether `block` is old, and worth extending to the revision of this count.
    fn can_extend(&self, block: &Block) -> bool {
        let has_changes = (self.view.compacted_revision()..self.at).contains(&block.until);
        has_changes && self.at.0 - block.until.0 <= self.changes_left
    }

    /// Adds the valid blocks that follow the counted keys without a gap.
    fn add_cached(&mut self) -> Missing {
        let mut cache = lock(&self.view.moment.counts);

        for (start, block) in cache.starting_from(&self.next) {
            let is_usable = self.covers(block) && block.is_valid_at(self.at);
            if *start != self.next || !is_usable {
                break;
            }
            self.keys += block.keys;
            self.next = block.end.clone();
        }

        loop {
            let following = cache.starting_from(&self.next).next();
            let Some((start, block)) = following.filter(|(_, block)| self.covers(block)) else {
                return Missing::Rows { next_block: None };
            };

            if block.is_valid_at(self.at) {
                return Missing::Rows { next_block: Some(start.clone()) };
            }
            if self.can_extend(block) {
                return Missing::Changes(block.until);
            }

            // Its rows are read again, which also merges blocks that have become small.
            let start = start.clone();
            cache.remove(&start);
        }
    }

    /// Extends the blocks by the first changes `after` a revision.
    fn read_changes(&mut self, after: Revision) -> Result<()> {
        let mut turnover = Vec::new();
        let mut changed_keys = 0;
        let mut reached = after;

        for found in self.view.changes(after.next())? {
            let (revision, changes) = found?;
            changed_keys += changes.len() as u64;
            reached = revision;

            for change in changes {
                let was_present = change.previous.is_some();
                let is_present = change.kind == Kind::Put;
                if was_present != is_present {
                    let difference = if is_present { 1 } else { -1 };
                    turnover.push(Turnover { revision, key: change.key, difference });
                }
            }

            if revision == self.at || changed_keys >= STEP_CHANGES {
                break;
            }
        }

        self.changes_left = self.changes_left.saturating_sub(changed_keys);
        lock(&self.view.moment.counts).extend(after, reached, &turnover);
        Ok(())
    }

    /// Counts the rows of one block, which ends before `next_block`. Returns the total at the end of the range.
    fn read_rows(&mut self, next_block: Option<Bytes>) -> Result<Option<u64>> {
        let end = next_block.clone().or_else(|| self.end.clone());
        let rows = KeyRange {
            start: Bound::Included(self.next.clone()),
            end: end.map_or(Bound::Unbounded, Bound::Excluded),
        };

        let mut keys = 0;
        let mut bytes = 0;
        let mut full_at = None;
        for (rows, found) in (1..).zip(self.view.walk(&rows, self.at, false)?) {
            let (key, version) = found?;
            keys += u64::from(version.is_some());
            bytes += key.len();

            if rows >= Sizes::current().count_block_rows || bytes >= STEP_BYTES {
                full_at = Some(successor(&key));
                break;
            }
        }
        self.keys += keys;

        let is_full = full_at.is_some();
        let Some(end) = full_at.or(next_block) else { return Ok(Some(self.keys)) };
        let start = std::mem::replace(&mut self.next, end.clone());

        // Most ranges start within a block. The few rows up to its end must not replace it.
        let mut cache = lock(&self.view.moment.counts);
        if is_full || cache.around(&start).is_none() {
            cache.insert(&start, Block { end, keys, since: self.at, until: self.at });
        }
        Ok(None)
    }
}
