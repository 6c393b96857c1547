//! Incidents: periods in which the cluster or a node needed attention. Pure.
//!
//! A [condition](conditions) that holds for long enough opens an incident. The incident ends when
//! the condition has been absent for [`QUIET`]. It counts as an outage if the cluster takes no
//! writes.
//!
//! * Each monitor decides by itself what is ongoing, and [merges](Incidents::merge) the lists of
//!   the others. That is how it learns what happened while it was down, and which alerts were sent.
//! * A monitor records only what it has seen. When it stops, its ongoing incidents end. They
//!   continue if another monitor has seen them last. An outage that ends in this way is kept from
//!   the others until it is known that the node was not merely cut off.
//! * Every monitor is prepared to send every alert, but first waits one [`ALERT_STAGGER`] for each
//!   reachable monitor with a lower node id. So normally one monitor sends an alert, the next one
//!   takes over if that fails, and each side of a partition sends its own.
//! * An outage is compared with the [`Availability`] that all monitors have seen. It is refuted if
//!   the others took writes meanwhile, and added afterwards if no monitor ran.
//! * The latest [`INCIDENTS_MAX`] are kept.

mod conditions;
mod merge;

pub(crate) use conditions::conditions;

use crate::availability::{Availability, GAP_MIN};
use crate::report::MonitorsState;
use crate::wire::{Alert, AlertSettings, Incident, Severity};
use axon_core::status::HealthState;
use conditions::{Condition, SECOND};
use merge::{SKEW, add, merge};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

const INCIDENTS_MAX: usize = 100;
const CAUSE_BYTES_MAX: usize = 300;

/// An incident ends when its condition has been absent for this long. If the condition returns
/// earlier, the incident continues.
const QUIET: u64 = 5 * SECOND;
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

    fn condition(&self) -> ConditionKey {
        (self.kind.clone(), self.node.clone())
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

        let uncovered = availability.uncovered(self.started..ended, QUIET).unwrap_or_default();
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
}

/// The kind of a condition, and its node.
type ConditionKey = (String, Option<String>);

/// How the previous run of a monitor ended.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct LastRun {
    /// When the condition of each ongoing or unconfirmed incident last held, by its id.
    last_held: BTreeMap<u64, u64>,
    /// Whether it was stopped on purpose. The time until the next start is then no outage.
    was_stopped: bool,
}

/// The incidents and the alert settings of a monitor. Times are milliseconds since 1970.
#[derive(Debug)]
pub(crate) struct Incidents {
    shared: MonitorsState,
    /// Increases whenever the others should learn of a change of `shared`.
    revision: u64,
    /// The conditions that hold.
    holding: BTreeMap<ConditionKey, ActiveCondition>,
    pub(crate) availability: Availability,
    /// When this monitor started.
    started: u64,
    /// Whether the time before that has yet to be checked for an outage.
    is_start_unchecked: bool,
    /// When the condition of each ongoing incident last held.
    last_held: BTreeMap<ConditionKey, u64>,
    /// The ids of the incidents that ended only because this monitor stopped.
    interrupted: BTreeSet<u64>,
    /// The ids of the interrupted outages that have yet to be compared with the availability.
    unconfirmed: BTreeSet<u64>,
    /// When this monitor last saw an outage, or else started.
    last_outage: u64,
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
    pub(crate) fn new(
        mut shared: MonitorsState,
        availability: Availability,
        last_run: &LastRun,
        now: u64,
    ) -> Self {
        let mut interrupted = BTreeSet::new();
        let mut unconfirmed = BTreeSet::new();
        for incident in &mut shared.incidents {
            let last_held = last_run.last_held.get(&incident.id).copied();
            if incident.ended.is_none() {
                incident.ended = last_held.max(Some(incident.started));
                incident.next_step = None;
            } else if last_held.is_none() {
                continue;
            }

            interrupted.insert(incident.id);
            if incident.outage {
                unconfirmed.insert(incident.id);
            }
        }

        Self {
            shared,
            // Other monitors may remember a revision of an earlier run. If it recurred, they would
            // take this state for one that they already have. It does not, unless that run made
            // more than 1,000 changes for each millisecond.
            revision: now * 1_000,
            holding: BTreeMap::new(),
            availability,
            started: now,
            is_start_unchecked: !last_run.was_stopped,
            last_held: BTreeMap::new(),
            interrupted,
            unconfirmed,
            last_outage: now,
            due_since: BTreeMap::new(),
        }
    }

    pub(crate) fn shared(&self) -> &MonitorsState {
        &self.shared
    }

    /// Returns what the other monitors may learn.
    pub(crate) fn for_others(&self) -> MonitorsState {
        let mut shared = self.shared.clone();
        shared.incidents.retain(|incident| !self.unconfirmed.contains(&incident.id));
        shared
    }

    /// Returns what the next run needs to know if this one ends now.
    pub(crate) fn last_run(&self, was_stopped: bool) -> LastRun {
        let last_held = |incident: &Incident| {
            let time = match incident.ended {
                None => self.last_held.get(&incident.condition()).copied(),
                Some(ended) if self.unconfirmed.contains(&incident.id) => Some(ended),
                Some(_) => None,
            };
            Some((incident.id, time?))
        };
        let last_held = self.shared.incidents.iter().filter_map(last_held).collect();
        LastRun { last_held, was_stopped }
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

        if conditions.iter().any(|condition| condition.is_outage) {
            self.last_outage = now;
        } else {
            self.availability.record(now);
        }
        self.confirm_outages(now);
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
        let key = (kind.clone(), node.clone());
        let first = ActiveCondition { since: now, is_outage, failed_requests: 0 };
        let holding = *self.holding.entry(key.clone()).or_insert(first);

        // A member that was down during an outage gets the usual time to return after it.
        if condition.pending_for.is_none() {
            self.holding.remove(&key);
        }
        let held_for = now.saturating_sub(holding.since);
        let is_pending = condition.pending_for.is_none_or(|pending_for| held_for < pending_for);

        let incidents = &mut self.shared.incidents;
        let is_ongoing = |known: &Incident| known.ended.is_none() && known.condition() == key;
        if !is_pending && !incidents.iter().any(is_ongoing) {
            let incident = Incident {
                node,
                outage: is_outage,
                cause: cause[..cause.floor_char_boundary(CAUSE_BYTES_MAX)].to_owned(),
                failed_requests: (holding.failed_requests > 0).then_some(holding.failed_requests),
                ..Incident::new(&kind, holding.since)
            };
            add(incidents, incident);
        }

        if let Some(incident) = incidents.iter_mut().find(|known| is_ongoing(known)) {
            incident.extend(condition);
            self.last_held.insert(key, now);
        }
    }

    /// Ends the incidents whose conditions have been absent for [`QUIET`].
    fn end_quiet_incidents(&mut self, now: u64) {
        let incidents = &mut self.shared.incidents;
        for incident in incidents.iter_mut().filter(|incident| incident.ended.is_none()) {
            let key = incident.condition();
            let last_held = self.last_held.get(&key).copied().unwrap_or(incident.started);

            // This monitor knows nothing of the time before it started.
            let quiet_for = now.abs_diff(last_held).min(now.abs_diff(self.started));
            if quiet_for >= QUIET {
                incident.end(last_held, &self.availability);
                self.last_held.remove(&key);
                self.interrupted.remove(&incident.id);
            }
        }

        // A refuted outage whose alert is firing stays until its resolution has been sent.
        incidents.retain(|incident| !incident.refuted || incident.alerted == Some(Alert::Firing));
    }

    /// Narrows or refutes the interrupted outages, once the other monitors have had time to report
    /// what they saw.
    fn confirm_outages(&mut self, now: u64) {
        if self.unconfirmed.is_empty() || now.abs_diff(self.last_outage) < QUIET {
            return;
        }

        let unconfirmed = std::mem::take(&mut self.unconfirmed);
        for incident in &mut self.shared.incidents {
            if let Some(ended) = incident.ended
                && unconfirmed.contains(&incident.id)
            {
                incident.end(ended, &self.availability);
            }
        }
        self.revision += 1;
    }

    /// Adds an outage if nobody saw the cluster take writes around this monitor's start.
    ///
    /// Later gaps are ignored: a running monitor sees outages itself, so they are clock jumps.
    fn add_unobserved_outage(&mut self, now: u64) {
        if !self.is_start_unchecked {
            return;
        }

        let contains_start = |gap: &Range<u64>| (gap.start..=gap.end).contains(&self.started);
        let Some(gap) = self.availability.gaps().find(contains_start) else { return };

        // Give the other monitors time to report what they saw.
        if now < gap.end + QUIET {
            return;
        }
        self.is_start_unchecked = false;

        if gap.end - gap.start < UNOBSERVED_MIN {
            return;
        }

        let outage = Incident {
            outage: true,
            severity: Severity::Error,
            ended: Some(gap.end),
            cause: "a majority of the voters was down".into(),
            ..Incident::new(HealthState::NoQuorum.as_str(), gap.start)
        };
        self.change(|this| add(&mut this.shared.incidents, outage));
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

            let theirs = &other.incidents[..other.incidents.len().min(INCIDENTS_MAX)];
            this.continue_interrupted(theirs);
            this.shared.incidents = merge(std::mem::take(&mut this.shared.incidents), theirs);
        });
    }

    /// Continues the interrupted incidents that are still ongoing among `theirs`.
    fn continue_interrupted(&mut self, theirs: &[Incident]) {
        for other in theirs.iter().filter(|other| other.ended.is_none()) {
            let incidents = &mut self.shared.incidents;
            let is_continued =
                |ours: &&Incident| self.interrupted.contains(&ours.id) && ours.is_same(other);
            let Some(ours) = incidents.iter().find(is_continued).cloned() else { continue };

            // Unless the condition holds here as well, the incident ends again where it did.
            self.interrupted.remove(&ours.id);
            self.last_held.entry(ours.condition()).or_insert(ours.ended.unwrap_or(ours.started));
            add(incidents, Incident { ended: None, ..ours });
        }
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
        let mut due: Vec<Incident> =
            unsent.filter(|incident| !self.may_continue(incident, now)).cloned().collect();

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

    /// Returns whether an interrupted `incident` must not be announced as resolved yet: this monitor
    /// has only just started, or sees its condition again.
    fn may_continue(&self, incident: &Incident, now: u64) -> bool {
        let has_just_started = now.abs_diff(self.started) < ALERT_STAGGER;
        let is_unsettled = has_just_started || self.holding.contains_key(&incident.condition());
        incident.ended.is_some() && self.interrupted.contains(&incident.id) && is_unsettled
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
            let is_recent = |ended| now.saturating_sub(ended) < RESOLVED_REPEATED;
            incident.ended.is_none_or(is_recent) && !self.may_continue(incident, now)
        };
        latest.into_values().filter(is_current).cloned().collect()
    }
}

#[cfg(test)]
mod restart_tests;
#[cfg(test)]
mod tests;
