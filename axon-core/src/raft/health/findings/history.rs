//! The findings about members whose data is not the cluster's.

use super::ReplicaFacts;
use crate::error::RefusalCode;
use crate::fencing::Hold;
use crate::types::NodeId;

pub(super) fn other_cluster(facts: &ReplicaFacts<'_>) -> Option<String> {
    let addresses = Vec::from_iter(facts.health.other_clusters());
    let is_found = !addresses.is_empty();
    let listed = is_found.then(|| format!("another cluster was found at {}", addresses.join(", ")));
    facts.health.held_by(Hold::Successor).or(listed)
}

pub(super) fn diverged(facts: &ReplicaFacts<'_>, id: NodeId) -> Option<String> {
    let peers = &facts.health.peers;
    if let Some(reason) = peers.refusal(id, RefusalCode::Diverged) {
        return Some(format!("has stopped serving: {reason}"));
    }

    let differs = peers.rollbacks().has_other_history(id);
    differs.then(|| format!("has another history than {}", peers.myself().name))
}

pub(super) fn state_corrupt(facts: &ReplicaFacts<'_>, id: NodeId) -> Option<String> {
    let health = facts.health;
    let reason = if id == health.raft.id() {
        health.integrity().corruption?
    } else {
        health.peers.refusal(id, RefusalCode::Quarantined)?
    };
    Some(format!("is waiting to be repaired: {reason}"))
}

pub(super) fn rolled_back(facts: &ReplicaFacts<'_>, id: NodeId) -> Option<String> {
    let has_lost_entries = facts.health.peers.rollbacks().is_rolled_back(id);
    has_lost_entries.then(|| "has lost entries that it had acknowledged".into())
}

pub(super) fn archive_ahead(facts: &ReplicaFacts<'_>) -> Option<String> {
    facts.health.held_by(Hold::ArchiveAhead)
}
