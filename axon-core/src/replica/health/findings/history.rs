//! The findings about members whose data is not the cluster's.

use super::ReplicaFacts;
use crate::error::RefusalCode;
use crate::fencing::Hold;
use crate::replica::health;
use crate::types::NodeId;

pub(super) fn other_cluster(facts: &ReplicaFacts<'_>) -> Option<String> {
    let addresses = Vec::from_iter(facts.context.fence.borrow().other_clusters.clone());
    let is_found = !addresses.is_empty();
    let listed = is_found.then(|| format!("another cluster was found at {}", addresses.join(", ")));
    held_by(facts, Hold::Successor).or(listed)
}

pub(super) fn diverged(facts: &ReplicaFacts<'_>, id: NodeId) -> Option<String> {
    let peers = &facts.context.peers;
    if let Some(reason) = peers.refusal(id, RefusalCode::Diverged) {
        return Some(format!("has stopped serving: {reason}"));
    }

    let differs = peers.rollbacks().has_other_history(id);
    differs.then(|| format!("has another history than {}", peers.myself().name))
}

pub(super) fn state_corrupt(facts: &ReplicaFacts<'_>, id: NodeId) -> Option<String> {
    let context = facts.context;
    let reason = if id == context.raft.id() {
        health::integrity(context).corruption?
    } else {
        context.peers.refusal(id, RefusalCode::Quarantined)?
    };
    Some(format!("is waiting to be repaired: {reason}"))
}

pub(super) fn rolled_back(facts: &ReplicaFacts<'_>, id: NodeId) -> Option<String> {
    let has_lost_entries = facts.context.peers.rollbacks().is_rolled_back(id);
    has_lost_entries.then(|| "has lost entries that it had acknowledged".into())
}

pub(super) fn archive_ahead(facts: &ReplicaFacts<'_>) -> Option<String> {
    held_by(facts, Hold::ArchiveAhead)
}

/// Returns why this replica does not serve, if that is because of `hold`.
fn held_by(facts: &ReplicaFacts<'_>, hold: Hold) -> Option<String> {
    let fence = facts.context.fence.borrow();
    if fence.hold == Some(hold) { fence.reason.clone() } else { None }
}
