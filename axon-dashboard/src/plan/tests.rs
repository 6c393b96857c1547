//! The effect of each action on the quorum, as tables.
#![allow(clippy::unwrap_used, reason = "tests")]
use super::*;
use crate::health::Assessment;
use crate::health::tests::nodes;
use axon_core::status::{DiskState, MemberReport, MemberView};

const ACTIONS: [NodeAction; 8] = [
    NodeAction::Start,
    NodeAction::Stop,
    NodeAction::Restart,
    NodeAction::Kill,
    NodeAction::Promote,
    NodeAction::Transfer,
    NodeAction::Replace,
    NodeAction::Decommission,
];

/// A cluster in letters, node1 first: `L` is the leader, `v` a voter that responds, `x` one that
/// does not, `f` one with a full disk, `l` a learner that responds, `y` one that does not, `n` runs
/// and is no member, `b` has no data.
fn cluster(letters: &str) -> ClusterState {
    let node = |(number, letter): (usize, char)| NodeState {
        name: format!("node{}", number + 1),
        id: (!matches!(letter, 'n' | 'b')).then_some(NodeId(number as u64 + 1)),
        managed: true,
        membership: match letter {
            'L' | 'v' | 'x' | 'f' => Membership::Voter,
            'l' | 'y' => Membership::Learner,
            _ => Membership::None,
        },
        online: matches!(letter, 'L' | 'v' | 'f' | 'l' | 'n'),
        ready: matches!(letter, 'L' | 'v' | 'l'),
        is_leader: letter == 'L',
        wanted: true,
        leaving: false,
        blank: letter == 'b',
    };

    let nodes: Vec<NodeState> = letters.chars().enumerate().map(node).collect();
    let is_known = nodes.iter().any(|node| node.online);
    ClusterState { view: is_known.then(|| view(&nodes, letters)), formed: true, nodes }
}

fn view(nodes: &[NodeState], letters: &str) -> ClusterView {
    let ids = |is: fn(&&NodeState) -> bool| nodes.iter().filter(is).filter_map(|node| node.id);
    let reachable: Vec<_> = ids(|node| node.online).collect();

    let mut members = Vec::new();
    for (node, letter) in nodes.iter().zip(letters.chars()) {
        let Some(id) = node.id else { continue };
        let disk = if letter == 'f' { DiskState::Full } else { DiskState::Working };
        let report = MemberReport { reachable: reachable.clone(), disk, ..MemberReport::default() };
        members.push(MemberView {
            id,
            report: node.online.then_some(report),
            ..MemberView::default()
        });
    }

    let voters = ids(|node| node.membership == Membership::Voter);
    ClusterView { configs: vec![voters.collect()], members }
}

fn decided(letters: &str, action: NodeAction, name: &str) -> DryRun {
    decide(&cluster(letters), action, name).unwrap().dry_run
}

/// Voters, online and needed after the action.
fn after(decision: &DryRun) -> (usize, usize, usize) {
    let effect = decision.effect.as_ref().unwrap();
    (effect.voters_after, effect.online_after, effect.needed_after)
}

/// The cluster, the action on a node, and voters, online and needed after it; then the reason of a
/// rejection.
const TABLE: &str = "
    # Always allowed, whatever it costs.
    Lvv stop node2 3/2/2
    Lvx stop node2 3/1/2
    vxx stop node1 3/0/2
    Lvx kill node1 3/1/2
    Lvx start node3 3/3/2
    Lvv start node3 3/3/2
    Lvv restart node1 3/2/2
    Lvx restart node2 3/1/2
    Lvx restart node3 3/2/2
    L restart node1 1/0/1
    Lvxl restart node4 3/2/2
    vxx restart node2 3/1/2
    # The others must have the data, and a majority.
    Lvv replace node1 3/2/2
    Lvx replace node3 3/2/2
    Lvx replace node2 3/1/2 replacing node2 would leave 1 of 3 voters online, but a quorum requires 2
    L replace node1 1/0/1 replacing node1 would leave 0 of 1 voters online, but a quorum requires 1
    Lvxl replace node4 3/2/2
    vxx replace node2 3/1/2 replacing node2 would leave 1 of 3 voters online, but a quorum requires 2
    # A voter with a full disk stands in for no other, but may itself be replaced.
    Lvf stop node2 3/1/2
    Lvf replace node2 3/1/2 replacing node2 would leave 1 of 3 voters online, but a quorum requires 2
    Lff replace node2 3/2/2
    # Fewer voters need fewer.
    Lvv decommission node1 2/2/2
    Lvx decommission node3 2/2/2
    Lvx decommission node2 2/1/2 decommissioning node2 would leave 1 of 2 voters online, but a quorum requires 2
    Lvvxx decommission node3 4/2/3 decommissioning node3 would leave 2 of 4 voters online, but a quorum requires 3
    Lv decommission node2 1/1/1
    Ll decommission node1 0/0/1 decommissioning node1 would leave 0 of 0 voters online, but a quorum requires 1
    Lvl decommission node3 2/2/2
    vxx decommission node3 2/1/2 decommissioning node3 would leave 1 of 2 voters online, but a quorum requires 2
    vvxxl decommission node5 4/2/3 the cluster has no quorum: 2 of 4 voters are online, but 3 are required
    vxxb decommission node4 3/1/2
    L decommission node1 0/0/1 node1 is the last node; deleting it would delete the cluster and all its data
    # Votes.
    Lvvl promote node4 4/4/3
    Lvxl promote node4 4/3/3
    Lvxy promote node4 4/2/3 promoting node4 would leave 2 of 4 voters online, but a quorum requires 3
    Lvv promote node2 3/3/2 node2 is already a voter
    Lvvn promote node4 3/3/2 node4 has not joined as a learner yet
    Lvv transfer node2 3/3/2
    Lvx transfer node3 3/2/2 node3 is not responding, so it cannot be the leader
    Lvl transfer node3 2/2/2 node3 is not a voter, so it cannot be the leader; promote it first
    vxx transfer node1 3/1/2 the cluster has no quorum: 1 of 3 voters are online, but 2 are required
";

#[test]
fn each_action_is_allowed_or_rejected_by_its_arithmetic() {
    let rows = TABLE.lines().map(str::trim).filter(|row| !row.is_empty() && !row.starts_with('#'));
    for row in rows {
        let mut words = row.splitn(5, ' ');
        let mut word = || words.next().unwrap_or_default();
        let letters = word();
        let action = serde_json::from_value(word().into()).unwrap();
        let name = word();
        let counts = word();
        let reason = word();

        let decision = decided(letters, action, name);
        let (voters, online, needed) = after(&decision);
        assert_eq!(format!("{voters}/{online}/{needed}"), counts, "{row}");
        assert_eq!(decision.reason.as_deref().unwrap_or_default(), reason, "{row}");
        assert!(!decision.steps.is_empty());
    }
}

#[test]
fn without_an_answer_the_effect_is_unknown() {
    for action in ACTIONS {
        let Decision { dry_run: decision, checked } =
            decide(&cluster("xxx"), action, "node1").unwrap();
        assert_eq!(decision.effect, None, "{action:?}");
        let unknown = matches!(checked, Err(PlanRejection::Unavailable(_)));
        let warned =
            decision.warnings.iter().any(|warning| warning.contains("the voters are unknown"));
        assert!(unknown || warned, "{action:?}: {decision:?}");
        let may = matches!(
            action,
            NodeAction::Start | NodeAction::Stop | NodeAction::Kill | NodeAction::Restart
        );
        assert_eq!(decision.allowed, may, "{action:?}");
    }
    assert!(matches!(decide_rolling(&cluster("xxx")).checked, Err(PlanRejection::Unavailable(_))));
}

#[test]
fn leadership_moves_first_if_another_node_can_take_it() {
    for (letters, action, moves) in [
        ("Lvv", NodeAction::Stop, true),
        ("Lvv", NodeAction::Restart, true),
        ("L", NodeAction::Restart, false),
        ("Lvv", NodeAction::Replace, true),
        ("Lvv", NodeAction::Decommission, true),
        ("Lv", NodeAction::Decommission, true),
        ("Lvx", NodeAction::Stop, false),
        ("Lvv", NodeAction::Kill, false),
        ("vLv", NodeAction::Stop, false),
        ("vLv", NodeAction::Transfer, true),
    ] {
        let decision = decided(letters, action, "node1");
        assert_eq!(decision.moves_leadership(), moves, "{action:?} of {letters}");
        let first = decision.steps[0].starts_with("transfer leadership");
        assert_eq!(first, moves, "{action:?} of {letters}: {:?}", decision.steps);
    }
}

#[test]
fn a_costly_action_has_warnings() {
    let warns =
        |letters: &str, action, name: &str| decided(letters, action, name).warnings.join("; ");
    assert_eq!(
        warns("Lvx", NodeAction::Stop, "node2"),
        "stopping node2 would leave 1 of 3 voters online, but a quorum requires 2, so writes and linearizable reads will fail"
    );
    assert!(warns("vxx", NodeAction::Stop, "node1").contains("will keep failing"));

    assert_eq!(warns("Lvv", NodeAction::Stop, "node2"), "one more failure will stop writes");
    assert_eq!(
        warns("Lvv", NodeAction::Restart, "node2"),
        "one more failure while the node is down will stop writes"
    );
    assert_eq!(
        warns("L", NodeAction::Restart, "node1"),
        "restarting node1 would leave 0 of 1 voters online, but a quorum requires 1, so writes and linearizable reads will fail while the node is down"
    );
    assert!(
        warns("Lvv", NodeAction::Replace, "node2")
            .contains("node2's data directory will be deleted")
    );

    assert_eq!(warns("Lvvvv", NodeAction::Stop, "node2"), "");
    assert!(
        warns("Lvv", NodeAction::Kill, "node1")
            .contains("writes will wait until a new leader is elected")
    );
    assert!(warns("Lvv", NodeAction::Kill, "node2").contains("the launcher will restart node2"));
    assert_eq!(warns("Lvv", NodeAction::Transfer, "node1"), "node1 is already the leader");
}

#[test]
fn a_node_that_is_leaving_can_only_be_deleted_or_killed() {
    let mut cluster_state = cluster("Lvvv");
    cluster_state.nodes[3].leaving = true;
    for action in ACTIONS {
        let allowed = decide(&cluster_state, action, "node4").unwrap().dry_run.allowed;
        let may = matches!(action, NodeAction::Kill | NodeAction::Decommission);
        assert_eq!(allowed, may, "{action:?}");
    }
    cluster_state.formed = false;
    let decision = decide(&cluster_state, NodeAction::Decommission, "node2").unwrap().dry_run;
    assert!(decision.reason.unwrap().contains("does not exist yet"));
    assert!(decide(&cluster_state, NodeAction::Start, "node9").is_none());
}

#[test]
fn a_rolling_restart_ends_with_the_leader_and_needs_all_nodes() {
    let rolling = |letters: &str| decide_rolling(&cluster(letters)).dry_run;
    let decision = rolling("vLvll");
    assert_eq!(decision.reason, None);
    assert_eq!(
        decision.steps,
        [
            "restart node1",
            "restart node3",
            "restart node4",
            "restart node5",
            "transfer leadership away from node2, then restart it"
        ]
    );
    assert_eq!(after(&decision), (3, 2, 2));

    for (letters, reason) in [
        ("Lvx", "a rolling restart would leave 1 of 3 voters online, but a quorum requires 2"),
        ("L", "a rolling restart would leave 0 of 1 voters online, but a quorum requires 1"),
        ("Lvvvx", "node5 is not ready"),
    ] {
        let reason_given = rolling(letters).reason.unwrap();
        assert!(reason_given.starts_with(reason), "{letters}: {reason_given}");
    }

    // A node that was stopped on request stays stopped.
    let mut cluster_state = cluster("Lvvvx");
    cluster_state.nodes[4].wanted = false;
    let decision = decide_rolling(&cluster_state).dry_run;
    assert_eq!((decision.reason, decision.steps.len()), (None, 4));
}

#[test]
fn the_cluster_state_has_the_members_that_the_launcher_does_not_run() {
    let mut test = nodes(3, 1, 4, true);
    test.manage("node2", State::Stopped);

    let Assessment { nodes, view, .. } = test.assess();
    let cluster = ClusterState::of(&nodes, view, ClusterPhase::Formed, |_| true);
    let nodes =
        cluster.nodes.iter().map(|node| (node.membership, node.online, node.is_leader, node.blank));
    assert_eq!(
        nodes.collect::<Vec<_>>(),
        [
            (Membership::Voter, false, false, true),
            (Membership::Voter, true, true, false),
            (Membership::Voter, true, false, false),
            (Membership::Learner, true, false, false),
        ]
    );

    let removal = |name| decide(&cluster, NodeAction::Decommission, name).unwrap().dry_run;
    assert_eq!(removal("node4").steps, ["remove node4 from the cluster"]);
    assert!(removal("node4").allowed && !removal("node3").allowed);
}
