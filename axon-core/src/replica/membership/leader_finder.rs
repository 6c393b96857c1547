//! Sends a request for a change of membership to the leader, wherever it is.

use super::gossip::Gossip;
use super::queue::ChangeQueue;
use crate::deadlines::CHANGE_DEADLINE;
use crate::raft::peers::message::{PeerReply, PeerRequest};
use crate::replica::context::ReplicaContext;
use crate::runtime::{self, STAGGER, lock};
use crate::transport::rpc;
use crate::types::NodeId;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

/// Finds the leader through the members, the gossip and the configured addresses.
pub(crate) struct LeaderFinder {
    pub(crate) context: Arc<ReplicaContext>,
    pub(crate) changes: Arc<ChangeQueue>,
    pub(crate) gossip: Arc<Gossip>,
}

impl LeaderFinder {
    /// Sends a request to the leader, which may be this replica.
    pub(crate) async fn ask_leader(&self, request: &PeerRequest, seeds: &[String]) -> PeerReply {
        if self.context.raft.is_leader() {
            return self.changes.submit_change(request.clone()).await;
        }
        self.ask_peers(request, seeds).await
    }

    /// Sends a request to other replicas until the leader answers. A silent one delays the next
    /// only briefly.
    pub(crate) async fn ask_peers(&self, request: &PeerRequest, seeds: &[String]) -> PeerReply {
        let search = LeaderSearch { finder: self, request, waiting_for: Mutex::default() };
        let mut attempts = Vec::new();
        for target in self.targets(seeds) {
            attempts.push(search.ask_through(target));
        }

        let answered = runtime::first_success(attempts, self.context.peers.deadline(STAGGER)).await;
        answered.unwrap_or_else(|reasons| {
            let last = reasons.into_iter().flatten().next_back();
            PeerReply::Unavailable(last.unwrap_or("no member is reachable".into()))
        })
    }

    /// Sends `request` to the replica at `address`, which must be `id` if that is given. Returns
    /// `None` if there is no trustworthy answer.
    pub(crate) async fn ask(
        &self,
        id: Option<NodeId>,
        address: &str,
        request: &PeerRequest,
    ) -> Option<PeerReply> {
        let client = match id {
            Some(id) => self.context.peers.client(id, address),
            None => self.context.peers.new_client(address, None),
        };

        let answer = client.request(request.encode(), CHANGE_DEADLINE).await;
        let reply = match answer.and_then(|frame| rpc::decode(&frame)) {
            Ok(reply) => reply,
            Err(error) => {
                tracing::debug!("{address}: {error}");
                return None;
            }
        };

        // A reply can make this replica halt, so ignore unknown nodes and removed members.
        let peer = client.peer()?;
        let is_trusted = peer.cluster_id == Some(self.context.identity.cluster_id)
            && self.context.raft.check_not_removed(peer.node_id).is_ok();
        is_trusted.then_some(reply)
    }

    /// Returns where to look for the leader. Silent members come last.
    fn targets(&self, seeds: &[String]) -> Vec<AnnounceTarget> {
        let members = self.context.raft.leader().into_iter().chain(self.context.raft.members());
        let members = members.map(|entry| (entry.id, entry.member.peer_address));
        let (mut alive, silent): (Vec<_>, Vec<_>) =
            members.partition(|(id, _)| self.context.peers.is_alive(*id));
        alive.extend(self.gossip.alive().into_iter().map(|node| (node.id, node.peer_address)));

        let known = |(id, address)| AnnounceTarget { id: Some(id), address };
        let mut targets: Vec<AnnounceTarget> = alive.into_iter().map(known).collect();
        targets.extend(
            seeds.iter().map(|address| AnnounceTarget { id: None, address: address.clone() }),
        );
        targets.extend(silent.into_iter().map(known));

        let mut seen = BTreeSet::new();
        let myself = Some(self.context.raft.id());
        targets.retain(|target| target.id != myself && !target.address.is_empty());
        targets.retain(|target| seen.insert(target.address.clone()));
        targets
    }
}

/// A request that is on its way to the leader, through one or more replicas.
struct LeaderSearch<'a> {
    finder: &'a LeaderFinder,
    request: &'a PeerRequest,
    /// The replicas that have not answered yet. A slow leader must not get the request again from
    /// each follower's redirect.
    waiting_for: Mutex<BTreeSet<NodeId>>,
}

impl LeaderSearch<'_> {
    /// Returns the leader's reply, or else why `target` is unavailable, if it has said so.
    async fn ask_through(&self, target: AnnounceTarget) -> Result<PeerReply, Option<String>> {
        let myself = self.finder.context.peers.myself();

        match self.ask(target.id, &target.address).await {
            // Follow one redirect, unless it points back. A twin of this replica may be leading.
            Some(PeerReply::NotLeader(Some((leader, address))))
                if Some(leader) != target.id
                    && (leader, &address) != (myself.id, &myself.peer_address) =>
            {
                let expected = (leader != myself.id).then_some(leader);
                let reply = self.ask(expected, &address).await;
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

        let reply = self.finder.ask(id, address, self.request).await;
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
