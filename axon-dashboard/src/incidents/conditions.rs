//! Turns findings, the problems that `axon-core` sees in the health of a cluster, into the
//! conditions of incidents. Pure.

use crate::wire::{Cluster, Severity};
use axon_core::status::{self, Finding, HealthState};

/// Times are in milliseconds.
pub(super) const SECOND: u64 = 1_000;

/// Something that needs attention now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Condition {
    pub(super) kind: String,
    pub(super) node: Option<String>,
    pub(super) is_outage: bool,
    pub(super) severity: Severity,
    pub(super) causes: Vec<String>,
    pub(super) next_step: String,
    /// How long the condition must hold before it opens an incident.
    pub(super) pending_for: u64,
}

/// Returns what needs attention, as the monitor on the node `observer` sees it.
pub(crate) fn conditions(observer: Option<&str>, cluster: &Cluster) -> Vec<Condition> {
    let mut conditions = Vec::new();
    for finding in &cluster.findings {
        let severity = match finding.severity {
            status::Severity::Info => continue,
            status::Severity::Warning => Severity::Warning,
            status::Severity::Critical => Severity::Error,
        };

        // The finding of an outage is named after the health state, such as `no_quorum`.
        let is_outage = finding.kind == cluster.health.as_str();
        let causes = if is_outage {
            outage_causes(observer, cluster, finding)
        } else {
            vec![finding.text.clone()]
        };

        // Without a quorum, the outage names the missing members, so they open no incidents of
        // their own. The condition still holds, so that an earlier incident continues.
        let is_explained = cluster.health == HealthState::NoQuorum && is_missing_member(finding);
        let pending_seconds = if is_explained { u64::MAX } else { finding.alert_after_seconds };

        conditions.push(Condition {
            kind: finding.kind.clone(),
            node: finding.member.clone(),
            is_outage,
            severity,
            causes,
            next_step: finding.remedy.clone(),
            pending_for: pending_seconds.saturating_mul(SECOND),
        });
    }
    conditions
}

fn is_missing_member(finding: &Finding) -> bool {
    finding.kind == "member_unreachable"
}

/// Returns the voters that are missing, and then the `outage` itself.
fn outage_causes(observer: Option<&str>, cluster: &Cluster, outage: &Finding) -> Vec<String> {
    let is_of_voter = |finding: &Finding| {
        finding.member.as_ref().is_some_and(|name| cluster.voters.contains(name))
    };
    let missing = cluster
        .findings
        .iter()
        .filter(|finding| is_missing_member(finding) && is_of_voter(finding));
    let mut causes: Vec<_> = missing.map(|finding| finding.text.clone()).collect();

    // A node that is cut off cannot know whether the others have a quorum.
    causes.push(match observer {
        Some(name) if cluster.health == HealthState::NoQuorum => {
            format!("{}, as seen from {name}", outage.text)
        }
        _ => outage.text.clone(),
    });
    causes
}
