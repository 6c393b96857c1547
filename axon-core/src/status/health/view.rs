//! The members of a cluster with their reports, and what follows for each of them.

use super::{Finding, VoterCount};
use crate::types::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The members of a cluster with their latest reports, as one of them sees it. Returned by
/// [`Cluster::view`](crate::Cluster::view).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterView {
    /// The voters: two sets during a membership change, each of which needs a majority.
    pub configs: Vec<BTreeSet<NodeId>>,
    /// The voters and learners.
    pub members: Vec<MemberView>,
}

/// A member in a [`ClusterView`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberView {
    /// Its id.
    pub id: NodeId,
    /// Its name.
    pub name: String,
    /// Whether it has no vote, but the cluster may give it one. Its absence is normal.
    pub is_standby: bool,
    /// Whether it has a certificate in place of the cluster's secret.
    pub is_invited: bool,
    /// What it says about itself; `None` if it does not answer.
    pub report: Option<MemberReport>,
    /// Why it does not answer, if that is known.
    pub error: Option<String>,
    /// Whether it lacks entries: it does not keep up with the leader, or was rolled back.
    pub is_behind: bool,
}

/// What a member says about itself.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberReport {
    /// The version of Axon that it runs.
    pub version: String,
    /// Its Raft term.
    pub term: u64,
    /// The leader that it has heard from a moment ago, which may be itself. A leader counts once it
    /// has committed an entry, and while it has a quorum.
    pub leader: Option<NodeId>,
    /// The other members that answer its requests.
    pub reachable: Vec<NodeId>,
    /// Those to which its requests fail. A member that it has not tried yet is in neither list.
    pub unreachable: Vec<NodeId>,
    /// Those that answer on the established connection, but to which it cannot open a new one.
    pub undialable: Vec<NodeId>,
    /// Why it is not [ready](crate::Cluster::readiness), if it is not.
    pub unready: Option<String>,
    /// Whether its disk can take writes.
    pub disk: DiskState,
    /// Whether it rejects calls because it has found another cluster.
    pub is_split: bool,
    /// Whether the quota of the whole store is used up.
    pub is_store_full: bool,
    /// What it has found by itself.
    pub findings: Vec<Finding>,
}

/// Whether the disk of a member can take writes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskState {
    /// It can.
    #[default]
    Working,
    /// It has too little free space.
    Full,
    /// A write does not become durable.
    Stalled,
    /// The data directory, or a file in it, was deleted.
    Deleted,
}

/// Something that may happen to a member. See [`ClusterView::after`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum MemberChange {
    /// It stops, or fails.
    Stop(NodeId),
    /// It starts, reaches all others, and catches up.
    Start(NodeId),
    /// It becomes a voter.
    Promote(NodeId),
    /// It leaves the cluster.
    Remove(NodeId),
}

/// The voters that can form a majority. See [`ClusterView::majority_change`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Majority {
    /// All voters.
    pub voters: usize,
    /// Those that count.
    pub available: usize,
    /// The size of a majority.
    pub needed: usize,
}

/// The effect of a [`MemberChange`] on the majority.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MajorityChange {
    /// As it is.
    pub before: Majority,
    /// As it would be.
    pub after: Majority,
}

impl ClusterView {
    /// Returns how many voters are available before and after `change`. With fewer than are needed,
    /// writes stop.
    ///
    /// If it takes away a voter that works, only those count that work and that one leader could
    /// reach. Otherwise all that are online do: removing or replacing a full voter may be the only
    /// way to a majority that works.
    #[must_use]
    pub fn majority_change(&self, change: MemberChange) -> MajorityChange {
        let takes_working_voter = matches!(
            change,
            MemberChange::Stop(id) | MemberChange::Remove(id) if self.is_voter(id) && self.is_working(id)
        );

        let majority = |view: &Self| {
            let mut majority = view.majority();
            if takes_working_voter {
                majority.available = view.count_voters().working.min(view.largest_following());
            }
            majority
        };
        MajorityChange { before: majority(self), after: majority(&self.after(change)) }
    }

    /// Returns the voters, of which those that are online count as available.
    #[must_use]
    pub fn majority(&self) -> Majority {
        let VoterCount { total, online, needed, .. } = self.count_voters();
        Majority { voters: total, available: online, needed }
    }

    /// Returns the view as it would be after `change`, so that its [health](Self::health) answers
    /// questions such as "and without this member?".
    #[must_use]
    pub fn after(&self, change: MemberChange) -> Self {
        let mut view = self.clone();
        match change {
            MemberChange::Stop(id) => view.stop(id),
            MemberChange::Start(id) => view.start(id),
            MemberChange::Promote(id) => {
                for voters in &mut view.configs {
                    voters.insert(id);
                }
            }
            MemberChange::Remove(id) => {
                view.stop(id);
                view.members.retain(|member| member.id != id);
                for voters in &mut view.configs {
                    voters.remove(&id);
                }
            }
        }
        view
    }

    /// Edits the view as if `id` had stopped: it has no report, and nobody reaches or follows it.
    fn stop(&mut self, id: NodeId) {
        for member in &mut self.members {
            if member.id == id {
                member.report = None;
            }
            if let Some(report) = &mut member.report {
                report.reachable.retain(|other| *other != id);
                if report.leader == Some(id) {
                    report.leader = None;
                }
            }
        }
    }

    /// Edits the view as if `id` had started, caught up, and connected to all online members.
    fn start(&mut self, id: NodeId) {
        if self.is_online(id) {
            return;
        }

        let ids = self.members.iter().map(|member| member.id);
        let reachable: Vec<NodeId> = ids.filter(|other| self.is_online(*other)).collect();

        for member in &mut self.members {
            if member.id == id {
                member.report =
                    Some(MemberReport { reachable: reachable.clone(), ..MemberReport::default() });
                member.is_behind = false;
            } else if let Some(report) = &mut member.report {
                report.reachable.push(id);
                report.unreachable.retain(|other| *other != id);
            }
        }
    }

    /// Returns the member `id`.
    #[must_use]
    pub fn member(&self, id: NodeId) -> Option<&MemberView> {
        self.members.iter().find(|member| member.id == id)
    }

    /// Reports whether `id` votes.
    #[must_use]
    pub fn is_voter(&self, id: NodeId) -> bool {
        self.configs.iter().any(|voters| voters.contains(&id))
    }

    /// Reports whether another member reaches `id`. The member's own report is enough, unless a
    /// voter has failed to reach it.
    #[must_use]
    pub fn is_online(&self, id: NodeId) -> bool {
        let is_reached = self.reports().any(|(_, report)| report.reachable.contains(&id));
        let is_missed = self.voters().any(|voter| self.is_cut(voter.id, id));
        is_reached || (self.report(id).is_some() && !is_missed)
    }

    /// Reports whether `id` helps to commit writes: it is online, its disk works, and it keeps up.
    #[must_use]
    pub fn is_working(&self, id: NodeId) -> bool {
        let has_disk = self.report(id).is_none_or(|report| report.disk == DiskState::Working);
        let keeps_up = self.member(id).is_some_and(|member| !member.is_behind);
        self.is_online(id) && has_disk && keeps_up
    }

    /// Reports whether the quota of the whole store is used up.
    #[must_use]
    pub fn is_store_full(&self) -> bool {
        // A follower may lag behind the deletes that have made room.
        let leader = self.leader().and_then(|leader| self.report(leader));
        leader.is_some_and(|report| report.is_store_full)
    }

    pub(super) fn report(&self, id: NodeId) -> Option<&MemberReport> {
        self.member(id)?.report.as_ref()
    }

    /// Returns the members that answer, with their reports.
    pub(super) fn reports(&self) -> impl Iterator<Item = (&MemberView, &MemberReport)> {
        self.members.iter().filter_map(|member| Some((member, member.report.as_ref()?)))
    }

    pub(super) fn voters(&self) -> impl Iterator<Item = &MemberView> {
        self.members.iter().filter(|member| self.is_voter(member.id))
    }

    /// Returns the leader that a quorum acknowledges.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        // The report with the highest term counts: a leader of an older term does not know yet that
        // it was deposed.
        let claims = self.reports().filter_map(|(_, report)| Some((report.term, report.leader?)));
        let (_, leader) = claims.max()?;

        // Its followers take an election timeout to notice that it is gone, or has lost its quorum.
        let agrees = self.report(leader).is_none_or(|own| own.leader == Some(leader));
        (agrees && self.is_online(leader)).then_some(leader)
    }

    /// Reports whether `from` says that it does not reach `to`.
    pub(super) fn is_cut(&self, from: NodeId, to: NodeId) -> bool {
        self.report(from).is_some_and(|report| report.unreachable.contains(&to))
    }

    /// Reports whether `from` says that it cannot open a new connection to `to`.
    pub(super) fn cannot_dial(&self, from: NodeId, to: NodeId) -> bool {
        self.report(from).is_some_and(|report| report.undialable.contains(&to))
    }

    /// Reports whether two members are online, and reach each other as far as is known.
    pub(crate) fn are_connected(&self, one: NodeId, other: NodeId) -> bool {
        let are_online = self.is_online(one) && self.is_online(other);
        are_online && !self.is_cut(one, other) && !self.is_cut(other, one)
    }

    /// Returns the most working voters that any of them is connected to, itself included.
    fn largest_following(&self) -> usize {
        let working = || self.voters().map(|voter| voter.id).filter(|id| self.is_working(*id));
        let following = |leader| working().filter(|id| self.are_connected(leader, *id)).count();
        working().map(following).max().unwrap_or(0)
    }

    /// Counts the voters of the configuration that is closest to losing its majority.
    pub(super) fn count_voters(&self) -> VoterCount {
        let count = |voters: &BTreeSet<NodeId>| VoterCount {
            total: voters.len(),
            online: voters.iter().filter(|id| self.is_online(**id)).count(),
            working: voters.iter().filter(|id| self.is_working(**id)).count(),
            needed: voters.len() / 2 + 1,
        };

        // A lost quorum is worst. Otherwise the number of working voters to spare decides.
        let margins = |count: &VoterCount| {
            let has_quorum = count.online >= count.needed;
            let spare = count.working.cast_signed() - count.needed.cast_signed();
            (has_quorum, spare)
        };
        let weakest = self.configs.iter().map(count).min_by_key(margins);
        weakest.unwrap_or_else(|| count(&BTreeSet::new()))
    }

    /// Returns how many voters may fail, whichever they are, before writes stop.
    ///
    /// Only voters that all reach each other count, since any of them may have to lead. With
    /// several broken links the result may be too low, but never too high.
    pub(crate) fn failures_tolerated(&self) -> usize {
        let mut connected: BTreeSet<NodeId> = BTreeSet::new();
        for MemberView { id, .. } in self.voters() {
            // A new leader opens new connections to its followers.
            let reaches_all = connected.iter().all(|other| {
                let can_dial = !self.cannot_dial(*id, *other) && !self.cannot_dial(*other, *id);
                can_dial && self.are_connected(*id, *other)
            });
            if self.is_working(*id) && reaches_all {
                connected.insert(*id);
            }
        }

        let spare = |voters: &BTreeSet<NodeId>| {
            voters.intersection(&connected).count().saturating_sub(voters.len() / 2 + 1)
        };
        self.configs.iter().map(spare).min().unwrap_or(0)
    }
}
