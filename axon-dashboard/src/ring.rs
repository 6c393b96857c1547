//! The messages of the stream: the latest of them in a ring, and the state that they add up to.
//!
//! A message changes the state and gets its sequence number under one lock. So a snapshot is
//! exactly the sum of the messages up to its number, and a subscriber that continues from there
//! misses nothing.
//!
//! * Subscribers hold no resources here. Each asks for the messages after a number, and needs a
//!   snapshot if those were dropped.
//! * The ring has at most [`MESSAGES_MAX`] messages and [`BYTES_MAX`] bytes.
//! * Statistics, such as log indexes and latencies, are sent at most twice a second for a node or
//!   the cluster. A change of state, role or leader is sent immediately.

use crate::wire::{Cluster, Event, Incident, Node, Operation, Snapshot, Tick, millis};
use parking_lot::{Mutex, MutexGuard};
use serde::Serialize;
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::sync::watch;
use tokio::time::Instant;

/// Messages in the ring.
const MESSAGES_MAX: usize = 512;

/// Bytes of the messages in the ring.
const BYTES_MAX: usize = 256 << 10;

/// Messages in one response to a subscriber.
const READ_MAX: usize = 64;

/// Events in a snapshot.
pub(crate) const EVENTS_MAX: usize = 100;

/// Operations in a snapshot.
const OPERATIONS_MAX: usize = 100;

/// Incidents in a snapshot.
const INCIDENTS_MAX: usize = 50;

/// Minimum time between two messages with stats of the same node.
const STATS_EVERY: Duration = Duration::from_millis(500);

/// Minimum time between two messages about a running operation.
const OPERATION_EVERY: Duration = Duration::from_millis(250);

/// One message of the stream.
#[derive(Debug)]
pub struct StreamMessage {
    pub seq: u64,
    pub event: &'static str,
    /// Its content: a JSON object on one line.
    pub data: String,
}

/// The ring of messages.
#[derive(Debug)]
pub struct Ring {
    /// Identifies this run of the monitor.
    pub epoch: u64,
    inner: Mutex<RingState>,
    /// The number of the last message, for subscribers that wait.
    last: watch::Sender<u64>,
}

#[derive(Debug, Default)]
struct RingState {
    /// The number of the last message.
    seq: u64,
    /// The size of `messages`.
    bytes: usize,
    messages: VecDeque<Arc<StreamMessage>>,
    closed: bool,

    // The state that the messages add up to.
    cluster: Option<Sent<Cluster>>,
    nodes: Vec<Sent<Node>>,
    operations: BTreeMap<u64, Sent<Operation>>,
    events: VecDeque<Event>,
    incidents: BTreeMap<u64, Incident>,
}

/// A value as the subscribers know it, and when it was sent.
#[derive(Debug)]
struct Sent<T> {
    value: T,
    at: Instant,
}

impl Default for Ring {
    fn default() -> Self {
        let epoch = millis(SystemTime::now());
        Self { epoch, inner: Mutex::default(), last: watch::channel(0).0 }
    }
}

impl Ring {
    /// Updates the cluster and its nodes, and sends what has changed.
    pub(crate) fn update(&self, now: Instant, cluster: Cluster, nodes: Vec<Node>) {
        self.change(|inner| {
            inner.send_cluster(now, cluster);
            inner.send_nodes(now, nodes);
        });
    }

    /// Sends the metrics of a second.
    pub(crate) fn send_tick(&self, tick: &Tick) {
        self.change(|inner| inner.push("tick", tick));
    }

    /// Sends an event, unless it was sent before.
    pub(crate) fn send_event(&self, event: Event) {
        self.change(|inner| {
            if inner.events.back().is_some_and(|last| last.id >= event.id) {
                return;
            }

            inner.push("event", &event);
            inner.events.push_back(event);
            if inner.events.len() > EVENTS_MAX {
                inner.events.pop_front();
            }
        });
    }

    /// Returns the id of the last event that was sent.
    pub(crate) fn last_event(&self) -> u64 {
        self.lock().events.back().map_or(0, |event| event.id)
    }

    /// Sends the progress of the latest operations, which are listed newest first.
    pub(crate) fn send_operations(&self, now: Instant, operations: Vec<Operation>) {
        self.change(|inner| {
            for operation in operations.into_iter().take(OPERATIONS_MAX).rev() {
                inner.send_operation(now, operation);
            }
        });
    }

    /// Sends which incidents are gone, and the latest ones that have changed. `incidents` are listed
    /// oldest first.
    pub(crate) fn send_incidents(&self, incidents: &[Incident]) {
        self.change(|inner| {
            // An outage is withdrawn if it turns out that only this node was cut off.
            let is_gone = |id: &u64, _: &mut _| incidents.iter().all(|listed| listed.id != *id);
            let gone: Vec<_> = inner.incidents.extract_if(.., is_gone).collect();
            for (id, _) in gone {
                inner.push("incident", &json!({ "id": id, "gone": true }));
            }

            for incident in incidents.iter().rev().take(INCIDENTS_MAX).rev().cloned() {
                if inner.incidents.get(&incident.id) != Some(&incident) {
                    inner.push("incident", &incident);
                    inner.incidents.insert(incident.id, incident);
                }
            }

            while inner.incidents.len() > INCIDENTS_MAX {
                inner.incidents.pop_first();
            }
        });
    }

    /// Sends the last message.
    pub(crate) fn close(&self, reason: &str, retry: Duration) {
        self.change(|inner| {
            let retry = retry.as_millis() as u64;
            inner.push("bye", &json!({ "reason": reason, "retry_ms": retry }));
            inner.closed = true;
        });
    }

    /// Returns whether the last message was sent.
    pub fn is_closed(&self) -> bool {
        self.lock().closed
    }

    /// Returns the state, with the number of the last message in it, but without ticks; `None`
    /// before the first update.
    pub(crate) fn snapshot(&self) -> Option<Snapshot> {
        let inner = self.lock();
        let cluster = inner.cluster.as_ref()?;
        let ongoing = inner.incidents.values().rev().filter(|incident| incident.ended.is_none());

        Some(Snapshot {
            epoch: self.epoch,
            seq: inner.seq,
            now: millis(SystemTime::now()),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            cluster: cluster.value.clone(),
            nodes: inner.nodes.iter().map(|sent| sent.value.clone()).collect(),
            operations: inner.operations.values().rev().map(|sent| sent.value.clone()).collect(),
            events: inner.events.iter().cloned().collect(),
            incidents: ongoing.cloned().collect(),
            ticks: Vec::new(),
            served_by: None,
        })
    }

    /// Returns the next messages after number `seq`, of which there may be none yet.
    ///
    /// Returns `None` if the next message was dropped, or `seq` was never assigned.
    pub fn following(&self, seq: u64) -> Option<Vec<Arc<StreamMessage>>> {
        let inner = self.lock();
        let first = inner.messages.front().map_or(inner.seq + 1, |message| message.seq);
        if seq > inner.seq || seq + 1 < first {
            return None;
        }

        let known = (seq + 1 - first) as usize;
        Some(inner.messages.iter().skip(known).take(READ_MAX).cloned().collect())
    }

    /// Waits for a message after number `seq`.
    pub async fn until_after(&self, seq: u64) {
        let mut last = self.last.subscribe();
        // This cannot fail: the sender lives as long as `self`.
        last.wait_for(|last| *last > seq).await.ok();
    }

    /// Runs `change` and wakes the subscribers if it has added a message. Does nothing once the
    /// ring is closed.
    fn change(&self, change: impl FnOnce(&mut RingState)) {
        let mut inner = self.lock();
        if inner.closed {
            return;
        }

        change(&mut inner);
        self.last.send_if_modified(|last| {
            let is_new = *last != inner.seq;
            *last = inner.seq;
            is_new
        });
    }

    fn lock(&self) -> MutexGuard<'_, RingState> {
        self.inner.lock()
    }
}

impl RingState {
    /// Adds a message, and drops the oldest ones beyond the limits.
    fn push(&mut self, event: &'static str, data: &impl Serialize) {
        self.seq += 1;
        let data = serde_json::to_string(data).expect("API types serialize to JSON");
        self.bytes += data.len();
        self.messages.push_back(Arc::new(StreamMessage { seq: self.seq, event, data }));

        while self.messages.len() > MESSAGES_MAX || self.bytes > BYTES_MAX {
            let Some(oldest) = self.messages.pop_front() else { return };
            self.bytes -= oldest.data.len();
        }
    }

    fn send_cluster(&mut self, now: Instant, cluster: Cluster) {
        if let Some(Sent { value: known, at }) = &self.cluster {
            // If only the stats differ, the update waits for `STATS_EVERY`.
            let with_known_stats =
                Cluster { term: known.term, committed: known.committed, ..cluster.clone() };
            let is_throttled = with_known_stats == *known && now < *at + STATS_EVERY;
            if *known == cluster || is_throttled {
                return;
            }
        }

        self.push("cluster", &cluster);
        self.cluster = Some(Sent { value: cluster, at: now });
    }

    /// Sends which nodes are gone, all fields of new nodes, and the changed fields of the others.
    fn send_nodes(&mut self, now: Instant, nodes: Vec<Node>) {
        let is_gone = |sent: &mut Sent<Node>| nodes.iter().all(|node| node.id != sent.value.id);
        let gone: Vec<_> = self.nodes.extract_if(.., is_gone).collect();
        for sent in gone {
            self.push("node", &json!({ "id": sent.value.id, "gone": true }));
        }

        for (position, node) in nodes.into_iter().enumerate() {
            let Some(index) = self.nodes.iter().position(|sent| sent.value.id == node.id) else {
                self.push("node", &node);
                self.nodes.insert(position.min(self.nodes.len()), Sent { value: node, at: now });
                continue;
            };

            let Sent { value: known, at } = &self.nodes[index];
            let only_stats_differ = without_stats(known) == without_stats(&node);
            let is_throttled = only_stats_differ && now < *at + STATS_EVERY;
            if *known == node || is_throttled {
                continue;
            }

            let patch = patch(known, &node);
            self.push("node", &patch);
            self.nodes[index] = Sent { value: node, at: now };
        }
    }

    fn send_operation(&mut self, now: Instant, operation: Operation) {
        if let Some(Sent { value: known, at }) = self.operations.get(&operation.id) {
            // Skipping progress loses nothing: a later update has the latest.
            let is_throttled = known.state == operation.state && now < *at + OPERATION_EVERY;
            if *known == operation || is_throttled {
                return;
            }
        }

        self.push("operation", &operation);
        self.operations.insert(operation.id, Sent { value: operation, at: now });
        if self.operations.len() > OPERATIONS_MAX {
            self.operations.pop_first();
        }
    }
}

/// Returns the node without its stats, which change all the time.
fn without_stats(node: &Node) -> Node {
    Node {
        last_log: None,
        committed: None,
        applied: None,
        matched: None,
        lag: None,
        snapshot: None,
        purged: None,
        quorum_ack_age_ms: None,
        probe_rtt_ms: None,
        sync_p99_ms: None,
        cpu: None,
        rss: None,
        disk: None,
        disk_free: None,
        ..node.clone()
    }
}

/// Returns the fields that differ, and the id.
fn patch(before: &Node, after: &Node) -> Map<String, Value> {
    let fields = |node: &Node| match serde_json::to_value(node) {
        Ok(Value::Object(fields)) => fields,
        _ => Map::new(),
    };
    let before = fields(before);
    let mut patch = fields(after);
    patch.retain(|field, value| field == "id" || before.get(field) != Some(value));
    patch
}

#[cfg(test)]
mod tests;
