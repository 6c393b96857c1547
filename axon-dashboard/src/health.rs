//! The cluster and its nodes, from the reports of the members that respond. Pure.
//!
//! The members are those that the most up-to-date node reports, or else the last ones reported. The nodes are the members,
//! whoever started them, and the processes of the launcher.
//!
//! * A node is online if it reports, or else if another one reaches it. Of its own processes, the launcher knows better.
//! * Unknown values are `None`. The lag is what the leader reports, and unknown without a leader.
//! * A voter that was stopped on request counts as missing: it cannot vote. Such a learner does not.
//! * A leader without a quorum means no quorum and no leader, even if the other voters respond to this monitor.

use crate::report::{Member, Replica};
use crate::wire::{Archive, Cluster, Health, Node, State};
use axon_core::status::{Membership, RaftState};
use std::collections::BTreeMap;

/// Returns the size of a quorum of `voters`.
pub(crate) fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

impl Node {
    /// Returns whether it responds, to this monitor or to a member.
    pub(crate) fn is_online(&self) -> bool {
        self.term.is_some() || self.state == State::Running
    }

    /// Returns whether it has `membership`.
    pub fn is(&self, membership: Membership) -> bool {
        self.membership.as_deref() == Some(membership.as_str())
    }
}

/// The reports that a monitor has, by the name of their member.
pub(crate) struct Reports<'a> {
    all: BTreeMap<&'a str, &'a Replica>,
    /// That of the node that claims to be the leader, with or without a quorum.
    claimant: Option<&'a Replica>,
    /// That of the most up-to-date node.
    pub(crate) informed: Option<&'a Replica>,
}

impl<'a> Reports<'a> {
    pub(crate) fn new(all: BTreeMap<&'a str, &'a Replica>) -> Self {
        let replicas = || all.values().copied();
        // Two may claim it: the one of the older term does not know yet that it was deposed.
        let leaders = replicas().filter(|it| it.role == RaftState::Leader.as_str());
        let claimant = leaders.max_by_key(|it| it.term);
        // The log of a node that has just joined has no members yet.
        let members = replicas().filter(|it| !it.members.is_empty());
        let informed = claimant.or_else(|| members.max_by_key(|it| (it.term, it.applied)));
        Self { all, claimant, informed }
    }

    /// Returns the members as each replica sees them.
    fn views(&self) -> impl Iterator<Item = &'a Member> {
        self.all.values().flat_map(|replica| &replica.members)
    }

    /// Returns the report of the leader, if a quorum acknowledges it.
    fn leader(&self) -> Option<&'a Replica> {
        self.claimant.filter(|it| !it.quorum_lost)
    }

    /// Returns the id of the leader. One that does not report is known from its followers.
    fn leader_id(&self) -> Option<u64> {
        if self.claimant.is_some() {
            return self.leader().map(|leader| leader.id);
        }
        self.informed?.leader.filter(|id| self.all.values().all(|it| it.id != *id))
    }

    /// Returns the cluster and its nodes: the launcher's `processes`, then the other `members`. Each `since` stays as it is.
    pub(crate) fn assess(&self, members: &[Member], processes: Vec<Node>) -> (Cluster, Vec<Node>) {
        let mut nodes = processes;
        for member in members {
            if nodes.iter().all(|node| node.id != member.name) {
                nodes.push(self.unmanaged(member));
            }
        }
        for node in &mut nodes {
            self.complete(node, members);
        }
        (self.cluster(members, &nodes), nodes)
    }

    fn unmanaged(&self, member: &Member) -> Node {
        let report = self.all.get(member.name.as_str());
        let mut views = self.views().filter(|view| view.id == member.id);
        let is_online = report.is_some() || self.views().any(|it| it.id == member.id && it.alive);
        let role = match self.leader_id() {
            Some(leader) if leader == member.id => RaftState::Leader,
            _ if member.voter => RaftState::Follower,
            _ => RaftState::Learner,
        };
        Node {
            id: member.name.clone(),
            address: member.address.clone(),
            peer_address: member.peer_address.clone(),
            state: if is_online { State::Running } else { State::Unreachable },
            desired_running: true,
            error: views.find_map(|view| view.error.clone()).filter(|_| !is_online),
            pid: report.map(|report| report.pid),
            started: report.map(|report| report.boot),
            role: is_online.then(|| role.as_str().to_owned()),
            ready: is_online && self.leader_id().is_some(),
            ..Node::default()
        }
    }

    /// Adds what the node itself reports, and what the others report of it.
    fn complete(&self, node: &mut Node, members: &[Member]) {
        let own = self.all.get(node.id.as_str());
        // A node that has lost its data has a new id, while its former self is still a member.
        let is_it = |it: &&Member| it.name == node.id && own.is_none_or(|own| own.id == it.id);
        let member = members.iter().find(is_it);
        node.node_id = own.map(|own| own.id).or(member.map(|it| it.id)).or(node.node_id);
        let membership = match member {
            Some(member) if member.voter => Membership::Voter,
            Some(_) => Membership::Learner,
            None => Membership::None,
        };
        node.membership = self.informed.map(|_| membership.as_str().to_owned());
        (node.matched, node.lag) = match (self.leader(), member) {
            (Some(leader), Some(member)) if leader.id == member.id => {
                (Some(leader.last_log), Some(0))
            }
            (Some(_), Some(member)) => (member.matched, member.lag),
            _ => (None, None),
        };
        let Some(own) = own else {
            node.ready &= !node.managed;
            return;
        };
        node.ready = own.ready && (node.ready || !node.managed);
        // Without a leader no node can serve: that is the cluster's problem, not the node's.
        if node.state == State::Running && !own.ready && self.leader().is_some() {
            node.state = State::Unhealthy;
        }
        (node.role, node.version) = (Some(own.role.clone()), Some(own.version.clone()));
        (node.term, node.vote, node.leader_seen) = (Some(own.term), own.vote, own.leader);
        (node.last_log, node.committed) = (Some(own.last_log), Some(own.committed));
        (node.applied, node.snapshot) = (Some(own.applied), Some(own.snapshot));
        (node.purged, node.quorum_ack_age_ms) = (Some(own.purged), own.quorum_ack_age_ms);
        (node.sync_p99_ms, node.rss) = (Some(own.sync_p99_ms), own.rss);
        (node.disk, node.disk_free, node.disk_low) = (Some(own.disk), own.disk_free, own.disk_low);
    }

    /// Returns the newest view of the archive, with the errors of all nodes.
    fn archive(&self) -> Option<Archive> {
        let views = || self.all.values().filter_map(|replica| replica.archive.as_ref());
        let mut best =
            views().max_by_key(|it| (it.windows.last().map(|(_, to)| to), it.verified))?.clone();
        best.problems.retain(|it| it.node.is_none());
        best.problems
            .extend(views().flat_map(|it| &it.problems).filter(|it| it.node.is_some()).cloned());
        Some(best)
    }

    fn cluster(&self, members: &[Member], nodes: &[Node]) -> Cluster {
        let names = |voter: bool| -> Vec<String> {
            members.iter().filter(|it| it.voter == voter).map(|it| it.name.clone()).collect()
        };
        let is_online = |member: &&Member| {
            nodes.iter().any(|node| node.node_id == Some(member.id) && node.is_online())
        };
        let mut voters = names(true);
        if voters.is_empty() {
            voters = nodes.iter().map(|node| node.id.clone()).collect();
        }
        let mut online = members.iter().filter(|it| it.voter).filter(is_online).count();
        let mut quorum = majority(voters.len());
        // In these cases the leader knows more than this monitor.
        if let Some(leader) = self.claimant.filter(|leader| leader.quorum_lost || leader.joint) {
            (online, quorum) = (online.min(leader.quorum.0), leader.quorum.1);
        }
        // Other nodes that should run and do not respond.
        let is_missing = |node: &&Node| {
            matches!(node.state, State::Crashed | State::Unhealthy | State::Unreachable)
                && node.desired_running
                && !node.is_online()
                && !voters.contains(&node.id)
        };
        let missing: Vec<String> =
            nodes.iter().filter(is_missing).map(|it| it.id.clone()).collect();
        // The leader may not have noticed yet that it lost its quorum.
        let leads = |member: &&Member| Some(member.id) == self.leader_id() && online >= quorum;
        let leader = members.iter().filter(is_online).find(leads);
        let health = match leader {
            _ if online < quorum => Health::NoQuorum,
            None => Health::NoLeader,
            Some(_) if online < voters.len() || !missing.is_empty() => Health::Degraded,
            Some(_) => Health::Healthy,
        };
        let mut cluster = Cluster {
            id: String::new(),
            health,
            sentence: String::new(),
            since: 0,
            term: self.all.values().map(|replica| replica.term).max(),
            leader: leader.map(|leader| leader.name.clone()),
            failures_tolerated: Some(online.saturating_sub(quorum)),
            committed: self.informed.map(|informed| informed.committed),
            joint: self.informed.is_some_and(|informed| informed.joint),
            archive: self.archive(),
            quorum,
            online,
            voters,
            learners: names(false),
        };
        cluster.sentence = sentence(&cluster, &missing);
        cluster
    }
}

fn sentence(cluster: &Cluster, missing: &[String]) -> String {
    let Cluster { health, online, quorum, voters, .. } = cluster;
    let spare = online.saturating_sub(*quorum);
    let online_of = format!("{online} of {} voters online", voters.len());
    let survives = match spare {
        0 => "another failure stops writes".to_owned(),
        1 => "the cluster survives 1 more failure".to_owned(),
        _ => format!("the cluster survives {spare} more failures"),
    };
    match health {
        // Three voters are the fewest that survive a failure.
        Health::Healthy if spare == 0 && voters.len() < 3 => {
            let more = if voters.len() == 2 { "a node" } else { "2 nodes" };
            format!(
                "No redundancy. {online_of}; a failure stops writes. Add {more} to survive one."
            )
        }
        Health::Healthy => format!("Healthy. {online_of}; {survives}."),
        Health::Degraded => {
            let missing = missing.join(", ");
            let missing = if missing.is_empty() { missing } else { format!(", {missing} missing") };
            let survives = match spare {
                0 => ", but another failure stops them".to_owned(),
                _ => format!(" and {survives}"),
            };
            format!("Degraded. {online_of}{missing}; writes continue{survives}.")
        }
        Health::NoLeader => "Electing a leader.".to_owned(),
        Health::NoQuorum if voters.is_empty() => {
            "This node has not joined a cluster yet.".to_owned()
        }
        Health::NoQuorum => {
            let back = match quorum - online {
                1 => "one more is back".to_owned(),
                short => format!("{short} more are back"),
            };
            let are = if *quorum == 1 { "is" } else { "are" };
            format!(
                "No quorum. {online_of}, {quorum} {are} needed; writes and linearizable reads are \
                 rejected until {back}."
            )
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
