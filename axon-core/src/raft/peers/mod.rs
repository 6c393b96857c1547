//! The connections to the other members, and which of them are alive.
//!
//! Each peer has one multiplexed client on the control lane, which is created on first use and replaced
//! when the peer's address changes, and dedicated channels on the other lanes. Four pings a second tell
//! whether a peer is alive. A lost quorum is reported only after [`QUORUM_GRACE`], so that a restart or an
//! election does not count as one.

mod addresses;
pub(crate) mod claims;
pub(crate) mod join_requests;
pub(crate) mod message;
pub(crate) mod network;

use crate::error::{RefusalCode, TransportError};
use crate::raft::peers::message::{Pong, Reply, Request};
use crate::runtime::{self, lock};
use crate::status::Quorum;
use crate::transport::rpc::{self, Client, Hello};
use crate::transport::{Channel, Lane, Transport};
use crate::types::{ClusterId, Member, NodeId};
use addresses::PeerAddresses;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// The pause between two pings of a peer.
const PING_INTERVAL: Duration = Duration::from_millis(250);
/// How long a peer counts as alive after its last reply.
const ALIVE_WITHIN: Duration = Duration::from_secs(1);
/// How long too few voters must be alive before the quorum counts as lost.
const QUORUM_GRACE: Duration = Duration::from_millis(750);
/// Clients for addresses of no member: joining nodes, and members at unexpected addresses.
const OTHER_CLIENTS_MAX: usize = 32;
/// How long dialling a peer may take.
const DIAL_DEADLINE: Duration = Duration::from_secs(1);

/// The identity of this replica.
#[derive(Debug, Clone)]
pub(crate) struct Myself {
    pub(crate) cluster_id: ClusterId,
    pub(crate) id: NodeId,
    pub(crate) name: String,
    /// Where its peers reach it; empty without a network.
    pub(crate) peer_address: String,
}

impl Myself {
    pub(crate) fn hello(&self, lane: Lane) -> Hello {
        Hello::new(Some(self.cluster_id), Some(self.id), self.name.clone(), lane)
    }
}

/// The last reply of a peer to a ping.
#[derive(Debug, Clone)]
pub(crate) struct PeerReport {
    pub(crate) received: Instant,
    /// False once a later ping was rejected or could not be delivered.
    pub(crate) alive: bool,
    /// How far the peer's wall clock is ahead of this one, at least; negative if it is behind.
    pub(crate) clock_offset_millis: i64,
    pub(crate) pong: Pong,
}

/// The peers of one replica.
pub(crate) struct Peers {
    myself: Myself,
    pub(super) transport: Arc<dyn Transport>,
    table: Mutex<BTreeMap<NodeId, Peer>>,
    addresses: Mutex<PeerAddresses>,
    /// Clients by address, for addresses of no member.
    other_clients: Mutex<BTreeMap<String, Arc<Client>>>,
    quorum: watch::Sender<Quorum>,
}

struct Peer {
    address: String,
    client: Arc<Client>,
    report: Option<PeerReport>,
    /// Why it last rejected this replica.
    rejection: Option<String>,
}

impl Peers {
    pub(crate) fn new(myself: Myself, transport: Arc<dyn Transport>) -> Self {
        let quorum = Quorum { alive: 1, needed: 1, voters: 1, lost: false };
        Self {
            myself,
            transport,
            table: Mutex::default(),
            addresses: Mutex::default(),
            other_clients: Mutex::default(),
            quorum: watch::channel(quorum).0,
        }
    }

    pub(crate) fn myself(&self) -> &Myself {
        &self.myself
    }

    pub(crate) fn quorum(&self) -> Quorum {
        *self.quorum.borrow()
    }

    /// Returns when the quorum is lost.
    pub(crate) async fn quorum_lost(&self) {
        // The sender is in `self`, so this cannot fail.
        let _ = self.quorum.subscribe().wait_for(|quorum| quorum.lost).await;
    }

    /// Returns the current address of `id`, if it is a member.
    pub(crate) fn address(&self, id: NodeId) -> Option<String> {
        lock(&self.addresses).get(id).map(str::to_owned)
    }

    /// Returns the current address of `id`, whose entry in the membership is `member`.
    pub(crate) fn address_of(&self, id: NodeId, member: &Member) -> String {
        self.address(id).unwrap_or_else(|| member.peer_address.clone())
    }

    /// Records the address of `id` from gossip. Ignored while the peer is alive at its known address: then
    /// the gossip comes from a copy of it, which has another log.
    #[cfg_attr(not(feature = "discovery"), allow(dead_code, reason = "only gossip calls it"))]
    pub(crate) fn update_address(&self, id: NodeId, generation: u64, address: &str) {
        if id == self.myself.id || !self.is_alive(id) {
            lock(&self.addresses).update(id, generation, address);
        }
    }

    fn resolve(&self, id: NodeId, address: &str) -> String {
        lock(&self.addresses).resolve(id, address).to_owned()
    }

    /// Returns the control client of `id` at `address`, or at its newer address from gossip.
    pub(crate) fn client(&self, id: NodeId, address: &str) -> Arc<Client> {
        let address = self.resolve(id, address);
        let mut table = lock(&self.table);
        if let Some(peer) = table.get(&id).filter(|peer| peer.address == address) {
            return peer.client.clone();
        }
        let client = self.new_client(&address, Some(id));
        let (report, rejection) = (None, None);
        table.insert(id, Peer { address, client: client.clone(), report, rejection });
        client
    }

    /// Returns a control client for `address`: that of the member there, or else one that accepts any replica
    /// of this cluster.
    #[cfg_attr(not(feature = "discovery"), allow(dead_code, reason = "only gossip calls it"))]
    pub(crate) fn client_at(&self, address: &str) -> Arc<Client> {
        let member = lock(&self.addresses).member_at(address);
        if let Some(id) = member {
            return self.client(id, address);
        }
        let mut clients = lock(&self.other_clients);
        if !clients.contains_key(address) && clients.len() >= OTHER_CLIENTS_MAX {
            clients.retain(|_, client| client.is_connected());
            // All are connected: the removed one is created again when it is needed.
            if clients.len() >= OTHER_CLIENTS_MAX {
                clients.pop_first();
            }
        }
        let make = || self.new_client(address, None);
        clients.entry(address.to_owned()).or_insert_with(make).clone()
    }

    fn new_client(&self, address: &str, expected: Option<NodeId>) -> Arc<Client> {
        let hello = self.myself.hello(Lane::Control);
        Arc::new(Client::new(self.transport.clone(), address, hello, expected))
    }

    /// Opens a dedicated channel on `lane` to `id` at `address`, or at its newer address from gossip.
    pub(crate) async fn dial(
        &self,
        id: NodeId,
        address: &str,
        lane: Lane,
    ) -> Result<Channel, TransportError> {
        let address = self.resolve(id, address);
        let hello = self.myself.hello(lane);
        let dialled = rpc::dial(&*self.transport, &address, &hello, Some(id), DIAL_DEADLINE).await;
        dialled.map(|(_, channel)| channel)
    }

    /// Sends `request` to the peer and decodes its reply.
    pub(crate) async fn ask(
        &self,
        id: NodeId,
        address: &str,
        request: &Request,
        timeout: Duration,
    ) -> Result<Reply, TransportError> {
        let client = self.client(id, address);
        rpc::decode(&client.request(request.encode(), timeout).await?)
    }

    /// Returns the last reply of `id` to a ping.
    pub(crate) fn report(&self, id: NodeId) -> Option<PeerReport> {
        lock(&self.table).get(&id)?.report.clone()
    }

    pub(crate) fn is_alive(&self, id: NodeId) -> bool {
        id == self.myself.id || self.report(id).is_some_and(|report| report.is_alive())
    }

    /// Pings the current members forever, and keeps the state of the quorum up to date. `members` returns the
    /// members and the sets of voters.
    pub(crate) async fn monitor(
        self: Arc<Self>,
        mut members: impl FnMut() -> (Vec<(NodeId, Member, bool)>, Vec<BTreeSet<u64>>),
    ) {
        let mut missing_since: Option<Instant> = None;
        loop {
            let (listed, configs) = members();
            self.set_members(&listed);
            for (id, member, _) in &listed {
                if *id != self.myself.id && !member.peer_address.is_empty() {
                    let address = self.address_of(*id, member);
                    let (peers, id, name) = (self.clone(), *id, member.name.clone());
                    runtime::spawn(async move {
                        if peers.ping(id, address.clone()).await == Some(RefusalCode::WrongCluster)
                        {
                            peers.send_claim(&address, name).await;
                        }
                    });
                }
            }
            tokio::time::sleep(PING_INTERVAL).await;
            let mut quorum = self.weakest_quorum(&configs);
            let missing = quorum.alive < quorum.needed;
            missing_since = missing.then(|| missing_since.unwrap_or_else(runtime::now));
            quorum.lost = missing_since.is_some_and(|since| since.elapsed() >= QUORUM_GRACE);
            self.quorum.send_if_modified(|known| std::mem::replace(known, quorum) != quorum);
        }
    }

    /// Returns the quorum of the configuration that is closest to losing it: a joint configuration needs
    /// both.
    pub(crate) fn weakest_quorum(&self, configs: &[BTreeSet<u64>]) -> Quorum {
        let quorums = configs.iter().map(|voters| {
            let alive = voters.iter().filter(|id| self.is_alive(NodeId(**id))).count();
            Quorum { alive, needed: voters.len() / 2 + 1, voters: voters.len(), lost: false }
        });
        let none = Quorum { alive: 1, needed: 1, voters: 1, lost: false };
        quorums
            .reduce(|a, b| if b.alive + a.needed < a.alive + b.needed { b } else { a })
            .unwrap_or(none)
    }

    /// Pings a member and records its reply.
    pub(crate) async fn ping_member(&self, id: NodeId) {
        if let Some(address) = self.address(id) {
            self.ping(id, address).await;
        }
    }

    /// Reports whether a peer has replied since `then` and is still reachable.
    pub(crate) fn has_answered_since(&self, id: NodeId, then: Instant) -> bool {
        self.report(id).is_some_and(|report| report.alive && report.received >= then)
    }

    /// Returns the reason if the peer rejects this replica.
    async fn ping(&self, id: NodeId, address: String) -> Option<RefusalCode> {
        let sent = runtime::wall_clock_millis();
        let reply = self.ask(id, &address, &Request::Ping, ALIVE_WITHIN).await;
        let mut table = lock(&self.table);
        let peer = table.get_mut(&id).filter(|peer| peer.address == address)?;
        match reply {
            Ok(Reply::Pong(pong)) if pong.id == id => {
                // The peer has read its clock at some moment of the round trip.
                let nearest = pong.clock_millis.max(sent).min(runtime::wall_clock_millis());
                let clock_offset_millis = pong.clock_millis.wrapping_sub(nearest).cast_signed();
                let received = runtime::now();
                peer.report = Some(PeerReport { received, alive: true, clock_offset_millis, pong });
                peer.rejection = None;
            }
            // The peer runs but rejects this replica, so no retry helps. Logged once, not at every ping.
            Err(TransportError::Refused { reason, code }) => {
                if let Some(report) = &mut peer.report {
                    report.alive = false;
                }
                if peer.rejection.as_ref() != Some(&reason) {
                    tracing::warn!("id {id} at {address} rejects this replica: {reason}");
                    peer.rejection = Some(reason);
                }
                return Some(code);
            }
            // A timeout alone means nothing before `ALIVE_WITHIN`; a failed connection means that it is down.
            Err(TransportError::Unreachable { .. } | TransportError::Closed { .. }) => {
                if let Some(report) = &mut peer.report {
                    report.alive = false;
                }
            }
            _ => {}
        }
        None
    }

    fn set_members(&self, members: &[(NodeId, Member, bool)]) {
        let addresses = members.iter().map(|(id, member, _)| (*id, member.peer_address.clone()));
        let addresses = addresses.filter(|(_, address)| !address.is_empty()).collect();
        lock(&self.addresses).set_members(addresses);
        lock(&self.table).retain(|id, _| members.iter().any(|(member, _, _)| member == id));
    }
}

impl PeerReport {
    pub(crate) fn is_alive(&self) -> bool {
        self.alive && self.received.elapsed() <= ALIVE_WITHIN + PING_INTERVAL
    }
}

/// Sends one request to the replica at `address`, whichever it is, on a new connection.
pub(crate) async fn ask_address(
    transport: &Arc<dyn Transport>,
    address: &str,
    hello: Hello,
    request: &Request,
    timeout: Duration,
) -> Result<Reply, TransportError> {
    let client = Client::new(transport.clone(), address, hello, None);
    rpc::decode(&client.request(request.encode(), timeout).await?)
}
