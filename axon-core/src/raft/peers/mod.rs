//! The other members: where they are, how far away, and what they have last reported.
//!
//! Traffic is divided into lanes: control for requests and heartbeats, replication for appends,
//! and one for snapshots. Each peer has one multiplexed client on the control lane ([`dial`]),
//! which is created on first use and replaced when the peer's address changes. The other lanes have
//! dedicated channels ([`network`]).
//!
//! Pings ([`ping`]) tell whether a peer is alive ([`liveness`]) and how far away it is
//! ([`timing`]). Each reply also reports on the peer's log, disk and health.

mod addresses;
pub(crate) mod contact;
mod dial;
#[cfg(test)]
mod format_tests;
mod liveness;
pub(crate) mod message;
pub(crate) mod network;
mod peer;
mod ping;
pub(crate) mod pong;
mod probes;
mod rollbacks;
pub(crate) mod timing;
pub(crate) mod votes;

pub(crate) use dial::ask_address;
pub(crate) use liveness::is_majority;
pub(crate) use peer::PeerReport;
pub(crate) use ping::watch_each_other;
pub(crate) use rollbacks::Proof;

use super::engine::members::MemberEntry;
use super::engine::types::LogId;
use crate::config::Config;
use crate::runtime::silence::SilenceDetector;
use crate::runtime::{self, lock};
use crate::status::Quorum;
use crate::transport::rpc::{Hello, RpcClient};
use crate::transport::{Lane, Transport};
use crate::types::{ClusterId, NodeId};
use addresses::PeerAddresses;
use contact::LeaderContact;
use liveness::SINGLE_VOTER;
use peer::Peer;
use rollbacks::Rollbacks;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use timing::Timing;
use tokio::sync::watch;

/// How long after its last call a follower is expected to serve more.
const CALL_VALID: Duration = Duration::from_secs(1);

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
    pub(crate) transport: Arc<dyn Transport>,
    table: Mutex<BTreeMap<NodeId, Peer>>,
    addresses: Mutex<PeerAddresses>,
    /// Clients by address, for addresses at which no member is known to answer.
    other_clients: Mutex<BTreeMap<String, Arc<RpcClient>>>,
    /// The highest id of a member when this replica started.
    newest_at_start: OnceLock<NodeId>,
    quorum: watch::Sender<Quorum>,
    timing: Timing,
    contact: LeaderContact,
    rollbacks: Rollbacks,
}

impl Peers {
    pub(crate) fn new(myself: Myself, transport: Arc<dyn Transport>, config: &Config) -> Self {
        Self {
            myself,
            transport,
            table: Mutex::default(),
            addresses: Mutex::default(),
            other_clients: Mutex::default(),
            newest_at_start: OnceLock::new(),
            quorum: watch::Sender::new(SINGLE_VOTER),
            timing: Timing::new(config),
            contact: LeaderContact::default(),
            rollbacks: Rollbacks::default(),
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

    /// Returns the current address of `id`, if it is a member.
    pub(crate) fn address(&self, id: NodeId) -> Option<String> {
        lock(&self.addresses).get(id).map(str::to_owned)
    }

    /// Returns the current address of a member.
    pub(crate) fn address_of(&self, entry: &MemberEntry) -> String {
        self.address(entry.id).unwrap_or_else(|| entry.member.peer_address.clone())
    }

    /// Returns the member whose current address is `address`.
    pub(crate) fn member_at(&self, address: &str) -> Option<NodeId> {
        lock(&self.addresses).member_at(address)
    }

    /// Returns what decides whether `id` is silent; `None` before the first request to it.
    pub(crate) fn silence(&self, id: NodeId) -> Option<Arc<SilenceDetector>> {
        lock(&self.table).get(&id).map(|peer| peer.silence.clone())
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

    /// Returns the size of the oldest append that `id` has not acknowledged.
    pub(crate) fn append_bytes(&self, id: NodeId) -> usize {
        lock(&self.table).get(&id).map_or(0, |peer| peer.append_bytes)
    }

    fn set_append_bytes(&self, id: NodeId, bytes: usize) {
        if let Some(peer) = lock(&self.table).get_mut(&id) {
            peer.append_bytes = bytes;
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
}
