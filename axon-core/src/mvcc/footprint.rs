//! The one measure of the disk space that a checkpoint needs while it commits.
//!
//! It depends only on the bytes of the changed rows, like the cost limit of a command. How
//! scattered they are does not matter: an engine that has no space to copy their pages stores them
//! side by side first ([`StateStore::merge_deferred`]).
//!
//! Each replica reports its free space less the footprint of its memtables. The leader admits only
//! what a majority has room for (`raft/disk_guard.rs`).

use crate::machine::meter::long_key_cost;
use crate::storage::{StateStore, Table};
use bytes::Bytes;

/// Bytes that an engine may write for each commit.
pub(crate) const COMMIT_BYTES: u64 = 4 << 20;
/// Bytes that an engine stores for a row besides the row and its key.
const ROW_BYTES: u64 = 16;

/// What a commit writes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Footprint {
    pub bytes: u64,
}

impl Footprint {
    /// Returns the footprint of storing `row`, or of removing it.
    pub(super) fn of_change(table: Table, key: &[u8], row: Option<&Bytes>) -> Self {
        let bytes = ROW_BYTES + (key.len() + row.map_or(0, Bytes::len)) as u64;

        // A separate value is written once. Any other row goes into a page that may be half empty.
        let is_in_page = row.is_some() && table != Table::Values;
        Self { bytes: if is_in_page { 2 * bytes + long_key_cost(key.len()) } else { bytes } }
    }

    /// Reports whether it takes more than half of what a commit could write into `free_bytes`.
    pub(super) const fn takes_half_of(self, free_bytes: u64) -> bool {
        self.bytes > free_bytes.saturating_sub(COMMIT_BYTES) / 2
    }

    /// Returns the bytes that must be free on the disk, of which the engine may use an eighth for
    /// copies of pages. Its unused pages do not count: their number is an estimate, and a commit
    /// cannot be taken back halfway.
    pub(super) const fn needed_bytes(self) -> u64 {
        self.bytes + self.bytes / 7 + COMMIT_BYTES
    }

    /// Reports whether the disk of `store` has space for it.
    pub(super) fn fits(self, store: &dyn StateStore) -> bool {
        store.free_bytes().is_none_or(|free| free >= self.needed_bytes())
    }
}
