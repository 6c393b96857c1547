//! The live state of the cluster for the stream: one state, updated by tasks of its own, for any number of readers.
//!
//! Its sources are the nodes' tasks, the nodes' counters, events and operations. All of them end in the [`Ring`],
//! which readers follow at their own pace. The cost does not depend on the number of readers, except that updates
//! are rarer when there is none.

pub mod ring;

use super::alerts::Alerts;
use super::event_collector::{self, is_recorded};
use super::health::{self, Members};
use super::incidents::Incidents;
use super::metrics_collector::{Sample, size, work};
use super::metrics_history::{MetricsHistory, Saved, commit_rate};
use crate::journal::operations::Operations;
use crate::supervisor::Supervisor;
use crate::supervisor::listing;
use crate::supervisor::node::NodeHandle;
use crate::supervisor::report::Reports;
use crate::supervisor::resources;
use crate::wire::{Cluster, Event, Health, Node, NodeTick, Severity, millis};
use axon_core::status::EventKind;
use bytes::Bytes;
use futures_util::future::join_all;
use hyper::Method;
use parking_lot::{Mutex, MutexGuard};
use ring::{EVENTS_MAX, Ring};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use tokio::sync::Semaphore;
use tokio::time::MissedTickBehavior;

/// Readers of the stream.
pub const READERS_MAX: usize = 64;

/// Followers of logs.
pub const FOLLOWERS_MAX: usize = 32;

/// Interval between updates while the stream has readers, and while it has none.
const UPDATE_EVERY: Duration = Duration::from_millis(100);
const UPDATE_EVERY_UNWATCHED: Duration = Duration::from_millis(500);

const SAMPLE_EVERY: Duration = Duration::from_secs(1);

/// The nodes' directories are measured with every tenth sample.
const MEASURE_EVERY: u32 = 10;

/// The metrics are saved with every 300th sample.
const SAVE_EVERY: u32 = 300;

/// Older crash events, in milliseconds, do not open an incident.
const RECENT: u64 = 10_000;

/// How long a node may take to return its metrics.
const METRICS_TIMEOUT: Duration = Duration::from_millis(800);

/// How long readers may take to receive the last message.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// When a reader may reconnect after the last message.
const RECONNECT_AFTER: Duration = Duration::from_secs(1);

/// The live state of the cluster.
#[derive(Debug)]
pub struct Live {
    pub ring: Ring,
    /// A permit for each reader of the stream.
    pub readers: Arc<Semaphore>,
    /// A permit for each follower of a log.
    pub followers: Arc<Semaphore>,
    pub supervisor: Supervisor,
    pub incidents: Arc<Incidents>,
    pub alerts: Arc<Alerts>,
    metrics: Mutex<MetricsHistory>,
    operations: Operations,
    memory: Mutex<Memory>,
}

/// The part of the state that depends on its history.
#[derive(Debug, Default)]
struct Memory {
    members: Members,
    health: Option<(Health, u64)>,
    /// Whether there was a quorum at the last update; `None` before there was one.
    had_quorum: Option<bool>,
    /// The resources that each node uses, and the sizes of their directories.
    used: BTreeMap<String, NodeTick>,
    disks: BTreeMap<String, Option<u64>>,
}

impl Live {
    /// Creates the state; [`start`](Self::start) keeps it up to date.
    pub fn new(supervisor: Supervisor, operations: Operations) -> Self {
        let mut saved = Saved::load(&supervisor.data.metrics());
        let metrics = Mutex::new(MetricsHistory::new(&mut saved));
        let ring = Ring::default();
        ring.restore(saved.seconds);
        Self {
            ring,
            incidents: Arc::new(Incidents::open(supervisor.data.incidents())),
            alerts: Arc::new(Alerts::open(supervisor.data.alerts())),
            metrics,
            readers: Arc::new(Semaphore::new(READERS_MAX)),
            followers: Arc::new(Semaphore::new(FOLLOWERS_MAX)),
            supervisor,
            operations,
            memory: Mutex::default(),
        }
    }

    /// Starts the tasks that update the state.
    pub fn start(self: &Arc<Self>) {
        tokio::spawn(Arc::clone(self).follow());
        tokio::spawn(Arc::clone(self).sample());
        tokio::spawn(event_collector::run(self.supervisor.clone()));
        tokio::spawn(Arc::clone(&self.alerts).run());
    }

    /// Returns the cluster and its nodes, in the order of the manifest.
    pub fn state(&self) -> (Cluster, Vec<Node>) {
        self.state_after(&mut self.memory())
    }

    fn state_after(&self, memory: &mut Memory) -> (Cluster, Vec<Node>) {
        let (manifest, views) = (self.supervisor.manifest.get(), self.supervisor.nodes.views());
        if let Some(members) = Members::reported(Reports::of(&views)) {
            memory.members = members;
        }
        let mut cluster = health::cluster(&manifest, &views, &memory.members);
        cluster.since = match memory.health {
            Some((health, since)) if health == cluster.health => since,
            _ => millis(SystemTime::now()),
        };
        memory.health = Some((cluster.health, cluster.since));
        let mut nodes = listing::nodes(&manifest, &views);
        for node in &mut nodes {
            node.disk = memory.disks.get(&node.id).copied().flatten();
            if let Some(used) = memory.used.get(&node.id).filter(|_| node.pid.is_some()) {
                (node.cpu, node.rss) = (used.cpu, used.rss);
            }
        }
        (cluster, nodes)
    }

    /// Updates the state, and sends the changes to the readers.
    pub fn update(&self) {
        // Locked to the end: an older state must not be sent after a newer one.
        let mut memory = self.memory();
        let (cluster, nodes) = self.state_after(&mut memory);
        // While the launcher stops its nodes, a lost quorum is expected.
        if self.supervisor.nodes.check_open().is_ok() {
            self.record_quorum(&mut memory, &cluster);
        }
        let last = self.ring.last_event();
        // At first, only as many as a snapshot has.
        let limit = if last == 0 { EVENTS_MAX } else { usize::MAX };
        let events = self.supervisor.events.latest(last, limit);
        if memory.had_quorum.is_some() && self.supervisor.nodes.check_open().is_ok() {
            let now = millis(SystemTime::now());
            let recent = events.iter().filter(|event| event.t + RECENT > now);
            let limits = self.alerts.settings();
            let changed = self.incidents.observe(now, &cluster, &nodes, recent, &limits);
            for incident in &changed {
                self.alerts.notify(incident);
            }
            if !changed.is_empty() {
                self.incidents.save_in_background();
            }
        }
        let now = tokio::time::Instant::now();
        self.ring.update(now, cluster, nodes);
        self.ring.operations(now, self.operations.list());
        for event in events {
            self.ring.event(event);
        }
        self.ring.incidents(self.incidents.list());
    }

    /// The metrics of the last 24 hours.
    pub fn metrics(&self) -> MutexGuard<'_, MetricsHistory> {
        self.metrics.lock()
    }

    /// Writes the metrics to disk. May block.
    fn save_metrics(&self) {
        let saved = self.metrics().saved(self.ring.ticks());
        if let Err(error) = saved.save(&self.supervisor.data.metrics()) {
            tracing::warn!(%error, "cannot persist the metrics history");
        }
    }

    /// Sends the last message, and waits until the events are on disk.
    pub async fn close(self: &Arc<Self>) {
        self.update();
        self.ring.close("the launcher is stopping", RECONNECT_AFTER);
        let all = u32::try_from(READERS_MAX).expect("a small number");
        // Readers that do not read now are not awaited.
        tokio::time::timeout(CLOSE_TIMEOUT, self.readers.acquire_many(all)).await.ok();
        let live = Arc::clone(self);
        let save = move || {
            live.supervisor.events.flush();
            live.save_metrics();
        };
        tokio::task::spawn_blocking(save).await.ok();
    }

    fn memory(&self) -> MutexGuard<'_, Memory> {
        self.memory.lock()
    }

    /// Records that the quorum is lost or back, unless a node has reported it. A cluster that is starting has not
    /// lost its quorum.
    fn record_quorum(&self, memory: &mut Memory, cluster: &Cluster) {
        let has_quorum = cluster.health != Health::NoQuorum;
        let before = memory.had_quorum;
        memory.had_quorum = before.map(|_| has_quorum).or(has_quorum.then_some(true));
        let (severity, kind) = match before {
            Some(true) if !has_quorum => (Severity::Error, EventKind::QuorumLost),
            Some(false) if has_quorum => (Severity::Info, EventKind::QuorumBack),
            _ => return,
        };
        let event = Event::new(severity, kind.as_str(), &cluster.sentence);
        if !is_recorded(&event, &self.supervisor.events) {
            self.supervisor.events.record(event);
        }
    }

    /// Sends updates until the stream is closed.
    async fn follow(self: Arc<Self>) {
        while !self.ring.is_closed() {
            self.update();
            let is_watched = self.readers.available_permits() < READERS_MAX;
            let pause = if is_watched { UPDATE_EVERY } else { UPDATE_EVERY_UNWATCHED };
            tokio::time::sleep(pause).await;
        }
    }

    /// Samples every node's counters once a second until the stream is closed.
    async fn sample(self: Arc<Self>) {
        let mut clock = tokio::time::interval(SAMPLE_EVERY);
        clock.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut last, mut committed) = (BTreeMap::new(), None);
        for second in 1_u32.. {
            clock.tick().await;
            if self.ring.is_closed() {
                return;
            }
            let nodes = self.supervisor.nodes.all();
            let samples = join_all(nodes.iter().map(|node| self.sample_node(node))).await;
            let samples: BTreeMap<String, Sample> = samples.into_iter().collect();
            if second % MEASURE_EVERY == 1 {
                let measure = move || {
                    let measured =
                        nodes.iter().map(|n| (n.name().to_string(), size(&n.location.replica)));
                    measured.collect::<BTreeMap<_, _>>()
                };
                let disks = tokio::task::spawn_blocking(measure).await.unwrap_or_default();
                self.memory().disks = disks;
            }
            let mut work = work(millis(SystemTime::now()), &last, &samples);
            last = samples;
            let tick = &mut work.tick;
            self.memory().used.clone_from(&tick.nodes);
            let (cluster, nodes) = self.state();
            for node in nodes {
                if let Some(tick) = tick.nodes.get_mut(&node.id) {
                    (tick.lag, tick.disk) = (node.lag, node.disk);
                    (tick.sync_p99_ms, tick.probe_rtt_ms) = (node.sync_p99_ms, node.probe_rtt_ms);
                }
            }
            tick.commits = commit_rate(committed, (tick.t, cluster.committed));
            committed = cluster.committed.map(|index| (tick.t, index));
            self.incidents.count_failures(tick.errors);
            let tick = self.metrics().add(work);
            self.ring.tick(tick);
            if second.is_multiple_of(SAVE_EVERY) {
                let live = Arc::clone(&self);
                tokio::task::spawn_blocking(move || live.save_metrics()).await.ok();
            }
        }
    }

    async fn sample_node(&self, node: &NodeHandle) -> (String, Sample) {
        let (view, port) = (node.view(), node.location.api_port);
        let mut counters = None;
        if view.status().is_some() {
            let client = &self.supervisor.client;
            let sent =
                client.send(Method::GET, port, "/v1/counters", Bytes::new(), METRICS_TIMEOUT);
            let response = sent.await.ok().filter(|response| response.status.is_success());
            counters = response.and_then(|response| serde_json::from_slice(&response.body).ok());
        }
        let used = view.pid.and_then(resources::usage);
        (node.name().to_string(), Sample { at: Instant::now(), pid: view.pid, counters, used })
    }
}
