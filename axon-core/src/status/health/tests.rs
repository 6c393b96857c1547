//! Table-driven tests of cluster health.
#![allow(clippy::unwrap_used, reason = "tests")]

use super::*;

/// Returns a cluster, node1 first. `L` is the leader and `v` a voter; `f`, `s` and `b` are voters
/// that are full, stalled and behind; `x` is one that is down. `l` is a learner, `y` one that is
/// down. The words after the letters cut links: `1>2` means that node1 does not reach node2, and
/// `1?2` that it has not tried yet.
fn cluster(description: &str) -> ClusterView {
    let letters = description.split(' ').next().unwrap();
    let nodes = || (1..).map(NodeId).zip(letters.chars());
    let is_up = |letter| !matches!(letter, 'x' | 'y');
    let leader = nodes().find(|(_, letter)| *letter == 'L').map(|(id, _)| id);

    let report = |id: NodeId, letter| {
        let mut reachable = Vec::new();
        let mut unreachable = Vec::new();
        for (other, letter) in nodes().filter(|(other, _)| *other != id) {
            if !is_up(letter) || description.contains(&format!("{id}>{other}")) {
                unreachable.push(other);
            } else if !description.contains(&format!("{id}?{other}")) {
                reachable.push(other);
            }
        }

        let disk = match letter {
            'f' => DiskState::Full,
            's' => DiskState::Stalled,
            _ => DiskState::Working,
        };
        MemberReport { leader, reachable, unreachable, disk, ..MemberReport::default() }
    };
    let member = |(id, letter)| MemberView {
        id,
        name: format!("node{id}"),
        report: is_up(letter).then(|| report(id, letter)),
        is_behind: letter == 'b',
        ..MemberView::default()
    };

    let voters = nodes().filter(|(_, letter)| !matches!(letter, 'l' | 'y'));
    ClusterView {
        configs: vec![voters.map(|(id, _)| id).collect()],
        members: nodes().map(member).collect(),
    }
}

/// Returns the state, the failures that are tolerated, and the kinds of the findings.
fn verdict(view: &ClusterView) -> String {
    let Health { state, failures_tolerated, findings, .. } = view.health();
    let kinds: Vec<_> = findings.into_iter().map(|finding| finding.kind).collect();
    format!("{} {failures_tolerated} {}", state.as_str(), kinds.join(" ")).trim().to_owned()
}

#[test]
fn the_verdict_follows_from_the_reports() {
    for (description, expected) in [
        ("Lvv", "healthy 1"),
        ("Lvvvv", "healthy 2"),
        ("Lvvl", "healthy 1"),
        ("L", "healthy 0 single_voter"),
        ("Lv", "degraded 0 no_fault_tolerance"),
        ("Lvvy", "degraded 1 member_unreachable"),
        ("Lvvvx", "degraded 1 member_unreachable"),
        ("Lvx", "degraded 0 no_fault_tolerance member_unreachable"),
        ("Lvf", "degraded 0 disk_full no_fault_tolerance"),
        ("Lvs", "degraded 0 disk_stalled no_fault_tolerance"),
        ("Lvb", "degraded 0 no_fault_tolerance"),
        ("Lff", "read_only 0 read_only disk_full disk_full"),
        ("Lbx", "read_only 0 read_only member_unreachable"),
        ("vvv", "no_leader 1 no_leader"),
        ("Lxx", "no_quorum 0 no_quorum member_unreachable member_unreachable"),
        ("", "no_quorum 0 not_joined"),
        ("x", "no_quorum 0 no_quorum member_unreachable single_voter"),
        ("Lvv 2>3", "degraded 0 no_fault_tolerance partial_partition"),
        // A learner has no say about the only voter.
        ("Ll 2?1", "healthy 0 single_voter"),
        ("Ll 2>1", "degraded 0 partial_partition single_voter"),
        // It reaches the others, so it sees the same as they do.
        ("Lvv 1>3 2>3", "degraded 0 no_fault_tolerance member_unreachable"),
    ] {
        assert_eq!(verdict(&cluster(description)), expected, "{description}");
    }
}

#[test]
fn the_same_function_judges_a_change() {
    let [first, second, fourth] = [1, 2, 4].map(NodeId);
    for (description, change, expected) in [
        ("Lvv", MemberChange::Stop(second), HealthState::Degraded),
        ("Lvv", MemberChange::Stop(first), HealthState::NoLeader),
        ("Lvf", MemberChange::Stop(second), HealthState::ReadOnly),
        ("Lvb", MemberChange::Stop(first), HealthState::ReadOnly),
        ("Lvx", MemberChange::Stop(second), HealthState::NoQuorum),
        ("Lxv", MemberChange::Start(second), HealthState::Healthy),
        ("Lvx", MemberChange::Remove(second), HealthState::NoQuorum),
        ("Lvvx", MemberChange::Remove(fourth), HealthState::Healthy),
        ("Lvxl", MemberChange::Promote(fourth), HealthState::Degraded),
        ("Lvxy", MemberChange::Promote(fourth), HealthState::NoQuorum),
    ] {
        let state = cluster(description).after(change).health().state;
        assert_eq!(state, expected, "{description} {change:?}");
    }
}

#[test]
fn a_voter_is_needed_if_only_it_connects_a_majority() {
    let view = cluster("Lvvvv 2>4 2>5 3>4 3>5");
    let available = |id| view.majority_change(MemberChange::Remove(NodeId(id))).after.available;
    assert_eq!([available(1), available(2)], [2, 4]);
}

#[test]
fn a_membership_change_needs_a_majority_of_both_configurations() {
    let mut view = cluster("Lvvxx");
    view.configs = vec![[1, 2, 3].map(NodeId).into(), [3, 4, 5].map(NodeId).into()];
    assert_eq!(view.health().state, HealthState::NoQuorum);
}

#[test]
fn a_leader_counts_only_while_it_claims_to_have_a_quorum() {
    let mut view = cluster("Lvv");
    view.members[0].report.as_mut().unwrap().leader = None;
    assert_eq!(verdict(&view), "no_leader 1 no_leader");
}

#[test]
fn a_voter_beside_another_cluster_is_read_only() {
    let mut view = cluster("L");
    view.members[0].report.as_mut().unwrap().is_split = true;
    assert_eq!(verdict(&view), "read_only 0 read_only single_voter");
}

#[test]
fn some_member_must_have_the_secret() {
    let mut view = cluster("Lvv");
    for (member, expected) in
        ["healthy 1", "healthy 1", "degraded 1 secret_missing"].iter().enumerate()
    {
        view.members[member].is_invited = true;
        assert_eq!(verdict(&view), *expected);
    }
}

#[test]
fn a_link_that_was_not_tried_yet_is_not_a_partition() {
    assert_eq!(verdict(&cluster("Lvv 2?1 2?3")), verdict(&cluster("Lvv")));
}
