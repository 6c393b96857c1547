//! The verdict on a cluster, and the findings that follow from the reports of several members.

use super::Severity::{Critical, Info, Warning};
use super::{
    ClusterView, DiskState, Finding, FindingKind, Health, HealthState, MemberView, VoterCount,
};
use crate::types::NodeId;
use std::cmp::Reverse;

/// The fewest voters that tolerate a failure.
const REDUNDANT_VOTERS: usize = 3;

/// What the checks look at.
struct ClusterFacts<'a> {
    view: &'a ClusterView,
    voters: VoterCount,
    leader: Option<NodeId>,
    failures_tolerated: usize,
    /// Why there are no writes; `None` if there are.
    outage: Option<HealthState>,
}

/// Returns the text of a finding, if there is one.
enum ClusterCheck {
    Cluster(fn(&ClusterFacts<'_>) -> Option<String>),
    EachMember(fn(&ClusterFacts<'_>, &MemberView) -> Option<String>),
}

const RULES: &[(FindingKind, ClusterCheck)] = &[
    (
        FindingKind {
            name: HealthState::NoQuorum.as_str(),
            severity: Critical,
            alert_after_seconds: 3,
            meaning: "Too few voters are reachable. Writes and linearizable reads fail.",
            remedy: "start the voters that are down, or repair the network; if they are lost, or \
                     still corrupt after a restart, see `axon-server recover --help`",
        },
        ClusterCheck::Cluster(no_quorum),
    ),
    (
        FindingKind {
            name: "not_joined",
            severity: Critical,
            alert_after_seconds: 30,
            meaning: "The node has not joined a cluster yet, so it doesn't know of any members.",
            remedy: "at the first start, run `axon-server create-cluster` once; otherwise see \
                     `/readyz` for what the node is waiting for, and check that its data directory \
                     is mounted. If all of them were lost, run `axon-server restore` on one node",
        },
        ClusterCheck::Cluster(not_joined),
    ),
    (
        FindingKind {
            name: HealthState::NoLeader.as_str(),
            severity: Critical,
            alert_after_seconds: 3,
            meaning: "Enough voters are reachable, but there is no leader. Writes are delayed or \
                      fail.",
            remedy: "an election normally takes about a second; if the problem persists, check the \
                     voters' logs and the network between them",
        },
        ClusterCheck::Cluster(no_leader),
    ),
    (
        FindingKind {
            name: HealthState::ReadOnly.as_str(),
            severity: Critical,
            alert_after_seconds: 3,
            meaning: "Enough voters are reachable, but too few of them can accept writes, or the \
                      store-wide quota is full.",
            remedy: "see the other findings for the cause; you can still delete keys when the \
                     disks or the quota are full",
        },
        ClusterCheck::Cluster(read_only),
    ),
    (
        FindingKind {
            name: "no_fault_tolerance",
            severity: Warning,
            alert_after_seconds: 300,
            meaning: "Writes will stop if one more voter fails.",
            remedy: "don't stop any voter; repair or replace the failed voters, or add a voter \
                     with `axon member invite`",
        },
        ClusterCheck::Cluster(no_fault_tolerance),
    ),
    (
        FindingKind {
            name: "single_voter",
            severity: Info,
            alert_after_seconds: 0,
            meaning: "The cluster has only one voter, so it is unavailable whenever that voter is \
                      down.",
            remedy: "add members with `axon member invite` until there are three, and run `axon \
                     config set voters 3` if you have lowered that setting",
        },
        ClusterCheck::Cluster(single_voter),
    ),
    (
        FindingKind {
            name: "member_unreachable",
            severity: Warning,
            alert_after_seconds: 10,
            meaning: "No other member can reach this member, and it is not a standby.",
            remedy: "start NAME, or check its network; if it is permanently lost and the other \
                     members have a quorum, start an empty node with the same settings plus \
                     `replace`, and also set `join` unless the node uses `members`. If it joined \
                     by invitation, remove the member and invite it again instead",
        },
        ClusterCheck::EachMember(member_unreachable),
    ),
    (
        FindingKind {
            name: "partial_partition",
            severity: Warning,
            alert_after_seconds: 10,
            meaning: "A member cannot reach a peer that other members can reach, or can reach it \
                      only over a connection that is already open.",
            remedy: "check the routes, the firewall and the MTU between these members",
        },
        ClusterCheck::Cluster(partial_partition),
    ),
    (
        FindingKind {
            name: "member_not_ready",
            severity: Warning,
            alert_after_seconds: 30,
            meaning: "A member cannot serve requests, although the cluster is accepting writes.",
            remedy: "send its clients to other nodes, and don't restart any other voter until NAME \
                     is ready",
        },
        ClusterCheck::EachMember(member_not_ready),
    ),
    (
        FindingKind {
            name: "disk_full",
            severity: Critical,
            alert_after_seconds: 3,
            meaning: "A member does not have enough disk space for writes.",
            remedy: "expand the disk on NAME, free up space, or delete keys; `axon du` shows what \
                     is using space in the store",
        },
        ClusterCheck::EachMember(disk_full),
    ),
    (
        FindingKind {
            name: "disk_stalled",
            severity: Critical,
            alert_after_seconds: 3,
            meaning: "A disk write on a member is not completing.",
            remedy: "check the Axon log, the disk, the free inodes and the kernel log on NAME",
        },
        ClusterCheck::EachMember(disk_stalled),
    ),
    (
        FindingKind {
            name: "directory_deleted",
            severity: Critical,
            alert_after_seconds: 0,
            meaning: "A running member's files were deleted or moved. The member no longer \
                      acknowledges writes, and will lose its data when it stops.",
            remedy: "take a local backup from NAME (`axon backup save --local`) before you stop \
                     it; then replace the member, or restore the backup if no other member still \
                     has its files",
        },
        ClusterCheck::EachMember(directory_deleted),
    ),
    (
        FindingKind {
            name: "secret_missing",
            severity: Warning,
            alert_after_seconds: 300,
            meaning: "All running members joined by invitation. None of them has the cluster \
                      secret, so they cannot renew certificates or invite nodes.",
            remedy: "restart one member with the cluster secret instead of its invitation",
        },
        ClusterCheck::Cluster(secret_missing),
    ),
    (
        FindingKind {
            name: "mixed_versions",
            severity: Info,
            alert_after_seconds: 0,
            meaning: "The members are running different versions of Axon.",
            remedy: "upgrade the remaining members one at a time, then check `axon upgrade status`",
        },
        ClusterCheck::Cluster(mixed_versions),
    ),
];

/// Returns the kinds of findings that [`ClusterView::health`] derives.
pub(crate) fn kinds() -> impl Iterator<Item = FindingKind> {
    RULES.iter().map(|(kind, _)| *kind)
}

impl ClusterView {
    /// Returns the health of the cluster. It depends on nothing but this view.
    #[must_use]
    pub fn health(&self) -> Health {
        let facts = ClusterFacts::of(self);
        let findings = facts.findings();

        let needs_attention = findings.iter().any(|finding| finding.severity > Info);
        let state = match facts.outage {
            Some(outage) => outage,
            None if needs_attention => HealthState::Degraded,
            None => HealthState::Healthy,
        };

        Health {
            state,
            writable: facts.outage.is_none(),
            failures_tolerated: facts.failures_tolerated,
            leader: facts.leader,
            voters: facts.voters,
            summary: facts.summary(state),
            findings,
        }
    }
}

impl<'a> ClusterFacts<'a> {
    fn of(view: &'a ClusterView) -> Self {
        let voters = view.count_voters();
        let has_quorum = voters.online >= voters.needed;
        let leader = if has_quorum { view.leader() } else { None };

        let outage = if !has_quorum {
            Some(HealthState::NoQuorum)
        } else if voters.working < voters.needed || is_split(view) || view.is_store_full() {
            Some(HealthState::ReadOnly)
        } else if leader.is_none() {
            Some(HealthState::NoLeader)
        } else {
            None
        };

        Self { view, voters, leader, failures_tolerated: view.failures_tolerated(), outage }
    }

    /// Returns the findings of the rules and of the members, each once, most severe first.
    fn findings(&self) -> Vec<Finding> {
        let mut findings = Vec::new();
        for (kind, check) in RULES {
            match check {
                ClusterCheck::Cluster(check) => {
                    findings.extend(check(self).map(|text| kind.finding(None, text)));
                }
                ClusterCheck::EachMember(check) => {
                    for member in &self.view.members {
                        let text = check(self, member);
                        findings.extend(text.map(|text| kind.finding(Some(&member.name), text)));
                    }
                }
            }
        }

        for reported in self.view.reports().flat_map(|(_, report)| &report.findings) {
            if !findings.iter().any(|known| known.is_same(reported)) {
                findings.push(reported.clone());
            }
        }

        findings.sort_by_key(|finding| Reverse(finding.severity));
        findings
    }

    fn summary(&self, state: HealthState) -> String {
        let VoterCount { total, online, working, needed } = self.voters;
        let mut voters = format!("{online} of {total} voters online");
        if working < online {
            voters = format!("{voters}, {working} able to write");
        }

        let tolerance = match self.failures_tolerated {
            0 => "one more failure will stop writes".to_owned(),
            1 => "the cluster can tolerate 1 more failure".to_owned(),
            more => format!("the cluster can tolerate {more} more failures"),
        };

        match state {
            HealthState::Healthy if total < REDUNDANT_VOTERS => {
                format!("No redundancy. {voters}; any failure will stop writes.")
            }
            HealthState::Healthy => format!("Healthy. {voters}; {tolerance}."),
            HealthState::Degraded if self.failures_tolerated == 0 => {
                format!("Degraded. {voters}; writes continue, but one more failure will stop them.")
            }
            HealthState::Degraded => {
                format!("Degraded. {voters}; writes continue, and {tolerance}.")
            }
            HealthState::ReadOnly => format!("Read-only. {voters}; writes are rejected."),
            HealthState::NoLeader => "Electing a leader.".to_owned(),
            HealthState::NoQuorum if total == 0 => {
                "This node has not joined a cluster yet.".to_owned()
            }
            HealthState::NoQuorum => format!(
                "No quorum. {voters}, {needed} needed; writes and linearizable reads are rejected."
            ),
        }
    }

    /// Returns the names of the voters that do not work.
    fn failed_voters(&self) -> String {
        let failed = self.view.voters().filter(|voter| !self.view.is_working(voter.id));
        failed.map(|voter| voter.name.as_str()).collect::<Vec<_>>().join(", ")
    }
}

/// Reports whether another history keeps this cluster from serving. A follower stops only itself.
fn is_split(view: &ClusterView) -> bool {
    let is_fenced = |id| view.report(id).is_some_and(|report| report.is_split);
    match view.leader() {
        Some(leader) => is_fenced(leader),
        None => view.voters().any(|voter| is_fenced(voter.id)),
    }
}

fn no_quorum(facts: &ClusterFacts<'_>) -> Option<String> {
    let VoterCount { total, online, needed, .. } = facts.voters;
    if facts.outage != Some(HealthState::NoQuorum) || total == 0 {
        return None;
    }
    Some(format!("no quorum: {online} of {total} voters are reachable, {needed} needed"))
}

fn not_joined(facts: &ClusterFacts<'_>) -> Option<String> {
    (facts.voters.total == 0).then(|| "this node has not joined a cluster yet".into())
}

fn no_leader(facts: &ClusterFacts<'_>) -> Option<String> {
    (facts.outage == Some(HealthState::NoLeader)).then(|| "no leader has been elected".into())
}

fn read_only(facts: &ClusterFacts<'_>) -> Option<String> {
    if facts.outage != Some(HealthState::ReadOnly) {
        return None;
    }
    if is_split(facts.view) {
        return Some("calls are rejected, because the data may not be the newest".into());
    }
    if facts.view.is_store_full() {
        return Some("writes that add data are rejected, because the store's quota is full".into());
    }

    let VoterCount { total, working, needed, .. } = facts.voters;
    let failed = facts.failed_voters();
    Some(format!("{working} of {total} voters can write, {needed} needed; {failed} cannot write"))
}

fn no_fault_tolerance(facts: &ClusterFacts<'_>) -> Option<String> {
    let VoterCount { total, working, needed, .. } = facts.voters;

    // `single_voter` and the outages cover these cases.
    let has_own_finding = total < 2 || working < needed;
    if facts.failures_tolerated > 0 || has_own_finding {
        return None;
    }

    let cause = if working < total {
        format!("{} cannot write", facts.failed_voters())
    } else if total < REDUNDANT_VOTERS {
        "both voters are needed".into()
    } else {
        "some voters cannot reach each other".into()
    };
    Some(format!("one more voter failure will stop writes: {cause}"))
}

fn single_voter(facts: &ClusterFacts<'_>) -> Option<String> {
    (facts.voters.total == 1)
        .then(|| "the cluster has only one voter, which is a single point of failure".into())
}

fn member_unreachable(facts: &ClusterFacts<'_>, member: &MemberView) -> Option<String> {
    if member.is_standby || facts.view.is_online(member.id) {
        return None;
    }

    let name = &member.name;
    Some(match &member.error {
        Some(error) => format!("{name} is unreachable: {error}"),
        None => format!("{name} is unreachable"),
    })
}

fn partial_partition(facts: &ClusterFacts<'_>) -> Option<String> {
    let view = facts.view;
    let online: Vec<_> = view.members.iter().filter(|member| view.is_online(member.id)).collect();

    let mut cuts = Vec::new();
    for from in &online {
        let Some(report) = &from.report else { continue };
        if report.unreachable.is_empty() && report.undialable.is_empty() {
            continue;
        }

        for to in online.iter().filter(|to| view.is_cut(from.id, to.id)) {
            cuts.push(format!("{} cannot reach {}", from.name, to.name));
        }
        for to in online.iter().filter(|to| view.cannot_dial(from.id, to.id)) {
            cuts.push(format!("{} cannot open a new connection to {}", from.name, to.name));
        }
    }
    (!cuts.is_empty()).then(|| cuts.join("; "))
}

fn member_not_ready(facts: &ClusterFacts<'_>, member: &MemberView) -> Option<String> {
    let reason = member.report.as_ref()?.unready.as_ref()?;

    // In these cases another finding names the cause.
    if facts.outage.is_some() || !facts.view.is_working(member.id) {
        return None;
    }
    Some(format!("{} is not ready: {reason}", member.name))
}

fn disk_full(_: &ClusterFacts<'_>, member: &MemberView) -> Option<String> {
    let is_full = member.report.as_ref()?.disk == DiskState::Full;
    is_full.then(|| format!("{} does not have enough disk space for writes", member.name))
}

fn disk_stalled(_: &ClusterFacts<'_>, member: &MemberView) -> Option<String> {
    let is_stalled = member.report.as_ref()?.disk == DiskState::Stalled;
    is_stalled.then(|| format!("disk I/O is stalled on {}", member.name))
}

fn directory_deleted(_: &ClusterFacts<'_>, member: &MemberView) -> Option<String> {
    let is_deleted = member.report.as_ref()?.disk == DiskState::Deleted;
    is_deleted.then(|| format!("data files of {} were deleted", member.name))
}

fn secret_missing(facts: &ClusterFacts<'_>) -> Option<String> {
    let all_are_invited = facts.view.reports().all(|(member, _)| member.is_invited);
    if facts.leader.is_none() || !all_are_invited {
        return None;
    }
    Some("no running member has the cluster secret, so certificates cannot be renewed".into())
}

fn mixed_versions(facts: &ClusterFacts<'_>) -> Option<String> {
    let (_, first) = facts.view.reports().next()?;
    if facts.view.reports().all(|(_, report)| report.version == first.version) {
        return None;
    }

    let reports = facts.view.reports();
    let each = reports.map(|(member, report)| format!("{} runs {}", member.name, report.version));
    Some(each.collect::<Vec<_>>().join(", "))
}
