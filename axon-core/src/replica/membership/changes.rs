//! The changes that a leader makes to its members: promotion, removal, and the end of an upgrade.
//! Each checks that it is safe, and orders its steps so that the next leader can complete it.

use super::probe::{Until, probe};
use super::replies::{Decided, low_on_space, rejected, unavailable};
use super::transfer::transfer;
use crate::config::Promotion;
use crate::deadlines::CHANGE_DEADLINE;
use crate::machine::commands::{BanNode, ChangeSettings, LoggedCommand, SettleNode};
use crate::raft::admin::RaftAdmin;
use crate::raft::engine::members::MemberEntry;
use crate::raft::engine::types::ChangeMembers;
use crate::raft::peers::message::PeerReply;
use crate::replica::client::RaftClient;
use crate::replica::context::ReplicaContext;
use crate::replica::health;
use crate::replica::health::upgrade::upgrade_status;
use crate::settings;
use crate::status::events::EventKind;
use crate::status::{Majority, MemberChange};
use crate::types::{Limits, Member, NodeId};
use std::collections::BTreeSet;

/// Promotes a learner for an operator. Its lag was checked before the request was queued.
pub(super) async fn promote_on_request(
    context: &ReplicaContext,
    client: &RaftClient,
    admin: &RaftAdmin,
    id: NodeId,
) -> Decided {
    if !find_member(context, id)?.is_voter {
        check_promotable(context, id).await?;
        promote(context, client, admin, id).await?;
    }

    // Otherwise the planner would take a vote away again.
    if context.raft.voter_count() > context.raft.voters_wanted() {
        let changes = vec![settings::Change::Voters(context.raft.voter_count())];
        let command = LoggedCommand::repeatable(ChangeSettings { changes });
        command.command.check(&Limits::default()).map_err(|error| rejected(error.to_string()))?;
        client.propose(&command, CHANGE_DEADLINE).await.map_err(unavailable)?;
    }
    Ok(PeerReply::Done)
}

fn find_member(context: &ReplicaContext, id: NodeId) -> Result<MemberEntry, PeerReply> {
    context.raft.member(id).ok_or_else(|| rejected(format!("no member has the id {id}")))
}

/// Makes a learner a voter, and removes dead members with the same name.
pub(super) async fn promote(
    context: &ReplicaContext,
    client: &RaftClient,
    admin: &RaftAdmin,
    id: NodeId,
) -> Decided {
    let member = find_member(context, id)?.member;
    let members = context.raft.members();
    let namesakes: Vec<NodeId> = members
        .iter()
        .filter(|other| other.id != id && other.member.name == member.name)
        .map(|other| other.id)
        .collect();
    if let Some(other) = probe(context, &namesakes, Until::AnyAnswers).await.first() {
        return Err(rejected(format!(
            "{} (id {other}) has the same name and is running: remove one of the two first",
            member.name
        )));
    }

    // The replaced members lose their nonces as well, or they could join again.
    for settled in namesakes.iter().chain([&id]) {
        delete_nonce(context, client, *settled).await?;
    }

    let mut voters = BTreeSet::from([id.0]);
    let mut replaced_learners = BTreeSet::new();
    for MemberEntry { id: other, is_voter, .. } in members {
        let is_replaced = namesakes.contains(&other);
        if is_voter && !is_replaced {
            voters.insert(other.0);
        } else if !is_voter && is_replaced {
            replaced_learners.insert(other.0);
        }
    }

    tracing::info!("promoting {} (id {id}) to voter; new voters: {voters:?}", member.name);
    let change = ChangeMembers::Batch(vec![
        ChangeMembers::RemoveNodes(replaced_learners),
        ChangeMembers::ReplaceAllVoters(voters),
    ]);
    admin.change_membership(change).await?;
    Ok(PeerReply::Done)
}

/// Rejects the promotion of a learner that must not vote, is unreachable or shutting down, or is
/// low on disk space.
pub(super) async fn check_promotable(
    context: &ReplicaContext,
    id: NodeId,
) -> Result<(), PeerReply> {
    let Member { name, promotion, .. } = find_member(context, id)?.member;
    if promotion == Promotion::Never {
        return Err(rejected(format!(
            "{name} is a read replica and never votes: restart it without that setting first"
        )));
    }

    check_running(context, id).await?;
    if !context.peers.has_space(id) {
        return Err(low_on_space(&name));
    }
    Ok(())
}

/// Fails if a member is unreachable or shutting down at this moment.
pub(super) async fn check_running(context: &ReplicaContext, id: NodeId) -> Result<(), PeerReply> {
    let name = find_member(context, id)?.member.name;
    let answers = probe(context, &[id], Until::AllAnswer).await == [id];

    let report = match context.peers.report(id) {
        Some(report) if answers => report,
        _ => return Err(unavailable(format!("{name} is unreachable"))),
    };
    if report.pong.is_stopping {
        return Err(unavailable(format!("{name} is shutting down")));
    }
    Ok(())
}

/// Raises the cluster version. The request is queued with the membership changes, so that nobody
/// joins meanwhile.
pub(super) async fn finish_upgrade(context: &ReplicaContext, client: &RaftClient) -> Decided {
    // The probe comes first, so that the status is computed from fresh reports. It would hold up
    // the other changes if it waited for standbys that have left.
    let mut expected = context.raft.members();
    expected.retain(|entry| !entry.is_standby() || context.peers.is_alive(entry.id));
    let ids: Vec<NodeId> = expected.iter().map(|entry| entry.id).collect();
    let alive = probe(context, &ids, Until::AllAnswer).await;

    let status = upgrade_status(context);
    if !status.obstacles.is_empty() {
        return Err(rejected(status.obstacles.join("; ")));
    }
    if status.target == status.current {
        return Ok(PeerReply::Done);
    }
    if alive.len() < ids.len() {
        return Err(unavailable("a member is not responding"));
    }

    client.upgrade_to(status.target, CHANGE_DEADLINE).await.map_err(unavailable)?;

    // A downgrade restores a time before this event.
    let text = format!("raised the cluster version from {} to {}", status.current, status.target);
    context.events.record(EventKind::MembershipAdjusted, text);
    Ok(PeerReply::Done)
}

/// Deletes a joining node's nonce, if there is one. From then on, its id belongs to a member or to
/// nobody.
pub(super) async fn delete_nonce(
    context: &ReplicaContext,
    client: &RaftClient,
    id: NodeId,
) -> Result<(), PeerReply> {
    if !context.state.is_joining(id) {
        return Ok(());
    }
    let command = LoggedCommand::repeatable(SettleNode { id });
    client.propose(&command, CHANGE_DEADLINE).await.map(drop).map_err(unavailable)
}

/// Deletes the nonce of `id`, and keeps its replica from rejoining after the removal.
async fn ban(client: &RaftClient, id: NodeId) -> Result<(), PeerReply> {
    let command = LoggedCommand::repeatable(BanNode { id });
    client.propose(&command, CHANGE_DEADLINE).await.map(drop).map_err(unavailable)
}

/// Removes a member. If it is the leader, leadership moves first.
pub(super) async fn remove(
    context: &ReplicaContext,
    client: &RaftClient,
    admin: &RaftAdmin,
    id: NodeId,
) -> Decided {
    let Some(MemberEntry { member, is_voter, .. }) = context.raft.member(id) else {
        // An invited node has its id before it is a member. Without its nonce it cannot join.
        ban(client, id).await?;
        return Ok(PeerReply::Done);
    };

    let change = if is_voter {
        let mut rest: BTreeSet<u64> =
            context.raft.voters().into_iter().map(|voter| voter.0).collect();
        rest.remove(&id.0);
        check_quorum_without(context, id, &member.name, &rest).await?;

        // The sender repeats its request, and the new leader handles it.
        if id == context.raft.id() {
            let leader = transfer(context, admin, None, "leader is being removed").await?;
            tracing::info!("transferred leadership to {leader} before removing this replica");
            return Err(context.raft.not_leader());
        }
        ChangeMembers::ReplaceAllVoters(rest)
    } else {
        ChangeMembers::RemoveNodes(BTreeSet::from([id.0]))
    };

    // The ban goes first. Otherwise the replica could come back in between.
    ban(client, id).await?;
    admin.change_membership(change).await?;
    tracing::info!("{} (id {id}) was removed", member.name);
    Ok(PeerReply::Done)
}

/// Rejects a removal after which the voters `rest` could not commit writes.
pub(super) async fn check_quorum_without(
    context: &ReplicaContext,
    removed: NodeId,
    name: &str,
    rest: &BTreeSet<u64>,
) -> Result<(), PeerReply> {
    let rest: Vec<NodeId> = rest.iter().copied().map(NodeId).collect();
    let answered = probe(context, &rest, Until::AllAnswer).await;

    // The view is based on earlier pings, and may show a voter as alive that has just missed the
    // probe. Count those as stopped.
    let mut view = health::view(context);
    for silent in rest.iter().filter(|id| !answered.contains(id)) {
        view = view.after(MemberChange::Stop(*silent));
    }

    let Majority { voters, available: alive, needed } =
        view.majority_change(MemberChange::Remove(removed)).after;
    if alive >= needed {
        return Ok(());
    }

    let state =
        if alive < answered.len() { "are reachable and can write" } else { "are reachable" };
    let reason = match voters {
        0 => format!("{name} is the only voter: promote another member first"),
        _ => format!("without {name}, {alive} of {voters} voters {state}, and {needed} are needed"),
    };
    Err(PeerReply::WouldLoseQuorum { reason, alive, needed, voters })
}
