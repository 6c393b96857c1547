//! The index of the values: where each of them is in its file.
//!
//! A row is a block of adjacent values of one file, under the id of the first value that it ever
//! had. So the index takes a few bytes for each value, and mostly stays in the cache.

use crate::error::StorageError;
use crate::runtime::{codec, lock};
use crate::storage::redb::database::Tables;
use crate::storage::{Direction, Result, RowChange, StateView, Table};
use bytes::Bytes;
use std::ops::Bound;
use std::sync::Mutex;

/// The most values of a block. A read decodes all of them.
const BLOCK_VALUES_MAX: usize = 32;

/// The lowest key of a block. The manifest comes before it.
const FIRST_KEY: &[u8] = &[0; 8];

/// The place of a value in its file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct ValueLocation {
    pub id: u64,
    pub offset: u64,
    pub len: u64,
}

/// A row of the index.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct IndexBlock {
    pub first_id: u64,
    /// In ascending order of ids and of offsets.
    pub locations: Vec<ValueLocation>,
}

impl IndexBlock {
    pub(super) fn new(first_id: u64) -> Self {
        Self { first_id, locations: Vec::new() }
    }

    pub(super) fn is_full(&self) -> bool {
        self.locations.len() >= BLOCK_VALUES_MAX
    }

    /// Removes the sorted `ids`. Returns the size of their values; `None` if the block has none.
    pub(super) fn remove(&mut self, ids: &[u64]) -> Option<u64> {
        let is_removed = |location: &mut ValueLocation| ids.binary_search(&location.id).is_ok();
        let removed = self.locations.extract_if(.., is_removed);
        removed.map(|location| location.len).reduce(u64::saturating_add)
    }

    /// Returns the change that stores the block, or removes it if it is empty.
    ///
    /// Each location is stored as three numbers: its distance from the previous one in ids and in
    /// bytes, and its length.
    pub(super) fn row(&self) -> RowChange {
        let mut previous = ValueLocation { id: self.first_id, ..ValueLocation::default() };
        let mut deltas = Vec::with_capacity(self.locations.len());
        for location in &self.locations {
            let gap = location.offset - (previous.offset + previous.len);
            deltas.push((location.id - previous.id, gap, location.len));
            previous = *location;
        }

        let value = if deltas.is_empty() { None } else { Some(codec::encode(&deltas)) };
        RowChange { table: Table::Values, key: key(self.first_id), value }
    }

    fn decode(key: &[u8], row: &[u8]) -> Option<Self> {
        let first_id = id(key)?;
        let deltas: Vec<(u64, u64, u64)> = codec::decode(row).ok()?;

        let mut locations = Vec::with_capacity(deltas.len());
        let mut id = first_id;
        let mut end = 0_u64;
        for (id_delta, gap, len) in deltas {
            id = id.checked_add(id_delta)?;
            let offset = end.checked_add(gap)?;
            end = offset.checked_add(len)?;
            locations.push(ValueLocation { id, offset, len });
        }
        Some(Self { first_id, locations })
    }
}

/// The blocks that were read last from one commit. Keys that are listed together were often written
/// together, and their values are then in the same block.
#[derive(Default)]
pub(crate) struct RecentBlocks([Mutex<Vec<ValueLocation>>; 32]);

impl RecentBlocks {
    /// Returns the location of the value `id`. `tables` must be the same in all calls.
    pub(super) fn locate(&self, tables: &Tables, id: u64) -> Result<Option<ValueLocation>> {
        let slot = &self.0[id as usize / BLOCK_VALUES_MAX % self.0.len()];
        let search =
            |locations: &[ValueLocation]| locations.iter().find(|known| known.id == id).copied();
        if let Some(location) = search(&lock(slot)) {
            return Ok(Some(location));
        }

        let Some(block) = find(tables, id)? else { return Ok(None) };
        let location = search(&block.locations);
        *lock(slot) = block.locations;
        Ok(location)
    }
}

/// Returns the key of a value, or of the block that starts with it.
pub(super) fn key(id: u64) -> Bytes {
    Bytes::copy_from_slice(&id.to_be_bytes())
}

/// Decodes a [`key`].
pub(super) fn id(key: &[u8]) -> Option<u64> {
    key.try_into().ok().map(u64::from_be_bytes)
}

/// Reads the only block that may have `id`.
pub(super) fn find(tables: &Tables, id: u64) -> Result<Option<IndexBlock>> {
    last_up_to(tables, &id.to_be_bytes())
}

/// Reads the last block whose key is at most `key`.
fn last_up_to(tables: &Tables, key: &[u8]) -> Result<Option<IndexBlock>> {
    let mut blocks =
        blocks(tables, Bound::Included(FIRST_KEY), Bound::Included(key), Direction::Reverse)?;
    blocks.next().transpose()
}

/// Reads the blocks that may have values between two bounds.
pub(super) fn scan<'a>(
    tables: &'a Tables,
    start: Bound<&[u8]>,
    end: Bound<&[u8]>,
    direction: Direction,
) -> Result<impl Iterator<Item = Result<IndexBlock>> + Send + use<'a>> {
    // The value at the start may be in a block with a lower key.
    let first = match start {
        Bound::Included(key) | Bound::Excluded(key) => last_up_to(tables, key)?,
        Bound::Unbounded => None,
    };

    let first_key = key(first.map_or(0, |block| block.first_id));
    blocks(tables, Bound::Included(&first_key), end, direction)
}

/// Reads the blocks whose keys are between two bounds.
pub(super) fn blocks<'a>(
    tables: &'a Tables,
    start: Bound<&[u8]>,
    end: Bound<&[u8]>,
    direction: Direction,
) -> Result<impl Iterator<Item = Result<IndexBlock>> + Send + use<'a>> {
    let damaged = || StorageError::corrupt(&tables.database.path, "the index of values is damaged");

    let rows = tables.scan(Table::Values, start, end, direction)?;
    Ok(rows.map(move |row| {
        let (key, row) = row?;
        IndexBlock::decode(&key, &row).ok_or_else(damaged)
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_layout_of_a_block_never_changes() {
        let locations = vec![
            ValueLocation { id: 8, offset: 100, len: 5 },
            ValueLocation { id: 11, offset: 107, len: 9 },
        ];
        let block = IndexBlock { first_id: 7, locations };
        let row = [1, 2, 1, 100, 5, 3, 2, 9];

        assert_eq!(block.row().value.as_deref(), Some(&row[..]));
        assert_eq!(IndexBlock::decode(&key(7), &row), Some(block));
        assert_eq!(IndexBlock::decode(&key(u64::MAX), &row), None);
    }
}
