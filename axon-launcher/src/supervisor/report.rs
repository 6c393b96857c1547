//! The state of the nodes for `/api/control`, from the view of each node's task. Pure.
//!
//! Unknown values are `null`.

use super::view::View;
use crate::data_dir::manifest::{Decommission, Desired, Manifest, NodeSpec};
use axon_core::NodeId;
use axon_core::status::{Membership, RaftState};
use axon_dashboard::wire::Exit;
use axon_server::wire::Status;
use serde::Serialize;
use std::collections::BTreeMap;

/// A node in the response to `GET /api/control/nodes`.
#[derive(Debug, Clone, Serialize, PartialEq, Eq)]
pub struct NodeReport {
    pub id: String,
    pub api_port: u16,
    /// `online` if it runs and responds, else `offline`.
    pub status: &'static str,
    /// Whether it is the leader, as far as is known: true for one node at most.
    pub is_leader: bool,
    pub node_id: Option<NodeId>,
    /// `voter`, `learner` or `none`, as the most up-to-date node reports.
    pub membership: Option<&'static str>,
    /// Its Raft state, as it reports: `leader`, `follower`, `candidate` or `learner`.
    pub role: Option<String>,
    /// Whether it is ready to serve requests.
    pub ready: bool,
    pub term: Option<u64>,
    pub applied_index: Option<u64>,
    pub version: Option<String>,
    pub peer_port: u16,
    pub pid: Option<u32>,
    pub phase: &'static str,
    /// When the phase began, in milliseconds since 1970.
    pub since: u64,
    pub desired: Desired,
    pub decommission: Option<Decommission>,
    /// The current error, if any.
    pub error: Option<String>,
    pub last_exit: Option<Exit>,
}

/// The reports of the nodes that matter for the cluster.
#[derive(Debug, Clone, Copy)]
pub struct Reports<'a> {
    /// The leader's, if a quorum acknowledges it.
    pub leader: Option<&'a Status>,
    /// The most up-to-date node's, if any node responds.
    pub informed: Option<&'a Status>,
}

impl<'a> Reports<'a> {
    pub fn of(views: &'a BTreeMap<String, View>) -> Self {
        let statuses = || views.values().filter_map(View::status);
        // Two may claim it: the one of the older term does not know yet that it was deposed.
        let claimant = statuses().filter(|status| is_leader(status)).max_by_key(|s| s.term);
        let leader = claimant.filter(|status| !status.quorum.lost);
        let informed = claimant.or_else(|| statuses().max_by_key(|s| (s.term, s.applied_index)));
        Self { leader, informed }
    }

    /// Returns a node's membership, if any node responds.
    pub fn membership(self, id: Option<NodeId>) -> Option<Membership> {
        let informed = self.informed?;
        Some(match id {
            Some(id) if informed.voters.contains(&id) => Membership::Voter,
            Some(id) if informed.learners.contains(&id) => Membership::Learner,
            _ => Membership::None,
        })
    }
}

/// Returns whether a node claims to be the leader.
fn is_leader(status: &Status) -> bool {
    status.raft_state == RaftState::Leader.as_str()
}

/// Ranks nodes: the leader, then nodes that are ready, then members.
pub fn rank(view: &View) -> (Option<u64>, bool, bool) {
    let status = view.status();
    let term = status.filter(|status| is_leader(status)).map(|status| status.term);
    (term, view.observed.ready(), status.is_some())
}

/// Returns a node's id: the one that it last reported, or else the saved one.
pub fn id_of(node: &NodeSpec, view: Option<&View>) -> Option<NodeId> {
    view.and_then(|view| view.node_id).or(node.node_id)
}

/// Reports the state of all nodes by name.
pub fn report(manifest: &Manifest, views: &BTreeMap<String, View>) -> BTreeMap<String, NodeReport> {
    let reports = Reports::of(views);
    let node = |node: &NodeSpec| {
        let name = node.name.to_string();
        let view = views.get(&name)?;
        let status = view.status();
        let node_id = id_of(node, Some(view));
        let report = NodeReport {
            id: name.clone(),
            api_port: node.api_port,
            status: if view.online() { "online" } else { "offline" },
            is_leader: reports.leader.is_some_and(|leader| leader.name == name),
            node_id,
            membership: reports.membership(node_id).map(Membership::as_str),
            role: status.map(|status| status.raft_state.clone()),
            ready: view.online() && view.observed.ready(),
            term: status.map(|status| status.term),
            applied_index: status.map(|status| status.applied_index.0),
            version: status.map(|status| status.version.clone()),
            peer_port: node.peer_port,
            pid: view.pid,
            phase: view.phase.as_str(),
            since: view.since,
            desired: node.desired,
            decommission: node.decommission,
            error: view.error.clone(),
            last_exit: view.last_exit.as_ref().map(|last| last.exit.clone()),
        };
        Some((name, report))
    };
    manifest.nodes.iter().filter_map(node).collect()
}

#[cfg(test)]
pub(crate) mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::supervisor::client::Observation;
    use crate::supervisor::lifecycle::{Failures, Phase};
    use axon_core::LogIndex;

    /// The status of a node in a cluster of the voters 1 and 2 and the learner 3.
    pub(crate) fn status(name: &str, id: u64, raft_state: &str, term: u64) -> Status {
        let documented = include_str!("../../../axon-server/tests/fixtures/status.json");
        Status {
            node_id: NodeId(id),
            name: name.to_owned(),
            raft_state: raft_state.to_owned(),
            term,
            applied_index: LogIndex(9),
            voters: vec![NodeId(1), NodeId(2)],
            learners: vec![NodeId(3)],
            peers: Vec::new(),
            ..serde_json::from_str(documented).unwrap()
        }
    }

    /// A node with that status that runs and responds.
    pub(crate) fn view(name: &str, id: u64, raft_state: &str, term: u64) -> View {
        let status = status(name, id, raft_state, term);
        View {
            phase: Phase::Running { failures: Failures::default() },
            pid: Some(1),
            observed: Observation::Responding { status: Box::new(status), ready: true },
            node_id: Some(NodeId(id)),
            ..View::default()
        }
    }

    fn reports(views: [View; 3]) -> BTreeMap<String, NodeReport> {
        let mut manifest = Manifest::new(9000, 3).unwrap();
        manifest.nodes[2].node_id = Some(NodeId(3));
        let names = manifest.nodes.iter().map(|n| n.name.to_string());
        report(&manifest, &names.zip(views).collect())
    }

    #[test]
    fn of_two_claimed_leaders_the_one_of_the_later_term_counts() {
        let got = reports([
            view("node1", 1, "leader", 4),
            view("node2", 2, "leader", 5),
            view("node3", 3, "learner", 5),
        ]);
        let leaders: Vec<_> = got.values().filter(|n| n.is_leader).map(|n| &n.id).collect();
        assert_eq!(leaders, ["node2"]);
        assert_eq!(got["node3"].membership, Some("learner"));
        assert_eq!(got["node1"].role.as_deref(), Some("leader"), "as it reports itself");
    }

    #[test]
    fn a_node_that_is_down_keeps_its_membership_and_loses_the_rest() {
        let mut down = view("node3", 3, "leader", 9);
        down.phase = Phase::Stopping { again: false };
        let got = reports([view("node1", 1, "follower", 4), view("node2", 2, "leader", 4), down]);
        let node3 = &got["node3"];
        assert_eq!((node3.status, node3.is_leader), ("offline", false));
        assert_eq!(
            (node3.membership, node3.term, node3.applied_index),
            (Some("learner"), None, None)
        );
        assert!(got["node2"].is_leader);
    }

    #[test]
    fn without_an_answer_membership_is_unknown() {
        let down = || View { phase: Phase::Stopped, ..view("x", 1, "leader", 9) };
        let got = reports([down(), down(), down()]);
        assert!(got.values().all(|n| n.membership.is_none() && !n.is_leader));
    }

    #[test]
    fn the_leader_ranks_before_a_ready_node_and_that_before_any_other() {
        let leader = view("a", 1, "leader", 4);
        let deposed = view("b", 2, "leader", 3);
        let ready = view("c", 3, "follower", 4);
        let mut blind = view("d", 4, "follower", 4);
        if let Observation::Responding { ready, .. } = &mut blind.observed {
            *ready = false;
        }
        let mut joining = view("e", 5, "follower", 0);
        joining.observed = Observation::Joining;
        let ranks = [joining, blind, ready, deposed, leader].map(|view| rank(&view));
        assert!(ranks.is_sorted_by(|one, other| one < other), "{ranks:?}");
    }
}
