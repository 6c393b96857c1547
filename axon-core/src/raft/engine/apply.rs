//! openraft's state machine, implemented on [`State`].
//!
//! All entries that are ready are applied as one batch, so that views are published and waiters woken once
//! per batch. Nothing is synced here: a majority has the entries in its log.

use super::clock::ClusterClock;
use super::position::{decode_position, encode_position};
use super::snapshot::{self, SnapshotBuilder, SnapshotCounters, SnapshotData};
use super::types::{LogId, StoredMembership, TypeConfig};
use crate::error::StorageError;
use crate::machine::clock::Stamp;
use crate::machine::commands::packed;
use crate::mvcc::{State, StateEntry};
use crate::storage::StateStore;
use crate::types::{LogIndex, NodeId};
use futures_util::{Stream, TryStreamExt};
use openraft::alias::{SnapshotMetaOf, SnapshotOf};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};
use std::io;
use std::sync::Arc;

/// Commands after which a batch ends.
const BATCH_COMMANDS_MAX: usize = 256;
/// Bytes of commands after which a batch ends.
const BATCH_BYTES_MAX: usize = 4 << 20;

/// The Raft core of a replica.
pub(crate) type Raft = openraft::Raft<TypeConfig, Applier>;

/// The state machine of one replica.
pub(crate) struct Applier {
    pub(super) state: State,
    store: Arc<dyn StateStore>,
    clock: Arc<ClusterClock>,
    snapshots: Arc<SnapshotCounters>,
    applied: Option<LogId>,
    membership: StoredMembership,
}

impl Applier {
    pub(crate) fn new(
        state: State,
        store: Arc<dyn StateStore>,
        clock: Arc<ClusterClock>,
        snapshots: Arc<SnapshotCounters>,
    ) -> Result<Self, StorageError> {
        let (applied, membership) = decode_position(&state.position())?;
        Ok(Self { state, store, clock, snapshots, applied, membership })
    }

    /// Returns the peer address of the member `id`, as of the last checkpoint.
    pub(crate) fn peer_address_of(&self, id: NodeId) -> Option<String> {
        let member = self.membership.membership().get_node(&id.0);
        member.map(|member| member.peer_address.clone())
    }

    async fn apply_batch(&mut self, batch: Vec<EntryResponder<TypeConfig>>) -> io::Result<()> {
        self.state.wait_for_capacity().await;
        Ok(self.apply_now(batch)?)
    }

    /// Applies a batch for which the state has capacity. May block on the disk.
    pub(super) fn apply_now(
        &mut self,
        batch: Vec<EntryResponder<TypeConfig>>,
    ) -> Result<(), StorageError> {
        let mut entries = Vec::with_capacity(batch.len());
        let mut responders = Vec::with_capacity(batch.len());
        for (entry, responder) in batch {
            let index = LogIndex(entry.log_id.index);
            let (stamp, command) = match entry.payload {
                EntryPayload::Blank => (Stamp::default(), None),
                EntryPayload::Normal(proposal) => (proposal.stamp, Some(proposal.command)),
                EntryPayload::Membership(membership) => {
                    self.membership = StoredMembership::new(Some(entry.log_id), membership);
                    (Stamp::default(), None)
                }
            };
            self.applied = Some(entry.log_id);
            let count = command.as_ref().map_or(1, |entry| packed::count(entry));
            entries.push(StateEntry { index, stamp, command });
            responders.push((responder, count));
        }
        let Some(applied) = &self.applied else { return Ok(()) };
        let position = encode_position(applied, &self.membership);
        let mut outcomes = self.state.apply(&entries, position)?.into_iter();
        let commands: usize = responders.iter().map(|(_, count)| count).sum();
        assert_eq!(outcomes.len(), commands, "not one outcome for each command");
        self.clock.advance(self.state.reader().metadata().clock.millis());
        for (responder, count) in responders {
            let outcomes = outcomes.by_ref().take(count);
            match responder {
                Some(responder) => responder.send(outcomes.collect()),
                None => outcomes.for_each(drop),
            }
        }
        Ok(())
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
        // The stream reads committed entries from the log, so it never waits for more.
        let (mut batch, mut commands, mut bytes) = (Vec::new(), 0, 0);
        while let Some((entry, responder)) = entries.try_next().await? {
            if let EntryPayload::Normal(proposal) = &entry.payload {
                commands += packed::count(&proposal.command);
                bytes += proposal.command.len();
            }
            batch.push((entry, responder));
            if commands >= BATCH_COMMANDS_MAX || bytes >= BATCH_BYTES_MAX {
                self.apply_batch(std::mem::take(&mut batch)).await?;
                (commands, bytes) = (0, 0);
                // A replica that catches up must not keep other tasks from running.
                tokio::task::yield_now().await;
            }
        }
        if batch.is_empty() { Ok(()) } else { self.apply_batch(batch).await }
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder { checkpointer: self.state.checkpointer(), store: self.store.clone() }
    }

    async fn install_snapshot(
        &mut self,
        _meta: &SnapshotMetaOf<TypeConfig>,
        snapshot: SnapshotData,
    ) -> Result<(), io::Error> {
        let SnapshotData::Verified(snapshot, _permit) = snapshot else {
            // openraft passes the current snapshot again only to restore a state that was lost; ours was not.
            return Ok(());
        };
        self.state.install(*snapshot).await?;
        (self.applied, self.membership) = decode_position(&self.state.position())?;
        self.clock.advance(self.state.reader().metadata().clock.millis());
        self.snapshots.installed(self.state.position().index);
        Ok(())
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<SnapshotOf<TypeConfig, SnapshotData>>, io::Error> {
        if self.state.reader().checkpoint_position().is_start() {
            return Ok(None);
        }
        snapshot::open(self.store.clone()).await.map(Some)
    }
}
