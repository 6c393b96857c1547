//! A replica's own health checks. Their findings, each with a remedy, reach the other members in
//! the replica's reply to their pings.
//!
//! A finding is reported once it has lasted for [`ongoing::REPORTED_AFTER`], so that a start or a
//! join causes none. The task also logs when any finding about the cluster begins and ends.

mod credentials;
mod disk;
mod history;
mod host;
mod membership;
mod ongoing;

pub(crate) use host::probe_host;

use crate::deadlines::FOLLOWER_BEHIND_AFTER;
use crate::error::quota_name;
use crate::raft::engine::members::MemberEntry;
use crate::raft::peers::PeerReport;
use crate::replica::context::ReplicaContext;
use crate::replica::health;
use crate::runtime;
use crate::settings::QuotaStatus;
use crate::status::Severity::{Critical, Info, Warning};
use crate::status::{Finding, FindingKind};
use crate::types::NodeId;
use ongoing::{Ongoing, log_changes};
use std::sync::Arc;
use std::time::Duration;

/// The interval between checks.
const INTERVAL: Duration = Duration::from_millis(500);
/// Number of elections, or of restarts of one member, within [`REPEATED_WITHIN`] that is a finding.
const REPEATED_COUNT: usize = 3;
const REPEATED_WITHIN: Duration = Duration::from_mins(1);
/// The offset between members' clocks that is reported.
pub(super) const CLOCK_SKEW_MILLIS: u64 = 2_000;
/// The round trip from the leader at which a voter counts as distant.
const DISTANT: Duration = Duration::from_millis(50);

/// What the checks look at.
struct ReplicaFacts<'a> {
    context: &'a ReplicaContext,
    /// The longest recent time for which this process did not run.
    stall: Duration,
}

/// A function that returns the text of a finding, if there is one. The text of a finding about a
/// member is appended to the member's name.
enum ReplicaCheck {
    Cluster(fn(&ReplicaFacts<'_>) -> Option<String>),
    Myself(fn(&ReplicaFacts<'_>) -> Option<String>),
    EachMember(fn(&ReplicaFacts<'_>, NodeId) -> Option<String>),
}

const RULES: &[(FindingKind, ReplicaCheck)] = &[
    (
        FindingKind {
            name: "other_cluster",
            severity: Critical,
            alert_after_seconds: 0,
            meaning: "An address in `members` or `join` belongs to another cluster, or that of a \
                      member to one that was recovered or restored from this cluster.",
            remedy: "keep the cluster that has the correct data: stop the other clusters' nodes, \
                     move their directories aside, and restart them with `members` listing a node \
                     of the cluster you are keeping. Remove an address from the list only if an \
                     unrelated cluster has reused it: otherwise, both clusters would accept writes",
        },
        ReplicaCheck::Cluster(history::other_cluster),
    ),
    (
        FindingKind {
            name: "diverged",
            severity: Critical,
            alert_after_seconds: 0,
            meaning: "A member has acknowledged writes that the cluster has lost, because the disk \
                      of a voter went back in time. It serves nothing, and keeps its files.",
            remedy: "if the cluster has a leader, move NAME's directory aside and restart it; to \
                     read the lost writes, run `axon-server recover` on the old directory, and \
                     start that at an address that no member has. Without a leader, choose the \
                     history to keep, and run `axon-server recover` on only that directory",
        },
        ReplicaCheck::EachMember(history::diverged),
    ),
    (
        FindingKind {
            name: "archive_ahead",
            severity: Critical,
            alert_after_seconds: 0,
            meaning: "The voters have started with disks that are older than the archive, for \
                      example from volume snapshots. They do not serve.",
            remedy: "start a voter whose disk is current, if there is one; otherwise stop all \
                     nodes, and run `axon-server restore` into an empty directory, or `axon-server \
                     recover --force`",
        },
        ReplicaCheck::Cluster(history::archive_ahead),
    ),
    (
        FindingKind {
            name: "state_corrupt",
            severity: Critical,
            alert_after_seconds: 0,
            meaning: "A member's state is damaged or differs from the state of the majority.",
            remedy: "check the disk and memory on NAME; it repairs itself once the other voters \
                     form a majority without it. If it joined by invitation, wait until the other \
                     members are healthy, then move its directory aside, remove the member, and \
                     invite it again",
        },
        ReplicaCheck::EachMember(history::state_corrupt),
    ),
    (
        FindingKind {
            name: "rolled_back",
            severity: Critical,
            alert_after_seconds: 0,
            meaning: "A member has lost entries that it had acknowledged, for example after being \
                      restored from a VM snapshot. The other members ignore its votes.",
            remedy: "NAME rejoins automatically. If it joined by invitation, wait until the other \
                     members are healthy, then move its directory aside, remove the member, and \
                     invite it again. If it was not restored from a snapshot, check that its disk \
                     honors fsync",
        },
        ReplicaCheck::EachMember(history::rolled_back),
    ),
    (
        FindingKind {
            name: "member_behind",
            severity: Warning,
            alert_after_seconds: 30,
            meaning: "A member is responding, but is several seconds behind the leader.",
            remedy: "check the disk and load on NAME, and the bandwidth and MTU of its network \
                     link",
        },
        ReplicaCheck::EachMember(member_behind),
    ),
    (
        FindingKind {
            name: "host_stalled",
            severity: Warning,
            alert_after_seconds: 0,
            meaning: "The service that embeds a member has blocked all threads of a tokio runtime. \
                      The member still serves its peers, but the leases, locks and registrations \
                      of that runtime expire.",
            remedy: "look for a deadlock or a blocking call in the service on NAME, or restart it",
        },
        ReplicaCheck::Myself(host::stalled),
    ),
    (
        FindingKind {
            name: "repeated_restarts",
            severity: Warning,
            alert_after_seconds: 0,
            meaning: "A member has restarted three times within a minute.",
            remedy: "check the log on NAME, and whether the node is running out of memory",
        },
        ReplicaCheck::EachMember(repeated_restarts),
    ),
    (
        FindingKind {
            name: "repeated_elections",
            severity: Warning,
            alert_after_seconds: 0,
            meaning: "Three leaders have failed within a minute.",
            remedy: "check CPU limits, swap, the disks and the network, or raise \
                     `election-timeout-min` and `election-timeout-max`",
        },
        ReplicaCheck::Cluster(repeated_elections),
    ),
    (
        FindingKind {
            name: "membership_differs",
            severity: Warning,
            alert_after_seconds: 300,
            meaning: "The membership does not match a member's settings, such as `members`.",
            remedy: "finish the rollout if one is in progress; otherwise update the settings to \
                     match `axon member ls` and `axon config get`, then restart the nodes one at a \
                     time. To change the cluster's number of voters instead, run \
                     `axon config set voters`",
        },
        ReplicaCheck::Myself(membership::differs),
    ),
    (
        FindingKind {
            name: "too_few_voters",
            severity: Info,
            alert_after_seconds: 0,
            meaning: "The cluster has fewer voters than configured, and no standby to promote.",
            remedy: "start more replicas, or lower the number with `axon config set voters`",
        },
        ReplicaCheck::Cluster(membership::too_few_voters),
    ),
    (
        FindingKind {
            name: "disk_too_small",
            severity: Critical,
            alert_after_seconds: 3,
            meaning: "A member has no space for a checkpoint, or for the second copy of the state \
                      that it needs to catch up or to shrink its file.",
            remedy: "free up space on NAME or expand its disk; if the other members are healthy \
                     and one copy of the state fits, NAME discards its files and rejoins \
                     automatically",
        },
        ReplicaCheck::Myself(disk::too_small),
    ),
    (
        FindingKind {
            name: "disk_nearly_full",
            severity: Warning,
            alert_after_seconds: 60,
            meaning: "A member's free disk space is below both 10% of the disk and the size of its \
                      state plus 1 GiB.",
            remedy: "expand the disk on NAME, or free up space; `axon du` shows what is using \
                     space in the store",
        },
        ReplicaCheck::Myself(disk::nearly_full),
    ),
    (
        FindingKind {
            name: "slow_disk",
            severity: Warning,
            alert_after_seconds: 30,
            meaning: "A member's log syncs take longer than `sync-p99-max`.",
            remedy: "move NAME's data directory to an SSD that is not busy with other work",
        },
        ReplicaCheck::Myself(disk::slow),
    ),
    (
        FindingKind {
            name: "quota_nearly_full",
            severity: Warning,
            alert_after_seconds: 10,
            meaning: "A quota is at least 80% full.",
            remedy: "delete keys or raise the quota; `axon quota ls` shows the usage, and `axon du \
                     PREFIX` shows what is using the space",
        },
        ReplicaCheck::Cluster(quota_nearly_full),
    ),
    (
        FindingKind {
            name: "migrating",
            severity: Info,
            alert_after_seconds: 0,
            meaning: "The cluster is following etcd. It rejects writes, keepalives and \
                      linearizable reads, and leases don't expire.",
            remedy: "check the lag with `axon migrate status`, and finish the migration with `axon \
                     migrate switch`",
        },
        ReplicaCheck::Cluster(migrating),
    ),
    (
        FindingKind {
            name: "upgrade_unfinished",
            severity: Info,
            alert_after_seconds: 0,
            meaning: "All members support a newer cluster version. Some bug fixes take effect only \
                      once you finish the upgrade.",
            remedy: "when you no longer need to roll back, run `axon upgrade finish`, or call \
                     `Cluster::finish_upgrade` from your service",
        },
        ReplicaCheck::Cluster(membership::upgrade_unfinished),
    ),
    (
        FindingKind {
            name: "clock_skew",
            severity: Warning,
            alert_after_seconds: 10,
            meaning: "A member's clock is two or more seconds out of sync with the other members.",
            remedy: "synchronize the clock on NAME with NTP: tokens, certificates and history \
                     timestamps depend on it",
        },
        ReplicaCheck::Myself(clock_skew),
    ),
    (
        FindingKind {
            name: "file_refused",
            severity: Critical,
            alert_after_seconds: 0,
            meaning: "A member cannot read the file of a secret, a token, a key, a certificate or a \
                      revocation list. What you have removed or revoked there still works, and a \
                      restart would fail.",
            remedy: "correct the file on NAME, which reloads it within seconds; don't restart the \
                     node before that",
        },
        ReplicaCheck::Myself(credentials::file_refused),
    ),
    (
        FindingKind {
            name: "certificate_expiring",
            severity: Warning,
            alert_after_seconds: 10,
            meaning: "A member's API certificate expires within two weeks.",
            remedy: "replace the certificate and key on NAME; to renew its certificate, an invited \
                     node needs a running member that has the cluster secret",
        },
        ReplicaCheck::Myself(credentials::certificate_expiring),
    ),
    (
        FindingKind {
            name: "token_expiring",
            severity: Warning,
            alert_after_seconds: 10,
            meaning: "A named token expires within two weeks, and is in the last third of its \
                      lifetime.",
            remedy: "replace it with `axon token set`, or revoke it with `axon token rm`; `axon \
                     token ls --user '*'` lists all tokens",
        },
        ReplicaCheck::Cluster(credentials::token_expiring),
    ),
    (
        FindingKind {
            name: "distant_voter",
            severity: Info,
            alert_after_seconds: 0,
            meaning: "A round trip from the leader to a voter takes 50 ms or more.",
            remedy: "writes wait for the nearest majority: set `prefer-follower` on distant voters \
                     to keep the leader close to that majority",
        },
        ReplicaCheck::EachMember(distant_voter),
    ),
    (
        FindingKind {
            name: "archive_missing",
            severity: Critical,
            alert_after_seconds: 10,
            meaning: "The cluster expects an archive, but a member has none configured.",
            remedy: "configure NAME with the same archive as the other members, or run `axon \
                     config set archive-expected false`",
        },
        ReplicaCheck::Myself(archive_missing),
    ),
    (
        FindingKind {
            name: "archive_error",
            severity: Critical,
            alert_after_seconds: 0,
            meaning: "A member cannot use the archive. Another member takes over if possible.",
            remedy: "fix the reported cause; in the meantime, take a backup with `axon backup \
                     save`",
        },
        ReplicaCheck::Myself(|facts| facts.context.archiving.borrow().problems.error.clone()),
    ),
    (
        FindingKind {
            name: "archive_lag",
            severity: Critical,
            alert_after_seconds: 0,
            meaning: "The archive is twelve intervals behind (one minute by default).",
            remedy: "repair the bucket or the network before the log exceeds \
                     `archive-backlog-bytes`; in the meantime, take a backup with `axon backup \
                     save`",
        },
        ReplicaCheck::Cluster(archive_lag),
    ),
    (
        FindingKind {
            name: "archive_gap",
            severity: Warning,
            alert_after_seconds: 0,
            meaning: "Part of the log was purged before it was archived, so that period cannot be \
                      restored. Axon takes a new base backup, and the finding clears after a day.",
            remedy: "if the bucket was unreachable, raise `archive-backlog-bytes` to cover an \
                     outage of that length; if the gap followed a repair, no action is needed",
        },
        ReplicaCheck::Cluster(|facts| facts.context.archiving.borrow().problems.gap.clone()),
    ),
    (
        FindingKind {
            name: "archive_unverified",
            severity: Warning,
            alert_after_seconds: 0,
            meaning: "An archive object is missing or damaged, or the archive has not been \
                      verified for two days.",
            remedy: "take a backup, check what else writes to the bucket, and read the followers' \
                     logs",
        },
        ReplicaCheck::Cluster(|facts| facts.context.archiving.borrow().problems.unverified.clone()),
    ),
];

/// Returns the kinds of findings that a replica makes.
pub(crate) fn kinds() -> impl Iterator<Item = FindingKind> {
    RULES.iter().map(|(kind, _)| *kind)
}

/// Runs until the replica stops.
pub(crate) async fn run(context: Arc<ReplicaContext>) {
    let mut ticks = context.ticks.clone();
    let mut stall = Duration::ZERO;
    let mut stalled_at = runtime::now();
    let mut own = Ongoing::default();
    let mut cluster = Ongoing::default();
    let mut logged = Vec::new();

    loop {
        // A late tick means that this process did not run. The longest recent delay is kept.
        let late = ticks.after(INTERVAL).await;
        if late >= stall || stalled_at.elapsed() > REPEATED_WITHIN {
            stall = late;
            stalled_at = runtime::now();
        }

        // This replica's own findings go into its report.
        let facts = ReplicaFacts { context: &context, stall };
        own.update(facts.findings());
        context.findings.send_modify(|findings| findings.own = own.lasting());

        // Alerts and the log cover the findings of all reports, and those derived from them.
        cluster.update(health::view(&context).health().findings);
        context.findings.send_modify(|findings| findings.alerts = cluster.alerts());

        let lasting = cluster.lasting();
        log_changes(&logged, &lasting);
        logged = lasting;
    }
}

impl ReplicaFacts<'_> {
    fn findings(&self) -> Vec<Finding> {
        let myself = self.context.peers.myself();
        let members = self.context.raft.members();

        let mut findings = Vec::new();
        for (kind, check) in RULES {
            let about = |name: &str, text| kind.finding(Some(name), format!("{name} {text}"));
            match check {
                ReplicaCheck::Cluster(check) => {
                    findings.extend(check(self).map(|text| kind.finding(None, text)));
                }
                ReplicaCheck::Myself(check) => {
                    findings.extend(check(self).map(|text| about(&myself.name, text)));
                }
                ReplicaCheck::EachMember(check) => {
                    for MemberEntry { id, member, .. } in &members {
                        findings.extend(check(self, *id).map(|text| about(&member.name, text)));
                    }
                }
            }
        }
        findings
    }

    /// Returns the latest reports of the members that answer, this replica included.
    fn reports(&self) -> impl Iterator<Item = PeerReport> {
        let ids = self.context.raft.member_ids().into_iter();
        ids.filter_map(|id| health::report(self.context, id)).filter(PeerReport::is_alive)
    }
}

fn member_behind(facts: &ReplicaFacts<'_>, id: NodeId) -> Option<String> {
    let context = facts.context;

    // On a link that loses large packets, the connection breaks again and again. The finding must
    // last through that, so any recent answer counts.
    let has_answered = context.peers.report(id)?.received.elapsed() < FOLLOWER_BEHIND_AFTER;
    if !has_answered || !context.raft.followers_behind().contains(&id) {
        return None;
    }

    // A new standby first copies the state, which may take minutes.
    if context.raft.member(id)?.is_standby() && context.raft.matched_index(id).is_none() {
        return None;
    }

    let lag =
        context.raft.last_log_index().0.saturating_sub(context.raft.matched_index(id).unwrap_or(0));
    Some(format!("is not keeping up with the leader: it is {lag} entries behind"))
}

fn repeated_restarts(facts: &ReplicaFacts<'_>, id: NodeId) -> Option<String> {
    let count = facts.context.peers.restarts_within(id, REPEATED_WITHIN);
    (count >= REPEATED_COUNT).then(|| format!("has restarted {count} times in the last minute"))
}

fn repeated_elections(facts: &ReplicaFacts<'_>) -> Option<String> {
    let peers = &facts.context.peers;
    let count = peers.contact().elections_since(runtime::now().checked_sub(REPEATED_WITHIN));
    if count < REPEATED_COUNT {
        return None;
    }

    let syncs = facts.reports().map(|report| report.pong.sync_p99_micros);
    let sync = Duration::from_micros(syncs.max().unwrap_or(0));
    let round_trip = peers.timing().round_trip();

    // Blame the first delay that is a sizeable part of an election timeout.
    let long = facts.context.config.election_timeout_min / 3;
    let cause = if facts.stall >= long {
        format!("{} was stalled for {} ms", peers.myself().name, facts.stall.as_millis())
    } else if sync >= long {
        format!("log syncs take up to {} ms", sync.as_millis())
    } else if round_trip >= long {
        format!("round trips take {} ms", round_trip.as_millis())
    } else {
        "leaders keep becoming unresponsive".into()
    };
    Some(format!("{count} elections in the last minute: {cause}"))
}

fn quota_nearly_full(facts: &ReplicaFacts<'_>) -> Option<String> {
    let quotas = facts.context.state.quotas();
    let nearly_full: Vec<_> = quotas.statuses().filter(QuotaStatus::is_nearly_full).collect();
    let fullest = nearly_full.iter().max_by(|one, other| one.share().total_cmp(&other.share()))?;

    let name = quota_name(&fullest.prefix);
    let percent = (100.0 * fullest.share()).floor();
    let others = match nearly_full.len() - 1 {
        0 => String::new(),
        more => format!(", and {more} more are nearly full"),
    };
    Some(format!("the quota of {name} is {percent} % full{others}"))
}

fn migrating(facts: &ReplicaFacts<'_>) -> Option<String> {
    let is_migrating = facts.context.state.is_migrating();
    is_migrating.then(|| "the cluster is following etcd and serves only local reads".into())
}

fn clock_skew(facts: &ReplicaFacts<'_>) -> Option<String> {
    // Each offset says how far a member's clock is ahead of this one. With the median, a single
    // wrong clock among three or more is a finding only on its own member.
    let mut offsets: Vec<i64> = facts.reports().map(|report| report.clock_offset_millis).collect();
    offsets.sort_unstable();

    let median = *offsets.get(offsets.len() / 2)?;
    if median.unsigned_abs() < CLOCK_SKEW_MILLIS {
        return None;
    }

    let side = if median < 0 { "ahead of" } else { "behind" };
    Some(format!("has a clock that is {} s {side} the others", median.unsigned_abs() / 1_000))
}

fn distant_voter(facts: &ReplicaFacts<'_>, id: NodeId) -> Option<String> {
    let context = facts.context;
    let is_voter = context.raft.member(id)?.is_voter;
    if !context.raft.is_leader() || !is_voter || !context.peers.is_alive(id) {
        return None;
    }

    // The shortest one does not include the time for which a busy process has not run.
    let round_trip = context.peers.shortest_round_trip(id)?;
    (round_trip >= DISTANT)
        .then(|| format!("is {} ms away from the leader", round_trip.as_millis()))
}

fn archive_missing(facts: &ReplicaFacts<'_>) -> Option<String> {
    let is_missing =
        facts.context.state.expects_archive() && !facts.context.initial_settings.archive_expected;
    is_missing.then(|| "has no archive, but the cluster expects one".into())
}

fn archive_lag(facts: &ReplicaFacts<'_>) -> Option<String> {
    // A replica that cannot read the archive does not see what the others add to it.
    let others = facts.context.raft.alive_reports();
    let others_can_write = others.iter().any(|report| report.pong.archive.is_some());

    let state = facts.context.archiving.borrow();
    if state.writable_id.is_none() && others_can_write {
        return None;
    }
    state.problems.lag.clone()
}
