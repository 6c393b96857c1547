//! Requests that find out who is at an address, or tell that node about this cluster. They are the
//! evidence for [`fencing`](crate::fencing).

use super::Peers;
use super::message::{PeerReply, PeerRequest, Pong};
use crate::fencing::{Claim, Move};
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
        self.notify(address, &PeerRequest::Introduce(self.myself.peer_address.clone())).await
    }

    /// Tells the replica of another cluster at `address` that it should be our member `name`.
    pub(super) async fn claim(&self, address: &str, name: String) {
        let Quorum { alive, needed, voters, .. } = self.quorum();

        // Before its first pings have ended, a replica reports the quorum of a single voter.
        let quorum = voters > 1 && alive >= needed;
        let claim = Claim { cluster_id: self.myself.cluster_id, name, quorum };

        // An undelivered claim is sent again at the next ping.
        self.notify(address, &PeerRequest::Claim(claim)).await;
    }

    /// Sends `request` to the node at `address`, whichever cluster it belongs to. Returns its
    /// handshake, if it has answered.
    async fn notify(&self, address: &str, request: &PeerRequest) -> Option<Hello> {
        let hello = self.myself.anonymous_hello();
        let client = RpcClient::new(self.transport.clone(), address, hello, None);
        let _ = client.request(request.encode(), ANSWER_DEADLINE).await;
        client.peer()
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

    /// Pings the member `id` at its `new` address, and then at its `old` one. Returns `None` if it
    /// does not answer at the new address.
    pub(crate) async fn probe_move(
        &self,
        id: NodeId,
        old: Option<&str>,
        new: &str,
    ) -> Option<Move> {
        // Read this before the ping, since a later report may be ahead of the reply.
        let durable_index = self.rollbacks.durable_index(id);
        let moved = self.ping_at(id, new).await?;

        let old_boot = match old {
            _ if id == self.myself.id => Some(self.myself.boot),
            Some(old) => self.ping_at(id, old).await.map(|pong| pong.boot),
            None => None,
        };
        Some(Move { old_boot, new_boot: moved.boot, last_index: moved.last_index, durable_index })
    }

    /// Records the address of `id` from gossip, unless the gossip comes from a copy of that peer.
    #[cfg_attr(not(feature = "discovery"), allow(dead_code, reason = "only gossip calls it"))]
    pub(crate) fn update_address(self: &Arc<Self>, id: NodeId, generation: u64, address: &str) {
        let Some(known) = self.address(id) else { return };
        if id == self.myself.id || address == known {
            return lock(&self.addresses).update(id, generation, address);
        }
        if self.is_alive(id) {
            return;
        }

        let peers = self.clone();
        let address = address.to_owned();
        runtime::spawn(async move {
            let moved = peers.probe_move(id, None, &address).await;
            if moved.is_some_and(|moved| !moved.is_copy()) && !peers.is_alive(id) {
                lock(&peers.addresses).update(id, generation, &address);
            }
        });
    }
}
