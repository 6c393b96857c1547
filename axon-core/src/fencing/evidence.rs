//! What a process knows about its data directory, and about the addresses that it has dialed.

use crate::storage::identity::Identity;
use crate::storage::identity::quarantine::Quarantine;
use crate::types::{ClusterId, NodeId, Revision};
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
    /// Whether a node that belongs to a cluster, or is about to, has answered.
    pub(crate) has_found_cluster: bool,
    /// The address of a member of a cluster that has lately introduced itself.
    pub(crate) introduced_by: Option<String>,
    /// Whether an operator has asked for a new cluster before this round began.
    pub(crate) is_requested: bool,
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
    pub(crate) progress: Progress,
    /// Whether a leader has reached it since its start, or it has led.
    pub(crate) has_had_leader: bool,
    /// The last entry that the archive had at its start.
    pub(crate) archived_index: u64,
    /// The last entry of the cluster, if this replica knows it: its own as the leader, or before
    /// there is one, that of a majority of the voters.
    pub(crate) voters_last_index: Option<u64>,
    /// The address that it advertises, and its address in the membership.
    pub(crate) own_addresses: BTreeMap<String, Occupant>,
    /// The addresses in `members`, or those that `join` resolves to, without its own.
    pub(crate) neighbors: BTreeMap<String, Occupant>,
    /// The addresses of the members that do not answer, and of a successor that was found.
    pub(crate) silent_members: BTreeMap<String, Occupant>,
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

    /// Returns the address of a member at which the cluster's successor was found.
    pub(crate) fn successor(&self) -> Option<&String> {
        let mut members = self.silent_members.iter();
        members.find(|(_, found)| **found == Occupant::Successor).map(|(address, _)| address)
    }

    /// Records who has answered at the address of a silent member. Silence does not show that a
    /// successor is gone.
    pub(crate) fn record_member(&mut self, address: &str, found: Occupant) {
        if let Some(known) = self.silent_members.get_mut(address)
            && (*known != Occupant::Successor || !found.is_silent())
        {
            *known = found;
        }
    }

    /// Records who has answered at the address of a neighbor.
    ///
    /// Silence does not show that another cluster is gone, so it does not release a replica that
    /// `is_blocked`. A [recreated](Occupant::Recreated) member falls silent when it has accepted
    /// this cluster's claim, and halts for good.
    pub(crate) fn record_neighbor(&mut self, address: &str, found: Occupant, is_blocked: bool) {
        let Some(known) = self.neighbors.get_mut(address) else { return };

        let is_remembered = is_blocked && found.is_silent() && *known == Occupant::OtherCluster;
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
    Twin(Twin),
    /// A node without a cluster.
    Empty,
    /// Another replica of this cluster.
    Member(NodeId),
    /// A node that has the name of a member, and has created an empty cluster.
    Recreated,
    /// A replica of a cluster that was recovered or restored from this one.
    Successor,
    /// Any other replica of another cluster.
    OtherCluster,
}

impl Occupant {
    /// Reports whether the answer says nothing about the node that the address stands for.
    fn is_silent(self) -> bool {
        matches!(self, Self::Nobody | Self::ThisProcess)
    }
}

/// Another process with the identity of this replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Twin {
    pub(crate) progress: Progress,
    /// Whether it has had a leader, and has just synced its log.
    pub(crate) works: bool,
}

/// How far the log of a process has got.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    pub(crate) last_index: u64,
    /// The last committed entry that it has synced.
    pub(crate) durable_index: u64,
}

impl Progress {
    /// Reports whether this log lacks entries that `other` has acknowledged.
    pub(crate) fn is_behind(self, other: Self) -> bool {
        self.last_index < other.durable_index
    }
}

/// Where a cluster comes from.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Lineage {
    pub(crate) cluster_id: ClusterId,
    /// The first cluster, if this one was recovered or restored, however often.
    pub(crate) ancestor: Option<ClusterId>,
    pub(crate) revision: Revision,
}

impl Lineage {
    /// Reports whether this cluster was made from `other`, or else later from the same ancestor. A
    /// recovery and a restore skip revisions.
    pub(crate) fn succeeds(self, other: Self) -> bool {
        let Some(ancestor) = self.ancestor else { return false };
        let is_younger_sibling = other.ancestor == Some(ancestor) && self.revision > other.revision;
        self.cluster_id != other.cluster_id && (ancestor == other.cluster_id || is_younger_sibling)
    }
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
    /// Whether another process with the member's id and durable entries answers at the old address.
    pub(crate) has_twin: bool,
    /// The last entry of the process at the new address.
    pub(crate) last_index: u64,
    /// The last committed entry that the member has reported as durable.
    pub(crate) durable_index: u64,
}

impl Move {
    /// Reports whether the process at the new address is proven to run on an old copy of the
    /// member's directory. A twin is no proof: it may have lost its volume.
    pub(crate) fn is_copy(&self) -> bool {
        self.last_index < self.durable_index
    }
}
