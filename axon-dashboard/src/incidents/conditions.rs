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
    pub(super) cause: String,
    pub(super) next_step: String,
    /// How long the condition must hold before it opens an incident; `None` if it opens none.
    pub(super) pending_for: Option<u64>,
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
        let cause = if is_outage && cluster.health == HealthState::NoQuorum {
            lost_quorum_cause(observer, cluster)
        } else {
            finding.text.clone()
        };

        // Without a quorum, the outage names the missing members, so they open no incidents of
        // their own. The condition still holds, so that an earlier incident continues.
        let is_explained = cluster.health == HealthState::NoQuorum && is_missing_member(finding);
        let pending_for = finding.alert_after_seconds.saturating_mul(SECOND);

        conditions.push(Condition {
            kind: finding.kind.clone(),
            node: finding.member.clone(),
            is_outage,
            severity,
            cause,
            next_step: finding.remedy.clone(),
            pending_for: (!is_explained).then_some(pending_for),
        });
    }
    conditions
}

fn is_missing_member(finding: &Finding) -> bool {
    finding.kind == "member_unreachable"
}

/// Returns a sentence that names the voters whose absence cost the cluster its quorum.
fn lost_quorum_cause(observer: Option<&str>, cluster: &Cluster) -> String {
    let mut missing: Vec<&str> = Vec::new();
    for finding in &cluster.findings {
        if let Some(name) = &finding.member
            && is_missing_member(finding)
            && cluster.voters.contains(name)
        {
            missing.push(name);
        }
    }

    let voters = match missing.as_slice() {
        [] => "a majority of the voters".to_owned(),
        [only] => (*only).to_owned(),
        [others @ .., last] => format!("{} and {last}", others.join(", ")),
    };

    // A node that is cut off cannot know whether the others have a quorum.
    match observer {
        Some(name) => format!("{name} lost the quorum because it could not reach {voters}"),
        None => format!("the cluster lost its quorum because {voters} became unreachable"),
    }
}
