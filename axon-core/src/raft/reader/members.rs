//! The members of the cluster, as this replica's log has them.
//!
//! Unless a method says otherwise, it uses the effective membership: the last one in the log,
//! whether or not it is committed.

use super::RaftReader;
use crate::error::Error;
use crate::raft::engine::members::MemberEntry;
use crate::raft::engine::position::decode_position;
use crate::raft::engine::types::Membership;
use crate::raft::peers::PeerReport;
use crate::raft::ticker::Ticks;
use crate::types::NodeId;
use futures_util::future::join_all;
use openraft::rt::WatchReceiver;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Pings the members until the replica stops.
pub(crate) async fn ping_members(raft: Arc<RaftReader>, ticks: Ticks) {
    raft.peers.clone().monitor(ticks, || (raft.members(), raft.configs())).await;
}

impl RaftReader {
    /// Returns all members, in the order of their ids.
    pub(crate) fn members(&self) -> Vec<MemberEntry> {
        self.with_membership(MemberEntry::list)
    }

    /// Returns the member `id`, if there is one.
    pub(crate) fn member(&self, id: NodeId) -> Option<MemberEntry> {
        self.with_membership(|membership| MemberEntry::find(membership, id))
    }

    /// Returns the ids of the voters and the learners, in ascending order.
    pub(crate) fn member_ids(&self) -> Vec<NodeId> {
        self.with_membership(|membership| membership.nodes().map(|(id, _)| NodeId(*id)).collect())
    }

    /// Returns the ids of the voters. A joint configuration has those of both of its halves.
    pub(crate) fn voters(&self) -> Vec<NodeId> {
        self.with_membership(|membership| membership.voter_ids().map(NodeId).collect())
    }

    /// Returns the voters other than this replica.
    pub(crate) fn other_voters(&self) -> Vec<MemberEntry> {
        let mut members = self.members();
        members.retain(|entry| entry.is_voter && entry.id != self.id());
        members
    }

    /// Returns the last reports of the other members that are alive.
    pub(crate) fn alive_reports(&self) -> Vec<PeerReport> {
        self.member_ids().into_iter().filter_map(|id| self.peers.alive_report(id)).collect()
    }

    /// Pings the other voters, so that their reports are current.
    pub(crate) async fn ping_other_voters(&self) {
        join_all(self.other_voters().iter().map(|voter| self.peers.ping_member(voter))).await;
    }

    pub(crate) fn voter_count(&self) -> usize {
        self.with_membership(|membership| membership.voter_ids().count())
    }

    /// Reports whether this replica votes.
    pub(crate) fn is_voter(&self) -> bool {
        self.voters().contains(&self.id())
    }

    /// Returns how many voters the cluster should have.
    pub(crate) fn voters_wanted(&self) -> usize {
        match self.state.settings() {
            Some(stored) => stored.current.voters,
            None => self.config.initial_settings().voters,
        }
    }

    /// Reports whether there is a choice of voters, because not all members vote or have to.
    pub(crate) fn can_reassign_votes(&self) -> bool {
        self.member_ids().len() > self.voter_count().min(self.voters_wanted())
    }

    /// Reports whether the effective membership is committed.
    pub(crate) fn is_membership_committed(&self) -> bool {
        let metrics = self.core.metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.log_id() == metrics.committed_membership_config.log_id()
    }

    /// Returns the sets of voters: two while a change of membership is in progress.
    pub(crate) fn configs(&self) -> Vec<BTreeSet<u64>> {
        self.with_membership(|membership| membership.get_joint_config().clone())
    }

    fn with_membership<T>(&self, read: impl FnOnce(&Membership) -> T) -> T {
        let metrics = self.core.metrics();
        let metrics = metrics.borrow_watched();
        read(metrics.membership_config.membership())
    }

    /// Reports whether this replica has applied the entry that made it a member. Until then its
    /// state is empty, or one that the cluster had long ago.
    pub(crate) fn has_joined(&self) -> bool {
        if self.joined.load(Ordering::Acquire) {
            return true;
        }

        let Ok((_, applied)) = decode_position(self.state.view().position()) else { return false };
        let has_joined = applied.membership().get_node(&self.id().0).is_some();
        self.joined.fetch_or(has_joined, Ordering::Release);
        has_joined
    }

    /// Waits until this replica [has joined](Self::has_joined).
    pub(crate) async fn wait_until_joined(&self, timeout: Duration) -> Result<(), Error> {
        let mut applied = self.state.applied();
        let joining = async { while !self.has_joined() && applied.changed().await.is_ok() {} };
        let _ = tokio::time::timeout(timeout, joining).await;

        if self.has_joined() { Ok(()) } else { Err(Error::catching_up()) }
    }

    /// Reports whether `id` was removed from the cluster, as far as this replica knows. Ids are
    /// never reused, so a removal is final.
    pub(crate) fn is_removed(&self, id: NodeId) -> bool {
        if self.may_be_member(id) {
            return false;
        }

        // A higher id belongs to a member that joined later than this replica knows.
        let was_assigned = id <= self.state.metadata().last_node_id;
        was_assigned && !self.state.is_joining(id)
    }

    fn may_be_member(&self, id: NodeId) -> bool {
        let metrics = self.core.metrics();
        let metrics = metrics.borrow_watched();

        // A removal counts once it is committed. Until then the member may be elected, and must be
        // able to overwrite that entry.
        let latest = &metrics.membership_config;
        let committed = &metrics.committed_membership_config;
        let is_listed = latest.get_node(&id.0).is_some() || committed.get_node(&id.0).is_some();

        // Without any member, the membership is not known yet.
        is_listed || latest.nodes().next().is_none()
    }

    /// Rejects the sender of a message if it was removed.
    pub(crate) fn check_not_removed(&self, sender: Option<NodeId>) -> Result<(), String> {
        match sender {
            Some(id) if self.is_removed(id) => {
                Err(format!("id {id} was removed from this cluster"))
            }
            _ => Ok(()),
        }
    }
}
