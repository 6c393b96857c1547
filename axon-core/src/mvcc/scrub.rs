//! Scrubs: read every row of a base to detect corruption.
//!
//! A read verifies only its own row, and most rows are not read for a long time. Nor does the
//! checksum of a row detect that another row is missing or outdated. A scrub computes the totals of
//! all rows, and compares them with those that were committed with the base. It does not read the
//! overlay, so apply and checkpoints continue meanwhile.
//!
//! * A small base is scrubbed when it is opened. `tasks/integrity.rs` schedules all other scrubs.
//! * A scrub reads one base from start to end. It holds that base's view, and thereby pages that
//!   the engine could reuse: finish or drop it.
//! * Each row is read twice, by scan and by key, because damage to the engine's index can mislead a
//!   search while a scan still succeeds.

use super::StateReader;
use super::base::{Base, Position, Summary};
use super::verify::{RunningTotals, compare};
use crate::machine::corrupt;
use crate::storage::Result;
use std::sync::Arc;

/// A running scrub. It does nothing between two steps.
pub struct Scrub {
    base: Arc<Base>,
    running: RunningTotals,
}

impl Scrub {
    /// Starts a scrub of the current base; `None` when that is empty.
    pub fn begin(reader: &StateReader) -> Option<Self> {
        let base = reader.inner.moment().base.clone();
        if base.position.is_start() {
            return None;
        }
        Some(Self { base, running: RunningTotals::default() })
    }

    /// Reads about `bytes` more, but at least one row. Returns `true` when all rows were read and
    /// verified.
    ///
    /// # Errors
    /// The corruption that was found. It does not halt the replica: the caller decides.
    pub fn step(&mut self, bytes: u64) -> Result<bool> {
        let Base { view, totals, position, .. } = &*self.base;
        if !self.running.read_more(&**view, bytes)? {
            return Ok(false);
        }

        compare(self.running.found, *totals)?;

        let summary = Summary::read(&**view)?.unwrap_or_default();
        if summary.position != *position || summary.totals != *totals {
            return Err(corrupt("meta", "does not match the last checkpoint"));
        }
        Ok(true)
    }

    /// Returns the position of the base.
    pub fn position(&self) -> &Position {
        &self.base.position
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
