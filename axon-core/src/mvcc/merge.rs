//! Merges the layers of a state, the memtables and the base, into one ordered map.

use super::base::Base;
use super::memtable::Memtable;
use crate::machine::ReadRows;
use crate::storage::merge::{Layer, Merge};
use crate::storage::{Direction, Result, Row, Space};
use bytes::Bytes;
use std::ops::Bound;

/// The layers of a state, at a sequence number of the active memtable.
#[derive(Clone, Copy)]
pub(crate) struct Layers<'a> {
    pub active: &'a Memtable,
    pub sequence: u64,
    pub frozen: Option<&'a Memtable>,
    pub base: &'a Base,
}

impl<'a> Layers<'a> {
    /// Reads one row.
    pub(crate) fn get(self, space: Space, key: &Bytes) -> Result<Option<Bytes>> {
        match self.in_memtables(space, key) {
            Some(row) => Ok(row),
            None => self.base.get(space, key),
        }
    }

    /// Reads one row if it is in memory.
    pub(crate) fn cached(self, space: Space, key: &[u8]) -> Option<Result<Option<Bytes>>> {
        match self.in_memtables(space, key) {
            Some(row) => Some(Ok(row)),
            None => self.base.cached(space, key),
        }
    }

    /// Reads one row from the memtables; `None` if only the base may have it.
    #[allow(clippy::option_option, reason = "the inner one is a row or its deletion")]
    pub(super) fn in_memtables(self, space: Space, key: &[u8]) -> Option<Option<Bytes>> {
        self.memtables().find_map(|(memtable, sequence)| memtable.get(space, key, sequence))
    }

    /// Reads the rows between two bounds, in ascending or descending order of keys.
    pub(crate) fn scan(
        self,
        space: Space,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        direction: Direction,
    ) -> Result<Merge<'a>> {
        let mut layers: Vec<Layer<'a>> = Vec::with_capacity(3);
        for (memtable, sequence) in self.memtables() {
            layers.push(Box::new(memtable.scan(space, (start, end), sequence, direction).map(Ok)));
        }

        let base = self.base.scan(space, start, end, direction)?;
        layers.push(Box::new(base.map(|row| row.map(|(key, row)| (key, Some(row))))));

        Ok(Merge::new(layers, direction))
    }

    /// Returns the memtables, newest first, each with the sequence number at which it is read.
    fn memtables(self) -> impl Iterator<Item = (&'a Memtable, u64)> {
        // The frozen memtable does not change any more: all of it is visible.
        let frozen = self.frozen.map(|frozen| (frozen, u64::MAX));
        std::iter::once((self.active, self.sequence)).chain(frozen)
    }
}

impl ReadRows for Layers<'_> {
    fn get(&self, space: Space, key: &Bytes) -> Result<Option<Bytes>> {
        Layers::get(*self, space, key)
    }

    fn scan(
        &self,
        space: Space,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
    ) -> Result<Box<dyn Iterator<Item = Result<Row>> + '_>> {
        Ok(Box::new(Layers::scan(*self, space, start, end, Direction::Forward)?.present()))
    }
}
