//! Changes of membership and leadership through openraft, for `tasks/membership.rs`.

use super::Replica;
use crate::error::{Error, ErrorOutcome, TransportError};
use crate::raft::engine::types::{ChangeMembers, TypeConfig, without_log};
use crate::raft::peers::message::{Reply, Request};
use crate::status::events::EventKind;
use crate::transport::Lane;
use crate::transport::rpc::{self, Client};
use crate::types::{LogIndex, NodeId};
use openraft::RaftMetrics;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::rt::WatchReceiver;
use std::sync::Arc;
use std::time::Duration;

/// How long a peer may take to answer; a change of membership syncs on a majority.
const REQUEST_DEADLINE: Duration = Duration::from_secs(10);
/// How long a leadership transfer may take on a fast network.
const TRANSFER_DEADLINE: Duration = Duration::from_secs(3);
/// How often a leadership transfer checks whether its target is still alive.
const LIVENESS_INTERVAL: Duration = Duration::from_millis(50);

/// Changes the membership; waits until the change is committed and [`Replica::members`] shows it.
///
/// A removed voter leaves the membership altogether, whichever change completes the joint configuration: as a
/// learner it would be only half removed.
pub(crate) async fn change_membership(
    replica: &Replica,
    change: ChangeMembers,
) -> Result<(), Reply> {
    match without_log(replica.raft.change_membership(change, false)).await {
        Ok(changed) => {
            replica.wait_until_applied(LogIndex(changed.log_id.index)).await;
            Ok(())
        }
        Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(error))) => {
            Err(Reply::Unavailable(error.to_string()))
        }
        Err(RaftError::APIError(_)) => Err(replica.not_leader()),
        Err(RaftError::Fatal(fatal)) => Err(Reply::Unavailable(fatal.to_string())),
    }
}

impl Replica {
    /// Waits until the metrics of the Raft core include `index` as applied. The core answers a request before
    /// it publishes its metrics.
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
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        Some(metrics.replication.as_ref()?.get(&id.0)?.as_ref()?.index)
    }

    /// Reports whether `id` has caught up with this leader: it gets the current log within an election timeout (Raft
    /// thesis, section 4.2.1). A count of entries would not tell how long they take.
    pub(crate) async fn has_caught_up(&self, id: NodeId) -> bool {
        let (last, mut metrics) = (self.log.last_index(), self.raft.metrics());
        let round_trip = self.peers.round_trip(id).unwrap_or_default();
        let deadline = self.config.election_timeout_min + 2 * round_trip;
        let has_log = || self.matched_index(id) >= Some(last);
        let replicating = async { while !has_log() && metrics.changed().await.is_ok() {} };
        let _ = tokio::time::timeout(deadline, replicating).await;
        has_log()
    }

    /// Transfers leadership to `target`, waits until another replica is the leader, and records `why`.
    pub(crate) async fn transfer_leadership_to(
        &self,
        target: NodeId,
        why: &str,
    ) -> Result<NodeId, Error> {
        let stopped = |fatal| crate::raft::leader::halted(&fatal);
        let term = self.leader_client.term();
        self.raft.trigger().transfer_leader(target.0).await.map_err(stopped)?;
        let mut metrics = self.raft.metrics();
        let moving = async {
            loop {
                let leader = self.leader_client.leader_and_term(&metrics.borrow_watched());
                if let Some((leader, _)) = leader.filter(|(leader, _)| *leader != self.id().0) {
                    return Ok(NodeId(leader));
                }

                // The new leader may be unable to connect to this replica.
                let report = self.peers.report(target);
                let is_leading = report.is_some_and(|report| {
                    report.pong.health.leader == Some(target) && report.pong.health.term > term
                });
                if is_leading {
                    return Ok(target);
                }

                // When the whole cluster stops, the target stops as well and nobody takes over.
                if !self.peers.is_alive(target) {
                    let reason = "the target stopped before becoming the leader";
                    return Err(TransportError::unreachable(&target.to_string(), reason).into());
                }
                // While the disk is stalled, the core publishes nothing, but heartbeats name the new leader.
                let changed = tokio::time::timeout(LIVENESS_INTERVAL, metrics.changed()).await;
                if matches!(changed, Ok(Err(_))) {
                    return Err(Error::ShutDown);
                }
            }
        };
        let waited = self.deadline(TRANSFER_DEADLINE);
        let late = Error::Timeout { waited, outcome: ErrorOutcome::Unknown };
        let moved = tokio::time::timeout(waited, moving).await.unwrap_or(Err(late))?;
        let name = self.member(moved).map_or_else(String::new, |(member, _)| member.name);
        let text = format!("this replica transferred leadership to {name} (id {moved}): {why}");
        self.events.record(EventKind::LeadershipHandedOver, text);
        Ok(moved)
    }

    /// Sends `request` to the replica at `address`, which must be `id` if given. Returns `None` when there is
    /// no answer, or one of a stranger or a removed member: it could make this replica halt.
    pub(crate) async fn ask(
        &self,
        id: Option<NodeId>,
        address: &str,
        request: &Request,
    ) -> Option<Reply> {
        let myself = self.peers.myself();
        let client = match id {
            Some(id) => self.peers.client(id, address),
            None => Arc::new(Client::new(
                self.transport.clone(),
                address,
                myself.hello(Lane::Control),
                None,
            )),
        };
        let answer = client
            .request(request.encode(), REQUEST_DEADLINE)
            .await
            .and_then(|answer| rpc::decode(&answer));
        let reply = answer.inspect_err(|error| tracing::debug!("{address}: {error}")).ok()?;
        let peer = client.peer().filter(|peer| peer.cluster_id == Some(myself.cluster_id))?;
        self.check_not_removed(peer.node_id).ok().map(|()| reply)
    }
}

#[cfg(test)]
pub(in crate::raft) mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::config::Config;
    use crate::raft::peers::Myself;
    use crate::raft::{Parts, start};
    use crate::storage::StorageEngine;
    use crate::storage::builtin::MemoryEngine;
    use crate::transport::memory::MemNetwork;
    use crate::types::ClusterId;
    use crate::types::Member;
    use openraft::storage::RaftLogReader;
    use openraft::{EntryPayload, Membership};
    use std::collections::{BTreeMap, BTreeSet};
    use std::path::Path;
    use std::sync::Arc;

    impl Replica {
        /// Commits the joint configuration of a change of voters, but not the final one.
        pub(crate) async fn enter_joint_config(&self, voters: BTreeSet<u64>) {
            let mut metrics = self.metrics();
            while metrics.membership_config != metrics.committed_membership_config {
                tokio::time::sleep(LIVENESS_INTERVAL).await;
                metrics = self.metrics();
            }
            let now = metrics.membership_config.membership();
            let nodes = now.nodes().map(|(id, member)| (*id, member.clone()));
            let configs = vec![now.get_joint_config()[0].clone(), voters];
            let joint = Membership::new(configs, nodes.collect::<BTreeMap<_, _>>()).unwrap();
            self.raft.append_membership(joint, EntryPayload::Blank, []).await.unwrap();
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
        Member {
            name: name.into(),
            address: String::new(),
            peer_address: String::new(),
            cluster_version: 1,
        }
    }

    /// Starts the only replica of a cluster, and waits until it has committed an entry as the leader.
    pub(in crate::raft) async fn start_alone() -> Arc<Replica> {
        let storage = MemoryEngine::new();
        storage.create(Path::new(""), 1).unwrap();
        let parts = Parts {
            initial_settings: crate::settings::Settings::default(),
            host: crate::raft::peers::host::Host::default(),
            own_entry: member("one"),
            myself: Myself {
                cluster_id: ClusterId(1),
                id: NodeId(1),
                name: "one".into(),
                peer_address: "one".into(),
            },
            storage: storage.open(Path::new(""), 1).unwrap(),
            transport: Arc::new(MemNetwork::new().transport("one")),
            config: Arc::new(Config::default()),
        };
        let (replica, _changes) = start(parts).await.unwrap();
        replica.initialize(member("one")).await.unwrap();
        replica.linearize(REQUEST_DEADLINE).await.unwrap();
        replica
    }

    /// The Raft core may answer before it publishes its metrics: about one change in a few hundred was not
    /// visible yet when the call returned.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_change_of_membership_is_visible_when_the_call_returns() {
        let replica = start_alone().await;
        for id in 2..1_000_u64 {
            let add = ChangeMembers::AddNodes(BTreeMap::from([(id, member("two"))]));
            change_membership(&replica, add).await.unwrap();
            assert_eq!(replica.members().len(), 2, "{id} was added");
            let remove = ChangeMembers::RemoveNodes(BTreeSet::from([id]));
            change_membership(&replica, remove).await.unwrap();
            assert_eq!(replica.members().len(), 1, "{id} was removed");
        }
        replica.stop(true).await.unwrap();
    }
}
