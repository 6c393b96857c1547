//! Changes the membership and the leader through openraft, purges the log, and stops the Raft core.
//! Whether a change is wise is up to the caller.

use super::engine::types::{ChangeMembers, TypeConfig, halted, without_log};
use super::peers::message::PeerReply;
use super::reader::RaftReader;
use crate::deadlines::{CORE_STOP_DEADLINE, TRANSFER_DEADLINE};
use crate::error::{Error, ErrorOutcome, TransportError};
use crate::status::events::{EventBuffer, EventKind};
use crate::types::{LogIndex, Member, NodeId};
use openraft::errors::{ClientWriteError, InitializeError, RaftError};
use openraft::raft::{ClientWriteResponse, Precondition};
use openraft::rt::WatchReceiver;
use openraft::{EntryPayload, Membership};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// How often a leadership transfer checks whether its target is still alive.
const LIVENESS_INTERVAL: Duration = Duration::from_millis(50);

/// Gives orders to the Raft core.
pub(crate) struct RaftAdmin {
    pub(super) raft: Arc<RaftReader>,
    pub(super) events: Arc<EventBuffer>,
}

#[derive(PartialEq, Eq)]
enum FormerVoters {
    Leave,
    Stay,
}

impl RaftAdmin {
    /// Makes this replica the first and only voter of its cluster.
    pub(crate) async fn initialize(&self, member: Member) -> Result<(), Error> {
        let members = BTreeMap::from([(self.raft.id().0, member)]);
        match self.raft.core.initialize(members).await {
            // `NotAllowed` means that the replica is initialized already.
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(RaftError::APIError(error)) => Err(Error::halted(error.to_string())),
            Err(RaftError::Fatal(fatal)) => Err(halted(&fatal)),
        }
    }

    /// Stops only the Raft core: this replica takes no further part in its cluster.
    pub(crate) async fn stop_core(&self) {
        let _ = tokio::time::timeout(CORE_STOP_DEADLINE, self.raft.core.shutdown()).await;
    }

    /// Purges the log up to `upto`, which a checkpoint must cover.
    pub(crate) async fn purge_log(&self, upto: u64) -> Result<(), Error> {
        // openraft purges only what its last snapshot covers. Triggering a snapshot merely tells it
        // about the last checkpoint.
        let snapshot = self.raft.core.metrics().borrow_watched().snapshot;
        let snapshot_index = snapshot.map_or(0, |log_id| log_id.index);
        let trigger = self.raft.core.trigger();
        if upto > snapshot_index {
            without_log(trigger.snapshot()).await.map_err(|fatal| halted(&fatal))?;
        }

        if upto > self.raft.log.purged_index().unwrap_or(0) {
            without_log(trigger.purge_log(upto)).await.map_err(|fatal| halted(&fatal))?;

            // openraft may not have the new snapshot yet, and then purges only up to the old one.
            self.raft.marks.announce_purge(upto.min(snapshot_index));
        }
        Ok(())
    }

    /// Changes the membership, and waits until the change is committed and
    /// [`RaftReader::members`] shows it.
    ///
    /// A voter that loses its vote leaves the membership altogether.
    pub(crate) async fn change_membership(&self, change: ChangeMembers) -> Result<(), PeerReply> {
        self.commit_change(change, FormerVoters::Leave).await
    }

    /// Like [`change_membership`](Self::change_membership), for new `voters`. The former voters
    /// stay members.
    pub(crate) async fn reassign_votes(&self, voters: BTreeSet<u64>) -> Result<(), PeerReply> {
        self.commit_change(ChangeMembers::ReplaceAllVoters(voters), FormerVoters::Stay).await
    }

    /// Commits the joint configuration of a change to new `voters`, but not the final one.
    pub(crate) async fn enter_joint_config(&self, voters: BTreeSet<u64>) -> Result<(), PeerReply> {
        let current = self.raft.metrics().membership_config;
        let old_voters = current.membership().voter_ids().collect();
        let nodes: BTreeMap<_, _> =
            current.membership().nodes().map(|(id, member)| (*id, member.clone())).collect();
        let joint = Membership::new(vec![old_voters, voters], nodes)
            .map_err(|error| PeerReply::Unavailable(error.to_string()))?;

        let unchanged =
            Precondition::LastMembershipLogId { last_membership_log_id: *current.log_id() };
        let appending = self.raft.core.append_membership(joint, EntryPayload::Blank, [unchanged]);
        self.finish_change(without_log(appending).await).await
    }

    async fn commit_change(
        &self,
        change: ChangeMembers,
        former_voters: FormerVoters,
    ) -> Result<(), PeerReply> {
        let keep_as_learner = former_voters == FormerVoters::Stay;
        let changed = without_log(self.raft.core.change_membership(change, keep_as_learner)).await;
        self.finish_change(changed).await
    }

    async fn finish_change(
        &self,
        result: Result<
            ClientWriteResponse<TypeConfig>,
            RaftError<TypeConfig, ClientWriteError<TypeConfig>>,
        >,
    ) -> Result<(), PeerReply> {
        match result {
            Ok(changed) => {
                self.raft.wait_until_applied(LogIndex(changed.log_id.index)).await;
                Ok(())
            }
            Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(error))) => {
                Err(PeerReply::Unavailable(error.to_string()))
            }
            Err(RaftError::APIError(_)) => Err(self.raft.not_leader()),
            Err(RaftError::Fatal(fatal)) => Err(PeerReply::Unavailable(fatal.to_string())),
        }
    }

    /// Transfers leadership to `target`, and records `why`. Returns the new leader.
    pub(crate) async fn transfer_leadership_to(
        &self,
        target: NodeId,
        why: &str,
    ) -> Result<NodeId, Error> {
        let term = self.raft.term();
        self.raft.core.trigger().transfer_leader(target.0).await.map_err(|fatal| halted(&fatal))?;

        // The target syncs the last entries and its vote, and then another voter syncs its own.
        let waited =
            self.raft.peers.deadline(TRANSFER_DEADLINE) + 3 * self.raft.peers.sync_time(target);
        let successor = tokio::time::timeout(waited, self.wait_for_successor(target, term))
            .await
            .map_err(|_| Error::timeout(waited, ErrorOutcome::Unknown))??;

        let name = self.raft.member(successor).map(|entry| entry.member.name).unwrap_or_default();
        let text = format!("this replica transferred leadership to {name} (id {successor}): {why}");
        self.events.record(EventKind::LeadershipHandedOver, text);
        Ok(successor)
    }

    /// Waits until another replica leads, after this leader of `term` has asked `target` to.
    async fn wait_for_successor(&self, target: NodeId, term: u64) -> Result<NodeId, Error> {
        let mut metrics = self.raft.core.metrics();

        loop {
            if let Some(leader) = self.raft.leader()
                && leader.id != self.raft.id()
            {
                return Ok(leader.id);
            }

            // The new leader may be unable to connect to this replica, but still answer its pings.
            let is_target_leading = self.raft.peers.report(target).is_some_and(|report| {
                report.pong.health.leader == Some(target) && report.pong.health.term > term
            });
            if is_target_leading {
                return Ok(target);
            }

            // When the whole cluster stops, the target stops as well and nobody takes over.
            if !self.raft.peers.is_alive(target) {
                let reason = "the target stopped before becoming the leader";
                return Err(TransportError::unreachable(&target.to_string(), reason).into());
            }

            // Poll as well. While the disk is stalled, the Raft core publishes nothing, but
            // heartbeats still name the new leader.
            let changed = tokio::time::timeout(LIVENESS_INTERVAL, metrics.changed()).await;
            if matches!(changed, Ok(Err(_))) {
                return Err(Error::ShutDown);
            }
        }
    }
}
