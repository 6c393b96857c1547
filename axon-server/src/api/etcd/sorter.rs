//! Sorts the keys of a range by their versions, revisions or values, in bounded memory.
//!
//! A sorter is given all key-values of a pass over the range, and keeps the first of them in the
//! requested order. Usually all fit into its memory. Otherwise, each further pass keeps the first
//! that follow those of the pass before. Equal entries stay in the order of their keys.
//!
//! The first [`STEP_BYTES`] are covered by the page that the request has reserved, or by its permit
//! for a download. A sorter takes more only if the client's share of the budget for responses has
//! room, and never waits for it.

use super::messages::{RangeRequest, SortOrder, SortTarget};
use crate::net::Permit;
use axon_core::serve::KeyValueRef;
use axon_core::storage::StorageError;
use bytes::Bytes;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The memory that a sorter can always use, and the step in which it asks for more.
const STEP_BYTES: usize = 4 << 20;
/// The memory of an entry besides its key and its value.
const ENTRY_BYTES: usize = 128;
/// The memory of a sorted key besides its bytes.
const KEY_BYTES: usize = 80;

/// The position of a key-value in an order other than that of keys.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SortEntry {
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
    Number(u64),
    Value(Bytes),
}

impl SortEntry {
    /// Returns the position of `found` in the order of `request`. May block on the disk.
    pub(super) fn of(
        request: &RangeRequest,
        found: &KeyValueRef<'_>,
    ) -> Result<Self, StorageError> {
        let sort_key = match request.sort_target {
            SortTarget::VERSION => SortKey::Number(found.version),
            SortTarget::CREATE => SortKey::Number(found.create_revision.0),
            SortTarget::MOD => SortKey::Number(found.mod_revision.0),
            _ => SortKey::Value(found.value.read()?),
        };
        let rank = match request.sort_order {
            SortOrder::DESCEND => Rank::Descending(Reverse(sort_key)),
            _ => Rank::Ascending(sort_key),
        };
        Ok(Self { rank, key: Bytes::copy_from_slice(found.key) })
    }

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

/// The first entries of a pass. A clone shares the keys of a complete pass.
#[derive(Clone, Default)]
pub(super) struct Sorter {
    /// The entries of a pass that is not complete yet.
    entries: BTreeSet<SortEntry>,
    /// The memory of those entries.
    bytes: usize,
    /// Is charged for what they take beyond the first step; `None` if they must not take more.
    extra_memory: Option<Permit>,
    /// Whether an entry was left out for lack of memory.
    has_overflowed: bool,
    /// The keys of a complete pass.
    sorted: Option<Arc<SortedKeys>>,
    /// How many of those keys were returned.
    returned: usize,
    /// The last entry of the previous pass.
    last: Option<SortEntry>,
    /// The first entry that this pass has left out.
    cutoff: Option<SortEntry>,
}

struct SortedKeys {
    keys: Vec<Bytes>,
    _extra_memory: Option<Permit>,
}

impl Sorter {
    /// Creates a sorter that charges further memory to an empty permit.
    pub(super) fn with_extra_memory(permit: Permit) -> Self {
        Self { extra_memory: Some(permit), ..Self::default() }
    }

    /// Reports whether the range is too large to be sorted in one pass.
    pub(super) const fn has_overflowed(&self) -> bool {
        self.has_overflowed
    }

    /// Reports whether the pass has read the whole range.
    pub(super) const fn is_complete(&self) -> bool {
        self.sorted.is_some()
    }

    /// Adds `entry` if it belongs to this pass. Keeps the first entries that fit into memory, and
    /// at most one more than `left`: that one tells whether the limit leaves something out.
    pub(super) fn add(&mut self, entry: SortEntry, left: usize) {
        let was_returned = self.last.as_ref().is_some_and(|last| entry <= *last);
        let is_cut_off = self.cutoff.as_ref().is_some_and(|cutoff| entry >= *cutoff);
        if was_returned || is_cut_off {
            return;
        }

        self.bytes += entry.memory();
        self.entries.insert(entry);

        // One entry always stays, so that each pass makes progress.
        while self.entries.len() > 1 && (self.entries.len() - 1 > left || !self.reserve()) {
            self.cutoff = self.entries.pop_last();
            self.bytes -= self.cutoff.as_ref().map_or(0, SortEntry::memory);
        }
    }

    /// Reports whether the entries may stay in memory, and grows the permit if they need that.
    fn reserve(&mut self) -> bool {
        let needed = self.bytes.saturating_sub(STEP_BYTES).next_multiple_of(STEP_BYTES);
        let fits = match &mut self.extra_memory {
            None => needed == 0,
            Some(permit) if needed <= permit.amount() => true,
            // A sorter leaves as much of the client's share as it takes, so that the client's
            // responses can still be sent.
            Some(permit) => permit.try_resize(2 * needed) && permit.try_resize(needed),
        };

        self.has_overflowed |= !fits;
        fits
    }

    /// Ends the pass, and frees all but the keys of its entries.
    pub(super) fn complete(&mut self) {
        // Only another pass needs to know where this one ends.
        self.last = if self.cutoff.is_some() { self.entries.last().cloned() } else { None };
        self.cutoff = None;

        let entries = std::mem::take(&mut self.entries).into_iter();
        let keys: Vec<Bytes> = entries.map(|entry| entry.key).collect();
        self.bytes = 0;

        let key_bytes: usize = keys.iter().map(|key| KEY_BYTES + key.len()).sum();
        let extra_bytes = key_bytes.saturating_sub(STEP_BYTES);
        let extra_memory = self.extra_memory.as_mut().map(|permit| permit.take(extra_bytes));
        self.sorted = Some(Arc::new(SortedKeys { keys, _extra_memory: extra_memory }));
    }

    /// Returns the next key of the complete pass.
    pub(super) fn pop(&mut self) -> Option<Bytes> {
        let key = self.sorted.as_ref()?.keys.get(self.returned)?.clone();
        self.returned += 1;
        Some(key)
    }

    /// Starts another pass once all keys were taken. Returns `false` if none is needed.
    pub(super) fn start_next_pass(&mut self) -> bool {
        self.sorted = None;
        self.returned = 0;
        self.last.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::{Budget, permit};

    const KEYS: usize = 40;
    const VALUE_BYTES: usize = 256 << 10;

    /// Sorts 10 MiB of values, which descend as their keys ascend. Returns the number of passes.
    fn passes(budget: &Budget) -> usize {
        let mut sorter = Sorter::with_extra_memory(permit(budget, "user"));
        let mut keys = Vec::new();

        for pass in 1.. {
            for key in 0..KEYS as u8 {
                let value = SortKey::Value(vec![u8::MAX - key; VALUE_BYTES].into());
                sorter.add(SortEntry { rank: Rank::Ascending(value), key: vec![key].into() }, KEYS);
                assert!(sorter.bytes <= STEP_BYTES + budget.capacity() / 2);
            }
            sorter.complete();
            assert!(budget.used() < VALUE_BYTES, "only the keys are kept");

            keys.extend(std::iter::from_fn(|| sorter.pop()).map(|key| key[0]));
            if !sorter.start_next_pass() {
                assert!(keys.into_iter().eq((0..KEYS as u8).rev()));
                return pass;
            }
        }
        unreachable!("the loop has no end")
    }

    #[test]
    fn a_range_takes_one_pass_if_it_fits_the_budget() {
        assert_eq!(passes(&Budget::new("large", 64 << 20)), 1);
        assert_eq!(passes(&Budget::new("medium", 16 << 20)), 2);
        assert_eq!(passes(&Budget::new("small", 8 << 20)), 3);
    }

    #[test]
    fn sorted_keys_are_charged_once_and_only_beyond_the_first_step() {
        let budget = Budget::new("responses", 64 << 20);
        for (key_bytes, charged_mib) in [(3 << 20, 0), (6 << 20, 2)] {
            let mut sorter = Sorter::with_extra_memory(permit(&budget, "user"));
            for key in 0..KEYS as u8 {
                let rank = Rank::Ascending(SortKey::Number(0));
                sorter.add(SortEntry { rank, key: vec![key; key_bytes / KEYS].into() }, KEYS);
            }
            sorter.complete();

            let _clone = sorter.clone();
            assert_eq!(budget.used() >> 20, charged_mib);
        }
    }
}
