//! Decides which members vote, so that a cluster follows its service without an operator.
//!
//! [`Planner::next`] is a pure function that returns at most one change. The approach is that of
//! dqlite's role management, with the stabilization time of Consul's autopilot.
//!
//! * The number of voters falls only if it exceeds the setting. A voter without a successor stays a
//!   voter, so a cluster that stops as a whole starts again.
//! * A single voter gets two more or none, unless two are wanted ([`wants_more_voters`]).
//! * A voter that is shutting down takes any successor that has the log. Apart from that, no
//!   promotion or swap lowers the number of failures that the cluster tolerates.
//! * A working voter loses its vote only for a strictly better [`PlacementScore`]. So a stable set
//!   of processes soon causes no more changes.

#[cfg(test)]
mod tests;

use crate::deadlines::SETTLED_AFTER;
use crate::raft::engine::members::{Candidates, wants_more_voters};
use crate::status::{ClusterView, DiskState, MemberChange};
use crate::types::{Member, NodeId, Promotion};
use std::cmp::Reverse;
use std::time::Duration;

/// How long a standby may be gone, unless `remove_after` is set.
const STANDBY_FORGOTTEN_AFTER: Duration = Duration::from_mins(10);
/// The most members that wait to be forgotten. Frequent deploys leave many behind, and may replace
/// each voter before it has counted to their deadline.
const GONE_MAX: usize = 16;

/// The state of a member, as this replica sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MemberState {
    /// It helps to commit writes, or could.
    Working,
    /// It answers, but its disk fails or it does not keep up.
    Impaired,
    /// No member reaches it.
    Gone,
}

/// What the planner knows about a member.
#[derive(Debug, Clone)]
pub(super) struct Observed {
    pub(super) id: NodeId,
    pub(super) member: Member,
    pub(super) condition: MemberState,
    /// How long it has been in that condition, without a restart.
    pub(super) duration: Duration,
    /// The time from its first failure or restart to its latest one. It is forgiven once it has
    /// worked for [`SETTLED_AFTER`].
    pub(super) failing_for: Duration,
    /// Whether its last report said that it is shutting down.
    pub(super) is_stopping: bool,
    /// Whether its address is in its own list of members.
    pub(super) is_listed: bool,
    /// Whether it follows the leader's log closely enough to be offered a vote.
    pub(super) is_replicating: bool,
}

impl Observed {
    fn is_reliable(&self) -> bool {
        self.condition == MemberState::Working && !self.is_stopping
    }

    /// Reports whether only an operator can give it a vote. It then keeps that until it fails.
    fn is_appointed(&self) -> bool {
        self.member.promotion == Promotion::Manual
    }

    fn is_settled(&self) -> bool {
        self.duration >= SETTLED_AFTER
    }

    /// Returns why this voter should lose its vote, if it stops or has failed.
    fn reason_for_relief(&self) -> Option<&'static str> {
        let hands_over = self.is_stopping && !self.is_appointed();
        Some(match self.condition {
            MemberState::Gone if hands_over => "has shut down",
            MemberState::Gone if self.is_settled() => "is unreachable",
            _ if hands_over => "is shutting down",
            MemberState::Impaired if self.is_settled() => "cannot write",
            _ if self.failing_for >= SETTLED_AFTER => "keeps failing",
            _ => return None,
        })
    }

    /// Returns a key by which `pod-2` sorts before `pod-10`.
    fn address_order(&self) -> (usize, &str) {
        (self.member.peer_address.len(), &self.member.peer_address)
    }
}

/// A change of the membership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum PlanStep {
    /// A standby becomes a voter, in place of a dead member with its name if there is one.
    Promote(NodeId),
    /// Voters and standbys trade roles, all in one change.
    Swap(Vec<Trade>),
    /// The leader trades roles with a standby, and has no other voter that could lead meanwhile.
    SwapLeader(NodeId),
    /// A voter becomes a standby.
    Demote(NodeId),
    /// A member without a vote is removed. It may rejoin.
    Forget(NodeId),
}

/// A voter, and the standby that takes its vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Trade {
    pub(super) voter: NodeId,
    pub(super) standby: NodeId,
}

/// A step, and a sentence that explains it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct MembershipPlan {
    pub(super) step: PlanStep,
    pub(super) text: String,
}

/// How well a set of voters is placed. Lower is better, and the first field weighs most.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct PlacementScore {
    /// Pairs of voters that share a zone.
    shared_zones: usize,
    /// The sum of the voters' [ranks](Planner::rank).
    ranks: usize,
}

/// Everything that a decision depends on.
pub(super) struct Planner {
    pub(super) view: ClusterView,
    /// All members, in the order of their ids.
    pub(super) members: Vec<Observed>,
    pub(super) leader: NodeId,
    /// See [`Settings::voters`](crate::settings::Settings::voters).
    pub(super) voters_wanted: usize,
    pub(super) is_cluster_new: bool,
    /// See [`Config::remove_after`](crate::Config::remove_after).
    pub(super) remove_after: Option<Duration>,
}

impl Planner {
    /// Returns the most urgent change, if one is needed and possible.
    pub(super) fn next(&self) -> Option<MembershipPlan> {
        let majority = self.view.majority();
        if majority.available < majority.needed {
            return None;
        }

        self.replace_namesake()
            .or_else(|| self.demote_surplus())
            .or_else(|| self.relieve_voters())
            .or_else(|| self.fill_vacancy())
            .or_else(|| self.improve_placement())
            .or_else(|| self.forget_member())
    }

    /// A voter that has lost its files returns with its name and a new id.
    fn replace_namesake(&self) -> Option<MembershipPlan> {
        let replaces_voter =
            |standby: &&Observed| self.namesakes(standby).any(|other| self.votes(other));
        let Observed { id, member, .. } = self.successors().find(replaces_voter)?;

        let text = format!("promoting {}: it replaces the voter with the same name", member.name);
        Some(MembershipPlan { step: PlanStep::Promote(*id), text })
    }

    fn demote_surplus(&self) -> Option<MembershipPlan> {
        let count = self.voters().count();
        if count <= self.voters_wanted {
            return None;
        }

        let Observed { id, member, .. } = self.voters().min_by_key(|voter| {
            let stays = voter.condition != MemberState::Gone && !voter.is_stopping;
            let works = voter.condition == MemberState::Working;
            let placement = self.placement(Some(voter), None);
            (stays, works, placement, voter.id == self.leader, Reverse(voter.id))
        })?;

        let wanted = self.voters_wanted;
        let text =
            format!("demoting {}: there are {count} voters instead of {wanted}", member.name);
        Some(MembershipPlan { step: PlanStep::Demote(*id), text })
    }

    /// Moves the votes of the voters that stop or have failed. With slow disks, there is no time
    /// for one change after the other.
    fn relieve_voters(&self) -> Option<MembershipPlan> {
        let mut trades: Vec<Trade> = Vec::new();
        let mut texts = Vec::new();

        // The leader comes last and alone, because it needs a voter to take over leadership.
        let mut voters: Vec<_> = self.voters().collect();
        voters.sort_by_key(|voter| voter.id == self.leader);

        for voter in voters {
            let Some(reason) = voter.reason_for_relief() else { continue };
            let is_free = |standby: &&Observed| trades.iter().all(|to| to.standby != standby.id);
            let Some(standby) = self.ranked_successors(Some(voter)).find(is_free) else { continue };

            let plan = self.swap(voter, standby, &format!("{} {reason}", voter.member.name));
            if voter.id != self.leader {
                trades.push(Trade { voter: voter.id, standby: standby.id });
                texts.push(plan.text);
            } else if trades.is_empty() {
                return Some(plan);
            }
        }

        let text = texts.join("; ");
        (!trades.is_empty()).then_some(MembershipPlan { step: PlanStep::Swap(trades), text })
    }

    fn fill_vacancy(&self) -> Option<MembershipPlan> {
        let count = self.voters().count();
        let wanted = self.voters_wanted;
        if count >= wanted {
            return None;
        }

        let Observed { id, member, is_listed, .. } = self.ranked_successors(None).next()?;
        let is_lasting = |standby: &&Observed| self.is_cluster_new || standby.is_settled();
        let candidates = Candidates {
            lasting: self.successors().filter(is_lasting).count(),
            are_listed: *is_listed && self.voters().all(|voter| voter.is_listed),
        };
        if !wants_more_voters(count, wanted, candidates) {
            return None;
        }

        let text = format!("promoting {}: the cluster has {count} of {wanted} voters", member.name);
        Some(MembershipPlan { step: PlanStep::Promote(*id), text })
    }

    fn improve_placement(&self) -> Option<MembershipPlan> {
        if !self.voters().all(Observed::is_reliable) {
            return None;
        }

        let current = self.placement(None, None);
        let swaps = self.voters().filter(|voter| !voter.is_appointed()).filter_map(|voter| {
            let standby = self.ranked_successors(Some(voter)).next()?;
            Some((self.placement(Some(voter), Some(standby)), voter, standby))
        });
        let (placement, voter, standby) =
            swaps.min_by_key(|(placement, voter, _)| (*placement, voter.id == self.leader))?;
        if placement >= current {
            return None;
        }

        let reason = if placement.shared_zones < current.shared_zones {
            "this spreads the voters across zones"
        } else {
            "the first listed members are preferred"
        };
        Some(self.swap(voter, standby, reason))
    }

    fn forget_member(&self) -> Option<MembershipPlan> {
        let learners = self.members.iter().filter(|observed| !self.votes(observed));
        let gone: Vec<_> = learners.filter(|other| other.condition == MemberState::Gone).collect();

        for observed in &gone {
            let Observed { id, member, duration, .. } = observed;

            // The certificate of an invited node is valid for no other id, so it cannot rejoin.
            let is_transient = member.promotion == Promotion::Auto && !member.is_invited;
            let limit = if is_transient && gone.len() > GONE_MAX {
                Some(SETTLED_AFTER)
            } else {
                self.remove_after.or(is_transient.then_some(STANDBY_FORGOTTEN_AFTER))
            };

            let is_successor = |other: &Observed| other.id > *id && other.is_reliable();
            let reason = if self.namesakes(observed).any(is_successor) {
                "a new member has the same name".to_owned()
            } else if limit.is_some_and(|limit| *duration >= limit) {
                format!("it has been gone for {} s", duration.as_secs())
            } else {
                continue;
            };

            let text = format!("removing {} (id {id}): {reason}", member.name);
            return Some(MembershipPlan { step: PlanStep::Forget(*id), text });
        }
        None
    }

    /// Returns the plan that moves the vote of `voter` to `standby`.
    fn swap(&self, voter: &Observed, standby: &Observed, reason: &str) -> MembershipPlan {
        let text = format!(
            "moving the vote of {} to {}: {reason}",
            voter.member.name, standby.member.name
        );

        let can_lead = |other: &Observed| other.id != voter.id && other.is_reliable();
        if voter.id == self.leader && !self.voters().any(can_lead) {
            return MembershipPlan { step: PlanStep::SwapLeader(standby.id), text };
        }

        let trade = Trade { voter: voter.id, standby: standby.id };
        MembershipPlan { step: PlanStep::Swap(vec![trade]), text }
    }

    /// Returns the standbys that may take the vote of `voter`, or else an additional vote. The best
    /// one comes first.
    fn ranked_successors(&self, voter: Option<&Observed>) -> impl Iterator<Item = &Observed> {
        // A voter that may work again is not worth trading for a standby that may be flapping.
        let is_urgent =
            voter.is_none_or(|voter| voter.condition == MemberState::Gone && voter.is_settled());
        let is_suitable = |standby: &&Observed| {
            let is_proven = standby.is_reliable() && (is_urgent || standby.is_settled());
            let is_last_resort = voter.is_some_and(|voter| voter.is_stopping);
            is_last_resort || (is_proven && self.keeps_tolerance(voter, standby))
        };

        let mut ranked: Vec<_> = self.replicating_standbys().filter(is_suitable).collect();
        ranked.sort_by_cached_key(|standby| {
            (!standby.is_reliable(), self.placement(voter, Some(standby)))
        });
        ranked.into_iter()
    }

    /// Reports whether the cluster tolerates as many failures with `standby` in place of `voter`.
    /// It does not if the standby is cut off from other voters.
    fn keeps_tolerance(&self, voter: Option<&Observed>, standby: &Observed) -> bool {
        let promoted = self.view.after(MemberChange::Promote(standby.id));
        let changed = match voter {
            Some(voter) => promoted.after(MemberChange::Remove(voter.id)),
            None => promoted,
        };
        changed.failures_tolerated() >= self.view.failures_tolerated()
    }

    /// Returns the placement of the voters after one is `removed` and one is `added`.
    fn placement(&self, removed: Option<&Observed>, added: Option<&Observed>) -> PlacementScore {
        let stays = |voter: &&Observed| removed.is_none_or(|removed| removed.id != voter.id);
        let voters: Vec<_> = self.voters().filter(stays).chain(added).collect();

        let mut shared_zones = 0;
        for (position, voter) in voters.iter().enumerate() {
            let earlier = voters[..position].iter();
            shared_zones += earlier.filter(|other| other.member.zone == voter.member.zone).count();
        }
        PlacementScore { shared_zones, ranks: voters.iter().map(|voter| self.rank(voter)).sum() }
    }

    /// Returns how early a scale-down stops a member: 0 for the listed one whose address sorts
    /// first, and the most for those that are not listed.
    fn rank(&self, observed: &Observed) -> usize {
        if !observed.is_listed {
            return self.members.len();
        }
        let listed = self.members.iter().filter(|other| other.is_listed);
        listed.filter(|other| other.address_order() < observed.address_order()).count()
    }

    fn votes(&self, observed: &Observed) -> bool {
        self.view.is_voter(observed.id)
    }

    fn voters(&self) -> impl Iterator<Item = &Observed> {
        self.members.iter().filter(|observed| self.votes(observed))
    }

    /// Returns the standbys that store the leader's log, even if their disks are full or slow.
    fn replicating_standbys(&self) -> impl Iterator<Item = &Observed> {
        self.members.iter().filter(|observed| {
            let is_standby = observed.member.promotion == Promotion::Auto && !self.votes(observed);
            let stays = observed.condition != MemberState::Gone && !observed.is_stopping;
            let owns_name =
                self.namesakes(observed).all(|other| other.condition == MemberState::Gone);

            let report = self.view.member(observed.id).and_then(|member| member.report.as_ref());
            let has_files = report.is_none_or(|report| report.disk != DiskState::Deleted);
            is_standby && stays && owns_name && has_files && observed.is_replicating
        })
    }

    /// Returns the standbys that can take a vote now, and help to commit writes.
    fn successors(&self) -> impl Iterator<Item = &Observed> {
        self.replicating_standbys().filter(|standby| standby.is_reliable())
    }

    /// Returns the other members with the name of `observed`.
    fn namesakes<'a>(&'a self, observed: &'a Observed) -> impl Iterator<Item = &'a Observed> {
        let others = self.members.iter().filter(|other| other.id != observed.id);
        others.filter(|other| other.member.name == observed.member.name)
    }
}
