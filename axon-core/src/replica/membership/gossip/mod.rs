//! Finds members at new addresses, with or without a leader. Needs the feature `discovery`.
//!
//! In each round, a replica exchanges its [`table`] with one node that is alive, and with a few
//! addresses at which it knows none. So one address that works is enough for all to find each
//! other. This is the gossip of heartbeat counters of van Renesse, Minsky and Hayden, "A
//! Gossip-Style Failure Detection Service" (1998).
//!
//! * Gossip decides nothing except where to dial. A member is dialed at a new address only while it
//!   is unreachable at the old one, and once it has answered there and is no copy
//!   (`raft/peers/probes.rs`).
//! * Messages are requests on the control lane, so they work on any transport.

mod table;
#[cfg(test)]
mod tests;

use crate::raft::peers::message::{NodeInfo, PeerReply, PeerRequest};
use crate::replica::context::ReplicaContext;
use crate::runtime::{self, lock};
use crate::status::SeenNode;
use crate::transport::rpc;
use crate::types::NodeId;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use table::NodeTable;
use tokio::sync::Semaphore;

/// The most addresses of unknown nodes that a replica contacts in a round.
const CONTACTS_MAX: usize = 3;
/// The most exchanges in flight; further ones are skipped.
const EXCHANGES_MAX: usize = 32;
/// How long an exchange may take on a fast network.
const EXCHANGE_DEADLINE: Duration = Duration::from_secs(1);

/// The gossip of a replica.
pub(crate) struct Gossip {
    context: Arc<ReplicaContext>,
    table: Mutex<NodeTable>,
    is_retired: AtomicBool,
}

impl Gossip {
    pub(crate) fn new(context: Arc<ReplicaContext>) -> Self {
        let table = Mutex::new(NodeTable::new(context.config.gossip_interval));
        Self { context, table, is_retired: AtomicBool::new(false) }
    }

    /// Runs the rounds until the replica has [retired](Self::retire).
    pub(crate) async fn run(self: Arc<Self>) {
        let ReplicaContext { config, peers, own_entry, .. } = &*self.context;
        let has_network = !own_entry.peer_address.is_empty();
        if !cfg!(feature = "discovery") || !has_network {
            return;
        }

        let exchanges = Arc::new(Semaphore::new(EXCHANGES_MAX));
        let mut generation = runtime::wall_clock_millis();
        for round in 0.. {
            if self.is_retired.load(Ordering::Relaxed) {
                return;
            }

            let own = self.own_info(generation, round as u64);
            let alive = {
                let mut table = lock(&self.table);
                generation = table.begin_round(own);
                table.alive()
            };

            for node in &alive {
                peers.update_address(node.id, &node.peer_address);
            }
            for address in targets(round, &own_entry.peer_address, &alive, self.contacts()) {
                let Ok(permit) = exchanges.clone().try_acquire_owned() else { break };
                let exchange = self.clone().exchange(address, alive.clone());
                runtime::spawn(async move {
                    exchange.await;
                    drop(permit);
                });
            }
            tokio::time::sleep(config.gossip_interval).await;
        }
    }

    /// Answers the gossip of a peer.
    pub(crate) fn answer(&self, sender: Option<NodeId>, entries: Vec<NodeInfo>) -> PeerReply {
        PeerReply::Gossip(lock(&self.table).answer(sender, entries))
    }

    /// Answers the gossip of an older release, of which only the sender's `address` is used.
    pub(crate) fn answer_old(&self, sender: Option<NodeId>, address: &str) -> PeerReply {
        if let Some(id) = sender {
            self.context.peers.update_address(id, address);
        }
        PeerReply::Done
    }

    /// Stops publishing this replica's entry, because it has halted.
    pub(crate) fn retire(&self) {
        self.is_retired.store(true, Ordering::Relaxed);
    }

    /// Returns the nodes that are alive.
    pub(super) fn alive(&self) -> Vec<NodeInfo> {
        lock(&self.table).alive()
    }

    /// Returns all nodes that are not forgotten yet.
    pub(super) fn seen(&self) -> Vec<SeenNode> {
        lock(&self.table).seen()
    }

    fn own_info(&self, generation: u64, heartbeat: u64) -> NodeInfo {
        let ReplicaContext { raft, state, own_entry, .. } = &*self.context;
        NodeInfo {
            id: raft.id(),
            generation,
            heartbeat,
            name: own_entry.name.clone(),
            address: own_entry.address.clone(),
            peer_address: own_entry.peer_address.clone(),
            version: env!("CARGO_PKG_VERSION").into(),
            raft_state: raft.raft_state().as_str().into(),
            applied_index: *state.applied().borrow(),
        }
    }

    /// Returns the seeds, and the addresses of the members.
    fn contacts(&self) -> Vec<String> {
        let ReplicaContext { raft, peers, seeds, .. } = &*self.context;
        let mut contacts = seeds.borrow().clone();
        for entry in raft.members() {
            contacts.push(peers.address_of(&entry));
        }
        contacts
    }

    /// Sends `entries` to the node at `address`, and merges its reply. Later rounds make up for a
    /// failure.
    async fn exchange(self: Arc<Self>, address: String, entries: Vec<NodeInfo>) {
        let peers = &self.context.peers;
        let request = PeerRequest::Gossip(entries).encode();
        let client = peers.client_at(&address);

        let reply = client.request(request, peers.deadline(EXCHANGE_DEADLINE)).await;
        if let Ok(PeerReply::Gossip(entries)) = reply.and_then(|reply| rpc::decode(&reply)) {
            lock(&self.table).merge(entries);
        }
    }
}

/// Returns the addresses for `round`: one of the `alive` nodes, and a few of the `contacts` at
/// which none of them is. Both take turns.
fn targets(
    round: usize,
    own_address: &str,
    alive: &[NodeInfo],
    mut contacts: Vec<String>,
) -> Vec<String> {
    let mut known: Vec<String> = alive.iter().map(|node| node.peer_address.clone()).collect();
    contacts.retain(|address| !address.is_empty() && !known.contains(address));
    known.retain(|address| address != own_address);

    [in_turn(known, round, 1), in_turn(contacts, round, CONTACTS_MAX)].concat()
}

/// Returns the `count` of `addresses` whose turn it is in `round`.
fn in_turn(mut addresses: Vec<String>, round: usize, count: usize) -> Vec<String> {
    if addresses.len() > count {
        let first = round * count % addresses.len();
        addresses.rotate_left(first);
        addresses.truncate(count);
    }
    addresses
}
