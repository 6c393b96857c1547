//! Merges the layers of a state, the memtables and the checkpoint, into one ordered map.

use super::checkpoint::Checkpoint;
use super::memtable::Memtable;
use crate::machine::ReadRows;
use crate::storage::merge::{Layer, Merge};
use crate::storage::{Direction, Result, Row, Table};
use bytes::Bytes;
use std::ops::{Bound, ControlFlow};

/// The layers of a state, at a sequence number of the active memtable.
#[derive(Clone, Copy)]
pub(crate) struct Layers<'a> {
    pub active: &'a Memtable,
    pub sequence: u64,
    pub frozen: Option<&'a Memtable>,
    pub checkpoint: &'a Checkpoint,
}

impl<'a> Layers<'a> {
    /// Reads one row.
    pub(crate) fn get(self, table: Table, key: &Bytes) -> Result<Option<Bytes>> {
        match self.in_memtables(table, key) {
            Some(row) => Ok(row),
            None => self.checkpoint.get(table, key),
        }
    }

    /// Reads one row if it is in memory.
    pub(crate) fn cached(self, table: Table, key: &[u8]) -> Option<Result<Option<Bytes>>> {
        match self.in_memtables(table, key) {
            Some(row) => Some(Ok(row)),
            None => self.checkpoint.cached(table, key),
        }
    }

    /// Reads one row from the memtables; `None` if only the checkpoint may have it.
    #[allow(clippy::option_option, reason = "the inner one is a row or its deletion")]
    pub(super) fn in_memtables(self, table: Table, key: &[u8]) -> Option<Option<Bytes>> {
        self.memtables().find_map(|(memtable, sequence)| memtable.get(table, key, sequence))
    }

    /// Reads the rows between two bounds, in ascending or descending order of keys.
    pub(crate) fn scan(
        self,
        table: Table,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        direction: Direction,
    ) -> Result<Merge<'a>> {
        let mut layers = self.scan_memtables(table, start, end, direction);

        let checkpoint = self.checkpoint.scan(table, start, end, direction)?;
        layers.push(Box::new(checkpoint.map(|row| row.map(|(key, row)| (key, Some(row))))));

        Ok(Merge::new(layers, direction))
    }

    /// Passes the rows of a [`scan`](Self::scan) to `visitor`, without copying those of the
    /// checkpoint. A deleted key has no row.
    pub(crate) fn visit(
        self,
        table: Table,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        direction: Direction,
        mut visitor: impl FnMut(&[u8], Option<&[u8]>) -> Result<ControlFlow<()>>,
    ) -> Result<ControlFlow<()>> {
        let mut newer = Merge::new(self.scan_memtables(table, start, end, direction), direction);
        let mut head = newer.next().transpose()?;

        let visited = self.checkpoint.visit(table, start, end, direction, &mut |key, row| {
            // The rows of the memtables up to this key come first, and the last may replace it.
            while let Some((newer_key, newer_row)) =
                head.take_if(|(newer_key, _)| direction.compare(newer_key, key).is_le())
            {
                head = newer.next().transpose()?;
                let flow = visitor(&newer_key, newer_row.as_deref())?;
                if flow.is_break() || newer_key == key {
                    return Ok(flow);
                }
            }
            visitor(key, Some(row))
        })?;
        if visited.is_break() {
            return Ok(visited);
        }

        for found in head.map(Ok).into_iter().chain(newer) {
            let (key, row) = found?;
            if visitor(&key, row.as_deref())?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Returns a scan of each memtable, newest first.
    fn scan_memtables(
        self,
        table: Table,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        direction: Direction,
    ) -> Vec<Layer<'a>> {
        let mut layers: Vec<Layer<'a>> = Vec::with_capacity(3);
        for (memtable, sequence) in self.memtables() {
            layers.push(Box::new(memtable.scan(table, (start, end), sequence, direction).map(Ok)));
        }
        layers
    }

    /// Returns the memtables, newest first, each with the sequence number at which it is read.
    fn memtables(self) -> impl Iterator<Item = (&'a Memtable, u64)> {
        // The frozen memtable does not change any more: all of it is visible.
        let frozen = self.frozen.map(|frozen| (frozen, u64::MAX));
        std::iter::once((self.active, self.sequence)).chain(frozen)
    }
}

impl ReadRows for Layers<'_> {
    fn get(&self, table: Table, key: &Bytes) -> Result<Option<Bytes>> {
        Layers::get(*self, table, key)
    }

    fn scan(
        &self,
        table: Table,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
    ) -> Result<Box<dyn Iterator<Item = Result<Row>> + '_>> {
        Ok(Box::new(Layers::scan(*self, table, start, end, Direction::Forward)?.present()))
    }
}
