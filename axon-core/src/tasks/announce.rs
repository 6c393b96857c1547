//! The member's side of membership changes; `membership.rs` has the leader's.
//!
//! A replica *announces* its name and addresses to the leader until the membership agrees. That
//! makes a joining node a learner, which then asks for its promotion. The replies also tell a
//! replica that it was removed, or that another process has its id.

use crate::config::Promotion;
use crate::raft::peers::message::{Announcement, Reply, Request};
use crate::raft::replica::Replica;
use crate::raft::ticker::TICK;
use crate::runtime;
use crate::types::{Member, NodeId};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The interval at which a member asks whether it still is one. A leader stops sending to a removed
/// replica, which would otherwise keep its last known leader and membership.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(2);

/// Why this replica must stop.
pub(crate) enum Departure {
    Removed,
    /// Another process with the same id runs at this address.
    Duplicate(String),
}

/// Keeps the entry of this replica in the membership equal to `member`. Returns why the replica
/// must stop.
pub(crate) async fn run(
    replica: Arc<Replica>,
    nonce: u128,
    member: Member,
    promotion: Promotion,
) -> Departure {
    let announcement = Announcement { id: replica.id(), nonce, member };
    let mut confirmed_at = runtime::now();
    let mut ticks = replica.ticks();

    loop {
        ticks.after(TICK).await;
        let Some(request) = next_request(&replica, &announcement, promotion, confirmed_at) else {
            continue;
        };

        let seeds = replica.peers().seeds();

        // A leader without a quorum may have been replaced and removed. Nobody tells it of the new
        // term then, so it must not ask itself.
        let reply = if replica.peers().quorum().lost {
            ask_peers(&replica, &request, &seeds).await
        } else {
            ask_leader(&replica, &request, &seeds).await
        };

        match reply {
            Reply::Removed => return Departure::Removed,
            Reply::Duplicate(other) => return Departure::Duplicate(other),
            Reply::Done => confirmed_at = runtime::now(),
            _ => {}
        }
    }
}

/// Returns what this replica has to ask of the leader now, if anything.
fn next_request(
    replica: &Replica,
    announcement: &Announcement,
    promotion: Promotion,
    confirmed_at: Instant,
) -> Option<Request> {
    let announce = || Request::Announce(announcement.clone());
    let is_voter = match replica.member(replica.id()) {
        Some(known) if known.member == announcement.member => known.is_voter,
        _ => return Some(announce()),
    };
    if replica.is_leader() && !replica.peers().quorum().lost {
        return None;
    }

    // A removed replica gets no votes and no messages. So a replica asks whether it still is a
    // member: now and then, and as soon as its leader is silent.
    if !replica.peers().has_leader() || confirmed_at.elapsed() >= CONFIRM_INTERVAL {
        return Some(announce());
    }

    if !is_voter && promotion == Promotion::Auto {
        return Some(Request::Promote(replica.id()));
    }
    None
}

/// Sends a request to the leader, which may be this replica.
pub(crate) async fn ask_leader(replica: &Replica, request: &Request, seeds: &[String]) -> Reply {
    if replica.is_leader() {
        return replica.submit_change(request.clone()).await;
    }
    ask_peers(replica, request, seeds).await
}

/// Sends a request to other replicas, one after the other, until the leader answers.
async fn ask_peers(replica: &Replica, request: &Request, seeds: &[String]) -> Reply {
    let mut last = Reply::Unavailable("no member is reachable".into());

    for Target { id, address } in targets(replica, seeds) {
        match replica.ask(id, &address, request).await {
            // Follow one redirect, unless it points back.
            Some(Reply::NotLeader(Some((leader, address))))
                if Some(leader) != id && leader != replica.id() =>
            {
                match replica.ask(Some(leader), &address, request).await {
                    Some(Reply::NotLeader(_)) | None => {}
                    Some(reply) => return reply,
                }
            }
            Some(Reply::NotLeader(_)) | None => {}
            Some(unavailable @ Reply::Unavailable(_)) => last = unavailable,
            Some(reply) => return reply,
        }
    }
    last
}

/// An address at which the leader may be found.
struct Target {
    /// The replica that is expected there, if known.
    id: Option<NodeId>,
    address: String,
}

/// Returns where to look for the leader: at the known leader, the members, the replicas known by
/// gossip, and `seeds`.
fn targets(replica: &Replica, seeds: &[String]) -> Vec<Target> {
    let members = replica.leader().into_iter().chain(replica.members());
    let mut known: Vec<_> = members.map(|entry| (entry.id, entry.member.peer_address)).collect();

    // Those that answer come first: a dial to a machine that is gone lasts until its deadline.
    known.sort_by_key(|(id, _)| !replica.peers().is_alive(*id));
    known.extend(replica.gossip().alive_members());

    let known = known.into_iter().map(|(id, address)| Target { id: Some(id), address });
    let unknown = seeds.iter().map(|address| Target { id: None, address: address.clone() });
    let mut targets: Vec<Target> = known.chain(unknown).collect();

    let mut seen = BTreeSet::new();
    targets.retain(|target| target.id != Some(replica.id()) && !target.address.is_empty());
    targets.retain(|target| seen.insert(target.address.clone()));
    targets
}
