//! Scrubs: read every row of the state to detect corruption.
//!
//! A read verifies only its own row, and most rows are not read for a long time. Nor does the
//! checksum of a row detect that another row is missing or outdated. A scrub computes the totals of
//! all rows, and compares them with those that apply has maintained.
//!
//! * A small checkpoint is verified when it is opened. `replica/integrity/scrub.rs` schedules all
//!   other scrubs.
//! * Each chunk is the next range of the current state. A scrub holds no view between its chunks,
//!   so the engine can reuse its pages. Apply [corrects](super::scrub_progress) the totals of the
//!   ranges that were read before.

use super::checkpoint::{Position, Summary};
use super::row_checksums::RowHasher;
use super::scrub_progress::{Covered, ScrubProgress, Unread};
use super::verify::{check_search, compare};
use super::view::StateVersion;
use super::{SharedState, StateReader, checkpointer};
use crate::machine::corrupt;
use crate::runtime;
use crate::storage::{Direction, Result, Table};
use crate::types::KeyRange;
use bytes::Bytes;
use std::ops::Bound;
use std::sync::Arc;

/// An idle replica writes a checkpoint to store the progress, each time it has read this much.
const SAVE_BYTES: u64 = 256 << 20;

/// A running scrub. It does nothing between two chunks. Only one may run on a state at a time.
pub struct Scrub {
    shared: Arc<SharedState>,
    position: Position,
    hasher: RowHasher,
    rows_read: u64,
    bytes_read: u64,
    was_resumed: bool,
}

impl Scrub {
    /// Continues the unfinished scrub, or starts a new one; `None` if nothing is on disk yet.
    pub fn begin(reader: &StateReader) -> Option<Self> {
        let position = reader.checkpoint_position();
        if position.is_start() {
            return None;
        }

        let shared = reader.shared.clone();
        let hasher = RowHasher::default();
        Some(Self { shared, position, hasher, rows_read: 0, bytes_read: 0, was_resumed: false })
    }

    /// Reads about `bytes` more, but at least one row. Returns `true` when all rows were read and
    /// verified.
    ///
    /// # Errors
    /// The corruption that was found, or a failure of the disk. The next call starts a new scrub.
    pub fn verify_chunk(&mut self, bytes: u64) -> Result<bool> {
        let mut apply = self.shared.lock_apply();
        let state_version = apply.state_version.clone();
        let mut covered = apply.scrub.begin_chunk();
        drop(apply);

        self.was_resumed |= self.rows_read == 0 && covered.unread.is_some();
        let saves_before = self.bytes_read / SAVE_BYTES;
        let result = self.read(&state_version, &mut covered, bytes);
        self.position = state_version.checkpoint.position.clone();

        let mut apply = self.shared.lock_apply();
        if result == Ok(false) {
            apply.scrub.end_chunk(covered);
        } else {
            apply.scrub = ScrubProgress::default();
        }
        if self.bytes_read / SAVE_BYTES > saves_before && apply.dirty_since.is_none() {
            apply.dirty_since = Some(runtime::now());
            checkpointer::begin(&self.shared, &mut apply);
        }
        drop(apply);

        result.inspect_err(|error| self.shared.faults.report_failed_read(error))
    }

    /// Extends `covered` by about `bytes`. Returns `true` if it has reached the end.
    fn read(
        &mut self,
        state_version: &StateVersion,
        covered: &mut Covered,
        bytes: u64,
    ) -> Result<bool> {
        let limit = self.bytes_read.saturating_add(bytes);
        if covered.unread.is_none() {
            covered.unread = next_table(state_version, None)?;
        }

        while let Some(Unread { table, first, last }) = covered.unread.clone() {
            let start = Bound::Included(&first[..]);
            let end = Bound::Included(&last[..]);
            for found in
                state_version.layers().scan(table, start, end, Direction::Forward)?.present()
            {
                let (key, row) = found?;
                runtime::pause_if_paced();

                if state_version.layers().in_memtables(table, &key).is_none() {
                    check_search(&*state_version.checkpoint.view, table, &key, &row)?;
                }
                covered.totals.add(&mut self.hasher, table, &key, &row);

                self.rows_read += 1;
                self.bytes_read += (key.len() + row.len()) as u64;
                if self.bytes_read >= limit {
                    covered.unread = Some(Unread { table, first: KeyRange::key_after(&key), last });
                    return Ok(false);
                }
            }
            covered.unread = next_table(state_version, Some(table))?;
        }

        compare(covered.totals, state_version.totals)?;

        let summary = Summary::read(&*state_version.checkpoint.view)?.unwrap_or_default();
        if summary.position != state_version.checkpoint.position
            || summary.totals != state_version.checkpoint.totals
        {
            return Err(corrupt("meta", "does not match the last checkpoint"));
        }
        Ok(true)
    }

    /// Reports whether the first chunk has continued an unfinished scrub.
    pub fn was_resumed(&self) -> bool {
        self.was_resumed
    }

    /// Returns the position of the checkpoint from which the last chunk was read.
    pub fn position(&self) -> &Position {
        &self.position
    }

    /// Returns the number of rows read since [`begin`](Self::begin).
    pub fn rows_read(&self) -> u64 {
        self.rows_read
    }

    /// Returns the bytes of those rows.
    pub fn bytes_read(&self) -> u64 {
        self.bytes_read
    }
}

/// Returns the rows of the first table after `previous` that has any. The totals are themselves a
/// row of `meta`, and do not cover that table.
fn next_table(state_version: &StateVersion, previous: Option<Table>) -> Result<Option<Unread>> {
    let is_left = |table: &Table| Some(*table) > previous && *table != Table::Meta;

    for table in Table::ALL.into_iter().filter(is_left) {
        let all = Bound::Unbounded;
        let mut rows = state_version.layers().scan(table, all, all, Direction::Reverse)?;
        if let Some((last, _)) = rows.next().transpose()? {
            return Ok(Some(Unread { table, first: Bytes::new(), last }));
        }
    }
    Ok(None)
}
