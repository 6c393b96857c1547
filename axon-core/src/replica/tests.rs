//! Tests of a replica without its lifecycle, and helpers for other tests.
#![allow(clippy::unwrap_used, reason = "tests")]

use super::context::host::HostHooks;
use super::start::{ReplicaParts, start};
use super::{Replica, StopMode};
use crate::config::Config;
use crate::error::Error;
use crate::raft::engine::entry::log_id;
use crate::raft::engine::types::{ChangeMembers, Vote};
use crate::raft::peers::message::{PeerReply, PeerRequest, encode_heartbeat};
use crate::replica::health;
use crate::runtime::{self, codec};
use crate::storage::StorageEngine;
use crate::storage::builtin::MemoryEngine;
use crate::storage::identity::{Identity, IdentityOrigin};
use crate::transport::Lane;
use crate::transport::memory::MemNetwork;
use crate::transport::rpc::{Handler, Hello};
use crate::types::{ClusterId, Member, NodeId};
use openraft::EntryPayload;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, VoteRequest};
use openraft::storage::RaftLogReader;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

impl Replica {
    /// Commits the joint configuration of a change of voters, but not the final one.
    pub(crate) async fn enter_joint_config(&self, voters: BTreeSet<u64>) {
        while !self.context.raft.is_membership_committed() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        self.admin.enter_joint_config(voters).await.unwrap();
    }

    /// Returns every configuration in this replica's log; a joint one has two sets of voters.
    pub(crate) async fn configs_in_log(&self) -> Vec<Vec<BTreeSet<u64>>> {
        let entries = self.context.raft.log.clone().try_get_log_entries(0..).await.unwrap();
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
async fn start_alone() -> Arc<Replica> {
    let storage = MemoryEngine::new();
    storage.create(Path::new(""), 1).unwrap();
    let parts = ReplicaParts {
        config: Arc::new(Config::default()),
        identity: Identity {
            cluster_id: ClusterId(1),
            node_id: NodeId::FIRST,
            name: "one".into(),
            log_id: 1,
            origin: IdentityOrigin::Init,
        },
        own_entry: member("one"),
        has_archive: false,
        host: HostHooks::default(),
        transport: Arc::new(MemNetwork::new().transport("one")),
        seeds: Vec::new(),
        storage: storage.open(Path::new(""), 1).unwrap(),
        engine: Arc::new(storage),
        directory: None,
        reserve: None,
    };

    let inactive = start(parts).await.unwrap();
    let replica = inactive.replica.clone();
    drop(inactive.activate().await.unwrap());
    replica.client.linearize(axon_testkit::DEADLINE).await.unwrap();
    replica
}

/// The Raft core may answer before it publishes its metrics. Without a wait, about one change
/// in a few hundred is not visible yet when the call returns.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "expensive"]
async fn a_change_of_membership_is_visible_when_the_call_returns() {
    let replica = start_alone().await;
    for id in 2..1_000_u64 {
        let add = ChangeMembers::AddNodes(BTreeMap::from([(id, member("two"))]));
        replica.admin.change_membership(add).await.unwrap();
        assert_eq!(replica.context.raft.member_ids().len(), 2, "{id} was added");
        let remove = ChangeMembers::RemoveNodes(BTreeSet::from([id]));
        replica.admin.change_membership(remove).await.unwrap();
        assert_eq!(replica.context.raft.member_ids().len(), 1, "{id} was removed");
    }
    replica.stop(StopMode::Orderly).await.unwrap();
}

async fn assert_halts(replica: &Replica, task: &str) {
    let fault = tokio::time::timeout(Duration::from_mins(1), health::faulted(&replica.context))
        .await
        .unwrap();
    assert!(fault.to_string().contains(&format!("{task} panicked: broken invariant")), "{fault}");
    replica.stop(StopMode::Orderly).await.unwrap();
}

#[tokio::test]
async fn a_panic_in_the_raft_core_halts_the_replica_with_its_message() {
    let replica = start_alone().await;
    replica.context.raft.core().external_request(|_| panic!("broken invariant")).await.unwrap();
    assert_halts(&replica, "raft core").await;
}

#[tokio::test]
async fn a_panic_in_the_child_of_a_task_halts_the_replica_with_its_message() {
    let replica = start_alone().await;
    replica
        .tasks
        .spawn("parent", async { drop(runtime::spawn(async { panic!("broken invariant") })) });
    assert_halts(&replica, "parent").await;
}

#[tokio::test]
async fn one_message_with_the_highest_term_changes_nothing() {
    let replica = start_alone().await;
    let term = replica.context.raft.plausibility().term;
    let peer = Hello::new(Some(ClusterId(1)), Some(NodeId(2)), "two", Lane::Control);
    let vote = Vote::new(u64::MAX, 2);
    let append = AppendEntriesRequest {
        vote: Vote::new_committed(u64::MAX, 2),
        prev_log_id: None,
        entries: Vec::new(),
        leader_commit: None,
    };

    for message in [
        PeerRequest::Vote(VoteRequest::new(vote, Some(log_id(u64::MAX, u64::MAX))).into()).encode(),
        PeerRequest::PreVote(VoteRequest::new(vote, None).into()).encode(),
        PeerRequest::TransferLeader(TransferLeaderRequest::new(vote, 1, None).into()).encode(),
        encode_heartbeat(&append, true),
    ] {
        let reply: PeerReply = codec::decode(&replica.handle(&peer, message).await).unwrap();
        assert!(matches!(reply, PeerReply::Refused { .. }), "{reply:?}");
    }

    assert!(replica.context.raft.is_leader());
    assert_eq!(replica.context.raft.plausibility().term, term);
    replica.stop(StopMode::Orderly).await.unwrap();
}

#[tokio::test]
async fn calls_on_a_stopped_replica_say_that_it_is_shut_down() {
    let replica = start_alone().await;
    replica.stop(StopMode::Immediate).await.unwrap();

    let deadline = axon_testkit::DEADLINE;
    assert_eq!(replica.client.linearize(deadline).await, Err(Error::ShutDown));
    assert_eq!(replica.leases.ask(Vec::new(), deadline).await, Err(Error::ShutDown));
}
