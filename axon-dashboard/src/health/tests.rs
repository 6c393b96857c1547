//! What is shown of clusters in which some members report.
#![allow(clippy::unwrap_used, reason = "tests")]

use super::*;
use axon_core::LogIndex;
use axon_core::status::{HealthState, MemberReport, PeerStatus};

/// The reports of the members that respond, and the processes of a launcher.
pub(crate) struct TestNodes {
    /// The most recent report, or the last one if nobody responds.
    pub(crate) last: ReplicaReport,
    pub(crate) reports: BTreeMap<String, ReplicaReport>,
    pub(crate) processes: Vec<Node>,
}

/// A cluster of `voters` and `learners`. The first `up` of them respond; the first is the leader
/// if `leads`.
pub(crate) fn nodes(voters: u64, learners: u64, up: u64, leads: bool) -> TestNodes {
    let ids = || (1..=voters + learners).map(NodeId);

    let report = MemberReport {
        leader: leads.then_some(NodeId(1)),
        reachable: ids().take(up as usize).collect(),
        ..MemberReport::default()
    };
    let member_view = |id: NodeId| MemberView {
        id,
        name: format!("node{id}"),
        report: (id.0 <= up).then(|| report.clone()),
        ..MemberView::default()
    };

    let mut last = ReplicaReport { ready: leads, ..ReplicaReport::default() };
    last.view.configs = vec![ids().take(voters as usize).collect()];
    last.view.members = ids().map(member_view).collect();
    last.status.term = 4;
    last.status.last_log_index = LogIndex(40);

    for id in ids() {
        let mut member = Member::default();
        member.name = format!("node{id}");
        last.members.push((id, member));

        let peer = last.status.peers.push_mut(PeerStatus::default());
        peer.id = id;
        peer.matched = Some(LogIndex(38));
        peer.lag = Some(2);
    }

    let mut reports = BTreeMap::new();
    for id in ids().take(up as usize) {
        let mut own = last.clone();
        own.status.node_id = id;
        own.status.raft_state =
            if id.0 == 1 && leads { RaftState::Leader } else { RaftState::Follower };
        reports.insert(format!("node{id}"), own);
    }
    TestNodes { last, reports, processes: Vec::new() }
}

impl TestNodes {
    pub(crate) fn assess(&self) -> Assessment {
        let reports = self.reports.iter().map(|(name, report)| (name.as_str(), report));
        Reports(reports.collect()).assess(&self.last, self.processes.clone())
    }

    fn report(&mut self, name: &str) -> &mut ReplicaReport {
        self.reports.get_mut(name).unwrap()
    }

    /// Lets the launcher run the node `name`, whose process is in `state`.
    pub(crate) fn manage(&mut self, name: &str, state: State) -> &mut Node {
        let ready = state == State::Running;
        if !ready {
            self.reports.remove(name);
        }

        self.processes.push_mut(Node {
            id: name.to_owned(),
            managed: true,
            state,
            ready,
            desired_running: state != State::Stopped,
            ..Node::default()
        })
    }
}

/// Voters, learners, how many of all respond, whether there is a leader; and the sentence.
const SENTENCES: &str = "\
3 0 3 leads: Healthy. 3 of 3 voters online; the cluster can tolerate 1 more failure.
5 0 5 leads: Healthy. 5 of 5 voters online; the cluster can tolerate 2 more failures.
1 0 1 leads: No redundancy. 1 of 1 voters online; any failure will stop writes.
3 1 3 leads: Degraded. 3 of 3 voters online; writes continue, and the cluster can tolerate 1 more failure.
3 0 2 leads: Degraded. 2 of 3 voters online; writes continue, but one more failure will stop them.
3 0 1 leads: No quorum. 1 of 3 voters online, 2 needed; writes and linearizable reads are rejected.
3 0 0 -: No quorum. 0 of 3 voters online, 2 needed; writes and linearizable reads are rejected.
0 0 0 -: This node has not joined a cluster yet.
3 0 2 -: Electing a leader.";

#[test]
fn the_sentence_describes_what_the_cluster_can_do() {
    for line in SENTENCES.lines() {
        let (given, sentence) = line.split_once(": ").unwrap();
        let words: Vec<&str> = given.split(' ').collect();
        let number = |at: usize| words[at].parse::<u64>().unwrap();

        let cluster = nodes(number(0), number(1), number(2), words[3] == "leads").assess().cluster;
        assert_eq!(cluster.sentence, sentence);
    }
}

#[test]
fn a_process_that_has_ended_is_missing_before_the_members_notice() {
    let mut test = nodes(3, 0, 3, true);
    test.manage("node3", State::Stopped);

    let cluster = test.assess().cluster;
    assert_eq!((cluster.health, cluster.failures_tolerated), (HealthState::Degraded, 0));
    assert_eq!(cluster.findings[1].text, "node3 is unreachable: it was stopped");
}

#[test]
fn the_finding_of_a_crash_does_not_quote_the_log() {
    let mut test = nodes(3, 0, 3, true);
    let node = test.manage("node3", State::Crashed);
    let exited = "exited (code 9)".to_owned();
    node.error = Some(format!("{exited}: ERROR the last line of the log"));
    node.exit = Some(crate::wire::Exit { code: Some(9), text: exited, at: 0, lines: Vec::new() });

    let cluster = test.assess().cluster;
    assert_eq!(cluster.findings[1].text, "node3 is unreachable: its process exited (code 9)");
}

#[test]
fn the_nodes_are_the_processes_and_all_other_members() {
    let mut test = nodes(4, 0, 3, true);
    test.manage("node2", State::Running);
    test.manage("new", State::Starting);

    let Assessment { cluster, nodes, .. } = test.assess();
    let shown = nodes
        .iter()
        .map(|node| (&*node.id, node.managed, node.state, node.membership.as_deref().unwrap()));
    assert_eq!(
        shown.collect::<Vec<_>>(),
        [
            ("node2", true, State::Running, "voter"),
            ("new", true, State::Starting, "none"),
            ("node1", false, State::Running, "voter"),
            ("node3", false, State::Running, "voter"),
            ("node4", false, State::Unreachable, "voter"),
        ]
    );
    assert_eq!((cluster.online, cluster.voters.len()), (3, 4));
}

#[test]
fn the_sync_latency_of_an_idle_node_is_unknown() {
    let mut test = nodes(3, 0, 3, true);
    test.report("node1").status.sync_p99 = Duration::from_millis(2);

    let nodes = test.assess().nodes;
    assert_eq!((nodes[0].sync_p99_ms, nodes[1].sync_p99_ms), (Some(2.0), None));
}

#[test]
fn a_member_that_does_not_report_is_shown_as_the_others_see_it() {
    let mut test = nodes(3, 0, 3, true);
    test.reports.remove("node1");

    let Assessment { cluster, nodes, .. } = test.assess();
    assert_eq!((cluster.health, cluster.leader.as_deref()), (HealthState::Healthy, Some("node1")));
    assert_eq!(
        (nodes[0].role.as_deref(), nodes[0].term, nodes[1].lag),
        (Some("leader"), None, None)
    );
}

#[test]
fn the_lag_is_known_from_a_leader_with_a_quorum_only() {
    let progress = |up| {
        let nodes = nodes(3, 0, up, true).assess().nodes;
        nodes.iter().map(|node| node.matched.zip(node.lag)).collect::<Vec<_>>()
    };
    assert_eq!(progress(2), [Some((40, 0)), Some((38, 2)), Some((38, 2))]);
    assert_eq!(progress(1), [None; 3]);
}

#[test]
fn a_node_that_is_not_ready_is_unhealthy_while_there_is_a_leader() {
    let mut led = nodes(3, 0, 3, true);
    led.report("node2").ready = false;
    assert_eq!(led.assess().nodes[1].state, State::Unhealthy);
    assert_eq!(nodes(3, 0, 3, false).assess().nodes[1].state, State::Running);
}

#[test]
fn a_node_with_a_new_id_is_not_the_member_of_its_name() {
    let mut test = nodes(3, 0, 3, true);
    test.report("node3").status.node_id = NodeId(9);
    assert_eq!(test.assess().nodes[2].membership.as_deref(), Some("none"));
}

#[test]
fn without_a_report_the_last_members_count() {
    let mut test = nodes(3, 1, 4, true);
    test.reports.clear();

    let Assessment { cluster, nodes, view } = test.assess();
    assert_eq!((cluster.voters.len(), cluster.learners.len(), cluster.online), (3, 1, 0));
    assert!(nodes.iter().all(|node| node.membership.is_none() && node.term.is_none()));
    assert!(view.is_none());
}
