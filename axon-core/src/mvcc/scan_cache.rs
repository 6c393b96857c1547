//! The rows as commands read them: scans do not step over the same deleted rows again.
//!
//! A deleted row stays in a memtable until a checkpoint, and a scan must step over it. The meter
//! cannot charge for that, because replicas make their checkpoints at different times. So some
//! deletes would make any number of cheap scans slow. Instead, a scan that meets a deleted row
//! caches the live rows from there to the last row that it reads, and later scans read that key
//! span from the cache.
//!
//! * The cache is bounded, and is cleared when it is full. So the deleted rows may be stepped over
//!   again, but only after commands have paid for reading as many bytes as the cache holds.
//! * Writes keep it up to date.

use super::memtable::as_slice;
use super::merge::Layers;
use crate::machine::ReadRows;
use crate::machine::meter::{ROW_COST, row_cost};
use crate::sizes::Sizes;
use crate::storage::merge::{KeyRow, Merge};
use crate::storage::{Direction, Result, Row, Table};
use bytes::Bytes;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::{Bound, RangeInclusive};

/// Returns about how much memory an entry of the cache takes.
fn memory(key: &[u8], value: &[u8]) -> u64 {
    row_cost(key.len() + value.len())
}

/// The spans of one table, with all their live rows.
#[derive(Default)]
struct Spans {
    /// The last key of each span by its first one. They do not overlap. The keys share the memory
    /// of a row here, or of a deleted one in a memtable.
    last_by_first: BTreeMap<Bytes, Bytes>,
    rows: BTreeMap<Bytes, Bytes>,
    bytes: u64,
}

impl Spans {
    /// Returns the first and the last key of the span that has `key`.
    fn around(&self, key: &Bytes) -> Option<(&Bytes, &Bytes)> {
        let (first, last) = self.last_by_first.range::<Bytes, _>(..=key).next_back()?;
        (key <= last).then_some((first, last))
    }

    /// Stores the row of `key`, or its absence.
    fn set(&mut self, key: &Bytes, row: Option<&Bytes>) {
        let old = match row {
            Some(row) => self.rows.insert(key.clone(), row.clone()),
            None => self.rows.remove(key),
        };

        self.bytes += row.map_or(0, |row| memory(key, row));
        self.bytes -= old.map_or(0, |old| memory(key, &old));
    }

    /// Adds a span, and merges it with those that it overlaps.
    fn add(&mut self, span: ScannedSpan) {
        for (key, row) in span.rows {
            self.set(&key, Some(&row));
        }

        // Extend the span over those that overlap its ends, and replace all that it then covers.
        let first = self.around(&span.first).map_or(&span.first, |(start, _)| start).clone();
        let last = self.around(&span.last).map_or(&span.last, |(_, end)| end).clone();
        self.remove_spans(first.clone()..=last.clone());

        self.bytes += ROW_COST;
        self.last_by_first.insert(first, last);
    }

    /// Removes the spans that begin in `keys`, but not their rows.
    fn remove_spans(&mut self, keys: RangeInclusive<Bytes>) {
        for _removed in self.last_by_first.extract_if(keys, |_, _| true) {
            self.bytes -= ROW_COST;
        }
    }
}

/// What a scan has read since its first deleted row.
struct ScannedSpan {
    first: Bytes,
    last: Bytes,
    /// All live rows from the first key to the last.
    rows: Vec<Row>,
    bytes: u64,
}

/// Spans of keys in which scans have met deleted rows.
#[derive(Default)]
pub(super) struct ScanCache {
    by_table: RefCell<[Spans; Table::ALL.len()]>,
}

impl ScanCache {
    /// Records that `key` has `row` from now on.
    pub(super) fn update(&mut self, table: Table, key: &Bytes, row: Option<&Bytes>) {
        let spans = &mut self.by_table.get_mut()[table.index()];
        if spans.around(key).is_some() {
            spans.set(key, row);
            self.clear_if_full();
        }
    }

    fn add(&self, table: Table, span: ScannedSpan) {
        self.by_table.borrow_mut()[table.index()].add(span);
        self.clear_if_full();
    }

    fn clear_if_full(&self) {
        let bytes: u64 = self.by_table.borrow().iter().map(|spans| spans.bytes).sum();
        if bytes > Sizes::current().scan_cache_bytes {
            self.by_table.take();
        }
    }
}

/// The current rows, for commands.
pub(super) struct CommandRows<'a> {
    pub layers: Layers<'a>,
    pub cache: &'a ScanCache,
}

impl ReadRows for CommandRows<'_> {
    fn get(&self, table: Table, key: &Bytes) -> Result<Option<Bytes>> {
        self.layers.get(table, key)
    }

    fn scan(
        &self,
        table: Table,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
    ) -> Result<Box<dyn Iterator<Item = Result<Row>> + '_>> {
        assert_ne!(table, Table::Values, "changes of values do not update the cache");

        let mut scan = CachedScan {
            layers: self.layers,
            cache: self.cache,
            table,
            end: end.map(Bytes::copy_from_slice),
            source: RowSource::Layers(self.layers.scan(table, start, end, Direction::Forward)?),
            span: None,
        };
        Ok(Box::new(std::iter::from_fn(move || scan.next_row().transpose())))
    }
}

/// Where a scan finds its next row.
enum RowSource<'a> {
    Layers(Merge<'a>),
    /// In the cache, after this key.
    Cache(Bytes),
}

/// A scan that alternates between the layers and the cache.
struct CachedScan<'a> {
    layers: Layers<'a>,
    cache: &'a ScanCache,
    table: Table,
    end: Bound<Bytes>,
    source: RowSource<'a>,
    /// Dropping the scan adds this to the cache.
    span: Option<ScannedSpan>,
}

impl CachedScan<'_> {
    fn next_row(&mut self) -> Result<Option<Row>> {
        loop {
            let found = match &mut self.source {
                RowSource::Layers(merge) => merge.next().transpose()?,
                RowSource::Cache(after) => {
                    let after = after.clone();
                    self.next_cached(&after)?
                }
            };

            match found {
                Some((key, Some(row))) => {
                    self.record_live(&key, &row);
                    return Ok(Some((key, row)));
                }
                Some((key, None)) => self.record_deleted(key),
                None => return Ok(None),
            }
        }
    }

    /// Returns the next row of the span that has `after`, and moves `source` past that row. At the
    /// end of the span, continues in the layers.
    ///
    /// `None` ends the scan. A key without a row is a deleted one, which only the layers have.
    fn next_cached(&mut self, after: &Bytes) -> Result<Option<KeyRow>> {
        let cache = self.cache;
        let spans = &cache.by_table.borrow()[self.table.index()];

        let span_end = match spans.around(after) {
            Some((_, last)) => last,
            // Another scan has cleared the cache meanwhile, so nothing is left of the span.
            None => after,
        };
        let rest = (Bound::Excluded(after), Bound::Included(span_end));
        let Some((key, row)) = spans.rows.range::<Bytes, _>(rest).next() else {
            // The cache has all live rows of the span, so the rest of it can be skipped.
            return self.resume_in_layers(span_end);
        };
        self.source = RowSource::Cache(key.clone());

        // The span may reach beyond the end of this scan.
        let is_in_range = match &self.end {
            Bound::Included(end) => key <= end,
            Bound::Excluded(end) => key < end,
            Bound::Unbounded => true,
        };
        Ok(if is_in_range { Some((key.clone(), Some(row.clone()))) } else { None })
    }

    /// Switches `source` to the layers, and returns their first row after the key `after`.
    fn resume_in_layers(&mut self, after: &[u8]) -> Result<Option<KeyRow>> {
        let end = as_slice(&self.end);
        let mut merge =
            self.layers.scan(self.table, Bound::Excluded(after), end, Direction::Forward)?;

        let found = merge.next().transpose()?;
        self.source = RowSource::Layers(merge);
        Ok(found)
    }

    /// Adds a live row to the span, if one has begun. Gives up a span that the cache cannot hold.
    fn record_live(&mut self, key: &Bytes, row: &Bytes) {
        let Some(span) = &mut self.span else { return };
        span.last = key.clone();
        span.rows.push((key.clone(), row.clone()));
        span.bytes += memory(key, row);

        if span.bytes > Sizes::current().scan_cache_bytes {
            self.span = None;
        }
    }

    /// Begins or extends the span. If `key` is in a cached span, the scan continues in the cache.
    fn record_deleted(&mut self, key: Bytes) {
        if self.cache.by_table.borrow()[self.table.index()].around(&key).is_some() {
            self.source = RowSource::Cache(key.clone());
        }

        match &mut self.span {
            Some(span) => span.last = key,
            None => {
                self.span =
                    Some(ScannedSpan { first: key.clone(), last: key, rows: Vec::new(), bytes: 0 });
            }
        }
    }
}

impl Drop for CachedScan<'_> {
    fn drop(&mut self) {
        if let Some(span) = self.span.take() {
            self.cache.add(self.table, span);
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::machine::RowUpdate;
    use crate::mvcc::{checkpoint, memtable::Memtable};
    use crate::runtime::simulation;
    use crate::sizes::SHRINK_MAX;
    use crate::storage::StateStore;
    use crate::storage::memory::MemState;
    use proptest::collection::vec;
    use proptest::prelude::*;

    /// Every other key is the successor of the one before it.
    fn key(number: u8) -> Bytes {
        Bytes::copy_from_slice(&[number / 2, 0][..=usize::from(number % 2)])
    }

    proptest! {
        #[test]
        fn a_scan_through_the_cache_finds_the_same_rows(steps in vec((0..5_u8, 0..60_u8, 0..40_u8), 1..60)) {
            // The cache is full after a few large rows.
            simulation::set_shrink(SHRINK_MAX);

            let (checkpoint, _) = checkpoint::load(MemState::new().view().unwrap(), 0).unwrap();
            let active = Memtable::default();
            let mut cache = ScanCache::default();
            let mut sequence = 0;

            for (kind, first, count) in steps {
                let (numbers, new) = match kind {
                    0 => (first..first + count, None),
                    1 => (first..first + 1, None),
                    2 => (first..first + count / 4, Some(Bytes::from(vec![first; 40 * usize::from(count)]))),
                    _ => (0..0, None),
                };
                for key in numbers.map(key) {
                    cache.update(Table::System, &key, new.as_ref());
                    sequence += 1;
                    active.insert(RowUpdate { table: Table::System, key, old: None, new: new.clone() }, sequence);
                }

                // Some scans end early.
                let layers = Layers { active: &active, sequence, frozen: None, checkpoint: &checkpoint };
                let bounds = [key(count), key(count + first)];
                let scan = |rows: &dyn ReadRows| -> Vec<_> {
                    let found = rows.scan(Table::System, Bound::Included(&bounds[0]), Bound::Excluded(&bounds[1]));
                    found.unwrap().take(if kind == 3 { 2 } else { usize::MAX }).collect()
                };
                prop_assert_eq!(scan(&CommandRows { layers, cache: &cache }), scan(&layers));
            }
        }
    }
}
