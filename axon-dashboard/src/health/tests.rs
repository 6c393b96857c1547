//! The health of clusters in which some members report.
#![allow(clippy::unwrap_used, reason = "tests")]

use super::*;

/// The members of a cluster, the reports of those that respond, and the processes of a launcher.
pub(crate) struct Site {
    pub(crate) members: Vec<Member>,
    pub(crate) reports: BTreeMap<String, Replica>,
    pub(crate) processes: Vec<Node>,
}

/// A cluster of `voters` and `learners`. The first `up` of them respond; the first is the leader if `leads`.
pub(crate) fn site(voters: u64, learners: u64, up: u64, leads: bool) -> Site {
    let member = |id| Member {
        id,
        name: format!("node{id}"),
        voter: id <= voters,
        alive: id <= up,
        matched: Some(38),
        lag: Some(2),
        ..Member::default()
    };
    let members: Vec<Member> = (1..=voters + learners).map(member).collect();
    let report = |member: &Member| Replica {
        id: member.id,
        role: if member.id == 1 && leads { "leader" } else { "follower" }.into(),
        ready: leads,
        term: 4,
        leader: leads.then_some(1),
        last_log: 40,
        members: members.clone(),
        ..Replica::default()
    };
    let reports = members.iter().filter(|it| it.alive).map(|it| (it.name.clone(), report(it)));
    Site { reports: reports.collect(), members, processes: Vec::new() }
}

impl Site {
    pub(crate) fn assess(&self) -> (Cluster, Vec<Node>) {
        let reports = self.reports.iter().map(|(name, report)| (name.as_str(), report));
        Reports::new(reports.collect()).assess(&self.members, self.processes.clone())
    }

    pub(crate) fn report(&mut self, name: &str) -> &mut Replica {
        self.reports.get_mut(name).unwrap()
    }

    /// Lets the launcher run the node `name`, whose process is in `state`.
    pub(crate) fn manage(&mut self, name: &str, state: State) -> &mut Node {
        let (ready, desired_running) = (state == State::Running, state != State::Stopped);
        if !ready {
            self.reports.remove(name);
        }
        let id = name.to_owned();
        self.processes.push_mut(Node {
            id,
            managed: true,
            state,
            ready,
            desired_running,
            ..Node::default()
        })
    }
}

/// Voters, learners, how many of all respond, whether there is a leader; and the sentence.
const SENTENCES: &str = "\
3 0 3 leads: Healthy. 3 of 3 voters online; the cluster survives 1 more failure.
5 0 5 leads: Healthy. 5 of 5 voters online; the cluster survives 2 more failures.
1 0 1 leads: No redundancy. 1 of 1 voters online; a failure stops writes. Add 2 nodes to survive one.
2 0 2 leads: No redundancy. 2 of 2 voters online; a failure stops writes. Add a node to survive one.
3 1 4 leads: Healthy. 3 of 3 voters online; the cluster survives 1 more failure.
3 1 3 leads: Degraded. 3 of 3 voters online, node4 missing; writes continue and the cluster survives 1 more failure.
5 0 4 leads: Degraded. 4 of 5 voters online; writes continue and the cluster survives 1 more failure.
3 0 2 leads: Degraded. 2 of 3 voters online; writes continue, but another failure stops them.
3 0 1 leads: No quorum. 1 of 3 voters online, 2 are needed; writes and linearizable reads are rejected until one more is back.
5 0 1 -: No quorum. 1 of 5 voters online, 3 are needed; writes and linearizable reads are rejected until 2 more are back.
1 0 0 -: No quorum. 0 of 1 voters online, 1 is needed; writes and linearizable reads are rejected until one more is back.
3 0 3 -: Electing a leader.
3 0 2 -: Electing a leader.";

#[test]
fn the_sentence_describes_what_the_cluster_can_do() {
    for line in SENTENCES.lines() {
        let (given, sentence) = line.split_once(": ").unwrap();
        let words: Vec<&str> = given.split(' ').collect();
        let number = |at: usize| words[at].parse::<u64>().unwrap();
        let voters = number(0);
        let got = site(voters, number(1), number(2), words[3] == "leads").assess().0;
        let health = match sentence.split('.').next().unwrap() {
            "Healthy" | "No redundancy" => Health::Healthy,
            "Degraded" => Health::Degraded,
            "No quorum" => Health::NoQuorum,
            _ => Health::NoLeader,
        };
        assert_eq!((got.health, got.sentence.as_str()), (health, sentence));
        assert_eq!(got.quorum, voters as usize / 2 + 1);
    }
}

#[test]
fn a_voter_stopped_on_request_is_missing_and_a_learner_is_not() {
    let mut site = site(3, 1, 4, true);
    for (name, health) in [("node4", Health::Healthy), ("node3", Health::Degraded)] {
        // The leader has not noticed yet.
        site.manage(name, State::Stopped);
        assert_eq!(site.assess().0.health, health, "{name}");
    }
    assert_eq!(site.assess().0.failures_tolerated, Some(0));
}

#[test]
fn the_nodes_are_the_processes_and_all_other_members() {
    let mut site = site(4, 0, 3, true);
    site.manage("node2", State::Running);
    site.manage("new", State::Starting);
    let (cluster, nodes) = site.assess();
    let shown =
        nodes.iter().map(|it| (&*it.id, it.managed, it.state, it.membership.as_deref().unwrap()));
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
fn a_member_that_does_not_report_is_shown_as_the_others_see_it() {
    let mut site = site(3, 0, 3, true);
    site.reports.remove("node1");
    let (cluster, nodes) = site.assess();
    assert_eq!((cluster.health, cluster.leader.as_deref()), (Health::Healthy, Some("node1")));
    assert_eq!(
        (nodes[0].role.as_deref(), nodes[0].term, nodes[1].lag),
        (Some("leader"), None, None)
    );
}

#[test]
fn the_lag_is_known_from_a_leader_with_a_quorum_only() {
    let mut site = site(3, 0, 2, true);
    let progress =
        |site: &Site| site.assess().1.iter().map(|it| it.matched.zip(it.lag)).collect::<Vec<_>>();
    assert_eq!(progress(&site), [Some((40, 0)), Some((38, 2)), Some((38, 2))]);
    site.report("node1").quorum_lost = true;
    assert_eq!(progress(&site), [None; 3]);
}

#[test]
fn a_node_that_is_not_ready_is_unhealthy_while_there_is_a_leader() {
    let mut led = site(3, 0, 3, true);
    led.report("node2").ready = false;
    assert_eq!(led.assess().1[1].state, State::Unhealthy);
    assert_eq!(site(3, 0, 3, false).assess().1[1].state, State::Running);
}

#[test]
fn a_node_with_a_new_id_is_not_the_member_of_its_name() {
    let mut site = site(3, 0, 3, true);
    site.report("node3").id = 9;
    let (cluster, nodes) = site.assess();
    assert_eq!((cluster.online, nodes[2].membership.as_deref()), (2, Some("none")));
}

#[test]
fn without_a_report_the_last_members_count() {
    let (cluster, nodes) = site(3, 1, 0, false).assess();
    assert_eq!((cluster.voters.len(), cluster.learners.len(), cluster.quorum), (3, 1, 2));
    assert!(nodes.iter().all(|node| node.membership.is_none() && node.term.is_none()));
    assert_eq!(site(0, 0, 0, false).assess().0.sentence, "This node has not joined a cluster yet.");
}

#[test]
fn a_leader_without_a_quorum_does_not_count() {
    let mut site = site(3, 0, 3, true);
    let leader = site.report("node1");
    (leader.quorum, leader.quorum_lost) = ((1, 2), true);
    let got = site.assess().0;
    assert_eq!((got.health, got.online, got.leader), (Health::NoQuorum, 1, None));
}

#[test]
fn a_joint_configuration_counts_as_the_leader_counts() {
    let mut site = site(4, 0, 4, true);
    let leader = site.report("node1");
    (leader.quorum, leader.joint) = ((3, 3), true);
    let got = site.assess().0;
    assert_eq!((got.joint, got.quorum, got.failures_tolerated), (true, 3, Some(0)));
}
