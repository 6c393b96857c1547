//! The connections to the other members, and which of them are alive.
//!
//! Each peer has one multiplexed client on the control lane, which is created on first use and replaced
//! when the peer's address changes, and dedicated channels on the other lanes. Four pings a second tell
//! whether a peer is alive, and how far away. A lost quorum is reported only after [`QUORUM_GRACE`], so that a restart or an
//! election does not count as one.

mod addresses;
pub(crate) mod claims;
mod contact;
#[cfg(test)]
mod format_tests;
pub(crate) mod host;
pub(crate) mod join_requests;
pub(crate) mod message;
pub(crate) mod network;
mod peer;
mod rollbacks;
pub(crate) mod timing;
pub(crate) mod votes;

pub(crate) use peer::PeerReport;

use crate::config::Config;
use crate::error::{RefusalCode, TransportError};
use crate::raft::peers::message::{Pong, Reply, Request};
use crate::raft::ticker::{TICK, Ticks};
use crate::runtime::{self, lock};
use crate::status::Quorum;
use crate::transport::rpc::{self, Client, Hello};
use crate::transport::{Channel, Lane, Transport};
use crate::types::{ClusterId, Member, NodeId};
use addresses::PeerAddresses;
use bytes::Bytes;
use contact::LeaderContact;
use peer::Peer;
use rollbacks::Rollbacks;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use timing::{REQUEST_ROUND_TRIPS, Timing};
use tokio::sync::watch;
use tokio::time::Instant;

/// How long a peer counts as alive after its last reply, at least; or the election timeout, if that is longer.
const ALIVE_WITHIN: Duration = Duration::from_secs(1);
/// How long too few voters must be alive before the quorum counts as lost.
const QUORUM_GRACE: Duration = Duration::from_millis(750);
/// The same before a round trip is measured. The first ping waits for a dial, and may take five
/// round trips of 400 ms.
const FIRST_QUORUM_GRACE: Duration = Duration::from_secs(2);
/// Clients for addresses of no member: joining nodes, and members at unexpected addresses.
const OTHER_CLIENTS_MAX: usize = 32;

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

/// The peers of one replica.
pub(crate) struct Peers {
    myself: Myself,
    pub(super) transport: Arc<dyn Transport>,
    table: Mutex<BTreeMap<NodeId, Peer>>,
    addresses: Mutex<PeerAddresses>,
    /// Clients by address, for addresses of no member.
    other_clients: Mutex<BTreeMap<String, Arc<Client>>>,
    quorum: watch::Sender<Quorum>,
    timing: Timing,
    contact: LeaderContact,
    rollbacks: Rollbacks,
    /// The index up to which openraft was told to purge the log. It postpones that while a stream has yet to send one of
    /// these entries, so such a stream ends.
    pub(crate) purge_index: AtomicU64,
}

impl Peers {
    pub(crate) fn new(myself: Myself, transport: Arc<dyn Transport>, config: &Config) -> Self {
        let quorum = Quorum { alive: 1, needed: 1, voters: 1, lost: false };
        Self {
            myself,
            transport,
            table: Mutex::default(),
            addresses: Mutex::default(),
            other_clients: Mutex::default(),
            quorum: watch::channel(quorum).0,
            timing: Timing::new(config),
            contact: LeaderContact::default(),
            rollbacks: Rollbacks::default(),
            purge_index: AtomicU64::new(0),
        }
    }

    pub(crate) fn myself(&self) -> &Myself {
        &self.myself
    }

    pub(crate) fn timing(&self) -> &Timing {
        &self.timing
    }

    pub(crate) fn contact(&self) -> &LeaderContact {
        &self.contact
    }

    pub(crate) fn rollbacks(&self) -> &Rollbacks {
        &self.rollbacks
    }

    /// Reports whether a leader with a quorum, which may be this replica, was heard from a moment ago.
    pub(crate) fn has_leader(&self) -> bool {
        self.contact.is_within(self.timing.leader_stickiness())
    }

    /// Reports whether a quorum has acknowledged this leader within an election timeout.
    pub(crate) fn is_acknowledged(&self) -> bool {
        self.contact.is_within(self.timing.election_timeout().end)
    }

    /// Reports whether the last contact with a leader that has a quorum is older than an election timeout.
    pub(crate) fn is_leader_silent(&self) -> bool {
        self.contact.last().is_some() && !self.is_acknowledged()
    }

    /// Returns this replica's wall clock, but within a second of the median of all members' clocks. The times of
    /// revisions rarely decrease, so a single clock in the future could hold them there.
    pub(crate) fn wall_clock_millis(&self) -> u64 {
        let own = runtime::wall_clock_millis();
        let table = lock(&self.table);
        let reports = table.values().filter_map(|peer| peer.report.as_ref());
        let others = reports.map(|report| {
            report.pong.clock_millis.saturating_add(report.received.elapsed().as_millis() as u64)
        });
        let mut clocks: Vec<u64> = others.chain([own]).collect();
        clocks.sort_unstable();
        let median = clocks[(clocks.len() - 1) / 2];
        own.clamp(median.saturating_sub(1_000), median.saturating_add(1_000))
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
        table.insert(id, Peer::new(address, client.clone()));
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
        let dialled =
            rpc::dial(&*self.transport, &address, &hello, Some(id), rpc::DIAL_TIMEOUT).await;
        if let Some(peer) = lock(&self.table).get_mut(&id) {
            peer.record(lane, dialled.as_ref().err());
        }
        dialled.map(|(_, channel)| channel)
    }

    /// Returns the handshake of the replica at `address`, whichever cluster it belongs to.
    pub(crate) async fn hello_at(&self, address: &str) -> Result<Hello, TransportError> {
        // Another cluster rejects members of this one, so the hello names neither cluster nor id.
        let hello = Hello::new(None, None, self.myself.name.clone(), Lane::Control);
        let dialled = rpc::dial(&*self.transport, address, &hello, None, rpc::DIAL_TIMEOUT).await;
        dialled.map(|(peer, _)| peer)
    }

    /// Sends `request` to the peer and decodes its reply. `timeout` is that for a fast network.
    pub(crate) async fn ask(
        &self,
        id: NodeId,
        address: &str,
        request: &Request,
        timeout: Duration,
    ) -> Result<Reply, TransportError> {
        let client = self.client(id, address);
        rpc::decode(&client.request(request.encode(), self.deadline_for(id, timeout)).await?)
    }

    /// Like [`Timing::deadline`], for a request to `id`, which may be a learner that is farther away than any voter.
    pub(crate) fn deadline_for(&self, id: NodeId, base: Duration) -> Duration {
        let own = REQUEST_ROUND_TRIPS * self.round_trip(id).unwrap_or_default();
        self.timing.deadline(base).max(base + own)
    }

    /// Returns the round trip to `id`, once it is measured.
    pub(crate) fn round_trip(&self, id: NodeId) -> Option<Duration> {
        lock(&self.table).get(&id)?.round_trips.estimate()
    }

    /// Returns the shortest of the latest round trips to `id`.
    pub(crate) fn shortest_round_trip(&self, id: NodeId) -> Option<Duration> {
        lock(&self.table).get(&id)?.round_trips.shortest()
    }

    /// Counts the restarts of `id` that this replica has seen in the last `time`.
    pub(crate) fn restarts_within(&self, id: NodeId, time: Duration) -> usize {
        lock(&self.table).get(&id).map_or(0, |peer| peer.restarts_within(time))
    }

    /// Returns the size of the oldest append that `id` has not acknowledged.
    pub(crate) fn append_bytes(&self, id: NodeId) -> usize {
        lock(&self.table).get(&id).map_or(0, |peer| peer.append_bytes)
    }

    fn set_append_bytes(&self, id: NodeId, bytes: usize) {
        if let Some(peer) = lock(&self.table).get_mut(&id) {
            peer.append_bytes = bytes;
        }
    }

    /// Records the result of forwarding writes to the leader `id`.
    pub(crate) fn record_forward(&self, id: NodeId, result: &Result<Bytes, TransportError>) {
        let mut table = lock(&self.table);
        let Some(peer) = table.get_mut(&id) else { return };

        match result {
            Ok(_) => peer.forward_failed = None,
            Err(TransportError::Closed { .. }) => peer.forward_failed = Some(runtime::now()),
            // Pings fail in the same way, or the leader is merely slow.
            Err(_) => {}
        }
    }

    /// Returns why `id` cannot be reached, if it cannot. A new connection may fail while an old one works.
    pub(crate) fn failure(&self, id: NodeId) -> Option<String> {
        lock(&self.table).get(&id)?.failure().map(ToString::to_string)
    }

    /// Returns the last reply of `id` to a ping.
    pub(crate) fn report(&self, id: NodeId) -> Option<PeerReport> {
        lock(&self.table).get(&id)?.report.clone()
    }

    pub(crate) fn is_alive(&self, id: NodeId) -> bool {
        id == self.myself.id || self.report(id).is_some_and(|report| report.is_alive())
    }

    /// Returns the peers that answer this replica's requests.
    pub(crate) fn reachable(&self) -> Vec<NodeId> {
        let table = lock(&self.table);
        table.iter().filter(|(_, peer)| peer.is_reachable()).map(|(id, _)| *id).collect()
    }

    /// Returns the peers to which requests are known to fail.
    pub(crate) fn unreachable(&self) -> Vec<NodeId> {
        let table = lock(&self.table);
        table.iter().filter(|(_, peer)| peer.is_unreachable()).map(|(id, _)| *id).collect()
    }

    /// Reports whether requests to `id` are known to fail.
    pub(crate) fn is_unreachable(&self, id: NodeId) -> bool {
        lock(&self.table).get(&id).is_some_and(Peer::is_unreachable)
    }

    /// Reports whether another replica is alive and has disk space.
    pub(crate) fn has_space(&self, id: NodeId) -> bool {
        self.report(id).is_some_and(|report| report.is_alive() && !report.pong.disk.is_low())
    }

    /// Pings the current members at each tick, and keeps the state of the quorum up to date. `members` returns the
    /// members and the sets of voters.
    pub(crate) async fn monitor(
        self: Arc<Self>,
        mut ticks: Ticks,
        mut members: impl FnMut() -> (Vec<(NodeId, Member, bool)>, Vec<BTreeSet<u64>>),
    ) {
        let mut missing_since: Option<Instant> = None;
        loop {
            let (listed, configs) = members();
            self.set_members(&listed);
            for (id, member, _) in &listed {
                self.start_ping(*id, member);
            }
            ticks.after(TICK).await;

            let voters = listed.iter().filter(|(id, _, voter)| *voter && self.is_alive(*id));
            // While no voter answers, the last estimate is the best.
            if let Some(longest) = voters.filter_map(|(id, ..)| self.round_trip(*id)).max() {
                self.timing.set_round_trip(longest);
            } else if configs.iter().all(|voters| voters.len() < 2) {
                self.timing.set_round_trip(Duration::ZERO);
            }

            let mut quorum = self.weakest_quorum(&configs);
            let missing = quorum.alive < quorum.needed;
            missing_since = missing.then(|| missing_since.unwrap_or_else(runtime::now));

            let is_distance_known =
                listed.iter().any(|(id, _, voter)| *voter && self.round_trip(*id).is_some());
            let grace = if is_distance_known {
                self.timing.deadline(QUORUM_GRACE)
            } else {
                FIRST_QUORUM_GRACE
            };
            quorum.lost = missing_since.is_some_and(|since| since.elapsed() >= grace);
            self.quorum.send_if_modified(|known| std::mem::replace(known, quorum) != quorum);
        }
    }

    /// Pings a member in a task, unless it is this replica or has no address.
    fn start_ping(self: &Arc<Self>, id: NodeId, member: &Member) {
        if id == self.myself.id || member.peer_address.is_empty() {
            return;
        }

        let peers = self.clone();
        let address = self.address_of(id, member);
        let name = member.name.clone();
        runtime::spawn(async move {
            if peers.ping(id, address.clone()).await == Some(RefusalCode::WrongCluster) {
                peers.send_claim(&address, name).await;
            }
        });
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
        self.report(id)
            .is_some_and(|report| report.alive_until.is_some() && report.received >= then)
    }

    /// Returns the reason if the peer rejects this replica.
    async fn ping(&self, id: NodeId, address: String) -> Option<RefusalCode> {
        let within = ALIVE_WITHIN.max(self.timing.election_timeout().end);
        let begun = runtime::now();
        let sent = runtime::wall_clock_millis();

        // Before the ping, because the reply to a later one may be processed first.
        let durable_index = self.rollbacks.durable_index(id);

        // Otherwise the ping waits for a dial, which takes several round trips.
        let is_connected = self.client(id, &address).is_connected();
        let reply = self.ask(id, &address, &Request::Ping, within).await;
        let mut table = lock(&self.table);
        let peer = table.get_mut(&id).filter(|peer| peer.address == address)?;
        peer.record(Lane::Control, reply.as_ref().err());
        peer.log_failure(id);
        match reply {
            Ok(Reply::Pong(pong)) if pong.id == id => {
                self.check_rollbacks(&pong, durable_index);

                // The peer has read its clock at some moment of the round trip.
                let nearest = pong.clock_millis.max(sent).min(runtime::wall_clock_millis());
                let clock_offset_millis = pong.clock_millis.wrapping_sub(nearest).cast_signed();
                let received = runtime::now();
                let alive_until = Some(received + within + TICK);
                let pong = Arc::from(pong);
                peer.set_report(PeerReport { received, alive_until, clock_offset_millis, pong });
                if is_connected {
                    peer.round_trips.record(received - begun);
                }
            }
            // A timeout alone means nothing yet; a failed or rejected connection means that it is down.
            Err(
                error @ (TransportError::Unreachable { .. }
                | TransportError::Closed { .. }
                | TransportError::Refused { .. }),
            ) => {
                if let Some(report) = &mut peer.report {
                    report.alive_until = None;
                }
                if let TransportError::Refused { code, .. } = error {
                    return Some(code);
                }
            }
            _ => {}
        }
        None
    }

    /// Checks the reply of a peer that had synced the entries up to `durable_index` before.
    fn check_rollbacks(&self, pong: &Pong, durable_index: u64) {
        if pong.last_index < durable_index {
            self.rollbacks.record_rollback(pong.id);
        }
        self.rollbacks.record_durable(pong.id, pong.durable_index);

        if pong.rolled_back.contains(&self.myself.id) {
            self.rollbacks.record_witness(pong.id);
        }
    }

    fn set_members(&self, members: &[(NodeId, Member, bool)]) {
        let addresses = members.iter().map(|(id, member, _)| (*id, member.peer_address.clone()));
        let addresses = addresses.filter(|(_, address)| !address.is_empty()).collect();
        lock(&self.addresses).set_members(addresses);

        let is_member = |id| members.iter().any(|(member, _, _)| *member == id);
        lock(&self.table).retain(|id, _| is_member(*id));
        self.rollbacks.retain(is_member);
    }
}

/// Reports whether the voters for which `holds` is true are a majority; during a membership change, of both
/// configurations.
pub(crate) fn is_majority(configs: &[BTreeSet<u64>], holds: impl Fn(NodeId) -> bool) -> bool {
    configs.iter().all(|voters| {
        let holding = voters.iter().filter(|id| holds(NodeId(**id))).count();
        holding > voters.len() / 2
    })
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
