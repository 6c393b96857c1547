//! Selects the key-values that a range request asks for, in bounded chunks and bounded memory.
//! Everything here blocks on the disk.
//!
//! Each call of [`RangeListing::next_chunk`] reads a few pages, after which the thread is free for
//! other requests.
//!
//! A listing in the order of keys lends each key-value as it reads the range. In any other order, a
//! [`Sorter`] first collects the keys, and the listing then reads their key-values one by one.
//!
//! etcd returns the number of keys in the whole range with every page. So a listing that has
//! reached its limit goes on to count.

use super::convert;
use super::messages::{RangeRequest, SortOrder, SortTarget};
use super::sorter::{SortEntry, Sorter};
use crate::net::Permit;
use axon_core::serve::{KeyCounter, KeyValueRef, LocalSnapshot, PageOptions};
use axon_core::storage::StorageError;
use axon_core::{Error, KeyRange, KeyValue};
use bytes::Bytes;
use std::ops::Bound;
use std::sync::Arc;

/// How much is read for a chunk, roughly.
const CHUNK_BYTES: usize = 256 << 10;
/// The least that a read counts towards a chunk. Even one that returns nothing takes time.
const READ_BYTES_MIN: usize = CHUNK_BYTES / 4;
/// What a key-value counts towards a chunk besides its key and its value.
const ENTRY_BYTES: usize = 128;

/// Takes the key-values of a listing.
pub(super) type Visitor<'a> = dyn FnMut(&KeyValueRef<'_>) -> Result<(), StorageError> + 'a;

/// Returns how much `found` counts towards a chunk.
fn chunk_bytes(found: &KeyValueRef<'_>) -> usize {
    ENTRY_BYTES + found.key.len() + found.value.size()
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
    pub(super) ranges: Arc<[KeyRange]>,
    /// The store after the transaction, from which the keys in `ranges` are read.
    pub(super) after: LocalSnapshot,
}

impl From<LocalSnapshot> for ReadSource {
    fn from(snapshot: LocalSnapshot) -> Self {
        Self { snapshot, changed: None }
    }
}

impl ReadSource {
    /// Visits the first key-values of `range`, and returns the rest of the range.
    fn visit_page(
        &self,
        range: &KeyRange,
        options: PageOptions,
        visitor: &mut Visitor<'_>,
    ) -> Result<Option<KeyRange>, Error> {
        let Some(TxnChanges { ranges, after }) = &self.changed else {
            return self.snapshot.visit_page(range, options, visitor);
        };

        // In the middle of a transaction, the keys that it has changed so far come from the store
        // after it, and all others from the store before it. A page has only one kind.
        let (part, beyond) = split_at_change(range, ranges, options.reverse);
        let part_start = first_key(&part);
        let is_changed = ranges.iter().any(|changed| changed.contains(&part_start));
        let snapshot = if is_changed { after } else { &self.snapshot };

        Ok(match snapshot.visit_page(&part, options, visitor)? {
            Some(rest) if options.reverse => Some(KeyRange { start: range.start.clone(), ..rest }),
            Some(rest) => Some(KeyRange { end: range.end.clone(), ..rest }),
            None => beyond,
        })
    }
}

/// Splits `range` where a scan of it first enters or leaves one of the `changed` ranges. Returns
/// the part up to there, and the rest.
fn split_at_change(
    range: &KeyRange,
    changed: &[KeyRange],
    reverse: bool,
) -> (KeyRange, Option<KeyRange>) {
    let start = first_key(range);
    let edges = changed.iter().flat_map(|changed| [Some(first_key(changed)), end_key(changed)]);
    let inside = edges.flatten().filter(|edge| *edge > start && range.contains(edge));

    let nearest = if reverse { inside.max() } else { inside.min() };
    let Some(edge) = nearest else { return (range.clone(), None) };

    let lower = KeyRange { start: range.start.clone(), end: Bound::Excluded(edge.clone()) };
    let upper = KeyRange { start: Bound::Included(edge), end: range.end.clone() };
    if reverse { (upper, Some(lower)) } else { (lower, Some(upper)) }
}

/// Returns the lowest key that is not before `range`.
fn first_key(range: &KeyRange) -> Bytes {
    match &range.start {
        Bound::Included(key) => key.clone(),
        Bound::Excluded(key) => KeyRange::key_after(key),
        Bound::Unbounded => Bytes::new(),
    }
}

/// Returns the lowest key after `range`, if there is one.
fn end_key(range: &KeyRange) -> Option<Bytes> {
    match &range.end {
        Bound::Included(key) => Some(KeyRange::key_after(key)),
        Bound::Excluded(key) => Some(key.clone()),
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

    /// Reports whether the listing must sort more keys before it can return any.
    pub(super) fn is_sorting(&self) -> bool {
        !self.is_done && self.sorter.as_ref().is_some_and(|sorter| !sorter.is_complete())
    }

    /// Reports whether the listing may return more key-values.
    pub(super) const fn has_items_left(&self) -> bool {
        !self.is_done && !self.more
    }

    /// Reports whether the order is other than that of keys.
    pub(super) const fn is_sorted(&self) -> bool {
        self.sorter.is_some()
    }

    /// Reports whether the listing has too little memory to sort in one pass.
    pub(super) fn has_overflowed(&self) -> bool {
        self.sorter.as_ref().is_some_and(Sorter::has_overflowed)
    }

    /// Lets a sorted listing that has not begun charge more memory to an empty permit.
    pub(super) fn with_extra_memory(self, permit: Permit) -> Self {
        Self { sorter: Some(Sorter::with_extra_memory(permit)), ..self }
    }

    /// Passes the next key-values to `visitor`. There may be none although the listing is not done,
    /// and there are none while it [is sorting](Self::is_sorting).
    pub(super) fn next_chunk(&mut self, visitor: &mut Visitor<'_>) -> Result<(), Error> {
        let was_sorting = self.is_sorting();
        let mut bytes = 0;

        while !self.is_done && bytes < CHUNK_BYTES && self.is_sorting() == was_sorting {
            bytes += match &self.sorter {
                Some(sorter) if sorter.is_complete() => self.take_sorted(visitor)?,
                // The limit is reached, and only the count is left. A counter reads one snapshot.
                // So in the middle of a transaction, which reads two, `read_page` counts instead.
                _ if self.more && self.source.changed.is_none() => self.count_keys()?,
                _ => self.read_page(visitor)?,
            };

            // Beyond the limit, the count is all that the response still needs.
            self.is_done |= self.more && self.count.is_some();
        }
        Ok(())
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
    fn read_page(&mut self, visitor: &mut Visitor<'_>) -> Result<usize, Error> {
        let source = self.source.clone();
        let range = self.rest.clone();

        let mut bytes = 0;
        let rest = source.visit_page(&range, self.page_options(), &mut |found| {
            bytes += chunk_bytes(found);
            self.seen += 1;
            if !self.request.selects(found) {
                return Ok(());
            }

            match &mut self.sorter {
                Some(sorter) if self.seen <= self.request.sorted_max() => {
                    sorter.add(SortEntry::of(&self.request, found)?, self.left);
                }
                // Beyond `sorted_max`, keys are only counted.
                Some(_) => {}
                None => self.select(found, visitor)?,
            }
            Ok(())
        })?;

        if let Some(rest) = rest {
            self.rest = rest;
        } else {
            self.count = Some(self.seen as u64);
            match &mut self.sorter {
                Some(sorter) => sorter.complete(),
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
    fn take_sorted(&mut self, visitor: &mut Visitor<'_>) -> Result<usize, Error> {
        let sorter = self.sorter.as_mut().expect("the listing is sorted");
        let Some(key) = sorter.pop() else {
            self.is_done = !sorter.start_next_pass();
            self.rest = self.request.range();
            self.seen = 0;
            return Ok(0);
        };

        // The sorter has kept only the key, so the key-value is read again.
        let options = PageOptions { keys_only: self.request.keys_only, ..PageOptions::default() };
        let mut bytes = 0;
        self.source.clone().visit_page(&KeyRange::key(key), options, &mut |found| {
            bytes = chunk_bytes(found);
            self.select(found, visitor)
        })?;

        assert!(bytes > 0, "a key has disappeared from a snapshot");
        Ok(bytes)
    }

    /// Passes `found` to `visitor`, unless the limit is reached.
    fn select(
        &mut self,
        found: &KeyValueRef<'_>,
        visitor: &mut Visitor<'_>,
    ) -> Result<(), StorageError> {
        if self.left == 0 {
            self.more = true;
            return Ok(());
        }

        self.left -= 1;
        if self.left == 0 {
            self.last_key = Some(Bytes::copy_from_slice(found.key));
        }
        visitor(found)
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
    pub(super) fn selects<V, K>(&self, key_value: &KeyValue<V, K>) -> bool {
        let within = |revision, min, max| {
            let revision = convert::revision(revision);
            (min == 0 || revision >= min) && (max == 0 || revision <= max)
        };
        within(key_value.mod_revision, self.min_mod_revision, self.max_mod_revision)
            && within(key_value.create_revision, self.min_create_revision, self.max_create_revision)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_part_of_a_range_has_either_changed_keys_or_unchanged_ones() {
        let changed = [KeyRange::key("b"), KeyRange::prefix("d"), KeyRange::key("d1")];
        let keys = ["a", "b", "b0", "c", "d", "d1", "d2", "e"];
        let expected = ["a", "b", "b0 c", "d", "d1", "d2", "e"];

        for reverse in [false, true] {
            let mut parts = Vec::new();
            let mut rest = Some(KeyRange::all());
            while let Some(range) = rest {
                let part;
                (part, rest) = split_at_change(&range, &changed, reverse);
                let found = keys.into_iter().filter(|key| part.contains(key.as_bytes()));
                parts.push(found.collect::<Vec<_>>().join(" "));
            }

            if reverse {
                parts.reverse();
            }
            assert_eq!(parts, expected);
        }
    }
}
