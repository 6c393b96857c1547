//! The cluster and its nodes as the dashboard shows them, from the reports of the members that
//! respond. Pure.
//!
//! `axon-core` derives the cluster's health from the view of the most up-to-date member. The nodes
//! are the processes of the launcher and all other members, whoever started them.
//!
//! * The launcher notices that one of its processes has ended before the members do. Such a member
//!   counts as stopped in the view at once.
//! * When no member responds, the last view counts, with all members stopped.
//! * Unknown values are `None`. The lag is what the leader reports, and unknown without a leader.

use crate::report::ReplicaReport;
use crate::wire::{Archive, Cluster, Node, State, millis};
use axon_core::NodeId;
use axon_core::status::{
    ClusterView, Health, Member, MemberChange, MemberView, Membership, RaftState,
};
use std::collections::BTreeMap;
use std::time::Duration;

impl Node {
    /// Returns whether the node has `membership`.
    pub fn is(&self, membership: Membership) -> bool {
        self.membership.as_deref() == Some(membership.as_str())
    }

    /// Returns why the node does not take part in the cluster, if the launcher knows a reason.
    fn absence(&self) -> Option<String> {
        // After an exit, `error` also quotes the log, which is too much detail for a finding.
        let exit = self.exit.as_ref().map(|exit| format!("its process {}", exit.text));
        Some(match self.state {
            State::Running | State::Decommissioning | State::Unreachable => return None,
            State::Stopped | State::Stopping | State::Removed => "it was stopped".into(),
            State::Unhealthy => "it is running, but not responding".into(),
            State::Crashed => {
                exit.or_else(|| self.error.clone()).unwrap_or_else(|| "it has exited".into())
            }
            State::Starting if self.failures > 0 => exit.unwrap_or_else(|| "it is starting".into()),
            State::Starting => "it is starting".into(),
        })
    }
}

/// The reports that a monitor has, by the name of their member.
pub(crate) struct Reports<'a>(pub(crate) BTreeMap<&'a str, &'a ReplicaReport>);

/// What a monitor shows.
pub(crate) struct Assessment {
    pub(crate) cluster: Cluster,
    pub(crate) nodes: Vec<Node>,
    /// The view that the verdict is on; `None` if no member responds.
    pub(crate) view: Option<ClusterView>,
}

impl<'a> Reports<'a> {
    /// Returns the report of the most up-to-date member.
    pub(crate) fn most_recent(&self) -> Option<&'a ReplicaReport> {
        // The log of a node that has just joined has no members yet.
        let members = self.0.values().copied().filter(|replica| !replica.members.is_empty());
        members.max_by_key(|replica| replica.status.recency())
    }

    /// Returns the cluster and its nodes: first the launcher's `processes`, then the other members.
    ///
    /// `last` is the [`most_recent`](Self::most_recent) report, or an earlier one if no member
    /// responds now. The caller sets the id of the cluster and the `since` fields.
    pub(crate) fn assess(&self, last: &ReplicaReport, processes: Vec<Node>) -> Assessment {
        let any_responds = self.most_recent().is_some();
        let view = self.current_view(&last.view, &processes);
        let health = view.health();

        let mut nodes = processes;
        for (id, member) in &last.members {
            if nodes.iter().all(|node| node.id != member.name) {
                nodes.push(self.unmanaged(*id, member, &view, &health));
            }
        }

        for node in &mut nodes {
            self.add_own_report(node, &health);
            if any_responds {
                self.add_membership(node, &view, &health);
            }
        }

        let cluster = self.cluster(&view, health);
        Assessment { cluster, nodes, view: any_responds.then_some(view) }
    }

    /// Returns the `last` view, in which the members that are known to be down are stopped. If no
    /// member responds, all of them are.
    fn current_view(&self, last: &ClusterView, processes: &[Node]) -> ClusterView {
        let none_responds = self.most_recent().is_none();
        let mut view =
            if last.members.is_empty() { view_of_processes(processes) } else { last.clone() };

        for at in 0..view.members.len() {
            let MemberView { id, name, .. } = &view.members[at];
            let absence = processes.iter().find(|node| node.id == *name).and_then(Node::absence);

            if absence.is_some() || none_responds {
                // `after` returns a copy with the members in the same order.
                view = view.after(MemberChange::Stop(*id));
                view.members[at].error = absence;
            }
        }
        view
    }

    /// Returns a member that the launcher does not run, as the others see it.
    fn unmanaged(&self, id: NodeId, member: &Member, view: &ClusterView, health: &Health) -> Node {
        let report = self.0.get(member.name.as_str());
        let is_online = report.is_some() || view.is_online(id);

        let role = if health.leader == Some(id) {
            RaftState::Leader
        } else if view.is_voter(id) {
            RaftState::Follower
        } else {
            RaftState::Learner
        };
        let error =
            if is_online { None } else { view.member(id).and_then(|own| own.error.clone()) };

        Node {
            id: member.name.clone(),
            node_id: Some(id.0),
            address: member.address.clone(),
            peer_address: member.peer_address.clone(),
            state: if is_online { State::Running } else { State::Unreachable },
            desired_running: true,
            error,
            pid: report.map(|report| report.pid),
            started: report.map(|report| report.boot),
            role: is_online.then(|| role.as_str().to_owned()),
            ready: is_online && health.leader.is_some(),
            service_version: self.recorded_service_version(id),
            ..Node::default()
        }
    }

    /// Returns the version of the service that the other members have on record for `id`.
    fn recorded_service_version(&self, id: NodeId) -> Option<u32> {
        let statuses = self.0.values().map(|report| &report.status);
        let most_recent = statuses.max_by_key(|status| status.applied_index)?;
        most_recent.peers.iter().find(|peer| peer.id == id)?.service_version
    }

    /// Adds what the node reports about itself.
    fn add_own_report(&self, node: &mut Node, health: &Health) {
        // A managed node is ready only if both the launcher's probe and its report say so. For any
        // other node, the report overrides what the other members see.
        let Some(own) = self.0.get(node.id.as_str()) else {
            if node.managed {
                node.ready = false;
            }
            return;
        };
        node.ready = if node.managed { node.ready && own.ready } else { own.ready };

        // Without a leader no node can serve: that is the cluster's problem, not the node's.
        if node.state == State::Running && !own.ready && health.leader.is_some() {
            node.state = State::Unhealthy;
        }

        let status = &own.status;
        node.node_id = Some(status.node_id.0);
        node.role = Some(status.raft_state.as_str().into());
        node.version = Some(status.version.clone());
        node.service_version = status.service_version;

        node.term = Some(status.term);
        node.vote = status.vote.map(|id| id.0);
        node.leader_seen = status.leader.as_ref().map(|leader| leader.id.0);
        node.quorum_ack_age_ms = status.quorum_ack_age.map(|age| age.as_millis() as u64);

        node.last_log = Some(status.last_log_index.0);
        node.committed = Some(status.committed_index.0);
        node.applied = Some(status.applied_index.0);
        node.snapshot = Some(status.checkpoint_index.0);
        node.purged = Some(status.purged_index.0);

        // A node that has not synced recently reports zero, which is not a measurement.
        if !status.sync_p99.is_zero() {
            node.sync_p99_ms = Some(fractional_millis(status.sync_p99));
        }
        node.rss = own.rss;
        node.disk = Some(own.disk);
        node.disk_free = status.disk.map(|disk| disk.free);
        node.disk_low = status.disk.map(|disk| disk.low);
    }

    /// Adds the node's place in the membership, and its replication progress.
    fn add_membership(&self, node: &mut Node, view: &ClusterView, health: &Health) {
        // A node that has lost its data has a new id, while its former self is still a member.
        let own_id = self.0.get(node.id.as_str()).map(|own| own.status.node_id);
        let is_node = |member: &&MemberView| {
            member.name == node.id && own_id.is_none_or(|id| id == member.id)
        };

        let Some(member) = view.members.iter().find(is_node) else {
            node.membership = Some(Membership::None.as_str().into());
            return;
        };
        let membership = if view.is_voter(member.id) {
            Membership::Voter
        } else if member.is_standby {
            Membership::Standby
        } else {
            Membership::Learner
        };
        node.membership = Some(membership.as_str().into());
        node.node_id = Some(member.id.0);

        // An operation that waits for the node must not continue while the verdict still counts the
        // node as offline or behind.
        node.ready &= view.is_online(member.id) && !member.is_behind;

        let mut statuses = self.0.values().map(|replica| &replica.status);
        let Some(leader) = statuses.find(|status| Some(status.node_id) == health.leader) else {
            return;
        };
        if leader.node_id == member.id {
            node.matched = Some(leader.last_log_index.0);
            node.lag = Some(0);
        } else if let Some(peer) = leader.peers.iter().find(|peer| peer.id == member.id) {
            node.matched = peer.matched.map(|index| index.0);
            node.lag = peer.lag;
        }
    }

    /// Returns the archive, as reported by the member with the most recent view of it.
    fn archive(&self) -> Option<Archive> {
        let views = self.0.values().filter_map(|replica| replica.status.archive.as_ref());
        let best = views
            .max_by_key(|view| (view.windows.last().map(|last| last.to.time), view.verified))?;

        let windows = best.windows.iter();
        Some(Archive {
            url: best.url.clone(),
            encrypted: best.encrypted,
            windows: windows
                .map(|window| (millis(window.from.time), millis(window.to.time)))
                .collect(),
            lag_ms: best.lag.as_millis() as u64,
            verified: best.verified.map(millis),
        })
    }

    fn cluster(&self, view: &ClusterView, health: Health) -> Cluster {
        let (voters, learners): (Vec<_>, Vec<_>) =
            view.members.iter().partition(|member| view.is_voter(member.id));
        let names =
            |members: Vec<&MemberView>| members.iter().map(|member| member.name.clone()).collect();

        let leader = health.leader.and_then(|id| view.member(id));
        let recent = self.most_recent().map(|replica| &replica.status);

        Cluster {
            id: String::new(),
            name: String::new(),
            health: health.state,
            sentence: health.summary,
            since: 0,
            term: self.0.values().map(|replica| replica.status.term).max(),
            leader: leader.map(|leader| leader.name.clone()),
            voters: names(voters),
            learners: names(learners),
            quorum: health.voters.needed,
            online: health.voters.online,
            failures_tolerated: health.failures_tolerated,
            findings: health.findings,
            committed: recent.map(|status| status.committed_index.0),
            joint: recent.is_some_and(|status| status.joint),
            archive: self.archive(),
        }
    }
}

/// Returns a view in which the launcher's nodes are the voters, for a launcher that has not heard
/// from any of them yet.
fn view_of_processes(processes: &[Node]) -> ClusterView {
    let member = |(id, node): (u64, &Node)| MemberView {
        id: NodeId(id),
        name: node.id.clone(),
        ..MemberView::default()
    };

    // The real ids are unknown, so the members are simply numbered.
    let members: Vec<_> = (1..).zip(processes).map(member).collect();
    ClusterView { configs: vec![members.iter().map(|member| member.id).collect()], members }
}

pub(crate) fn fractional_millis(duration: Duration) -> f64 {
    duration.as_micros() as f64 / 1e3
}

#[cfg(test)]
pub(crate) mod tests;
