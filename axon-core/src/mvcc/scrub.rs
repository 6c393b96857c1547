//! Scrubs: read every row of a base to detect corruption.
//!
//! A read verifies only its own row, and most rows are not read for a long time. Nor does the
//! checksum of a row detect that another row is missing or outdated. A scrub computes the totals of
//! all rows, and compares them with those that were committed with the base. It does not read the
//! overlay, so apply and checkpoints continue meanwhile.
//!
//! * A small base is scrubbed when it is opened. `tasks/scrub.rs` schedules all other scrubs.
//! * A scrub reads one base from start to end. It [pins](super::pins) that base meanwhile.
//! * Each row is read twice, by scan and by key, because damage to the engine's index can mislead a
//!   search while a scan still succeeds.

use super::StateReader;
use super::base::{Position, Summary};
use super::pins::PinnedRows;
use super::row_checksums::Totals;
use super::verify::{RunningTotals, compare};
use crate::machine::corrupt;
use crate::storage::Result;

/// A running scrub. It does nothing between two steps.
pub struct Scrub {
    rows: PinnedRows,
    position: Position,
    totals: Totals,
    running: RunningTotals,
}

impl Scrub {
    /// Starts a scrub of the current base; `None` when that is empty.
    pub fn begin(reader: &StateReader) -> Option<Self> {
        let base = reader.inner.moment().base.clone();
        if base.position.is_start() {
            return None;
        }
        Some(Self {
            rows: reader.pin_rows(base.view.clone()),
            position: base.position.clone(),
            totals: base.totals,
            running: RunningTotals::default(),
        })
    }

    /// Reads about `bytes` more, but at least one row. Returns `true` when all rows were read and
    /// verified.
    ///
    /// # Errors
    /// The corruption that was found, or a shortage if the base was released to free disk space.
    pub fn step(&mut self, bytes: u64) -> Result<bool> {
        self.rows.read(|view| {
            if !self.running.read_more(view, bytes)? {
                return Ok(false);
            }

            compare(self.running.found, self.totals)?;

            let summary = Summary::read(view)?.unwrap_or_default();
            if summary.position != self.position || summary.totals != self.totals {
                return Err(corrupt("meta", "does not match the last checkpoint"));
            }
            Ok(true)
        })
    }

    /// Returns the position of the base.
    pub fn position(&self) -> &Position {
        &self.position
    }

    /// Returns the number of rows read so far.
    pub fn rows_read(&self) -> u64 {
        self.running.found.rows.iter().sum()
    }

    /// Returns the bytes of the rows read so far.
    pub fn bytes_read(&self) -> u64 {
        self.running.found.bytes.iter().sum()
    }
}
