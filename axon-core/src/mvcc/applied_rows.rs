//! The applied state as an engine would store it, for a backup when no checkpoint can be written.

use super::row_checksums::add_checksum;
use super::view::StateVersion;
use crate::storage::{Direction, Result, RowChange, Rows, StateView, Table};
use bytes::{Bytes, BytesMut};
use std::ops::{Bound, RangeBounds};

/// The rows that a checkpoint of `state_version` would have, with their checksums.
pub(super) struct AppliedRows {
    pub state_version: StateVersion,
    /// The rows of `meta`, in key order.
    pub meta: Vec<RowChange>,
}

impl StateView for AppliedRows {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>> {
        let only = Bound::Included(key);
        let found = self.scan(table, only, only, Direction::Forward)?.next().transpose()?;
        Ok(found.map(|(_, row)| row))
    }

    fn scan(
        &self,
        table: Table,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        direction: Direction,
    ) -> Result<Rows<'_>> {
        if table == Table::Meta {
            let mut rows = self.meta.clone();
            rows.retain(|row| RangeBounds::<[u8]>::contains(&(start, end), &row.key[..]));
            if direction == Direction::Reverse {
                rows.reverse();
            }
            return Ok(Box::new(
                rows.into_iter().filter_map(|row| Some(Ok((row.key, row.value?)))),
            ));
        }

        let rows = self.state_version.layers().scan(table, start, end, direction)?.present();
        Ok(Box::new(rows.map(move |found| {
            let (key, row) = found?;
            let checksummed = add_checksum(table, &key, &row, &mut BytesMut::new());
            Ok((key, checksummed))
        })))
    }
}
