//! A [`StateStore`] in memory.
//!
//! Each table is an ordered map of chunks of sorted rows. A commit copies the map of chunks and the
//! chunks that it changes, and shares the others with open views. So it copies little more than the
//! changed rows and 1/200 of all others.

use crate::runtime::lock;
use crate::storage::{
    Direction, Replacement, Result, Row, RowChange, Rows, StateStore, StateView, Table, is_inverted,
};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds};
use std::sync::{Arc, Mutex};

/// A chunk is split when it has more rows.
const CHUNK_ROWS_MAX: usize = 256;

/// Sorted rows, which views share until a commit changes them.
type Chunk = Arc<Vec<Row>>;

/// The rows of one table.
#[derive(Clone, Default)]
struct TableMap {
    /// The chunks by the lowest key that each ever had. No chunk is empty.
    chunks: BTreeMap<Bytes, Chunk>,
}

impl TableMap {
    /// Returns the only chunk that may have `key`, with the key that it is filed under.
    fn chunk_of(&self, key: &[u8]) -> Option<(&Bytes, &Chunk)> {
        self.chunks.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back()
    }

    /// Sets the row of `key`, or removes it if `value` is `None`.
    fn set(&mut self, key: &Bytes, value: Option<&Bytes>) {
        // A key below all chunks goes into the first one, which is then filed under that key.
        let found = self.chunk_of(key).or_else(|| self.chunks.first_key_value());
        let chunk_key = found.map_or(key, |(chunk_key, _)| chunk_key).clone();
        let mut chunk = self.chunks.remove(&chunk_key).unwrap_or_default();

        let rows = Arc::make_mut(&mut chunk);
        match (rows.binary_search_by(|(known, _)| known.cmp(key)), value) {
            (Ok(position), Some(value)) => {
                let (_, old_value) = &mut rows[position];
                *old_value = value.clone();
            }
            (Ok(position), None) => drop(rows.remove(position)),
            (Err(gap), Some(value)) => rows.insert(gap, (key.clone(), value.clone())),
            (Err(_), None) => {}
        }

        if rows.len() > CHUNK_ROWS_MAX {
            let upper_half = rows.split_off(rows.len() / 2);
            let (lowest, _) = &upper_half[0];
            self.chunks.insert(lowest.clone(), Arc::new(upper_half));
        }
        if let Some((lowest, _)) = rows.first() {
            self.chunks.insert(chunk_key.min(lowest.clone()), chunk);
        }
    }

    fn get(&self, key: &[u8]) -> Option<Bytes> {
        let (_, rows) = self.chunk_of(key)?;
        let position = rows.binary_search_by(|(known, _)| known.as_ref().cmp(key)).ok()?;
        let (_, value) = &rows[position];
        Some(value.clone())
    }

    /// Returns the rows between two bounds, which must not be [inverted](is_inverted).
    fn scan<'a>(
        &'a self,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
    ) -> impl DoubleEndedIterator<Item = Row> + Send + use<'a> {
        // The last chunk that starts at or before the start may have rows in the range.
        let first_chunk = match start {
            Bound::Included(key) | Bound::Excluded(key) => self.chunk_of(key),
            Bound::Unbounded => None,
        };
        let chunks_start = match first_chunk {
            Some((chunk_key, _)) => Bound::Included(chunk_key.as_ref()),
            None => Bound::Unbounded,
        };
        let chunks = self.chunks.range::<[u8], _>((chunks_start, end));

        // The first and the last chunk may reach beyond the bounds.
        let keys = (start.map(Bytes::copy_from_slice), end.map(Bytes::copy_from_slice));
        let rows = chunks.flat_map(|(_, rows)| rows.iter());
        rows.filter(move |(key, _)| keys.contains(key)).cloned()
    }
}

type Tables = [TableMap; Table::ALL.len()];

/// A [`StateStore`] in memory. Clones share it.
#[derive(Clone, Default)]
pub struct MemState(Arc<Mutex<Arc<Tables>>>);

opaque_debug!(MemState);

impl MemState {
    /// Creates an empty state.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    fn current(&self) -> Arc<Tables> {
        lock(&self.0).clone()
    }

    fn publish(&self, tables: Tables) {
        *lock(&self.0) = Arc::new(tables);
    }
}

impl StateStore for MemState {
    fn view(&self) -> Result<Arc<dyn StateView>> {
        Ok(Arc::new(MemView(self.current())))
    }

    fn commit(&self, changes: &mut dyn Iterator<Item = RowChange>) -> Result<()> {
        let mut tables = (*self.current()).clone();
        for RowChange { table, key, value } in changes {
            tables[table.index()].set(&key, value.as_ref());
        }
        self.publish(tables);
        Ok(())
    }

    fn replace(&self) -> Result<Box<dyn Replacement>> {
        Ok(Box::new(MemReplacement { store: self.clone(), tables: Tables::default() }))
    }

    fn disk_bytes(&self) -> u64 {
        0
    }
}

struct MemView(Arc<Tables>);

impl StateView for MemView {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>> {
        Ok(self.0[table.index()].get(key))
    }

    fn scan(
        &self,
        table: Table,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        direction: Direction,
    ) -> Result<Rows<'_>> {
        if is_inverted(start, end) {
            return Ok(Box::new(std::iter::empty()));
        }

        let rows = self.0[table.index()].scan(start, end);
        Ok(if direction == Direction::Reverse {
            Box::new(rows.rev().map(Ok))
        } else {
            Box::new(rows.map(Ok))
        })
    }
}

struct MemReplacement {
    store: MemState,
    tables: Tables,
}

impl Replacement for MemReplacement {
    fn put(&mut self, table: Table, key: &[u8], value: &[u8]) -> Result<()> {
        let key = Bytes::copy_from_slice(key);
        let value = Bytes::copy_from_slice(value);
        self.tables[table.index()].set(&key, Some(&value));
        Ok(())
    }

    fn finish(self: Box<Self>) -> Result<()> {
        self.store.publish(self.tables);
        Ok(())
    }
}
