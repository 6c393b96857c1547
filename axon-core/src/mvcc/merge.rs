//! Merges the layers of a state, the overlays and the base, into one ordered map.
//!
//! If several layers have a key, the newest one wins, and a deletion hides the older rows. Each
//! layer must be sorted and have each key once. Layers are read lazily.

use super::base::Base;
use super::overlay::{KeyRow, Overlay};
use super::row_checksums::unseal;
use crate::machine::ReadRows;
use crate::storage::{Direction, Result, Row, Space};
use bytes::Bytes;
use std::cmp::Ordering;
use std::iter::Peekable;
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
        match self.overlays().find_map(|(overlay, sequence)| overlay.get(space, key, sequence)) {
            Some(row) => Ok(row),
            None => self.base.get(space, key),
        }
    }

    /// Reads one row if it is in memory.
    pub(crate) fn cached(self, space: Space, key: &[u8]) -> Option<Result<Option<Bytes>>> {
        match self.overlays().find_map(|(overlay, sequence)| overlay.get(space, key, sequence)) {
            Some(row) => Some(Ok(row)),
            None => self.base.cached(space, key),
        }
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

        let base = self.base.view.scan(space, start, end, direction)?;
        layers.push(Box::new(base.map(move |row| {
            let (key, sealed) = row?;
            let row = unseal(space, &key, sealed)?;
            Ok((key, Some(row)))
        })));

        Ok(Merge { layers: layers.into_iter().map(Iterator::peekable).collect(), direction })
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

/// The rows of a layer.
type Layer<'a> = Box<dyn Iterator<Item = Result<KeyRow>> + Send + 'a>;

/// The merged rows of the layers, which are sorted newest first. Ends after the first error.
pub(crate) struct Merge<'a> {
    layers: Vec<Peekable<Layer<'a>>>,
    direction: Direction,
}

impl<'a> Merge<'a> {
    /// Skips the deleted keys.
    pub(crate) fn present(self) -> impl Iterator<Item = Result<Row>> + Send + use<'a> {
        self.filter_map(|found| match found {
            Ok((key, Some(row))) => Some(Ok((key, row))),
            Ok((_, None)) => None,
            Err(error) => Some(Err(error)),
        })
    }

    /// Returns the layer to take the next item from: one that has failed, or else the one whose
    /// next key comes first. Of layers with the same key, that is the newest.
    fn next_layer(&mut self) -> Option<usize> {
        let earlier =
            if self.direction == Direction::Reverse { Ordering::Greater } else { Ordering::Less };
        let mut first: Option<(usize, &Bytes)> = None;

        for (position, layer) in self.layers.iter_mut().enumerate() {
            let key = match layer.peek() {
                Some(Ok((key, _))) => key,
                Some(Err(_)) => return Some(position),
                None => continue,
            };
            if first.is_none_or(|(_, first_key)| key.cmp(first_key) == earlier) {
                first = Some((position, key));
            }
        }
        first.map(|(position, _)| position)
    }
}

impl Iterator for Merge<'_> {
    type Item = Result<KeyRow>;

    fn next(&mut self) -> Option<Self::Item> {
        let position = self.next_layer()?;
        let found = self.layers[position].next()?;

        match &found {
            // Skip the rows that this one hides in older layers.
            Ok((key, _)) => {
                for older in &mut self.layers[position + 1..] {
                    older.next_if(|row| row.as_ref().is_ok_and(|(other, _)| other == key));
                }
            }
            Err(_) => self.layers.clear(),
        }
        Some(found)
    }
}
