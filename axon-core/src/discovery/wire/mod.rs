//! The transport of chitchat, on top of Axon's messages and addresses.
//!
//! chitchat names nodes by IP address and port. Axon's addresses may be host names, behind NAT, or
//! names in a memory network. So each address has a **pseudo address**: a unique local IPv6 address
//! derived from the hash of its text, the same on every replica. An address book maps it back: a
//! node's chitchat id contains its address (`7@10.0.0.7:9001`), so every known node can be reached.
//!
//! Messages are checked here before they reach chitchat, whose memory grows with their content. A
//! message is rejected if it is too long, decompresses to too much, names a node with a wrong
//! address, or names too many nodes. For this, the module parses the layout of chitchat's messages,
//! which is another reason why chitchat's version is pinned.

use super::{DiscoveryHost, Gossip};
use crate::runtime::lock;
use crate::types::NodeId;
use anyhow::{anyhow, bail, ensure};
use async_trait::async_trait;
use chitchat::transport::{Socket, Transport};
use chitchat::{ChitchatId, ChitchatMessage, Deserializable, Serializable};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use tokio::sync::mpsc;
use xxhash_rust::xxh3::xxh3_128;

/// The longest message: chitchat's messages fit into a datagram.
pub(crate) const MESSAGE_BYTES_MAX: usize = 64 << 10;
/// The most compressed blocks in a message. Each decompresses to at most 64 KiB, enough for a
/// hundred nodes.
const BLOCKS_MAX: usize = 16;
/// The most bytes accepted between two ticks.
const ACCEPTED_BYTES_MAX: usize = 1 << 20;
/// The most known nodes. Each start of a replica counts as a node of its own.
const NODES_MAX: usize = 400;
/// The most bytes that the known nodes take in a digest: less than a whole message, so that there
/// is space for their values.
const NODES_BYTES_MAX: usize = 40 << 10;
/// The bytes of a node in a digest besides its id: three numbers.
const DIGEST_BYTES: usize = 24;
const ADDRESS_BYTES_MAX: usize = 300;
/// A generation that no clock reaches: some 140,000 years after 1970, in milliseconds.
const GENERATION_MAX: u64 = 1 << 52;

// The kinds of chitchat's messages.
const SYN: u8 = 0;
const SYN_ACK: u8 = 1;
const ACK: u8 = 2;
const BAD_CLUSTER: u8 = 3;

/// Returns the pseudo address of `address`.
pub(super) fn pseudo_address(address: &str) -> SocketAddr {
    let hash = xxh3_128(address.as_bytes());

    // The prefix `fd00::/8`, then 120 bits of the hash. Nothing is sent there, so any port will do.
    let unique_local = 0xfd << 120 | hash >> 8;
    SocketAddr::from((Ipv6Addr::from_bits(unique_local), 1))
}

/// Returns chitchat's id of a replica's start.
pub(super) fn chitchat_id(id: NodeId, generation: u64, peer_address: &str) -> ChitchatId {
    ChitchatId::new(format!("{}@{peer_address}", id.0), generation, pseudo_address(peer_address))
}

/// Returns the node and the address in a chitchat id; `None` if it is invalid.
pub(super) fn parse_id(id: &ChitchatId) -> Option<(NodeId, &str)> {
    let (number, address) = id.node_id.split_once('@')?;
    let number = number.parse().ok()?;

    let is_in_bounds = address.len() <= ADDRESS_BYTES_MAX && id.generation_id < GENERATION_MAX;
    if !is_in_bounds || id.gossip_advertise_addr != pseudo_address(address) {
        return None;
    }
    Some((NodeId(number), address))
}

/// Returns the bytes that a node takes in a digest.
fn digest_bytes(id: &ChitchatId) -> usize {
    id.serialized_len() + DIGEST_BYTES
}

/// The transport for chitchat, which opens one socket on it.
#[derive(Clone)]
pub(super) struct GossipTransport {
    pub(super) host: Arc<dyn DiscoveryHost>,
    pub(super) queue: Arc<tokio::sync::Mutex<mpsc::Receiver<Gossip>>>,
    pub(super) book: Arc<Mutex<AddressBook>>,
}

#[async_trait]
impl Transport for GossipTransport {
    async fn open(&self, _listen_addr: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        Ok(Box::new(self.clone()))
    }
}

#[async_trait]
impl Socket for GossipTransport {
    async fn send(&mut self, to: SocketAddr, message: ChitchatMessage) -> anyhow::Result<()> {
        let address = lock(&self.book).address_of(&to);
        if let Some(address) = address {
            self.host.send(&address, message.serialize_to_vec().into());
        }
        Ok(())
    }

    async fn recv(&mut self) -> anyhow::Result<(SocketAddr, ChitchatMessage)> {
        loop {
            let gossip = self.queue.lock().await.recv().await;
            let gossip = gossip.ok_or_else(|| anyhow!("the gossip queue is closed"))?;

            let admitted = lock(&self.book).admit(&gossip);
            match admitted {
                Ok(message) => return Ok((pseudo_address(&gossip.from), message)),
                Err(reason) => tracing::debug!("rejected gossip from {}: {reason}", gossip.from),
            }
        }
    }
}

/// The known addresses and nodes.
#[derive(Default)]
pub(super) struct AddressBook {
    /// The address behind each pseudo address.
    addresses: BTreeMap<SocketAddr, String>,
    /// The addresses of the previous round, because a response may be under way to a node that is
    /// not known yet.
    addresses_before: BTreeMap<SocketAddr, String>,
    nodes: BTreeSet<ChitchatId>,
    /// The bytes that `nodes` take in a digest.
    nodes_bytes: usize,
    /// Bytes accepted in this round.
    accepted_bytes: usize,
}

impl AddressBook {
    /// Starts a new round: chitchat knows exactly `nodes`.
    pub(super) fn start_round<'a>(&mut self, nodes: impl Iterator<Item = &'a ChitchatId>) {
        let addresses_before = std::mem::take(&mut self.addresses);
        *self = Self { addresses_before, ..Self::default() };
        for id in nodes {
            self.add_node(id);
        }
    }

    /// Adds an address, and returns its pseudo address.
    pub(super) fn add(&mut self, address: &str) -> SocketAddr {
        let pseudo_address = pseudo_address(address);
        self.addresses.entry(pseudo_address).or_insert_with(|| address.to_owned());
        pseudo_address
    }

    fn address_of(&self, pseudo_address: &SocketAddr) -> Option<String> {
        let rounds = [&self.addresses, &self.addresses_before];
        rounds.into_iter().find_map(|round| round.get(pseudo_address)).cloned()
    }

    fn add_node(&mut self, id: &ChitchatId) {
        let Some((_, address)) = parse_id(id) else { return };
        self.add(address);
        if self.nodes.insert(id.clone()) {
            self.nodes_bytes += digest_bytes(id);
        }
    }

    /// Checks and decodes a message, and adds its sender and the nodes that it names.
    fn admit(&mut self, gossip: &Gossip) -> anyhow::Result<ChitchatMessage> {
        let Gossip { from, message } = gossip;
        ensure!(message.len() <= MESSAGE_BYTES_MAX, "message too large: {} bytes", message.len());
        ensure!(from.len() <= ADDRESS_BYTES_MAX, "sender address too long");

        self.accepted_bytes += message.len();
        ensure!(self.accepted_bytes <= ACCEPTED_BYTES_MAX, "too many bytes in this round");

        // Decoding decompresses, so it comes after all checks.
        let named = named_nodes(message)?;
        self.check_new_nodes(&named)?;
        let decoded = ChitchatMessage::deserialize(&mut &message[..])?;

        self.add(from);
        for id in &named {
            self.add_node(id);
        }
        Ok(decoded)
    }

    /// Checks that the unknown nodes among `named` are valid, and that there is room for them.
    fn check_new_nodes(&self, named: &BTreeSet<ChitchatId>) -> anyhow::Result<()> {
        let mut count = self.nodes.len();
        let mut bytes = self.nodes_bytes;
        for id in named.difference(&self.nodes) {
            ensure!(parse_id(id).is_some(), "invalid node id {}", id.node_id);
            count += 1;
            bytes += digest_bytes(id);
        }

        ensure!(count <= NODES_MAX && bytes <= NODES_BYTES_MAX, "too many nodes");
        Ok(())
    }
}

/// Returns the nodes in the digest of a message, and checks the number of its compressed blocks.
///
/// chitchat's layout is two magic bytes, a version and a kind; then a digest and the blocks, if the
/// kind has them.
fn named_nodes(message: &[u8]) -> anyhow::Result<BTreeSet<ChitchatId>> {
    let Some((&[_, _, _, kind], mut rest)) = message.split_first_chunk::<4>() else {
        bail!("header is truncated")
    };
    ensure!(matches!(kind, SYN | SYN_ACK | ACK | BAD_CLUSTER), "unknown message kind {kind}");

    let mut nodes = BTreeSet::new();
    if matches!(kind, SYN | SYN_ACK) {
        let count = u16::deserialize(&mut rest)?;
        for _ in 0..count {
            nodes.insert(ChitchatId::deserialize(&mut rest)?);
            rest = skip(rest, DIGEST_BYTES)?;
        }
    }

    if matches!(kind, SYN_ACK | ACK) {
        check_blocks(rest)?;
    }
    Ok(nodes)
}

/// Checks that there are not too many blocks. Each has a type, a length and that many bytes; the
/// type 0 ends them.
fn check_blocks(mut rest: &[u8]) -> anyhow::Result<()> {
    let mut blocks = 0;
    while u8::deserialize(&mut rest)? != 0 {
        blocks += 1;
        ensure!(blocks <= BLOCKS_MAX, "too many blocks");

        let bytes = usize::from(u16::deserialize(&mut rest)?);
        rest = skip(rest, bytes)?;
    }
    Ok(())
}

/// Returns what follows the first `bytes` of `rest`.
fn skip(rest: &[u8], bytes: usize) -> anyhow::Result<&[u8]> {
    rest.get(bytes..).ok_or_else(|| anyhow!("message is truncated"))
}

#[cfg(test)]
pub(crate) mod tests;
