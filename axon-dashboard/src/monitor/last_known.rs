//! What a monitor last learned about the cluster, and the state that it derives from that.

use super::now;
use super::source::ReportSource;
use crate::health::{Assessment, Reports, fractional_millis};
use crate::metrics::work::Samples;
use crate::report::ReplicaReport;
use crate::wire::{Node, NodeTick, State};
use axon_core::status::HealthState;
use std::collections::BTreeMap;

/// What was last learned about the cluster.
#[derive(Default)]
pub(super) struct LastKnown {
    pub(super) samples: Samples,
    /// The report of the most up-to-date member. It is kept while no member responds.
    pub(super) most_recent: ReplicaReport,
    /// The last exchange with each member, by its name.
    pub(super) exchanged: BTreeMap<String, Exchanged>,
    health: Option<StableValue<HealthState>>,
    /// The state of each node, by its name.
    states: BTreeMap<String, StableValue<State>>,
    /// Whether there was a quorum at the last update; `None` before there was a leader.
    pub(super) had_quorum: Option<bool>,
    /// The metrics of the nodes in the last tick.
    pub(super) last_ticks: Vec<NodeTick>,
}

/// The revisions of the shared state at an exchange. Neither side sends that state again until its
/// revision changes.
#[derive(Clone, Copy)]
pub(super) struct Exchanged {
    pub(super) ours: u64,
    pub(super) theirs: u64,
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
    /// Returns the cluster and its nodes by the latest samples, and notes what has changed.
    pub(super) fn assess(&mut self, source: &dyn ReportSource) -> Assessment {
        // The launcher knows at once when a process ends, so its last sample no longer counts.
        let processes = source.processes();
        for node in &processes {
            if !matches!(node.state, State::Running | State::Decommissioning) {
                self.samples.remove(&node.id);
            }
        }

        let samples = self.samples.iter();
        let reports = Reports(samples.map(|(name, sample)| (&**name, &*sample.replica)).collect());
        if let Some(report) = reports.most_recent() {
            self.most_recent.clone_from(report);
        }

        let mut assessment = reports.assess(&self.most_recent, processes);
        assessment.cluster.id = self.cluster_id(source);
        assessment.cluster.name.clone_from(&self.most_recent.status.cluster_name);

        // A node without a cluster makes no report, but knows what it is waiting for.
        let mut findings = assessment.cluster.findings.iter_mut();
        if let Some(not_joined) = findings.find(|finding| finding.kind == "not_joined")
            && let Some(reason) = source.unready_reason()
        {
            not_joined.remedy = reason;
        }

        self.track_changes(&mut assessment);
        self.add_measurements(&mut assessment.nodes);
        assessment
    }

    /// Returns the id of the cluster, which is empty while it is unknown.
    fn cluster_id(&self, source: &dyn ReportSource) -> String {
        match source.cluster_id() {
            Some(id) => id,
            None if self.most_recent.members.is_empty() => String::new(),
            None => self.most_recent.status.cluster_id.to_string(),
        }
    }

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
