//! Merges layers of rows into one ordered sequence.
//!
//! If several layers have a key, the newest one wins, and a deletion hides the older rows. Each
//! layer must be sorted and have each key once. Layers are read lazily.

use super::{Direction, Result, Row};
use bytes::Bytes;
use std::iter::Peekable;

/// A key and its row; `None` if the key was deleted.
pub(crate) type KeyRow = (Bytes, Option<Bytes>);

/// The rows of a layer.
pub(crate) type Layer<'a> = Box<dyn Iterator<Item = Result<KeyRow>> + Send + 'a>;

/// The merged rows of the layers, which are sorted newest first. Ends after the first error.
pub(crate) struct Merge<'a> {
    layers: Vec<Peekable<Layer<'a>>>,
    direction: Direction,
}

impl<'a> Merge<'a> {
    pub(crate) fn new(layers: Vec<Layer<'a>>, direction: Direction) -> Self {
        Self { layers: layers.into_iter().map(Iterator::peekable).collect(), direction }
    }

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
        let mut first: Option<(usize, &Bytes)> = None;

        for (position, layer) in self.layers.iter_mut().enumerate() {
            let key = match layer.peek() {
                Some(Ok((key, _))) => key,
                Some(Err(_)) => return Some(position),
                None => continue,
            };
            if first.is_none_or(|(_, first_key)| self.direction.compare(key, first_key).is_lt()) {
                first = Some((position, key));
            }
        }
        first.map(|(position, _)| position)
    }
}

impl Iterator for Merge<'_> {
    type Item = Result<KeyRow>;

    fn next(&mut self) -> Option<Self::Item> {
        // Most scans soon have only one layer left, whose rows need no comparison.
        if self.layers.len() > 1 {
            self.layers.retain_mut(|layer| layer.peek().is_some());
        }
        let position = if self.layers.len() == 1 { 0 } else { self.next_layer()? };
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
