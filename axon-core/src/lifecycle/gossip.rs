//! Connects [`discovery`](crate::discovery) with the replica: what it publishes, and how its
//! messages travel.
//!
//! Discovery does not know Raft, and Raft does not know gossip. Gossip decides nothing except where
//! to dial: a member's new address is passed on to the clients of the peers. Messages use those
//! clients, with a limited number in flight. Without the feature `discovery`, `no_gossip.rs`
//! replaces this file.

use crate::config::Config;
use crate::discovery::{
    Discovery, DiscoveryHost, Gossip, LocalNode, LocalState, MESSAGE_BYTES_MAX, NodeInfo,
};
use crate::raft::peers::message::PeerRequest;
use crate::replica::Replica;
use crate::replica::context::ReplicaContext;
use crate::replica::membership::gossip_link::GossipLink;
use crate::runtime::{self, simulation};
use crate::status::SeenNode;
use crate::types::{LogIndex, Member};
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;

/// The most messages in flight; further ones are dropped.
const IN_FLIGHT_MAX: usize = 32;
/// The timeout of a message.
const SEND_DEADLINE: Duration = Duration::from_secs(1);

/// The gossip of a replica.
pub(crate) struct GossipHandle(Arc<Discovery>);

impl GossipHandle {
    /// Returns the nodes known by gossip.
    pub(crate) fn nodes(&self) -> Vec<SeenNode> {
        self.0.nodes().into_iter().map(from_gossip).collect()
    }

    /// Stops publishing the state of this replica.
    pub(crate) fn retire(&self) {
        self.0.retire();
    }
}

/// Starts the gossip with the members and the seeds. It ends with the replica.
pub(crate) fn start(replica: &Replica, config: &Config, member: &Member) -> GossipHandle {
    let myself = replica.context.peers.myself();
    let (discovery, queue) = Discovery::new(LocalNode {
        cluster_id: myself.cluster_id,
        id: myself.id,
        name: member.name.clone(),
        address: member.address.clone(),
        peer_address: member.peer_address.clone(),
        cluster_version: member.cluster_version,
        interval: config.gossip_interval,
    });

    // Without a network there is nobody to gossip with. Gossip is also off under simulation: see
    // the documentation of `discovery`.
    if config.listen.is_none() || simulation::active() {
        return GossipHandle(discovery);
    }

    let inbox = discovery.inbox();
    replica.gossip.set_listener(Box::new(move |from, message| {
        // Checked here as well, so that the queue is bounded in bytes.
        if message.len() <= MESSAGE_BYTES_MAX {
            let _ = inbox.try_send(Gossip { from, message });
        }
    }));

    let host = ReplicaHost {
        context: replica.context.clone(),
        gossip: replica.gossip.clone(),
        from: member.peer_address.clone(),
        in_flight: Arc::new(Semaphore::new(IN_FLIGHT_MAX)),
    };
    replica.tasks.spawn(
        "gossip",
        discovery.clone().run(runtime::wall_clock_millis(), queue, Arc::new(host)),
    );
    GossipHandle(discovery)
}

/// The replica, as discovery sees it.
struct ReplicaHost {
    context: Arc<ReplicaContext>,
    gossip: Arc<GossipLink>,
    /// The peer address of this replica.
    from: String,
    in_flight: Arc<Semaphore>,
}

impl DiscoveryHost for ReplicaHost {
    fn send(&self, address: &str, message: Bytes) {
        let Ok(permit) = self.in_flight.clone().try_acquire_owned() else { return };
        let client = self.context.peers.client_at(address);
        let request = PeerRequest::Gossip { from: self.from.clone(), message };
        runtime::spawn(async move {
            // The response is empty; waiting for it limits the messages in flight.
            let _ = client.request(request.encode(), SEND_DEADLINE).await;
            drop(permit);
        });
    }

    fn state(&self) -> LocalState {
        LocalState {
            raft_state: self.context.raft.raft_state().as_str(),
            applied_index: LogIndex(self.context.state.applied().borrow().0),
        }
    }

    fn addresses(&self) -> Vec<String> {
        let members = self.context.raft.members().into_iter();
        let members = members.map(|entry| self.context.peers.address_of(entry.id, &entry.member));
        self.context.seeds.borrow().clone().into_iter().chain(members).collect()
    }

    fn update(&self, nodes: &[NodeInfo]) {
        for info in nodes.iter().filter(|info| info.alive) {
            let NodeInfo { id, generation, peer_address, .. } = info;
            self.context.peers.update_address(*id, *generation, peer_address);
        }

        let alive = nodes.iter().filter(|info| info.alive);
        let alive = alive.map(|info| (info.id, info.peer_address.clone()));
        self.gossip.set_alive_members(alive.collect());
    }
}

fn from_gossip(info: NodeInfo) -> SeenNode {
    SeenNode {
        id: Some(info.id),
        name: info.name,
        address: info.address,
        peer_address: info.peer_address,
        version: info.version,
        raft_state: info.raft_state,
        applied_index: info.applied_index,
        alive: info.alive,
        last_heard: info.last_heartbeat.map(|at| at.elapsed()),
    }
}
