//! The handle through which everything outside of apply reads the state.
//!
//! It hands out [`View`]s for rows, and has shortcuts for what is in memory. All of it is as of the
//! last applied batch.

use super::advisory_locks::AdvisoryLocks;
use super::applied_rows::AppliedRows;
use super::checkpoint::Position;
use super::held::HeldView;
use super::pins::{Pinned, PinnedRows};
use super::scan_cache::{CommandRows, ScanCache};
use super::transfer::SnapshotSource;
use super::view::{HashRecord, View};
use super::{LeaseChange, SharedState, StateMetrics};
use crate::access::Access;
use crate::error::StorageError;
use crate::machine::commands::{HashComparison, LoggedCommand, Outcome};
use crate::machine::quotas::QuotaTracker;
use crate::machine::service_versions::ServiceVersions;
use crate::machine::settings::StoredSettings;
use crate::machine::{self, Metadata};
use crate::runtime::{FaultLatch, lock, read_lock};
use crate::settings::QuotaStatus;
use crate::storage::StateView;
use crate::types::{LogIndex, NodeId};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::sync::watch;

/// A handle that reads the state from any thread, concurrently with apply. Cheap to clone.
#[derive(Clone)]
pub struct StateReader {
    pub(crate) shared: Arc<SharedState>,
}

impl StateReader {
    /// Returns a view of the state after the last applied batch.
    pub fn view(&self) -> View {
        View { state_version: self.shared.state_version(), faults: self.shared.faults.clone() }
    }

    /// Like [`view`](Self::view), for a reader who may keep it for long.
    pub(crate) fn held_view(&self) -> HeldView {
        read_lock(&self.shared.published).clone()
    }

    /// Returns the outcome of a read-only command in the current state. May block on the disk.
    pub(crate) fn evaluate(
        &self,
        command: LoggedCommand,
        expired_upto: u64,
    ) -> Result<Outcome, StorageError> {
        // The view is taken first, so that the permissions are at least as new as the rows.
        let view = self.view();
        let access = self.access();

        let rows =
            CommandRows { layers: view.state_version.layers(), cache: &ScanCache::default() };
        let metadata = view.metadata().clone();
        view.report_error(machine::evaluate(command, &rows, metadata, access, expired_upto))
    }

    /// Keeps `view` readable for as long as the disk has space for that.
    pub(crate) fn pin<T: Clone + Send + 'static>(&self, view: T) -> Pinned<T> {
        let now = self.shared.sample_space();
        lock(&self.shared.pins).pin(view, now)
    }

    fn pin_rows(&self, view: Arc<dyn StateView>) -> PinnedRows {
        PinnedRows { view: self.pin(view), faults: self.shared.faults.clone() }
    }

    /// Opens the last checkpoint as a snapshot. Blocks on the disk.
    pub(crate) fn checkpointed_snapshot(&self) -> Result<SnapshotSource, StorageError> {
        SnapshotSource::of(self.pin_rows(self.shared.state_version().checkpoint.view.clone()))
    }

    /// Opens everything that is applied as a snapshot, which keeps the memtables in memory. May
    /// block while a command is applied.
    pub(crate) fn applied_snapshot(&self) -> Result<SnapshotSource, StorageError> {
        let apply = self.shared.lock_apply();
        let rows = AppliedRows {
            state_version: apply.state_version.clone(),
            meta: apply.summary().rows(),
        };
        drop(apply);
        SnapshotSource::of(self.pin_rows(Arc::new(rows)))
    }

    /// Returns a receiver of the last applied index. It changes once a batch, when the batch can be
    /// read.
    pub fn applied(&self) -> watch::Receiver<LogIndex> {
        self.shared.applied.subscribe()
    }

    /// Waits while writes must slow down, so that the running checkpoint ends before the memtable
    /// is full. Cancel safe.
    pub(crate) async fn throttle_writes(&self) {
        let Some(until) = lock(&self.shared.throttle).delayed_until() else { return };
        let mut checkpoint_ends = self.shared.checkpoint_changed.subscribe();
        let _ = tokio::time::timeout_at(until, checkpoint_ends.changed()).await;
    }

    /// Returns the users, roles and tokens after the last applied batch.
    pub fn access(&self) -> Arc<Access> {
        self.shared.access.borrow().clone()
    }

    /// Returns a receiver of the users, roles and tokens.
    pub fn access_updates(&self) -> watch::Receiver<Arc<Access>> {
        self.shared.access.subscribe()
    }

    /// Returns a receiver of the first fault. With one, the replica must halt.
    pub fn faults(&self) -> watch::Receiver<Option<StorageError>> {
        self.shared.faults.subscribe()
    }

    /// Returns the latest hash record; `None` when there was none since the start.
    pub fn last_hash_record(&self) -> Option<HashRecord> {
        self.shared.state_version().hash_records.back().copied()
    }

    /// Returns the hash record of entry `index`, if it is still stored.
    pub fn hash_record_at(&self, index: LogIndex) -> Option<HashRecord> {
        self.shared
            .state_version()
            .hash_records
            .iter()
            .find(|hash_record| hash_record.index == index)
            .copied()
    }

    /// Returns a receiver of comparisons that found a difference.
    pub fn compared(&self) -> watch::Receiver<Option<HashComparison>> {
        self.shared.compared.subscribe()
    }

    /// Returns the advisory locks of transactions.
    pub(crate) fn advisory_locks(&self) -> &AdvisoryLocks {
        &self.shared.advisory_locks
    }

    /// Reports whether every row of the checkpoint was verified when it was opened.
    pub fn was_scrubbed_at_open(&self) -> bool {
        self.shared.scrubbed_at_open
    }

    /// Returns the first damage that a read has found.
    pub fn damage(&self) -> Option<&StorageError> {
        self.shared.faults.damage()
    }

    /// Reads the whole checkpoint, and fails if more than its history is damaged. Blocks on the
    /// disk.
    pub(crate) fn verify_current_data(&self) -> Result<(), StorageError> {
        let view = self.shared.state_version().checkpoint.view.clone();
        match super::salvage::assess(&*view)? {
            Some(damage) if !damage.spares_current_data() => Err(damage.cause),
            _ => Ok(()),
        }
    }

    /// Returns the latch of the first fault, which halts the replica.
    pub(crate) fn fault_latch(&self) -> &FaultLatch {
        &self.shared.faults
    }

    /// Returns the position of the last checkpoint.
    pub fn checkpoint_position(&self) -> Position {
        self.shared.state_version().checkpoint.position.clone()
    }

    /// Returns the counters after the last applied batch.
    pub fn metadata(&self) -> Metadata {
        self.shared.state_version().metadata.clone()
    }

    /// Returns the settings of the cluster after the last applied batch; `None` if it has none yet.
    pub(crate) fn settings(&self) -> Option<Arc<StoredSettings>> {
        self.shared.state_version().settings.clone()
    }

    /// Reports whether the cluster's settings say that each member should have an archive.
    pub(crate) fn expects_archive(&self) -> bool {
        self.settings().is_some_and(|stored| stored.current.archive_expected)
    }

    /// Returns the quotas after the last applied batch.
    pub(crate) fn quotas(&self) -> QuotaTracker {
        self.shared.state_version().quotas.clone()
    }

    /// Reports whether the quota of the whole store is used up. The last write rarely fills it to
    /// the byte, so that is also the case from a rejection until the usage falls.
    pub(crate) fn is_store_full(&self) -> bool {
        let state_version = self.shared.state_version();
        let Some(now) = state_version.quotas.of_store() else { return false };

        let is_as_full = |then: &QuotaStatus| then.is_nearly_full() && now.share() >= then.share();
        now.share() >= 1.0 || state_version.exceeded_quota.as_ref().is_some_and(is_as_full)
    }

    /// Reports whether the cluster follows another store, after the last applied batch.
    pub(crate) fn is_migrating(&self) -> bool {
        self.shared.state_version().metadata.is_migrating()
    }

    /// Returns the cluster version after the last applied batch.
    pub(crate) fn cluster_version(&self) -> u16 {
        self.shared.state_version().metadata.cluster_version
    }

    /// Returns the versions of the service after the last applied batch.
    pub(crate) fn service_versions(&self) -> Arc<ServiceVersions> {
        self.shared.state_version().metadata.service_versions.clone()
    }

    /// Reports whether `id` belongs to a joining node that holds `nonce`.
    pub fn is_joining_with(&self, id: NodeId, nonce: u128) -> bool {
        self.shared.lock_apply().machine.joiners.holds(id, nonce)
    }

    /// Reports whether `id` belongs to a joining node.
    pub fn is_joining(&self, id: NodeId) -> bool {
        self.shared.lock_apply().machine.joiners.is_joining(id)
    }

    /// Reports whether an operator has asked for the removal of `id`.
    pub(crate) fn is_banned(&self, id: NodeId) -> bool {
        self.shared.lock_apply().machine.joiners.is_banned(id)
    }

    /// Returns the ids of the joining nodes.
    pub(crate) fn joining(&self) -> Vec<NodeId> {
        self.shared.lock_apply().machine.joiners.ids().collect()
    }

    /// Starts to collect the changes of leases, and returns a view of the state before them.
    pub(crate) fn follow_leases(&self) -> View {
        let mut changes = lock(&self.shared.lease_changes);
        *changes = Some(Vec::new());

        // Views are published under this lock, so no change falls between the view and the queue.
        self.view()
    }

    /// Stops collecting the changes of leases.
    pub(crate) fn unfollow_leases(&self) {
        *lock(&self.shared.lease_changes) = None;
    }

    /// Waits until there may be changes of leases to take. Cancel safe.
    pub(crate) async fn leases_changed(&self) {
        self.shared.leases_changed.notified().await;
    }

    /// Waits until a key may have an earlier deadline than all others. Cancel safe.
    pub(crate) async fn deadline_advanced(&self) {
        self.shared.deadline_advanced.notified().await;
    }

    /// Returns the changes of leases since the last call. `None` means that some are lost: call
    /// [`follow_leases`](Self::follow_leases) again.
    pub(crate) fn take_lease_changes(&self) -> Option<Vec<LeaseChange>> {
        lock(&self.shared.lease_changes).as_mut().map(std::mem::take)
    }

    /// Returns the metrics.
    pub fn metrics(&self) -> StateMetrics {
        let state_version = self.shared.state_version();
        let frozen_bytes = state_version.frozen.as_ref().map_or(0, |frozen| frozen.bytes());
        StateMetrics {
            applied_entries: self.shared.applied_entries.load(Ordering::Relaxed),
            checkpoint_micros: *lock(&self.shared.checkpoint_micros),
            memtable_bytes: (state_version.active.bytes() + frozen_bytes) as u64,
            disk_bytes: self.shared.store.disk_bytes(),
        }
    }
}
