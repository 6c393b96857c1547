//! How far a [scrub](super::scrub) has come, and the totals of the rows that it has covered.
//!
//! Apply keeps these totals up to date, so they always describe the current state. Each checkpoint
//! stores them in a row of `meta`, and a scrub continues there after a restart.

use super::checkpoint::Checkpoint;
use super::row_checksums::{Totals, TotalsChange, add_checksum};
use crate::runtime::codec;
use crate::storage::{RowChange, Table};
use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize};

/// The key of the row in `meta`. It sorts after those of the summary. The row concerns only this
/// replica's disk, so snapshots and backups leave it out.
pub(super) const KEY: &[u8] = b"verified";
/// A chunk that misses more changes than this, because its disk hangs, is repeated.
const MISSED_MAX: usize = 1 << 18;

/// The rows that a scrub has yet to read: a range of one table, and all later tables.
#[derive(Clone)]
pub(super) struct Unread {
    pub table: Table,
    pub first: Bytes,
    /// The last key of the table when the scrub reached it. Rows that are appended later count as
    /// covered, or a scrub would never catch up with a fast writer.
    pub last: Bytes,
}

/// The part of the state that a scrub has covered.
#[derive(Clone, Default)]
pub(super) struct Covered {
    /// `None` before the first row.
    pub unread: Option<Unread>,
    /// The totals of all other rows.
    pub totals: Totals,
}

impl Covered {
    fn record(&mut self, key: &Bytes, change: TotalsChange) {
        let Some(Unread { table, first, last }) = &self.unread else { return };

        let is_outside_range = change.table == *table && (key < first || key > last);
        if change.table < *table || is_outside_range {
            self.totals.update(change);
        }
    }
}

/// The row of a [`ScrubProgress`].
#[derive(Serialize, Deserialize)]
struct StoredProgress {
    /// The hash of the whole state. If it differs, a repair or a recovery has changed rows since.
    state_hash: u128,
    table: u8,
    first: Bytes,
    last: Bytes,
    totals: Bytes,
}

/// The progress of the current scrub.
#[derive(Default)]
pub(super) struct ScrubProgress {
    covered: Covered,
    /// The changes since the view of the current chunk was taken; `None` between chunks.
    missed: Option<Vec<(Bytes, TotalsChange)>>,
}

impl ScrubProgress {
    /// Records that apply has changed the row of `key`.
    pub(super) fn record(&mut self, key: &Bytes, change: TotalsChange) {
        self.covered.record(key, change);

        self.missed.take_if(|missed| missed.len() >= MISSED_MAX);
        if let Some(missed) = &mut self.missed {
            missed.push((key.clone(), change));
        }
    }

    /// Returns what is covered of the current state, for a chunk to extend.
    pub(super) fn begin_chunk(&mut self) -> Covered {
        self.missed = Some(Vec::new());
        self.covered.clone()
    }

    /// Takes the result of a chunk, unless a snapshot has replaced the state meanwhile, or the
    /// chunk has missed too many changes.
    pub(super) fn end_chunk(&mut self, mut covered: Covered) {
        let Some(missed) = self.missed.take() else { return };
        for (key, change) in missed {
            covered.record(&key, change);
        }
        self.covered = covered;
    }

    /// Returns the change that stores the progress in the checkpoint that has `state_hash`.
    pub(super) fn row(&self, state_hash: u128) -> RowChange {
        let value = self.covered.unread.clone().map(|Unread { table, first, last }| {
            let table = table as u8;
            let totals = self.covered.totals.encode();
            let stored = StoredProgress { state_hash, table, first, last, totals };
            add_checksum(Table::Meta, KEY, &codec::encode(&stored), &mut BytesMut::new())
        });
        RowChange { table: Table::Meta, key: Bytes::from_static(KEY), value }
    }

    /// Reads the progress that `checkpoint` has stored. `None` if that is missing, damaged or
    /// outdated.
    pub(super) fn load(checkpoint: &Checkpoint) -> Option<Self> {
        let row = checkpoint.get(Table::Meta, &Bytes::from_static(KEY)).ok()??;
        let StoredProgress { state_hash, table, first, last, totals } = codec::decode(&row).ok()?;
        if state_hash != checkpoint.totals.hash {
            return None;
        }

        let unread = Some(Unread { table: Table::from_number(table)?, first, last });
        let totals = Totals::decode(&totals).ok()?;
        Some(Self { covered: Covered { unread, totals }, missed: None })
    }
}
