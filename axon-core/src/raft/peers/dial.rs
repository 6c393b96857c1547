//! Opens connections to peers, and sends them requests.

use super::Peers;
use super::message::{PeerReply, PeerRequest};
use super::peer::Peer;
use super::timing::REQUEST_ROUND_TRIPS;
use crate::error::TransportError;
use crate::runtime::lock;
use crate::transport::rpc::{self, Hello, RpcClient};
use crate::transport::{self, Channel, Lane, Transport};
use crate::types::NodeId;
use std::sync::Arc;
use std::time::Duration;

/// The most clients by address: for joining nodes, and for members that are silent or have moved.
const OTHER_CLIENTS_MAX: usize = 32;

impl Peers {
    fn resolve(&self, id: NodeId, address: &str) -> String {
        lock(&self.addresses).resolve(id, address).to_owned()
    }

    /// Returns the control client of `id` at `address`, or at its newer address from gossip.
    pub(crate) fn client(&self, id: NodeId, address: &str) -> Arc<RpcClient> {
        let address = self.resolve(id, address);
        let mut table = lock(&self.table);
        if let Some(peer) = table.get(&id).filter(|peer| peer.address == address) {
            return peer.client.clone();
        }

        let client = self.new_client(&address, Some(id));
        table.insert(id, Peer::new(address, client.clone(), self.timing.silence_min()));
        client
    }

    /// Returns a control client for `address`: that of the member that answers there, or else one
    /// that accepts any replica of this cluster. Another may have the address of a silent member.
    pub(crate) fn client_at(&self, address: &str) -> Arc<RpcClient> {
        if let Some(id) = self.member_at(address).filter(|id| self.is_alive(*id)) {
            return self.client(id, address);
        }

        let mut clients = lock(&self.other_clients);
        if !clients.contains_key(address) && clients.len() >= OTHER_CLIENTS_MAX {
            clients.retain(|_, client| client.is_connected());
            // All are connected. The evicted client is created again when it is needed.
            if clients.len() >= OTHER_CLIENTS_MAX {
                clients.pop_first();
            }
        }

        let make = || self.new_client(address, None);
        clients.entry(address.to_owned()).or_insert_with(make).clone()
    }

    pub(crate) fn new_client(&self, address: &str, expected: Option<NodeId>) -> Arc<RpcClient> {
        let hello = self.myself.hello(Lane::Control);
        Arc::new(RpcClient::new(self.transport.clone(), address, hello, expected))
    }

    /// Returns what `addresses` resolve to, without the address of this replica.
    pub(crate) async fn resolve_others(&self, addresses: &[String]) -> Vec<String> {
        transport::resolve_others(&*self.transport, addresses, &self.myself.peer_address).await
    }

    /// Opens a channel on `lane` to `id` at `address`, or at its newer address from gossip.
    pub(crate) async fn dial(
        &self,
        id: NodeId,
        address: &str,
        lane: Lane,
    ) -> Result<Channel, TransportError> {
        let address = self.resolve(id, address);
        let hello = self.myself.hello(lane);
        let dialed =
            rpc::dial(&*self.transport, &address, &hello, Some(id), rpc::DIAL_TIMEOUT).await;

        if let Some(peer) = lock(&self.table).get_mut(&id) {
            peer.record(lane, dialed.as_ref().err());
        }
        dialed.map(|(_, channel)| channel)
    }

    /// Returns the handshake of the replica at `address`, whichever cluster it belongs to.
    pub(super) async fn hello_at(&self, address: &str) -> Result<Hello, TransportError> {
        let hello = self.myself.anonymous_hello();
        let dialed = rpc::dial(&*self.transport, address, &hello, None, rpc::DIAL_TIMEOUT).await;
        dialed.map(|(peer, _)| peer)
    }

    /// Sends `request` to the peer and decodes its reply. `timeout` applies to a fast network.
    pub(crate) async fn ask(
        &self,
        id: NodeId,
        address: &str,
        request: &PeerRequest,
        timeout: Duration,
    ) -> Result<PeerReply, TransportError> {
        let client = self.client(id, address);
        let reply = client.request(request.encode(), self.deadline_for(id, timeout)).await?;
        rpc::decode(&reply)
    }

    /// Like [`ask`](Self::ask), on a new connection. The usual one may still back off from a member
    /// that has only just restarted.
    pub(crate) async fn ask_anew(
        &self,
        id: NodeId,
        address: &str,
        request: &PeerRequest,
        timeout: Duration,
    ) -> Result<PeerReply, TransportError> {
        let client = self.new_client(address, Some(id));
        rpc::decode(&client.request(request.encode(), self.deadline_for(id, timeout)).await?)
    }

    /// Like [`deadline`](Self::deadline), for a request to `id`, which may be a learner that is
    /// farther away than any voter.
    pub(crate) fn deadline_for(&self, id: NodeId, base: Duration) -> Duration {
        let own = REQUEST_ROUND_TRIPS * self.round_trip(id).unwrap_or_default();
        self.timing.deadline(base).max(base + own)
    }
}

/// Sends one request to the replica at `address`, whichever it is, on a new connection.
pub(crate) async fn ask_address(
    transport: &Arc<dyn Transport>,
    address: &str,
    hello: Hello,
    request: &PeerRequest,
    timeout: Duration,
) -> Result<PeerReply, TransportError> {
    let client = RpcClient::new(transport.clone(), address, hello, None);
    rpc::decode(&client.request(request.encode(), timeout).await?)
}
