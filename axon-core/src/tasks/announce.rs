//! The member's side of membership changes; `membership.rs` has the leader's.
//!
//! A replica announces its name and addresses to the leader until the membership agrees. That
//! makes a joining node a learner. The replies also tell a replica that it was removed, or that it
//! is a copy of another one.

use crate::raft::peers::message::{Announcement, PeerReply, PeerRequest};
use crate::raft::replica::Replica;
use crate::raft::ticker::TICK;
use crate::runtime::{self, STAGGER, lock};
use crate::types::{Member, NodeId};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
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

/// Keeps the entry of this replica in the membership equal to `member`. Returns why the replica
/// must stop.
pub(crate) async fn run(replica: Arc<Replica>, nonce: u128, member: Member) -> Departure {
    let announcement = Announcement { id: replica.id(), nonce, member };
    let mut confirmed_at = runtime::now();
    let mut ticks = replica.ticks();

    loop {
        ticks.after(TICK).await;
        let Some(request) = next_request(&replica, &announcement, confirmed_at) else {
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
    replica: &Replica,
    announcement: &Announcement,
    confirmed_at: Instant,
) -> Option<PeerRequest> {
    let announce = || PeerRequest::Announce(announcement.clone());
    if replica.member(replica.id()).is_none_or(|known| known.member != announcement.member) {
        return Some(announce());
    }
    if replica.is_leader() && !replica.peers().quorum().lost {
        return None;
    }

    // A removed replica gets no votes and no messages. So a replica asks whether it still is a
    // member: now and then, and as soon as its leader is silent.
    if !replica.peers().has_leader() || confirmed_at.elapsed() >= CONFIRM_INTERVAL {
        return Some(announce());
    }
    None
}

/// Sends a request to the leader, which may be this replica.
pub(crate) async fn ask_leader(
    replica: &Replica,
    request: &PeerRequest,
    seeds: &[String],
) -> PeerReply {
    if replica.is_leader() {
        return replica.submit_change(request.clone()).await;
    }
    ask_peers(replica, request, seeds).await
}

/// Sends a request to other replicas until the leader answers. A silent one delays the next only
/// briefly.
async fn ask_peers(replica: &Replica, request: &PeerRequest, seeds: &[String]) -> PeerReply {
    let search = LeaderSearch { replica, request, waiting_for: Mutex::default() };
    let mut attempts = Vec::new();
    for target in targets(replica, seeds) {
        attempts.push(search.ask_through(target));
    }

    let answered = runtime::first_success(attempts, replica.deadline(STAGGER)).await;
    answered.unwrap_or_else(|reasons| {
        let last = reasons.into_iter().flatten().next_back();
        PeerReply::Unavailable(last.unwrap_or("no member is reachable".into()))
    })
}

/// A request that is on its way to the leader, through one or more replicas.
struct LeaderSearch<'a> {
    replica: &'a Replica,
    request: &'a PeerRequest,
    /// The replicas that have not answered yet. A slow leader must not get the request again from
    /// each follower's redirect.
    waiting_for: Mutex<BTreeSet<NodeId>>,
}

impl LeaderSearch<'_> {
    /// Returns the leader's reply, or else why `target` is unavailable, if it has said so.
    async fn ask_through(&self, target: AnnounceTarget) -> Result<PeerReply, Option<String>> {
        match self.ask(target.id, &target.address).await {
            // Follow one redirect, unless it points back.
            Some(PeerReply::NotLeader(Some((leader, address))))
                if Some(leader) != target.id && leader != self.replica.id() =>
            {
                let reply = self.ask(Some(leader), &address).await;
                reply.filter(|reply| !matches!(reply, PeerReply::NotLeader(_))).ok_or(None)
            }
            Some(PeerReply::NotLeader(_)) | None => Err(None),
            Some(PeerReply::Unavailable(reason)) => Err(Some(reason)),
            Some(reply) => Ok(reply),
        }
    }

    async fn ask(&self, id: Option<NodeId>, address: &str) -> Option<PeerReply> {
        if id.is_some_and(|id| !lock(&self.waiting_for).insert(id)) {
            return None;
        }

        let reply = self.replica.ask(id, address, self.request).await;
        lock(&self.waiting_for).retain(|other| Some(*other) != id);
        reply
    }
}

/// An address at which the leader may be found.
struct AnnounceTarget {
    /// The replica that is expected there, if known.
    id: Option<NodeId>,
    address: String,
}

/// Returns where to look for the leader. Silent members come last.
fn targets(replica: &Replica, seeds: &[String]) -> Vec<AnnounceTarget> {
    let members = replica.leader().into_iter().chain(replica.members());
    let members = members.map(|entry| (entry.id, entry.member.peer_address));
    let (mut alive, silent): (Vec<_>, Vec<_>) =
        members.partition(|(id, _)| replica.peers().is_alive(*id));
    alive.extend(replica.gossip().alive_members());

    let known = |(id, address)| AnnounceTarget { id: Some(id), address };
    let mut targets: Vec<AnnounceTarget> = alive.into_iter().map(known).collect();
    targets
        .extend(seeds.iter().map(|address| AnnounceTarget { id: None, address: address.clone() }));
    targets.extend(silent.into_iter().map(known));

    let mut seen = BTreeSet::new();
    targets.retain(|target| target.id != Some(replica.id()) && !target.address.is_empty());
    targets.retain(|target| seen.insert(target.address.clone()));
    targets
}
