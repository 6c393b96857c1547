//! The connections to the other members, and which of them are alive.
//!
//! Traffic is divided into lanes: control for requests and heartbeats, replication for appends,
//! and one for snapshots. Each peer has one multiplexed client on the control lane, which is
//! created on first use and replaced when the peer's address changes. The other lanes have
//! dedicated channels.
//!
//! Pings ([`ping`]) tell whether a peer is alive and how far away it is. Each reply also reports on
//! the peer's log, disk and health.

mod addresses;
pub(super) mod contact;
#[cfg(test)]
mod format_tests;
pub(crate) mod gossip_link;
pub(crate) mod host;
pub(crate) mod join_requests;
pub(crate) mod message;
pub(crate) mod network;
mod peer;
mod ping;
mod probes;
mod rollbacks;
mod seeds;
pub(crate) mod timing;
pub(crate) mod votes;

pub(crate) use peer::PeerReport;
pub(crate) use ping::watch_each_other;
pub(crate) use rollbacks::Proof;

use super::engine::types::LogId;
use crate::config::Config;
use crate::error::{RefusalCode, TransportError};
use crate::runtime::silence::SilenceDetector;
use crate::runtime::{self, lock};
use crate::status::Quorum;
use crate::transport::rpc::{self, Hello, RpcClient};
use crate::transport::{Channel, Lane, Transport};
use crate::types::{ClusterId, Member, NodeId};
use addresses::PeerAddresses;
use bytes::Bytes;
use contact::LeaderContact;
use message::{PeerReply, PeerRequest};
use peer::Peer;
use rollbacks::Rollbacks;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use timing::{REQUEST_ROUND_TRIPS, Timing};
use tokio::sync::watch;
use tokio::time::Instant;

/// How far the wall clock in a timestamp may differ from the median of the members' clocks.
const CLOCK_DEVIATION_MILLIS_MAX: u64 = 1_000;
/// The quorum of a replica that knows no other voter.
const SINGLE_VOTER: Quorum = Quorum { alive: 1, needed: 1, voters: 1, lost: false };
/// How long after its last call a follower is expected to serve more.
const CALL_VALID: Duration = Duration::from_secs(1);
/// The most clients by address: for joining nodes, and for members that are silent or have moved.
const OTHER_CLIENTS_MAX: usize = 32;

/// The identity of this replica.
#[derive(Debug, Clone)]
pub(crate) struct Myself {
    pub(crate) cluster_id: ClusterId,
    pub(crate) id: NodeId,
    pub(crate) name: String,
    /// Where its peers reach it; empty without a network.
    pub(crate) peer_address: String,
    /// A random number that differs with each start, by which peers detect restarts and copies.
    pub(crate) boot: u64,
}

impl Myself {
    pub(crate) fn hello(&self, lane: Lane) -> Hello {
        Hello::new(Some(self.cluster_id), Some(self.id), self.name.clone(), lane)
    }

    /// Returns a hello without a cluster id or a node id, which a replica of another cluster
    /// accepts. It would reject a member of this one.
    fn anonymous_hello(&self) -> Hello {
        Hello::new(None, None, self.name.clone(), Lane::Control)
    }
}

/// The peers of one replica.
pub(crate) struct Peers {
    myself: Myself,
    pub(super) transport: Arc<dyn Transport>,
    table: Mutex<BTreeMap<NodeId, Peer>>,
    addresses: Mutex<PeerAddresses>,
    /// Where else members may be found: what the configured addresses have last resolved to.
    seeds: Mutex<Vec<String>>,
    /// Clients by address, for addresses at which no member is known to answer.
    other_clients: Mutex<BTreeMap<String, Arc<RpcClient>>>,
    /// The highest id of a member when this replica started.
    newest_at_start: OnceLock<NodeId>,
    quorum: watch::Sender<Quorum>,
    timing: Timing,
    contact: LeaderContact,
    rollbacks: Rollbacks,
    /// The index up to which openraft was told to purge the log. openraft postpones a purge while a
    /// replication stream has yet to send one of these entries, so such a stream is ended.
    pub(crate) purge_index: AtomicU64,
    announced_commit: AtomicU64,
}

impl Peers {
    pub(crate) fn new(myself: Myself, transport: Arc<dyn Transport>, config: &Config) -> Self {
        Self {
            myself,
            transport,
            table: Mutex::default(),
            addresses: Mutex::default(),
            seeds: Mutex::default(),
            other_clients: Mutex::default(),
            newest_at_start: OnceLock::new(),
            quorum: watch::Sender::new(SINGLE_VOTER),
            timing: Timing::new(config),
            contact: LeaderContact::default(),
            rollbacks: Rollbacks::default(),
            purge_index: AtomicU64::new(0),
            announced_commit: AtomicU64::new(0),
        }
    }

    pub(crate) fn myself(&self) -> &Myself {
        &self.myself
    }

    pub(crate) fn timing(&self) -> &Timing {
        &self.timing
    }

    /// Returns how long a request to the voters may take, if it may take `base` on a fast network.
    pub(crate) fn deadline(&self, base: Duration) -> Duration {
        self.timing.deadline(base)
    }

    pub(crate) fn contact(&self) -> &LeaderContact {
        &self.contact
    }

    /// Records the commit index of an append, before it is sent.
    fn announce_commit(&self, commit: Option<LogId>) {
        self.announced_commit.fetch_max(commit.map_or(0, |id| id.index), Ordering::SeqCst);
    }

    /// Returns the highest commit index that this replica has sent to a follower.
    pub(crate) fn announced_commit(&self) -> u64 {
        self.announced_commit.load(Ordering::SeqCst)
    }

    pub(crate) fn rollbacks(&self) -> &Rollbacks {
        &self.rollbacks
    }

    /// Reports whether a log that ends at `last` may be the first to lead after a start: the
    /// archive has nothing that it lacks. Once there was a leader, Raft sees to that.
    pub(crate) fn reaches_archive(&self, last: Option<LogId>) -> bool {
        let archived = *self.rollbacks.archived_index().borrow();
        let last_index = last.map_or(0, |last| last.index);
        self.contact.last().is_some() || archived.is_some_and(|archived| last_index >= archived)
    }

    /// Reports whether a leader with a quorum, which may be this replica, was heard from within the
    /// leader stickiness, and is not known to be gone.
    pub(crate) fn has_leader(&self) -> bool {
        self.contact.is_within(self.timing.leader_stickiness()) && !self.contact.is_lost()
    }

    /// Reports whether the leader was found gone within the leader stickiness.
    pub(crate) fn has_just_lost_leader(&self) -> bool {
        let lost_at = *self.contact.losses().borrow();
        lost_at.is_some_and(|at| at.elapsed() < self.timing.leader_stickiness())
    }

    /// Reports whether a quorum has acknowledged this leader within an election timeout.
    pub(crate) fn is_acknowledged(&self) -> bool {
        self.contact.is_within(self.timing.election_timeout().end)
    }

    /// Reports whether a leader with a quorum was heard from, but not within an election timeout.
    pub(crate) fn is_leader_silent(&self) -> bool {
        self.contact.last().is_some() && !self.is_acknowledged()
    }

    /// Returns this replica's wall clock, or the median of all members' clocks if that differs by
    /// more than a second. The times of revisions rarely decrease, so a single clock in the future
    /// could otherwise hold them there.
    pub(crate) fn wall_clock_millis(&self) -> u64 {
        let own = runtime::wall_clock_millis();
        let table = lock(&self.table);
        let reports = table.values().filter_map(|peer| peer.report.as_ref());
        let others = reports.map(PeerReport::wall_clock_millis);
        let mut clocks: Vec<u64> = others.chain([own]).collect();
        clocks.sort_unstable();

        let median = clocks[(clocks.len() - 1) / 2];
        if own.abs_diff(median) > CLOCK_DEVIATION_MILLIS_MAX { median } else { own }
    }

    pub(crate) fn quorum(&self) -> Quorum {
        *self.quorum.borrow()
    }

    /// Waits until the quorum is lost.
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

    /// Returns the member whose current address is `address`.
    pub(crate) fn member_at(&self, address: &str) -> Option<NodeId> {
        lock(&self.addresses).member_at(address)
    }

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

    /// Returns what decides whether `id` is silent; `None` before the first request to it.
    pub(crate) fn silence(&self, id: NodeId) -> Option<Arc<SilenceDetector>> {
        lock(&self.table).get(&id).map(|peer| peer.silence.clone())
    }

    /// Returns a control client for `address`: that of the member that answers there, or else one
    /// that accepts any replica of this cluster. Another may have the address of a silent member.
    #[cfg_attr(not(feature = "discovery"), allow(dead_code, reason = "only gossip calls it"))]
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
    async fn hello_at(&self, address: &str) -> Result<Hello, TransportError> {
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

    /// Like [`Timing::deadline`], for a request to `id`, which may be a learner that is farther
    /// away than any voter.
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

    /// Returns how long `id` has lately needed to make a write durable; zero if that is unknown.
    pub(crate) fn sync_time(&self, id: NodeId) -> Duration {
        Duration::from_micros(self.report(id).map_or(0, |report| report.pong.sync_p99_micros))
    }

    /// Returns how long an append may wait for the disk of `id`: for the running sync, and then for
    /// its own.
    pub(crate) fn append_time(&self, id: NodeId) -> Duration {
        2 * self.sync_time(id)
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

    /// Records that the follower `id` has forwarded writes, or asked for a read index.
    pub(crate) fn record_call(&self, id: NodeId) {
        if let Some(peer) = lock(&self.table).get_mut(&id) {
            peer.last_call = Some(runtime::now());
        }
    }

    /// Reports whether the follower `id` has lately served calls that needed this leader.
    fn serves_calls(&self, id: NodeId) -> bool {
        let last_call = lock(&self.table).get(&id).and_then(|peer| peer.last_call);
        last_call.is_some_and(|at| at.elapsed() < CALL_VALID)
    }

    /// Returns why `id` is unreachable, if it is. New connections may fail while an old one works.
    pub(crate) fn failure(&self, id: NodeId) -> Option<String> {
        lock(&self.table).get(&id)?.failure().map(ToString::to_string)
    }

    /// Returns why `id` rejects this replica's connections, if it does so with `code`.
    pub(crate) fn refusal(&self, id: NodeId, code: RefusalCode) -> Option<String> {
        match lock(&self.table).get(&id)?.failure()? {
            TransportError::Refused { code: found, reason } if *found == code => {
                Some(reason.clone())
            }
            _ => None,
        }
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

    /// Returns the peers that answer, but accept no new connection from this replica.
    pub(crate) fn undialable(&self) -> Vec<NodeId> {
        let table = lock(&self.table);
        table.iter().filter(|(_, peer)| peer.is_undialable()).map(|(id, _)| *id).collect()
    }

    /// Reports whether requests to `id` are known to fail.
    pub(crate) fn is_unreachable(&self, id: NodeId) -> bool {
        lock(&self.table).get(&id).is_some_and(Peer::is_unreachable)
    }

    /// Reports whether another replica is alive and has disk space.
    pub(crate) fn has_space(&self, id: NodeId) -> bool {
        self.report(id).is_some_and(|report| report.is_alive() && !report.pong.disk.is_low())
    }

    /// Reports whether a peer has replied since `then` and is still reachable.
    pub(crate) fn has_answered_since(&self, id: NodeId, then: Instant) -> bool {
        self.report(id)
            .is_some_and(|report| report.alive_until.is_some() && report.received >= then)
    }

    /// Returns the quorum of the configuration that is closest to losing it. A joint configuration
    /// needs both of its quorums.
    pub(crate) fn weakest_quorum(&self, configs: &[BTreeSet<u64>]) -> Quorum {
        let quorums = configs.iter().map(|voters| {
            let alive = voters.iter().filter(|id| self.is_alive(NodeId(**id))).count();
            Quorum { alive, needed: voters.len() / 2 + 1, voters: voters.len(), lost: false }
        });
        let spare_voters =
            |quorum: &Quorum| quorum.alive.cast_signed() - quorum.needed.cast_signed();
        quorums.min_by_key(spare_voters).unwrap_or(SINGLE_VOTER)
    }
}

/// Reports whether the voters for which `holds` is true are a majority. In a joint configuration
/// they must be a majority of both halves.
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
    request: &PeerRequest,
    timeout: Duration,
) -> Result<PeerReply, TransportError> {
    let client = RpcClient::new(transport.clone(), address, hello, None);
    rpc::decode(&client.request(request.encode(), timeout).await?)
}
