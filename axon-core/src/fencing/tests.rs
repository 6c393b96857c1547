use super::Occupant::{
    Empty, Member, Nobody, OtherCluster, Recreated, Successor, ThisProcess, Unknown,
};
use super::*;
use crate::storage::identity::IdentityOrigin;
use crate::types::Revision;

const OURS: ClusterId = ClusterId(1);
const THEIRS: ClusterId = ClusterId(2);
const PEER: Occupant = Member(NodeId(9));

/// Returns the settings of the node at the address `a`. Each letter of `origin` is an address,
/// after `members` or `join`. A trailing `!` expects the cluster [`OURS`].
fn config(origin: &str) -> Config {
    let (kind, letters) = origin.split_once(' ').unwrap_or((origin, ""));
    let addresses = letters.trim_end_matches('!').chars().map(String::from).collect();

    Config {
        data_dir: Some("/data".into()),
        listen: (kind != "alone").then(|| "a".into()),
        expected_cluster_id: origin.ends_with('!').then_some(OURS),
        origin: match kind {
            "members" => Origin::Members(addresses),
            "join" => Origin::Join(addresses),
            "init" | "alone" => Origin::Init(None),
            _ => Origin::Resume,
        },
        ..Config::default()
    }
}

fn identity(origin: IdentityOrigin, id: u64) -> Identity {
    let name = Config::NAME_DEFAULT.into();
    Identity { cluster_id: OURS, node_id: NodeId(id), name, log_id: 0, origin }
}

fn creator() -> Identity {
    identity(IdentityOrigin::Init, 1)
}

fn recovered() -> Identity {
    identity(IdentityOrigin::Init, 6)
}

fn joined() -> Identity {
    identity(IdentityOrigin::Join(7), 2)
}

/// Asserts that the description of `verdict` starts with the first word of `expected`, and contains
/// the rest.
#[track_caller]
fn assert_verdict(verdict: &Verdict, expected: &str, case: &str) {
    let (kind, part) = expected.split_once(' ').unwrap_or((expected, ""));
    let found = format!("{verdict:?}");
    assert!(found.starts_with(kind) && found.contains(part), "{case}: {found}");
}

/// Returns a poll in which the node at the address `a` has the nonce 1.
fn poll(replies: &[(&str, u128)]) -> Poll {
    let reply = |(address, nonce): &(&str, u128)| {
        (String::from(*address), NoCluster { nonce: *nonce, creator: None })
    };
    Poll {
        own_address: "a".into(),
        own_nonce: 1,
        replies: replies.iter().map(reply).collect(),
        unchanged_for: INTRODUCED_WITHIN,
        is_requested: true,
        ..Poll::default()
    }
}

#[test]
fn what_an_empty_directory_may_do() {
    let all_empty = || poll(&[("b", 2), ("c", 3)]);
    let mut other_list = all_empty();
    other_list.replies.insert("b".into(), NoCluster { nonce: 2, creator: Some("b".into()) });

    for (origin, poll, expected) in [
        ("resume", Poll::default(), "Fail contains no replica"),
        ("init", Poll::default(), "Fail split brain"),
        ("alone", Poll::default(), "Allow"),
        ("alone !", Poll::default(), "Fail expected_cluster_id"),
        ("join bc", all_empty(), "Blocked"),
        ("members a", Poll::default(), "Blocked"),
        ("members a", poll(&[]), "Allow"),
        ("members cab", all_empty(), "Allow"),
        ("members abc!", all_empty(), "Blocked looking for cluster"),
        ("members abc", Poll { has_found_cluster: true, ..all_empty() }, "Blocked"),
        ("members abc", Poll { unchanged_for: Duration::ZERO, ..all_empty() }, "Pending"),
        ("members abc", poll(&[("b", 2)]), "Blocked waiting for c"),
        ("members abc", poll(&[("b", 2), ("c", 2)]), "Blocked the same replica"),
        ("members abc", poll(&[("b", 2), ("c", 1)]), "Blocked the same replica"),
        ("members abc", other_list, "Blocked lists differ"),
        ("members bc", poll(&[("b", 2), ("c", 3)]), "Blocked is not listed"),
        ("members Aa", poll(&[("A", 2)]), "Pending waiting for A to create"),
        ("members abc", Poll { is_requested: false, ..all_empty() }, "Blocked create-cluster"),
        ("members a", Poll { is_requested: false, ..poll(&[]) }, "Blocked create-cluster"),
        (
            "members abc",
            Poll { introduced_by: Some("d".into()), ..all_empty() },
            "Blocked --join d",
        ),
    ] {
        assert_verdict(&decide(&config(origin), Evidence::Empty(&poll)), expected, origin);
    }
}

#[test]
fn only_a_cluster_in_memory_needs_no_request() {
    for (members, is_on_disk, expected) in [
        (["127.0.0.1:1", "127.0.0.2:1"], true, "Blocked create-cluster"),
        (["[::1]:1", "localhost:2"], true, "Blocked create-cluster"),
        (["10.0.0.1:1", "10.0.0.2:1"], true, "Blocked create-cluster"),
        (["10.0.0.1:1", "10.0.0.2:1"], false, "Allow"),
    ] {
        let config = Config {
            origin: Origin::Members(members.map(String::from).into()),
            data_dir: is_on_disk.then(|| "/data".into()),
            ..Config::default()
        };
        let poll = Poll {
            own_address: members[0].into(),
            is_requested: false,
            ..poll(&[(members[1], 2)])
        };
        assert_verdict(&decide(&config, Evidence::Empty(&poll)), expected, members[1]);
    }
}

/// Returns what a member of a cluster with `voter_count` voters has found at the addresses `b`, `c`
/// and so on.
fn seen(voter_count: usize, neighbors: &[Occupant]) -> Observations {
    Observations {
        running_for: CLAIMED_WITHIN,
        member_count: voter_count,
        voter_count,
        neighbors: ('b'..).map(String::from).zip(neighbors.iter().copied()).collect(),
        ..Observations::default()
    }
}

#[test]
fn whether_a_replica_may_serve_beside_other_clusters() {
    for (origin, identity, seen, expected) in [
        ("members abc", joined(), seen(3, &[PEER, PEER]), "Allow"),
        ("members abc", joined(), seen(3, &[Nobody, Empty]), "Allow"),
        ("members abc", joined(), seen(3, &[PEER, OtherCluster]), "Allow"),
        ("members abc", joined(), seen(3, &[ThisProcess, ThisProcess]), "Allow"),
        ("members abc", joined(), seen(3, &[Nobody, OtherCluster]), "Blocked found at c"),
        ("members abc", creator(), seen(1, &[OtherCluster, OtherCluster]), "Blocked at b, c"),
        // One silent address delays no start, unless it could change the result.
        ("members abc", joined(), seen(3, &[PEER, Unknown]), "Allow"),
        ("members abc", joined(), seen(3, &[Unknown, Unknown]), "Pending"),
        ("members abc", joined(), seen(3, &[OtherCluster, Unknown]), "Pending"),
        // The old voters return after the listed nodes were recovered.
        ("members bcd", joined(), seen(3, &[OtherCluster, Empty, Nobody]), "Blocked"),
        ("members bcd", joined(), seen(3, &[OtherCluster, OtherCluster, Unknown]), "Blocked"),
        ("members bcd", joined(), seen(3, &[OtherCluster, PEER, PEER]), "Allow"),
        ("members b", joined(), seen(3, &[Recreated]), "Blocked"),
        ("join b", joined(), seen(3, &[OtherCluster]), "Allow"),
        ("join b", joined(), seen(3, &[Unknown]), "Allow"),
        ("join b", recovered(), seen(1, &[OtherCluster]), "Allow"),
        ("join b", creator(), seen(3, &[OtherCluster]), "Allow"),
        ("join b", creator(), seen(1, &[OtherCluster]), "Blocked"),
        ("join b!", creator(), seen(1, &[OtherCluster]), "Allow"),
    ] {
        let verdict = decide(&config(origin), Evidence::Replica(&identity, &seen));
        assert_verdict(&verdict, expected, &format!("{origin}: {:?}", seen.neighbors));
    }
}

#[test]
fn silence_does_not_release_a_blocked_replica() {
    for (before, found, is_blocked, after) in [
        (OtherCluster, Nobody, true, OtherCluster),
        (OtherCluster, ThisProcess, true, OtherCluster),
        (OtherCluster, Empty, true, Empty),
        (OtherCluster, PEER, true, PEER),
        (OtherCluster, Nobody, false, Nobody),
        (Recreated, Nobody, true, Nobody),
        (PEER, Nobody, true, Nobody),
    ] {
        let mut seen = seen(3, &[before]);
        seen.record_neighbor("b", found, is_blocked);
        assert_eq!(seen.neighbors["b"], after, "{found:?} after {before:?}");
    }
}

#[test]
fn whether_a_replica_must_halt() {
    let at_own_address = |occupant, running_for| Observations {
        running_for,
        own_addresses: [("a".into(), occupant)].into(),
        ..seen(3, &[])
    };
    let claimed = |member_count, name: &str, quorum| Observations {
        claim: Some(Claim { cluster_id: THEIRS, name: name.into(), quorum }),
        ..seen(member_count, &[])
    };
    let just_created = Observations { running_for: Duration::ZERO, ..seen(0, &[]) };

    for (origin, identity, seen, expected) in [
        ("resume", joined(), at_own_address(ThisProcess, Duration::ZERO), "Allow"),
        ("resume", joined(), at_own_address(Nobody, Duration::ZERO), "Allow"),
        ("resume", joined(), at_own_address(Unknown, Duration::ZERO), "Pending"),
        ("resume", joined(), at_own_address(Unknown, Duration::MAX), "Pending"),
        ("resume", creator(), just_created, "Pending"),
        ("resume", creator(), claimed(0, "node1", false), "Halt is a member of cluster"),
        ("resume", creator(), claimed(1, "node1", true), "Halt is a member of cluster"),
        ("resume", creator(), claimed(1, "node1", false), "Allow"),
        ("resume", creator(), claimed(2, "node1", true), "Allow"),
        ("resume", creator(), claimed(1, "node2", true), "Allow"),
        ("resume !", creator(), claimed(1, "node1", true), "Allow"),
        ("resume", recovered(), claimed(1, "node1", true), "Allow"),
        ("resume !", Identity { cluster_id: THEIRS, ..joined() }, seen(3, &[]), "Fail belongs to"),
        ("resume", Identity { name: "other".into(), ..joined() }, seen(3, &[]), "Fail that name"),
    ] {
        let verdict = decide(&config(origin), Evidence::Replica(&identity, &seen));
        assert_verdict(&verdict, expected, &format!("{origin}: {seen:?}"));
    }
}

#[test]
fn a_twin_halts_a_replica_only_with_proof() {
    let at = |index| Progress { last_index: index, durable_index: index };

    for (twin_index, works, has_had_leader, expected) in [
        (10, true, false, "Halt --replace"),
        (11, false, false, "Halt is a copy"),
        (11, true, true, "Held"),
        (10, false, false, "Held as soon as that process is stopped"),
        (10, true, true, "Held"),
        (9, true, false, "Held"),
    ] {
        let twin = Occupant::Twin(Twin { progress: at(twin_index), works });
        let own_addresses = [("a".into(), twin)].into();
        let seen = Observations { progress: at(10), has_had_leader, own_addresses, ..seen(3, &[]) };

        let verdict = decide(&config("resume"), Evidence::Replica(&joined(), &seen));
        assert_verdict(&verdict, expected, &format!("{seen:?}"));
    }
}

#[test]
fn whether_the_cluster_has_gone_on_without_a_replica() {
    let at_member = |voter_count, found| Observations {
        running_for: Duration::ZERO,
        silent_members: [("b".into(), found)].into(),
        ..seen(voter_count, &[])
    };
    let archived =
        |voters_last_index| Observations { archived_index: 10, voters_last_index, ..seen(3, &[]) };

    for (seen, expected) in [
        (at_member(3, Successor), "Held(Successor found at b"),
        (at_member(3, OtherCluster), "Allow"),
        (at_member(3, Unknown), "Allow"),
        (at_member(1, Unknown), "Pending"),
        (archived(Some(9)), "Held(ArchiveAhead axon-server restore"),
        (archived(Some(10)), "Allow"),
        (archived(None), "Allow"),
    ] {
        let verdict = decide(&config("resume"), Evidence::Replica(&joined(), &seen));
        assert_verdict(&verdict, expected, &format!("{seen:?}"));
    }
}

#[test]
fn only_a_later_cluster_of_the_same_line_is_a_successor() {
    let cluster = |id, ancestor: Option<u128>, revision| Lineage {
        cluster_id: ClusterId(id),
        ancestor: ancestor.map(ClusterId),
        revision: Revision(revision),
    };
    let line = [cluster(1, None, 500), cluster(2, Some(1), 100), cluster(3, Some(1), 200)];

    for (position, earlier) in line.iter().enumerate() {
        assert!(!cluster(5, Some(4), 900).succeeds(*earlier));
        for (other_position, later) in line.iter().enumerate() {
            assert_eq!(later.succeeds(*earlier), other_position > position);
        }
    }
}

#[test]
fn what_a_quarantined_directory_may_do() {
    let copy = copy_quarantine(OURS, NodeId(2), "b");
    let differs = Quarantine { cause: Cause::Damaged, ..copy.clone() };
    let resolution = Resolution::Rejoin { addresses: Vec::new(), cleared: false };
    let rejoins = Quarantine { resolution, ..differs.clone() };

    for (origin, quarantine, expected) in [
        ("members a", Quarantine { cause: Cause::Diverged, ..copy.clone() }, "Blocked"),
        ("members a", copy, "Fail axon-server recover --data-dir /data"),
        ("members a", differs, "Fail Stop all replicas"),
        ("members a", rejoins.clone(), "Blocked"),
        ("alone", rejoins.clone(), "Blocked"),
        ("members a!", Quarantine { cluster_id: THEIRS, ..rejoins }, "Fail belongs to cluster"),
    ] {
        let verdict = decide(&config(origin), Evidence::Quarantined(&quarantine));
        assert_verdict(&verdict, expected, origin);
    }
}
