//! Reads every row of a checkpoint and checks their number, total size and hash.

use super::row_checksums::{RowHasher, Totals, verified};
use crate::machine::corrupt;
use crate::runtime;
use crate::storage::{Result, StateView, Table, visit_all};
use std::ops::ControlFlow;

/// Fails unless a search for `key` finds the `row` that a scan has found. Damage to the engine's
/// index can mislead a search while a scan still succeeds.
pub(super) fn check_search(
    view: &dyn StateView,
    table: Table,
    key: &[u8],
    row: &[u8],
) -> Result<()> {
    if let Some(checksummed) = view.get(table, key)?
        && verified(table, key, &checksummed)? == row
    {
        return Ok(());
    }
    let location = format!("{table:?} {}", key.escape_ascii());
    Err(corrupt("a row cannot be found by its key", location))
}

/// Fails if the totals that were `found` are not the `expected` ones.
pub(super) fn compare(found: Totals, expected: Totals) -> Result<()> {
    if found == expected {
        return Ok(());
    }
    let reason = if found.rows == expected.rows {
        "a row has changed".into()
    } else {
        format!("found {:?} rows, expected {:?}", found.rows, expected.rows)
    };
    Err(corrupt("state hash mismatch", reason))
}

/// Reads every row of a checkpoint, and returns their totals.
pub fn scrub(view: &dyn StateView) -> Result<Totals> {
    let mut totals = Totals::default();
    let mut hasher = RowHasher::default();

    let _ = visit_all(view, None, |table, key, checksummed| {
        // The totals are themselves a row of `meta`, and do not cover that table.
        if table != Table::Meta {
            runtime::pause_if_paced();

            let row = verified(table, key, checksummed)?;
            check_search(view, table, key, row)?;
            totals.add(&mut hasher, table, key, row);
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(totals)
}
