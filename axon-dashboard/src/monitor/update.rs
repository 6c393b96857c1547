//! Derives incidents from the latest state, and passes them on to the alerts, the stream and the
//! files.

use super::last_known::LastKnown;
use super::{Monitor, now};
use crate::events::reported::is_recorded;
use crate::health::Assessment;
use crate::incidents::conditions;
use crate::metrics::work::MetricsSample;
use crate::wire::{Cluster, Event, Severity};
use axon_core::status::{EventKind, HealthState};
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::sleep;

/// The time between updates of the stream while it has subscribers.
const UPDATE_EVERY: Duration = Duration::from_millis(100);

/// How long a cluster may take to elect its first leader. Until then, nothing is an incident.
const START_TIME: Duration = Duration::from_secs(30);

impl Monitor {
    /// Updates the stream while it has subscribers. The launcher's processes and operations also
    /// change between polls, and while a poll waits for a member.
    pub(super) async fn publish(&self) -> Infallible {
        loop {
            self.watched.notified().await;
            while self.is_watched() {
                self.update();
                sleep(UPDATE_EVERY).await;
            }
        }
    }

    /// Updates the state, and sends the changes to the subscribers.
    pub fn update(&self) {
        // The lock is held to the end: an older state must not be sent after a newer one.
        let mut memory = self.memory.lock();
        let Assessment { cluster, nodes, .. } = memory.assess(&*self.source);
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
}
