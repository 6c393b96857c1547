//! Reads: immutable views of the state, and the handle that returns them.
//!
//! A [`View`] has three layers, youngest first: the active overlay at a sequence number, the frozen one
//! while a checkpoint runs, and the base. It never changes while apply continues. Drop it soon,
//! because it keeps an overlay in memory and a view of the engine open. Its calls may block on the
//! disk. A corrupt row halts the replica. Reads at earlier revisions are in
//! [`history_reads`](super::history_reads).

use super::base::{Base, Position};
use super::count_cache::CountCaches;
use super::merge::Layers;
use super::overlay::Overlay;
use super::row_checksums::Totals;
use super::{LeaseChange, SharedState, StateMetrics};
use crate::access::Access;
use crate::error::StorageError;
use crate::machine::commands::Comparison;
use crate::machine::quotas::Quotas;
use crate::machine::rows::{self, Header, KeyChange, Version};
use crate::machine::settings::StoredSettings;
use crate::machine::{Metadata, corrupt, values};
use crate::runtime::{FaultLatch, lock};
use crate::storage::{Result, Row, Space};
use crate::types::{KeyRange, KeyValue, LogIndex, NodeId, Revision};
use bytes::Bytes;
use std::collections::VecDeque;
use std::ops::Bound;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use tokio::sync::watch;

/// The hash of the state at one entry, which replicas compare.
///
/// A command lets every replica note its hash at that very entry, however entries are batched. Notes are
/// only in memory: after a restart, a replica has those of the entries that it applies again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Note {
    /// The entry.
    pub index: LogIndex,
    /// The store's revision at that entry.
    pub revision: Revision,
    /// The hash.
    pub hash: u128,
}

/// The layers at one moment, with the counters of that moment.
#[derive(Clone)]
pub(crate) struct Moment {
    pub active: Arc<Overlay>,
    pub sequence: u64,
    pub frozen: Option<Arc<Overlay>>,
    pub base: Arc<Base>,
    pub position: Position,
    pub metadata: Metadata,
    pub totals: Totals,
    pub settings: Option<Arc<StoredSettings>>,
    pub quotas: Quotas,
    /// The latest hashes that were noted, oldest first.
    pub notes: Arc<VecDeque<Note>>,
    /// The cached counts of keys, which all moments share.
    pub counts: Arc<Mutex<CountCaches>>,
}

impl Moment {
    /// Returns the layers, for reads whose faults must be latched.
    pub(crate) fn layers(&self) -> Layers<'_> {
        let Self { active, sequence, frozen, base, .. } = self;
        Layers { active, sequence: *sequence, frozen: frozen.as_deref(), base }
    }

    pub(super) fn overlays(&self) -> impl Iterator<Item = &Arc<Overlay>> {
        self.frozen.iter().chain([&self.active])
    }
}

/// An immutable view of the state. Cheap to clone.
#[derive(Clone)]
pub struct View {
    pub(crate) moment: Arc<Moment>,
    pub(crate) faults: FaultLatch,
}

impl View {
    /// Returns the store's revision.
    pub fn revision(&self) -> Revision {
        self.moment.metadata.revision
    }

    /// Returns the revision below which the history can no longer be read.
    pub fn compacted_revision(&self) -> Revision {
        self.moment.metadata.compacted_revision
    }

    /// Returns the revision before which no watch can start.
    pub fn requested_compaction(&self) -> Revision {
        self.moment.metadata.requested_compaction
    }

    /// Returns the revision up to which superseded versions are deleted.
    pub fn swept_revision(&self) -> Revision {
        self.moment.metadata.swept_revision
    }

    /// Returns the position in the log.
    pub fn position(&self) -> &Position {
        &self.moment.position
    }

    /// Returns the number of rows, their bytes, and the hash of the state.
    pub fn totals(&self) -> Totals {
        self.moment.totals
    }

    /// Returns the bytes of the history: superseded versions, their values, and the rows of changes.
    pub fn history_bytes(&self) -> u64 {
        let Moment { totals, metadata, .. } = &*self.moment;
        let bytes = |space: Space| totals.bytes[space.place()];
        bytes(Space::History) + bytes(Space::Changes) + metadata.released_value_bytes
    }

    /// Reads a key.
    #[cfg(any(test, feature = "testing"))]
    pub fn get(&self, key: &[u8]) -> Result<Option<KeyValue>> {
        self.get_at(key, self.revision())
    }

    /// Reads the value of `version`, which must not be swept, and returns both with their key.
    pub fn key_value(&self, key: Bytes, version: &Version) -> Result<KeyValue> {
        let value = values::read(&self.moment.layers(), &version.value);
        Ok(version.key_value(key, value.inspect_err(|error| self.faults.latch(error))?))
    }

    /// Reads the changes of each revision in order, from `from` or the first one that still has them. A
    /// missing revision is a fault.
    pub fn changes(
        &self,
        from: Revision,
    ) -> Result<impl Iterator<Item = Result<(Revision, Vec<KeyChange>)>> + Send + '_> {
        let mut due = self.first_changes(from)?;
        let start = rows::number_key(due.0);
        let mut rows = self.rows(Space::Changes, Bound::Included(&start), Bound::Unbounded)?;
        Ok(std::iter::from_fn(move || {
            if due > self.revision() {
                return None;
            }
            let changes = match rows.next() {
                Some(Ok((key, row))) if key == rows::number_key(due.0) => rows::changes(&row),
                Some(Err(error)) => Err(error),
                _ => Err(corrupt("changes", format_args!("the row of revision {due} is missing"))),
            };
            let changes = changes.inspect_err(|error| self.faults.latch(error));
            let next = if changes.is_ok() { due.next() } else { Revision(u64::MAX) };
            let revision = std::mem::replace(&mut due, next);
            Some(changes.map(|changes| (revision, changes)))
        }))
    }

    /// Returns the first revision from `from` on whose changes are stored, or will be.
    fn first_changes(&self, from: Revision) -> Result<Revision> {
        let swept = self.swept_revision();
        if from > swept {
            return Ok(from);
        }
        // The first revision of an empty or a restored store has no changes.
        let row = self.row(Space::Changes, &rows::number_key(swept.0))?;
        Ok(if row.is_some() { swept } else { swept.next() })
    }

    /// Returns the first revision that a watch of `range` must read to get every change from `from` on; `None` if a
    /// change may be lost. Reads the whole range if `from` is swept.
    pub fn resume_watch(&self, range: &KeyRange, from: Revision) -> Result<Option<Revision>> {
        let swept = self.swept_revision();
        if from < self.requested_compaction().max(Revision::INITIAL) {
            return Ok(None);
        }
        if from >= swept {
            return self.first_changes(from).map(Some);
        }
        let mut is_old_key = false;
        for found in self.walk(range, swept, false)? {
            let (key, Some(version)) = found? else { continue };
            if version.mod_revision >= from {
                return Ok(None);
            }
            is_old_key = *range == KeyRange::key(key);
        }
        let is_unchanged = is_old_key || !self.moment.metadata.deletions.any_since(range, from);
        Ok(is_unchanged.then(|| swept.next()))
    }

    /// Returns when and by whom `revision` was made; `None` if that is not stored any more.
    pub fn header(&self, revision: Revision) -> Result<Option<Header>> {
        let row = self.row(Space::Changes, &rows::number_key(revision.0))?;
        let metadata = &self.moment.metadata;

        let stored = match row {
            Some(row) => rows::header(&row).inspect_err(|error| self.faults.latch(error))?,
            None if revision == self.swept_revision() && revision > Revision::INITIAL => {
                Header { millis: metadata.swept_millis, author: None }
            }
            None => return Ok(None),
        };
        Ok(Some(Header { millis: metadata.wall_clock.time_of(revision, stored.millis), ..stored }))
    }

    /// Returns the last revision that was made at or before `millis`; `None` if it is older than the swept one.
    pub fn revision_at(&self, millis: u64) -> Result<Option<Revision>> {
        let metadata = &self.moment.metadata;
        if millis < metadata.wall_clock.time_of(metadata.swept_revision, metadata.swept_millis) {
            return Ok(None);
        }
        let (mut low, mut high) = (self.swept_revision().0, self.revision().0);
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

    /// Reads the version that `change` superseded; `None` if the key was absent. The change must not be
    /// swept.
    pub fn superseded_by(&self, change: &KeyChange) -> Result<Option<Version>> {
        let KeyChange { previous: Some(previous), key, superseded, .. } = change else {
            return Ok(None);
        };

        let row = match superseded {
            Some(row) => Some(row.clone()),
            None => self.row(Space::History, &rows::encode_history_key(key, *previous))?,
        };
        let version = row.map(|row| rows::version(&row)).transpose();
        version.inspect_err(|error| self.faults.latch(error))
    }

    /// Reads the version of `key` that `revision` stored according to its changes, which must not be swept. If it
    /// is missing, that is a fault.
    pub fn stored_by(&self, key: &Bytes, revision: Revision) -> Result<Version> {
        let version = self.version_at(key, revision)?;
        version.filter(|version| version.mod_revision == revision).ok_or_else(|| {
            let key = key.escape_ascii();
            let error = corrupt("history", format_args!("{key} of revision {revision} is missing"));
            self.faults.latch(&error);
            error
        })
    }

    /// Reads one row of any space but `meta`.
    pub fn row(&self, space: Space, key: &Bytes) -> Result<Option<Bytes>> {
        self.moment.layers().get(space, key).inspect_err(|error| self.faults.latch(error))
    }

    /// Reads the rows of any space but `meta` between two bounds, in key order.
    pub fn rows<'view>(
        &'view self,
        space: Space,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
    ) -> Result<impl Iterator<Item = Result<Row>> + Send + use<'view>> {
        let merged = self
            .moment
            .layers()
            .scan(space, start, end, false)
            .inspect_err(|error| self.faults.latch(error))?;
        Ok(merged.present().inspect(|row| {
            if let Err(error) = row {
                self.faults.latch(error);
            }
        }))
    }

    /// Returns a view of the same rows that reports other revisions.
    #[cfg(test)]
    pub(crate) fn with_revisions(&self, compacted_revision: Revision, revision: Revision) -> Self {
        let mut moment = (*self.moment).clone();
        moment.metadata = Metadata { revision, compacted_revision, ..moment.metadata };
        Self { moment: Arc::new(moment), faults: self.faults.clone() }
    }
}

/// A handle that reads the state from any thread, concurrently with apply. Cheap to clone.
#[derive(Clone)]
pub struct StateReader {
    pub(crate) inner: Arc<SharedState>,
}

impl StateReader {
    /// Returns a view of the state after the last applied batch.
    pub fn view(&self) -> View {
        View { moment: self.inner.moment(), faults: self.inner.faults.clone() }
    }

    /// Returns a receiver of the last applied index. It changes once a batch, when the batch can be
    /// read.
    pub fn applied(&self) -> watch::Receiver<LogIndex> {
        self.inner.applied.subscribe()
    }

    /// Waits while writes must slow down, so that the running checkpoint ends before the overlay is full.
    /// Cancel safe.
    pub(crate) async fn throttle_writes(&self) {
        let Some(until) = lock(&self.inner.throttle).delayed_until() else { return };
        let mut checkpoint_ends = self.inner.ticks.subscribe();
        let _ = tokio::time::timeout_at(until, checkpoint_ends.changed()).await;
    }

    /// Returns the users, roles and tokens after the last applied batch.
    pub fn access(&self) -> Arc<Access> {
        self.inner.access.borrow().clone()
    }

    /// Returns a receiver of the users, roles and tokens.
    pub fn access_updates(&self) -> watch::Receiver<Arc<Access>> {
        self.inner.access.subscribe()
    }

    /// Returns a receiver of the first fault. With one, the replica must halt.
    pub fn faults(&self) -> watch::Receiver<Option<StorageError>> {
        self.inner.faults.0.subscribe()
    }

    /// Returns the latest note; `None` when there was none since the start.
    pub fn last_note(&self) -> Option<Note> {
        self.inner.moment().notes.back().copied()
    }

    /// Returns the note of entry `index`, if it is still stored.
    pub fn note_at(&self, index: LogIndex) -> Option<Note> {
        self.inner.moment().notes.iter().find(|note| note.index == index).copied()
    }

    /// Returns a receiver of comparisons that found a difference.
    pub fn compared(&self) -> watch::Receiver<Option<Comparison>> {
        self.inner.compared.subscribe()
    }

    /// Returns the turns of transactions.
    pub(crate) fn turns(&self) -> &super::KeyTurns {
        &self.inner.turns
    }

    /// Reports whether every row of the base was verified when it was opened.
    pub fn was_scrubbed_at_open(&self) -> bool {
        self.inner.scrubbed_at_open
    }

    /// Returns the latch of the first fault, which halts the replica.
    pub(crate) fn fault_latch(&self) -> &FaultLatch {
        &self.inner.faults
    }

    /// Returns the position of the last checkpoint.
    pub fn checkpoint_position(&self) -> Position {
        self.inner.moment().base.position.clone()
    }

    /// Returns the counters after the last applied batch.
    pub fn metadata(&self) -> Metadata {
        self.inner.moment().metadata.clone()
    }

    /// Returns the settings of the cluster after the last applied batch; `None` if it has none yet.
    pub(crate) fn settings(&self) -> Option<Arc<StoredSettings>> {
        self.inner.moment().settings.clone()
    }

    /// Returns the quotas after the last applied batch.
    pub(crate) fn quotas(&self) -> Quotas {
        self.inner.moment().quotas.clone()
    }

    /// Reports whether the cluster follows another store, after the last applied batch.
    pub(crate) fn is_migrating(&self) -> bool {
        self.inner.moment().metadata.is_migrating()
    }

    /// Returns the cluster version after the last applied batch.
    pub(crate) fn cluster_version(&self) -> u16 {
        self.inner.moment().metadata.cluster_version
    }

    /// Reports whether `id` belongs to a joining node that holds `nonce`.
    pub fn joined_with(&self, id: NodeId, nonce: u128) -> bool {
        self.inner.core().machine.joiners.holds(id, nonce)
    }

    /// Reports whether `id` belongs to a joining node.
    pub fn is_joining(&self, id: NodeId) -> bool {
        self.inner.core().machine.joiners.is_joining(id)
    }

    /// Returns the ids of the joining nodes.
    pub(crate) fn joining(&self) -> Vec<NodeId> {
        self.inner.core().machine.joiners.ids().collect()
    }

    /// Starts to collect the changes of leases, and returns a view of the state before them.
    pub(crate) fn follow_leases(&self) -> View {
        let mut changes = lock(&self.inner.lease_changes);
        *changes = Some(Vec::new());
        // Views are published under this lock.
        self.view()
    }

    /// Stops collecting the changes of leases.
    pub(crate) fn unfollow_leases(&self) {
        *lock(&self.inner.lease_changes) = None;
    }

    /// Waits until there may be changes of leases to take. Cancel safe.
    pub(crate) async fn leases_changed(&self) {
        self.inner.leases_changed.notified().await;
    }

    /// Returns the changes of leases since the last call. `None`: some are lost, call
    /// [`follow_leases`](Self::follow_leases) again.
    pub(crate) fn take_lease_changes(&self) -> Option<Vec<LeaseChange>> {
        lock(&self.inner.lease_changes).as_mut().map(std::mem::take)
    }

    /// Returns the metrics.
    pub fn metrics(&self) -> StateMetrics {
        let moment = self.inner.moment();
        let frozen_bytes = moment.frozen.as_ref().map_or(0, |frozen| frozen.bytes());
        StateMetrics {
            applied_entries: self.inner.applied_entries.load(Ordering::Relaxed),
            checkpoint_micros: *lock(&self.inner.checkpoint_micros),
            overlay_bytes: (moment.active.bytes() + frozen_bytes) as u64,
            disk_bytes: self.inner.store.disk_bytes(),
        }
    }
}
