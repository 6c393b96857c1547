//! The task that handles membership changes, one at a time. Only the leader's task decides; the
//! others answer who the leader is.
//!
//! A leader may die, or give up, between any two steps. Each change is ordered so that it leaves
//! one of these states, which the next leader handles before any new change:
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

use super::changes::{finish_upgrade, promote_on_request, remove};
use super::joins::{Joins, MayReplace, handle_announcement, must_stay_out};
use super::queue::MembershipChange;
use super::replies::unavailable;
use super::roles::RoleTracker;
use super::transfer::transfer;
use crate::deadlines::{CHANGE_DEADLINE, RESUME_CHANGE_DEADLINE};
use crate::error::{Error, ErrorOutcome};
use crate::raft::admin::RaftAdmin;
use crate::raft::engine::members::MemberEntry;
use crate::raft::engine::types::ChangeMembers;
use crate::raft::peers::message::{PeerReply, PeerRequest};
use crate::replica::client::RaftClient;
use crate::replica::context::ReplicaContext;
use crate::runtime;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::mpsc;

/// Runs until the replica stops.
pub(crate) async fn run(
    context: Arc<ReplicaContext>,
    client: Arc<RaftClient>,
    admin: Arc<RaftAdmin>,
    mut queue: mpsc::Receiver<MembershipChange>,
) {
    let mut ticks = context.ticks.clone();
    let roles = RoleTracker::new();
    let mut coordinator =
        Coordinator { context, client, admin, joins: Joins::default(), roles, resumed_term: None };

    loop {
        tokio::select! {
            biased;
            change = queue.recv() => {
                let Some(MembershipChange { request, why, reply }) = change else { return };
                let decision = coordinator.decide(request, why);

                // A change that times out may be half done: `resume` completes it.
                let answer = tokio::time::timeout(CHANGE_DEADLINE, decision).await;
                let timed_out = |_| unavailable("the membership change timed out");
                let _ = reply.send(answer.unwrap_or_else(timed_out));
            }
            () = ticks.next() => coordinator.tick().await,
        }
    }
}

/// Decides membership changes, and first completes what previous leaders left unfinished.
struct Coordinator {
    context: Arc<ReplicaContext>,
    client: Arc<RaftClient>,
    admin: Arc<RaftAdmin>,
    joins: Joins,
    roles: RoleTracker,
    /// The term in which the unfinished changes were completed.
    resumed_term: Option<u64>,
}

impl Coordinator {
    /// Makes the changes that nobody asks for.
    async fn tick(&mut self) {
        if let Err(error) = self.resume().await {
            return tracing::debug!("this leader is not ready to change the membership: {error}");
        }

        let changing = self.roles.tick(&self.context, &self.client, &self.admin);
        if let Ok(Err(reply)) = tokio::time::timeout(CHANGE_DEADLINE, changing).await {
            tracing::debug!("a planned membership change was postponed: {reply:?}");
        }
    }

    /// Carries out `request` if this replica is the leader. `why` is the reason for a transfer.
    async fn decide(&mut self, request: PeerRequest, why: Option<String>) -> PeerReply {
        if !self.context.raft.is_leader() {
            return self.context.raft.not_leader();
        }

        // Leadership may move with unfinished changes: the next leader completes them.
        let must_resume = !matches!(request, PeerRequest::Transfer(_));
        if must_resume && let Err(error) = self.resume().await {
            return unavailable(format!(
                "this leader was just elected, or is partitioned: {error}"
            ));
        }

        let Self { context, client, admin, joins, roles, .. } = self;
        let decided = match request {
            PeerRequest::Join(join) => {
                joins.admit(context, client, join, MayReplace::AtSameAddress).await
            }
            PeerRequest::Replace(join) => {
                joins.admit(context, client, join, MayReplace::AtAnyAddress).await
            }
            PeerRequest::Announce(announcement) => {
                handle_announcement(context, client, admin, announcement).await
            }
            PeerRequest::Promote(id) => promote_on_request(context, client, admin, id).await,
            PeerRequest::Release(id) => roles.release(context, client, admin, id).await,
            PeerRequest::Remove(id) => remove(context, client, admin, id).await,
            PeerRequest::FinishUpgrade => finish_upgrade(context, client).await,
            PeerRequest::Transfer(to) => {
                let why = why.unwrap_or_else(|| "requested by an operator".into());
                transfer(context, admin, to, &why).await.map(PeerReply::Leader)
            }
            _ => Err(PeerReply::Unsupported("this is not a membership change".into())),
        };
        decided.unwrap_or_else(|refusal| refusal)
    }

    /// Completes the changes that were left unfinished, if this replica is the leader. In each
    /// term, it first catches up with its predecessors, even if nothing seems unfinished.
    async fn resume(&mut self) -> Result<(), Error> {
        let context = &self.context;
        let term = context.raft.term();
        if !context.raft.is_leader() {
            self.resumed_term = None;
            return Ok(());
        }
        if self.resumed_term == Some(term) && self.next_unfinished().is_none() {
            return Ok(());
        }

        if context.peers.quorum().lost {
            return Err(context.raft.unavailable(runtime::now(), ErrorOutcome::NotApplied));
        }

        let waited = context.peers.deadline(RESUME_CHANGE_DEADLINE);
        let timed_out = Error::timeout(waited, ErrorOutcome::Unknown);
        tokio::time::timeout(waited, self.complete_changes()).await.unwrap_or(Err(timed_out))?;
        self.resumed_term = Some(term);
        Ok(())
    }

    async fn complete_changes(&self) -> Result<(), Error> {
        let Self { context, client, admin, .. } = self;

        // This waits until the replica has applied everything that its predecessors have done. In a
        // new cluster, it also records the id and the settings.
        client.bootstrap(context.peers.deadline(RESUME_CHANGE_DEADLINE)).await?;

        while let Some(change) = self.next_unfinished() {
            let done = match change {
                ChangeMembers::ReplaceAllVoters(voters)
                    if !voters.contains(&context.raft.id().0) =>
                {
                    transfer(context, admin, None, "leader is giving up its vote").await.map(drop)
                }
                ChangeMembers::ReplaceAllVoters(voters) if !removes_voter(context, &voters) => {
                    admin.reassign_votes(voters).await
                }
                change => {
                    tracing::info!("repairing the membership: {change:?}");
                    admin.change_membership(change).await
                }
            };
            if done.is_err() || !context.raft.is_leader() {
                return Err(Error::no_leader(ErrorOutcome::Unknown));
            }
        }
        Ok(())
    }

    /// Returns the next change that the membership needs: the end of a joint configuration, or an
    /// update of this replica's own entry.
    fn next_unfinished(&self) -> Option<ChangeMembers> {
        let context = &self.context;
        if let [_, new_voters] = context.raft.configs().as_slice() {
            return Some(ChangeMembers::ReplaceAllVoters(new_voters.clone()));
        }

        let myself = context.raft.id();
        if context.raft.member(myself)?.member == context.own_entry {
            return None;
        }
        Some(ChangeMembers::SetNodes(BTreeMap::from([(myself.0, context.own_entry.clone())])))
    }
}

/// Reports whether the change to `new_voters` is a removal or a replacement, rather than a swap.
fn removes_voter(context: &ReplicaContext, new_voters: &BTreeSet<u64>) -> bool {
    context.raft.members().iter().any(|MemberEntry { id, member, is_voter }| {
        let loses_vote = *is_voter && !new_voters.contains(&id.0);
        loses_vote && must_stay_out(context, *id, member)
    })
}
