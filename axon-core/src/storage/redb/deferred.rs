//! Commits scattered changes on a disk that has no space to copy their pages.
//!
//! redb copies each page that a commit changes, and can reuse the old one only later. So deleting a
//! few thousand scattered rows takes a hundred times their size, just when space is shortest.
//!
//! A commit therefore copies pages only within a [`PageBudget`]. Its remaining changes are
//! deferred: stored side by side in separate redb tables, which reads consult first.
//! [`merge_batch`] then moves them to their places, and each batch reuses the pages of earlier
//! ones. Compare the change buffer of `InnoDB`.

use super::database::{RedbTransaction, Tables};
use crate::storage::{Direction, Result, RowChange, Table};
use bytes::Bytes;
use std::ops::Bound;

/// A commit may use the free space divided by this for copies of pages.
const FREE_DIVISOR: u64 = 8;
/// Bytes that are copied for a run of adjacent rows: their page, and one above it.
const RUN_BYTES: u64 = 2 * 4096;

/// The pages that one commit may still copy.
pub(super) struct PageBudget<'a> {
    /// The tables before the commit.
    tables: &'a Tables,
    bytes: u64,
    /// Finding out whether two rows are adjacent takes a read. So each row counts as a run of its
    /// own until only this much is left.
    careful_bytes: u64,
    previous: Option<(Table, Bytes)>,
}

impl<'a> PageBudget<'a> {
    pub(super) fn new(tables: &'a Tables, free_bytes: u64) -> Self {
        let share = free_bytes / FREE_DIVISOR;
        let can_copy_all = tables.database.file.len().is_ok_and(|bytes| bytes < share);
        let bytes = if can_copy_all { u64::MAX } else { share };
        Self { tables, bytes, careful_bytes: bytes / 2, previous: None }
    }

    /// Applies the first `changes` as far as the budget allows, and defers the others.
    pub(super) fn write(
        &mut self,
        transaction: &RedbTransaction<'_>,
        changes: &mut dyn Iterator<Item = RowChange>,
    ) -> Result<()> {
        let mut changes = changes.peekable();

        // An older deferred change would hide one that is applied now.
        if !self.tables.has_deferred() {
            transaction.apply(std::iter::from_fn(|| changes.next_if(|next| self.charge(next))))?;
        }
        transaction.defer(changes)
    }

    /// Charges the pages of `change`. Returns `false` if the budget was used up already.
    fn charge(&mut self, change: &RowChange) -> bool {
        if self.bytes == 0 {
            return false;
        }

        if self.bytes > self.careful_bytes || !self.continues_run(change) {
            // Long keys have larger pages.
            self.bytes = self.bytes.saturating_sub(RUN_BYTES + 4 * change.key.len() as u64);
        }
        true
    }

    /// Reports whether there is no row between the change of the previous call and `change`.
    fn continues_run(&mut self, change: &RowChange) -> bool {
        let previous = self.previous.replace((change.table, change.key.clone()));
        let Some((table, key)) = previous else { return false };

        let start = Bound::Excluded(&key[..]);
        let end = Bound::Excluded(&change.key[..]);
        let between = self.tables.scan_applied(table, start, end, Direction::Forward);
        table == change.table && between.is_ok_and(|mut rows| rows.next().is_none())
    }
}

/// Applies the first deferred changes, as many as `budget` allows. What reads return stays the same.
pub(super) fn merge_batch(
    transaction: &RedbTransaction<'_>,
    mut budget: PageBudget<'_>,
) -> Result<()> {
    let tables = budget.tables;
    let mut merged = Vec::new();

    for table in Table::ALL {
        let all = Bound::Unbounded;
        for found in tables.scan_deferred(table, all, all, Direction::Forward)? {
            let (key, value) = found?;
            let change = RowChange { table, key, value };
            if !budget.charge(&change) {
                break;
            }

            // The row is written a second time, into a page that may be half empty.
            let bytes = change.value.as_ref().map_or(0, |row| change.key.len() + row.len());
            budget.bytes = budget.bytes.saturating_sub(2 * bytes as u64);
            merged.push(change);
        }
    }

    transaction.forget_deferred(&merged)?;
    transaction.apply(merged.into_iter())
}
