//! Observes the members for the [planner](super::planner), and carries out its plans.
//!
//! Every replica times the conditions of the members, so that a new leader continues where the last
//! one stopped. Only the time in which it runs and has a leader counts: after a partition or a
//! suspension, every other member would look dead.
//!
//! Reports are up to a tick old, so a member is pinged again before it gets a vote. A replica that
//! shuts down says so in its reports, and then waits in the leader's queue
//! ([`RoleTracker::release`]). So it either gets no vote, or learns of it before it stops.

use super::changes::{
    check_promotable, check_quorum_without, check_running, delete_nonce, promote,
};
use super::planner::{MemberState, MembershipPlan, Observed, PlanStep, Planner, Trade};
use super::replies::{Decided, unavailable};
use super::transfer::transfer;
use crate::deadlines::SETTLED_AFTER;
use crate::raft::admin::RaftAdmin;
use crate::raft::engine::members::MemberEntry;
use crate::raft::engine::types::ChangeMembers;
use crate::raft::peers::message::PeerReply;
use crate::replica::client::RaftClient;
use crate::replica::context::ReplicaContext;
use crate::replica::health;
use crate::runtime;
use crate::status::ClusterView;
use crate::status::events::EventKind;
use crate::types::NodeId;
use futures_util::future::{join_all, try_join_all};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// The interval between observations while there is nothing to decide.
const INTERVAL: Duration = Duration::from_secs(1);
/// How long other standbys go first after one was unable to take a vote.
const PASSED_OVER_FOR: Duration = Duration::from_secs(1);

/// What a replica remembers about the members.
pub(super) struct RoleTracker {
    records: BTreeMap<NodeId, MemberRecord>,
    observed_at: Instant,
}

struct MemberRecord {
    condition: MemberState,
    /// The boot number in its last report.
    boot: Option<u64>,
    /// See [`Observed::duration`].
    duration: Duration,
    /// The time since the first failure that is not forgiven, if there is one.
    since_failure: Option<Duration>,
    /// See [`Observed::failing_for`].
    failing_for: Duration,
    /// When the member was last unable to take a vote.
    passed_over_at: Option<Instant>,
}

impl MemberRecord {
    fn new(condition: MemberState, boot: Option<u64>) -> Self {
        Self {
            condition,
            boot,
            duration: Duration::ZERO,
            since_failure: None,
            failing_for: Duration::ZERO,
            passed_over_at: None,
        }
    }

    /// Records an observation, which was made `elapsed` after the previous one.
    fn update(&mut self, condition: MemberState, boot: Option<u64>, elapsed: Duration) {
        // A process may crash and be back between two observations.
        let has_restarted = self.boot.zip(boot).is_some_and(|(before, now)| before != now);
        let is_unchanged = condition == self.condition && !has_restarted;
        self.duration = if is_unchanged { self.duration + elapsed } else { Duration::ZERO };
        self.condition = condition;
        self.boot = boot.or(self.boot);

        self.since_failure = self.since_failure.map(|since| since + elapsed);
        if has_restarted || condition != MemberState::Working {
            self.failing_for = *self.since_failure.get_or_insert_default();
        } else if self.duration >= SETTLED_AFTER {
            self.since_failure = None;
            self.failing_for = Duration::ZERO;
        }
    }
}

impl RoleTracker {
    pub(super) fn new() -> Self {
        Self { records: BTreeMap::new(), observed_at: runtime::now() }
    }

    /// Observes the members, and makes the next change if this replica is the leader.
    pub(super) async fn tick(
        &mut self,
        context: &ReplicaContext,
        client: &RaftClient,
        admin: &RaftAdmin,
    ) -> Result<(), PeerReply> {
        if context.raft.is_leader() && context.raft.can_reassign_votes() {
            if let Some(plan) = self.planner(context).next() {
                self.carry_out(context, client, admin, plan).await?;
            }
        } else if self.observed_at.elapsed() >= INTERVAL {
            self.observe(context);
        }
        Ok(())
    }

    /// Takes a step to move the vote of `id`, which is shutting down. Succeeds once it has none.
    pub(super) async fn release(
        &mut self,
        context: &ReplicaContext,
        client: &RaftClient,
        admin: &RaftAdmin,
        id: NodeId,
    ) -> Decided {
        let is_voter = || context.raft.voters().contains(&id);
        if is_voter() {
            self.tick(context, client, admin).await?;
        }

        // A change that has timed out may still be lost, and its vote may be needed until then.
        if is_voter() || !context.raft.is_membership_committed() {
            return Err(unavailable("no standby has taken the vote yet"));
        }
        Ok(PeerReply::Done)
    }

    /// Updates the records, and returns the view that they are based on.
    fn observe(&mut self, context: &ReplicaContext) -> ClusterView {
        let longest = if context.peers.has_leader() { 2 * INTERVAL } else { Duration::ZERO };
        let elapsed = self.observed_at.elapsed().min(longest);
        self.observed_at = runtime::now();

        let view = health::view(context);
        self.records.retain(|id, _| view.member(*id).is_some());

        for id in view.members.iter().map(|member| member.id) {
            let condition = if view.is_working(id) {
                MemberState::Working
            } else if view.is_online(id) {
                MemberState::Impaired
            } else {
                MemberState::Gone
            };

            let boot = context.peers.report(id).map(|report| report.pong.boot);
            self.records
                .entry(id)
                .and_modify(|record| record.update(condition, boot, elapsed))
                .or_insert_with(|| MemberRecord::new(condition, boot));
        }
        view
    }

    /// Observes the members, and returns what the next decision depends on.
    fn planner(&mut self, context: &ReplicaContext) -> Planner {
        let view = self.observe(context);

        let mut members = Vec::new();
        for MemberEntry { id, member, .. } in context.raft.members() {
            let Some(record) = self.records.get(&id) else { continue };
            let pong = health::report(context, id).map(|report| report.pong);

            let is_connected =
                context.peers.is_alive(id) && context.raft.matched_index(id).is_some();
            let is_passed_over =
                record.passed_over_at.is_some_and(|at| at.elapsed() < PASSED_OVER_FOR);

            members.push(Observed {
                id,
                member,
                condition: record.condition,
                duration: record.duration,
                failing_for: record.failing_for,
                is_stopping: pong.as_ref().is_some_and(|pong| pong.is_stopping),
                is_listed: pong.is_some_and(|pong| pong.is_listed),
                is_replicating: is_connected && !is_passed_over,
            });
        }

        Planner {
            view,
            members,
            leader: context.raft.id(),
            voters_wanted: context.raft.voters_wanted(),
            is_cluster_new: context.clocks.is_cluster_new(),
            remove_after: context.config.remove_after,
        }
    }

    /// Checks `plan` against fresh reports, and makes the change.
    async fn carry_out(
        &mut self,
        context: &ReplicaContext,
        client: &RaftClient,
        admin: &RaftAdmin,
        plan: MembershipPlan,
    ) -> Result<(), PeerReply> {
        let MembershipPlan { step, text } = plan;
        let mut voters: BTreeSet<u64> = context.raft.voters().into_iter().map(|id| id.0).collect();

        match step {
            PlanStep::Promote(standby) => {
                self.confirm_successors(context, &[standby]).await?;
                check_promotable(context, standby).await?;
                promote(context, client, admin, standby).await?;
            }
            PlanStep::Swap(trades) => {
                let standbys: Vec<NodeId> = trades.iter().map(|trade| trade.standby).collect();
                self.confirm_successors(context, &standbys).await?;

                for Trade { voter, standby } in trades {
                    step_aside(context, admin, voter).await?;
                    voters.remove(&voter.0);
                    voters.insert(standby.0);
                }
                try_join_all(
                    standbys.iter().map(|standby| delete_nonce(context, client, *standby)),
                )
                .await?;
                admin.reassign_votes(voters).await?;
            }
            // The standby can be elected in the joint configuration, and then completes the change.
            PlanStep::SwapLeader(standby) => {
                self.confirm_successors(context, &[standby]).await?;
                delete_nonce(context, client, standby).await?;

                voters.remove(&context.raft.id().0);
                voters.insert(standby.0);
                admin.enter_joint_config(voters).await?;
            }
            PlanStep::Demote(voter) => {
                voters.remove(&voter.0);
                if health::report(context, voter).is_none_or(|report| !report.pong.is_stopping) {
                    check_quorum_without(context, voter, "the demoted voter", &voters).await?;
                }
                step_aside(context, admin, voter).await?;
                admin.reassign_votes(voters).await?;
            }
            PlanStep::Forget(id) => {
                // It may have returned since the last tick, and already count as ready.
                if let Some(entry) = context.raft.member(id) {
                    context.peers.ping_member(&entry).await;
                }
                if context.peers.is_alive(id) {
                    return Err(unavailable(format!("id {id} has returned")));
                }

                delete_nonce(context, client, id).await?;
                admin.change_membership(ChangeMembers::RemoveNodes([id.0].into())).await?;
            }
        }

        context.events.record(EventKind::MembershipAdjusted, text);
        Ok(())
    }

    /// Fails unless each of `standbys` has the log and is running at this moment.
    async fn confirm_successors(
        &mut self,
        context: &ReplicaContext,
        standbys: &[NodeId],
    ) -> Result<(), PeerReply> {
        let checks = standbys.iter().map(|standby| is_successor(context, *standby));
        let confirmed = join_all(checks).await;

        let mut result = Ok(());
        for (standby, is_confirmed) in standbys.iter().zip(confirmed) {
            if !is_confirmed {
                let now = Some(runtime::now());
                self.records.entry(*standby).and_modify(|record| record.passed_over_at = now);
                result = Err(unavailable(format!("id {standby} cannot become a voter right now")));
            }
        }
        result
    }
}

async fn is_successor(context: &ReplicaContext, standby: NodeId) -> bool {
    context.raft.has_caught_up(standby).await && check_running(context, standby).await.is_ok()
}

/// If `voter`, which is to lose its vote, is this leader, leaves the change to another leader.
async fn step_aside(
    context: &ReplicaContext,
    admin: &RaftAdmin,
    voter: NodeId,
) -> Result<(), PeerReply> {
    if voter != context.raft.id() {
        return Ok(());
    }
    transfer(context, admin, None, "leader is giving up its vote").await?;
    Err(context.raft.not_leader())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_add_up_until_a_member_has_worked_for_a_while() {
        // Each letter lasts for 10 s: working, gone, or working after an unobserved restart.
        for (history, seconds) in
            [("wgw", 0), ("wgwgwg", 40), ("wrrrr", 30), ("wggwwg", 40), ("wggwwwwg", 0)]
        {
            let mut boot = 0;
            let mut record = MemberRecord::new(MemberState::Working, Some(boot));

            for letter in history.chars() {
                let condition =
                    if letter == 'g' { MemberState::Gone } else { MemberState::Working };
                boot += u64::from(letter == 'r');
                record.update(condition, Some(boot), Duration::from_secs(10));
            }
            assert_eq!(record.failing_for.as_secs(), seconds, "{history}");
        }
    }
}
