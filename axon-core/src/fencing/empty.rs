//! Decides whether an empty directory may create a cluster.
//!
//! A lost disk and a first start are the same directory with the same settings. So no setting
//! permits a cluster that peers can reach: an operator [asks for it](crate::lifecycle::create),
//! once.

use super::{INTRODUCED_WITHIN, Poll, Verdict, mismatch};
use crate::config::{Config, Origin};
use crate::error::{ConfigError, Error};
use crate::names::{Names, renamed};
use std::collections::BTreeSet;

/// Rejects the creation of a cluster by a replica that expects an existing one.
pub(crate) fn check_no_cluster_expected(config: &Config) -> Result<(), Error> {
    let Some(expected) = config.expected_cluster_id else { return Ok(()) };
    let reason = format!(
        "is set, so this replica does not create a cluster: join cluster {expected} with `members` \
         or `join`"
    );
    Err(ConfigError::new("expected_cluster_id", reason).into())
}

pub(super) fn decide(config: &Config, poll: &Poll) -> Verdict {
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
             all replicas in `members`, and create the cluster once with `Cluster::create_cluster`",
        ),
        Origin::Init(_) => {
            check_no_cluster_expected(config).map_or_else(Verdict::Fail, |()| Verdict::Allow)
        }
        _ if let Some(expected) = config.expected_cluster_id => Verdict::Blocked(renamed(format!(
            "looking for cluster {expected} ({}). If this persists, check the expected cluster id \
             and the mount of the data directory. If all disks are lost, run `axon-server restore`",
            poll.failure
        ))),
        Origin::Members(members) if !poll.has_found_cluster => {
            decide_for_listed(config, members, poll)
        }
        Origin::Members(_) | Origin::Join(_) => Verdict::Blocked(poll.failure.clone()),
    }
}

/// Decides whether this node creates the cluster that none of the `members` seems to have.
fn decide_for_listed(config: &Config, members: &[String], poll: &Poll) -> Verdict {
    if let Some(member) = &poll.introduced_by {
        let prefix = Names::current().flag_prefix;
        return Verdict::Blocked(format!(
            "a cluster that lists this node's address is running at {member}, which this node does \
             not list. To join that cluster, start this node with `--{prefix}join {member}`, or with its \
             id in `--{prefix}expected-cluster-id`"
        ));
    }

    let listed: BTreeSet<&String> = members.iter().collect();
    let creator = *listed.first().expect("a list of members is never empty");
    let obstacle = find_obstacle(&listed, creator, poll);

    // In memory, every start is a first start.
    let starts_anew = config.data_dir.is_none();
    if !starts_anew && !poll.is_requested {
        return Verdict::Blocked(renamed(format!(
            "{}. If this is the first start, run `axon-server create-cluster --members {}` once \
             (`Cluster::create_cluster` in the library). If there was a cluster, check that the \
             data directories are mounted, or run `axon-server restore`",
            obstacle.as_deref().unwrap_or("no listed member has a cluster"),
            members.join(",")
        )));
    }

    match obstacle {
        Some(reason) => Verdict::Blocked(reason),
        None if *creator == poll.own_address && poll.unchanged_for >= INTRODUCED_WITHIN => {
            Verdict::Allow
        }
        None => Verdict::Pending(format!(
            "no listed member has a cluster yet; waiting for {creator} to create it"
        )),
    }
}

/// Returns why the answers do not show that all `listed` nodes are empty and have the same list.
fn find_obstacle(listed: &BTreeSet<&String>, creator: &String, poll: &Poll) -> Option<String> {
    let Poll { own_address, own_nonce, replies, failure, .. } = poll;

    let is_missing = |address: &&String| *address != own_address && !replies.contains_key(*address);
    let missing: Vec<_> = listed.iter().copied().filter(is_missing).map(String::as_str).collect();
    if !missing.is_empty() {
        return Some(format!(
            "no cluster was found, and a new one needs an answer from all listed members; waiting \
             for {} ({failure})",
            missing.join(", ")
        ));
    }

    let mut named_creators = replies.values().filter_map(|reply| reply.creator.as_ref());
    if named_creators.any(|named| named != creator) {
        return Some("the member lists differ: use the same list for all replicas".into());
    }

    // The list may name this replica by another address than the one that it advertises.
    if !listed.contains(own_address) {
        return Some(format!(
            "no listed member has a cluster yet, and this replica's address, {own_address}, is not \
             listed"
        ));
    }

    let nonces: BTreeSet<_> = replies.values().map(|reply| &reply.nonce).collect();
    let has_alias = nonces.len() < replies.len() || nonces.contains(own_nonce);
    has_alias.then(|| "two of the listed addresses belong to the same replica".into())
}
