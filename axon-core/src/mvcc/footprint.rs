//! Bounds the disk space that a checkpoint needs while it commits.
//!
//! A separate value is written once. Any other row goes into a page that may be half empty, and the
//! engine copies each page that it changes. The number of these pages depends on how scattered the
//! rows are: [`Footprint::worst_case`] assumes the worst, and [`Footprint::measure`] finds out.
//!
//! Each replica reports its free space less the worst case for its overlays. The leader admits only
//! what a majority has room for (`raft/health/admission.rs`).
//!
//! A *run* is a sequence of changed rows with no unchanged row between them, so that they share
//! pages.

use super::base::Base;
use super::overlay::Overlay;
use super::view::Moment;
use crate::storage::{Direction, Result, Space, StateStore};
use bytes::Bytes;
use std::ops::Bound;

/// Bytes that an engine may copy for a run of adjacent rows: their page, and one above it.
const RUN_BYTES: u64 = 2 * 4096;
/// Bytes that an engine may write for each commit.
pub(crate) const COMMIT_BYTES: u64 = 4 << 20;
/// Bytes that an engine stores for a row besides the row and its key.
const ROW_BYTES: u64 = 16;

/// What a commit writes.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Footprint {
    bytes: u64,
}

impl Footprint {
    /// Assumes that each row changes a page of its own, as far as there are pages.
    pub(super) fn worst_case(overlay: &Overlay, base: &Base) -> Self {
        let value_bytes = overlay.value_bytes() as u64;
        let row_bytes = (overlay.bytes() as u64).saturating_sub(value_bytes);
        let copied_bytes = (overlay.rows() as u64 * RUN_BYTES).min(2 * base.totals.table_bytes());

        // Rows count twice, because their pages may be half empty.
        Self { bytes: value_bytes + 2 * row_bytes + copied_bytes }
    }

    /// Returns the worst case for all overlays of `moment`.
    pub(super) fn of_overlays(moment: &Moment) -> Self {
        let each = moment.overlays().map(|overlay| Self::worst_case(overlay, &moment.base).bytes);
        Self { bytes: each.sum() }
    }

    /// Counts the runs of adjacent rows in a frozen overlay. Blocks on the disk.
    pub(super) fn measure(overlay: &Overlay, base: &Base) -> Result<Self> {
        let mut footprint = Self::default();

        for space in Space::ALL {
            let copied_bytes_max = 2 * base.totals.table_bytes_of(space);
            let mut copied_bytes = 0;
            let mut previous = None;

            for (key, row) in overlay.newest(space) {
                match row {
                    Some(value) if space == Space::Values => {
                        footprint.bytes += value.len() as u64;
                    }
                    Some(row) => {
                        footprint.bytes += 2 * (ROW_BYTES + (key.len() + row.len()) as u64);
                    }
                    None => {}
                }

                if copied_bytes < copied_bytes_max && starts_run(base, space, previous, &key)? {
                    copied_bytes += RUN_BYTES;
                }
                previous = Some(key);
            }
            footprint.bytes += copied_bytes;
        }
        Ok(footprint)
    }

    /// Reports whether it takes more than half of what a commit could write into `free_bytes`.
    pub(super) const fn takes_half_of(self, free_bytes: u64) -> bool {
        self.bytes > free_bytes.saturating_sub(COMMIT_BYTES) / 2
    }

    /// Returns the bytes that must be free on the disk. The engine's unused pages do not count:
    /// their number is an estimate, and a commit cannot be taken back halfway.
    pub(super) const fn needed_bytes(self) -> u64 {
        self.bytes + COMMIT_BYTES
    }

    /// Reports whether the disk of `store` has space for it.
    pub(super) fn fits(self, store: &dyn StateStore) -> bool {
        store.free_bytes().is_none_or(|free| free >= self.needed_bytes())
    }
}

/// Reports whether `base` may have a row between the `previous` changed key and `key`.
fn starts_run(base: &Base, space: Space, previous: Option<Bytes>, key: &[u8]) -> Result<bool> {
    // Each value counts as a run, because a scan for one in between would read all its bytes. That
    // overestimates little: the caller limits the copied bytes by the size of their index.
    if space == Space::Values {
        return Ok(true);
    }
    let Some(previous) = previous else { return Ok(true) };

    let start = Bound::Excluded(&previous[..]);
    let mut between = base.view.scan(space, start, Bound::Excluded(key), Direction::Forward)?;
    Ok(between.next().transpose()?.is_some())
}
