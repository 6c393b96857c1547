//! The monitor: polls the members, and keeps the state that the dashboard shows.
//!
//! * The cost does not depend on the number of readers, except that it polls more often while there are any.
//! * Nothing waits for the disk. Without a directory, or while it cannot be written, the history is in memory only.

use crate::events::EventLog;
use crate::events::reported::{collect, is_recorded};
use crate::health::{Assessment, Reports, fractional_millis};
use crate::history::History;
use crate::incidents::{Incidents, conditions};
use crate::metrics::history::MetricsHistory;
use crate::metrics::work::{Sample, Samples, work};
use crate::plan::ClusterState;
use crate::report::{self, Query, Replica, ReplicaEvent, Report};
use crate::ring::{EVENTS_MAX, Ring};
use crate::wire::{
    AlertSettings, Cluster, Event, Incident, MetricsPage, Node, NodeTick, Operation, Severity,
    Snapshot, State, millis,
};
use axon_core::status::{EventKind, HealthState};
use axon_core::wire::counters::Counters;
use futures_util::future::{BoxFuture, join, join_all, join3};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, timeout};

/// Readers of the stream.
const READERS_MAX: u32 = 64;

/// Milliseconds between polls while the stream has readers, and while it has none.
const POLL_EVERY: u64 = 250;
const POLL_EVERY_UNWATCHED: u64 = 1_000;

/// The time between updates of the stream while it has readers.
const UPDATE_EVERY: Duration = Duration::from_millis(100);

/// How long a cluster may take to start. Until it has had a leader, or this is over, nothing is an incident.
const START_TIME: Duration = Duration::from_secs(30);

/// The pause before alerts that have failed are sent again.
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// How long the readers may take to receive the last message, and the files to be written.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The ticks in a snapshot, in milliseconds.
const SNAPSHOT_TICKS: u64 = 15 * 60_000;

/// How a [`Monitor`] reaches the cluster.
pub trait Source: Send + Sync {
    /// Returns the name of the member that the monitor runs on; `None` in the launcher.
    fn name(&self) -> Option<&str>;

    /// Requests the report of the member `name`, which [`Monitor::report`] returns there. `None` if there is none within
    /// about a second.
    fn ask<'a>(&'a self, name: &'a str, query: Query) -> BoxFuture<'a, Option<Report>>;

    /// Returns the id of the cluster, if that is known without a report.
    fn cluster_id(&self) -> Option<String> {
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
    source: Box<dyn Source>,
    started: Instant,
    readers: Arc<Semaphore>,
    /// Signals a new reader.
    watched: Notify,
    memory: Mutex<Memory>,
    incidents: Mutex<Incidents>,
    metrics: Mutex<MetricsHistory>,
    /// The incidents whose alerts are due, and a signal that there are some.
    alerts: (Mutex<Vec<Incident>>, Notify),
    /// Locked while its files are written.
    history: Arc<tokio::sync::Mutex<History>>,
}

/// What was last learned about the cluster.
#[derive(Default)]
struct Memory {
    samples: Samples,
    /// The last report that was the most recent one.
    last: Replica,
    /// The revisions of the incidents that were last exchanged with each member: this monitor's, and the member's.
    exchanged: BTreeMap<String, (u64, u64)>,
    /// The health, and the state of each node, with when they began.
    health: Option<(HealthState, u64)>,
    states: BTreeMap<String, (State, u64)>,
    /// Whether there was a quorum at the last update; `None` before there was a leader.
    had_quorum: Option<bool>,
    /// The nodes in the last tick.
    ticked: Vec<NodeTick>,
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
    /// Opens the event log in `directory`, which is created. If that fails, the log is in memory only. May block.
    pub fn open_events(directory: Option<&Path>) -> Arc<EventLog> {
        let Some(directory) = directory else { return Arc::default() };
        Arc::new(EventLog::open(directory).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot open the dashboard's events in {}", directory.display());
            EventLog::default()
        }))
    }

    /// Creates a monitor that continues the history in `directory`; [`run`](Self::run) keeps it up to date. May block.
    pub fn new(
        source: impl Source + 'static,
        events: Arc<EventLog>,
        directory: Option<PathBuf>,
    ) -> Self {
        let (history, incidents, metrics) = History::load(directory, now());
        Self {
            ring: Ring::default(),
            events,
            source: Box::new(source),
            started: Instant::now(),
            readers: Arc::new(Semaphore::new(READERS_MAX as usize)),
            watched: Notify::new(),
            memory: Mutex::default(),
            history: Arc::new(history.into()),
            incidents: Mutex::new(incidents),
            metrics: Mutex::new(metrics),
            alerts: Default::default(),
        }
    }

    /// Polls the members and sends alerts. Cancel safe.
    pub async fn run(&self) -> Infallible {
        join3(self.poll(), self.publish(), self.send_alerts()).await.0
    }

    fn is_watched(&self) -> bool {
        self.readers.available_permits() < READERS_MAX as usize
    }

    /// Shows readers what is known between polls, and while one waits for a member: the launcher's processes and operations.
    async fn publish(&self) -> Infallible {
        loop {
            self.watched.notified().await;
            while self.is_watched() {
                self.update();
                sleep(UPDATE_EVERY).await;
            }
        }
    }

    async fn poll(&self) -> Infallible {
        let (mut last, mut ticked) = (Samples::new(), 0);
        loop {
            let second = now() / 1_000;
            self.refresh().await;
            if std::mem::replace(&mut ticked, second) != second {
                last = self.tick(&last);
            }
            self.update();
            let every = if self.is_watched() { POLL_EVERY } else { POLL_EVERY_UNWATCHED };
            // At multiples of the interval, so that each second has a tick.
            sleep(Duration::from_millis(every + 1 - now() % every)).await;
        }
    }

    /// Asks all members for their reports, concurrently. Cancel safe.
    pub async fn refresh(&self) {
        let mut names: BTreeSet<String> =
            self.source.processes().into_iter().map(|it| it.id).collect();
        names.extend(self.source.name().map(str::to_owned));
        {
            let mut memory = self.memory.lock();
            names.extend(memory.last.members.iter().map(|(_, member)| member.name.clone()));
            memory.samples.retain(|name, _| names.contains(name));
            memory.exchanged.retain(|name, _| names.contains(name));
        }
        let lists = join_all(names.into_iter().map(|name| self.exchange(name))).await;
        // Under the lock, so that concurrent refreshes record an event once.
        let _memory = self.memory.lock();
        collect(&self.events, lists.into_iter().flatten().collect());
    }

    /// Exchanges with the member `name`, and returns its name, its boot and its new events.
    async fn exchange(&self, name: String) -> Option<(String, u64, Vec<ReplicaEvent>)> {
        let (ours, theirs) = self.memory.lock().exchanged.get(&name).copied().unzip();
        let (revision, shared) = {
            let incidents = self.incidents.lock();
            let revision = incidents.revision();
            (revision, (ours != Some(revision)).then(|| incidents.shared().clone()))
        };
        let (position, begun) = (self.events.position(&name), Instant::now());
        let report = self.source.ask(&name, Query { position, revision: theirs, shared }).await;
        let mut memory = self.memory.lock();
        let Some(report) = report else {
            memory.samples.remove(&name);
            return None;
        };
        {
            let mut incidents = self.incidents.lock();
            report.shared.into_iter().for_each(|shared| incidents.merge(shared));
            incidents.availability.merge(report.availability);
        }
        memory.exchanged.insert(name.clone(), (revision, report.revision));
        let boot = report.replica.boot;
        let (at, round_trip, replica) = (Instant::now(), begun.elapsed(), report.replica.into());
        memory.samples.insert(name.clone(), Sample { at, round_trip, replica });
        Some((name, boot, report.events))
    }

    /// Responds to the `query` of a monitor with the report of `cluster`, whose server has counted `counters`.
    ///
    /// # Errors
    /// If the replica is joining, or has stopped.
    pub fn report(
        &self,
        cluster: &axon_core::Cluster,
        counters: Counters,
        query: Query,
    ) -> Result<Report, axon_core::Error> {
        let (replica, events) = report::read(cluster, counters, query.position)?;
        let mut incidents = self.incidents.lock();
        // A monitor whose incidents have changed may have opened one that this one knows more about.
        let is_known = query.shared.is_none() && query.revision == Some(incidents.revision());
        query.shared.into_iter().for_each(|shared| incidents.merge(shared));
        let shared = (!is_known).then(|| incidents.shared().clone());

        let availability = incidents.availability.clone();
        Ok(Report { replica, events, revision: incidents.revision(), shared, availability })
    }

    /// Returns the cluster and its nodes.
    pub fn state(&self) -> (Cluster, Vec<Node>) {
        let Assessment { cluster, nodes, .. } = self.assess(&mut self.memory.lock());
        (cluster, nodes)
    }

    /// Returns what decides on actions. See [`ClusterState::of`] for the arguments.
    pub fn cluster_state(&self, formed: bool, blank: impl Fn(&str) -> bool) -> ClusterState {
        let Assessment { nodes, view, .. } = self.assess(&mut self.memory.lock());
        ClusterState::of(&nodes, view, formed, blank)
    }

    fn assess(&self, memory: &mut Memory) -> Assessment {
        // The launcher knows at once when a process ends.
        let processes = self.source.processes();
        for node in &processes {
            if !matches!(node.state, State::Running | State::Decommissioning) {
                memory.samples.remove(&node.id);
            }
        }

        let samples = memory.samples.iter();
        let reports = Reports(samples.map(|(name, sample)| (&**name, &*sample.replica)).collect());
        if let Some(recent) = reports.most_recent() {
            memory.last.clone_from(recent);
        }
        let Assessment { mut cluster, mut nodes, view } = reports.assess(&memory.last, processes);

        let reported_id = || {
            let is_known = !memory.last.members.is_empty();
            is_known.then(|| memory.last.status.cluster_id.to_string())
        };
        cluster.id = self.source.cluster_id().or_else(reported_id).unwrap_or_default();
        cluster.since = since(memory.health, cluster.health);
        memory.health = Some((cluster.health, cluster.since));

        for node in &mut nodes {
            if !node.managed {
                node.since = since(memory.states.get(&node.id).copied(), node.state);
            }
            let Some(sample) = memory.samples.get(&node.id) else { continue };
            node.probe_rtt_ms = Some(fractional_millis(sample.round_trip));
            node.cpu =
                memory.ticked.iter().find(|tick| tick.id == node.id).and_then(|tick| tick.cpu);
        }
        memory.states =
            nodes.iter().map(|node| (node.id.clone(), (node.state, node.since))).collect();
        Assessment { cluster, nodes, view }
    }

    /// Adds the work since the `last` samples to the metrics, and returns the current ones.
    fn tick(&self, last: &Samples) -> Samples {
        let mut memory = self.memory.lock();
        let nodes = self.assess(&mut memory).nodes;
        let mut work = work(now(), last, &memory.samples);
        for tick in &mut work.tick.nodes {
            let Some(node) = nodes.iter().find(|node| node.id == tick.id) else { continue };
            (tick.lag, tick.disk, tick.rss) = (node.lag, node.disk, node.rss);
            (tick.sync_p99_ms, tick.probe_rtt_ms) = (node.sync_p99_ms, node.probe_rtt_ms);
        }
        memory.ticked.clone_from(&work.tick.nodes);
        self.incidents.lock().count_failures(work.tick.errors.unwrap_or_default().round() as u64);
        let tick = self.metrics.lock().add(work);
        self.ring.tick(&tick);
        memory.samples.clone()
    }

    /// Updates the state, and sends the changes to the readers.
    pub fn update(&self) {
        // Locked to the end: an older state must not be sent after a newer one.
        let mut memory = self.memory.lock();
        let Assessment { cluster, nodes, .. } = self.assess(&mut memory);
        let mut incidents = self.incidents.lock();
        if !self.source.is_stopping() {
            self.record_quorum(&mut memory, &cluster);
            let has_started = memory.had_quorum.is_some() || self.started.elapsed() > START_TIME;
            if has_started && !cluster.voters.is_empty() {
                incidents.observe(now(), &conditions(self.source.name(), &cluster));
            }
        }

        let id = |sample: &Sample| sample.replica.status.node_id.0;
        let own = self.source.name().and_then(|name| memory.samples.get(name)).map_or(u64::MAX, id);
        let rank = memory.samples.values().filter(|sample| id(sample) < own).count();
        let due = incidents.due_alerts(now(), rank);
        if !due.is_empty() {
            self.alerts.1.notify_one();
        }
        *self.alerts.0.lock() = due;

        let last = self.ring.last_event();
        self.ring.update(Instant::now(), cluster, nodes);
        self.ring.operations(Instant::now(), self.source.operations());
        // At first, only as many as a snapshot has.
        for event in self.events.latest(last, if last == 0 { EVENTS_MAX } else { usize::MAX }) {
            self.ring.event(event);
        }
        self.ring.incidents(&incidents.shared().incidents);

        if let Ok(mut history) = self.history.clone().try_lock_owned()
            && let Some(due) = history.due(&incidents, &self.metrics)
        {
            tokio::task::spawn_blocking(move || history.write(&due));
        }
    }

    /// Records that the quorum is lost or back, which no node reports if all are down. A cluster that is starting has not
    /// lost its quorum.
    fn record_quorum(&self, memory: &mut Memory, cluster: &Cluster) {
        let (has_quorum, before) = (cluster.health != HealthState::NoQuorum, memory.had_quorum);
        memory.had_quorum = (before.is_some() || cluster.leader.is_some()).then_some(has_quorum);
        let (severity, kind) = match before.filter(|_| self.source.name().is_none()) {
            Some(true) if !has_quorum => (Severity::Error, EventKind::QuorumLost),
            Some(false) if has_quorum => (Severity::Info, EventKind::QuorumBack),
            _ => return,
        };
        let event = Event::new(severity, kind.as_str(), &cluster.sentence);
        if !is_recorded(&event, &self.events) {
            self.events.record(event);
        }
    }

    async fn send_alerts(&self) -> Infallible {
        let mut was_failing = false;
        loop {
            self.alerts.1.notified().await;
            let (due, mut has_failed) = (std::mem::take(&mut *self.alerts.0.lock()), false);
            for incident in due {
                if self.send(&incident).await == Some(false) {
                    let text = "the webhook did not accept an alert; retrying";
                    tracing::warn!(incident = incident.id, "{text}");
                    if !std::mem::replace(&mut was_failing, true) {
                        self.events.record(Event::new(Severity::Error, "incident", text));
                    }
                    has_failed = true;
                } else {
                    self.incidents.lock().mark_alerted(&incident);
                    was_failing = false;
                }
            }
            if has_failed {
                sleep(RETRY_AFTER).await;
            }
            // What was found due meanwhile may have been sent.
            self.alerts.0.lock().clear();
        }
    }

    /// Returns whether the webhook has accepted the alert about `incident`; `None` if there is no webhook.
    async fn send(&self, incident: &Incident) -> Option<bool> {
        Some(self.settings().webhook?.send(&self.state().0.id, incident).await)
    }

    /// Sends a test alert, and returns whether the webhook has accepted it; `None` if there is no webhook. Cancel safe.
    pub async fn test_alert(&self) -> Option<bool> {
        let causes = vec!["This is a test alert".to_owned()];
        self.send(&Incident { causes, ..Incident::new("test", now()) }).await
    }

    /// Returns the settings of alerts.
    pub fn settings(&self) -> AlertSettings {
        self.incidents.lock().shared().settings.clone()
    }

    /// Replaces the settings. The other monitors learn them as soon as they reach this one.
    ///
    /// # Errors
    /// What is wrong with them.
    pub fn set_settings(&self, settings: AlertSettings, actor: &str) -> Result<(), String> {
        settings.webhook.as_ref().map(|webhook| webhook.request(String::new())).transpose()?;
        self.incidents.lock().set_settings(now(), settings);
        let event = Event::new(Severity::Info, "incident", "changed the alert settings");
        self.events.record(event.actor(actor));
        self.update();
        Ok(())
    }

    /// Returns the incidents, newest first.
    pub fn incidents(&self) -> Vec<Incident> {
        self.incidents.lock().shared().incidents.iter().rev().cloned().collect()
    }

    /// Records that `actor` has acknowledged an incident; `None` when there is no such incident.
    pub fn acknowledge(&self, id: u64, actor: &str) -> Option<Incident> {
        let incident = self.incidents.lock().acknowledge(id, actor)?;
        let text = format!("acknowledged an incident: {}", incident.causes.join("; "));
        let event = Event::new(Severity::Info, "incident", text).actor(actor);
        self.events.record(Event { node: incident.node.clone(), ..event });
        self.update();
        Some(incident)
    }

    /// Returns the metrics between two times, in intervals as short as they are stored.
    pub fn metrics(&self, since: u64, until: u64) -> MetricsPage {
        self.metrics.lock().page(now(), since, until)
    }

    /// Admits a reader of the stream, until the permit is dropped; `None` if there are too many.
    pub fn admit_reader(&self) -> Option<OwnedSemaphorePermit> {
        self.readers.clone().try_acquire_owned().ok().inspect(|_| self.watched.notify_one())
    }

    /// Returns the first message of a stream; `None` before the first update.
    pub fn snapshot(&self) -> Option<Snapshot> {
        let snapshot = self.ring.snapshot()?;
        let ticks = self.metrics(snapshot.now.saturating_sub(SNAPSHOT_TICKS), u64::MAX).ticks;
        Some(Snapshot { ticks, served_by: self.source.name().map(str::to_owned), ..snapshot })
    }

    /// Sends the last message of the stream, and writes the history to disk. Returns within a second. Cancel safe.
    pub async fn close(&self) {
        self.update();
        self.ring.close("the server is stopping", Duration::from_secs(1));
        let saving = async {
            let mut history = self.history.clone().lock_owned().await;
            let due = history.close(&self.incidents.lock(), &self.metrics);
            let events = self.events.clone();
            tokio::task::spawn_blocking(move || (history.write(&due), events.flush())).await
        };
        timeout(CLOSE_TIMEOUT, join(self.readers.acquire_many(READERS_MAX), saving)).await.ok();
    }
}

/// Returns when `current` began, which was `before` with its beginning.
fn since<T: PartialEq + Copy>(before: Option<(T, u64)>, current: T) -> u64 {
    before.filter(|(was, _)| *was == current).map_or_else(now, |(_, since)| since)
}
