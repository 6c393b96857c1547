//! Requests that find out who is at an address, or tell that node about this cluster. They are the
//! evidence for [`fencing`](crate::fencing).

use super::Peers;
use super::message::{PeerReply, PeerRequest};
use super::pong::Pong;
use crate::deadlines::TICK;
use crate::fencing::{Claim, Lineage, Move};
use crate::runtime::{self, lock};
use crate::status::Quorum;
use crate::transport::rpc::{self, Hello, RpcClient};
use crate::types::NodeId;
use std::sync::Arc;
use std::time::Duration;

/// How long a node may take to answer: five round trips of a distant one, with the dial.
const ANSWER_DEADLINE: Duration = Duration::from_secs(3);

impl Peers {
    /// Tells the node at `address` that this replica's cluster exists. Returns its handshake.
    pub(crate) async fn introduce(&self, address: &str) -> Option<Hello> {
        let request = PeerRequest::Introduce(self.myself.peer_address.clone());
        self.ask_stranger(address, &request).await.map(|(hello, _)| hello)
    }

    /// Returns the handshake of the node at `address`, and the lineage of its cluster if it tells.
    pub(crate) async fn ask_lineage(&self, address: &str) -> Option<(Hello, Option<Lineage>)> {
        match self.ask_stranger(address, &PeerRequest::Lineage).await? {
            (hello, Some(PeerReply::Lineage(lineage))) => Some((hello, Some(lineage))),
            (hello, reply) => reply.map(|_| (hello, None)),
        }
    }

    /// Tells the replica of another cluster at `address` that it should be our member `name`.
    pub(super) async fn claim(&self, address: &str, name: String) {
        let Quorum { alive, needed, voters, .. } = self.quorum();

        // Before its first pings have ended, a replica reports the quorum of a single voter.
        let quorum = voters > 1 && alive >= needed;
        let claim = Claim { cluster_id: self.myself.cluster_id, name, quorum };

        // An undelivered claim is sent again at the next ping.
        self.ask_stranger(address, &PeerRequest::Claim(claim)).await;
    }

    /// Sends `request` to the node at `address`, whichever cluster it belongs to. Returns its
    /// handshake if there was one, and its reply.
    async fn ask_stranger(
        &self,
        address: &str,
        request: &PeerRequest,
    ) -> Option<(Hello, Option<PeerReply>)> {
        let hello = self.myself.anonymous_hello();
        let client = RpcClient::new(self.transport.clone(), address, hello, None);
        let reply = client.request(request.encode(), ANSWER_DEADLINE).await;
        Some((client.peer()?, reply.and_then(|reply| rpc::decode(&reply)).ok()))
    }

    /// Sends `request` to the replica `id`, if it is at `address`. Unlike [`ask`](Self::ask), this
    /// does not change the address at which `id` is dialed.
    pub(crate) async fn ask_at(
        &self,
        id: NodeId,
        address: &str,
        request: &PeerRequest,
    ) -> Option<PeerReply> {
        // An open connection reaches its peer even if the name now resolves to another node.
        let connected = lock(&self.table)
            .get(&id)
            .filter(|peer| peer.address == address && peer.is_reachable())
            .map(|peer| peer.client.clone());
        let client = connected.unwrap_or_else(|| self.new_client(address, Some(id)));

        let reply = client.request(request.encode(), ANSWER_DEADLINE).await.ok()?;
        rpc::decode(&reply).ok()
    }

    /// Pings the replica `id`, if it is at `address`. Records nothing: it may be a copy.
    pub(crate) async fn ping_at(&self, id: NodeId, address: &str) -> Option<Pong> {
        match self.ask_at(id, address, &PeerRequest::Ping).await? {
            PeerReply::Pong(pong) => Some(*pong),
            _ => None,
        }
    }

    /// Reports whether the replica `id` is at `address`, and proves that it works as the member.
    pub(crate) async fn works_at(&self, id: NodeId, address: &str) -> bool {
        let reply = self.ask_at(id, address, &PeerRequest::Identify).await;
        matches!(reply, Some(PeerReply::Identity { .. }))
    }

    /// Pings the member `id` at its `old` address, and then at its `new` one. Returns `None` if it
    /// does not answer at the new address.
    pub(crate) async fn probe_move(
        &self,
        id: NodeId,
        old: Option<&str>,
        new: &str,
    ) -> Option<Move> {
        // Read each durable index before the logs that are compared with it, since those may grow.
        let durable_index = self.rollbacks.durable_index(id);
        let original = match old {
            Some(old) => self.ping_at(id, old).await,
            None => None,
        };
        let moved = self.ping_at(id, new).await?;

        // If gossip has let the new process work as the member, the original is now the old copy.
        let original =
            original.filter(|pong| pong.boot != moved.boot && pong.last_index >= durable_index);
        let is_own_twin = id == self.myself.id && moved.boot != self.myself.boot;
        Some(Move {
            has_twin: original.is_some() || is_own_twin,
            last_index: moved.last_index,
            durable_index: durable_index.max(original.map_or(0, |pong| pong.durable_index)),
        })
    }

    /// Dials `id` at the `address` from gossip from now on, if its known address fails, and the
    /// process at the new one is no copy.
    pub(crate) fn update_address(self: &Arc<Self>, id: NodeId, address: &str) {
        if id == self.myself.id {
            return lock(&self.addresses).update(id, address);
        }
        let has_moved = self.address(id).is_some_and(|known| known != address);
        if !has_moved || !self.is_gone(id) {
            return;
        }

        let peers = self.clone();
        let address = address.to_owned();
        runtime::spawn(async move {
            let moved = peers.probe_move(id, None, &address).await;
            if moved.is_some_and(|moved| !moved.is_copy()) && peers.is_gone(id) {
                lock(&peers.addresses).update(id, &address);

                // It may be serving before the next tick, and must not be listed as dead then.
                peers.ping(id, address, TICK).await;
            }
        });
    }

    /// Reports whether `id` does not answer, and has been tried at its current address.
    fn is_gone(&self, id: NodeId) -> bool {
        !self.is_alive(id) && self.is_unreachable(id)
    }
}
