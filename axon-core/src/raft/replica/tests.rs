//! Tests of a replica without its lifecycle, and helpers for other tests.
#![allow(clippy::unwrap_used, reason = "tests")]

use super::{Replica, ReplicaParts, StopMode, start};
use crate::config::Config;
use crate::raft::engine::types::ChangeMembers;
use crate::raft::peers::Myself;
use crate::raft::peers::host::HostHooks;
use crate::storage::StorageEngine;
use crate::storage::builtin::MemoryEngine;
use crate::transport::memory::MemNetwork;
use crate::transport::rpc::{Handler, Hello};
use crate::types::{ClusterId, Member, NodeId};
use bytes::Bytes;
use openraft::EntryPayload;
use openraft::storage::RaftLogReader;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

impl Replica {
    /// Serves a control message as if `peer` had sent it.
    pub(crate) async fn handle(&self, peer: &Hello, message: Bytes) -> Bytes {
        let host = HostHooks::default();
        host.set_responder(Arc::new(|_| Ok(Bytes::new())));
        let server = self.peer_server(host, watch::Sender::default(), watch::Sender::default());
        server.handle(peer, message).await
    }

    /// Commits the joint configuration of a change of voters, but not the final one.
    pub(crate) async fn enter_joint_config(&self, voters: BTreeSet<u64>) {
        while !self.raft.is_membership_committed() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        self.admin.enter_joint_config(voters).await.unwrap();
    }

    /// Returns every configuration in this replica's log; a joint one has two sets of voters.
    pub(crate) async fn configs_in_log(&self) -> Vec<Vec<BTreeSet<u64>>> {
        let entries = self.leader_client.log.clone().try_get_log_entries(0..).await.unwrap();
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
        host: HostHooks::default(),
        fence: watch::Sender::default().subscribe(),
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

    let (replica, _) = start(parts).await.unwrap();
    replica.start_elections();
    replica.admin.initialize(member("one")).await.unwrap();
    replica.client.linearize(axon_testkit::DEADLINE).await.unwrap();
    replica
}

/// The Raft core may answer before it publishes its metrics. Without a wait, about one change
/// in a few hundred is not visible yet when the call returns.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_of_membership_is_visible_when_the_call_returns() {
    let replica = start_alone().await;
    for id in 2..1_000_u64 {
        let add = ChangeMembers::AddNodes(BTreeMap::from([(id, member("two"))]));
        replica.admin.change_membership(add).await.unwrap();
        assert_eq!(replica.raft.member_ids().len(), 2, "{id} was added");
        let remove = ChangeMembers::RemoveNodes(BTreeSet::from([id]));
        replica.admin.change_membership(remove).await.unwrap();
        assert_eq!(replica.raft.member_ids().len(), 1, "{id} was removed");
    }
    replica.stop(StopMode::Orderly).await.unwrap();
}
