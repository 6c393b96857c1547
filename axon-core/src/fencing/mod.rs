//! Decides whether a data directory may create a cluster, may serve, or must halt. There is no I/O
//! here: `lifecycle/bootstrap.rs` and `replica/membership/fence.rs` gather the [`Evidence`].
//!
//! Raft keeps one cluster from splitting. These rules keep a second cluster from appearing beside
//! it, and a copy of a directory from taking the place of its original. They rest on three facts:
//!
//! * A directory has an identity: a cluster id and a node id.
//! * A process has a boot number, which is random at each start.
//! * An address is only a hint. It proves neither who is there, nor that nobody is.
//!
//! | directory | evidence | verdict |
//! |---|---|---|
//! | empty | the settings expect a cluster id | it only joins |
//! | empty | a member has answered, or has introduced itself | it creates no cluster |
//! | empty | it is the first listed node, all listed nodes have stayed empty for [`INTRODUCED_WITHIN`], and an operator asks for it | it creates a cluster |
//! | any other | the settings expect another cluster, name or node id | it fails to start |
//! | replica | it has had no leader, and a twin at its own address works, or has entries that it lacks | quarantine |
//! | replica | any other twin answers there | it waits |
//! | replica | it has created a cluster, and an older one claims it as a member | quarantine |
//! | replica | its cluster's successor has answered at the address of a member | it does not serve |
//! | replica | at its start, the archive is ahead of a majority of the voters | it does not serve |
//! | replica | other clusters have half of the listed addresses that answer, or more | it does not serve |
//! | replica | it has created a cluster, is its only voter, and finds another at an address to join | it does not serve |
//! | replica | another cluster answers anywhere else | it serves, and reports that |
//!
//! A leader also checks a member that announces a new address: see [`Move`].
//!
//! An isolated copy looks like a node that has moved, so twins will sometimes both run. The last
//! checks are therefore in Raft's messages ([`history`](crate::raft::engine::history)). A false
//! halt is an outage, so a halt needs proof, and its error names the way back.

mod empty;
mod evidence;
#[cfg(test)]
mod tests;

pub(crate) use empty::check_no_cluster_expected;
pub(crate) use evidence::{
    Claim, Evidence, Lineage, Move, NoCluster, Observations, Occupant, Poll, Progress, Twin,
};

use crate::config::{Config, Origin};
use crate::error::{ConfigError, Error};
use crate::names::{renamed, run_flag};
use crate::storage::identity::Identity;
use crate::storage::identity::quarantine::{Cause, Quarantine, Resolution};
use crate::types::{ClusterId, NodeId};
use std::collections::BTreeSet;
use std::time::Duration;

/// How often a member introduces itself at each configured address at which no member answers.
pub(crate) const INTRODUCTION_INTERVAL: Duration = Duration::from_millis(500);
/// How long an empty node waits for an introduction before it creates a cluster.
pub(crate) const INTRODUCED_WITHIN: Duration = INTRODUCTION_INTERVAL.saturating_mul(4);
/// How long a replica waits for the claim of an existing cluster before it starts a new one. Members
/// dial a silent peer several times in that time.
const CLAIMED_WITHIN: Duration = Duration::from_millis(750);

/// What a directory may do.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Verdict {
    /// An empty directory may create a cluster. A replica may serve.
    Allow,
    /// The evidence is incomplete, and more will arrive soon. Has the reason.
    Pending(String),
    /// It may neither create a cluster nor serve until the evidence changes. Has the reason.
    Blocked(String),
    /// Like `Blocked`, but not because of the clusters at the configured addresses.
    Held(Hold, String),
    /// It cannot start with these settings.
    Fail(Error),
    /// It must record this quarantine, and never run again.
    Halt(Quarantine),
}

/// Why a replica is [held](Verdict::Held).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Hold {
    /// Another process has its identity. It does not campaign either.
    Twin,
    /// Its cluster was given up.
    Successor,
    /// The voters have lost entries that the archive has.
    ArchiveAhead,
}

/// What a running replica has concluded about other clusters and processes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Fence {
    /// The configured addresses at which other clusters were found.
    pub(crate) other_clusters: BTreeSet<String>,
    /// Why the replica does not serve, if it is blocked or held.
    pub(crate) reason: Option<String>,
    pub(crate) hold: Option<Hold>,
}

impl Fence {
    /// Returns the addresses because of which the replica is [blocked](Verdict::Blocked), if it is.
    pub(crate) fn blocking_clusters(&self) -> Option<&BTreeSet<String>> {
        (self.reason.is_some() && self.hold.is_none()).then_some(&self.other_clusters)
    }
}

/// Returns what the directory of a replica with `config` may do.
pub(crate) fn decide(config: &Config, evidence: Evidence<'_>) -> Verdict {
    match evidence {
        Evidence::Empty(poll) => empty::decide(config, poll),
        Evidence::Quarantined(quarantine) => decide_for_quarantined(config, quarantine),
        Evidence::Replica(identity, seen) => decide_for_replica(config, identity, seen),
    }
}

fn decide_for_quarantined(config: &Config, quarantine: &Quarantine) -> Verdict {
    // A replica with lost writes keeps running, so that its cluster reports them.
    if quarantine.resolution == Resolution::Manual && quarantine.cause != Cause::Diverged {
        return Verdict::Fail(quarantine_error(config, quarantine));
    }
    if let Err(error) = check_expected_cluster(config, quarantine.cluster_id) {
        return Verdict::Fail(error);
    }

    // It belongs to a cluster that is running, so it never creates one, whatever its origin is.
    Verdict::Blocked(quarantine.reason.clone())
}

fn decide_for_replica(config: &Config, identity: &Identity, seen: &Observations) -> Verdict {
    if let Err(error) = check_settings(config, identity) {
        return Verdict::Fail(error);
    }

    if let Some(verdict) = decide_beside_twin(identity, seen) {
        return verdict;
    }

    // An operator who expects this cluster, or has restored or recovered it, wants to keep it.
    let may_be_second = identity.created_cluster() && config.expected_cluster_id.is_none();
    if may_be_second
        && let Some(claim) = &seen.claim
        && prevails(claim, identity, seen.member_count)
    {
        return Verdict::Halt(claim_quarantine(identity, claim));
    }

    let is_reachable_on_disk = config.listen.is_some() && config.data_dir.is_some();
    let may_be_claimed = may_be_second && seen.member_count == 0 && is_reachable_on_disk;
    let awaits_claim = may_be_claimed && seen.running_for < CLAIMED_WITHIN;
    let may_be_copy = seen.own_addresses.values().any(|found| *found == Occupant::Unknown);
    if let Some((hold, reason)) = find_newer_history(seen) {
        return Verdict::Held(hold, reason);
    }

    // Several voters have their answers before they have a leader.
    let may_have_successor = seen.silent_members.values().any(|found| *found == Occupant::Unknown);
    let awaits_successor =
        may_have_successor && seen.voter_count == 1 && seen.running_for < CLAIMED_WITHIN;
    if awaits_claim || may_be_copy || awaits_successor {
        return Verdict::Pending("checking that no other process has its identity".into());
    }

    match config.origin {
        Origin::Members(_) => {
            let members = seen.count(|found| matches!(found, Occupant::Member(_)));
            decide_by_majority(members + usize::from(config.is_listed()), seen)
        }
        // The cluster may have been created again, beside the one that this replica should join.
        Origin::Join(_) if may_be_second && seen.voter_count < 2 => decide_by_majority(0, seen),
        // An address to join is needed only once, so it may have been reused since.
        _ => Verdict::Allow,
    }
}

/// Decides for a replica that has found another process with its identity, if it has. Of two twins,
/// at most one halts.
fn decide_beside_twin(identity: &Identity, seen: &Observations) -> Option<Verdict> {
    let (address, twin) = seen.own_addresses.iter().find_map(|(address, found)| match found {
        Occupant::Twin(twin) => Some((address, twin)),
        _ => None,
    })?;
    let Identity { cluster_id, node_id, .. } = *identity;

    // Once a leader has reached this replica, the leader decides between the two.
    let is_outdated = seen.progress.is_behind(twin.progress);
    let is_dispensable = twin.works && !twin.progress.is_behind(seen.progress);
    if !seen.has_had_leader && (is_outdated || is_dispensable) {
        return Some(Verdict::Halt(copy_quarantine(cluster_id, node_id, address)));
    }

    let reason = format!(
        "another process with id {node_id} answers at {address}, and may have lost its volume: \
         this replica goes on as soon as that process is stopped"
    );
    Some(Verdict::Held(Hold::Twin, reason))
}

/// Returns what shows that the cluster has gone on without the voters that are running.
fn find_newer_history(seen: &Observations) -> Option<(Hold, String)> {
    if let Some(address) = seen.successor() {
        let reason = format!(
            "this cluster was recovered or restored, and the new one was found at {address}. If \
             that is only a rehearsal, stop it, and then start the member at that address, or \
             restart the voters without the file `successor` in their directories. If it is the \
             cluster to keep, move this node's directory aside, and let the node join it"
        );
        return Some((Hold::Successor, reason));
    }

    let archived = seen.archived_index;
    let last = seen.voters_last_index.filter(|last| *last < archived)?;
    let reason = renamed(format!(
        "the archive reaches entry {archived}, but the voters only {last}: their disks are older. \
         Start a voter whose disk is current, if there is one. Otherwise stop all nodes. To get the \
         archived writes back, move all directories aside and run `axon-server restore`. To give \
         them up, run `axon-server recover --force`"
    ));
    Some((Hold::ArchiveAhead, reason))
}

/// Lets a replica serve if its cluster, which has `own` of the configured addresses, has more of
/// them than all other clusters together. Given the same answers, at most one cluster passes.
fn decide_by_majority(own: usize, seen: &Observations) -> Verdict {
    let others = seen.other_clusters();
    let unknown = seen.count(|found| found == Occupant::Unknown);
    let passes = |own, others| others == 0 || own > others;

    if passes(own, others.len() + unknown) {
        return Verdict::Allow;
    }
    if passes(own + unknown, others.len()) {
        return Verdict::Pending("checking the configured addresses for other clusters".into());
    }
    Verdict::Blocked(renamed(format!(
        "the configured members belong to different clusters: another one was found at {}; run \
         `axon doctor` to see how to fix this",
        Vec::from_iter(others).join(", ")
    )))
}

/// Reports whether `claim` prevails over the cluster of `identity`, which has `member_count`
/// members. The remains of an abandoned cluster must not stop its successor.
fn prevails(claim: &Claim, identity: &Identity, member_count: usize) -> bool {
    if claim.name != identity.name || claim.cluster_id == identity.cluster_id {
        return false;
    }
    match member_count {
        // This replica has not started its cluster yet, so it has served no request.
        0 => true,
        1 => claim.quorum,
        _ => false,
    }
}

/// Checks that the settings are meant for the replica that is stored in the directory.
fn check_settings(config: &Config, identity: &Identity) -> Result<(), Error> {
    let Identity { name, cluster_id, node_id, .. } = identity;
    check_expected_cluster(config, *cluster_id)?;

    let reason = if *name != config.name {
        format!(
            "the directory belongs to {name}, not to {}: use that name, or another directory",
            config.name
        )
    } else if let Origin::Init(Some(requested)) = &config.origin
        && requested != cluster_id
    {
        format!("the directory belongs to cluster {cluster_id}, not to {requested}")
    } else if config.certificate().is_some_and(|own| !own.is_for(*cluster_id, *node_id)) {
        format!(
            "the certificate was not issued for id {node_id} of cluster {cluster_id}: start the \
             replica with the cluster secret"
        )
    } else {
        return Ok(());
    };
    Err(mismatch(config, &reason))
}

fn check_expected_cluster(config: &Config, found: ClusterId) -> Result<(), Error> {
    let Some(expected) = config.expected_cluster_id.filter(|expected| *expected != found) else {
        return Ok(());
    };
    let reason = format!(
        "is {expected}, but the data directory belongs to cluster {found}; nothing was changed. \
         Check which of the two is right: a restore or a recovery gives a cluster a new id"
    );
    Err(ConfigError::new("expected_cluster_id", reason).into())
}

fn mismatch(config: &Config, reason: &str) -> Error {
    Error::mismatch(config.data_dir.clone().unwrap_or_default(), reason)
}

/// Returns the quarantine of a copy of the directory that the member `node_id` uses at `address`.
pub(crate) fn copy_quarantine(cluster_id: ClusterId, node_id: NodeId, address: &str) -> Quarantine {
    let reason = format!(
        "the data directory is a copy of the one that the member with id {node_id} uses at \
         {address}. To add a node to that cluster, start it with an empty directory and a name of \
         its own. To move that member, stop it and copy its files into an empty directory. If it \
         is gone for good, move this directory aside and start with `{}`",
        run_flag("replace")
    );
    duplicate(cluster_id, node_id, reason)
}

fn claim_quarantine(identity: &Identity, claim: &Claim) -> Quarantine {
    let Identity { cluster_id, node_id, name, .. } = identity;
    let reason = format!(
        "{name} is a member of cluster {}, so this replica must not create another one \
         ({cluster_id}). If the disk was lost, move the data directory aside and join the existing \
         cluster",
        claim.cluster_id
    );
    duplicate(*cluster_id, *node_id, reason)
}

fn duplicate(cluster_id: ClusterId, node_id: NodeId, reason: String) -> Quarantine {
    Quarantine {
        cluster_id,
        node_id,
        cause: Cause::Duplicate,
        reason,
        resolution: Resolution::Manual,
    }
}

/// Returns the error of a replica whose quarantine only an operator can end.
pub(crate) fn quarantine_error(config: &Config, quarantine: &Quarantine) -> Error {
    Error::quarantined(explain(config, quarantine))
}

/// Returns the reason for a quarantine that only an operator can end, and the way back.
pub(crate) fn explain(config: &Config, quarantine: &Quarantine) -> String {
    let advice = match (&config.data_dir, quarantine.cause) {
        (None, Cause::Duplicate | Cause::Diverged) => "Its data was only in memory".into(),
        (Some(path), Cause::Duplicate) => format!(
            "To use this data, in a separate cluster or as the last copy of a single node, run \
             `axon-server recover --data-dir {}` (or `axon_core::recovery`). A separate cluster \
             needs its own addresses and its own archive",
            path.display()
        ),
        (Some(path), Cause::Diverged) => format!(
            "It serves nothing, and keeps its files. Move {} aside and restart, so that it \
             rejoins. To read the lost writes, run `axon-server recover` (or \
             `axon_core::recovery`) on the old directory, and start that at an address that \
             no member has, without `members`, `join` and the archive",
            path.display()
        ),
        _ => "Stop all replicas, then create a new cluster by running `axon-server recover` (or \
              `axon_core::recovery`) on the directory of the replica with the correct data. The \
              other replicas can then join with empty directories"
            .into(),
    };
    renamed(format!("{}. {advice}", quarantine.reason))
}
