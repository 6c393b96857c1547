//! Observes the members for the [planner](super::planner), and carries out its plans.
//!
//! Every replica times the conditions of the members, so that a new leader continues where the last
//! one stopped. Only the time in which it runs and has a leader counts: after a partition or a
//! suspension, every other member would look dead.
//!
//! Reports are up to a tick old, so a member is pinged again before it gets a vote. A replica that
//! shuts down says so in its reports, and then waits in the leader's queue
//! ([`RoleTracker::release`]). So it either gets no vote, or learns of it before it stops.

use super::planner::{MemberState, MembershipPlan, Observed, PlanStep, Planner};
use super::probe::{Until, probe};
use super::{
    Decided, check_promotable, check_quorum_without, delete_nonce, promote, transfer, unavailable,
};
use crate::raft::engine::members::MemberEntry;
use crate::raft::engine::types::ChangeMembers;
use crate::raft::peers::message::PeerReply;
use crate::raft::replica::Replica;
use crate::raft::replica::change::{change_membership, reassign_votes};
use crate::runtime;
use crate::status::ClusterView;
use crate::status::events::EventKind;
use crate::types::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// The interval between observations while there is nothing to decide.
const INTERVAL: Duration = Duration::from_secs(1);
/// How long other standbys go first after one was unable to take a vote.
const PASSED_OVER_FOR: Duration = Duration::from_secs(1);

/// What a replica remembers about the members.
pub(super) struct RoleTracker {
    remove_after: Option<Duration>,
    records: BTreeMap<NodeId, MemberRecord>,
    observed_at: Instant,
}

struct MemberRecord {
    condition: MemberState,
    /// How long the member has been in that condition.
    duration: Duration,
    /// When the member was last unable to take a vote.
    passed_over_at: Option<Instant>,
}

impl RoleTracker {
    pub(super) fn new(remove_after: Option<Duration>) -> Self {
        Self { remove_after, records: BTreeMap::new(), observed_at: runtime::now() }
    }

    /// Observes the members, and makes the next change if this replica is the leader.
    pub(super) async fn tick(&mut self, replica: &Replica) -> Result<(), PeerReply> {
        if replica.is_leader() && replica.can_reassign_votes() {
            if let Some(plan) = self.planner(replica).next() {
                self.carry_out(replica, plan).await?;
            }
        } else if self.observed_at.elapsed() >= INTERVAL {
            self.observe(replica);
        }
        Ok(())
    }

    /// Moves the vote of `id`, which is shutting down. Succeeds once the member may stop: it has no
    /// vote, or nobody can take it.
    pub(super) async fn release(&mut self, replica: &Replica, id: NodeId) -> Decided {
        // Its last report may be from before the shutdown.
        probe(replica, &[id], Until::AllAnswer).await;

        while replica.voters().contains(&id) {
            if let Some(plan) = self.planner(replica).next() {
                self.carry_out(replica, plan).await?;
                continue;
            }

            // A standby may have started since the last tick.
            let standbys = replica.members().into_iter().filter(MemberEntry::is_standby);
            let ids: Vec<NodeId> = standbys.map(|standby| standby.id).collect();
            probe(replica, &ids, Until::AllAnswer).await;

            if self.planner(replica).expects_successor(id) {
                return Err(unavailable("no standby is ready"));
            }
            tracing::info!("id {id} remains a voter while it is down: no standby can replace it");
            break;
        }
        Ok(PeerReply::Done)
    }

    /// Updates the records, and returns the view that they are based on.
    fn observe(&mut self, replica: &Replica) -> ClusterView {
        let elapsed = self.observed_at.elapsed().min(2 * INTERVAL);
        self.observed_at = runtime::now();

        let view = replica.view();
        self.records.retain(|id, _| view.member(*id).is_some());

        for id in view.members.iter().map(|member| member.id) {
            let condition = if view.is_working(id) {
                MemberState::Working
            } else if view.is_online(id) {
                MemberState::Impaired
            } else {
                MemberState::Gone
            };

            match self.records.get_mut(&id).filter(|record| record.condition == condition) {
                Some(record) if replica.peers().has_leader() => record.duration += elapsed,
                Some(_) => {}
                None => {
                    let duration = Duration::ZERO;
                    self.records
                        .insert(id, MemberRecord { condition, duration, passed_over_at: None });
                }
            }
        }
        view
    }

    /// Observes the members, and returns what the next decision depends on.
    fn planner(&mut self, replica: &Replica) -> Planner {
        let view = self.observe(replica);

        let mut members = Vec::new();
        for MemberEntry { id, member, .. } in replica.members() {
            let Some(record) = self.records.get(&id) else { continue };
            let pong = replica.report(id).map(|report| report.pong);

            let is_connected = replica.peers().is_alive(id) && replica.matched_index(id).is_some();
            let is_passed_over =
                record.passed_over_at.is_some_and(|at| at.elapsed() < PASSED_OVER_FOR);

            members.push(Observed {
                id,
                member,
                condition: record.condition,
                duration: record.duration,
                is_stopping: pong.as_ref().is_some_and(|pong| pong.is_stopping),
                is_listed: pong.is_some_and(|pong| pong.is_listed),
                is_replicating: is_connected && !is_passed_over,
            });
        }

        Planner {
            view,
            members,
            leader: replica.id(),
            voters_wanted: replica.voters_wanted(),
            remove_after: self.remove_after,
        }
    }

    /// Checks `plan` against fresh reports, and makes the change.
    async fn carry_out(
        &mut self,
        replica: &Replica,
        plan: MembershipPlan,
    ) -> Result<(), PeerReply> {
        let MembershipPlan { step, text } = plan;
        let mut voters: BTreeSet<u64> = replica.voters().into_iter().map(|id| id.0).collect();

        match step {
            PlanStep::Promote(standby) => {
                self.confirm_successor(replica, standby).await?;
                promote(replica, standby).await?;
            }
            PlanStep::Swap { voter, standby } => {
                self.confirm_successor(replica, standby).await?;
                step_aside(replica, voter).await?;
                delete_nonce(replica, standby).await?;

                voters.remove(&voter.0);
                voters.insert(standby.0);
                reassign_votes(replica, voters).await?;
            }
            PlanStep::Demote(voter) => {
                voters.remove(&voter.0);
                check_quorum_without(replica, voter, "the demoted voter", &voters).await?;
                step_aside(replica, voter).await?;
                reassign_votes(replica, voters).await?;
            }
            PlanStep::Forget(id) => {
                // It may have returned since the last tick, and already count as ready.
                replica.peers().ping_member(id).await;
                if replica.peers().is_alive(id) {
                    return Err(unavailable(format!("id {id} has returned")));
                }

                delete_nonce(replica, id).await?;
                change_membership(replica, ChangeMembers::RemoveNodes([id.0].into())).await?;
            }
        }

        replica.events().record(EventKind::MembershipAdjusted, text);
        Ok(())
    }

    /// Fails unless `standby` can take a vote at this moment.
    async fn confirm_successor(
        &mut self,
        replica: &Replica,
        standby: NodeId,
    ) -> Result<(), PeerReply> {
        if replica.has_caught_up(standby).await && check_promotable(replica, standby).await.is_ok()
        {
            return Ok(());
        }

        if let Some(record) = self.records.get_mut(&standby) {
            record.passed_over_at = Some(runtime::now());
        }
        Err(unavailable(format!("id {standby} cannot become a voter right now")))
    }
}

/// If `voter`, which is to lose its vote, is this leader, leaves the change to another leader.
async fn step_aside(replica: &Replica, voter: NodeId) -> Result<(), PeerReply> {
    if voter != replica.id() {
        return Ok(());
    }
    transfer(replica, None, "leader is giving up its vote").await?;
    Err(replica.not_leader())
}
