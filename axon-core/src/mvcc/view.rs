//! Immutable views of the state.
//!
//! A [`View`] has three layers, newest first: the active memtable at a sequence number, the frozen
//! memtable while a checkpoint runs, and the last checkpoint. It never changes while apply
//! continues.
//!
//! * Drop a view soon, because it keeps a memtable in memory and a view of the engine open.
//! * Its calls may block on the disk.
//! * A read that fails, for example at a corrupt row, is reported to the replica.
//!
//! Reads at earlier revisions are in [`history_reads`](super::history_reads). They fail below the
//! compacted revision, even if the rows have not been deleted yet.

use super::checkpoint::{Checkpoint, Position};
use super::count_cache::CountCaches;
use super::footprint::Footprint;
use super::memtable::{Memtable, as_slice};
use super::merge::Layers;
use super::queue_cache::QueueCache;
use super::row_checksums::Totals;
use crate::machine::deadlines::{self, ExpiringKey};
use crate::machine::quotas::QuotaTracker;
use crate::machine::rows::{self, KeyChange, RevisionHeader, VersionRow};
use crate::machine::settings::StoredSettings;
use crate::machine::{Metadata, RowUpdate, corrupt, values};
use crate::runtime::FaultLatch;
use crate::settings::QuotaStatus;
use crate::storage::{Direction, Result, Row, Table, break_if};
use crate::types::{KeyRange, KeyValue, LogIndex, Revision};
use bytes::Bytes;
use std::collections::VecDeque;
use std::ops::{Bound, ControlFlow};
use std::sync::{Arc, Mutex};

/// A time at which no key is due yet.
pub(crate) const NONE_EXPIRED: u64 = 0;

/// The hash of the state at one entry, which replicas compare.
///
/// A command makes every replica record its hash at that very entry, however entries are batched.
/// Hash records are only in memory: after a restart, a replica has those of the entries that it
/// applies again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HashRecord {
    /// The entry.
    pub index: LogIndex,
    /// The store's revision at that entry.
    pub revision: Revision,
    /// The hash.
    pub hash: u128,
}

/// The memtables, the checkpoint and the counters after one batch, like a `SuperVersion` in
/// `RocksDB`.
#[derive(Clone)]
pub(crate) struct StateVersion {
    /// The memtable that apply writes to.
    pub active: Arc<Memtable>,
    /// The last change in `active` that belongs to this version.
    pub sequence: u64,
    /// The memtable that a checkpoint is writing.
    pub frozen: Option<Arc<Memtable>>,
    pub checkpoint: Arc<Checkpoint>,
    pub position: Position,
    pub metadata: Metadata,
    pub totals: Totals,
    pub settings: Option<Arc<StoredSettings>>,
    pub quotas: QuotaTracker,
    /// The quota of the whole store when it last rejected a write. Only in memory.
    pub exceeded_quota: Option<QuotaStatus>,
    /// The latest hashes that were recorded, oldest first.
    pub hash_records: Arc<VecDeque<HashRecord>>,
    /// The cached counts of keys, which all versions share.
    pub counts: Arc<Mutex<CountCaches>>,
    /// The cached queues of locks, which all versions share too.
    pub queues: Arc<Mutex<QueueCache>>,
}

impl StateVersion {
    /// Returns the layers. Their reads do not latch faults: the caller must.
    pub(crate) fn layers(&self) -> Layers<'_> {
        let Self { active, sequence, frozen, checkpoint, .. } = self;
        Layers { active, sequence: *sequence, frozen: frozen.as_deref(), checkpoint }
    }

    /// Adds `change` to the active memtable, under the next sequence number.
    pub(super) fn insert(&mut self, change: RowUpdate) {
        self.sequence += 1;
        self.active.insert(change, self.sequence);
    }

    /// Returns what the checkpoints of all memtables write at most.
    pub(super) fn footprint(&self) -> Footprint {
        Footprint { bytes: self.memtables().map(|memtable| memtable.footprint().bytes).sum() }
    }

    /// Returns the memtables, oldest first.
    pub(super) fn memtables(&self) -> impl Iterator<Item = &Arc<Memtable>> {
        self.frozen.iter().chain([&self.active])
    }
}

/// An immutable view of the state. Cheap to clone.
#[derive(Clone)]
pub struct View {
    pub(crate) state_version: Arc<StateVersion>,
    pub(crate) faults: FaultLatch,
}

impl View {
    /// Returns the store's revision.
    pub fn revision(&self) -> Revision {
        self.state_version.metadata.revision
    }

    /// Returns the revision below which the history can no longer be read.
    pub fn compacted_revision(&self) -> Revision {
        self.state_version.metadata.compacted_revision
    }

    /// Returns the revision before which no watch can start.
    pub fn requested_compaction(&self) -> Revision {
        self.state_version.metadata.requested_compaction
    }

    /// Returns the revision up to which superseded versions are deleted.
    pub fn swept_revision(&self) -> Revision {
        self.state_version.metadata.swept_revision
    }

    /// Returns the metadata of the state machine.
    pub(crate) fn metadata(&self) -> &Metadata {
        &self.state_version.metadata
    }

    /// Returns the position in the log.
    pub fn position(&self) -> &Position {
        &self.state_version.position
    }

    /// Returns the number of rows, their bytes, and the hash of the state.
    pub fn totals(&self) -> Totals {
        self.state_version.totals
    }

    /// Returns the bytes of the history: superseded versions, their values, and the rows of
    /// `changes`.
    pub fn history_bytes(&self) -> u64 {
        let StateVersion { totals, metadata, .. } = &*self.state_version;
        let bytes = |table: Table| totals.bytes[table.index()];
        bytes(Table::History) + bytes(Table::Changes) + metadata.released_value_bytes
    }

    /// Returns the most disk space that removing the history may free.
    pub(crate) fn history_disk_bytes(&self) -> u64 {
        let StateVersion { totals, metadata, .. } = &*self.state_version;
        let rows = totals.table_bytes_of(Table::History) + totals.table_bytes_of(Table::Changes);
        2 * rows + metadata.released_value_bytes
    }

    /// Reads a key.
    #[cfg(any(test, feature = "testing"))]
    pub fn get(&self, key: &[u8]) -> Result<Option<KeyValue>> {
        self.get_at(key, self.revision())
    }

    /// Reads the value of `version`, which must not be swept, and returns both with their key.
    pub fn key_value(&self, key: Bytes, version: &VersionRow) -> Result<KeyValue> {
        let value =
            self.report_error(values::read(&self.state_version.layers(), &version.value))?;
        Ok(version.key_value(key, value))
    }

    /// Reads the changes of each revision in order, from `from` or from the first revision that
    /// still has them. A missing revision is a fault. The iterator ends after an error.
    pub fn changes(
        &self,
        from: Revision,
    ) -> Result<impl Iterator<Item = Result<(Revision, Vec<KeyChange>)>> + Send + '_> {
        let mut next = self.first_changes(from)?;
        let start = rows::number_key(next.0);
        let mut rows = self.rows(Table::Changes, Bound::Included(&start), Bound::Unbounded)?;

        Ok(std::iter::from_fn(move || {
            let revision = next;
            if revision > self.revision() {
                return None;
            }

            let changes = self.report_error(decode_changes(revision, rows.next()));

            // After an error, jump beyond the last revision, which ends the iterator.
            next = if changes.is_ok() { revision.next() } else { Revision(u64::MAX) };
            Some(changes.map(|changes| (revision, changes)))
        }))
    }

    /// Reads the changes of the revisions from `first` to `last`, their tombstones, and the
    /// versions that they superseded. Fails if any of them is damaged.
    pub(crate) fn verify_history(&self, first: Revision, last: Revision) -> Result<()> {
        for found in self.changes(first)? {
            let (revision, changes) = found?;
            if revision > last {
                break;
            }
            if revision <= self.swept_revision() {
                continue;
            }

            for KeyChange { key, kind, previous, superseded, .. } in changes {
                let not_inlined = previous.filter(|_| superseded.is_none());
                let tombstone = (kind == rows::VersionKind::Delete).then_some(revision);
                for stored in not_inlined.into_iter().chain(tombstone) {
                    let row = self.row(Table::History, &rows::encode_history_key(&key, stored))?;
                    self.report_error(row.ok_or_else(|| corrupt("history", "a row is missing")))?;
                }
            }
        }
        Ok(())
    }

    /// Returns the first revision from `from` on whose changes are stored, or will be.
    fn first_changes(&self, from: Revision) -> Result<Revision> {
        let swept = self.swept_revision();
        if from > swept {
            return Ok(from);
        }

        // The swept revision keeps its row, so reading can start there. But the first revision of
        // an empty or a restored store never had one.
        let row = self.row(Table::Changes, &rows::number_key(swept.0))?;
        Ok(if row.is_some() { swept } else { swept.next() })
    }

    /// Returns the first revision that a watch of `range` must read to get every change from `from`
    /// on; `None` if a change may be lost. Reads the whole range if `from` is swept.
    pub fn resume_watch(&self, range: &KeyRange, from: Revision) -> Result<Option<Revision>> {
        if from < self.requested_compaction().max(Revision::INITIAL) {
            return Ok(None);
        }

        let swept = self.swept_revision();
        if from >= swept {
            return self.first_changes(from).map(Some);
        }

        // The changes are gone, but the watch can skip them if none was in its range.
        if self.may_have_changed(range, from)? { Ok(None) } else { Ok(Some(swept.next())) }
    }

    /// Reports whether a revision between `from` and the swept one may have changed `range`.
    fn may_have_changed(&self, range: &KeyRange, from: Revision) -> Result<bool> {
        // A put shows in the `mod_revision` of its key, unless the key was deleted later.
        let mut is_one_unchanged_key = false;
        let has_put = self.walk(range, self.swept_revision(), Direction::Forward, |walked| {
            let Some(found) = walked.key_value(NONE_EXPIRED)? else {
                return Ok(ControlFlow::Continue(()));
            };
            is_one_unchanged_key = range.as_key().is_some_and(|key| key == found.key);
            Ok(break_if(found.mod_revision >= from))
        })?;
        if has_put.is_break() {
            return Ok(true);
        }

        // The summary of deletes has false positives, so it is asked only if necessary. A single
        // key that still has a version from before `from` was not deleted.
        Ok(!is_one_unchanged_key && self.state_version.metadata.deletions.any_since(range, from))
    }

    /// Returns the current revision with its row of `changes`, if that is readable and final. A
    /// migration may write it again.
    pub(crate) fn last_changes(&self) -> Option<(Revision, Bytes)> {
        let row = self.row(Table::Changes, &rows::number_key(self.revision().0)).ok()??;
        self.metadata().migration.is_none().then_some((self.revision(), row))
    }

    /// Returns when and by whom `revision` was made; `None` if that is not stored any more.
    pub fn header(&self, revision: Revision) -> Result<Option<RevisionHeader>> {
        let row = self.row(Table::Changes, &rows::number_key(revision.0))?;
        let metadata = &self.state_version.metadata;

        let stored = match row {
            Some(row) => self.report_error(rows::decode_header(&row))?,
            // After a restore, the swept revision has no row.
            None if revision == self.swept_revision() && revision > Revision::INITIAL => {
                RevisionHeader { millis: metadata.swept_millis, author: None }
            }
            None => return Ok(None),
        };

        let millis = metadata.wall_clock.time_of(revision, stored.millis);
        Ok(Some(RevisionHeader { millis, ..stored }))
    }

    /// Returns the last revision that was made at or before `millis`; `None` if that is older than
    /// the swept revision.
    pub fn revision_at(&self, millis: u64) -> Result<Option<Revision>> {
        let metadata = &self.state_version.metadata;
        let oldest = metadata.wall_clock.time_of(metadata.swept_revision, metadata.swept_millis);
        if millis < oldest {
            return Ok(None);
        }

        // Times never decrease, so bisect. `low` is always at or before `millis`.
        let mut low = self.swept_revision().0;
        let mut high = self.revision().0;
        while low < high {
            let middle = high - (high - low) / 2;
            if self.header(Revision(middle))?.is_some_and(|header| header.millis <= millis) {
                low = middle;
            } else {
                high = middle - 1;
            }
        }
        Ok(Some(Revision(low)))
    }

    /// Reads the version that `change` superseded; `None` if the key was absent. The change must
    /// not be swept.
    pub fn superseded_by(&self, change: &KeyChange) -> Result<Option<VersionRow>> {
        let KeyChange { previous: Some(previous), key, superseded, .. } = change else {
            return Ok(None);
        };

        let row = match superseded {
            Some(row) => Some(row.clone()),
            None => self.row(Table::History, &rows::encode_history_key(key, *previous))?,
        };
        self.report_error(row.map(|row| rows::decode_version(&row)).transpose())
    }

    /// Reads the version of `key` that `revision` has stored according to its changes, which must
    /// not be swept. A missing version is a fault.
    pub fn stored_by(&self, key: &Bytes, revision: Revision) -> Result<VersionRow> {
        match self.version_at(key, revision)? {
            Some(version) if version.mod_revision == revision => Ok(version),
            _ => {
                let key = key.escape_ascii();
                let reason = format_args!("{key} of revision {revision} is missing");
                self.report_error(Err(corrupt("history", reason)))
            }
        }
    }

    /// Reads the keys that are due at `millis` in the order of their deadlines: all of them, or
    /// those `after` a key.
    pub(crate) fn due_keys(
        &self,
        after: Option<&ExpiringKey>,
        millis: u64,
    ) -> Result<impl Iterator<Item = Result<ExpiringKey>> + use<'_>> {
        // Starting at the first row would pass the tombstones of all deleted keys.
        let start = match after {
            Some(last) => Bound::Excluded(deadlines::row_key(last.due_millis, &last.key)),
            None => Bound::Included(deadlines::row_key(self.metadata().next_due_millis, &[])),
        };
        let end = deadlines::row_key(millis.saturating_add(1), &[]);

        let rows = self.rows(Table::System, as_slice(&start), Bound::Excluded(&end))?;
        Ok(rows.map(|row| ExpiringKey::decode(&row?.0)))
    }

    /// Reads one row of any table but `meta`.
    pub fn row(&self, table: Table, key: &Bytes) -> Result<Option<Bytes>> {
        self.report_error(self.state_version.layers().get(table, key))
    }

    /// Reads the rows of any table but `meta` between two bounds, in key order.
    pub fn rows<'view>(
        &'view self,
        table: Table,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
    ) -> Result<impl Iterator<Item = Result<Row>> + Send + use<'view>> {
        let merged = self.report_error(self.state_version.layers().scan(
            table,
            start,
            end,
            Direction::Forward,
        ))?;
        Ok(merged.present().inspect(|row| {
            if let Err(error) = row {
                self.faults.report_failed_read(error);
            }
        }))
    }

    /// Returns `result`. If it is an error, reports that to the replica.
    pub(super) fn report_error<T>(&self, result: Result<T>) -> Result<T> {
        result.inspect_err(|error| self.faults.report_failed_read(error))
    }

    /// Returns a view of the same rows that reports other revisions.
    #[cfg(test)]
    pub(crate) fn with_revisions(&self, compacted_revision: Revision, revision: Revision) -> Self {
        let mut state_version = (*self.state_version).clone();
        state_version.metadata =
            Metadata { revision, compacted_revision, ..state_version.metadata };
        Self { state_version: Arc::new(state_version), faults: self.faults.clone() }
    }
}

/// Decodes the next row of a scan of `changes`, which must be that of `revision`.
fn decode_changes(revision: Revision, row: Option<Result<Row>>) -> Result<Vec<KeyChange>> {
    match row.transpose()? {
        Some((key, row)) if key == rows::number_key(revision.0) => rows::decode_changes(&row),
        _ => Err(corrupt("changes", format_args!("the row of revision {revision} is missing"))),
    }
}
