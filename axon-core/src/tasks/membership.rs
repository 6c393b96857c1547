//! Membership changes: join, promotion, replacement, removal, and leadership transfer.
//!
//! On each replica, one task handles membership changes one at a time. Only the leader's task
//! decides; the others answer who the leader is. `announce.rs` has the member's side.
//!
//! A joining node gets an id from a replicated counter, becomes a learner, and catches up. The
//! [`planner`] decides whether it gets a vote now, or remains a standby until the cluster needs
//! another voter. Its join request has a nonce that identifies its directory. The state keeps the
//! nonce with the id until the node is promoted or removed.
//!
//! * An id is added to the membership only while its nonce is known, that is, once. An id that was
//!   removed or replaced never comes back. A replica that the planner has removed rejoins under a
//!   new id. One that an operator has removed is banned, and stays out.
//! * A joining node becomes a learner only after it has announced itself with its id, which it does
//!   when its identity is on disk. So there are no learners that do not exist.
//! * A member that does not answer may be restarting, so its name stays reserved. A joining node
//!   gets the name only at the same peer address, where the directory was emptied, or if an
//!   operator allows it ([`Config::replace`](crate::config::Config::replace)).
//! * Such a joining node replaces the old member in one change: a learner when it is added, a voter
//!   when it is promoted. A member that answers is never replaced, and a member that has not been
//!   pinged yet does not count as dead.
//! * A copy of a member's data directory neither moves that member
//!   (`raft/changes/announcements.rs`) nor replaces it. The copy is told to halt.
//! * A removal that would leave fewer reachable voters than a quorum is rejected. So is a removal
//!   or a promotion that would make the quorum depend on a full disk: that replica has paused
//!   replication, and would never learn that it is needed. But a full standby that has the whole
//!   log takes the vote of a replica that is shutting down.
//!
//! Adding or removing one voter takes one log entry (Raft thesis, section 4.1). A replacement or a
//! swap goes through a joint configuration.
//!
//! A leader may die, or give up, between any two steps. Each change is ordered so that it leaves
//! one of these states, which the next leader handles before any new change ([`Coordinator`]):
//!
//! | state | what happens |
//! |---|---|
//! | an allocated id that no node announces | nothing: its nonce is deleted when a thousand later ones exist |
//! | a learner without a nonce, since its promotion had started | the planner decides again |
//! | a banned member, since its removal had started | it stays: the client got no confirmation, and repeats the removal |
//! | a joint configuration | the leader completes it to the new voters; a former voter stays a member, unless it is replaced or banned |
//! | a joint configuration whose new voters do not include the leader | leadership moves to one of them, which completes the change |
//! | a leader with a wrong address in the membership, or none | the membership is corrected first: nobody is sent to an old address |
//!
//! A nonce is deleted before the change that it could undo, never after it. So no removed member
//! can join again with its old nonce, and no voter counts as a joining node.

mod planner;
mod probe;
mod roles;
mod transfer;

use crate::config::Promotion;
use crate::deadlines::{CHANGE_DEADLINE, RESUME_CHANGE_DEADLINE};
use crate::error::{Error, ErrorOutcome};
use crate::machine::commands::{
    AllocateNode, BanNode, ChangeSettings, LoggedCommand, Outcome, SettleNode,
};
use crate::mvcc::StateReader;
use crate::raft::admin::RaftAdmin;
use crate::raft::changes::{MembershipChange, low_on_space};
use crate::raft::client::RaftClient;
use crate::raft::engine::members::MemberEntry;
use crate::raft::engine::types::ChangeMembers;
use crate::raft::health::Health;
use crate::raft::health::upgrade::upgrade_status;
use crate::raft::peers::Peers;
use crate::raft::peers::message::{Announcement, PeerJoinRequest, PeerReply, PeerRequest};
use crate::raft::reader::RaftReader;
use crate::raft::ticker::Ticks;
use crate::status::events::{EventBuffer, EventKind};
use crate::status::{Majority, MemberChange};
use crate::types::{Limits, Member, NodeId};
use crate::{runtime, settings};
use probe::{Until, probe};
use roles::RoleTracker;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;
use transfer::transfer;

/// How long a name is reserved for a joining node with a new id, until it announces itself.
const NAME_RESERVED: Duration = Duration::from_secs(5);

/// What the task reads, and the parts with which it changes the membership.
pub(crate) struct MembershipTask {
    pub(crate) raft: Arc<RaftReader>,
    pub(crate) health: Arc<Health>,
    pub(crate) client: Arc<RaftClient>,
    pub(crate) admin: Arc<RaftAdmin>,
    pub(crate) reader: StateReader,
    pub(crate) peers: Arc<Peers>,
    pub(crate) events: Arc<EventBuffer>,
    pub(crate) ticks: Ticks,
}

/// Handles membership changes, one at a time, until the replica stops. `member` is this replica's
/// intended entry in the membership.
pub(crate) async fn serve(
    task: MembershipTask,
    mut queue: mpsc::Receiver<MembershipChange>,
    member: Member,
    remove_after: Option<Duration>,
) {
    let roles = RoleTracker::new(remove_after);
    let mut coordinator =
        Coordinator { member, roles, repaired_term: None, reserved: BTreeMap::new() };
    let mut ticks = task.ticks.clone();

    loop {
        tokio::select! {
            biased;
            change = queue.recv() => {
                let Some(MembershipChange { request, why, reply }) = change else { return };
                let decision = coordinator.decide(&task, request, why);

                // A change that times out may be half done: the repair completes it.
                let answer = tokio::time::timeout(CHANGE_DEADLINE, decision).await;
                let timed_out = |_| unavailable("the membership change timed out");
                let _ = reply.send(answer.unwrap_or_else(timed_out));
            }
            () = ticks.next() => coordinator.tick(&task).await,
        }
    }
}

/// The reply to a request. A refusal is an `Err`, so that `?` returns it early.
type Decided = Result<PeerReply, PeerReply>;

/// Returns the reply to a request that a retry will not help.
fn rejected(reason: impl Into<String>) -> PeerReply {
    PeerReply::Refused { reason: reason.into() }
}

/// Returns the reply to a request that may succeed later.
fn unavailable(error: impl std::fmt::Display) -> PeerReply {
    PeerReply::Unavailable(format!("{error}"))
}

/// Decides membership changes, and first completes what previous leaders left unfinished.
struct Coordinator {
    /// The intended entry of this replica in the membership.
    member: Member,
    roles: RoleTracker,
    /// The term in which the repair was completed.
    repaired_term: Option<u64>,
    /// The names of the nodes that have just got an id, and may not be members yet.
    reserved: BTreeMap<String, IdReservation>,
}

/// A joining node's hold on its name, which lasts for [`NAME_RESERVED`].
struct IdReservation {
    peer_address: String,
    since: Instant,
}

/// Which silent member a joining node may replace, if it has the same name.
#[derive(Clone, Copy, PartialEq, Eq)]
enum MayReplace {
    AtSameAddress,
    AtAnyAddress,
}

impl Coordinator {
    /// Makes the changes that nobody asks for.
    async fn tick(&mut self, task: &MembershipTask) {
        if let Err(error) = self.repair(task).await {
            return tracing::debug!("this leader is not ready to change the membership: {error}");
        }

        let changing = tokio::time::timeout(CHANGE_DEADLINE, self.roles.tick(task));
        if let Ok(Err(reply)) = changing.await {
            tracing::debug!("a planned membership change was postponed: {reply:?}");
        }
    }

    /// Carries out `request` if this replica is the leader. `why` is the reason for a transfer.
    async fn decide(
        &mut self,
        task: &MembershipTask,
        request: PeerRequest,
        why: Option<String>,
    ) -> PeerReply {
        if !task.raft.is_leader() {
            return task.raft.not_leader();
        }

        // Leadership may move without a repair: the next leader does it.
        let needs_repair = !matches!(request, PeerRequest::Transfer(_));
        if needs_repair && let Err(error) = self.repair(task).await {
            return unavailable(format!(
                "this leader was just elected, or is partitioned: {error}"
            ));
        }

        let decided = match request {
            PeerRequest::Join(join) => self.admit(task, join, MayReplace::AtSameAddress).await,
            PeerRequest::Replace(join) => self.admit(task, join, MayReplace::AtAnyAddress).await,
            PeerRequest::Announce(announcement) => handle_announcement(task, announcement).await,
            PeerRequest::Promote(id) => promote_on_request(task, id).await,
            PeerRequest::Release(id) => self.roles.release(task, id).await,
            PeerRequest::Remove(id) => remove(task, id).await,
            PeerRequest::FinishUpgrade => finish_upgrade(task).await,
            PeerRequest::Transfer(to) => {
                let why = why.unwrap_or_else(|| "requested by an operator".into());
                transfer(task, to, &why).await.map(PeerReply::Leader)
            }
            _ => Err(PeerReply::Unsupported("this is not a membership change".into())),
        };
        decided.unwrap_or_else(|refusal| refusal)
    }

    /// Completes the changes that were left unfinished, if this replica is the leader. In each
    /// term, it first catches up with its predecessors, even if nothing seems to need a repair.
    async fn repair(&mut self, task: &MembershipTask) -> Result<(), Error> {
        let term = task.raft.term();
        if !task.raft.is_leader() {
            self.repaired_term = None;
            return Ok(());
        }
        if self.repaired_term == Some(term) && self.next_repair(task).is_none() {
            return Ok(());
        }

        let quorum = task.peers.quorum();
        if quorum.lost {
            return Err(Error::NoQuorum {
                alive: quorum.alive,
                needed: quorum.needed,
                voters: quorum.voters,
                outcome: ErrorOutcome::NotApplied,
            });
        }

        let waited = task.peers.deadline(RESUME_CHANGE_DEADLINE);
        let timed_out = Error::Timeout { waited, outcome: ErrorOutcome::Unknown };
        tokio::time::timeout(waited, self.apply_repairs(task)).await.unwrap_or(Err(timed_out))?;
        self.repaired_term = Some(term);
        Ok(())
    }

    async fn apply_repairs(&self, task: &MembershipTask) -> Result<(), Error> {
        // This waits until the replica has applied everything that its predecessors have done. In a
        // new cluster, it also records the id and the settings.
        task.client.bootstrap(task.peers.deadline(RESUME_CHANGE_DEADLINE)).await?;

        while let Some(change) = self.next_repair(task) {
            let done = match change {
                ChangeMembers::ReplaceAllVoters(voters) if !voters.contains(&task.raft.id().0) => {
                    transfer(task, None, "leader is giving up its vote").await.map(drop)
                }
                ChangeMembers::ReplaceAllVoters(voters) if !removes_voter(task, &voters) => {
                    task.admin.reassign_votes(voters).await
                }
                change => {
                    tracing::info!("repairing the membership: {change:?}");
                    task.admin.change_membership(change).await
                }
            };
            if done.is_err() || !task.raft.is_leader() {
                return Err(Error::NoLeader { outcome: ErrorOutcome::Unknown });
            }
        }
        Ok(())
    }

    /// Returns the next change that the membership needs: the end of a joint configuration, or an
    /// update of this replica's own entry.
    fn next_repair(&self, task: &MembershipTask) -> Option<ChangeMembers> {
        if let [_, new_voters] = task.raft.configs().as_slice() {
            return Some(ChangeMembers::ReplaceAllVoters(new_voters.clone()));
        }

        let known = task.raft.member(task.raft.id())?.member;
        if known == self.member {
            return None;
        }
        Some(ChangeMembers::SetNodes(BTreeMap::from([(task.raft.id().0, self.member.clone())])))
    }

    /// Allocates an id for a joining node.
    async fn admit(
        &mut self,
        task: &MembershipTask,
        join: PeerJoinRequest,
        may_replace: MayReplace,
    ) -> Decided {
        // Each new member would count for this cluster, before an operator has chosen one to keep.
        task.health.check_not_fenced().map_err(unavailable)?;

        let version = task.reader.cluster_version();
        if join.member.cluster_version < version {
            return Err(rejected(format!(
                "{} supports cluster version {}, but this cluster uses {version}: use a newer \
                 version of Axon",
                join.member.name, join.member.cluster_version
            )));
        }

        // A bad disk is a common reason for a removal, which a repair must not undo.
        if let Some(id) = join.former_id.filter(|id| task.raft.is_removed(*id))
            && must_stay_out(task, id, &join.member)
        {
            return Err(rejected(format!(
                "{} (id {id}) was removed: to add it again, start it with an empty directory",
                join.member.name
            )));
        }

        self.reserve_name(task, &join, may_replace).await?;

        let PeerJoinRequest { nonce, member, .. } = join;
        let command = LoggedCommand::repeatable(AllocateNode { nonce, member });
        match task.client.propose(&command, CHANGE_DEADLINE).await.map_err(unavailable)? {
            Outcome::NodeAllocated(id) => {
                Ok(PeerReply::Joined { cluster_id: task.peers.myself().cluster_id, id })
            }
            Outcome::Rejected(rejection) => Err(unavailable(rejection)),
            other => Err(unavailable(format!("unexpected outcome: {other:?}"))),
        }
    }

    /// Reserves the name of a joining node, unless a member or another joining node has a right to
    /// it.
    async fn reserve_name(
        &mut self,
        task: &MembershipTask,
        join: &PeerJoinRequest,
        may_replace: MayReplace,
    ) -> Result<(), PeerReply> {
        let Member { name, peer_address, .. } = &join.member;

        // A member with the same nonce is the joining node itself, which repeats its request.
        let members = task.raft.members();
        let namesakes = members.iter().filter(|known| {
            known.member.name == *name && !task.reader.is_joining_with(known.id, join.nonce)
        });

        let ids: Vec<NodeId> = namesakes.clone().map(|known| known.id).collect();
        if let Some(id) = probe(task, &ids, Until::AnyAnswers).await.first() {
            let address = task.peers.address(*id).unwrap_or_default();

            // A replica stops before it rejoins, so this node has a copy of that member's files.
            if join.former_id == Some(*id)
                && (*id == task.raft.id() || task.peers.works_at(*id, &address).await)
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
                         --replace",
                        known.peer_address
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
fn must_stay_out(task: &MembershipTask, id: NodeId, member: &Member) -> bool {
    let is_successor = |other: &MemberEntry| other.id > id && other.member.name == member.name;
    task.reader.is_banned(id) || task.raft.members().iter().any(is_successor)
}

/// Reports whether the change to `new_voters` is a removal or a replacement, rather than a swap.
fn removes_voter(task: &MembershipTask, new_voters: &BTreeSet<u64>) -> bool {
    task.raft.members().iter().any(|MemberEntry { id, member, is_voter }| {
        let loses_vote = *is_voter && !new_voters.contains(&id.0);
        loses_vote && must_stay_out(task, *id, member)
    })
}

/// Handles the announcement of a replica: a joining node becomes a learner, a member that has moved
/// gets its new address, and a removed one is told so.
async fn handle_announcement(task: &MembershipTask, announcement: Announcement) -> Decided {
    let Announcement { id, nonce, member } = announcement;
    if let Some(known) = task.raft.member(id) {
        return update_member(task, id, known.member, member).await;
    }
    if task.reader.is_joining_with(id, nonce) {
        return add_learner(task, id, member).await;
    }

    // The membership here may be older than a quorum's: make sure before reporting a removal.
    let index = task.client.linearize(CHANGE_DEADLINE).await.map_err(unavailable)?;
    task.raft.wait_until_applied(index).await;
    if task.raft.member(id).is_some() || task.reader.is_joining_with(id, nonce) {
        return Err(unavailable("the membership has changed: retry"));
    }

    // The certificate of an invited node is valid for no other id.
    if member.is_invited || must_stay_out(task, id, &member) {
        return Err(PeerReply::Removed);
    }
    Err(PeerReply::Forgotten(task.peers.myself().peer_address.clone()))
}

/// Replaces the `known` entry of a member by the `announced` one.
async fn update_member(
    task: &MembershipTask,
    id: NodeId,
    known: Member,
    announced: Member,
) -> Decided {
    if known == announced {
        return Ok(PeerReply::Done);
    }

    let change = ChangeMembers::SetNodes(BTreeMap::from([(id.0, announced)]));
    task.admin.change_membership(change).await?;
    Ok(PeerReply::Done)
}

/// Adds a joining node as a learner, in place of dead learners with the same name.
async fn add_learner(task: &MembershipTask, id: NodeId, member: Member) -> Decided {
    let mut namesakes = Vec::new();
    for other in task.raft.members() {
        if !other.is_voter && other.member.name == member.name {
            namesakes.push(other.id);
        }
    }

    let alive = probe(task, &namesakes, Until::AllAnswer).await;
    let mut replaced = BTreeSet::new();
    for dead in namesakes.into_iter().filter(|other| !alive.contains(other)) {
        delete_nonce(task, dead).await?;
        replaced.insert(dead.0);
    }

    tracing::info!(?replaced, "adding {} (id {id}) as a learner", member.name);
    let change = ChangeMembers::Batch(vec![
        ChangeMembers::AddNodes(BTreeMap::from([(id.0, member)])),
        ChangeMembers::RemoveNodes(replaced),
    ]);
    task.admin.change_membership(change).await?;
    Ok(PeerReply::Done)
}

/// Promotes a learner for an operator. Its lag was checked before the request was queued.
async fn promote_on_request(task: &MembershipTask, id: NodeId) -> Decided {
    if !find_member(task, id)?.is_voter {
        check_promotable(task, id).await?;
        promote(task, id).await?;
    }

    // Otherwise the planner would take a vote away again.
    if task.raft.voter_count() > task.raft.voters_wanted() {
        let changes = vec![settings::Change::Voters(task.raft.voter_count())];
        let command = LoggedCommand::repeatable(ChangeSettings { changes });
        command.command.check(&Limits::default()).map_err(|error| rejected(error.to_string()))?;
        task.client.propose(&command, CHANGE_DEADLINE).await.map_err(unavailable)?;
    }
    Ok(PeerReply::Done)
}

fn find_member(task: &MembershipTask, id: NodeId) -> Result<MemberEntry, PeerReply> {
    task.raft.member(id).ok_or_else(|| rejected(format!("no member has the id {id}")))
}

/// Makes a learner a voter, and removes dead members with the same name.
async fn promote(task: &MembershipTask, id: NodeId) -> Decided {
    let member = find_member(task, id)?.member;
    let members = task.raft.members();
    let namesakes: Vec<NodeId> = members
        .iter()
        .filter(|other| other.id != id && other.member.name == member.name)
        .map(|other| other.id)
        .collect();
    if let Some(other) = probe(task, &namesakes, Until::AnyAnswers).await.first() {
        return Err(rejected(format!(
            "{} (id {other}) has the same name and is running: remove one of the two first",
            member.name
        )));
    }

    // The replaced members lose their nonces as well, or they could join again.
    for settled in namesakes.iter().chain([&id]) {
        delete_nonce(task, *settled).await?;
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
    task.admin.change_membership(change).await?;
    Ok(PeerReply::Done)
}

/// Rejects the promotion of a learner that must not vote, is unreachable or shutting down, or is
/// low on disk space.
async fn check_promotable(task: &MembershipTask, id: NodeId) -> Result<(), PeerReply> {
    let Member { name, promotion, .. } = find_member(task, id)?.member;
    if promotion == Promotion::Never {
        return Err(rejected(format!(
            "{name} is a read replica and never votes: restart it without that setting first"
        )));
    }

    check_running(task, id).await?;
    if !task.peers.has_space(id) {
        return Err(low_on_space(&name));
    }
    Ok(())
}

/// Fails if a member is unreachable or shutting down at this moment.
async fn check_running(task: &MembershipTask, id: NodeId) -> Result<(), PeerReply> {
    let name = find_member(task, id)?.member.name;
    let answers = probe(task, &[id], Until::AllAnswer).await == [id];

    let report = match task.peers.report(id) {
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
async fn finish_upgrade(task: &MembershipTask) -> Decided {
    // The probe comes first, so that the status is computed from fresh reports. It would hold up
    // the other changes if it waited for standbys that have left.
    let mut expected = task.raft.members();
    expected.retain(|entry| !entry.is_standby() || task.peers.is_alive(entry.id));
    let ids: Vec<NodeId> = expected.iter().map(|entry| entry.id).collect();
    let alive = probe(task, &ids, Until::AllAnswer).await;

    let status = upgrade_status(&task.health);
    if !status.obstacles.is_empty() {
        return Err(rejected(status.obstacles.join("; ")));
    }
    if status.target == status.current {
        return Ok(PeerReply::Done);
    }
    if alive.len() < ids.len() {
        return Err(unavailable("a member is not responding"));
    }

    task.client.upgrade_to(status.target, CHANGE_DEADLINE).await.map_err(unavailable)?;

    // A downgrade restores a time before this event.
    let text = format!("raised the cluster version from {} to {}", status.current, status.target);
    task.events.record(EventKind::MembershipAdjusted, text);
    Ok(PeerReply::Done)
}

/// Deletes a joining node's nonce, if there is one. From then on, its id belongs to a member or to
/// nobody.
async fn delete_nonce(task: &MembershipTask, id: NodeId) -> Result<(), PeerReply> {
    if !task.reader.is_joining(id) {
        return Ok(());
    }
    let command = LoggedCommand::repeatable(SettleNode { id });
    task.client.propose(&command, CHANGE_DEADLINE).await.map(drop).map_err(unavailable)
}

/// Deletes the nonce of `id`, and keeps its replica from rejoining after the removal.
async fn ban(task: &MembershipTask, id: NodeId) -> Result<(), PeerReply> {
    let command = LoggedCommand::repeatable(BanNode { id });
    task.client.propose(&command, CHANGE_DEADLINE).await.map(drop).map_err(unavailable)
}

/// Removes a member. If it is the leader, leadership moves first.
async fn remove(task: &MembershipTask, id: NodeId) -> Decided {
    let Some(MemberEntry { member, is_voter, .. }) = task.raft.member(id) else {
        // An invited node has its id before it is a member. Without its nonce it cannot join.
        ban(task, id).await?;
        return Ok(PeerReply::Done);
    };

    let change = if is_voter {
        let mut rest: BTreeSet<u64> = task.raft.voters().into_iter().map(|voter| voter.0).collect();
        rest.remove(&id.0);
        check_quorum_without(task, id, &member.name, &rest).await?;

        // The sender repeats its request, and the new leader handles it.
        if id == task.raft.id() {
            let leader = transfer(task, None, "leader is being removed").await?;
            tracing::info!("transferred leadership to {leader} before removing this replica");
            return Err(task.raft.not_leader());
        }
        ChangeMembers::ReplaceAllVoters(rest)
    } else {
        ChangeMembers::RemoveNodes(BTreeSet::from([id.0]))
    };

    // The ban goes first. Otherwise the replica could come back in between.
    ban(task, id).await?;
    task.admin.change_membership(change).await?;
    tracing::info!("{} (id {id}) was removed", member.name);
    Ok(PeerReply::Done)
}

/// Rejects a removal after which the voters `rest` could not commit writes.
async fn check_quorum_without(
    task: &MembershipTask,
    removed: NodeId,
    name: &str,
    rest: &BTreeSet<u64>,
) -> Result<(), PeerReply> {
    let rest: Vec<NodeId> = rest.iter().copied().map(NodeId).collect();
    let answered = probe(task, &rest, Until::AllAnswer).await;

    // The view is based on earlier pings, and may show a voter as alive that has just missed the
    // probe. Count those as stopped.
    let mut view = task.health.view();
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
