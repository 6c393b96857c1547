//! The members of a membership, in Axon's types.

use super::types::Membership;
use crate::status;
use crate::types::{Member, NodeId, Promotion};
use std::collections::BTreeSet;

/// A member as the membership lists it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberEntry {
    /// The member's id.
    pub id: NodeId,
    /// What the member has announced about itself, such as its name and its addresses.
    pub member: Member,
    /// Whether it is a voter, in either half of a joint configuration. Otherwise it is a learner.
    pub is_voter: bool,
}

impl MemberEntry {
    /// Reports whether it has no vote, but the cluster may give it one.
    pub(crate) fn is_standby(&self) -> bool {
        !self.is_voter && self.member.promotion == Promotion::Auto
    }

    pub(crate) fn role(&self) -> status::Membership {
        if self.is_voter {
            status::Membership::Voter
        } else if self.is_standby() {
            status::Membership::Standby
        } else {
            status::Membership::Learner
        }
    }

    /// Returns the member `id` of `membership`.
    pub(crate) fn find(membership: &Membership, id: NodeId) -> Option<Self> {
        let member = membership.get_node(&id.0)?.clone();
        let is_voter = membership.get_joint_config().iter().any(|voters| voters.contains(&id.0));
        Some(Self { id, member, is_voter })
    }

    /// Returns all members of `membership`, in the order of their ids.
    pub(crate) fn list(membership: &Membership) -> Vec<Self> {
        let voters: BTreeSet<u64> = membership.voter_ids().collect();
        let entries = membership.nodes().map(|(id, member)| Self {
            id: NodeId(*id),
            member: member.clone(),
            is_voter: voters.contains(id),
        });
        entries.collect()
    }
}

/// The standbys that could get a vote now.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Candidates {
    /// How many of them are expected to stay. In a new cluster all are, and later only those that
    /// have run for longer than the processes of a deploy overlap.
    pub(crate) lasting: usize,
    /// Whether the next one and all voters are listed members.
    pub(crate) are_listed: bool,
}

/// Reports whether a cluster with `count` voters should promote one of the `candidates`.
///
/// A second voter adds no fault tolerance, and makes every stop an outage. So, as in dqlite, a
/// single voter waits for two candidates, unless two voters are listed or `wanted`.
pub(crate) fn wants_more_voters(count: usize, wanted: usize, candidates: Candidates) -> bool {
    let avoids_pair = count == 1 && wanted > 2 && candidates.lasting < 2 && !candidates.are_listed;
    count < wanted && !avoids_pair
}
