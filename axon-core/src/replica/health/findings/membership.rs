//! The findings that compare the members with the settings and the version of the cluster.

use super::ReplicaFacts;
use crate::config::{Origin, Promotion};
use crate::replica::health::upgrade::upgrade_status;
use crate::status::UpgradeStatus;

pub(super) fn differs(facts: &ReplicaFacts<'_>) -> Option<String> {
    let members = facts.context.raft.members();
    let mut differences = Vec::new();

    if facts.context.raft.is_voter() && facts.context.config.promotion == Promotion::Never {
        differences.push("is configured as a read replica, but is a voter".to_owned());
    }

    let wanted = facts.context.raft.voters_wanted();
    if let Some(configured) = facts.context.config.voters.filter(|configured| *configured != wanted)
    {
        differences.push(format!(
            "is configured for {configured} voters, but the cluster's setting is {wanted}"
        ));
    }

    if let Origin::Members(listed) = &facts.context.config.origin
        && !members.is_empty()
    {
        for address in listed {
            if members.iter().all(|entry| entry.member.peer_address != *address) {
                differences.push(format!("lists {address}, which is not a member"));
            }
        }
    }

    (!differences.is_empty()).then(|| differences.join("; "))
}

pub(super) fn too_few_voters(facts: &ReplicaFacts<'_>) -> Option<String> {
    let count = facts.context.raft.voter_count();
    let wanted = facts.context.raft.voters_wanted();

    // A single voter has the finding `single_voter` instead.
    let has_too_few = facts.context.raft.is_leader() && (2..wanted).contains(&count);
    has_too_few.then(|| format!("the cluster has {count} of {wanted} voters"))
}

pub(super) fn upgrade_unfinished(facts: &ReplicaFacts<'_>) -> Option<String> {
    // A follower that is catching up may not know that the upgrade was finished.
    if !facts.context.raft.is_leader() {
        return None;
    }

    let UpgradeStatus { current, target, obstacles } = upgrade_status(facts.context);
    let can_finish = target > current && obstacles.is_empty();
    can_finish
        .then(|| format!("the cluster version is {current}, but all members support {target}"))
}
