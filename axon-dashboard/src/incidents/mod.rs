//! Incidents: periods in which the cluster or a node needed attention. Pure.
//!
//! A [condition](conditions) that holds for long enough opens an incident, which ends when the condition has been absent
//! for [`QUIET`].
//!
//! * Each monitor decides by itself what is ongoing, and [merges](Incidents::merge) the lists of the others. So it learns
//!   what happened while it was down, who has acknowledged an incident, and which alerts were sent.
//! * Each monitor would send each alert, but waits [`TURN`] for every monitor before it that it can reach. So one sends it,
//!   the next one if that fails, and one on each side of a partition.
//! * An outage is compared with the [`Availability`] that all monitors have seen. It is refuted if
//!   the others took writes meanwhile, and added afterwards if no monitor ran.
//! * The latest [`INCIDENTS_MAX`] are kept.

mod conditions;

pub(crate) use conditions::conditions;

use crate::availability::{Availability, GAP_MIN};
use crate::report::Shared;
use crate::wire::{Alert, AlertSettings, Incident, Severity};
use axon_core::status::HealthState;
use conditions::{Condition, SECOND};
use std::collections::BTreeMap;
use std::ops::Range;

const INCIDENTS_MAX: usize = 100;
const CAUSES_MAX: usize = 10;
const CAUSE_BYTES_MAX: usize = 300;

/// An incident ends when its condition has been absent for this long. If it returns, the incident continues.
const QUIET: u64 = 5 * SECOND;
/// How far apart two monitors may see the same incident.
const SKEW: u64 = 2 * SECOND;
/// How long a monitor has to send an alert, and the others to learn of that.
const TURN: u64 = 15 * SECOND;
/// An alert about an incident that ended longer ago is not sent any more.
const STALE: u64 = 3_600 * SECOND;
/// A shorter time without any observation may be that of a busy machine.
const UNOBSERVED_MIN: u64 = 10 * SECOND;

impl Incident {
    pub(crate) fn new(kind: &str, started: u64) -> Self {
        Self {
            id: 0,
            kind: kind.to_owned(),
            outage: false,
            refuted: false,
            severity: Severity::Info,
            node: None,
            started,
            ended: None,
            causes: Vec::new(),
            failed_requests: 0,
            next_step: None,
            acknowledged_by: None,
            alerted: None,
        }
    }

    /// Returns whether it still needs attention: it has not ended, or nobody has acknowledged it.
    pub(crate) fn is_open(&self) -> bool {
        self.ended.is_none() || self.acknowledged_by.is_none()
    }

    /// Returns the alert that describes it now.
    pub(crate) fn alert(&self) -> Alert {
        if self.ended.is_some() { Alert::Resolved } else { Alert::Firing }
    }

    fn is_same(&self, other: &Self) -> bool {
        let reaches = |one: &Self, other: &Self| {
            one.ended.is_none_or(|ended| ended.saturating_add(SKEW) >= other.started)
        };
        self.kind == other.kind
            && self.node == other.node
            && reaches(self, other)
            && reaches(other, self)
    }

    /// Ends it at `held`, when its condition last held.
    fn end(&mut self, held: u64, availability: &Availability) {
        let ended = held.max(self.started);
        self.ended = Some(ended);
        self.next_step = None;
        if !self.outage {
            return;
        }

        // The others may have needed an election to go on without this node.
        let uncovered = availability.uncovered(self.started..ended).unwrap_or_default();
        let outage_time = uncovered.end - uncovered.start;
        let covered_time = ended - self.started - outage_time;

        if outage_time <= GAP_MIN + SKEW && covered_time >= GAP_MIN {
            self.refuted = true;
            self.causes = vec!["this node was cut off, while the others took writes".into()];
        } else if !uncovered.is_empty() {
            self.started = uncovered.start;
            self.ended = Some(uncovered.end);
        }
    }

    fn extend(&mut self, condition: &Condition) {
        self.severity = self.severity.max(condition.severity);
        self.next_step = Some(condition.next_step.clone());
        // Those of other kinds have figures that change all the time.
        let limit = if self.outage { CAUSES_MAX } else { 1 };
        for cause in &condition.causes {
            let cause = cause[..cause.floor_char_boundary(CAUSE_BYTES_MAX)].to_owned();
            if self.causes.len() < limit && !self.causes.contains(&cause) {
                self.causes.push(cause);
            }
        }
    }

    /// Adds what another monitor knows. Repeating it changes nothing.
    fn merge(&mut self, other: Self) {
        self.alerted = self.alerted.max(other.alerted.min(Some(self.alert())));
        self.started = self.started.min(other.started);
        self.ended = self.ended.map(|ended| ended.max(other.ended.unwrap_or_default()));
        self.severity = self.severity.max(other.severity);
        self.failed_requests = self.failed_requests.max(other.failed_requests);
        self.acknowledged_by = self.acknowledged_by.take().or(other.acknowledged_by);
        if other.causes.len() > self.causes.len() {
            self.causes = other.causes;
        }
    }
}

/// The incidents and the alert settings of a monitor. Times are milliseconds since 1970.
#[derive(Debug)]
pub(crate) struct Incidents {
    shared: Shared,
    /// Increases whenever the others should learn of a change of `shared`.
    revision: u64,
    /// The conditions that hold, by kind and node.
    holding: BTreeMap<(String, Option<String>), Holding>,
    pub(crate) availability: Availability,
    /// When this monitor started, until the time before that was checked for an outage.
    unchecked_start: Option<u64>,
    /// When the condition of each ongoing incident last held.
    held: BTreeMap<u64, u64>,
    /// Since when each alert is due.
    due: BTreeMap<(u64, Alert), u64>,
}

/// A condition that holds.
#[derive(Debug, Clone, Copy)]
struct Holding {
    since: u64,
    is_outage: bool,
    failed_requests: u64,
}

impl Incidents {
    /// Continues with what an earlier run has stored.
    pub(crate) fn new(shared: Shared, availability: Availability, now: u64) -> Self {
        Self {
            shared,
            revision: now * 1_000,
            holding: BTreeMap::new(),
            availability,
            unchecked_start: Some(now),
            held: BTreeMap::new(),
            due: BTreeMap::new(),
        }
    }

    pub(crate) fn shared(&self) -> &Shared {
        &self.shared
    }

    pub(crate) fn revision(&self) -> u64 {
        self.revision
    }

    fn change<T>(&mut self, change: impl FnOnce(&mut Self) -> T) -> T {
        let before = self.shared.clone();
        let result = change(self);
        let list = &mut self.shared.incidents;
        list.sort_by_key(|incident| incident.id);
        list.drain(..list.len().saturating_sub(INCIDENTS_MAX));
        self.revision += u64::from(self.shared != before);
        result
    }

    /// Opens, continues and ends incidents by the `conditions` that hold `now`.
    pub(crate) fn observe(&mut self, now: u64, conditions: &[Condition]) {
        self.holding.retain(|(kind, node), _| {
            conditions.iter().any(|condition| condition.kind == *kind && condition.node == *node)
        });
        if conditions.iter().all(|condition| !condition.is_outage) {
            self.availability.record(now);
        }
        self.add_unobserved_outage(now);

        let is_over = |incident: &Incident| incident.ended.is_some() && !incident.refuted;
        if conditions.is_empty() && self.shared.incidents.iter().all(is_over) {
            return;
        }

        self.change(|this| {
            for condition in conditions {
                this.hold(now, condition);
            }
            this.end_quiet_incidents(now);
        });
    }

    fn hold(&mut self, now: u64, condition: &Condition) {
        let Condition { kind, node, is_outage, .. } = condition.clone();
        let first = Holding { since: now, is_outage, failed_requests: 0 };
        let holding = *self.holding.entry((kind.clone(), node.clone())).or_insert(first);

        let is_ongoing = |incident: &Incident| {
            incident.kind == kind && incident.node == node && incident.ended.is_none()
        };
        let at = match self.shared.incidents.iter().position(is_ongoing) {
            Some(at) => at,
            None if now.saturating_sub(holding.since) < condition.lasts => return,
            None => self.push(Incident {
                node,
                outage: is_outage,
                failed_requests: holding.failed_requests,
                ..Incident::new(&kind, holding.since)
            }),
        };

        self.shared.incidents[at].extend(condition);
        self.held.insert(self.shared.incidents[at].id, now);
    }

    fn end_quiet_incidents(&mut self, now: u64) {
        let incidents = &mut self.shared.incidents;
        for incident in incidents.iter_mut().filter(|incident| incident.ended.is_none()) {
            // After a restart it is unknown when the condition last held.
            let held = *self.held.entry(incident.id).or_insert(now);
            if now.abs_diff(held) >= QUIET {
                incident.end(held, &self.availability);
                self.held.remove(&incident.id);
            }
        }

        incidents.retain(|incident| !incident.refuted || incident.alerted == Some(Alert::Firing));
    }

    /// Adds an outage if nobody saw the cluster take writes around this monitor's start. While it
    /// runs, it sees outages itself, and a gap is a jump of the clock.
    fn add_unobserved_outage(&mut self, now: u64) {
        let Some(start) = self.unchecked_start else { return };

        // By then the other monitors have said what they saw.
        let is_settled = |gap: &Range<u64>| gap.end + QUIET <= now;
        let around = self.availability.gaps().find(|gap| gap.start <= start && start <= gap.end);
        let Some(gap) = around.filter(is_settled) else { return };
        self.unchecked_start = None;

        let overlaps = |incident: &Incident| {
            incident.started < gap.end && incident.ended.is_none_or(|ended| ended > gap.start)
        };
        let is_known = self.shared.incidents.iter().any(|known| known.outage && overlaps(known));
        if is_known || gap.end - gap.start < UNOBSERVED_MIN {
            return;
        }

        let outage = Incident {
            outage: true,
            severity: Severity::Error,
            ended: Some(gap.end),
            causes: vec!["no majority of the voters was running".into()],
            ..Incident::new(HealthState::NoQuorum.as_str(), gap.start)
        };
        self.change(|this| this.push(outage));
    }

    /// Adds `incident` with an id of this monitor, and returns its position.
    fn push(&mut self, incident: Incident) -> usize {
        let list = &mut self.shared.incidents;
        let mut ids = incident.started..=u64::MAX;
        let id = ids.find(|id| list.iter().all(|it| it.id != *id)).unwrap_or_default();
        list.push(Incident { id, ..incident });
        list.len() - 1
    }

    /// Counts requests that have just failed, if there is an outage. The others learn the number with its end.
    pub(crate) fn count_failures(&mut self, failed: u64) {
        for holding in self.holding.values_mut().filter(|holding| holding.is_outage) {
            holding.failed_requests += failed;
        }
        for incident in &mut self.shared.incidents {
            if incident.ended.is_none() && incident.outage {
                incident.failed_requests = incident.failed_requests.saturating_add(failed);
            }
        }
    }

    /// Adds what another monitor knows.
    pub(crate) fn merge(&mut self, other: Shared) {
        self.change(|this| {
            if other.settings_time > this.shared.settings_time {
                (this.shared.settings, this.shared.settings_time) =
                    (other.settings, other.settings_time);
            }
            let theirs = other.incidents.into_iter().take(INCIDENTS_MAX);
            for theirs in theirs.filter(|incident| !incident.refuted) {
                let same = this.shared.incidents.iter_mut().filter(|ours| ours.is_same(&theirs));
                match same.min_by_key(|ours| ours.started.abs_diff(theirs.started)) {
                    Some(ours) => {
                        // It was ongoing when this monitor stopped.
                        if ours.ended.is_none()
                            && !this.held.contains_key(&ours.id)
                            && theirs.ended.is_some()
                        {
                            (ours.ended, ours.next_step) = (theirs.ended, None);
                        }
                        ours.merge(theirs);
                    }
                    None if theirs.ended.is_some() => drop(this.push(theirs)),
                    // If it is ongoing here as well, this monitor sees that by itself.
                    None => {}
                }
            }
        });
    }

    pub(crate) fn set_settings(&mut self, now: u64, settings: AlertSettings) {
        self.change(|this| {
            this.shared.settings = settings;
            this.shared.settings_time = now.max(this.shared.settings_time.saturating_add(1));
        });
    }

    /// Records who has acknowledged an incident; `None` when there is no such incident.
    pub(crate) fn acknowledge(&mut self, id: u64, actor: &str) -> Option<Incident> {
        self.edit(id, |incident| {
            incident.acknowledged_by.get_or_insert_with(|| actor.to_owned());
        })
    }

    /// Records that the alert about `incident`, as it was, has been sent.
    pub(crate) fn mark_alerted(&mut self, incident: &Incident) {
        self.edit(incident.id, |it| it.alerted = it.alerted.max(Some(incident.alert())));
    }

    fn edit(&mut self, id: u64, edit: impl FnOnce(&mut Incident)) -> Option<Incident> {
        self.change(|this| {
            let incident = this.shared.incidents.iter_mut().find(|incident| incident.id == id)?;
            edit(incident);
            Some(incident.clone())
        })
    }

    /// Returns the incidents whose alerts this monitor should send `now`. `rank` monitors come before it.
    pub(crate) fn due_alerts(&mut self, now: u64, rank: usize) -> Vec<Incident> {
        let is_due = |it: &&Incident| {
            it.alerted < Some(it.alert())
                && it.ended.is_none_or(|ended| now.saturating_sub(ended) < STALE)
        };
        let mut due: Vec<Incident> = self.shared.incidents.iter().filter(is_due).cloned().collect();
        self.due.retain(|key, _| due.iter().any(|it| (it.id, it.alert()) == *key));
        // Without a webhook nobody waits: one that is set later gets only what happens from then on.
        let turn = if self.shared.settings.webhook.is_some() { rank as u64 * TURN } else { 0 };
        due.retain(|it| now.abs_diff(*self.due.entry((it.id, it.alert())).or_insert(now)) >= turn);
        due
    }
}

#[cfg(test)]
mod tests;
