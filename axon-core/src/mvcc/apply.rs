//! Applies batches of log entries: runs the state machine, and moves its changes into the memtable.
//!
//! Each command reads the changes of all commands before it, because they are moved after every
//! command. Readers see none of them until the batch is complete and published.

use super::checkpoint::{self, Position};
use super::row_checksums::{RowHasher, TotalsChange};
use super::scan_cache::{CommandRows, ScanCache};
use super::scrub_progress::ScrubProgress;
use super::view::{HashRecord, StateVersion};
use super::{LeaseChange, StateEntry};
use crate::config::Config;
use crate::error::{Rejection, StorageError};
use crate::machine::commands::{AnnouncedLock, HashComparison, LoggedCommand, Outcome, packed};
use crate::machine::values::ValueChange;
use crate::machine::{HashRequest, RowUpdate, StateMachine, WriteBatch, decode, leases, rows};
use crate::runtime;
use crate::storage::{Result, StateView, Table};
use crate::types::LogIndex;
use bytes::Bytes;
use std::sync::Arc;
use tokio::time::Instant;

/// A command with this cost limit may take longer than a task should run without yielding.
const LONG_COST: u64 = 4 << 20;
/// The most hash records that are kept. The leader requests a hash record soon after its entry.
const HASH_RECORDS_MAX: usize = 16;

/// The phase of the running checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CheckpointPhase {
    /// It waits for the log or for disk space. Clearing [`ApplyState::checkpoint_phase`] cancels
    /// it.
    Waiting,
    /// It writes to the engine, and can no longer be cancelled.
    Committing,
}

/// The state that apply and checkpoints share. Its lock is never held during a write to the disk.
pub(super) struct ApplyState {
    pub machine: StateMachine,
    pub batch: WriteBatch,
    hasher: RowHasher,
    /// The spans that commands have scanned since the last checkpoint began.
    pub scan_cache: ScanCache,
    /// The current layers and counters. A copy is published after each batch.
    pub state_version: StateVersion,
    pub scrub: ScrubProgress,

    /// The comparison of hashes in this batch.
    pub comparison: Option<HashComparison>,
    /// The advisory locks that this batch has announced.
    pub advisory_locks: Vec<AnnouncedLock>,
    /// The changes of leases in this batch.
    pub lease_changes: Vec<LeaseChange>,

    /// Since when there is work for the next checkpoint; `None` if there is none.
    pub dirty_since: Option<Instant>,
    /// The phase of the running checkpoint, if there is one.
    pub checkpoint_phase: Option<CheckpointPhase>,
    /// Whether no checkpoint may begin, because a snapshot is being installed or the replica stops.
    pub checkpoints_stopped: bool,
    /// Bytes of the memtables that were written since memory was last returned to the operating
    /// system.
    pub freed_bytes: usize,
}

impl ApplyState {
    /// Reads the state from a view of the engine.
    pub(super) fn load(view: Arc<dyn StateView>, config: &Config) -> Result<Self> {
        let (checkpoint, machine) = checkpoint::load(view, config.memory().row_cache_bytes)?;
        let scrub = ScrubProgress::load(&checkpoint).unwrap_or_default();

        let state_version = StateVersion {
            active: Arc::default(),
            sequence: 0,
            frozen: None,
            position: checkpoint.position.clone(),
            metadata: machine.metadata.clone(),
            totals: checkpoint.totals,
            settings: machine.settings.clone(),
            quotas: machine.quotas.clone(),
            exceeded_quota: None,
            checkpoint: Arc::new(checkpoint),
            hash_records: Arc::default(),
            counts: Arc::default(),
            queues: Arc::default(),
        };

        Ok(Self {
            machine,
            batch: WriteBatch::default(),
            hasher: RowHasher::default(),
            scan_cache: ScanCache::default(),
            state_version,
            scrub,
            comparison: None,
            advisory_locks: Vec::new(),
            lease_changes: Vec::new(),
            dirty_since: None,
            checkpoint_phase: None,
            checkpoints_stopped: false,
            freed_bytes: 0,
        })
    }

    /// Returns the `meta` rows for a checkpoint of everything that is applied.
    pub(super) fn summary(&self) -> checkpoint::Summary {
        checkpoint::Summary {
            position: self.state_version.position.clone(),
            metadata: self.state_version.metadata.clone(),
            joiners: self.machine.joiners.clone(),
            totals: self.state_version.totals,
        }
    }

    /// Applies a batch of entries, the last of which is at `position`.
    pub(super) fn apply_batch(
        &mut self,
        entries: &[StateEntry],
        position: Position,
    ) -> Result<Vec<Outcome>> {
        self.check_order(entries, &position)?;

        let mut outcomes = Vec::with_capacity(entries.len());
        for entry in entries {
            self.apply_entry(entry, &mut outcomes)?;
        }
        self.write_deferred_rows()?;

        let revision = self.machine.metadata.revision;
        assert!(revision >= self.state_version.metadata.revision, "the revision goes back");

        self.state_version.position = position;
        self.state_version.metadata = self.machine.metadata.clone();
        self.state_version.settings.clone_from(&self.machine.settings);
        self.state_version.quotas = self.machine.quotas.clone();
        Ok(outcomes)
    }

    /// Checks that no entry is applied twice or skipped, which would make this replica differ from
    /// its peers.
    fn check_order(&self, entries: &[StateEntry], position: &Position) -> Result<()> {
        let applied = &self.state_version.position;
        let count = entries.len();
        let last = position.index.0;
        let first = (last + 1).saturating_sub(count as u64);

        let follows_applied = applied.is_start() || first == applied.index.0 + 1;
        let is_contiguous = entries.iter().map(|entry| entry.index.0).eq(first..=last);
        if follows_applied && is_contiguous && !position.is_start() {
            return Ok(());
        }

        let at = applied.index;
        let reason =
            format!("cannot apply {count} entries up to {last}: the applied index is {at}");
        Err(StorageError::mismatch("the state", reason))
    }

    /// Applies the commands of an entry, and appends their outcomes.
    fn apply_entry(&mut self, entry: &StateEntry, outcomes: &mut Vec<Outcome>) -> Result<()> {
        let Some(commands) = &entry.command else {
            let position = 0;
            outcomes.push(self.apply_command(entry, position, None)?);
            return Ok(());
        };

        let mut records_hash = false;
        for (position, encoded) in packed::unpack(commands).enumerate() {
            let command = decode(entry.index, encoded)?;

            // Other tasks, above all heartbeats, must go on during a long command.
            let is_long = command.cost_limit >= LONG_COST;
            let apply = || self.apply_command(entry, position, Some(command));
            let outcome = if is_long { runtime::block_in_place(apply) } else { apply() };
            outcomes.push(outcome?);

            // Take what the command has left in the batch besides its changes.
            assert!(
                self.batch.author.is_none(),
                "the author of a command is kept for the next one"
            );
            match self.batch.hash_request.take() {
                Some(HashRequest::Record) => records_hash = true,
                Some(HashRequest::Compare(comparison)) => self.comparison = Some(comparison),
                None => {}
            }
            self.advisory_locks.extend(self.batch.advisory_lock.take());
        }

        // A hash record describes the state after a whole entry.
        if records_hash {
            self.record_hash(entry.index)?;
        }
        Ok(())
    }

    /// Applies the command at `position` in `entry`; `None` if the entry has no commands.
    fn apply_command(
        &mut self,
        entry: &StateEntry,
        position: usize,
        command: Option<LoggedCommand>,
    ) -> Result<Outcome> {
        let Self { machine, batch, state_version, scan_cache, .. } = self;
        let rows = CommandRows { layers: state_version.layers(), cache: scan_cache };

        batch.position = position;
        batch.store_keys = state_version.totals.rows[Table::Kv.index()];
        let outcome = machine.apply_decoded(&rows, batch, entry.index, entry.stamp, command);
        if let Ok(Outcome::Rejected(Rejection::QuotaExceeded { prefix, .. })) = &outcome
            && prefix.is_empty()
        {
            state_version.exceeded_quota = machine.quotas.of_store();
        }

        self.drain_batch();
        outcome
    }

    /// Writes the rows that the state machine defers to the end of a batch. Calling it more often
    /// is harmless.
    fn write_deferred_rows(&mut self) -> Result<()> {
        self.machine.finish(&self.state_version.layers(), &mut self.batch)?;
        self.drain_batch();
        Ok(())
    }

    /// Records the state hash as of the entry at `index`.
    fn record_hash(&mut self, index: LogIndex) -> Result<()> {
        // Replicas end their batches at different entries. Without this, each would have written
        // the deferred rows up to a different entry, and equal states would get different hashes.
        self.write_deferred_rows()?;

        let revision = self.machine.metadata.revision;
        let hash = self.state_version.totals.hash;
        let hash_records = Arc::make_mut(&mut self.state_version.hash_records);
        hash_records.push_back(HashRecord { index, revision, hash });
        hash_records.drain(..hash_records.len().saturating_sub(HASH_RECORDS_MAX));
        Ok(())
    }

    /// Moves the changes of the batch into the memtable, and updates all that is derived from rows.
    fn drain_batch(&mut self) {
        let Self { batch, hasher, scan_cache, state_version, scrub, lease_changes, .. } = self;

        for change in batch.changes.drain(..) {
            let RowUpdate { table, ref key, ref old, ref new } = change;
            let is_history = matches!(table, Table::History | Table::Changes);
            let is_rewrite = old.is_some() && new.is_some();
            assert!(!(is_history && is_rewrite), "history is rewritten");

            let mut digest = |row: &Option<Bytes>| Some(hasher.digest(table, key, row.as_ref()?));
            let difference = TotalsChange { table, old: digest(old), new: digest(new) };
            state_version.totals.update(difference);
            scrub.record(key, difference);

            scan_cache.update(table, key, new.as_ref());
            if table == Table::System
                && let Some(lease) = leases::lease_of(key)
            {
                lease_changes.push((lease, new.clone()));
            }

            state_version.insert(change);
        }

        for ValueChange { reference, bytes } in batch.values.drain(..) {
            let table = Table::Values;
            let key = rows::number_key(reference.id);
            let difference = match bytes {
                Some(_) => TotalsChange { table, old: None, new: Some(reference.into()) },
                None => TotalsChange { table, old: Some(reference.into()), new: None },
            };
            state_version.totals.update(difference);
            scrub.record(&key, difference);

            // The memtable uses `old` only for rows of `kv`.
            state_version.insert(RowUpdate { table, key, old: None, new: bytes });
        }
    }
}
