//! Answers the peers that ask to join, or to give up their vote. The leader's decision comes from
//! the [queue](super::queue).

use super::queue::ChangeQueue;
use crate::deadlines::READ_INDEX_DEADLINE;
use crate::raft::peers::message::{PeerReply, PeerRequest};
use crate::replica::client::RaftClient;
use crate::replica::context::ReplicaContext;
use crate::transport::rpc::Hello;
use crate::types::NodeId;

/// The most addresses of members in the reply to a join request.
const ADDRESSES_MAX: usize = 16;

/// Answers the `request` of the joining node `peer`. The leader assigns an id. Any other member
/// returns the addresses of the rest, since the joining node may know only this one.
pub(crate) async fn join(
    context: &ReplicaContext,
    client: &RaftClient,
    changes: &ChangeQueue,
    peer: &Hello,
    request: PeerRequest,
) -> PeerReply {
    let (join, replaces, accepted_minimum) = match request {
        PeerRequest::Join(join) => (join, false, 0),
        PeerRequest::Replace(join) => (join, true, 0),
        PeerRequest::JoinAtMinimum { join, replaces, minimum } => (join, replaces, minimum),
        _ => return PeerReply::Unsupported("this is not a join request".into()),
    };

    // The node decides whether its service is new enough, before it gets an id.
    let minimum = context.state.service_versions().minimum;
    if minimum > accepted_minimum {
        return PeerReply::MinimumVersion(minimum);
    }

    if let Some(id) = peer.certified
        && let Some(refusal) = refuse_certified_join(context, client, id, join.nonce).await
    {
        return refusal;
    }

    changes.join_requests.record(&join.member);
    match changes.submit_change(PeerRequest::joining(join, replaces)).await {
        PeerReply::NotLeader(leader) => PeerReply::Elsewhere {
            leader: leader.map(|(_, address)| address),
            members: other_addresses(context),
        },
        reply => reply,
    }
}

/// Refuses a join request with the certificate for `id`, unless that certificate is unused. A
/// member that has lost its log must not get its id again, and the certificate is valid for no
/// other id.
async fn refuse_certified_join(
    context: &ReplicaContext,
    client: &RaftClient,
    id: NodeId,
    nonce: u128,
) -> Option<PeerReply> {
    // A read barrier, so that this replica knows of every id that was assigned or used.
    if let Err(error) = client.linearize(context.peers.deadline(READ_INDEX_DEADLINE)).await {
        return Some(PeerReply::Unavailable(error.to_string()));
    }

    let is_unused = context.state.is_joining_with(id, nonce) && context.raft.member(id).is_none();
    if is_unused { None } else { Some(PeerReply::Removed) }
}

/// Returns the addresses of the other members; those of alive members come first.
fn other_addresses(context: &ReplicaContext) -> Vec<String> {
    let mut alive = Vec::new();
    let mut silent = Vec::new();
    for entry in context.raft.members() {
        let address = context.peers.address_of(&entry);
        if entry.id == context.raft.id() || address.is_empty() {
            continue;
        }

        if context.peers.is_alive(entry.id) {
            alive.push(address);
        } else {
            silent.push(address);
        }
    }

    alive.sort();
    silent.sort();
    alive.into_iter().chain(silent).take(ADDRESSES_MAX).collect()
}

/// Notes that the member `id` is shutting down, and moves its vote if this replica leads.
pub(crate) async fn release(
    context: &ReplicaContext,
    changes: &ChangeQueue,
    id: NodeId,
) -> PeerReply {
    // From now on, the last report of that member says that it is shutting down.
    if context.peers.report(id).is_none_or(|report| !report.pong.is_stopping)
        && let Some(entry) = context.raft.member(id)
    {
        context.peers.ping_member(&entry).await;
    }
    changes.submit_change(PeerRequest::Release(id)).await
}
