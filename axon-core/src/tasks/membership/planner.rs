//! Decides which members vote, so that a cluster follows its service without an operator.
//!
//! [`Planner::next`] is a pure function that returns at most one change. The approach is that of
//! dqlite's role management, with the stabilization time of Consul's autopilot.
//!
//! * The number of voters falls only if it exceeds the setting. A voter without a successor stays a
//!   voter, so a cluster that stops as a whole starts again.
//! * No promotion or swap lowers the number of failures that the cluster tolerates.
//! * A working voter loses its vote only for a strictly better [`PlacementScore`]. So a stable set
//!   of processes soon causes no more changes.

use crate::status::{ClusterView, MemberChange};
use crate::types::{Member, NodeId, Promotion};
use std::cmp::Reverse;
use std::time::Duration;

/// How long a voter must have failed before it is replaced, and how long a standby must have worked
/// before it takes the vote of a running voter. A restart is over sooner.
const SETTLED_AFTER: Duration = Duration::from_secs(30);
/// How long a silent standby may merely be paused.
const PAUSE_MAX: Duration = Duration::from_secs(10);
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
    /// How long it has been in that condition.
    pub(super) duration: Duration,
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
}

/// A change of the membership.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PlanStep {
    /// A standby becomes a voter, in place of a dead member with its name if there is one.
    Promote(NodeId),
    /// A voter and a standby trade roles in one change.
    Swap { voter: NodeId, standby: NodeId },
    /// A voter becomes a standby.
    Demote(NodeId),
    /// A member without a vote is removed. It may rejoin.
    Forget(NodeId),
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
    /// Voters outside of the list of members. A scale-down stops these first.
    unlisted: usize,
}

/// Everything that a decision depends on.
pub(super) struct Planner {
    pub(super) view: ClusterView,
    /// All members, in the order of their ids.
    pub(super) members: Vec<Observed>,
    pub(super) leader: NodeId,
    /// See [`Settings::voters`](crate::settings::Settings::voters).
    pub(super) voters_wanted: usize,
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
            .or_else(|| self.relieve_voter())
            .or_else(|| self.fill_vacancy())
            .or_else(|| self.improve_placement())
            .or_else(|| self.forget_member())
    }

    /// Reports whether the stopping `voter` should wait for a standby that may soon take its vote.
    pub(super) fn expects_successor(&self, voter: NodeId) -> bool {
        let may_recover = |standby: &Observed| {
            standby.condition != MemberState::Gone || standby.duration < PAUSE_MAX
        };
        let hands_over = self.voters().any(|other| other.id == voter && !other.is_appointed());
        hands_over && self.standbys().any(may_recover)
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
            let works = voter.condition == MemberState::Working;
            let placement = self.placement(Some(voter), None);
            (works, !voter.is_stopping, placement, voter.id == self.leader, Reverse(voter.id))
        })?;

        let wanted = self.voters_wanted;
        let text =
            format!("demoting {}: there are {count} voters instead of {wanted}", member.name);
        Some(MembershipPlan { step: PlanStep::Demote(*id), text })
    }

    /// Moves the vote of a voter that stops or has failed.
    fn relieve_voter(&self) -> Option<MembershipPlan> {
        // The leader comes last, because it needs a reliable voter to take over leadership.
        let mut voters: Vec<_> = self.voters().collect();
        voters.sort_by_key(|voter| voter.id == self.leader);

        for voter in voters {
            let hands_over = voter.is_stopping && !voter.is_appointed();
            let reason = match voter.condition {
                MemberState::Gone if hands_over => "has shut down",
                MemberState::Gone if voter.is_settled() => "is unreachable",
                _ if hands_over => "is shutting down",
                MemberState::Impaired if voter.is_settled() => "cannot write",
                _ => continue,
            };
            if let Some(standby) = self.best_successor(Some(voter)) {
                return Some(self.swap(voter, standby, &format!("{} {reason}", voter.member.name)));
            }
        }
        None
    }

    fn fill_vacancy(&self) -> Option<MembershipPlan> {
        let count = self.voters().count();
        let wanted = self.voters_wanted;
        if count >= wanted {
            return None;
        }

        let Observed { id, member, .. } = self.best_successor(None)?;
        let text = format!("promoting {}: the cluster has {count} of {wanted} voters", member.name);
        Some(MembershipPlan { step: PlanStep::Promote(*id), text })
    }

    fn improve_placement(&self) -> Option<MembershipPlan> {
        if !self.voters().all(Observed::is_reliable) {
            return None;
        }

        let current = self.placement(None, None);
        let swaps = self.voters().filter(|voter| !voter.is_appointed()).filter_map(|voter| {
            let standby = self.best_successor(Some(voter))?;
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
            "listed members are preferred"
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

        // A leader keeps its vote until another voter leads. If none can, the standby is added
        // first, and the leader is then demoted as a surplus.
        let can_lead = |other: &Observed| other.id != voter.id && other.is_reliable();
        if voter.id == self.leader && !self.voters().any(can_lead) {
            return MembershipPlan { step: PlanStep::Promote(standby.id), text };
        }
        MembershipPlan { step: PlanStep::Swap { voter: voter.id, standby: standby.id }, text }
    }

    /// Returns the standby that should take the vote of `voter`, or else an additional vote.
    fn best_successor(&self, voter: Option<&Observed>) -> Option<&Observed> {
        // A voter that keeps running is not worth trading for a standby that may be flapping.
        let is_urgent =
            voter.is_none_or(|voter| voter.is_stopping || voter.condition == MemberState::Gone);

        let mut ranked: Vec<_> =
            self.successors().filter(|standby| is_urgent || standby.is_settled()).collect();
        ranked.sort_by_cached_key(|standby| self.placement(voter, Some(standby)));
        ranked.into_iter().find(|standby| self.keeps_tolerance(voter, standby))
    }

    /// Reports whether the cluster tolerates as many failures with `standby` in place of `voter`.
    /// It does not if the standby is cut off from other voters.
    fn keeps_tolerance(&self, voter: Option<&Observed>, standby: &Observed) -> bool {
        let promoted = self.view.after(MemberChange::Promote(standby.id));
        let changed = match voter {
            // Any successor is better than none.
            Some(voter) if voter.is_stopping => return true,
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
        PlacementScore {
            shared_zones,
            unlisted: voters.iter().filter(|voter| !voter.is_listed).count(),
        }
    }

    fn votes(&self, observed: &Observed) -> bool {
        self.view.is_voter(observed.id)
    }

    fn voters(&self) -> impl Iterator<Item = &Observed> {
        self.members.iter().filter(|observed| self.votes(observed))
    }

    /// Returns the standbys that are not shutting down.
    fn standbys(&self) -> impl Iterator<Item = &Observed> {
        self.members.iter().filter(|observed| {
            let is_standby = observed.member.promotion == Promotion::Auto && !self.votes(observed);
            is_standby && !observed.is_stopping
        })
    }

    /// Returns the standbys that can take a vote now.
    fn successors(&self) -> impl Iterator<Item = &Observed> {
        self.standbys().filter(|standby| {
            let owns_name =
                self.namesakes(standby).all(|other| other.condition == MemberState::Gone);
            standby.is_reliable() && standby.is_replicating && owns_name
        })
    }

    /// Returns the other members with the name of `observed`.
    fn namesakes<'a>(&'a self, observed: &'a Observed) -> impl Iterator<Item = &'a Observed> {
        let others = self.members.iter().filter(|other| other.id != observed.id);
        others.filter(|other| other.member.name == observed.member.name)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::status::{MemberReport, MemberView};
    use std::collections::BTreeSet;

    /// The wanted voters, the members with the ids 1, 2, 3 and so on, and the next step.
    ///
    /// A member is a voter (`V`), a standby (`S`) or a read replica (`R`). It has worked for an
    /// hour, unless it is `gone`, `behind` or `copying`, or has been so only `briefly`. `twin` has
    /// the name of member 2, and `cut` does not reach member 2. Member 1 leads.
    const CASES: &str = "
        3 | V V V S R                          | nothing
        3 | V S,briefly                        | promote 2
        3 | V V R S,copying S,behind S,stops   | nothing
        3 | V V S S,listed                     | promote 4
        3 | V V,stops V                        | nothing
        3 | V V,stops V S,stops S,briefly      | swap 2 5
        3 | V,stops V,stops V,stops S          | swap 2 4
        3 | V V,stops,manual V S               | nothing
        3 | V,stops V V S                      | swap 1 4
        1 | V,stops S                          | promote 2
        1 | V,stops V                          | demote 1
        3 | V V,gone V                         | nothing
        3 | V V,gone,briefly V S               | nothing
        3 | V V,gone,briefly,stops V S         | swap 2 4
        3 | V V,gone V S,briefly               | swap 2 4
        3 | V V,gone V,gone S                  | nothing
        3 | V V,behind V S,briefly             | nothing
        3 | V V,behind V S                     | swap 2 4
        3 | V V,gone,briefly V S S,twin        | promote 5
        4 | V V V S,twin                       | nothing
        3 | V V,gone,briefly V V               | demote 2
        3 | V V V V                            | demote 4
        3 | V,@a V,@a V,@b S,@b S,@c           | swap 2 5
        3 | V,@a V,@a V,@b S,@b                | nothing
        3 | V,@a V,@a V,@b S,@c,briefly        | nothing
        3 | V,@a V,@b V,@a S,@c,cut            | nothing
        3 | V,@a V,@a V,@b,gone,briefly S,@c   | nothing
        3 | V,@a V,@b,stops V,@c S,@a S,@b     | swap 2 5
        3 | V,listed V V,listed S,listed       | swap 2 4
        2 | V,@a,listed V,@b S,@a,listed       | nothing
        3 | V V V S,gone                       | forget 4
        3 | V V V S,gone,briefly               | nothing
        3 | V V V R,gone S,gone,invited        | nothing
        1 | V S,gone,briefly S,twin            | forget 2";

    fn observed(id: u64, words: &[&str]) -> Observed {
        let has = |word| words.contains(&word);
        let member = Member {
            name: format!("node{}", if has("twin") { 2 } else { id }),
            zone: words.iter().find_map(|word| word.strip_prefix('@')).unwrap_or("").into(),
            promotion: match () {
                () if has("R") => Promotion::Never,
                () if has("manual") => Promotion::Manual,
                () => Promotion::Auto,
            },
            is_invited: has("invited"),
            ..Member::default()
        };
        Observed {
            id: NodeId(id),
            member,
            condition: match () {
                () if has("gone") => MemberState::Gone,
                () if has("behind") => MemberState::Impaired,
                () => MemberState::Working,
            },
            duration: Duration::from_secs(if has("briefly") { 1 } else { 3_600 }),
            is_stopping: has("stops"),
            is_listed: has("listed"),
            is_replicating: !has("copying"),
        }
    }

    fn planner(voters_wanted: usize, descriptions: &str) -> Planner {
        let mut view = ClusterView { configs: vec![BTreeSet::new()], members: Vec::new() };
        let mut members = Vec::new();

        for (id, description) in (1..).zip(descriptions.split_whitespace()) {
            let words: Vec<&str> = description.split(',').collect();
            let observed = observed(id, &words);
            if words.contains(&"V") {
                view.configs[0].insert(observed.id);
            }

            let unreachable = if words.contains(&"cut") { vec![NodeId(2)] } else { Vec::new() };
            let report = MemberReport { unreachable, ..MemberReport::default() };
            view.members.push(MemberView {
                id: observed.id,
                report: (observed.condition != MemberState::Gone).then_some(report),
                is_behind: observed.condition == MemberState::Impaired,
                ..MemberView::default()
            });
            members.push(observed);
        }
        Planner { view, members, leader: NodeId(1), voters_wanted, remove_after: None }
    }

    #[test]
    fn plans_the_next_step() {
        for case in CASES.trim().lines() {
            let columns: Vec<&str> = case.split('|').map(str::trim).collect();
            let plan = planner(columns[0].parse().unwrap(), columns[1]).next();

            let step = match plan.map(|plan| plan.step) {
                None => "nothing".to_owned(),
                Some(PlanStep::Promote(id)) => format!("promote {id}"),
                Some(PlanStep::Swap { voter, standby }) => format!("swap {voter} {standby}"),
                Some(PlanStep::Demote(id)) => format!("demote {id}"),
                Some(PlanStep::Forget(id)) => format!("forget {id}"),
            };
            assert_eq!(step, columns[2], "{case}");
        }
    }

    #[test]
    fn a_stopping_voter_waits_for_a_standby_that_may_recover() {
        for (standby, waits) in
            [("behind", true), ("gone,briefly", true), ("gone", false), ("stops", false)]
        {
            let planner = planner(1, &format!("V,stops S,{standby}"));
            assert_eq!(planner.expects_successor(NodeId(1)), waits, "{standby}");
        }
    }

    #[test]
    fn forgets_standbys_early_if_too_many_are_gone() {
        for (gone, expected) in
            [(GONE_MAX, None), (GONE_MAX + 1, Some(PlanStep::Forget(NodeId(2))))]
        {
            let mut planner = planner(1, &format!("V{}", " S,gone".repeat(gone)));
            planner.remove_after = Some(Duration::MAX);
            assert_eq!(planner.next().map(|plan| plan.step), expected);
        }
    }
}
