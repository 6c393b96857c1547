//! How a leader admits a joining node, and answers the announcement of a replica.

use super::changes::delete_nonce;
use super::probe::{Until, probe};
use super::replies::{Decided, rejected, unavailable};
use crate::deadlines::CHANGE_DEADLINE;
use crate::machine::commands::{AllocateNode, LoggedCommand, Outcome};
use crate::names::run_flag;
use crate::raft::admin::RaftAdmin;
use crate::raft::engine::members::MemberEntry;
use crate::raft::engine::types::ChangeMembers;
use crate::raft::peers::message::{Announcement, PeerJoinRequest, PeerReply};
use crate::replica::client::RaftClient;
use crate::replica::context::ReplicaContext;
use crate::replica::health;
use crate::runtime;
use crate::types::{Member, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// How long a name is reserved for a joining node with a new id, until it announces itself.
const NAME_RESERVED: Duration = Duration::from_secs(5);

/// The names of the nodes that have just got an id, and may not be members yet.
#[derive(Default)]
pub(super) struct Joins {
    reserved: BTreeMap<String, IdReservation>,
}

/// A joining node's hold on its name, which lasts for [`NAME_RESERVED`].
struct IdReservation {
    peer_address: String,
    since: Instant,
}

/// Which silent member a joining node may replace, if it has the same name.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum MayReplace {
    AtSameAddress,
    AtAnyAddress,
}

impl Joins {
    /// Allocates an id for a joining node.
    pub(super) async fn admit(
        &mut self,
        context: &ReplicaContext,
        client: &RaftClient,
        join: PeerJoinRequest,
        may_replace: MayReplace,
    ) -> Decided {
        // Each new member would count for this cluster, before an operator has chosen one to keep.
        health::check_not_fenced(context).map_err(unavailable)?;

        let version = context.state.cluster_version();
        if join.member.cluster_version < version {
            return Err(rejected(format!(
                "{} supports cluster version {}, but this cluster uses {version}: use a newer \
                 version of Axon",
                join.member.name, join.member.cluster_version
            )));
        }

        // A bad disk is a common reason for a removal, which a repair must not undo.
        if let Some(id) = join.former_id.filter(|id| context.raft.is_removed(*id))
            && must_stay_out(context, id, &join.member)
        {
            return Err(rejected(format!(
                "{} (id {id}) was removed: to add it again, start it with an empty directory",
                join.member.name
            )));
        }

        self.reserve_name(context, &join, may_replace).await?;

        let PeerJoinRequest { nonce, member, .. } = join;
        let command = LoggedCommand::repeatable(AllocateNode { nonce, member });
        match client.propose(&command, CHANGE_DEADLINE).await.map_err(unavailable)? {
            Outcome::NodeAllocated(id) => {
                Ok(PeerReply::Joined { cluster_id: context.identity.cluster_id, id })
            }
            Outcome::Rejected(rejection) => Err(unavailable(rejection)),
            other => Err(unavailable(format!("unexpected outcome: {other:?}"))),
        }
    }

    /// Reserves the name of a joining node, unless a member or another joining node has a right to
    /// it.
    async fn reserve_name(
        &mut self,
        context: &ReplicaContext,
        join: &PeerJoinRequest,
        may_replace: MayReplace,
    ) -> Result<(), PeerReply> {
        let Member { name, peer_address, .. } = &join.member;

        // A member with the same nonce is the joining node itself, which repeats its request.
        let members = context.raft.members();
        let namesakes = members.iter().filter(|known| {
            known.member.name == *name && !context.state.is_joining_with(known.id, join.nonce)
        });

        let ids: Vec<NodeId> = namesakes.clone().map(|known| known.id).collect();
        if let Some(id) = probe(context, &ids, Until::AnyAnswers).await.first() {
            let address = context.peers.address(*id).unwrap_or_default();

            // A replica stops before it rejoins, so this node has a copy of that member's files.
            if join.former_id == Some(*id)
                && (*id == context.raft.id() || context.peers.works_at(*id, &address).await)
            {
                return Err(PeerReply::Duplicate(address));
            }
            return Err(rejected(format!(
                "{name} (id {id}) is a member and is running at {address}: choose another name, or \
                 stop that node first"
            )));
        }

        self.reserved.retain(|_, reservation| reservation.since.elapsed() < NAME_RESERVED);
        if may_replace == MayReplace::AtSameAddress {
            for MemberEntry { id, member: known, .. } in namesakes {
                if known.peer_address != *peer_address {
                    return Err(rejected(format!(
                        "{name} (id {id}) is a member at {} and may come back: choose another \
                         name; or, if that node is gone for good, remove it or start this one with \
                         {}",
                        known.peer_address,
                        run_flag("replace")
                    )));
                }
            }
            if self.reserved.get(name).is_some_and(|other| other.peer_address != *peer_address) {
                return Err(unavailable(format!("another node is joining as {name}")));
            }
        }

        let reservation =
            IdReservation { peer_address: peer_address.clone(), since: runtime::now() };
        self.reserved.insert(name.clone(), reservation);
        Ok(())
    }
}

/// Reports whether the replica `id` was removed by an operator, or replaced by another member with
/// its name.
pub(super) fn must_stay_out(context: &ReplicaContext, id: NodeId, member: &Member) -> bool {
    let is_successor = |other: &MemberEntry| other.id > id && other.member.name == member.name;
    context.state.is_banned(id) || context.raft.members().iter().any(is_successor)
}

/// Handles the announcement of a replica: a joining node becomes a learner, a member that has moved
/// gets its new address, and a removed one is told so.
pub(super) async fn handle_announcement(
    context: &ReplicaContext,
    client: &RaftClient,
    admin: &RaftAdmin,
    announcement: Announcement,
) -> Decided {
    let Announcement { id, nonce, member } = announcement;
    if let Some(known) = context.raft.member(id) {
        return update_member(admin, id, known.member, member).await;
    }
    if context.state.is_joining_with(id, nonce) {
        return add_learner(context, client, admin, id, member).await;
    }

    // The membership here may be older than a quorum's: make sure before reporting a removal.
    let index = client.linearize(CHANGE_DEADLINE).await.map_err(unavailable)?;
    context.raft.wait_until_applied(index).await;
    if context.raft.member(id).is_some() || context.state.is_joining_with(id, nonce) {
        return Err(unavailable("the membership has changed: retry"));
    }

    // The certificate of an invited node is valid for no other id.
    if member.is_invited || must_stay_out(context, id, &member) {
        return Err(PeerReply::Removed);
    }
    Err(PeerReply::Forgotten(context.peers.myself().peer_address.clone()))
}

/// Replaces the `known` entry of a member by the `announced` one.
async fn update_member(admin: &RaftAdmin, id: NodeId, known: Member, announced: Member) -> Decided {
    if known == announced {
        return Ok(PeerReply::Done);
    }

    let change = ChangeMembers::SetNodes(BTreeMap::from([(id.0, announced)]));
    admin.change_membership(change).await?;
    Ok(PeerReply::Done)
}

/// Adds a joining node as a learner, in place of dead learners with the same name.
async fn add_learner(
    context: &ReplicaContext,
    client: &RaftClient,
    admin: &RaftAdmin,
    id: NodeId,
    member: Member,
) -> Decided {
    let mut namesakes = Vec::new();
    for other in context.raft.members() {
        if !other.is_voter && other.member.name == member.name {
            namesakes.push(other.id);
        }
    }

    let alive = probe(context, &namesakes, Until::AllAnswer).await;
    let mut replaced = BTreeSet::new();
    for dead in namesakes.into_iter().filter(|other| !alive.contains(other)) {
        delete_nonce(context, client, dead).await?;
        replaced.insert(dead.0);
    }

    tracing::info!(?replaced, "adding {} (id {id}) as a learner", member.name);
    let change = ChangeMembers::Batch(vec![
        ChangeMembers::AddNodes(BTreeMap::from([(id.0, member)])),
        ChangeMembers::RemoveNodes(replaced),
    ]);
    admin.change_membership(change).await?;
    Ok(PeerReply::Done)
}
