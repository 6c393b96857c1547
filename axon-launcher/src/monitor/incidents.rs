//! Incidents: periods in which the cluster or a node needed attention.
//!
//! Each update of the live state is compared with [`conditions`]. A condition that holds for long enough opens an
//! incident; the incident ends when the condition has been absent for [`QUIET`].
//!
//! * Crashes, unresponsive nodes and a lost quorum belong to one outage, however many nodes are concerned. The
//!   outage lasts until every node that should run is ready again.
//! * A crash between two updates is not missed: it arrives as an event.
//! * Incidents survive the launcher; the latest [`INCIDENTS_MAX`] are stored.

use crate::data_dir::files::replace_file;
use crate::wire::{AlertSettings, Cluster, Event, Health, Incident, Node, Severity, State};
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;

/// Incidents that are stored.
const INCIDENTS_MAX: usize = 100;

/// Causes of an incident that are stored.
const CAUSES_MAX: usize = 10;

/// Times in milliseconds.
const SECOND: u64 = 1_000;

/// An incident ends when its condition has been absent for this long. If it returns, the incident continues.
const QUIET: u64 = 5 * SECOND;

const OUTAGE: &str = "outage";

/// A kind of incident, and the node that it is about.
type Key = (&'static str, Option<String>);

/// Something that needs attention now.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Condition {
    kind: &'static str,
    node: Option<String>,
    severity: Severity,
    cause: String,
    next_step: String,
    /// How long it must hold before it is an incident.
    lasts: u64,
}

impl Condition {
    fn new(kind: &'static str, severity: Severity, cause: String, next_step: String) -> Self {
        Self { kind, node: None, severity, cause, next_step, lasts: 0 }
    }

    fn lasts(self, lasts: u64) -> Self {
        Self { lasts, ..self }
    }

    fn of(self, node: &Node) -> Self {
        Self { node: Some(node.id.clone()), ..self }
    }
}

impl Incident {
    /// Returns whether it still needs attention: it has not ended, or nobody has acknowledged it.
    pub fn is_open(&self) -> bool {
        self.ended.is_none() || self.acknowledged_by.is_none()
    }

    fn is_about(&self, (kind, node): &Key) -> bool {
        self.kind == *kind && self.node == *node
    }

    fn extend(&mut self, condition: &Condition) {
        self.severity = self.severity.max(condition.severity);
        self.next_step = Some(condition.next_step.clone());
        // The text of other conditions has figures that change all the time.
        let is_new = self.kind == OUTAGE && !self.causes.contains(&condition.cause);
        if self.causes.is_empty() || is_new && self.causes.len() < CAUSES_MAX {
            self.causes.push(condition.cause.clone());
        }
    }
}

/// Returns what needs attention.
fn conditions(cluster: &Cluster, nodes: &[Node], limits: &AlertSettings) -> Vec<Condition> {
    let Cluster { online, quorum, voters, .. } = cluster;
    let mut found = Vec::new();
    let absent: Vec<&str> = voters
        .iter()
        .filter(|name| nodes.iter().any(|node| node.id == **name && node.role.is_none()))
        .map(String::as_str)
        .collect();
    let start = |otherwise: &str| match absent.as_slice() {
        [] => otherwise.to_owned(),
        names => format!("Start {}", names.join(" or ")),
    };
    match cluster.health {
        Health::NoQuorum => found.push(Condition::new(
            OUTAGE,
            Severity::Error,
            format!("Quorum lost: {online} of {} voters online, {quorum} needed", voters.len()),
            start("Check the network between the nodes"),
        )),
        Health::NoLeader => found.push(
            Condition::new(
                OUTAGE,
                Severity::Error,
                "No leader was elected".to_owned(),
                "Compare the nodes' views of the cluster, and read their logs".to_owned(),
            )
            .lasts(3 * SECOND),
        ),
        Health::Healthy | Health::Degraded
            if voters.len() > 1 && cluster.failures_tolerated == Some(0) =>
        {
            let cause = "No redundancy: another failure stops writes".to_owned();
            let kind = "no_redundancy";
            let condition = Condition::new(kind, Severity::Warning, cause, start("Add a node"));
            found.push(condition.lasts(limits.redundancy_minutes * 60 * SECOND));
        }
        Health::Healthy | Health::Degraded => {}
    }
    for node in nodes.iter().filter(|node| node.desired_running) {
        of_node(node, limits, &mut found);
    }
    found
}

fn of_node(node: &Node, limits: &AlertSettings, found: &mut Vec<Condition>) {
    let name = &node.id;
    let warning =
        |kind, cause: String, next: String| Condition::new(kind, Severity::Warning, cause, next);
    if node.state == State::Crashed {
        let error = node.error.as_deref().unwrap_or("the process exited");
        found.push(crash(name, format!("{name}: {error}"), node.next_start.is_none()));
    }
    if node.state == State::Unhealthy && node.role.is_none() {
        let cause = format!("{name} is running but not responding");
        found.push(warning(OUTAGE, cause, format!("Restart {name}")).lasts(3 * SECOND));
    }
    let AlertSettings { lag_entries, sync_p99_ms, .. } = limits;
    if let Some(lag) = node.lag.filter(|lag| lag > lag_entries) {
        let cause = format!("{name} is {lag} entries behind the leader, limit {lag_entries}");
        let next = format!("Compare the load and the disk of {name} with the other nodes");
        found.push(warning("lag", cause, next).of(node).lasts(60 * SECOND));
    }
    if let Some(p99) = node.sync_p99_ms.filter(|p99| *p99 > *sync_p99_ms as f64) {
        let cause = format!("Slow disk on {name}: fsync p99 {p99:.0} ms, limit {sync_p99_ms} ms");
        let next = format!("Check for other I/O on the disk of {name}");
        found.push(warning("slow_disk", cause, next).of(node).lasts(30 * SECOND));
    }
    if node.disk_low == Some(true) {
        let cause = format!("Low disk space on {name}: writes may be rejected");
        found.push(warning("low_space", cause, format!("Free up disk space on {name}")).of(node));
    }
}

fn crash(name: &str, cause: String, stays_down: bool) -> Condition {
    let (severity, next) = if stays_down {
        (Severity::Error, format!("Read the log of {name}, then start or replace it"))
    } else {
        (Severity::Warning, format!("Read the last log lines of {name}"))
    };
    Condition::new(OUTAGE, severity, cause, next)
}

/// Returns whether an outage continues: a node that should run is not ready, or there is no leader.
fn is_recovering(cluster: &Cluster, nodes: &[Node]) -> bool {
    cluster.leader.is_none() || nodes.iter().any(|node| node.desired_running && !node.ready)
}

/// The incidents.
#[derive(Debug)]
pub struct Incidents {
    path: PathBuf,
    inner: Mutex<Inner>,
    /// Held while the file is written, so that the latest state is written last.
    saving: Mutex<()>,
}

#[derive(Debug, Default)]
struct Inner {
    /// Oldest first.
    list: VecDeque<Incident>,
    /// The conditions that hold, and since when.
    since: BTreeMap<Key, u64>,
    /// When the condition of each open incident last held.
    held: BTreeMap<u64, u64>,
}

impl Incidents {
    /// Loads the incidents of earlier launchers; none if the file is missing or damaged.
    pub fn open(path: PathBuf) -> Self {
        let bytes = std::fs::read(&path).unwrap_or_default();
        let list = serde_json::from_slice(&bytes).unwrap_or_default();
        let inner = Mutex::new(Inner { list, ..Inner::default() });
        Self { path, inner, saving: Mutex::default() }
    }

    /// Compares the state and the latest events with the conditions; returns the incidents that began or ended.
    pub fn observe<'a>(
        &self,
        now: u64,
        cluster: &Cluster,
        nodes: &[Node],
        events: impl Iterator<Item = &'a Event>,
        limits: &AlertSettings,
    ) -> Vec<Incident> {
        let mut conditions = conditions(cluster, nodes, limits);
        let crashes = events.filter(|event| event.kind == "crashed");
        conditions.extend(crashes.filter_map(|event| {
            let stays_down = event.severity == Severity::Error;
            Some(crash(event.node.as_ref()?, event.text.clone(), stays_down))
        }));
        self.inner().observe(now, &conditions, is_recovering(cluster, nodes))
    }

    /// Adds the failed requests of a second to the open incidents of the whole cluster.
    pub fn count_failures(&self, errors: Option<f64>) {
        let errors = errors.unwrap_or_default().round() as u64;
        for incident in &mut self.inner().list {
            if incident.ended.is_none() && incident.kind == OUTAGE {
                incident.failed_requests += errors;
            }
        }
    }

    /// Returns all incidents, oldest first.
    pub fn list(&self) -> Vec<Incident> {
        self.inner().list.iter().cloned().collect()
    }

    /// Records who has acknowledged an incident; `None` when there is no such incident.
    pub fn acknowledge(&self, id: u64, actor: &str) -> Option<Incident> {
        let mut inner = self.inner();
        let incident = inner.list.iter_mut().find(|incident| incident.id == id)?;
        incident.acknowledged_by.get_or_insert_with(|| actor.to_owned());
        Some(incident.clone())
    }

    /// Writes the incidents to disk, without waiting for it.
    pub fn save_in_background(self: &Arc<Self>) {
        let incidents = Arc::clone(self);
        tokio::task::spawn_blocking(move || {
            let _saving = incidents.saving.lock();
            let list = serde_json::to_vec(&incidents.list()).expect("API types serialize to JSON");
            if let Err(error) = replace_file(&incidents.path, &list) {
                tracing::warn!(%error, "cannot persist the incidents");
            }
        });
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }
}

impl Inner {
    fn observe(&mut self, now: u64, conditions: &[Condition], recovering: bool) -> Vec<Incident> {
        let mut changed = BTreeSet::new();
        let keys: BTreeSet<Key> =
            conditions.iter().map(|condition| (condition.kind, condition.node.clone())).collect();
        self.since.retain(|key, _| keys.contains(key));
        for condition in conditions {
            let key = (condition.kind, condition.node.clone());
            let since = *self.since.entry(key.clone()).or_insert(now);
            if now.saturating_sub(since) < condition.lasts {
                continue;
            }
            let open =
                |incident: &&mut Incident| incident.is_about(&key) && incident.ended.is_none();
            let id = if let Some(incident) = self.list.iter_mut().find(open) {
                incident.extend(condition);
                incident.id
            } else {
                let id = self.begin(since, condition);
                changed.insert(id);
                id
            };
            self.held.insert(id, now);
        }
        for incident in self.list.iter_mut().filter(|incident| incident.ended.is_none()) {
            // After a restart of the launcher it is unknown when the condition last held.
            let held = self.held.entry(incident.id).or_insert(now);
            if incident.kind == OUTAGE && recovering {
                *held = now;
            }
            if now.saturating_sub(*held) >= QUIET {
                incident.ended = Some(*held);
                changed.insert(incident.id);
            }
        }
        let list = &self.list;
        let is_running = |id: &u64| list.iter().any(|one| one.id == *id && one.ended.is_none());
        self.held.retain(|id, _| is_running(id));
        list.iter().filter(|incident| changed.contains(&incident.id)).cloned().collect()
    }

    fn begin(&mut self, started: u64, condition: &Condition) -> u64 {
        let id = self.list.back().map_or(1, |last| last.id + 1);
        let mut incident = Incident {
            id,
            kind: condition.kind.to_owned(),
            severity: condition.severity,
            node: condition.node.clone(),
            started,
            ended: None,
            causes: Vec::new(),
            failed_requests: 0,
            next_step: None,
            acknowledged_by: None,
        };
        incident.extend(condition);
        self.list.push_back(incident);
        if self.list.len() > INCIDENTS_MAX {
            self.list.pop_front();
        }
        id
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::monitor::health::tests::site;
    use crate::monitor::health::{self, Members};
    use crate::supervisor::lifecycle::Phase;
    use crate::supervisor::listing;

    /// Three voters, of which the last `down` have crashed.
    fn state(down: usize) -> (Cluster, Vec<Node>) {
        let (manifest, mut views) = site(3, 0, 3 - down, true);
        for view in views.values_mut().filter(|view| matches!(view.phase, Phase::Crashed { .. })) {
            view.error = Some("was killed (signal 9)".to_owned());
        }
        let cluster = health::cluster(&manifest, &views, &Members::default());
        (cluster, listing::nodes(&manifest, &views))
    }

    fn incidents() -> (tempfile::TempDir, Incidents) {
        let directory = tempfile::tempdir().unwrap();
        let incidents = Incidents::open(directory.path().join("incidents.json"));
        (directory, incidents)
    }

    fn observe(incidents: &Incidents, now: u64, down: usize) -> bool {
        let (cluster, nodes) = state(down);
        let limits = AlertSettings::default();
        !incidents.observe(now, &cluster, &nodes, std::iter::empty(), &limits).is_empty()
    }

    #[test]
    fn crashes_and_a_lost_quorum_are_one_outage_with_its_causes() {
        let (_directory, incidents) = incidents();
        assert!(!observe(&incidents, 0, 0));
        assert!(observe(&incidents, 1_000, 1));
        assert!(!observe(&incidents, 2_000, 2));
        incidents.count_failures(Some(7.0));
        assert!(!observe(&incidents, 6_000, 0));
        assert!(observe(&incidents, 7_000, 0));
        let list = incidents.list();
        assert_eq!(list.len(), 1);
        let outage = &list[0];
        assert_eq!((outage.started, outage.ended), (1_000, Some(2_000)));
        assert_eq!((outage.severity, outage.failed_requests), (Severity::Error, 7));
        assert_eq!(
            outage.causes,
            [
                "node3: was killed (signal 9)",
                "Quorum lost: 1 of 3 voters online, 2 needed",
                "node2: was killed (signal 9)",
            ]
        );
        assert!(outage.is_open(), "until it is acknowledged");
        assert!(!incidents.acknowledge(1, "ada").unwrap().is_open());
        assert_eq!(incidents.acknowledge(1, "bob").unwrap().acknowledged_by.unwrap(), "ada");
        assert!(incidents.acknowledge(9, "ada").is_none());
    }

    #[test]
    fn a_crash_between_two_updates_is_an_outage() {
        let (_directory, incidents) = incidents();
        let (cluster, nodes) = state(0);
        let event = Event::new(Severity::Warning, "crashed", "node2: was killed (signal 9)");
        let event = event.node("node2");
        let limits = AlertSettings::default();
        let begun = incidents.observe(1_000, &cluster, &nodes, std::iter::once(&event), &limits);
        assert_eq!(begun[0].causes, [event.text.as_str()]);
        assert_eq!(
            incidents.list()[0].next_step.as_deref(),
            Some("Read the last log lines of node2")
        );
    }

    #[test]
    fn a_condition_must_last_before_it_is_an_incident() {
        let (_directory, incidents) = incidents();
        let observe = |now, sync| {
            let (cluster, mut nodes) = state(0);
            nodes[1].sync_p99_ms = Some(sync);
            let limits = AlertSettings::default();
            !incidents.observe(now, &cluster, &nodes, std::iter::empty(), &limits).is_empty()
        };
        assert!(!observe(0, 600.0) && !observe(20_000, 700.0));
        assert!(!observe(29_000, 3.0) && !observe(30_000, 600.0) && !observe(59_000, 600.0));
        assert!(observe(60_000, 522.0) && !observe(61_000, 900.0));
        let list = incidents.list();
        assert_eq!(list[0].causes, ["Slow disk on node2: fsync p99 522 ms, limit 500 ms"]);
        assert_eq!((list[0].started, list[0].node.as_deref()), (30_000, Some("node2")));
    }

    #[tokio::test]
    async fn incidents_survive_the_launcher() {
        let (_directory, incidents) = incidents();
        let incidents = Arc::new(incidents);
        observe(&incidents, 1_000, 1);
        incidents.save_in_background();
        while std::fs::read(&incidents.path).is_err() {
            tokio::task::yield_now().await;
        }
        let again = Incidents::open(incidents.path.clone());
        assert_eq!(again.list(), incidents.list());
        assert!(!observe(&again, 9_000, 0), "it is unknown when it ended");
        assert!(observe(&again, 14_000, 0));
    }
}
