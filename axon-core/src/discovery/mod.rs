//! Discovers other replicas by gossip, with or without a leader.
//!
//! Several times a second, each replica exchanges what it knows with some others. So all replicas
//! learn about each other, including what each says about itself and whether it is alive. Messages
//! are requests on the control lane ([`DiscoveryHost::send`]); there is no separate port.
//!
//! * Gossip decides nothing except which addresses to dial, and a dial names the id that it
//!   expects.
//! * Others cannot exhaust memory or time. A message, the nodes in all messages, what a node says
//!   about itself, and the bytes accepted between two ticks are bounded ([`wire`]). A node that
//!   nobody hears from is forgotten after [`FORGOTTEN_AFTER`] intervals.
//! * Each start has a higher generation than all before it: the time of the wall clock. If others
//!   know this replica under a later generation, because its clock was set back, it takes the next
//!   one after that.
//! * If the protocol fails, it is started again; the replica does not notice.
//!
//! The protocol is chitchat, which no other module names: Scuttlebutt reconciliation with proven
//! phi accrual failure detection. It has many dependencies, so this module is behind a feature. Its
//! version is pinned, because later ones cannot use another transport.
//!
//! Gossip is off under simulation: chitchat draws random numbers and spawns tasks itself, so a run
//! could not be repeated from its seed.

mod wire;

use crate::runtime::{self, lock};
use crate::types::{ClusterId, LogIndex, NodeId};
use bytes::Bytes;
use chitchat::{
    Chitchat, ChitchatConfig, ChitchatHandle, ChitchatId, FailureDetectorConfig, Heartbeat,
    NodeState, spawn_chitchat,
};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, MissedTickBehavior};

pub(crate) use wire::MESSAGE_BYTES_MAX;

/// The most messages waiting to be processed.
const INBOX_MAX: usize = 64;
/// The silence after which a node counts as dead, as a multiple of its usual pause between
/// heartbeats. A node sends several heartbeats an interval, directly and through others, so this is
/// some four to eight intervals.
const PHI_THRESHOLD: f64 = 16.0;
/// The number of pauses from which the usual one is computed.
const SAMPLES: usize = 64;
/// The number of intervals after which a dead node is forgotten. After half of them it is no longer
/// published.
const FORGOTTEN_AFTER: u32 = 240;
/// The most addresses of unknown nodes that a replica contacts each interval.
const CONTACTS_MAX: usize = 3;
/// An applied index that exceeds the published one by this much is published immediately.
const INDEX_STEP: u64 = 1_000;
/// The number of intervals after which a smaller difference is published.
const INDEX_DELAY_ROUNDS: u32 = 10;
/// The most that a node may publish: keys, and their bytes.
const KEYS_MAX: usize = 16;
const KEYS_BYTES_MAX: usize = 4 << 10;
/// The longest value that this replica publishes.
const VALUE_BYTES_MAX: usize = 512;
/// The pause before a failed protocol is started again.
const RECOVERY_PAUSE: Duration = Duration::from_secs(1);

// The keys that a node publishes.
const NAME: &str = "name";
const ADDRESS: &str = "address";
const VERSION: &str = "version";
const CLUSTER_VERSION: &str = "cluster_version";
const RAFT_STATE: &str = "raft_state";
const APPLIED_INDEX: &str = "applied_index";

/// The fixed data that this replica publishes.
#[derive(Debug, Clone)]
pub(crate) struct LocalNode {
    pub(crate) cluster_id: ClusterId,
    pub(crate) id: NodeId,
    pub(crate) name: String,
    /// The address of its API.
    pub(crate) address: String,
    pub(crate) peer_address: String,
    /// The newest version of commands that it supports.
    pub(crate) cluster_version: u16,
    /// The interval between gossip rounds.
    pub(crate) interval: Duration,
}

/// The changing data that this replica publishes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LocalState {
    pub(crate) raft_state: &'static str,
    pub(crate) applied_index: LogIndex,
}

/// The replica that runs the discovery.
pub(crate) trait DiscoveryHost: Send + Sync + 'static {
    /// Sends a message to `address`. Never waits; a message that cannot be sent is dropped.
    fn send(&self, address: &str, message: Bytes);
    /// Returns the current data to publish.
    fn state(&self) -> LocalState;
    /// Returns known addresses of members, to start with.
    fn addresses(&self) -> Vec<String>;
    /// Receives the known nodes after each round.
    fn update(&self, nodes: &[NodeInfo]);
}

/// A message from the replica at the address `from`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Gossip {
    pub(crate) from: String,
    pub(crate) message: Bytes,
}

/// A replica known by gossip.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct NodeInfo {
    pub(crate) id: NodeId,
    /// The generation of its start: greater is later.
    pub(crate) generation: u64,
    pub(crate) peer_address: String,
    pub(crate) name: String,
    pub(crate) address: String,
    pub(crate) version: Option<String>,
    pub(crate) raft_state: Option<String>,
    pub(crate) applied_index: Option<LogIndex>,
    pub(crate) alive: bool,
    /// When its last heartbeat arrived, directly or through others; `None` if none has arrived
    /// since the node became known.
    pub(crate) last_heartbeat: Option<Instant>,
}

/// The replicas that this one knows by gossip.
pub(crate) struct Discovery {
    me: LocalNode,
    known: Mutex<Vec<NodeInfo>>,
    inbox: mpsc::Sender<Gossip>,
    retired: watch::Sender<bool>,
}

impl Discovery {
    /// Creates the discovery, and the queue of incoming messages for [`run`](Self::run).
    pub(crate) fn new(me: LocalNode) -> (Arc<Self>, mpsc::Receiver<Gossip>) {
        let (inbox, queue) = mpsc::channel(INBOX_MAX);
        let retired = watch::Sender::new(false);
        (Arc::new(Self { me, known: Mutex::default(), inbox, retired }), queue)
    }

    /// Returns the queue for incoming messages. If it is full, messages may be dropped: later ones
    /// repeat their content.
    pub(crate) fn inbox(&self) -> mpsc::Sender<Gossip> {
        self.inbox.clone()
    }

    /// Returns the known replicas, including this one. Each id appears once, with its latest start.
    pub(crate) fn nodes(&self) -> Vec<NodeInfo> {
        lock(&self.known).clone()
    }

    /// Ends [`run`](Self::run): this replica is no longer a member.
    pub(crate) fn retire(&self) {
        self.retired.send_replace(true);
    }

    /// Runs the protocol until [`retire`](Self::retire) is called. `generation` is the time of the
    /// start, in milliseconds since 1970.
    pub(crate) async fn run(
        self: Arc<Self>,
        generation: u64,
        queue: mpsc::Receiver<Gossip>,
        host: Arc<dyn DiscoveryHost>,
    ) {
        let mut retired = self.retired.subscribe();
        tokio::select! {
            _ = retired.wait_for(|retired| *retired) => {}
            () = self.run_sessions(generation, queue, host) => {}
        }
    }

    /// Runs one session after another, each with a higher generation.
    async fn run_sessions(
        &self,
        mut generation: u64,
        queue: mpsc::Receiver<Gossip>,
        host: Arc<dyn DiscoveryHost>,
    ) {
        // chitchat takes ownership of its socket, but the queue must outlive each session.
        let queue = Arc::new(tokio::sync::Mutex::new(queue));
        loop {
            let transport = wire::GossipTransport {
                host: host.clone(),
                queue: queue.clone(),
                book: Arc::default(),
            };
            let config = self.config(generation);
            let Ok(handle) = spawn_chitchat(config, self.fixed_values(), &transport).await else {
                // Opening our own transport cannot fail.
                return;
            };

            let mut session = GossipSession {
                me: &self.me,
                generation,
                host: &*transport.host,
                book: &transport.book,
                handle: &handle,
                heartbeats: BTreeMap::new(),
                contacts: VecDeque::new(),
                published_index: None,
            };
            let end = tokio::select! {
                end = session.run(&self.known) => end,
                _ = handle.termination_watcher() => SessionEnd::Failed,
            };
            let _ = handle.shutdown().await;

            generation = match end {
                SessionEnd::Superseded(by) => by + 1,
                SessionEnd::Failed => {
                    tracing::warn!("gossip failed; restarting");
                    generation.max(runtime::wall_clock_millis()) + 1
                }
            };
            tokio::time::sleep(RECOVERY_PAUSE).await;
        }
    }

    fn config(&self, generation: u64) -> ChitchatConfig {
        let LocalNode { cluster_id, id, peer_address, interval, .. } = &self.me;
        let chitchat_id = wire::chitchat_id(*id, generation, peer_address);
        ChitchatConfig {
            listen_addr: chitchat_id.gossip_advertise_addr,
            chitchat_id,
            cluster_id: cluster_id.to_string(),
            gossip_interval: *interval,
            // Seeds are fixed, but the membership changes. So `GossipSession` contacts other nodes
            // itself.
            seed_nodes: Vec::new(),
            failure_detector_config: FailureDetectorConfig {
                phi_threshold: PHI_THRESHOLD,
                sampling_window_size: SAMPLES,
                max_interval: *interval * 20,
                initial_interval: *interval,
                dead_node_grace_period: *interval * FORGOTTEN_AFTER,
            },
            // No key is ever deleted.
            marked_for_deletion_grace_period: *interval * FORGOTTEN_AFTER,
            catchup_callback: None,
            extra_liveness_predicate: None,
        }
    }

    /// Returns the keys and values that never change, without those that are too long.
    fn fixed_values(&self) -> Vec<(String, String)> {
        let LocalNode { name, address, cluster_version, .. } = &self.me;
        let cluster_version = cluster_version.to_string();
        let values = [
            (NAME, name.as_str()),
            (ADDRESS, address),
            (VERSION, env!("CARGO_PKG_VERSION")),
            (CLUSTER_VERSION, &cluster_version),
        ];

        let fitting = values.into_iter().filter(|(_, value)| value.len() <= VALUE_BYTES_MAX);
        fitting.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
    }
}

/// Why a session ends.
enum SessionEnd {
    /// Others know this replica under this later generation.
    Superseded(u64),
    /// The protocol failed, or a node published too much.
    Failed,
}

/// One run of the protocol, with one generation.
struct GossipSession<'a> {
    me: &'a LocalNode,
    generation: u64,
    host: &'a dyn DiscoveryHost,
    /// Maps chitchat's pseudo addresses to real ones; shared with the transport.
    book: &'a Mutex<wire::AddressBook>,
    handle: &'a ChitchatHandle,
    heartbeats: BTreeMap<ChitchatId, LastHeartbeat>,
    /// The next addresses to contact.
    contacts: VecDeque<String>,
    published_index: Option<PublishedIndex>,
}

/// The highest heartbeat counter that was seen of a node.
struct LastHeartbeat {
    counter: Heartbeat,
    /// When the counter last grew; `None` if it has not since the node became known.
    grew_at: Option<Instant>,
}

/// The applied index that this replica has last published.
struct PublishedIndex {
    index: LogIndex,
    at: Instant,
}

impl GossipSession<'_> {
    /// Publishes this replica's state and updates `known` at each interval, until the session ends.
    async fn run(&mut self, known: &Mutex<Vec<NodeInfo>>) -> SessionEnd {
        let mut ticks = tokio::time::interval(self.me.interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

        loop {
            ticks.tick().await;

            let nodes = {
                let chitchat = self.handle.chitchat();
                let mut chitchat = chitchat.lock().await;
                self.publish(chitchat.self_node_state());
                if chitchat.node_states().values().any(publishes_too_much) {
                    return SessionEnd::Failed;
                }
                self.known_nodes(&chitchat)
            };

            if let Some(myself) = nodes.iter().find(|node| node.id == self.me.id)
                && myself.generation > self.generation
            {
                return SessionEnd::Superseded(myself.generation);
            }

            self.contact_unknown(&nodes);
            self.host.update(&nodes);
            *lock(known) = nodes;
        }
    }

    /// Publishes what has changed.
    fn publish(&mut self, state: &mut NodeState) {
        let LocalState { raft_state, applied_index } = self.host.state();

        // chitchat ignores an unchanged value.
        state.set(RAFT_STATE, raft_state);

        if self.is_index_due(applied_index) {
            state.set(APPLIED_INDEX, applied_index.0);
            self.published_index =
                Some(PublishedIndex { index: applied_index, at: runtime::now() });
        }
    }

    /// Reports whether `applied_index` should be published: at once after a large step, and after
    /// a while otherwise.
    fn is_index_due(&self, applied_index: LogIndex) -> bool {
        let Some(published) = &self.published_index else { return true };

        let ahead = applied_index.0.saturating_sub(published.index.0);
        let is_old = published.at.elapsed() >= self.me.interval * INDEX_DELAY_ROUNDS;
        ahead >= INDEX_STEP || (ahead > 0 && is_old)
    }

    /// Returns the known nodes, with the latest start of each id. Also forgets the heartbeats and
    /// addresses of nodes that chitchat has forgotten.
    fn known_nodes(&mut self, chitchat: &Chitchat) -> Vec<NodeInfo> {
        let states = chitchat.node_states();
        self.heartbeats.retain(|id, _| states.contains_key(id));
        lock(self.book).start_round(states.keys());

        let live: BTreeSet<&ChitchatId> = chitchat.live_nodes().collect();
        let mut latest: BTreeMap<NodeId, NodeInfo> = BTreeMap::new();
        for (chitchat_id, state) in states {
            let Some((id, peer_address)) = wire::parse_id(chitchat_id) else { continue };
            let last_heartbeat = self.observe_heartbeat(chitchat_id, state.heartbeat());

            let value = |key| state.get(key).map(str::to_owned);
            let applied_index = state.get(APPLIED_INDEX).and_then(|text| text.parse().ok());
            let info = NodeInfo {
                id,
                generation: chitchat_id.generation_id,
                peer_address: peer_address.to_owned(),
                name: value(NAME).unwrap_or_default(),
                address: value(ADDRESS).unwrap_or_default(),
                version: value(VERSION),
                raft_state: value(RAFT_STATE),
                applied_index: applied_index.map(LogIndex),
                alive: live.contains(chitchat_id),
                last_heartbeat,
            };

            if latest.get(&id).is_none_or(|known| known.generation < info.generation) {
                latest.insert(id, info);
            }
        }
        latest.into_values().collect()
    }

    /// Records the heartbeat `counter` of a node, and returns when it last grew.
    fn observe_heartbeat(&mut self, id: &ChitchatId, counter: Heartbeat) -> Option<Instant> {
        let first_seen = LastHeartbeat { counter, grew_at: None };
        let last = self.heartbeats.entry(id.clone()).or_insert(first_seen);
        if counter > last.counter {
            *last = LastHeartbeat { counter, grew_at: Some(runtime::now()) };
        }
        last.grew_at
    }

    /// Goes through the members' addresses, a few in each round, and gossips with those at which
    /// no live node is known.
    fn contact_unknown(&mut self, nodes: &[NodeInfo]) {
        if self.contacts.is_empty() {
            self.contacts.extend(self.host.addresses());
        }

        let is_known = |address: &str| {
            address == self.me.peer_address
                || nodes.iter().any(|node| node.alive && node.peer_address == address)
        };

        for _ in 0..CONTACTS_MAX {
            let Some(address) = self.contacts.pop_front() else { break };
            if address.is_empty() || is_known(&address) {
                continue;
            }
            let _ = self.handle.gossip(lock(self.book).add(&address));
        }
    }
}

/// Reports whether a node's keys and values exceed their limits.
fn publishes_too_much(state: &NodeState) -> bool {
    let mut count = 0;
    let mut bytes = 0;
    for (key, versioned) in state.key_values_including_deleted() {
        count += 1;
        bytes += key.len() + versioned.value.len();
    }
    count > KEYS_MAX || bytes > KEYS_BYTES_MAX
}

#[cfg(test)]
mod tests;
