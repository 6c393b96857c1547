//! Incidents: periods in which the cluster or a node needed attention. Pure.
//!
//! A [condition](conditions) that holds for long enough opens an incident. The incident ends when
//! the condition has been absent for [`QUIET`]. It counts as an outage if the cluster takes no
//! writes.
//!
//! * Each monitor decides by itself what is ongoing, and [merges](Incidents::merge) the lists of
//!   the others. That is how it learns what happened while it was down, and which alerts were sent.
//! * Every monitor is prepared to send every alert, but first waits one [`ALERT_STAGGER`] for each
//!   reachable monitor with a lower node id. So normally one monitor sends an alert, the next one
//!   takes over if that fails, and each side of a partition sends its own.
//! * An outage is compared with the [`Availability`] that all monitors have seen. It is refuted if
//!   the others took writes meanwhile, and added afterwards if no monitor ran.
//! * The latest [`INCIDENTS_MAX`] are kept.

mod conditions;

pub(crate) use conditions::conditions;

use crate::availability::{Availability, GAP_MIN};
use crate::report::MonitorsState;
use crate::wire::{Alert, AlertSettings, Incident, Severity};
use axon_core::status::HealthState;
use conditions::{Condition, SECOND};
use std::collections::BTreeMap;
use std::ops::Range;

const INCIDENTS_MAX: usize = 100;
const CAUSE_BYTES_MAX: usize = 300;

/// An incident ends when its condition has been absent for this long. If the condition returns
/// earlier, the incident continues.
const QUIET: u64 = 5 * SECOND;
/// How far apart two monitors may see the same incident.
const SKEW: u64 = 2 * SECOND;
/// How long a monitor has to send an alert, and the others to learn of that.
const ALERT_STAGGER: u64 = 15 * SECOND;
/// An alert about an incident that ended longer ago is not sent any more.
const STALE: u64 = 3_600 * SECOND;
/// How long the end of an incident is repeated. Another monitor may have gone on firing meanwhile.
const RESOLVED_REPEATED: u64 = 120 * SECOND;
/// The shortest gap in the observations that counts as an outage. A busy machine may cause shorter
/// ones.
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
            cause: String::new(),
            failed_requests: None,
            next_step: None,
            alerted: None,
        }
    }

    /// Returns the alert that describes the incident now.
    pub(crate) fn alert(&self) -> Alert {
        if self.ended.is_some() { Alert::Resolved } else { Alert::Firing }
    }

    /// Returns whether the current alert has yet to be sent, and is still worth sending.
    fn needs_alert(&self, now: u64) -> bool {
        let is_stale = self.ended.is_some_and(|ended| now.saturating_sub(ended) >= STALE);

        // Alerts are ordered as they are sent: `None`, then `Firing`, then `Resolved`.
        let is_unsent = self.alerted < Some(self.alert());
        is_unsent && !is_stale
    }

    /// Returns whether `other` is another monitor's record of this incident.
    fn is_same(&self, other: &Self) -> bool {
        let lasts_until = |incident: &Self, time: u64| {
            incident.ended.is_none_or(|ended| ended.saturating_add(SKEW) >= time)
        };
        let overlaps = lasts_until(self, other.started) && lasts_until(other, self.started);
        self.kind == other.kind && self.node == other.node && overlaps
    }

    /// Ends the incident at `last_held`, the last time at which its condition held.
    ///
    /// An outage is narrowed to the time in which no monitor saw the cluster take writes, or
    /// refuted if hardly any such time remains.
    fn end(&mut self, last_held: u64, availability: &Availability) {
        let ended = last_held.max(self.started);
        self.ended = Some(ended);
        self.next_step = None;
        if !self.outage {
            return;
        }

        let uncovered = availability.uncovered(self.started..ended).unwrap_or_default();
        let outage_time = uncovered.end - uncovered.start;
        let covered_time = ended - self.started - outage_time;

        // This node was only cut off if the others were seen to take writes for a while, and the
        // rest of the time is no longer than the election that they may have needed to go on
        // without it.
        let was_only_cut_off = outage_time <= GAP_MIN + SKEW && covered_time >= GAP_MIN;
        if was_only_cut_off {
            self.refuted = true;
            self.cause = "this node was cut off while the others kept accepting writes".into();
        } else if !uncovered.is_empty() {
            self.started = uncovered.start;
            self.ended = Some(uncovered.end);
        }
    }

    /// Updates the incident with a `condition` that still holds.
    fn extend(&mut self, condition: &Condition) {
        self.severity = self.severity.max(condition.severity);
        self.next_step = Some(condition.next_step.clone());
    }

    /// Adds what another monitor knows. Repeating it changes nothing.
    fn merge(&mut self, other: &Self) {
        // While the incident is ongoing here, this monitor has yet to announce its end, even if the
        // other one has announced its own.
        let sent_by_other = other.alerted.min(Some(self.alert()));
        self.alerted = self.alerted.max(sent_by_other);

        // The incident covers both periods. If it is ongoing here, it stays ongoing.
        self.started = self.started.min(other.started);
        self.ended = self.ended.map(|ended| ended.max(other.ended.unwrap_or_default()));

        self.severity = self.severity.max(other.severity);
        self.failed_requests = self.failed_requests.max(other.failed_requests);
    }
}

/// The incidents and the alert settings of a monitor. Times are milliseconds since 1970.
#[derive(Debug)]
pub(crate) struct Incidents {
    shared: MonitorsState,
    /// Increases whenever the others should learn of a change of `shared`.
    revision: u64,
    /// The conditions that hold, by kind and node.
    holding: BTreeMap<(String, Option<String>), ActiveCondition>,
    pub(crate) availability: Availability,
    /// When this monitor started, until the time before that was checked for an outage.
    unchecked_start: Option<u64>,
    /// When the condition of each ongoing incident last held, by the id of the incident.
    last_held: BTreeMap<u64, u64>,
    /// Since when each alert has been due, by the id of its incident.
    due_since: BTreeMap<(u64, Alert), u64>,
}

/// A condition that holds.
#[derive(Debug, Clone, Copy)]
struct ActiveCondition {
    since: u64,
    is_outage: bool,
    /// The requests that have failed during an outage, for the incident that it may yet open.
    failed_requests: u64,
}

impl Incidents {
    /// Continues with what an earlier run has stored.
    pub(crate) fn new(shared: MonitorsState, availability: Availability, now: u64) -> Self {
        Self {
            shared,
            // Other monitors may remember a revision of an earlier run. If it recurred, they would
            // take this state for one that they already have. It does not, unless that run made
            // more than 1,000 changes for each millisecond.
            revision: now * 1_000,
            holding: BTreeMap::new(),
            availability,
            unchecked_start: Some(now),
            last_held: BTreeMap::new(),
            due_since: BTreeMap::new(),
        }
    }

    pub(crate) fn shared(&self) -> &MonitorsState {
        &self.shared
    }

    pub(crate) fn revision(&self) -> u64 {
        self.revision
    }

    /// Runs `change`, drops the oldest incidents, and increases the revision if the shared state
    /// has changed.
    fn change<T>(&mut self, change: impl FnOnce(&mut Self) -> T) -> T {
        let before = self.shared.clone();
        let result = change(self);

        let incidents = &mut self.shared.incidents;
        incidents.sort_by_key(|incident| incident.id);
        incidents.drain(..incidents.len().saturating_sub(INCIDENTS_MAX));

        if self.shared != before {
            self.revision += 1;
        }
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

        // Usually there is nothing to do. Returning here avoids the copy that `change` makes. A
        // refuted incident is not over: `end_quiet_incidents` has yet to remove it.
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

    /// Notes that `condition` holds `now`. Continues its incident, or opens one if the condition
    /// has held for long enough.
    fn hold(&mut self, now: u64, condition: &Condition) {
        let Condition { kind, node, is_outage, cause, .. } = condition.clone();
        let first = ActiveCondition { since: now, is_outage, failed_requests: 0 };
        let holding = *self.holding.entry((kind.clone(), node.clone())).or_insert(first);

        // A member that was down during an outage gets the usual time to return after it.
        if condition.pending_for.is_none() {
            self.holding.remove(&(kind.clone(), node.clone()));
        }
        let held_for = now.saturating_sub(holding.since);
        let is_pending = condition.pending_for.is_none_or(|pending_for| held_for < pending_for);

        let is_ongoing = |incident: &Incident| {
            incident.kind == kind && incident.node == node && incident.ended.is_none()
        };
        let at = match self.shared.incidents.iter().position(is_ongoing) {
            Some(at) => at,
            None if is_pending => return,
            None => self.push(Incident {
                node,
                outage: is_outage,
                cause: cause[..cause.floor_char_boundary(CAUSE_BYTES_MAX)].to_owned(),
                failed_requests: (holding.failed_requests > 0).then_some(holding.failed_requests),
                ..Incident::new(&kind, holding.since)
            }),
        };

        self.shared.incidents[at].extend(condition);
        self.last_held.insert(self.shared.incidents[at].id, now);
    }

    /// Ends the incidents whose conditions have been absent for [`QUIET`].
    fn end_quiet_incidents(&mut self, now: u64) {
        let incidents = &mut self.shared.incidents;
        for incident in incidents.iter_mut().filter(|incident| incident.ended.is_none()) {
            // After a restart it is unknown when the condition last held.
            let last_held = *self.last_held.entry(incident.id).or_insert(now);
            if now.abs_diff(last_held) >= QUIET {
                incident.end(last_held, &self.availability);
                self.last_held.remove(&incident.id);
            }
        }

        // A refuted outage whose alert is firing stays until its resolution has been sent.
        incidents.retain(|incident| !incident.refuted || incident.alerted == Some(Alert::Firing));
    }

    /// Adds an outage if nobody saw the cluster take writes around this monitor's start.
    ///
    /// Later gaps are ignored: a running monitor sees outages itself, so they are clock jumps.
    fn add_unobserved_outage(&mut self, now: u64) {
        let Some(start) = self.unchecked_start else { return };

        let contains_start = |gap: &Range<u64>| gap.start <= start && start <= gap.end;
        let Some(gap) = self.availability.gaps().find(contains_start) else { return };

        // Give the other monitors time to report what they saw.
        if now < gap.end + QUIET {
            return;
        }
        self.unchecked_start = None;

        if gap.end - gap.start < UNOBSERVED_MIN {
            return;
        }

        // A node that started before the others has only seen the end of the outage.
        let overlaps = |incident: &Incident| {
            incident.started < gap.end && incident.ended.is_none_or(|ended| ended > gap.start)
        };
        let seen = self.shared.incidents.iter().position(|known| known.outage && overlaps(known));
        if let Some(at) = seen {
            self.change(|this| {
                let outage = &mut this.shared.incidents[at];
                outage.started = outage.started.min(gap.start);
            });
            return;
        }

        let outage = Incident {
            outage: true,
            severity: Severity::Error,
            ended: Some(gap.end),
            cause: "a majority of the voters was down".into(),
            ..Incident::new(HealthState::NoQuorum.as_str(), gap.start)
        };
        self.change(|this| this.push(outage));
    }

    /// Adds `incident` with an id of this monitor, and returns its position.
    fn push(&mut self, incident: Incident) -> usize {
        let incidents = &mut self.shared.incidents;

        // The id is the start time, or the next unused number after it.
        let is_unused = |id: &u64| incidents.iter().all(|known| known.id != *id);
        let id = (incident.started..=u64::MAX).find(is_unused).unwrap_or_default();

        incidents.push(Incident { id, ..incident });
        incidents.len() - 1
    }

    /// Counts requests that have just failed, if there is an outage.
    ///
    /// The revision stays, so the other monitors learn the number with the next change, such as the
    /// end of the outage.
    pub(crate) fn count_failures(&mut self, failed: u64) {
        // Nobody counts requests to a node that is down, so zero does not mean that none failed.
        if failed == 0 {
            return;
        }

        for holding in self.holding.values_mut().filter(|holding| holding.is_outage) {
            holding.failed_requests += failed;
        }
        for incident in &mut self.shared.incidents {
            if incident.ended.is_none() && incident.outage {
                let counted = incident.failed_requests.unwrap_or_default();
                incident.failed_requests = Some(counted.saturating_add(failed));
            }
        }
    }

    /// Adds what another monitor knows.
    pub(crate) fn merge(&mut self, other: MonitorsState) {
        self.change(|this| {
            if other.settings_time > this.shared.settings_time {
                this.shared.settings = other.settings;
                this.shared.settings_time = other.settings_time;
            }

            for theirs in other.incidents.into_iter().take(INCIDENTS_MAX) {
                if !theirs.refuted {
                    this.merge_incident(theirs);
                }
            }
        });
    }

    /// Merges an incident of another monitor into the closest match in this monitor's list.
    fn merge_incident(&mut self, theirs: Incident) {
        let matches = self.shared.incidents.iter_mut().filter(|ours| ours.is_same(&theirs));
        let Some(ours) = matches.min_by_key(|ours| ours.started.abs_diff(theirs.started)) else {
            // An ongoing incident is not copied: if it is ongoing here too, this monitor opens it.
            if theirs.ended.is_some() {
                self.push(theirs);
            }
            return;
        };

        // If the incident was ongoing when this monitor stopped, only the others saw it end.
        let is_from_earlier_run = ours.ended.is_none() && !self.last_held.contains_key(&ours.id);
        if is_from_earlier_run && theirs.ended.is_some() {
            ours.ended = theirs.ended;
            ours.next_step = None;
        }
        ours.merge(&theirs);
    }

    pub(crate) fn set_settings(&mut self, now: u64, settings: AlertSettings) {
        self.change(|this| {
            this.shared.settings = settings;

            // The later time wins a merge, so it must increase even if this clock is behind.
            this.shared.settings_time = now.max(this.shared.settings_time.saturating_add(1));
        });
    }

    /// Records that the alert about `incident`, as it was, has been sent.
    pub(crate) fn mark_alerted(&mut self, incident: &Incident) {
        self.change(|this| {
            let incidents = &mut this.shared.incidents;
            if let Some(current) = incidents.iter_mut().find(|known| known.id == incident.id) {
                current.alerted = current.alerted.max(Some(incident.alert()));
            }
        });
    }

    /// Returns the incidents whose alerts this monitor should send `now`. The delay begins with the
    /// first call that finds an alert unsent.
    ///
    /// `rank` is the number of monitors that may send an alert before this one.
    pub(crate) fn due_alerts(&mut self, now: u64, rank: usize) -> Vec<Incident> {
        let unsent = self.shared.incidents.iter().filter(|incident| incident.needs_alert(now));
        let mut due: Vec<Incident> = unsent.cloned().collect();

        let alert_key = |incident: &Incident| (incident.id, incident.alert());
        self.due_since.retain(|key, _| due.iter().any(|incident| alert_key(incident) == *key));

        // Without a webhook, alerts are due at once and count as sent. So a webhook that is set
        // later only receives what happens from then on.
        let delay =
            if self.shared.settings.webhook.is_some() { rank as u64 * ALERT_STAGGER } else { 0 };
        due.retain(|incident| {
            let since = *self.due_since.entry(alert_key(incident)).or_insert(now);
            now.abs_diff(since) >= delay
        });
        due
    }

    /// Returns the incidents that a receiver without a memory must be reminded of `now`: the latest
    /// of each kind and node, unless it ended a while ago.
    pub(crate) fn repeated_alerts(&self, now: u64) -> Vec<Incident> {
        let mut incidents: Vec<_> = self.shared.incidents.iter().collect();
        incidents.sort_by_key(|incident| incident.ended.unwrap_or(u64::MAX));
        let latest: BTreeMap<_, _> = incidents
            .into_iter()
            .map(|incident| ((&incident.kind, &incident.node), incident))
            .collect();

        let is_current = |incident: &&Incident| {
            incident.ended.is_none_or(|ended| now.saturating_sub(ended) < RESOLVED_REPEATED)
        };
        latest.into_values().filter(is_current).cloned().collect()
    }
}

#[cfg(test)]
mod tests;
