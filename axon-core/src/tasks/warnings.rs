//! Raises and clears the [`Warning`]s of a replica.
//!
//! A warning is raised once its condition has lasted for [`RAISED_AFTER`] checks, so that a start or a join raises
//! none. It is logged when it is raised, and when it is cleared.

use crate::config::{Config, Origin, Promotion};
use crate::error::quota_name;
use crate::raft::peers::{PeerReport, is_majority};
use crate::raft::replica::Replica;
use crate::runtime;
use crate::settings::QuotaStatus;
use crate::status::{Quorum, Warning, WarningKind};
use crate::types::LogIndex;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The interval between checks.
const INTERVAL: Duration = Duration::from_millis(500);
/// See the module documentation.
const RAISED_AFTER: u32 = 4;
/// A voter that lacks entries from so many checks ago cannot stand in for another.
const BEHIND_AFTER: usize = 10;
/// So many elections within [`ELECTIONS_WITHIN`] are too many.
const ELECTIONS_MAX: usize = 3;
const ELECTIONS_WITHIN: Duration = Duration::from_mins(1);
/// Unused bytes in the state file that are not worth a warning on a full disk.
const UNUSED_BYTES_MAX: u64 = 128 << 20;

/// Runs until the replica stops.
pub(crate) async fn run(replica: Arc<Replica>, config: Arc<Config>) {
    let mut lasted = WarningKind::ALL.map(|_| 0);
    // The longest recent time for which this task was late, and when.
    let mut stall = (Duration::ZERO, runtime::now());
    // The end of the log at the latest checks, oldest first.
    let mut last_indexes = [LogIndex(0); BEHIND_AFTER];
    let mut ticks = replica.ticks();
    loop {
        let late = ticks.after(INTERVAL).await;
        if late >= stall.0 || stall.1.elapsed() > ELECTIONS_WITHIN {
            stall = (late, runtime::now());
        }
        let mut raised = Vec::new();
        for (kind, lasted) in WarningKind::ALL.into_iter().zip(&mut lasted) {
            let text = match kind {
                WarningKind::RepeatedElections => repeated_elections(&replica, &config, stall.0),
                WarningKind::NoFaultTolerance => no_fault_tolerance(&replica, last_indexes[0]),
                WarningKind::MembershipDiffers => membership_differs(&replica, &config),
                WarningKind::OtherCluster => replica.other_clusters(),
                WarningKind::ArchiveMissing => archive_missing(&replica),
                WarningKind::QuotaNearlyFull => quota_nearly_full(&replica),
                WarningKind::DiskTooSmall => disk_too_small(&replica),
                WarningKind::ArchiveError
                | WarningKind::ArchiveLag
                | WarningKind::ArchiveGap
                | WarningKind::ArchiveUnverified => {
                    let reported = &replica.archiving().state().warnings;
                    reported.iter().find(|it| it.kind == kind).map(|it| it.text.clone())
                }
            };
            *lasted = if text.is_some() { RAISED_AFTER.min(*lasted + 1) } else { 0 };
            let text = text.filter(|_| *lasted == RAISED_AFTER);
            raised.extend(text.map(|text| Warning { kind, text }));
        }
        last_indexes[0] = replica.last_log_index();
        last_indexes.rotate_left(1);
        log_changes(&replica.set_warnings(raised.clone()), &raised);
    }
}

fn log_changes(before: &[Warning], after: &[Warning]) {
    let lacks = |list: &[Warning], kind| list.iter().all(|warning| warning.kind != kind);
    for Warning { kind, text } in after.iter().filter(|it| lacks(before, it.kind)) {
        tracing::warn!(warning = kind.as_str(), "{text}");
    }
    for Warning { kind, .. } in before.iter().filter(|it| lacks(after, it.kind)) {
        tracing::info!(warning = kind.as_str(), "the warning is cleared");
    }
}

fn repeated_elections(replica: &Replica, config: &Config, stall: Duration) -> Option<String> {
    let since: Option<Instant> = runtime::now().checked_sub(ELECTIONS_WITHIN);
    let count = replica.peers().contact().elections_since(since);
    if count < ELECTIONS_MAX {
        return None;
    }
    let members = replica.members().into_iter();
    let syncs = members.filter_map(|(id, ..)| Some(replica.report(id)?.pong.sync_p99_micros));
    let sync = Duration::from_micros(syncs.max().unwrap_or(0));
    let (round_trip, long) =
        (replica.peers().timing().round_trip(), config.election_timeout_min / 3);
    let cause = if stall >= long {
        format!("this process did not run for {} ms: check CPU limits and swap", stall.as_millis())
    } else if sync >= long {
        format!("log syncs take up to {} ms: check the disks", sync.as_millis())
    } else if round_trip >= long {
        format!("round trips take {} ms: check the network and CPU limits", round_trip.as_millis())
    } else {
        "leaders fall silent: check them for restarts and CPU limits, and the network for packet loss"
            .into()
    };
    Some(format!("{count} elections in the last minute; {cause}, or raise the election timeout"))
}

/// `due` is the log index that each voter should have by now.
fn no_fault_tolerance(replica: &Replica, due: LogIndex) -> Option<String> {
    let Quorum { alive, needed, voters, .. } = replica.peers().quorum();
    let (mut dead, mut lagging, mut fit) = (Vec::new(), Vec::new(), Vec::new());
    for (id, member, _) in replica.members().into_iter().filter(|(.., voter)| *voter) {
        // Only the leader knows what the others have acknowledged.
        let is_behind = replica.is_leader() && replica.matched_index(id).unwrap_or(0) < due.0;
        match replica.report(id).filter(PeerReport::is_alive) {
            None => dead.push(member.name),
            Some(report) if is_behind || report.pong.disk.is_low() => lagging.push(member.name),
            Some(_) => fit.push(id),
        }
    }
    let configs = replica.configs();
    let may_fail = |one: &_| is_majority(&configs, |id| id != *one && fit.contains(&id));
    if voters < 2 || (!fit.is_empty() && fit.iter().all(may_fail)) {
        return None;
    }
    // Without a quorum, the membership cannot change.
    let (state, revive) = if alive < needed {
        ("the quorum is lost", "start")
    } else if is_majority(&configs, |id| fit.contains(&id)) {
        ("no further voter may fail", "start, replace or remove")
    } else {
        ("writes depend on a voter that is full or behind", "start, replace or remove")
    };
    let mut remedies = Vec::new();
    if !dead.is_empty() {
        remedies.push(format!("{revive} {}", dead.join(", ")));
    }
    if !lagging.is_empty() {
        let names = lagging.join(", ");
        remedies.push(format!("{names} cannot keep up: check the disk and the network"));
    }
    let remedy = if remedies.is_empty() { "add a voter".into() } else { remedies.join("; ") };
    Some(format!("{state}: {alive} of {voters} are reachable, {needed} are needed; {remedy}"))
}

fn membership_differs(replica: &Replica, config: &Config) -> Option<String> {
    let members = replica.members();
    let mut differences = Vec::new();
    let votes = members.iter().any(|(id, _, voter)| *voter && *id == replica.id());
    if votes && config.promotion == Promotion::Never {
        let text =
            "this read replica is a voter: remove it, and let it join with an empty directory";
        differences.push(text.to_owned());
    }
    if let Origin::Members(listed) = &config.origin
        && !members.is_empty()
    {
        for (_, member, _) in members.iter().filter(|(.., voter)| *voter) {
            if !listed.contains(&member.peer_address) {
                differences.push(format!(
                    "{} at {} votes, but is not in the list of members: list it, or remove it",
                    member.name, member.peer_address
                ));
            }
        }
        for address in listed {
            if members.iter().all(|(_, member, _)| member.peer_address != *address) {
                differences.push(format!("{address} is listed, but is not a member"));
            }
        }
    }
    (!differences.is_empty()).then(|| differences.join("; "))
}

fn archive_missing(replica: &Replica) -> Option<String> {
    let is_expected = replica.reader().settings()?.current.archive_expected;
    let has_archive = replica.initial_settings().archive_expected;

    let text = "the cluster expects an archive, but this replica has none: give it the archive of the \
                others, or run `axon config set archive-expected false`";
    (is_expected && !has_archive).then(|| text.into())
}

fn quota_nearly_full(replica: &Replica) -> Option<String> {
    let quotas = replica.reader().quotas();
    let nearly_full: Vec<_> = quotas.statuses().filter(QuotaStatus::is_nearly_full).collect();
    let fullest = nearly_full.iter().max_by(|one, other| one.share().total_cmp(&other.share()))?;

    let name = quota_name(&fullest.prefix);
    let percent = (100.0 * fullest.share()).floor();
    let others = match nearly_full.len() - 1 {
        0 => String::new(),
        more => format!(", and {more} more are nearly full"),
    };
    Some(format!("the quota of {name} is {percent} % full{others}: delete keys, or raise it"))
}

fn disk_too_small(replica: &Replica) -> Option<String> {
    let unused_bytes = replica.checkpointer().reusable_bytes();
    let cannot_shrink =
        replica.admission().policy().own.is_low() && unused_bytes > UNUSED_BYTES_MAX;

    let problem = if let Some(bytes) = replica.refused_snapshot_bytes() {
        format!("this replica is behind, and a snapshot of {} MiB does not fit", bytes >> 20)
    } else if replica.checkpointer().is_postponed() {
        "this replica's next checkpoint does not fit".into()
    } else if cannot_shrink {
        format!(
            "{} MiB of the state file are unused, and a smaller copy does not fit",
            unused_bytes >> 20
        )
    } else {
        return None;
    };

    let remedy = "free space on it, enlarge it, or replace this member with an empty one";
    Some(format!("{problem} on its disk: {remedy}"))
}
