//! Merges the layers of a state, the overlays and the base, into one ordered map.

use super::base::Base;
use super::overlay::Overlay;
use crate::machine::ReadRows;
use crate::storage::merge::{Layer, Merge};
use crate::storage::{Direction, Result, Row, Space};
use bytes::Bytes;
use std::ops::Bound;

/// The layers of a state, at a sequence number of the active overlay.
#[derive(Clone, Copy)]
pub(crate) struct Layers<'a> {
    pub active: &'a Overlay,
    pub sequence: u64,
    pub frozen: Option<&'a Overlay>,
    pub base: &'a Base,
}

impl<'a> Layers<'a> {
    /// Reads one row.
    pub(crate) fn get(self, space: Space, key: &Bytes) -> Result<Option<Bytes>> {
        match self.in_overlays(space, key) {
            Some(row) => Ok(row),
            None => self.base.get(space, key),
        }
    }

    /// Reads one row if it is in memory.
    pub(crate) fn cached(self, space: Space, key: &[u8]) -> Option<Result<Option<Bytes>>> {
        match self.in_overlays(space, key) {
            Some(row) => Some(Ok(row)),
            None => self.base.cached(space, key),
        }
    }

    /// Reads one row from the overlays; `None` if only the base may have it.
    #[allow(clippy::option_option, reason = "the inner one is a row or its deletion")]
    pub(super) fn in_overlays(self, space: Space, key: &[u8]) -> Option<Option<Bytes>> {
        self.overlays().find_map(|(overlay, sequence)| overlay.get(space, key, sequence))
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
        for (overlay, sequence) in self.overlays() {
            layers.push(Box::new(overlay.scan(space, (start, end), sequence, direction).map(Ok)));
        }

        let base = self.base.scan(space, start, end, direction)?;
        layers.push(Box::new(base.map(|row| row.map(|(key, row)| (key, Some(row))))));

        Ok(Merge::new(layers, direction))
    }

    /// Returns the overlays, newest first, each with the sequence number at which it is read.
    fn overlays(self) -> impl Iterator<Item = (&'a Overlay, u64)> {
        // The frozen overlay does not change any more: all of it is visible.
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
