//! The leader's check of a process that announces itself in the place of another one.
//!
//! A member that has moved looks like a copy of its directory, and a node that has lost its disk
//! looks like a second process with the same settings. So the membership changes only after the
//! leader has reached the process at the address that it announces.

use crate::deadlines::READ_INDEX_DEADLINE;
use crate::raft::peers::message::{Announcement, PeerReply};
use crate::replica::client::RaftClient;
use crate::replica::context::ReplicaContext;
use crate::status::events::{Event, EventKind};
use crate::types::{Member, NodeId};

/// Returns the reply that refuses `announcement`, if there is one.
pub(super) async fn refuse(
    context: &ReplicaContext,
    client: &RaftClient,
    announcement: &Announcement,
) -> Option<PeerReply> {
    let Announcement { id, nonce, member } = announcement;
    let address = &member.peer_address;

    if let Some(known) = context.raft.member(*id) {
        let has_moved = known.member.peer_address != *address;
        return if has_moved {
            refuse_move(context, client, *id, &known.member, address).await
        } else {
            None
        };
    }

    let has_namesake = context.raft.members().iter().any(|entry| entry.member.name == member.name);
    let replaces_member = has_namesake && context.state.is_joining_with(*id, *nonce);
    if replaces_member && context.peers.ping_at(*id, address).await.is_none() {
        return Some(not_reached(&member.name, address));
    }
    None
}

/// Refuses to move the member `id` to the address `new`, unless its original is there.
async fn refuse_move(
    context: &ReplicaContext,
    client: &RaftClient,
    id: NodeId,
    known: &Member,
    new: &str,
) -> Option<PeerReply> {
    let Member { name, peer_address: old, .. } = known;
    let Some(moved) = context.peers.probe_move(id, Some(old), new).await else {
        return Some(not_reached(name, new));
    };
    if !moved.is_copy() {
        let reason = format!("{name} (id {id}) still answers at {old}");
        return moved.has_twin.then_some(PeerReply::Unavailable(reason));
    }

    // A read barrier: it fails on a leader that is cut off, whose membership may be outdated.
    if let Err(error) = client.linearize(context.peers.deadline(READ_INDEX_DEADLINE)).await {
        return Some(PeerReply::Unavailable(error.to_string()));
    }

    let text = format!(
        "a process at {new} was started from a copy of the data directory of {name} (id {id}) \
         at {old}: the copy will halt"
    );
    context.events.add(Event::new(EventKind::DuplicateIdentity, text).about(known));
    Some(PeerReply::Duplicate(old.clone()))
}

fn not_reached(name: &str, address: &str) -> PeerReply {
    PeerReply::Unavailable(format!("the leader cannot reach {name} at {address}"))
}
