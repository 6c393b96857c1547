//! The member's side of membership changes; `joins.rs` has the leader's.
//!
//! A replica announces its name and addresses to the leader until the membership agrees. That
//! makes a joining node a learner. The replies also tell a replica that it was removed, or that it
//! is a copy of another one.

use super::leader_finder::LeaderFinder;
use crate::deadlines::TICK;
use crate::raft::peers::message::{Announcement, PeerReply, PeerRequest};
use crate::replica::context::ReplicaContext;
use crate::runtime;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The interval at which a member asks whether it still is one. A leader stops sending to a removed
/// replica, which would otherwise keep its last known leader and membership.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(2);

/// Why this replica must stop.
pub(crate) enum Departure {
    Removed,
    /// The cluster has removed it while it was gone. It may rejoin at the leader's address.
    Forgotten(String),
    /// It is a copy of the member at this address.
    Duplicate(String),
}

/// Keeps the entry of this replica in the membership up to date. Returns why the replica must
/// stop.
pub(crate) async fn run(context: Arc<ReplicaContext>, finder: Arc<LeaderFinder>) -> Departure {
    let announcement = Announcement {
        id: context.raft.id(),
        nonce: context.identity.nonce(),
        member: context.own_entry.clone(),
    };
    let mut confirmed_at = runtime::now();
    let mut ticks = context.ticks.clone();

    loop {
        ticks.after(TICK).await;
        let Some(request) = next_request(&context, &announcement, confirmed_at) else {
            continue;
        };

        let seeds = context.seeds.borrow().clone();

        // A leader without a quorum may have been replaced and removed. Nobody tells it of the new
        // term then, so it must not ask itself.
        let reply = if context.peers.quorum().lost {
            finder.ask_peers(&request, &seeds).await
        } else {
            finder.ask_leader(&request, &seeds).await
        };

        match reply {
            PeerReply::Removed => return Departure::Removed,
            PeerReply::Forgotten(leader) => return Departure::Forgotten(leader),
            PeerReply::Duplicate(other) => return Departure::Duplicate(other),
            PeerReply::Done => confirmed_at = runtime::now(),
            _ => {}
        }
    }
}

/// Returns what this replica has to ask of the leader now, if anything.
fn next_request(
    context: &ReplicaContext,
    announcement: &Announcement,
    confirmed_at: Instant,
) -> Option<PeerRequest> {
    let announce = || PeerRequest::Announce(announcement.clone());
    let own_entry = context.raft.member(announcement.id);
    if own_entry.is_none_or(|known| known.member != announcement.member) {
        return Some(announce());
    }
    if context.raft.is_leader() && !context.peers.quorum().lost {
        return None;
    }

    // A removed replica gets no votes and no messages. So a replica asks whether it still is a
    // member: now and then, and as soon as its leader is silent.
    if !context.peers.has_leader() || confirmed_at.elapsed() >= CONFIRM_INTERVAL {
        return Some(announce());
    }
    None
}
