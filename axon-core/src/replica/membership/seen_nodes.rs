//! The list of known nodes, from gossip, the membership and join requests. A member without any
//! gossip is listed as not alive, unless it answers the pings of this replica.

use super::gossip::Gossip;
use super::join_requests::RecentJoinRequest;
use super::queue::ChangeQueue;
use crate::raft::engine::members::MemberEntry;
use crate::replica::context::ReplicaContext;
use crate::replica::health;
use crate::status::SeenNode;
use crate::types::{LogIndex, Member, NodeId};
use std::collections::BTreeMap;
use std::time::Duration;

/// How recent the last join request of a node must be for it to count as alive.
const JOINING_WITHIN: Duration = Duration::from_secs(5);

/// Returns the nodes known by gossip and the members, by id, followed by the joining nodes.
pub(crate) fn seen_nodes(
    context: &ReplicaContext,
    gossip: &Gossip,
    changes: &ChangeQueue,
) -> Vec<SeenNode> {
    let identified = gossip.seen().into_iter().filter_map(|node| Some((node.id?, node)));
    let mut nodes: BTreeMap<NodeId, SeenNode> = identified.collect();
    for MemberEntry { id, member, .. } in context.raft.members() {
        nodes.entry(id).or_insert_with(|| from_member(Some(id), &member));
    }

    let myself = nodes.entry(context.raft.id()).or_insert_with(|| SeenNode {
        id: Some(context.raft.id()),
        name: context.peers.myself().name.clone(),
        ..SeenNode::default()
    });
    myself.raft_state = Some(context.raft.raft_state().as_str().into());

    // A node's answer to a ping may be more recent than its gossip.
    for (id, node) in &mut nodes {
        let Some(report) = health::report(context, *id) else { continue };
        let ago = report.received.elapsed();
        node.alive |= report.is_alive();
        node.last_heard = Some(node.last_heard.map_or(ago, |heard| heard.min(ago)));
        node.applied_index = node.applied_index.max(Some(LogIndex(report.pong.applied_index)));
        node.version.get_or_insert_with(|| report.pong.health.version.clone());
    }

    let has_joined = |request: &RecentJoinRequest| {
        nodes.values().any(|node| node.alive && node.peer_address == request.member.peer_address)
    };
    let requests = changes.join_requests.recent();
    let joining: Vec<SeenNode> =
        requests.iter().filter(|request| !has_joined(request)).map(from_join_request).collect();

    nodes.into_values().chain(joining).collect()
}

/// Returns a node without gossip, from its entry in the membership.
fn from_member(id: Option<NodeId>, member: &Member) -> SeenNode {
    SeenNode {
        id,
        name: member.name.clone(),
        address: member.address.clone(),
        peer_address: member.peer_address.clone(),
        ..SeenNode::default()
    }
}

fn from_join_request(request: &RecentJoinRequest) -> SeenNode {
    let ago = request.at.elapsed();
    SeenNode {
        alive: ago < JOINING_WITHIN,
        last_heard: Some(ago),
        ..from_member(None, &request.member)
    }
}
