//! Merges the incidents that several monitors have recorded. Pure.
//!
//! A record is a period in which a monitor saw a condition hold. Records of the same condition that
//! overlap become one, which covers them all. So:
//!
//! * An incident never covers a time at which nobody saw its condition.
//! * Monitors that have merged each other's ended records agree, in whatever order they did.
//! * Merging a record again changes nothing.

use super::conditions::SECOND;
use crate::wire::Incident;

/// How far apart two monitors may see the same incident.
pub(super) const SKEW: u64 = 2 * SECOND;

/// Returns `ours` with what another monitor has recorded.
pub(super) fn merge(ours: Vec<Incident>, theirs: &[Incident]) -> Vec<Incident> {
    let mut merged = ours;
    for other in theirs.iter().filter(|other| !other.refuted) {
        // The other monitor may yet refute an ongoing incident, so that is neither copied nor
        // allowed to extend one that has ended. If it is ongoing here too, this monitor opens it.
        let same: Vec<&Incident> = merged.iter().filter(|known| known.is_same(other)).collect();
        let is_only_ongoing_here =
            !same.is_empty() && same.iter().all(|known| known.ended.is_none());
        if other.ended.is_some() || is_only_ongoing_here {
            add(&mut merged, other.clone());
        }
    }
    merged
}

/// Adds `incident` to `incidents`. It becomes one with the records that it overlaps, and takes the
/// id and the cause of the first. Otherwise it gets an unused id.
pub(super) fn add(incidents: &mut Vec<Incident>, incident: Incident) {
    let Some(first) = incidents.iter().position(|known| known.is_same(&incident)) else {
        // The id is the start time, or the next unused number after it.
        let is_unused = |id: &u64| incidents.iter().all(|known| known.id != *id);
        let id = (incident.started..=u64::MAX).find(is_unused).unwrap_or_default();
        incidents.push(Incident { id, ..incident });
        return;
    };

    let mut union = incidents.remove(first);
    union.cover(&incident);
    for known in incidents.extract_if(.., |known| known.is_same(&incident)) {
        union.cover(&known);
    }
    incidents.insert(first, union);
}

impl Incident {
    /// Returns whether `other` is another record of this incident.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        let lasts_until = |incident: &Self, time: u64| {
            incident.ended.is_none_or(|ended| ended.saturating_add(SKEW) >= time)
        };
        let overlaps = lasts_until(self, other.started) && lasts_until(other, self.started);
        self.kind == other.kind && self.node == other.node && overlaps && !self.refuted
    }

    /// Extends this record by another one of the same incident. If either is ongoing, so is this.
    fn cover(&mut self, other: &Self) {
        self.started = self.started.min(other.started);
        self.ended = self.ended.zip(other.ended).map(|(ours, theirs)| ours.max(theirs));
        self.severity = self.severity.max(other.severity);
        self.failed_requests = self.failed_requests.max(other.failed_requests);

        // While the incident is ongoing here, this monitor has yet to announce its end, even if
        // another one has announced its own.
        self.alerted = self.alerted.max(other.alerted).min(Some(self.alert()));
    }
}
