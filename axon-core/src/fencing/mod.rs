//! Decides whether a data directory may create a cluster, may serve, or must halt. There is no I/O
//! here: `lifecycle/bootstrap.rs` and `tasks/fencing.rs` gather the [`Evidence`].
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
//! | empty | a member has answered, or has introduced itself | it only joins |
//! | empty | it is the first listed node, its own address reaches it, and all listed nodes have stayed empty for [`INTRODUCED_WITHIN`] | it creates a cluster |
//! | any other | the settings expect another cluster, name or node id | it fails to start |
//! | replica | another process with its identity answers at its own address | quarantine |
//! | replica | it has created a cluster, and an older one claims it as a member | quarantine |
//! | replica | other clusters have half of the listed addresses that answer, or more | it does not serve |
//! | replica | it has created a cluster, is its only voter, and finds another at an address to join | it does not serve |
//! | replica | another cluster answers anywhere else | it serves, and reports that |
//!
//! A leader also checks a member that announces a new address: see [`Move`].
//!
//! From the inside, a lost disk looks like a first start, and an isolated copy looks like a node
//! that has moved. So no rule that observes the network is complete. Only the expected cluster id
//! rules out a second cluster in every case.

mod evidence;
#[cfg(test)]
mod tests;

pub(crate) use evidence::{Claim, Evidence, Move, NoCluster, Observations, Occupant, Poll};

use crate::config::{Config, Origin};
use crate::error::{ConfigError, Error};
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
    /// It cannot start with these settings.
    Fail(Error),
    /// It must record this quarantine, and never run again.
    Halt(Quarantine),
}

/// What a running replica has concluded about other clusters.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Fence {
    /// The configured addresses at which other clusters were found.
    pub(crate) other_clusters: BTreeSet<String>,
    /// Why the replica does not serve, if it is [blocked](Verdict::Blocked).
    pub(crate) reason: Option<String>,
}

/// Returns what the directory of a replica with `config` may do.
pub(crate) fn decide(config: &Config, evidence: Evidence<'_>) -> Verdict {
    match evidence {
        Evidence::Empty(poll) => decide_for_empty(config, poll),
        Evidence::Quarantined(quarantine) => decide_for_quarantined(config, quarantine),
        Evidence::Replica(identity, seen) => decide_for_replica(config, identity, seen),
    }
}

/// Rejects the creation of a cluster by a replica that expects an existing one.
pub(crate) fn check_no_cluster_expected(config: &Config) -> Result<(), Error> {
    let Some(expected) = config.expected_cluster_id else { return Ok(()) };
    let reason = format!(
        "is set, so this replica does not create a cluster: join cluster {expected} with `members` \
         or `join`"
    );
    Err(ConfigError { setting: "expected_cluster_id", reason }.into())
}

fn decide_for_empty(config: &Config, poll: &Poll) -> Verdict {
    let fail = |reason| Verdict::Fail(mismatch(config, reason));

    match &config.origin {
        Origin::Resume => fail(
            "the directory contains no replica: list all replicas in `members`, set `join` to the \
             addresses of existing members, or use `init` once to create a cluster",
        ),
        // A service passes `Init` at every start, also after its disk was lost.
        Origin::Init(_) if config.listen.is_some() && config.data_dir.is_some() => fail(
            "the directory is empty, and a replica that listens for peers does not create a \
             cluster at startup, because that would cause a split brain after a disk is lost. List \
             all replicas in `members`, or create the cluster once with `Builder::create_cluster`",
        ),
        Origin::Init(_) => {
            check_no_cluster_expected(config).map_or_else(Verdict::Fail, |()| Verdict::Allow)
        }
        _ if let Some(expected) = config.expected_cluster_id => Verdict::Blocked(format!(
            "looking for cluster {expected} ({}). If this persists, check the expected cluster \
                 id and the mount of the data directory. If all disks are lost, run `axon-server \
                 restore`",
            poll.failure
        )),
        Origin::Members(members) if !poll.has_found_cluster => decide_by_poll(members, poll),
        Origin::Members(_) | Origin::Join(_) => Verdict::Blocked(poll.failure.clone()),
    }
}

/// Decides whether this node creates the cluster that none of the `members` seems to have.
fn decide_by_poll(members: &[String], poll: &Poll) -> Verdict {
    let Poll { own_address, own_nonce, replies, failure, .. } = poll;
    let listed: BTreeSet<&String> = members.iter().collect();
    let creator = *listed.first().expect("a list of members is never empty");

    let is_missing = |address: &&String| *address != own_address && !replies.contains_key(*address);
    let missing: Vec<_> = listed.iter().copied().filter(is_missing).map(String::as_str).collect();
    if !missing.is_empty() {
        return Verdict::Blocked(format!(
            "no cluster was found, and bootstrap needs an answer from all listed members; waiting \
             for {} ({failure})",
            missing.join(", ")
        ));
    }

    let mut named_creators = replies.values().filter_map(|reply| reply.creator.as_ref());
    if named_creators.any(|named| named != creator) {
        let reason = "the member lists differ: use the same list for all replicas";
        return Verdict::Blocked(reason.into());
    }

    let nonces: BTreeSet<u128> = replies.values().map(|reply| reply.nonce).collect();
    if nonces.len() < replies.len() {
        return Verdict::Blocked("two of the listed addresses belong to the same replica".into());
    }

    // The list may name this replica by another address than the one that it advertises.
    if !listed.contains(own_address) {
        return Verdict::Blocked(format!(
            "no listed member has a cluster yet, and this replica's address, {own_address}, is not \
             listed"
        ));
    }

    // While this node's name is outdated, the introductions of existing members go elsewhere.
    let reaches_itself = replies.get(own_address).is_some_and(|reply| reply.nonce == *own_nonce);
    if creator == own_address && !reaches_itself {
        return Verdict::Blocked(format!(
            "no listed member has a cluster yet, and this replica creates one only after it has \
             reached itself at {own_address} ({failure})"
        ));
    }

    if creator == own_address && poll.unchanged_for >= INTRODUCED_WITHIN {
        return Verdict::Allow;
    }
    Verdict::Pending(format!(
        "no listed member has a cluster yet; waiting for {creator} to create it"
    ))
}

fn decide_for_quarantined(config: &Config, quarantine: &Quarantine) -> Verdict {
    if quarantine.resolution == Resolution::Manual {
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

    // The original is the process that is reached at the member's address.
    let mut own_addresses = seen.own_addresses.iter();
    if let Some((address, _)) = own_addresses.find(|(_, found)| **found == Occupant::SameIdentity) {
        return Verdict::Halt(copy_quarantine(identity.cluster_id, identity.node_id, address));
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
    if awaits_claim || may_be_copy {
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
    Verdict::Blocked(format!(
        "the configured members belong to different clusters: another one was found at {}; run \
         `axon doctor` to see how to fix this",
        Vec::from_iter(others).join(", ")
    ))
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
    Err(ConfigError { setting: "expected_cluster_id", reason }.into())
}

fn mismatch(config: &Config, reason: &str) -> Error {
    Error::mismatch(config.data_dir.clone().unwrap_or_default(), reason)
}

impl Move {
    /// Reports whether the process at the new address runs on a copy of the member's directory:
    /// the original is still running, or has stored entries that this process lacks.
    pub(crate) fn is_copy(&self) -> bool {
        let has_original = self.old_boot.is_some_and(|boot| boot != self.new_boot);
        has_original || self.last_index < self.durable_index
    }
}

/// Returns the quarantine of a copy of the directory that the member `node_id` uses at `address`.
pub(crate) fn copy_quarantine(cluster_id: ClusterId, node_id: NodeId, address: &str) -> Quarantine {
    let reason = format!(
        "the data directory is a copy of the one that the member with id {node_id} uses at \
         {address}. To add a node to that cluster, start it with an empty directory and a name of \
         its own. To move that member, stop it and copy its files into an empty directory"
    );
    duplicate(cluster_id, node_id, reason)
}

fn claim_quarantine(identity: &Identity, claim: &Claim) -> Quarantine {
    let Identity { cluster_id, node_id, name, .. } = identity;
    let reason = format!(
        "{name} is a member of cluster {}, so this replica must not create another one \
         ({cluster_id}). If the disk was lost, empty the data directory and join the existing \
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
    let advice = match &config.data_dir {
        Some(path) if quarantine.cause == Cause::Duplicate => format!(
            "To use this data in a separate cluster, run `axon-server recover --data-dir {}` (or \
             `axon_core::recovery`), and give that cluster its own addresses and its own archive",
            path.display()
        ),
        _ if quarantine.cause == Cause::Duplicate => "Its data was only in memory".into(),
        _ => "Stop all replicas, then create a new cluster by running `axon-server recover` (or \
              `axon_core::recovery`) on the directory of the replica with the correct data. The \
              other replicas can then join with empty directories"
            .into(),
    };
    Error::Quarantined { reason: format!("{}. {advice}", quarantine.reason) }
}
