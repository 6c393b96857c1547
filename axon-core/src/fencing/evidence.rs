//! What a process knows about its data directory, and about the addresses that it has dialed.

use crate::storage::identity::Identity;
use crate::storage::identity::quarantine::Quarantine;
use crate::types::{ClusterId, NodeId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The contents of a directory, and what its process has found out. Before the process has used the
/// network, a [`Poll`] or the [`Observations`] have their default values.
#[derive(Clone, Copy)]
pub(crate) enum Evidence<'a> {
    Empty(&'a Poll),
    Quarantined(&'a Quarantine),
    Replica(&'a Identity, &'a Observations),
}

/// The result of a round of join requests in which nobody has accepted an empty node.
#[derive(Debug, Clone, Default)]
pub(crate) struct Poll {
    pub(crate) own_address: String,
    pub(crate) own_nonce: u128,
    /// The listed addresses at which an empty node has answered.
    pub(crate) replies: BTreeMap<String, NoCluster>,
    /// How long the `replies` have been the same in every round.
    pub(crate) unchanged_for: Duration,
    /// Whether a node that belongs to a cluster, or is about to, has answered or introduced itself.
    pub(crate) has_found_cluster: bool,
    /// The most informative reason why nobody has accepted this node.
    pub(crate) failure: String,
}

/// A node's answer that it has no cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NoCluster {
    /// Identifies the node's directory until it joins a cluster.
    pub(crate) nonce: u128,
    /// The address of the node that creates the cluster, according to the sender's list.
    pub(crate) creator: Option<String>,
}

/// What a running replica has found out.
#[derive(Debug, Clone, Default)]
pub(crate) struct Observations {
    pub(crate) running_for: Duration,
    /// The size of its cluster; 0 until it has started or joined one.
    pub(crate) member_count: usize,
    pub(crate) voter_count: usize,
    /// The address that it advertises, and its address in the membership.
    pub(crate) own_addresses: BTreeMap<String, Occupant>,
    /// The addresses in `members`, or those that `join` resolves to, without its own.
    pub(crate) neighbors: BTreeMap<String, Occupant>,
    /// A claim that has just arrived. An old one may be from a cluster that no longer exists.
    pub(crate) claim: Option<Claim>,
}

impl Observations {
    /// Counts the neighbors for which `holds` is true.
    pub(super) fn count(&self, holds: impl Fn(Occupant) -> bool) -> usize {
        self.neighbors.values().filter(|occupant| holds(**occupant)).count()
    }

    /// Returns the addresses of the neighbors that belong to other clusters.
    pub(crate) fn other_clusters(&self) -> BTreeSet<String> {
        let others = self.neighbors.iter().filter(|(_, occupant)| {
            matches!(occupant, Occupant::OtherCluster | Occupant::Recreated)
        });
        others.map(|(address, _)| address.clone()).collect()
    }

    /// Records who has answered at the address of a neighbor.
    ///
    /// Silence does not show that another cluster is gone, so it does not release a replica that
    /// `is_blocked`. A [recreated](Occupant::Recreated) member falls silent when it has accepted
    /// this cluster's claim, and halts for good.
    pub(crate) fn record_neighbor(&mut self, address: &str, found: Occupant, is_blocked: bool) {
        let Some(known) = self.neighbors.get_mut(address) else { return };

        let is_silent = matches!(found, Occupant::Nobody | Occupant::ThisProcess);
        let is_remembered = is_blocked && is_silent && *known == Occupant::OtherCluster;
        if !is_remembered {
            *known = found;
        }
    }
}

/// Who has answered at an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Occupant {
    /// The first dial has not ended yet.
    Unknown,
    Nobody,
    /// This process. At the address of a neighbor, that means that a name is outdated.
    ThisProcess,
    /// Another process with the identity of this replica.
    SameIdentity,
    /// A node without a cluster.
    Empty,
    /// Another replica of this cluster.
    Member(NodeId),
    /// A node that has the name of a member, and has created an empty cluster.
    Recreated,
    /// Any other replica of another cluster.
    OtherCluster,
}

/// The member that a cluster expects at an address where a replica of another cluster answers.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Claim {
    /// The cluster of the sender.
    pub(crate) cluster_id: ClusterId,
    /// The member's name.
    pub(crate) name: String,
    /// Whether that cluster has a quorum without the member.
    pub(crate) quorum: bool,
}

/// What a replica knows about a member that seems to have moved to another address.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Move {
    /// The boot number of the process at the old address, if one with the member's id answers.
    pub(crate) old_boot: Option<u64>,
    /// The boot number of the process at the new address.
    pub(crate) new_boot: u64,
    /// The last entry of the process at the new address.
    pub(crate) last_index: u64,
    /// The last committed entry that the member has reported as durable.
    pub(crate) durable_index: u64,
}
