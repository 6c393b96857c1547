//! Changes of membership and leadership through openraft, for `tasks/membership.rs`.

use super::Replica;
use crate::error::{Error, ErrorOutcome, TransportError};
use crate::raft::engine::types::{ChangeMembers, TypeConfig, without_log};
use crate::raft::leader::halted;
use crate::raft::peers::message::{PeerReply, PeerRequest};
use crate::status::events::EventKind;
use crate::transport::Lane;
use crate::transport::rpc::{self, RpcClient};
use crate::types::{LogIndex, NodeId};
use openraft::errors::{ClientWriteError, RaftError};
use openraft::raft::{ClientWriteResponse, Precondition};
use openraft::rt::WatchReceiver;
use openraft::{EntryPayload, Membership, RaftMetrics};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// How long a peer may take to answer; a change of membership syncs on a majority.
const REQUEST_DEADLINE: Duration = Duration::from_secs(10);
/// How long a leadership transfer may take on a fast network.
const TRANSFER_DEADLINE: Duration = Duration::from_secs(3);
/// How often a leadership transfer checks whether its target is still alive.
const LIVENESS_INTERVAL: Duration = Duration::from_millis(50);

/// Changes the membership, and waits until the change is committed and
/// [`Replica::members`] shows it.
///
/// A voter that loses its vote leaves the membership altogether.
pub(crate) async fn change_membership(
    replica: &Replica,
    change: ChangeMembers,
) -> Result<(), PeerReply> {
    commit_change(replica, change, FormerVoters::Leave).await
}

/// Like [`change_membership`], for new `voters`. The former voters stay members.
pub(crate) async fn reassign_votes(
    replica: &Replica,
    voters: BTreeSet<u64>,
) -> Result<(), PeerReply> {
    commit_change(replica, ChangeMembers::ReplaceAllVoters(voters), FormerVoters::Stay).await
}

/// Commits the joint configuration of a change to new `voters`, but not the final one.
pub(crate) async fn enter_joint_config(
    replica: &Replica,
    voters: BTreeSet<u64>,
) -> Result<(), PeerReply> {
    let current = replica.metrics().membership_config;
    let old_voters = current.membership().voter_ids().collect();
    let nodes: BTreeMap<_, _> =
        current.membership().nodes().map(|(id, member)| (*id, member.clone())).collect();
    let joint = Membership::new(vec![old_voters, voters], nodes)
        .map_err(|error| PeerReply::Unavailable(error.to_string()))?;

    let unchanged = Precondition::LastMembershipLogId { last_membership_log_id: *current.log_id() };
    let appending = replica.raft.append_membership(joint, EntryPayload::Blank, [unchanged]);
    finish_change(replica, without_log(appending).await).await
}

#[derive(PartialEq, Eq)]
enum FormerVoters {
    Leave,
    Stay,
}

async fn commit_change(
    replica: &Replica,
    change: ChangeMembers,
    former_voters: FormerVoters,
) -> Result<(), PeerReply> {
    let keep_as_learner = former_voters == FormerVoters::Stay;
    let changed = without_log(replica.raft.change_membership(change, keep_as_learner)).await;
    finish_change(replica, changed).await
}

async fn finish_change(
    replica: &Replica,
    result: Result<
        ClientWriteResponse<TypeConfig>,
        RaftError<TypeConfig, ClientWriteError<TypeConfig>>,
    >,
) -> Result<(), PeerReply> {
    match result {
        Ok(changed) => {
            replica.wait_until_applied(LogIndex(changed.log_id.index)).await;
            Ok(())
        }
        Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(error))) => {
            Err(PeerReply::Unavailable(error.to_string()))
        }
        Err(RaftError::APIError(_)) => Err(replica.not_leader()),
        Err(RaftError::Fatal(fatal)) => Err(PeerReply::Unavailable(fatal.to_string())),
    }
}

/// Returns the last index at which the log of `id` matches the leader's, according to `metrics`.
pub(super) fn matched_index(metrics: &RaftMetrics<TypeConfig>, id: NodeId) -> Option<u64> {
    let matched = metrics.replication.as_ref()?.get(&id.0)?;
    matched.map(|log_id| log_id.index)
}

impl Replica {
    /// Waits until the metrics of the Raft core show `index` as applied. The core answers a request
    /// before it publishes its metrics.
    pub(crate) async fn wait_until_applied(&self, index: LogIndex) {
        let mut metrics = self.raft.metrics();
        let published = |metrics: &RaftMetrics<TypeConfig>| {
            metrics.last_applied.is_some_and(|applied| applied.index >= index.0)
        };
        while !published(&metrics.borrow_watched()) {
            if metrics.changed().await.is_err() {
                return;
            }
        }
    }

    /// Returns the last index at which the log of `id` is known to match this leader's.
    pub(crate) fn matched_index(&self, id: NodeId) -> Option<u64> {
        matched_index(&self.raft.metrics().borrow_watched(), id)
    }

    /// Reports whether `id` has caught up with this leader: whether it gets the current log within
    /// an election timeout (Raft thesis, section 4.2.1). A count of missing entries would not tell
    /// how long they take.
    pub(crate) async fn has_caught_up(&self, id: NodeId) -> bool {
        let last = self.log.last_index();
        let mut metrics = self.raft.metrics();
        let round_trip = self.peers.round_trip(id).unwrap_or_default();

        // An idle disk may be as slow as this leader's. An append waits for up to two syncs.
        let own_sync = Duration::from_micros(self.log_metrics().sync_p99_micros);
        let sync = own_sync.max(self.peers.sync_time(id));
        let deadline = self.config.election_timeout_min + 2 * (round_trip + sync);

        let has_log = || self.matched_index(id) >= Some(last);
        let replicating = async { while !has_log() && metrics.changed().await.is_ok() {} };
        let _ = tokio::time::timeout(deadline, replicating).await;
        has_log()
    }

    /// Transfers leadership to `target`, and records `why`. Returns the new leader.
    pub(crate) async fn transfer_leadership_to(
        &self,
        target: NodeId,
        why: &str,
    ) -> Result<NodeId, Error> {
        let term = self.leader_client.term();
        self.raft.trigger().transfer_leader(target.0).await.map_err(|fatal| halted(&fatal))?;

        // The target syncs the last entries and its vote, and then another voter syncs its own.
        let waited = self.deadline(TRANSFER_DEADLINE) + 3 * self.peers.sync_time(target);
        let successor = tokio::time::timeout(waited, self.wait_for_successor(target, term))
            .await
            .map_err(|_| Error::Timeout { waited, outcome: ErrorOutcome::Unknown })??;

        let name = self.member(successor).map(|entry| entry.member.name).unwrap_or_default();
        let text = format!("this replica transferred leadership to {name} (id {successor}): {why}");
        self.events.record(EventKind::LeadershipHandedOver, text);
        Ok(successor)
    }

    /// Waits until another replica leads, after this leader of `term` has asked `target` to.
    async fn wait_for_successor(&self, target: NodeId, term: u64) -> Result<NodeId, Error> {
        let mut metrics = self.raft.metrics();

        loop {
            let leader = self.leader_client.leadership(&metrics.borrow_watched());
            if let Some(leader) = leader
                && leader.id != self.id()
            {
                return Ok(leader.id);
            }

            // The new leader may be unable to connect to this replica, but still answer its pings.
            let is_target_leading = self.peers.report(target).is_some_and(|report| {
                report.pong.health.leader == Some(target) && report.pong.health.term > term
            });
            if is_target_leading {
                return Ok(target);
            }

            // When the whole cluster stops, the target stops as well and nobody takes over.
            if !self.peers.is_alive(target) {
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

    /// Sends `request` to the replica at `address`, which must be `id` if that is given. Returns
    /// `None` if there is no trustworthy answer.
    pub(crate) async fn ask(
        &self,
        id: Option<NodeId>,
        address: &str,
        request: &PeerRequest,
    ) -> Option<PeerReply> {
        let myself = self.peers.myself();
        let client = match id {
            Some(id) => self.peers.client(id, address),
            None => Arc::new(RpcClient::new(
                self.transport.clone(),
                address,
                myself.hello(Lane::Control),
                None,
            )),
        };

        let answer = client.request(request.encode(), REQUEST_DEADLINE).await;
        let reply = match answer.and_then(|frame| rpc::decode(&frame)) {
            Ok(reply) => reply,
            Err(error) => {
                tracing::debug!("{address}: {error}");
                return None;
            }
        };

        // A reply can make this replica halt, so ignore unknown nodes and removed members.
        let peer = client.peer()?;
        let is_trusted = peer.cluster_id == Some(myself.cluster_id)
            && self.check_not_removed(peer.node_id).is_ok();
        is_trusted.then_some(reply)
    }
}

#[cfg(test)]
pub(in crate::raft) mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::config::Config;
    use crate::raft::peers::Myself;
    use crate::raft::replica::StopMode;
    use crate::raft::{ReplicaParts, start};
    use crate::storage::StorageEngine;
    use crate::storage::builtin::MemoryEngine;
    use crate::transport::memory::MemNetwork;
    use crate::types::ClusterId;
    use crate::types::Member;
    use openraft::storage::RaftLogReader;
    use std::path::Path;
    use std::sync::Arc;

    impl Replica {
        /// Commits the joint configuration of a change of voters, but not the final one.
        pub(crate) async fn enter_joint_config(&self, voters: BTreeSet<u64>) {
            while !self.is_membership_committed() {
                tokio::time::sleep(LIVENESS_INTERVAL).await;
            }
            enter_joint_config(self, voters).await.unwrap();
        }

        /// Returns every configuration in this replica's log; a joint one has two sets of voters.
        pub(crate) async fn configs_in_log(&self) -> Vec<Vec<BTreeSet<u64>>> {
            let entries = self.log.clone().try_get_log_entries(0..).await.unwrap();
            let memberships = entries.iter().filter_map(|entry| match &entry.payload {
                EntryPayload::Membership(membership) => Some(membership),
                _ => None,
            });
            memberships.map(|membership| membership.get_joint_config().clone()).collect()
        }
    }

    fn member(name: &str) -> Member {
        Member { name: name.into(), cluster_version: 1, ..Member::default() }
    }

    /// Starts the only replica of a cluster, and waits until it has committed an entry as leader.
    pub(in crate::raft) async fn start_alone() -> Arc<Replica> {
        let storage = MemoryEngine::new();
        storage.create(Path::new(""), 1).unwrap();
        let parts = ReplicaParts {
            initial_settings: crate::settings::Settings::default(),
            host: crate::raft::peers::host::HostHooks::default(),
            fence: tokio::sync::watch::Sender::default().subscribe(),
            own_entry: member("one"),
            myself: Myself {
                cluster_id: ClusterId(1),
                id: NodeId(1),
                name: "one".into(),
                peer_address: "one".into(),
                boot: 0,
            },
            storage: storage.open(Path::new(""), 1).unwrap(),
            transport: Arc::new(MemNetwork::new().transport("one")),
            config: Arc::new(Config::default()),
        };

        let (replica, _changes) = start(parts).await.unwrap();
        replica.start_elections();
        replica.initialize(member("one")).await.unwrap();
        replica.linearize(REQUEST_DEADLINE).await.unwrap();
        replica
    }

    /// The Raft core may answer before it publishes its metrics. Without a wait, about one change
    /// in a few hundred is not visible yet when the call returns.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_change_of_membership_is_visible_when_the_call_returns() {
        let replica = start_alone().await;
        for id in 2..1_000_u64 {
            let add = ChangeMembers::AddNodes(BTreeMap::from([(id, member("two"))]));
            change_membership(&replica, add).await.unwrap();
            assert_eq!(replica.member_ids().len(), 2, "{id} was added");
            let remove = ChangeMembers::RemoveNodes(BTreeSet::from([id]));
            change_membership(&replica, remove).await.unwrap();
            assert_eq!(replica.member_ids().len(), 1, "{id} was removed");
        }
        replica.stop(StopMode::Orderly).await.unwrap();
    }
}
