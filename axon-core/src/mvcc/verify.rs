//! Reads every row of a base and compares their totals with the expected ones.
//!
//! The *totals* are the number of rows, their bytes and their hash.

use super::row_checksums::{RowHasher, Totals, unseal};
use crate::machine::corrupt;
use crate::runtime;
use crate::storage::{Result, Space, StateView, all_rows};
use bytes::Bytes;

/// The totals of the rows that were read so far.
#[derive(Default)]
pub(super) struct RunningTotals {
    pub(super) found: Totals,
    hasher: RowHasher,
    /// The last row that was read.
    last: Option<(Space, Bytes)>,
}

impl RunningTotals {
    /// Reads about `bytes` more. Returns `true` at the end.
    pub(super) fn read_more(&mut self, view: &dyn StateView, bytes: u64) -> Result<bool> {
        let mut left = bytes;

        for row in all_rows(view, self.last.take()) {
            let (space, (key, sealed)) = row?;

            // The totals are themselves a row of `meta`, and do not cover that space.
            if space == Space::Meta {
                continue;
            }
            runtime::throttle();

            // A damaged index can mislead a search, while the scan still finds the row.
            if view.get(space, &key)?.as_ref() != Some(&sealed) {
                let place = format!("{space:?} {}", key.escape_ascii());
                return Err(corrupt("a row cannot be found by its key", place));
            }

            let row = unseal(space, &key, sealed)?;
            self.found.add(&mut self.hasher, space, &key, &row);

            left = left.saturating_sub((key.len() + row.len()) as u64);
            if left == 0 {
                self.last = Some((space, key));
                return Ok(false);
            }
        }
        Ok(true)
    }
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
    let mut running = RunningTotals::default();
    running.read_more(view, u64::MAX)?;
    Ok(running.found)
}
