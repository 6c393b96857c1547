//! Selects the key-values that a range request asks for, in bounded chunks and bounded memory.
//! Everything here blocks on the disk.
//!
//! Each call of [`RangeListing::next_chunk`] reads a few pages, after which the thread is free for
//! other requests.
//!
//! A listing in the order of keys takes one pass over the range. Any other order takes a pass for
//! every [`SORT_BYTES_MAX`] of the result: each pass keeps the first entries that come after those
//! of the pass before. Equal entries stay in the order of their keys.
//!
//! etcd returns the number of keys in the whole range with every page. So a listing that has
//! reached its limit goes on to count.

use super::convert;
use super::messages::{KeyValue, RangeRequest, SortOrder, SortTarget};
use axon_core::serve::{KeyCounter, LocalSnapshot, PageOptions, ScanPage};
use axon_core::{Error, KeyRange};
use bytes::Bytes;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Bound;

/// How much is read for a chunk, roughly.
const CHUNK_BYTES: usize = 256 << 10;
/// The least that a read counts towards a chunk. Even one that returns nothing takes time.
const READ_BYTES_MIN: usize = CHUNK_BYTES / 4;
/// The memory of a key-value besides its key and its value.
const ENTRY_BYTES: usize = 128;
/// The memory for sorting.
const SORT_BYTES_MAX: usize = 4 << 20;

/// Returns about how much memory `key_value` takes, in bytes.
fn memory(key_value: &KeyValue) -> usize {
    ENTRY_BYTES + key_value.key.len() + key_value.value.len()
}

/// The store as a read sees it.
#[derive(Clone)]
pub(super) struct ReadSource {
    pub(super) snapshot: LocalSnapshot,
    /// Set for a read in the middle of a transaction. Then `snapshot` is the store before it.
    pub(super) changed: Option<TxnChanges>,
}

/// What a transaction has changed before one of its reads.
#[derive(Clone)]
pub(super) struct TxnChanges {
    pub(super) ranges: Vec<KeyRange>,
    /// The store after the transaction, from which the keys in `ranges` are read.
    pub(super) after: LocalSnapshot,
}

impl From<LocalSnapshot> for ReadSource {
    fn from(snapshot: LocalSnapshot) -> Self {
        Self { snapshot, changed: None }
    }
}

impl ReadSource {
    /// Reads the first key-values of `range`.
    fn page(&self, range: &KeyRange, options: PageOptions) -> Result<ScanPage, Error> {
        let before = self.snapshot.page(range, options)?;
        let Some(TxnChanges { ranges, after }) = &self.changed else { return Ok(before) };
        let after = after.page(range, options)?;

        // In the middle of a transaction, the keys that it has changed so far come from the store
        // after it, and all others from the store before it.
        let is_changed = |key: &Bytes| ranges.iter().any(|range| range.contains(key));
        let mut items = before.items;
        items.retain(|found| !is_changed(&found.key));
        items.extend(after.items.into_iter().filter(|found| is_changed(&found.key)));
        items.sort_by(|one, other| one.key.cmp(&other.key));
        if options.reverse {
            items.reverse();
        }

        // The merged page is complete only as far as both pages reach.
        let rests = before.rest.into_iter().chain(after.rest);
        let rest = if options.reverse {
            rests.max_by_key(|rest| key_of(&rest.end))
        } else {
            rests.min_by_key(|rest| key_of(&rest.start))
        };
        if let Some(rest) = &rest {
            items.retain(|found| !rest.contains(&found.key));
        }
        Ok(ScanPage { items, rest })
    }
}

fn key_of(bound: &Bound<Bytes>) -> Option<Bytes> {
    match bound {
        Bound::Included(key) | Bound::Excluded(key) => Some(key.clone()),
        Bound::Unbounded => None,
    }
}

/// A range request that is being answered. A clone continues on its own, with the same result.
#[derive(Clone)]
pub(super) struct RangeListing {
    source: ReadSource,
    request: RangeRequest,
    /// The part of the range that this pass has not read yet.
    rest: KeyRange,
    /// How many keys this pass has read.
    seen: usize,
    /// How many more key-values may be returned.
    left: usize,
    /// `None` in the order of keys.
    sorter: Option<Sorter>,
    /// The key with which the limit was reached.
    last_key: Option<Bytes>,
    /// Counts the range, once the limit is reached.
    counter: Option<KeyCounter>,
    /// The number of keys in the range, once that is known.
    pub(super) count: Option<u64>,
    /// Whether the limit has left out a key-value.
    pub(super) more: bool,
    pub(super) is_done: bool,
}

impl RangeListing {
    pub(super) fn new(source: ReadSource, request: RangeRequest) -> Self {
        let is_sorted = request.sort_target != SortTarget::KEY && !request.count_only;
        Self {
            source,
            rest: request.range(),
            seen: 0,
            left: request.items_max(),
            sorter: is_sorted.then(Sorter::default),
            last_key: None,
            counter: None,
            count: None,
            more: false,
            is_done: false,
            request,
        }
    }

    /// Reports whether the listing sorts, and so holds up to [`SORT_BYTES_MAX`] once it has begun.
    pub(super) const fn is_sorted(&self) -> bool {
        self.sorter.is_some()
    }

    /// Returns the next key-values. There may be none although the listing is not done.
    pub(super) fn next_chunk(&mut self) -> Result<Vec<KeyValue>, Error> {
        let mut found = Vec::new();
        let mut bytes = 0;

        while !self.is_done && bytes < CHUNK_BYTES {
            bytes += match &self.sorter {
                Some(sorter) if sorter.is_complete => self.take_sorted(&mut found)?,
                // The limit is reached, and only the count is left. A counter reads one snapshot.
                // So in the middle of a transaction, which merges two, `read_page` counts instead.
                _ if self.more && self.source.changed.is_none() => self.count_keys()?,
                _ => self.read_page(&mut found)?,
            };

            // Beyond the limit, the count is all that the response still needs.
            self.is_done |= self.more && self.count.is_some();
        }
        Ok(found)
    }

    /// Continues to count the range. Returns how many bytes would take as long to read.
    fn count_keys(&mut self) -> Result<usize, Error> {
        let mut counter = match self.counter.take() {
            Some(counter) => counter,
            None => self.source.snapshot.counter(&self.request.range())?,
        };

        self.count = counter.advance()?;
        if self.count.is_none() {
            self.counter = Some(counter);
        } else if let Some(last_key) = &self.last_key
            && self.request.lists_first_keys()
        {
            counter.record_page(self.request.items_max() as u64, last_key);
        }
        Ok(READ_BYTES_MIN)
    }

    /// Continues the pass. Returns how much that counts towards the chunk.
    fn read_page(&mut self, found: &mut Vec<KeyValue>) -> Result<usize, Error> {
        let page = self.source.page(&self.rest, self.page_options())?;

        let mut bytes = 0;
        for key_value in page.items.into_iter().map(convert::key_value) {
            bytes += memory(&key_value);
            self.seen += 1;
            if !self.request.selects(&key_value) {
                continue;
            }

            match &mut self.sorter {
                Some(sorter) if self.seen <= self.request.sorted_max() => {
                    sorter.add(self.request.sort_entry(key_value), self.left);
                }
                // Beyond `sorted_max`, keys are only counted.
                Some(_) => {}
                None => self.select(key_value, found),
            }
        }

        if let Some(rest) = page.rest {
            self.rest = rest;
        } else {
            self.count = Some(self.seen as u64);
            match &mut self.sorter {
                Some(sorter) => sorter.is_complete = true,
                None => self.is_done = true,
            }
        }

        Ok(bytes.max(READ_BYTES_MIN))
    }

    /// Returns how the pass reads its next page.
    fn page_options(&self) -> PageOptions {
        let request = &self.request;
        let is_by_key = self.sorter.is_none();

        // One more key-value tells whether the limit leaves something out.
        let stops_at_limit = is_by_key && !self.more && !request.has_filter();
        let items_max = if stops_at_limit { self.left.saturating_add(1) } else { usize::MAX };

        // Beyond the limit keys are only counted, and a sorted listing reads its values afterwards.
        let keys_only = if is_by_key {
            request.keys_only || self.left == 0
        } else {
            request.sort_target != SortTarget::VALUE
        };

        let reverse = is_by_key && request.sort_order == SortOrder::DESCEND;
        PageOptions { items_max, reverse, keys_only, skip_locks: false }
    }

    /// Takes the next entry of a complete pass, or begins another pass. Returns the bytes that it
    /// has read.
    fn take_sorted(&mut self, found: &mut Vec<KeyValue>) -> Result<usize, Error> {
        let sorter = self.sorter.as_mut().expect("the listing is sorted");
        let Some(key) = sorter.pop() else {
            // Another pass is needed only if this one has left out an entry.
            self.is_done = sorter.cutoff.take().is_none();
            sorter.is_complete = false;
            self.rest = self.request.range();
            self.seen = 0;
            return Ok(0);
        };

        // The sorter has kept only the key, so the key-value is read again.
        let keys_only = self.request.keys_only;
        let options = PageOptions { items_max: 1, keys_only, ..PageOptions::default() };
        let mut page = self.source.page(&KeyRange::key(key), options)?;
        let key_value = convert::key_value(page.items.pop().expect("a snapshot never changes"));

        let bytes = memory(&key_value);
        self.select(key_value, found);
        Ok(bytes)
    }

    /// Adds `key_value` to the result, unless the limit is reached.
    fn select(&mut self, key_value: KeyValue, found: &mut Vec<KeyValue>) {
        match self.left.checked_sub(1) {
            Some(left) => {
                self.left = left;
                if left == 0 {
                    self.last_key = Some(key_value.key.clone());
                }
                found.push(self.request.project(key_value));
            }
            None => self.more = true,
        }
    }
}

/// The position of a key-value in an order other than that of keys.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct SortEntry {
    rank: Rank,
    /// Decides between equal ranks.
    key: Bytes,
}

/// What a key-value is sorted by, in the requested direction.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Ascending(SortKey),
    Descending(Reverse<SortKey>),
}

/// The sort target of a key-value. All entries of a listing have the same variant.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum SortKey {
    Number(i64),
    Value(Bytes),
}

impl SortEntry {
    /// Returns about how much memory it takes, in bytes.
    fn memory(&self) -> usize {
        let (Rank::Ascending(sort_key) | Rank::Descending(Reverse(sort_key))) = &self.rank;
        let value_bytes = match sort_key {
            SortKey::Number(_) => 0,
            SortKey::Value(value) => value.len(),
        };
        ENTRY_BYTES + self.key.len() + value_bytes
    }
}

/// The first entries of a pass.
#[derive(Clone, Default)]
struct Sorter {
    entries: BTreeSet<SortEntry>,
    /// The memory of `entries`.
    bytes: usize,
    /// The last entry that was returned.
    last: Option<SortEntry>,
    /// The first entry that did not fit.
    cutoff: Option<SortEntry>,
    /// Whether the pass has read the whole range.
    is_complete: bool,
}

impl Sorter {
    /// Adds `entry` if it belongs to this pass. Keeps the first entries that fit into memory, and
    /// at most one more than `left`: that one tells whether the limit leaves something out.
    fn add(&mut self, entry: SortEntry, left: usize) {
        let was_returned = self.last.as_ref().is_some_and(|last| entry <= *last);
        let is_cut_off = self.cutoff.as_ref().is_some_and(|cutoff| entry >= *cutoff);
        if was_returned || is_cut_off {
            return;
        }

        self.bytes += entry.memory();
        self.entries.insert(entry);

        // One entry always stays, so that each pass makes progress.
        while self.entries.len() > 1
            && (self.bytes > SORT_BYTES_MAX || self.entries.len() - 1 > left)
        {
            self.cutoff = self.entries.pop_last();
            self.bytes -= self.cutoff.as_ref().map_or(0, SortEntry::memory);
        }
    }

    /// Removes the first entry, and returns its key.
    fn pop(&mut self) -> Option<Bytes> {
        let first = self.entries.pop_first()?;
        self.bytes -= first.memory();

        let key = first.key.clone();
        self.last = Some(first);
        Some(key)
    }
}

impl RangeRequest {
    fn range(&self) -> KeyRange {
        convert::range(&self.key, &self.range_end)
    }

    /// Returns how many key-values the response may have.
    pub(super) fn items_max(&self) -> usize {
        if self.count_only {
            return 0;
        }
        match usize::try_from(self.limit) {
            Ok(limit @ 1..) => limit,
            _ => usize::MAX,
        }
    }

    /// Returns how many of the first keys are sorted. Without an order and a filter, etcd limits
    /// what it reads, and sorts only that.
    fn sorted_max(&self) -> usize {
        let is_limited = self.sort_order == SortOrder::NONE && !self.has_filter();
        if is_limited { self.items_max().saturating_add(1) } else { usize::MAX }
    }

    /// Reports whether the response has the lowest keys of the range, without any gaps.
    fn lists_first_keys(&self) -> bool {
        let is_ascending =
            self.sort_target == SortTarget::KEY && self.sort_order != SortOrder::DESCEND;
        is_ascending && !self.has_filter()
    }

    /// Reports whether the request filters by revisions.
    pub(super) fn has_filter(&self) -> bool {
        [
            self.min_mod_revision,
            self.max_mod_revision,
            self.min_create_revision,
            self.max_create_revision,
        ] != [0; 4]
    }

    /// Reports whether `key_value` passes the filters. A bound of 0 is none.
    pub(super) fn selects(&self, key_value: &KeyValue) -> bool {
        let within =
            |revision, min, max| (min == 0 || revision >= min) && (max == 0 || revision <= max);
        within(key_value.mod_revision, self.min_mod_revision, self.max_mod_revision)
            && within(key_value.create_revision, self.min_create_revision, self.max_create_revision)
    }

    /// Returns what the response has of `key_value`.
    pub(super) fn project(&self, key_value: KeyValue) -> KeyValue {
        if self.keys_only { KeyValue { value: Bytes::new(), ..key_value } } else { key_value }
    }

    /// Returns the position of `key_value` in the requested order.
    fn sort_entry(&self, key_value: KeyValue) -> SortEntry {
        let sort_key = match self.sort_target {
            SortTarget::VERSION => SortKey::Number(key_value.version),
            SortTarget::CREATE => SortKey::Number(key_value.create_revision),
            SortTarget::MOD => SortKey::Number(key_value.mod_revision),
            _ => SortKey::Value(key_value.value),
        };
        let rank = match self.sort_order {
            SortOrder::DESCEND => Rank::Descending(Reverse(sort_key)),
            _ => Rank::Ascending(sort_key),
        };
        SortEntry { rank, key: key_value.key }
    }
}
