//! What Raft contributes to the status of a replica. Reading it never waits.

use super::RaftReader;
use super::progress::{committed_index, matched_index};
use crate::raft::engine::members::MemberEntry;
use crate::raft::engine::types::TypeConfig;
use crate::raft::peers::PeerReport;
use crate::status::{Integrity, Leader, Membership, PeerStatus, Quorum, Status};
use crate::types::{LogIndex, NodeId};
use openraft::{Instant, RaftMetrics};
use std::time::Duration;

impl RaftReader {
    /// Returns the status, except for what the replica knows about its files and its archive.
    pub(crate) fn status(&self) -> Status {
        let metrics = self.metrics();
        let members = metrics.membership_config.membership();
        let voters: Vec<NodeId> = members.voter_ids().map(NodeId).collect();
        let learners: Vec<NodeId> = members.non_write_voter_ids().map(NodeId).collect();
        let configs = members.get_joint_config();

        let id = self.id();
        let membership = MemberEntry::find(members, id).map_or(Membership::None, |own| own.role());
        let others = members.nodes().map(|(other, _)| NodeId(*other)).filter(|other| *other != id);

        // The voters are counted now, but a lost quorum is reported only after a grace period.
        let quorum =
            Quorum { lost: self.peers.quorum().lost, ..self.peers.weakest_quorum(configs) };
        let quorum_acked =
            if is_leader(&metrics) { metrics.last_quorum_acked.as_ref() } else { None };

        let view = self.state.view();
        let settings = self.state.settings();
        let vote = &metrics.vote.leader_id;

        Status {
            cluster_id: self.peers.myself().cluster_id,
            cluster_name: settings.map(|stored| stored.current.name.clone()).unwrap_or_default(),
            node_id: id,
            name: self.peers.myself().name.clone(),
            raft_state: self.raft_state(),
            membership,
            leader: self.active_leader().map(|MemberEntry { id, member, .. }| Leader {
                id,
                name: member.name,
                address: member.address,
            }),
            term: metrics.current_term,
            revision: view.revision(),
            compacted_revision: view.compacted_revision(),
            last_log_index: self.last_log_index(),
            committed_index: committed_index(&metrics),
            applied_index: view.position().index,
            checkpoint_index: self.state.checkpoint_position().index,
            purged_index: LogIndex(metrics.purged.map_or(0, |purged| purged.index)),
            vote: (vote.term > 0).then_some(NodeId(vote.voted_for)),
            quorum_ack_age: quorum_acked.map(|at| at.elapsed()),
            joint: configs.len() > 1,
            quorum,
            peers: others.map(|id| self.peer_status(&metrics, id)).collect(),
            voters,
            learners,
            state_hash: view.totals().hash,
            integrity: Integrity::default(),
            sync_p99: Duration::from_micros(self.log_metrics().sync_p99_micros),
            disk: None,
            archive: None,
            halted: None,
            version: env!("CARGO_PKG_VERSION").into(),
            service_version: view.metadata().service_versions.shown_for(id),
            minimum_service_version: view.metadata().service_versions.minimum,
        }
    }

    fn peer_status(&self, metrics: &RaftMetrics<TypeConfig>, id: NodeId) -> PeerStatus {
        // The matched index is unknown until the member has replied to an append of this leader.
        let matched = if is_leader(metrics) { matched_index(metrics, id) } else { None };
        let last = metrics.last_log_index.unwrap_or(0);
        let report = self.peers.report(id);

        PeerStatus {
            id,
            matched: matched.map(LogIndex),
            lag: matched.map(|matched| last.saturating_sub(matched)),
            alive: report.as_ref().is_some_and(PeerReport::is_alive),
            round_trip: self.peers.round_trip(id),
            error: self.peers.failure(id),
            service_version: self.state.service_versions().shown_for(id),
            clock_offset_millis: report.as_ref().map(|report| report.clock_offset_millis),
            last_contact: report.map(|report| report.received.elapsed()),
        }
    }
}

fn is_leader(metrics: &RaftMetrics<TypeConfig>) -> bool {
    metrics.current_leader == Some(metrics.id)
}
