//! What the open pages receive: a snapshot, and then the changes.

use super::Monitor;
use crate::incidents::Incidents;
use crate::ring::EVENTS_MAX;
use crate::subscribers::SubscriberPermit;
use crate::wire::{Cluster, Node, Snapshot};
use tokio::time::Instant;

/// How far the ticks in a snapshot reach back, in milliseconds.
const SNAPSHOT_TICKS: u64 = 15 * 60_000;

impl Monitor {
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

    /// Passes the current state to the ring, which sends what has changed.
    pub(super) fn send_changes(&self, cluster: Cluster, nodes: Vec<Node>, incidents: &Incidents) {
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
}
