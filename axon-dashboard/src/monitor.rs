//! The monitor: polls the members, and keeps the state that the dashboard shows.
//!
//! [`Monitor::run`] has three loops. One polls the members, one refreshes the stream between polls
//! while it has subscribers, and one sends the alerts that the other two find due.
//!
//! * The cost does not depend on the number of subscribers, except that the monitor polls more
//!   often while there are any.
//! * On a standby without subscribers, the monitor polls only its own node, and records no metrics.
//!   Otherwise the work of each standby would grow with the cluster.
//! * Nothing waits for the disk. Without a directory, or while it cannot be written, the history is
//!   in memory only.
//!
//! Changes are streamed to the open pages through a [`Ring`]. Monitors merge their incidents and
//! alert settings with each other.

mod alerts;

pub use alerts::Delivery;

use crate::events::EventLog;
use crate::events::reported::{MemberEvents, collect, is_recorded};
use crate::health::{Assessment, Reports, fractional_millis};
use crate::history::{HistoryFiles, SavedHistory};
use crate::incidents::{Incidents, conditions};
use crate::metrics::history::MetricsHistory;
use crate::metrics::work::{MetricsSample, Samples, work};
use crate::plan::{ClusterPhase, ClusterState};
use crate::report::{self, ReplicaReport, Report, ReportQuery};
use crate::ring::{EVENTS_MAX, Ring};
use crate::subscribers::{SubscriberPermit, Subscribers};
use crate::wire::{
    Cluster, Event, Incident, MetricsPage, Node, NodeTick, Operation, Severity, Snapshot, State,
    millis,
};
use axon_core::status::{EventKind, HealthState, Membership};
use axon_core::wire::counters::Counters;
use futures_util::future::{BoxFuture, join, join_all, join4};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

/// Milliseconds between polls while the stream has subscribers, and while it has none.
const POLL_EVERY: u64 = 250;
const POLL_EVERY_UNWATCHED: u64 = 1_000;

/// The time between updates of the stream while it has subscribers.
const UPDATE_EVERY: Duration = Duration::from_millis(100);

/// How long a cluster may take to elect its first leader. Until then, nothing is an incident.
const START_TIME: Duration = Duration::from_secs(30);

/// How long the subscribers may take to receive the last message, and the files to be written.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long subscribers are told to wait before they reconnect, once the stream has ended.
const RECONNECT_AFTER: Duration = Duration::from_secs(1);

/// How far the ticks in a snapshot reach back, in milliseconds.
const SNAPSHOT_TICKS: u64 = 15 * 60_000;

/// The cluster and its nodes, as a [`Monitor`] sees them at one time.
#[derive(Debug)]
pub struct Overview {
    /// The cluster as a whole.
    pub cluster: Cluster,
    /// Its nodes.
    pub nodes: Vec<Node>,
}

/// How a [`Monitor`] reaches the cluster.
pub trait ReportSource: Send + Sync {
    /// Returns the name of the member that the monitor runs on; `None` in the launcher.
    fn name(&self) -> Option<&str>;

    /// Requests the report of the member `name`, which [`Monitor::report`] returns there.
    ///
    /// Returns `None` if no report arrives within about a second.
    fn ask<'a>(&'a self, name: &'a str, query: ReportQuery) -> BoxFuture<'a, Option<Report>>;

    /// Adds an event to the list of the member that the monitor runs on, which all monitors read.
    /// Returns false if there is no such member.
    fn report_event(&self, _kind: EventKind, _text: &str) -> bool {
        false
    }

    /// Returns the id of the cluster, if that is known without a report.
    fn cluster_id(&self) -> Option<String> {
        None
    }

    /// Returns why the member that the monitor runs on is not ready, if it is not.
    fn unready_reason(&self) -> Option<String> {
        None
    }

    /// Returns the nodes that the launcher runs, with what it knows of their processes.
    fn processes(&self) -> Vec<Node> {
        Vec::new()
    }

    /// Returns the launcher's operations, newest first.
    fn operations(&self) -> Vec<Operation> {
        Vec::new()
    }

    /// Returns whether the launcher is stopping all nodes, so that a lost quorum is expected.
    fn is_stopping(&self) -> bool {
        false
    }
}

/// Observes a cluster, and keeps its health, metrics, events and incidents.
pub struct Monitor {
    /// The stream.
    pub ring: Ring,
    /// The event log.
    pub events: Arc<EventLog>,
    source: Box<dyn ReportSource>,
    started: Instant,
    subscribers: Subscribers,
    /// Signals a new subscriber.
    watched: Notify,
    memory: Mutex<LastKnown>,
    incidents: Mutex<Incidents>,
    metrics: Mutex<MetricsHistory>,
    /// The incidents whose alerts are due.
    due_alerts: Mutex<Vec<Incident>>,
    /// Signals that `due_alerts` is not empty.
    alerts_ready: Notify,
    /// Locked while its files are written.
    history: Arc<tokio::sync::Mutex<HistoryFiles>>,
}

/// What was last learned about the cluster.
#[derive(Default)]
struct LastKnown {
    samples: Samples,
    /// The report of the most up-to-date member. It is kept while no member responds.
    most_recent: ReplicaReport,
    /// The last exchange with each member, by its name.
    exchanged: BTreeMap<String, Exchanged>,
    health: Option<StableValue<HealthState>>,
    /// The state of each node, by its name.
    states: BTreeMap<String, StableValue<State>>,
    /// Whether there was a quorum at the last update; `None` before there was a leader.
    had_quorum: Option<bool>,
    /// The metrics of the nodes in the last tick.
    last_ticks: Vec<NodeTick>,
}

/// The revisions of the shared state at an exchange. Neither side sends that state again until its
/// revision changes.
#[derive(Clone, Copy)]
struct Exchanged {
    ours: u64,
    theirs: u64,
}

/// A value, and the time since which it has not changed.
#[derive(Clone, Copy)]
struct StableValue<T> {
    value: T,
    since: u64,
}

impl<T: PartialEq + Copy> StableValue<T> {
    /// Returns `before` if it has the same `value`, and otherwise a value that begins now.
    fn after(before: Option<Self>, value: T) -> Self {
        match before {
            Some(before) if before.value == value => before,
            _ => Self { value, since: now() },
        }
    }
}

impl LastKnown {
    /// Sets the `since` fields, by comparing `assessment` with the previous one.
    fn track_changes(&mut self, Assessment { cluster, nodes, .. }: &mut Assessment) {
        let health = StableValue::after(self.health, cluster.health);
        cluster.since = health.since;
        self.health = Some(health);

        // For its own nodes, the launcher has already set the time.
        let mut states = BTreeMap::new();
        for node in nodes {
            if !node.managed {
                node.since =
                    StableValue::after(self.states.get(&node.id).copied(), node.state).since;
            }
            states.insert(node.id.clone(), StableValue { value: node.state, since: node.since });
        }
        self.states = states;
    }

    /// Adds the round trip and the CPU usage to the nodes that respond.
    fn add_measurements(&self, nodes: &mut [Node]) {
        for node in nodes {
            let Some(sample) = self.samples.get(&node.id) else { continue };
            let tick = self.last_ticks.iter().find(|tick| tick.id == node.id);

            node.probe_rtt_ms = Some(fractional_millis(sample.round_trip));
            node.cpu = tick.and_then(|tick| tick.cpu);
        }
    }
}

impl fmt::Debug for Monitor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Monitor").finish_non_exhaustive()
    }
}

fn now() -> u64 {
    millis(SystemTime::now())
}

impl Monitor {
    /// Opens the event log in `directory`, which is created if needed. May block.
    ///
    /// If that fails, the log is in memory only.
    pub fn open_events(directory: Option<&Path>) -> Arc<EventLog> {
        let Some(directory) = directory else { return Arc::default() };
        Arc::new(EventLog::open(directory).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot open the dashboard's events in {}", directory.display());
            EventLog::default()
        }))
    }

    /// Creates a monitor that continues the history in `directory`. May block.
    ///
    /// [`run`](Self::run) keeps the monitor up to date.
    pub fn new(
        source: impl ReportSource + 'static,
        events: Arc<EventLog>,
        directory: Option<PathBuf>,
    ) -> Self {
        let SavedHistory { history, incidents, metrics } = HistoryFiles::load(directory, now());
        Self {
            ring: Ring::default(),
            events,
            source: Box::new(source),
            started: Instant::now(),
            subscribers: Subscribers::default(),
            watched: Notify::new(),
            memory: Mutex::default(),
            history: Arc::new(history.into()),
            incidents: Mutex::new(incidents),
            metrics: Mutex::new(metrics),
            due_alerts: Mutex::default(),
            alerts_ready: Notify::new(),
        }
    }

    /// Polls the members and sends alerts. Cancel safe.
    pub async fn run(&self) -> Infallible {
        // None of the loops ends, so `.0` only selects the type.
        join4(self.poll(), self.publish(), self.send_alerts(), self.repeat_alerts()).await.0
    }

    fn is_watched(&self) -> bool {
        !self.subscribers.is_empty()
    }

    /// Reports whether this monitor runs on a standby, and has no subscribers.
    fn is_resting(&self, memory: &LastKnown) -> bool {
        let own = self.source.name().and_then(|name| memory.samples.get(name));
        let is_standby =
            own.is_some_and(|own| own.replica.status.membership == Membership::Standby);
        is_standby && !self.is_watched()
    }

    /// Updates the stream while it has subscribers. The launcher's processes and operations also
    /// change between polls, and while a poll waits for a member.
    async fn publish(&self) -> Infallible {
        loop {
            self.watched.notified().await;
            while self.is_watched() {
                self.update();
                sleep(UPDATE_EVERY).await;
            }
        }
    }

    /// Polls the members, and adds a tick to the metrics once a second.
    async fn poll(&self) -> Infallible {
        let mut ticked_samples = Samples::new();
        let mut ticked_second = 0;

        loop {
            let second = now() / 1_000;
            let mut names = self.names_to_poll();
            let is_resting = self.is_resting(&self.memory.lock());
            if is_resting {
                names.retain(|name| Some(name.as_str()) == self.source.name());
                ticked_samples.clear();
            }

            self.refresh_nodes(names).await;
            if second != ticked_second && !is_resting {
                ticked_second = second;
                ticked_samples = self.add_tick(&ticked_samples);
            }
            self.update();

            // Wake up just after a multiple of the interval, so that each second has a tick.
            let interval = if self.is_watched() { POLL_EVERY } else { POLL_EVERY_UNWATCHED };
            sleep(Duration::from_millis(interval + 1 - now() % interval)).await;
        }
    }

    /// Asks all members for their reports, concurrently. Cancel safe.
    pub async fn refresh(&self) {
        self.refresh_nodes(self.names_to_poll()).await;
    }

    /// Asks the nodes `names` for their reports, and forgets the reports of all others.
    async fn refresh_nodes(&self, names: BTreeSet<String>) {
        self.memory.lock().samples.retain(|name, _| names.contains(name));
        let lists = join_all(names.into_iter().map(|name| self.exchange(name))).await;

        // The lock ensures that concurrent refreshes record an event only once.
        let _memory = self.memory.lock();
        collect(&self.events, lists.into_iter().flatten().collect());
    }

    /// Returns the names of the launcher's nodes, this node and all members. Forgets the exchanges
    /// with any other node.
    fn names_to_poll(&self) -> BTreeSet<String> {
        let processes = self.source.processes();
        let mut names: BTreeSet<String> = processes.into_iter().map(|node| node.id).collect();
        names.extend(self.source.name().map(str::to_owned));

        let mut memory = self.memory.lock();
        names.extend(memory.most_recent.members.iter().map(|(_, member)| member.name.clone()));

        memory.exchanged.retain(|name, _| names.contains(name));
        names
    }

    /// Asks the member `name` for its report, and stores it. Returns the member's new events, or
    /// `None` if it does not respond.
    async fn exchange(&self, name: String) -> Option<MemberEvents> {
        let (query, our_revision) = self.query_for(&name);
        let asked = Instant::now();
        let report = self.source.ask(&name, query).await;

        let mut memory = self.memory.lock();
        let Some(report) = report else {
            memory.samples.remove(&name);
            return None;
        };

        let mut incidents = self.incidents.lock();
        if let Some(shared) = report.shared {
            incidents.merge(shared);
        }
        incidents.availability.merge(report.availability);
        drop(incidents);

        let exchanged = Exchanged { ours: our_revision, theirs: report.revision };
        memory.exchanged.insert(name.clone(), exchanged);

        let boot = report.replica.boot;
        let replica = Arc::new(report.replica);
        let sample = MetricsSample { at: Instant::now(), round_trip: asked.elapsed(), replica };
        memory.samples.insert(name.clone(), sample);

        Some(MemberEvents { name, boot, events: report.events })
    }

    /// Returns the next query for the member `name`, and the revision of this monitor's incidents
    /// and alert settings. The query contains those only if the member lacks that revision.
    fn query_for(&self, name: &str) -> (ReportQuery, u64) {
        let previous = self.memory.lock().exchanged.get(name).copied();

        let incidents = self.incidents.lock();
        let our_revision = incidents.revision();
        let is_sent = previous.is_some_and(|previous| previous.ours == our_revision);
        let shared = if is_sent { None } else { Some(incidents.for_others()) };
        drop(incidents);

        let query = ReportQuery {
            position: self.events.position(name),
            revision: previous.map(|previous| previous.theirs),
            shared,
        };
        (query, our_revision)
    }

    /// Responds to the `query` of a monitor with the report of the replica `cluster`. `counters`
    /// are the request counters of its server.
    ///
    /// # Errors
    /// If the replica is joining, or has stopped.
    pub fn report(
        &self,
        cluster: &axon_core::Cluster,
        counters: Counters,
        query: ReportQuery,
    ) -> Result<Report, axon_core::Error> {
        let (replica, events) = report::read(cluster, counters, query.position)?;
        let mut incidents = self.incidents.lock();

        // A sender whose state has changed gets ours again, even if it has this revision. It may
        // have just opened an incident that was ongoing here before. It ignored our record of that
        // then, and would not learn that the alert was already sent.
        let is_known = query.shared.is_none() && query.revision == Some(incidents.revision());
        if let Some(shared) = query.shared {
            incidents.merge(shared);
        }
        let shared = if is_known { None } else { Some(incidents.for_others()) };

        let availability = incidents.availability.clone();
        Ok(Report { replica, events, revision: incidents.revision(), shared, availability })
    }

    /// Returns the cluster and its nodes.
    pub fn state(&self) -> Overview {
        let Assessment { cluster, nodes, .. } = self.assess(&mut self.memory.lock());
        Overview { cluster, nodes }
    }

    /// Returns the state on which actions are decided.
    ///
    /// `has_no_data` returns whether the launcher has no data of the node with a given name.
    pub fn cluster_state(
        &self,
        phase: ClusterPhase,
        has_no_data: impl Fn(&str) -> bool,
    ) -> ClusterState {
        let Assessment { nodes, view, .. } = self.assess(&mut self.memory.lock());
        ClusterState::of(&nodes, view, phase, has_no_data)
    }

    /// Returns the cluster and its nodes by the latest samples, and notes in `memory` what changed.
    fn assess(&self, memory: &mut LastKnown) -> Assessment {
        // The launcher knows at once when a process ends, so its last sample no longer counts.
        let processes = self.source.processes();
        for node in &processes {
            if !matches!(node.state, State::Running | State::Decommissioning) {
                memory.samples.remove(&node.id);
            }
        }

        let samples = memory.samples.iter();
        let reports = Reports(samples.map(|(name, sample)| (&**name, &*sample.replica)).collect());
        if let Some(report) = reports.most_recent() {
            memory.most_recent.clone_from(report);
        }

        let mut assessment = reports.assess(&memory.most_recent, processes);
        assessment.cluster.id = self.cluster_id(&memory.most_recent);
        assessment.cluster.name.clone_from(&memory.most_recent.status.cluster_name);

        // A node without a cluster makes no report, but knows what it is waiting for.
        let mut findings = assessment.cluster.findings.iter_mut();
        if let Some(not_joined) = findings.find(|finding| finding.kind == "not_joined")
            && let Some(reason) = self.source.unready_reason()
        {
            not_joined.remedy = reason;
        }

        memory.track_changes(&mut assessment);
        memory.add_measurements(&mut assessment.nodes);
        assessment
    }

    /// Returns the id of the cluster, which is empty while it is unknown.
    fn cluster_id(&self, most_recent: &ReplicaReport) -> String {
        match self.source.cluster_id() {
            Some(id) => id,
            None if most_recent.members.is_empty() => String::new(),
            None => most_recent.status.cluster_id.to_string(),
        }
    }

    /// Adds the work since the `last` samples to the metrics, and returns the current ones.
    fn add_tick(&self, last: &Samples) -> Samples {
        let mut memory = self.memory.lock();
        let nodes = self.assess(&mut memory).nodes;

        let mut work = work(now(), last, &memory.samples);
        for tick in &mut work.tick.nodes {
            let Some(node) = nodes.iter().find(|node| node.id == tick.id) else { continue };
            tick.lag = node.lag;
            tick.disk = node.disk;
            tick.rss = node.rss;
            tick.sync_p99_ms = node.sync_p99_ms;
            tick.probe_rtt_ms = node.probe_rtt_ms;
        }
        memory.last_ticks.clone_from(&work.tick.nodes);

        // A tick covers a second, so the rate of errors is also their number.
        let failed_requests = work.tick.errors.unwrap_or_default().round() as u64;
        self.incidents.lock().count_failures(failed_requests);

        let tick = self.metrics.lock().add(work);
        self.ring.send_tick(&tick);
        memory.samples.clone()
    }

    /// Updates the state, and sends the changes to the subscribers.
    pub fn update(&self) {
        // The lock is held to the end: an older state must not be sent after a newer one.
        let mut memory = self.memory.lock();
        let Assessment { cluster, nodes, .. } = self.assess(&mut memory);
        let mut incidents = self.incidents.lock();

        // Nothing is an incident while the cluster is starting, or is being stopped on purpose.
        if !self.source.is_stopping() {
            self.record_quorum(&mut memory, &cluster);
            let has_had_leader = memory.had_quorum.is_some();
            let has_started = has_had_leader || self.started.elapsed() > START_TIME;
            if has_started && !cluster.voters.is_empty() {
                incidents.observe(now(), &conditions(self.source.name(), &cluster));
            }
        }

        let due = incidents.due_alerts(now(), self.alert_rank(&memory));
        if !due.is_empty() {
            self.alerts_ready.notify_one();
        }
        *self.due_alerts.lock() = due;

        self.send_changes(cluster, nodes, &incidents);
        self.save_history(&incidents);
    }

    /// Returns how many monitors may send an alert before this one: those on the
    /// responding nodes with a lower id. The launcher comes last.
    fn alert_rank(&self, memory: &LastKnown) -> usize {
        let samples = &memory.samples;
        let node_id = |sample: &MetricsSample| sample.replica.status.node_id.0;
        let own_sample = self.source.name().and_then(|name| samples.get(name));
        let own_id = own_sample.map_or(u64::MAX, node_id);

        if self.is_resting(memory) {
            let view = &memory.most_recent.view;
            let ids = view.members.iter().map(|member| member.id);
            return ids.filter(|id| id.0 < own_id && view.is_online(*id)).count();
        }
        samples.values().filter(|sample| node_id(sample) < own_id).count()
    }

    /// Passes the current state to the ring, which sends what has changed.
    fn send_changes(&self, cluster: Cluster, nodes: Vec<Node>, incidents: &Incidents) {
        let last_event = self.ring.last_event();
        self.ring.update(Instant::now(), cluster, nodes);
        self.ring.send_operations(Instant::now(), self.source.operations());

        // Of the events of earlier runs, only as many are sent as a snapshot has.
        let limit = if last_event == 0 { EVENTS_MAX } else { usize::MAX };
        for event in self.events.latest(last_event, limit) {
            self.ring.send_event(event);
        }

        self.ring.send_incidents(&incidents.shared().incidents);
    }

    /// Writes the files that are out of date in the background, unless a write is in progress.
    fn save_history(&self, incidents: &Incidents) {
        if let Ok(mut history) = self.history.clone().try_lock_owned()
            && let Some(due) = history.take_due(incidents, &self.metrics)
        {
            tokio::task::spawn_blocking(move || history.write(&due));
        }
    }

    /// Tracks whether there is a quorum. In the launcher, also records an event when the quorum is
    /// lost or back, because no node reports that if all of them are down.
    fn record_quorum(&self, memory: &mut LastKnown, cluster: &Cluster) {
        // A cluster that has not had a leader yet is starting, and has not lost its quorum.
        let before = memory.had_quorum;
        let has_quorum = cluster.health != HealthState::NoQuorum;
        if before.is_some() || cluster.leader.is_some() {
            memory.had_quorum = Some(has_quorum);
        }

        let is_launcher = self.source.name().is_none();
        if !is_launcher {
            return;
        }

        let (severity, kind) = match before {
            Some(true) if !has_quorum => (Severity::Error, EventKind::QuorumLost),
            Some(false) if has_quorum => (Severity::Info, EventKind::QuorumBack),
            _ => return,
        };
        let event = Event::new(severity, kind.as_str(), &cluster.sentence);
        if !is_recorded(&event, &self.events) {
            self.events.record(event);
        }
    }

    /// Returns the incidents, newest first.
    pub fn incidents(&self) -> Vec<Incident> {
        self.incidents.lock().shared().incidents.iter().rev().cloned().collect()
    }

    /// Returns the metrics between two times, in intervals as short as they are stored.
    pub fn metrics(&self, since: u64, until: u64) -> MetricsPage {
        self.metrics.lock().page(now(), since, until)
    }

    /// Admits a subscriber of the stream, until the permit is dropped; `None` if `user` has too
    /// many.
    pub fn admit_subscriber(&self, user: String) -> Option<SubscriberPermit> {
        let permit = self.subscribers.admit(user)?;
        self.watched.notify_one();
        Some(permit)
    }

    /// Returns the first message of a stream; `None` before the first update.
    pub fn snapshot(&self) -> Option<Snapshot> {
        let snapshot = self.ring.snapshot()?;
        let ticks = self.metrics(snapshot.now.saturating_sub(SNAPSHOT_TICKS), u64::MAX).ticks;
        Some(Snapshot { ticks, served_by: self.source.name().map(str::to_owned), ..snapshot })
    }

    /// Sends the last message of the stream, and writes the history to disk.
    ///
    /// Returns within a second. Cancel safe.
    pub async fn close(&self) {
        self.update();
        self.ring.close("the server is stopping", RECONNECT_AFTER);

        // A subscriber returns its permit when its stream ends.
        let subscribers_gone = self.subscribers.until_empty();
        timeout(CLOSE_TIMEOUT, join(subscribers_gone, self.save_final_history())).await.ok();
    }

    /// Waits for a write that is in progress, and then writes all files for the last time.
    async fn save_final_history(&self) {
        let mut history = self.history.clone().lock_owned().await;
        let due = history.close(&self.incidents.lock(), &self.metrics);

        let events = self.events.clone();
        let writing = tokio::task::spawn_blocking(move || {
            history.write(&due);
            events.flush();
        });
        writing.await.ok();
    }
}
