//! Tracks how long each finding has lasted, and logs when it begins and ends.

use crate::runtime;
use crate::status::Finding;
use crate::status::Severity::Info;
use std::time::Duration;
use tokio::time::Instant;

/// How long a finding must last before it is reported.
pub(super) const REPORTED_AFTER: Duration = Duration::from_millis(1_500);

/// The findings of the last check.
#[derive(Default)]
pub(super) struct Ongoing(Vec<TimedFinding>);

struct TimedFinding {
    finding: Finding,
    /// When it was first found, without interruption since.
    since: Instant,
}

impl Ongoing {
    /// Replaces the findings by the `current` ones. Those that continue keep their start time.
    pub(super) fn update(&mut self, current: Vec<Finding>) {
        let before = std::mem::take(&mut self.0);
        for finding in current {
            let known = before.iter().find(|known| known.finding.is_same(&finding));
            let since = known.map_or_else(runtime::now, |known| known.since);
            self.0.push(TimedFinding { finding, since });
        }
    }

    /// Returns the findings that have lasted long enough to be reported.
    pub(super) fn lasting(&self) -> Vec<Finding> {
        let lasting = self.0.iter().filter(|timed| timed.since.elapsed() >= REPORTED_AFTER);
        lasting.map(|timed| timed.finding.clone()).collect()
    }

    /// Returns the findings that have lasted long enough for an alert.
    pub(super) fn alerts(&self) -> Vec<Finding> {
        let due = self.0.iter().filter(|TimedFinding { finding, since }| {
            finding.severity > Info && since.elapsed().as_secs() >= finding.alert_after_seconds
        });
        due.map(|timed| timed.finding.clone()).collect()
    }
}

/// Logs the warnings and critical findings that have begun or ended.
pub(super) fn log_changes(before: &[Finding], after: &[Finding]) {
    let is_missing_from = |finding: &Finding, list: &[Finding]| {
        finding.severity > Info && !list.iter().any(|known| known.is_same(finding))
    };

    for finding in after.iter().filter(|finding| is_missing_from(finding, before)) {
        tracing::warn!(finding = finding.kind, "{}; {}", finding.text, finding.remedy);
    }
    for finding in before.iter().filter(|finding| is_missing_from(finding, after)) {
        tracing::info!(finding = finding.kind, "resolved: {}", finding.text);
    }
}
