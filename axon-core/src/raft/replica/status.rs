//! The Raft status of a replica, and how it sees the other members. Reading it never waits.

use super::Replica;
use super::change::matched_index;
use crate::machine::commands::{CLUSTER_VERSION, RecordedHash};
use crate::raft::engine::members::MemberEntry;
use crate::raft::engine::types::TypeConfig;
use crate::raft::peers::PeerReport;
use crate::raft::peers::message::Pong;
use crate::runtime;
use crate::status::{Integrity, Leader, MemberStatus, Membership, PeerStatus, Quorum, Status};
use crate::types::{LogIndex, NodeId};
use openraft::rt::WatchReceiver;
use openraft::{Instant, RaftMetrics};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How long a replica may take to apply the entry whose hash a peer asks for.
const APPLY_DEADLINE: Duration = Duration::from_millis(500);

impl Replica {
    /// Returns this replica's view of itself and its cluster.
    pub(crate) fn status(&self) -> Status {
        let metrics = self.metrics();
        let members = metrics.membership_config.membership();
        let voters: Vec<NodeId> = members.voter_ids().map(NodeId).collect();
        let learners: Vec<NodeId> = members.non_write_voter_ids().map(NodeId).collect();
        let configs = members.get_joint_config();

        let id = self.id();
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
        let archive = self.archiving.state().status.clone();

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
            integrity: self.integrity(),
            sync_p99: Duration::from_micros(self.log_metrics().sync_p99_micros),
            disk: self.disk_status(),
            archive,
            halted: self.fault().map(|fault| fault.to_string()),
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
        let leader = self.leader().map(|leader| leader.id);

        let mut statuses = Vec::new();
        for entry in self.members() {
            let id = entry.id;
            let report = self.report(id);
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

    /// Returns the last reply of a member to a ping; for this replica, its reply now.
    pub(crate) fn report(&self, id: NodeId) -> Option<PeerReport> {
        if id != self.id() {
            return self.peers.report(id);
        }
        Some(PeerReport {
            received: runtime::now(),
            alive_until: Some(runtime::now() + self.config.election_timeout_max),
            clock_offset_millis: 0,
            pong: Arc::new(self.pong()),
        })
    }

    /// Returns the reply to a ping.
    pub(super) fn pong(&self) -> Pong {
        let archive = self.archiving.state().writable_id;
        let applied_index = self.reader.applied().borrow().0;
        let expiry_clock = self.expiry_clock();

        Pong {
            id: self.id(),
            boot: self.peers.myself().boot,
            cluster_version: CLUSTER_VERSION,
            applied_index,
            // Right after a snapshot is installed, the state is ahead of the log.
            last_index: self.log.last_index().max(applied_index),
            // Applied entries are committed. Later ones may still be truncated.
            durable_index: self.log.durable_index().min(applied_index),
            snapshot_bytes: self.incoming_snapshots.received_bytes.load(Ordering::Relaxed),
            is_stopping: self.stopping.load(Ordering::SeqCst),
            is_listed: self.config.is_listed(),
            prefers_follower: self.prefers_follower(),
            is_damaged: self.damage().is_some(),
            disk: self.headroom_for_peers(),
            state_bytes: self.reader.view().totals().all_bytes(),
            state_disk_bytes: self.disk_guard().policy().state_disk_bytes,
            sync_p99_micros: self.log_metrics().sync_p99_micros,
            clock_millis: runtime::wall_clock_millis(),
            expiry_millis: expiry_clock.is_synchronized().then(|| expiry_clock.now_millis()),
            archive,
            behind: self.followers_behind(),
            rolled_back: self.peers.rollbacks().rolled_back_peers(),
            health: self.health_report(),
        }
    }

    /// Returns the hash of the state that this replica recorded when it applied the `RecordHash`
    /// command at `index`. Waits a moment for that entry.
    pub(crate) async fn state_hash_at(&self, index: LogIndex) -> RecordedHash {
        let mut applied = self.reader.applied();
        let caught_up = applied.wait_for(|applied| *applied >= index);
        let _ = tokio::time::timeout(APPLY_DEADLINE, caught_up).await;

        self.reader
            .hash_record_at(index)
            .map_or(RecordedHash::Nothing, |hash_record| RecordedHash::Hash(hash_record.hash))
    }

    /// Returns the results of the checks of this replica's state.
    pub(crate) fn integrity(&self) -> Integrity {
        let scrubbed = self.state_health.last_scrub();
        Integrity {
            recorded_index: self.reader.last_hash_record().map(|hash_record| hash_record.index),
            scrubbed_index: scrubbed.map(|(index, _)| index),
            scrubbed_age: scrubbed.map(|(_, at)| at.elapsed()),
            corruption: self
                .state_health
                .corrupt
                .get()
                .cloned()
                .or_else(|| self.damage().map(ToString::to_string)),
        }
    }

    /// Measures the lag, and must be called at each tick. Returns why this replica could not serve
    /// a linearizable read immediately, or `None` if it could.
    pub(crate) fn measure_lag(&self) -> Option<String> {
        let committed = self.leader_commit();
        let applied = *self.reader.applied().borrow();
        self.leader_client.lag.measure(committed, applied, self.peers.contact().leads_alone())
    }

    /// Returns the last entry of this replica's log that it knows to be committed.
    pub(crate) fn committed_index(&self) -> LogIndex {
        committed_index(&self.raft.metrics().borrow_watched())
    }

    /// Returns the leader's commit index, once it has committed an entry of its own term.
    pub(super) fn leader_commit(&self) -> Option<u64> {
        let (term, own_commit) = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            (metrics.current_term, metrics.cluster_committed)
        };

        if !self.is_leader() {
            let age_max = self.peers.timing().election_timeout().end;
            return self.leader_client.lag.committed(term, age_max);
        }

        let quorum = self.peers.weakest_quorum(&self.configs());
        let committed = own_commit.filter(|log_id| log_id.leader_id.term == term)?;
        (quorum.alive >= quorum.needed).then_some(committed.index)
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

fn committed_index(metrics: &RaftMetrics<TypeConfig>) -> LogIndex {
    LogIndex(metrics.local_committed.map_or(0, |id| id.index))
}
