//! Counts the keys of a range, without reading most of them again.
//!
//! etcd's API returns the number of keys with every page of a list, and the engine has no order
//! statistics. So a count leaves a partial sum for each block of 512 rows in a
//! [cache](super::count_cache). A later count adds up the blocks in its range, and reads only the
//! rows between them. It brings older blocks up to date from the changes since, unless reading
//! their rows again is less work.
//!
//! The later pages of a list need none of that: each page leaves the count for the next one.

use super::count_cache::{CountBlock, CountCache, CountChange, RangeAt};
use super::view::NONE_EXPIRED;
use super::view::View;
use crate::error::Error;
use crate::machine::deadlines::ExpiringKey;
use crate::machine::rows::VersionKind;
use crate::runtime::lock;
use crate::sizes::Sizes;
use crate::storage::{Direction, Result, Table, break_if};
use crate::types::{KeyRange, Revision};
use bytes::Bytes;
use std::ops::Bound;

/// The bytes of keys after which a chunk ends.
const CHUNK_BYTES: usize = 1 << 20;
/// The changed keys after which a chunk ends.
const CHUNK_CHANGES: u64 = 2_000;

/// The lowest possible key, since none is empty.
const FIRST_KEY: &[u8] = b"\0";

/// What a count must read before the cache helps again.
enum Missing {
    /// The changes after this revision.
    Changes(Revision),
    /// The rows up to the start of the next block, or else up to the end of the range.
    Rows { next_block: Option<Bytes> },
}

/// Counts the keys of a range in small chunks. Created by
/// `LocalSnapshot::counter`.
#[derive(Clone)]
pub struct KeyCounter {
    view: View,
    at: Revision,
    /// The start of the range, included.
    start: Bytes,
    /// The first key that is not counted yet.
    next: Bytes,
    /// The end of the range, excluded.
    end: Option<Bytes>,
    /// The keys before `next`.
    keys: u64,
    /// The result, once it is known.
    total: Option<u64>,
    /// How many more changes may be read: no more than the rows that this saves.
    changes_left: u64,
    /// Which of the two caches it uses.
    cache: usize,
    /// The keys that have expired, and so are subtracted from `total`.
    expired: ExpiredCount,
}

/// Counts the keys of the range that are due, but not deleted yet.
#[derive(Clone, Default)]
struct ExpiredCount {
    /// Keys that are due at this time count; `None` once all are counted.
    upto_millis: Option<u64>,
    last: Option<ExpiringKey>,
    keys: u64,
}

opaque_debug!(KeyCounter);

impl KeyCounter {
    /// Starts to count `range` at revision `at`, which must be neither compacted nor in the future.
    /// Leaves out the keys that are due at `expired_upto`.
    pub(crate) fn new(view: View, range: &KeyRange, at: Revision, expired_upto: u64) -> Self {
        let start = match &range.start {
            Bound::Included(key) => key.clone(),
            Bound::Excluded(key) => KeyRange::key_after(key),
            Bound::Unbounded => Bytes::new(),
        };
        let end = match &range.end {
            Bound::Included(key) => Some(KeyRange::key_after(key)),
            Bound::Excluded(key) => Some(key.clone()),
            Bound::Unbounded => None,
        };

        // The totals have the current number of all keys.
        let is_all_keys = start.as_ref() <= FIRST_KEY && end.is_none();
        let total = if is_all_keys && at == view.revision() {
            Some(view.totals().rows[Table::Kv.index()])
        } else {
            let range = RangeAt { at, start: start.clone(), end: end.clone() };
            lock(&view.state_version.counts).take_remainder(&range)
        };

        let next = start.clone();
        let upto_millis = (expired_upto != NONE_EXPIRED).then_some(expired_upto);
        let expired = ExpiredCount { upto_millis, ..ExpiredCount::default() };
        let mut counter =
            Self { view, at, start, next, end, keys: 0, total, changes_left: 0, cache: 0, expired };
        if total.is_none() {
            counter.choose_cache();
        }
        counter
    }

    /// Counts one chunk, which takes a few milliseconds. Returns the number of keys after the last
    /// one. May block on the disk.
    ///
    /// # Errors
    /// If the state cannot be read from the disk.
    pub fn advance(&mut self) -> std::result::Result<Option<u64>, Error> {
        if let Some(millis) = self.expired.upto_millis {
            self.count_expired(millis)?;
            return Ok(None);
        }

        if self.total.is_none() {
            match self.consult_cache() {
                Missing::Changes(after) => self.read_changes(after)?,
                Missing::Rows { next_block } => self.total = self.read_rows(next_block)?,
            }
        }
        Ok(self.total.map(|total| total - self.expired.keys))
    }

    /// Reads one chunk of the keys that are due at `millis`.
    fn count_expired(&mut self, millis: u64) -> Result<()> {
        let due = self.view.due_keys(self.expired.last.as_ref(), millis)?;
        let mut due = due.take(CHUNK_CHANGES as usize).collect::<Result<Vec<_>>>()?;

        for ExpiringKey { key, .. } in &due {
            let is_in_range = *key >= self.start && self.end.as_ref().is_none_or(|end| key < end);
            if is_in_range && let Some(version) = self.view.version_at(key, self.at)? {
                self.expired.keys += u64::from(version.is_due(millis));
            }
        }

        self.expired.last = due.pop();
        if self.expired.last.is_none() {
            self.expired.upto_millis = None;
        }
        Ok(())
    }

    /// Prepares the count for the next page of a list, once this count has ended. The page must
    /// have had exactly the first `page_keys` keys of the range, up to and including `last_key`.
    pub fn record_page(&self, page_keys: u64, last_key: &[u8]) {
        // The cache counts stored keys, and the page may have skipped expired ones.
        let Some(total) = self.total.filter(|_| self.expired.keys == 0) else { return };

        // The bound is copied, because it may share the memory of a whole request.
        let end = self.end.as_deref().map(Bytes::copy_from_slice);
        let rest = RangeAt { at: self.at, start: KeyRange::key_after(last_key), end };
        lock(&self.view.state_version.counts).add_remainder(rest, total.saturating_sub(page_keys));
    }

    /// Chooses the cache that saves the most rows, or else the one that was used longest ago.
    fn choose_cache(&mut self) {
        let state_version = self.view.state_version.clone();
        let mut caches = lock(&state_version.counts);

        let last_used = caches.last_used;
        let other = 1 - last_used;
        let saved = |position: usize| self.saved_rows(&caches.both[position]);
        self.cache = if saved(last_used) > saved(other) { last_used } else { other };

        caches.last_used = self.cache;
        self.changes_left = self.cached_keys(&caches.both[self.cache]);
    }

    /// Returns the blocks of `cache` in the rest of the range, whatever their revisions are.
    fn blocks<'a>(&'a self, cache: &'a CountCache) -> impl Iterator<Item = &'a CountBlock> {
        let blocks = cache.starting_from(&self.next).map(|(_, block)| block);
        blocks.take_while(|block| self.covers(block))
    }

    /// Counts the keys of those blocks. Reading more changes than that to update them saves
    /// nothing.
    fn cached_keys(&self, cache: &CountCache) -> u64 {
        self.blocks(cache).map(CountBlock::keys).sum()
    }

    /// Estimates how many rows this count need not read because of `cache`.
    fn saved_rows(&self, cache: &CountCache) -> u64 {
        let changes_max = self.cached_keys(cache);
        let is_useful = |block: &&CountBlock| {
            block.keys_at(self.at).is_some() || self.can_extend(block, changes_max)
        };
        self.blocks(cache).filter(is_useful).map(CountBlock::keys).sum()
    }

    /// Reports whether `block` ends within the range.
    fn covers(&self, block: &CountBlock) -> bool {
        self.end.as_ref().is_none_or(|end| block.end <= *end)
    }

    /// Reports whether `block` is behind this count, and can be brought up to date from the changes
    /// since. Each revision has at least one change, so it may be at most `changes_max` revisions
    /// behind.
    fn can_extend(&self, block: &CountBlock, changes_max: u64) -> bool {
        let is_old = block.until < self.at;
        let is_compacted = block.until < self.view.compacted_revision();
        is_old && !is_compacted && self.at.0 - block.until.0 <= changes_max
    }

    /// Adds the blocks that follow the counted keys without a gap, and returns what to read next.
    /// Removes the blocks whose rows must be read again.
    fn consult_cache(&mut self) -> Missing {
        let cache = &mut lock(&self.view.state_version.counts).both[self.cache];

        // Add up the adjacent blocks whose sums are known at this revision.
        for (start, block) in cache.starting_from(&self.next) {
            let is_next = *start == self.next && self.covers(block);
            if !is_next {
                break;
            }

            let Some(keys) = block.keys_at(self.at) else { break };
            self.keys += keys;
            self.next = block.end.clone();
        }

        // Find the next block that is still useful. It decides what to read.
        loop {
            let following = cache.starting_from(&self.next).next();
            let Some((start, block)) = following.filter(|(_, block)| self.covers(block)) else {
                return Missing::Rows { next_block: None };
            };

            // Its sum is known, so only the gap before it must be read.
            if block.keys_at(self.at).is_some() {
                return Missing::Rows { next_block: Some(start.clone()) };
            }
            if self.can_extend(block, self.changes_left) {
                return Missing::Changes(block.until);
            }

            // Reading its rows again also merges blocks that have become small.
            let start = start.clone();
            cache.remove(&start);
        }
    }

    /// Reads one chunk of the changes `after` a revision, and brings the blocks up to date with
    /// them.
    fn read_changes(&mut self, after: Revision) -> Result<()> {
        let mut count_changes = Vec::new();
        let mut changed_keys = 0;
        let mut bytes = 0;
        let mut reached = after;

        for found in self.view.changes(after.next())? {
            let (revision, changes) = found?;
            changed_keys += changes.len() as u64;

            // From here on, reading the rows again is less work than following the changes.
            // `changes_left` drops to 0 below, so `consult_cache` removes the blocks that are
            // behind.
            if changed_keys > self.changes_left {
                break;
            }

            for change in changes {
                bytes += change.key.len();

                let was_present = change.previous.is_some();
                let is_present = change.kind == VersionKind::Put;
                if was_present != is_present {
                    let difference = if is_present { 1 } else { -1 };
                    count_changes.push(CountChange { revision, key: change.key, difference });
                }
            }

            reached = revision;
            let is_chunk_full = changed_keys >= CHUNK_CHANGES || bytes >= CHUNK_BYTES;
            if revision == self.at || is_chunk_full {
                break;
            }
        }

        self.changes_left = self.changes_left.saturating_sub(changed_keys);
        lock(&self.view.state_version.counts).both[self.cache].extend(
            after,
            reached,
            &count_changes,
        );
        Ok(())
    }

    /// Counts the rows of one block, which ends before `next_block`. Returns the total at the end
    /// of the range.
    fn read_rows(&mut self, next_block: Option<Bytes>) -> Result<Option<u64>> {
        let limit = next_block.clone().or_else(|| self.end.clone());
        let range = KeyRange {
            start: Bound::Included(self.next.clone()),
            end: limit.map_or(Bound::Unbounded, Bound::Excluded),
        };

        let rows_max = Sizes::current().count_block_rows;
        let mut keys = 0;
        let mut bytes = 0;
        let mut block_end = next_block;
        let mut rows = 0;
        let _ = self.view.walk(&range, self.at, Direction::Forward, |walked| {
            keys += u64::from(walked.existed()?);
            bytes += walked.key.len();
            rows += 1;

            let is_full = rows >= rows_max || bytes >= CHUNK_BYTES;
            if is_full {
                block_end = Some(KeyRange::key_after(walked.key));
            }
            Ok(break_if(is_full))
        })?;
        self.keys += keys;

        // Neither the last block of the range (it has no `block_end`) nor the first is cached.
        // Otherwise clients could choose the bounds of cached blocks, by those of their ranges.
        let Some(end) = block_end else { return Ok(Some(self.keys)) };
        let start = std::mem::replace(&mut self.next, end.clone());
        if start != self.start {
            let block = CountBlock::new(end, keys, self.at);
            lock(&self.view.state_version.counts).both[self.cache].insert(start, block);
        }
        Ok(None)
    }
}
