//! The status and the metrics of a replica, and how it sees the other members. Reading them never
//! waits.

use super::Replica;
use crate::raft::engine::members::MemberEntry;
use crate::raft::engine::types::TypeConfig;
use crate::raft::peers::PeerReport;
use crate::raft::reader::{committed_index, matched_index};
use crate::runtime::lock;
use crate::status::{Leader, MemberStatus, Membership, Metrics, PeerStatus, Quorum, Status};
use crate::storage::Table;
use crate::types::{LogIndex, NodeId};
use openraft::{Instant, RaftMetrics};
use std::time::Duration;

impl Replica {
    /// Returns this replica's view of itself and its cluster.
    pub(crate) fn status(&self) -> Status {
        let metrics = self.raft.metrics();
        let members = metrics.membership_config.membership();
        let voters: Vec<NodeId> = members.voter_ids().map(NodeId).collect();
        let learners: Vec<NodeId> = members.non_write_voter_ids().map(NodeId).collect();
        let configs = members.get_joint_config();

        let id = self.raft.id();
        let membership = MemberEntry::find(members, id).map_or(Membership::None, |own| role(&own));
        let others = members.nodes().map(|(other, _)| NodeId(*other)).filter(|other| *other != id);

        // The voters are counted now, but a lost quorum is reported only after a grace period.
        let quorum =
            Quorum { lost: self.peers.quorum().lost, ..self.peers.weakest_quorum(configs) };
        let quorum_acked =
            if is_leader(&metrics) { metrics.last_quorum_acked.as_ref() } else { None };

        let view = self.reader.view();
        let settings = self.reader.settings();
        let vote = &metrics.vote.leader_id;
        let archive = self.health.archiving().status.clone();

        Status {
            cluster_id: self.peers.myself().cluster_id,
            cluster_name: settings.map(|stored| stored.current.name.clone()).unwrap_or_default(),
            node_id: id,
            name: self.peers.myself().name.clone(),
            raft_state: self.raft.raft_state(),
            membership,
            leader: self.raft.active_leader().map(|MemberEntry { id, member, .. }| Leader {
                id,
                name: member.name,
                address: member.address,
            }),
            term: metrics.current_term,
            revision: view.revision(),
            compacted_revision: view.compacted_revision(),
            last_log_index: self.raft.last_log_index(),
            committed_index: committed_index(&metrics),
            applied_index: view.position().index,
            checkpoint_index: self.reader.checkpoint_position().index,
            purged_index: LogIndex(metrics.purged.map_or(0, |purged| purged.index)),
            vote: (vote.term > 0).then_some(NodeId(vote.voted_for)),
            quorum_ack_age: quorum_acked.map(|at| at.elapsed()),
            joint: configs.len() > 1,
            quorum,
            peers: others.map(|id| self.peer_status(&metrics, id)).collect(),
            voters,
            learners,
            state_hash: view.totals().hash,
            integrity: self.health.integrity(),
            sync_p99: Duration::from_micros(self.raft.log_metrics().sync_p99_micros),
            disk: self.health.disk_status(),
            archive,
            halted: self.health.fault().map(|fault| fault.to_string()),
            version: env!("CARGO_PKG_VERSION").into(),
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
            clock_offset_millis: report.as_ref().map(|report| report.clock_offset_millis),
            last_contact: report.map(|report| report.received.elapsed()),
        }
    }

    /// Returns the members as this replica sees them.
    pub(crate) fn member_statuses(&self) -> Vec<MemberStatus> {
        let leader = self.raft.leader().map(|leader| leader.id);

        let mut statuses = Vec::new();
        for entry in self.raft.members() {
            let id = entry.id;
            let report = self.health.report(id);
            statuses.push(MemberStatus {
                id,
                membership: role(&entry),
                member: entry.member,
                leader: leader == Some(id),
                alive: self.peers.is_alive(id),
                version: report.as_ref().map(|report| report.pong.health.version.clone()),
                applied_index: report.as_ref().map(|report| LogIndex(report.pong.applied_index)),
                last_contact: report.map(|report| report.received.elapsed()),
            });
        }
        statuses
    }

    /// Adds the replica's counters to `metrics`.
    pub(crate) fn add_metrics(&self, metrics: &mut Metrics) {
        let state = self.reader.metrics();
        metrics.log = self.raft.log_metrics();
        metrics.pending_proposals = self.client.pending();
        metrics.applied_entries = state.applied_entries;
        metrics.checkpoint_micros = state.checkpoint_micros;
        metrics.memtable_bytes = state.memtable_bytes;
        metrics.state_disk_bytes = state.disk_bytes;

        let view = self.reader.view();
        metrics.state_row_bytes = view.totals().all_bytes();
        metrics.cluster_version = self.reader.cluster_version();
        metrics.keys = view.totals().rows[Table::Kv.index()];
        metrics.expiring_keys = view.metadata().expiring_keys;
        metrics.leases = view.metadata().leases;
        metrics.history_bytes = view.history_bytes();
        metrics.compacted_revision = view.compacted_revision();
        metrics.swept_revision = view.swept_revision();

        metrics.snapshot_sends = *lock(&self.snapshots.sent);
        metrics.snapshot_receipts = *lock(&self.snapshots.installed);
        metrics.counters = self.counters.read();
        metrics.quotas = self.reader.quotas().statuses().collect();
    }
}

fn role(entry: &MemberEntry) -> Membership {
    if entry.is_voter {
        Membership::Voter
    } else if entry.is_standby() {
        Membership::Standby
    } else {
        Membership::Learner
    }
}

fn is_leader(metrics: &RaftMetrics<TypeConfig>) -> bool {
    metrics.current_leader == Some(metrics.id)
}
