//! Chooses the voter to which leadership moves on request, or before the leader leaves.

use super::leadership::wants_to_lead;
use super::probe::{Until, probe};
use super::replies::{rejected, unavailable};
use crate::raft::admin::RaftAdmin;
use crate::raft::peers::message::PeerReply;
use crate::replica::context::ReplicaContext;
use crate::replica::health;
use crate::status::Quorum;
use crate::types::NodeId;
use std::collections::BTreeSet;

/// Transfers leadership to `to`, or to the reachable voter with the shortest lag, and records
/// `why`. Returns the new leader.
pub(super) async fn transfer(
    context: &ReplicaContext,
    admin: &RaftAdmin,
    to: Option<NodeId>,
    why: &str,
) -> Result<NodeId, PeerReply> {
    if to == Some(context.raft.id()) {
        return Ok(context.raft.id());
    }

    // In a joint configuration, these are the new voters.
    let voters = context.raft.configs().pop().unwrap_or_default();
    let others = voters.iter().copied().map(NodeId).filter(|id| *id != context.raft.id());

    let view = health::view(context);
    let (preferred, fallback): (Vec<NodeId>, Vec<NodeId>) = others
        .filter(|id| to.is_none_or(|to| to == *id))
        .partition(|id| wants_to_lead(&context.peers, *id) && view.is_working(*id));

    let mut candidates = probe(context, &preferred, Until::AnyAnswers).await;
    if candidates.is_empty() {
        candidates = probe(context, &fallback, Until::AnyAnswers).await;
    }

    let Some(target) = candidates.into_iter().max_by_key(|id| context.raft.matched_index(*id))
    else {
        return Err(rejected(why_no_target(context, to, &voters)));
    };
    admin.transfer_leadership_to(target, why).await.map_err(unavailable)
}

/// Explains why leadership cannot move to `to`, or to any of the `voters`.
fn why_no_target(context: &ReplicaContext, to: Option<NodeId>, voters: &BTreeSet<u64>) -> String {
    if let Some(to) = to {
        return format!("{to} is not a reachable voter");
    }
    if voters.len() < 2 {
        return "there is no other voter".into();
    }

    let Quorum { alive, needed, voters: total, .. } =
        context.peers.weakest_quorum(std::slice::from_ref(voters));
    format!(
        "no other voter can take over: {alive} of {total} voters are reachable, {needed} are needed"
    )
}
