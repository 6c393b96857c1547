//! openraft's state machine, implemented on [`State`].
//!
//! * Entries that are ready are applied as one batch, so that views are published and waiters are
//!   woken once for each batch.
//! * A batch is bounded by the cost limits of its commands, and apply waits for room in the
//!   memtable between batches. Catching up, recovery, restores and verifications all use these
//!   batches.
//! * openraft holds all unapplied entries in memory, so the log gives it entries without their
//!   commands. Each command is read when its entry joins a batch.
//! * Nothing is synced here: a majority has the entries in its log.

use super::clock::ClusterClock;
use super::log::Log;
use super::position::{decode_position, encode_position};
use super::snapshot::{self, SnapshotBuilder, SnapshotCounters, SnapshotData};
use super::types::{Entry, LogId, StoredMembership, TypeConfig};
use crate::error::StorageError;
use crate::machine::clock::Stamp;
use crate::machine::commands::packed;
use crate::mvcc::{State, StateEntry};
use crate::sizes::Sizes;
use crate::types::LogIndex;
use bytes::Bytes;
use futures_util::{FutureExt, Stream, TryStreamExt};
use openraft::alias::{SnapshotMetaOf, SnapshotOf};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};
use std::io;
use std::sync::Arc;

/// The number of commands after which a batch ends.
const BATCH_COMMANDS_MAX: usize = 256;

/// Entries that are applied together. The memtable can grow by as much as their commands may cost.
#[derive(Default)]
pub(super) struct EntryBatch {
    entries: Vec<EntryResponder<TypeConfig>>,
    commands: usize,
    cost_limit: u64,
}

impl EntryBatch {
    pub(super) fn push(&mut self, entry: EntryResponder<TypeConfig>) {
        let (Entry { payload, .. }, _) = &entry;
        if let EntryPayload::Normal(proposal) = payload {
            for command in packed::unpack(&proposal.command) {
                self.commands += 1;
                self.cost_limit += packed::cost_limit(command);
            }
        }
        self.entries.push(entry);
    }

    fn packed_commands(&self) -> Vec<Bytes> {
        let commands = self.entries.iter().filter_map(|(entry, _)| match &entry.payload {
            EntryPayload::Normal(proposal) => Some(proposal.command.clone()),
            EntryPayload::Blank | EntryPayload::Membership(_) => None,
        });
        commands.collect()
    }

    pub(super) fn is_full(&self) -> bool {
        self.commands >= BATCH_COMMANDS_MAX || self.cost_limit >= Sizes::current().entry_cost
    }
}

/// The Raft core of a replica.
pub(crate) type Raft = openraft::Raft<TypeConfig, Applier>;

/// The state machine of one replica.
pub(crate) struct Applier {
    pub(super) state: State,
    /// The source of the entries' commands. `None` in a replay, whose entries are complete.
    log: Option<Log>,
    clock: Arc<ClusterClock>,
    snapshots: Arc<SnapshotCounters>,
    pub(super) applied: Option<LogId>,
    pub(super) membership: StoredMembership,
}

impl Applier {
    pub(crate) fn new(
        state: State,
        log: Option<Log>,
        clock: Arc<ClusterClock>,
        snapshots: Arc<SnapshotCounters>,
    ) -> Result<Self, StorageError> {
        let (applied, membership) = decode_position(&state.position())?;
        Ok(Self { state, log, clock, snapshots, applied, membership })
    }

    async fn apply_batch(&mut self, batch: EntryBatch) -> io::Result<()> {
        self.wait_for_capacity().await;

        if self.state.reads_wait_for_disk() {
            self.state.prefetch(batch.packed_commands()).await;
        }
        Ok(self.apply_now(batch)?)
    }

    /// Waits until the state has capacity for a batch, and records the stall if there is one.
    async fn wait_for_capacity(&mut self) {
        let mut waiting = std::pin::pin!(self.state.wait_for_capacity());
        let has_capacity = waiting.as_mut().now_or_never().is_some();
        if !has_capacity {
            match &self.log {
                Some(log) => log.time_apply_stall(waiting).await,
                None => waiting.await,
            }
        }
    }

    /// Applies a batch for which the state has capacity. May block on the disk.
    pub(super) fn apply_now(&mut self, batch: EntryBatch) -> Result<(), StorageError> {
        let mut entries = Vec::with_capacity(batch.entries.len());
        let mut responders = Vec::with_capacity(batch.entries.len());
        for (entry, responder) in batch.entries {
            let entry = self.advance_to(entry);

            // An entry without commands has one outcome, too.
            let outcome_count =
                entry.command.as_ref().map_or(1, |commands| packed::count(commands));
            entries.push(entry);
            responders.push((responder, outcome_count));
        }

        // Each entry sets `applied`, so only an empty batch returns here.
        let Some(applied) = &self.applied else { return Ok(()) };
        let position = encode_position(applied, &self.membership);
        let mut outcomes = self.state.apply(&entries, position)?.into_iter();
        let expected: usize = responders.iter().map(|(_, count)| count).sum();
        assert_eq!(outcomes.len(), expected, "not one outcome for each command");
        self.advance_clock();

        // Only the leader that proposed an entry has a responder for it.
        for (responder, count) in responders {
            let outcomes = outcomes.by_ref().take(count);
            match responder {
                Some(responder) => responder.send(outcomes.collect()),
                None => outcomes.for_each(drop),
            }
        }
        Ok(())
    }

    /// Moves the log position and the membership to `entry`. Returns what the state must apply.
    fn advance_to(&mut self, entry: Entry) -> StateEntry {
        self.applied = Some(entry.log_id);

        let index = LogIndex(entry.log_id.index);
        let blank = StateEntry { index, stamp: Stamp::default(), command: None };
        match entry.payload {
            EntryPayload::Normal(proposal) => {
                StateEntry { index, stamp: proposal.stamp, command: Some(proposal.command) }
            }
            EntryPayload::Membership(membership) => {
                self.membership = StoredMembership::new(Some(entry.log_id), membership);
                blank
            }
            EntryPayload::Blank => blank,
        }
    }

    /// Brings the running clock up to the cluster time of the state.
    fn advance_clock(&self) {
        self.clock.advance(self.state.reader().metadata().clock.millis());
    }
}

impl RaftStateMachine<TypeConfig> for Applier {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        // The stream has only committed entries, so it never waits for more.
        let mut batch = EntryBatch::default();
        while let Some((mut entry, responder)) = entries.try_next().await? {
            if let (EntryPayload::Normal(proposal), Some(log)) = (&mut entry.payload, &self.log) {
                proposal.command = log.command(entry.log_id)?;
            }

            batch.push((entry, responder));
            if batch.is_full() {
                self.apply_batch(std::mem::take(&mut batch)).await?;

                // A replica that catches up must not keep other tasks from running.
                tokio::task::yield_now().await;
            }
        }

        if batch.entries.is_empty() { Ok(()) } else { self.apply_batch(batch).await }
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder { checkpointer: self.state.checkpointer(), reader: self.state.reader() }
    }

    async fn install_snapshot(
        &mut self,
        _meta: &SnapshotMetaOf<TypeConfig>,
        snapshot: SnapshotData,
    ) -> Result<(), io::Error> {
        let SnapshotData::Verified(snapshot, _permit) = snapshot else {
            // openraft passes its current snapshot only to restore a lost state. Ours is intact.
            return Ok(());
        };

        self.state.install(*snapshot).await?;
        (self.applied, self.membership) = decode_position(&self.state.position())?;
        self.advance_clock();
        self.snapshots.record_installed(self.state.position().index);
        Ok(())
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<SnapshotOf<TypeConfig, SnapshotData>>, io::Error> {
        if self.state.reader().checkpoint_position().is_start() {
            return Ok(None);
        }
        snapshot::open(self.state.reader()).await.map(Some)
    }
}
