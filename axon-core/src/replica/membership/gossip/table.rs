//! What a replica has heard about each node, directly or through others.
//!
//! * Of two entries for a node, the one with the later generation and heartbeat wins.
//! * A node is alive while its entry keeps changing. Only such entries are passed on, so a node
//!   that is forgotten does not come back from another replica's table.
//! * The number of entries and their sizes are bounded.

use crate::raft::peers::message::NodeInfo;
use crate::runtime;
use crate::status::SeenNode;
use crate::types::NodeId;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// The number of rounds for which a node counts as alive after its last heartbeat.
const ALIVE_ROUNDS: u32 = 8;
/// The number of rounds after which a silent node is forgotten.
pub(super) const FORGOTTEN_ROUNDS: u32 = 240;
/// The most nodes in the table.
pub(super) const NODES_MAX: usize = 256;
/// The most bytes of text in the entry of another node.
pub(super) const TEXT_BYTES_MAX: usize = 2 << 10;

/// The nodes that one replica knows by gossip, itself included.
pub(super) struct NodeTable {
    /// The time between two rounds.
    interval: Duration,
    nodes: BTreeMap<NodeId, KnownNode>,
}

struct KnownNode {
    info: NodeInfo,
    /// When `info` arrived.
    updated: Instant,
    /// Whether it has changed since the node became known. The first entry may be old.
    has_changed: bool,
}

impl NodeTable {
    pub(super) fn new(interval: Duration) -> Self {
        Self { interval, nodes: BTreeMap::new() }
    }

    /// Begins a round with this replica's `own` entry. Returns the generation for the next one.
    ///
    /// If others know this replica under a later generation, because its clock was set back, it
    /// takes the one after that.
    pub(super) fn begin_round(&mut self, mut own: NodeInfo) -> u64 {
        let forgotten_after = FORGOTTEN_ROUNDS * self.interval;
        self.nodes.retain(|_, known| known.updated.elapsed() < forgotten_after);

        if let Some(known) = self.nodes.get(&own.id)
            && !is_later(&own, &known.info)
        {
            own.generation = known.info.generation.saturating_add(1);
        }

        let generation = own.generation;
        let known = KnownNode { info: own, updated: runtime::now(), has_changed: true };
        self.nodes.insert(known.info.id, known);
        generation
    }

    /// Takes over those of a peer's `entries` that are news.
    pub(super) fn merge(&mut self, entries: Vec<NodeInfo>) {
        for info in entries.into_iter().filter(|info| text_bytes(info) <= TEXT_BYTES_MAX) {
            let known = self.nodes.get(&info.id);
            let is_news = match known {
                Some(known) => is_later(&info, &known.info),
                None => self.nodes.len() < NODES_MAX,
            };

            if is_news {
                let has_changed = known.is_some();
                self.nodes
                    .insert(info.id, KnownNode { info, updated: runtime::now(), has_changed });
            }
        }
    }

    /// Merges the `entries` of `sender`, and returns the reply. It has the sender's own entry even
    /// if that is old, so that the sender learns of a later generation.
    pub(super) fn answer(
        &mut self,
        sender: Option<NodeId>,
        entries: Vec<NodeInfo>,
    ) -> Vec<NodeInfo> {
        self.merge(entries);

        let is_wanted = |known: &&KnownNode| self.is_alive(known) || Some(known.info.id) == sender;
        self.nodes.values().filter(is_wanted).map(|known| known.info.clone()).collect()
    }

    /// Returns the entries of the nodes that are alive.
    pub(super) fn alive(&self) -> Vec<NodeInfo> {
        let alive = self.nodes.values().filter(|known| self.is_alive(known));
        alive.map(|known| known.info.clone()).collect()
    }

    /// Returns all nodes, in the order of their ids.
    pub(super) fn seen(&self) -> Vec<SeenNode> {
        let describe = |known: &KnownNode| {
            let info = known.info.clone();
            SeenNode {
                id: Some(info.id),
                name: info.name,
                address: info.address,
                peer_address: info.peer_address,
                version: Some(info.version),
                raft_state: Some(info.raft_state),
                applied_index: Some(info.applied_index),
                alive: self.is_alive(known),
                last_heard: known.has_changed.then(|| known.updated.elapsed()),
            }
        };
        self.nodes.values().map(describe).collect()
    }

    fn is_alive(&self, known: &KnownNode) -> bool {
        known.has_changed && known.updated.elapsed() < ALIVE_ROUNDS * self.interval
    }
}

fn is_later(one: &NodeInfo, other: &NodeInfo) -> bool {
    (one.generation, one.heartbeat) > (other.generation, other.heartbeat)
}

fn text_bytes(info: &NodeInfo) -> usize {
    let texts = [&info.name, &info.address, &info.peer_address, &info.version, &info.raft_state];
    texts.into_iter().map(String::len).sum()
}
