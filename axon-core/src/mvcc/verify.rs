//! Reads every row of a base and compares their totals with the expected ones.
//!
//! The *totals* are the number of rows, their bytes and their hash.

use super::row_checksums::{RowHasher, Totals, verify_checksum};
use crate::machine::corrupt;
use crate::runtime;
use crate::storage::{Result, Space, StateView, all_rows};
use bytes::Bytes;

/// Fails unless a search for `key` finds the `row` that a scan has found. Damage to the engine's
/// index can mislead a search while a scan still succeeds.
pub(super) fn check_search(
    view: &dyn StateView,
    space: Space,
    key: &[u8],
    row: &Bytes,
) -> Result<()> {
    if let Some(checksummed) = view.get(space, key)?
        && verify_checksum(space, key, checksummed)? == row
    {
        return Ok(());
    }
    let place = format!("{space:?} {}", key.escape_ascii());
    Err(corrupt("a row cannot be found by its key", place))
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

/// Reads every row of a base, and returns their totals.
pub fn scrub(view: &dyn StateView) -> Result<Totals> {
    let mut totals = Totals::default();
    let mut hasher = RowHasher::default();

    for found in all_rows(view, None) {
        let (space, (key, checksummed)) = found?;

        // The totals are themselves a row of `meta`, and do not cover that space.
        if space == Space::Meta {
            continue;
        }
        runtime::throttle();

        let row = verify_checksum(space, &key, checksummed)?;
        check_search(view, space, &key, &row)?;
        totals.add(&mut hasher, space, &key, &row);
    }
    Ok(totals)
}
