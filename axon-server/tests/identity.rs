//! Tests that there is one cluster, whatever happens to disks, copies and addresses.
//!
//! A [`Relay`] stands in for a DNS name: the node advertises the relay's address, and the test
//! decides where that leads.

use crate::hosts::{
    TestHosts, create_listed_cluster, until_finding, until_status, until_voters, words,
};
use axon_server::exit_code::{QUARANTINED, USAGE};
use axon_testkit::harness::relay::Relay;
use axon_testkit::harness::running::{Running, run_to_end};
use axon_testkit::server::WAIT_MAX;
use axon_testkit::{copy_directory, within};
use rustix::process::Signal;
use serde_json::Value;
use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

const OTHER_ID: &str = "0123456789abcdef0123456789abcdef";

impl TestHosts {
    fn peer_address(&self, node: u16) -> SocketAddr {
        self.address(node, 1).parse().unwrap()
    }

    fn lose_disk(&self, node: u16, running: &mut Running) {
        running.kill();
        fs::remove_dir_all(self.path(node)).unwrap();
    }

    /// Copies the directory of a node to that of the node `to`, as a disk snapshot would.
    fn snapshot(&self, node: u16, running: &Running, to: u16) {
        running.signal(Signal::STOP);
        copy_directory(self.path(node).as_ref(), self.path(to).as_ref());
        running.signal(Signal::CONT);
    }

    /// Returns the command line of the node `copy`, with the name of the node `original`.
    fn copy_line(&self, original: u16, copy: u16, flags: &str) -> String {
        self.line("run", copy, flags).replace(&format!("node{copy}"), &format!("node{original}"))
    }
}

fn status(node: &Running) -> Value {
    until_status(node, "a status", |_| true)
}

fn cluster_id(node: &Running) -> String {
    status(node)["cluster_id"].as_str().unwrap().to_owned()
}

fn stop(node: &mut Running) {
    node.signal(Signal::TERM);
    assert_eq!(node.exit_code(), Some(0));
}

/// Waits until `node` has tried to join `count` times in vain, for a reason that contains `part`.
#[track_caller]
fn until_still_joining(node: &Running, part: &str, count: usize) {
    within(WAIT_MAX, "it keeps waiting", || {
        assert!(node.get_json("/v1/status").is_none_or(|status| status["cluster_id"].is_null()));
        let lines = node.logged("not a member yet");
        (lines.iter().filter(|line| line.contains(part)).count() >= count).then_some(())
    });
}

/// Runs a server that must halt for good, and returns its last line.
#[track_caller]
fn run_to_quarantine(line: &str) -> String {
    let (code, _, error) = run_to_end(&words(line));
    assert_eq!(code, i32::from(QUARANTINED), "{error}");
    error.lines().last().unwrap().to_owned()
}

/// Creates a separate cluster from the directory of `node`.
fn recover(hosts: &TestHosts, node: u16, lost: &str) {
    let line = format!("recover --data-dir {} --yes {lost}", hosts.path(node));
    let (code, _, error) = run_to_end(&words(&line));
    assert_eq!(code, 0, "{error}");
}

#[test]
#[ignore = "expensive"]
fn listed_nodes_wait_for_one_command() {
    let hosts = TestHosts::new();
    let peer = |node| hosts.address(node, 1);
    let members = hosts.members(3);
    let run = |node| hosts.run(node, &members);
    let create = |flags: &str| run_to_end(&words(&format!("create-cluster {flags}")));

    let mut nodes = vec![run(1), run(2)];
    let (code, _, error) = create(&format!("{members} --wait 1s"));
    assert!(code == 1 && error.contains(&format!("waiting for {}", peer(3))), "{error}");

    nodes.push(run(3));
    let (code, _, error) = create(&hosts.members(2));
    assert!(code == 1 && error.contains("another list of members"), "{error}");

    let command = format!("axon-server create-cluster {members}");
    until_still_joining(&nodes[0], &command, 3);
    for path in ["/readyz", "/v1/status", "/api/v1/cluster"] {
        let answer = nodes[0].request("GET", path, "").unwrap();
        assert!(answer.text().contains(&command), "{path}: {}", answer.text());
    }

    let (code, id, error) = create(&format!("--members {}", peer(2)));
    assert_eq!(code, 0, "{error}");
    assert_eq!(until_voters(&nodes[2], 3)["cluster_id"], id.trim());

    let (code, _, error) = create(&members);
    assert!(code == 1 && error.contains(id.trim()), "{error}");
    assert_eq!(create(&format!("{members} --if-not-exists")), (0, id, String::new()));

    // All volumes are missing at the next start.
    (1..).zip(&mut nodes).for_each(|(node, running)| hosts.lose_disk(node, running));
    until_still_joining(&[1, 2, 3].map(run)[0], &command, 6);
}

#[test]
fn a_first_node_that_lost_its_disk_joins_the_nodes_that_joined_it_once_it_is_told_to() {
    let hosts = TestHosts::new();
    let mut first = hosts.run(1, &hosts.members(1));
    hosts.create("");
    let joined = [2, 3].map(|node| hosts.run(node, &format!("--join {}", hosts.address(1, 1))));
    until_voters(&first, 3);
    first.call("PUT", "/v1/kv/k", "v");

    hosts.lose_disk(1, &mut first);
    joined[0].call("DELETE", "/v1/members/node1", "");
    first = hosts.run(1, &hosts.members(1));
    until_still_joining(&first, "--expected-cluster-id", 12);
    first.kill();

    let expects = format!("--expected-cluster-id {}", cluster_id(&joined[0]));
    let first = hosts.run(1, &format!("{} {expects}", hosts.members(1)));
    assert_eq!(first.call("GET", "/v1/kv/k", ""), "v");
}

#[test]
fn a_node_that_expects_a_cluster_neither_creates_nor_joins_nor_opens_another() {
    let hosts = TestHosts::new();
    let expects_other = format!("{} --expected-cluster-id {OTHER_ID}", hosts.members(1));
    let (code, _, error) = run_to_end(&words(&hosts.line("init", 1, &expects_other)));
    assert!(code == i32::from(USAGE) && error.contains("does not create"), "{error}");

    let mut first = hosts.run(1, &expects_other);
    until_still_joining(&first, "looking for cluster", 5);
    first.kill();

    first = hosts.run(1, &format!("{} --voters 2", hosts.members(1)));
    hosts.create("");
    first.call("PUT", "/v1/kv/k", "v");
    let id = cluster_id(&first);
    let mut second = hosts.run(2, &expects_other);
    until_still_joining(&second, "cluster id mismatch", 1);
    second.kill();

    // The refused request has used no node id.
    let expects_own = format!("{} --expected-cluster-id {id}", hosts.members(1));
    second = hosts.run(2, &expects_own);
    assert_eq!(until_voters(&second, 2)["node_id"], 2);

    first.kill();
    let (code, _, error) = run_to_end(&words(&hosts.line("run", 1, &expects_other)));
    assert!(code == i32::from(USAGE) && error.contains(&id), "{error}");
    assert_eq!(hosts.run(1, &expects_own).call("GET", "/v1/kv/k", ""), "v");
}

#[test]
fn old_voters_do_not_serve_beside_a_recovered_cluster() {
    let hosts = TestHosts::new();
    let members = hosts.members(1);
    let mut nodes = [1, 2, 3].map(|node| hosts.run(node, &members));
    hosts.create("");
    let lost = until_voters(&nodes[2], 3)["cluster_id"].as_str().unwrap().to_owned();
    nodes[0].call("POST", "/v3/lease/grant", r#"{"ID": 7, "TTL": 600}"#);
    nodes.iter_mut().for_each(Running::kill);

    recover(&hosts, 1, &lost);
    nodes[0] = hosts.run(1, &members);
    nodes[0].call("PUT", "/v1/kv/k", "new");

    let assert_fenced = |node: &Running| {
        until_status(node, "a leader", |status| !status["leader"].is_null());
        for (method, path) in
            [("PUT", "/v1/kv/k"), ("GET", "/v1/kv/k"), ("POST", "/v1/leases/7/keepalive")]
        {
            let answer = node.request(method, path, "").unwrap();
            assert_eq!(answer.status, 503, "{method} {path}: {}", answer.text());
            assert!(answer.text().contains(&hosts.address(1, 1)), "{}", answer.text());
        }
    };
    let mut old = [2, 3].map(|node| hosts.run(node, &members));
    old.iter().for_each(assert_fenced);
    until_finding(&old[0], "other_cluster", &hosts.address(1, 1));
    nodes[0].call("PUT", "/v1/kv/k", "newer");

    // They remember it while the new cluster is down.
    nodes[0].kill();
    old.iter_mut().for_each(Running::kill);
    [2, 3].map(|node| hosts.run(node, &members)).iter().for_each(assert_fenced);
}

#[test]
#[ignore = "expensive"]
fn old_voters_stop_serving_when_they_find_their_successor_at_the_address_of_a_member() {
    let hosts = TestHosts::new();
    hosts.init(1, "");
    let joins_first = format!("--join {}", hosts.address(1, 1));
    let flags = |node| if node == 1 { "" } else { &joins_first };
    let mut nodes = [1, 2, 3].map(|node| hosts.run(node, flags(node)));
    let lost = until_voters(&nodes[2], 3)["cluster_id"].as_str().unwrap().to_owned();
    nodes[2].call("PUT", "/v1/kv/k", "old");
    nodes[2].call("GET", "/v1/kv/k", "");

    // A rehearsal elsewhere stops nobody.
    hosts.snapshot(3, &nodes[2], 4);
    recover(&hosts, 4, &lost);
    let rehearsal = Running::start(&words(&hosts.copy_line(3, 4, "")));
    rehearsal.call("PUT", "/v1/kv/k", "rehearsal");
    nodes[0].call("PUT", "/v1/kv/k", "older");

    // The other two cannot be reached, and so are given up.
    nodes[..2].iter().for_each(|node| node.signal(Signal::STOP));
    nodes[2].kill();
    recover(&hosts, 3, &lost);
    nodes[2] = hosts.run(3, "");
    nodes[2].call("PUT", "/v1/kv/k", "new");
    nodes[..2].iter().for_each(|node| node.signal(Signal::CONT));

    let assert_fenced = |node: &Running| {
        until_finding(node, "other_cluster", &hosts.address(3, 1));
        let answer = node.request("PUT", "/v1/kv/k", "").unwrap();
        assert_eq!(answer.status, 503, "{}", answer.text());
        assert!(answer.text().contains("recovered or restored"), "{}", answer.text());
    };
    nodes[..2].iter().for_each(assert_fenced);
    nodes[2].call("PUT", "/v1/kv/k", "newer");

    // They remember it while the new cluster is down, until its node is emptied.
    nodes.iter_mut().for_each(Running::kill);
    let old = [1, 2].map(|node| hosts.run(node, flags(node)));
    old.iter().for_each(assert_fenced);

    hosts.lose_disk(3, &mut nodes[2]);
    assert_eq!(hosts.run(3, &joins_first).call("GET", "/v1/kv/k", ""), "older");
}

#[test]
fn a_rehearsal_that_gets_the_address_of_a_stopped_standby_stops_nobody() {
    let hosts = TestHosts::new();
    let production = hosts.three("");
    let mut standby = hosts.run(4, &hosts.members(3));
    standby.call("PUT", "/v1/kv/k", "v");
    hosts.lose_disk(4, &mut standby);

    hosts.snapshot(3, &production[2], 4);
    recover(&hosts, 4, &cluster_id(&production[0]));
    let rehearsal = Running::start(&words(&hosts.copy_line(3, 4, "")));
    rehearsal.call("PUT", "/v1/kv/k", "rehearsal");

    // Each voter asks twice a second who is at that address.
    std::thread::sleep(Duration::from_secs(2));
    for voter in &production {
        assert_eq!(voter.call("GET", "/v1/kv/k", ""), "v");
    }
}

#[test]
fn a_damaged_copy_does_not_replace_an_original_that_is_rebooting() {
    let hosts = TestHosts::new();
    let [_first, _second, mut third] = hosts.three("");
    let id = status(&third)["node_id"].clone();
    hosts.snapshot(3, &third, 4);
    fs::write(format!("{}/state.redb", hosts.path(4)), "not a database").unwrap();

    third.kill();
    let mut copy = Running::start(&words(&hosts.copy_line(3, 4, &hosts.members(3))));
    until_still_joining(&copy, "--replace", 2);

    let third = hosts.run(3, &hosts.members(3));
    assert_eq!(until_voters(&third, 3)["node_id"], id);
    assert_eq!(copy.exit_code(), Some(i32::from(QUARANTINED)));
}

#[test]
fn a_directory_that_was_taken_from_a_running_process_serves_once_that_is_gone() {
    let hosts = TestHosts::new();
    hosts.init(1, "");
    let mut old = hosts.run(1, "");
    old.call("PUT", "/v1/kv/k", "v");

    // If it wrote an entry in between, the directory would be an outdated copy.
    old.signal(Signal::STOP);
    copy_directory(hosts.path(1).as_ref(), hosts.path(2).as_ref());
    fs::remove_dir_all(hosts.path(1)).unwrap();
    old.signal(Signal::CONT);

    let moved = Running::start(&words(&hosts.copy_line(1, 2, "")));
    within(WAIT_MAX, "it names the other process", || {
        let answer = moved.request("GET", "/readyz", "")?;
        answer.text().contains(&hosts.address(1, 1)).then_some(())
    });

    old.kill();
    assert_eq!(moved.call("GET", "/v1/kv/k", ""), "v");
}

#[test]
fn a_foreign_neighbor_is_reported_and_stops_nobody() {
    let hosts = TestHosts::new();
    let [first, second, mut third] = hosts.three("");
    let joined = hosts.run(4, &format!("--join {},{}", hosts.address(3, 1), hosts.address(1, 1)));
    joined.call("GET", "/readyz", "");

    hosts.lose_disk(3, &mut third);
    let rename = |verb| hosts.line(verb, 3, "").replace("node3", "neighbor");
    assert_eq!(run_to_end(&words(&rename("init"))).0, 0);
    let neighbor = Running::start(&words(&rename("run")));

    for node in [&first, &second, &joined] {
        until_finding(node, "other_cluster", &hosts.address(3, 1));
        node.call("PUT", "/v1/kv/k", "ours");
    }
    neighbor.call("PUT", "/v1/kv/k", "theirs");
}

#[test]
fn a_cloned_machine_halts_for_good_and_can_become_a_separate_cluster() {
    let hosts = TestHosts::new();
    let [first, _second, mut third] = hosts.three("");
    third.call("PUT", "/v1/kv/k", "before");
    third.call("GET", "/v1/kv/k", "");
    hosts.snapshot(3, &third, 4);

    let clone = hosts.copy_line(3, 4, &hosts.members(3));
    let error = run_to_quarantine(&clone);
    assert!(error.contains("is a copy") && error.contains("axon-server recover"), "{error}");
    third.logged("duplicate_identity");

    // Its supervisor tries again while the original restarts.
    stop(&mut third);
    assert_eq!(run_to_quarantine(&clone), error);
    until_voters(&hosts.run(3, &hosts.members(3)), 3);

    recover(&hosts, 4, &cluster_id(&first));
    let separate = Running::start(&words(&hosts.copy_line(3, 4, "")));
    separate.call("PUT", "/v1/kv/k", "rehearsal");
    assert_eq!(first.call("GET", "/v1/kv/k", ""), "before");
}

#[test]
fn a_distant_clone_of_a_single_node_halts_before_it_serves() {
    let hosts = TestHosts::new();
    let name = Relay::to(hosts.peer_address(1));
    let original = hosts.run(1, &format!("--members {0} --peer-advertise {0}", name.address()));
    create_listed_cluster(&name.address().to_string(), "");
    original.call("PUT", "/v1/kv/k", "v");
    hosts.snapshot(1, &original, 2);

    name.set_round_trip(Duration::from_millis(200));
    run_to_quarantine(&hosts.copy_line(1, 2, &hosts.members(2)));
}

#[test]
fn an_outdated_or_damaged_copy_does_not_replace_its_original() {
    let hosts = TestHosts::new();
    let [first, _second, mut third] = hosts.three("");
    let id = status(&third)["node_id"].clone();
    hosts.snapshot(3, &third, 4);
    hosts.snapshot(3, &third, 5);

    fs::write(format!("{}/state.redb", hosts.path(5)), "not a database").unwrap();
    run_to_quarantine(&hosts.copy_line(3, 5, &hosts.members(3)));

    // The others learn from the replies to their pings how far the original has come.
    let before = status(&third)["applied_index"].as_u64().unwrap();
    within(WAIT_MAX, "the leader has seen later entries", || {
        third.call("PUT", "/v1/kv/k", "v");
        let members = first.get_json("/v1/members")?;
        let original = members["members"].as_array()?.iter().find(|member| member["id"] == id)?;
        (original["applied_index"].as_u64()? > before + 2).then_some(())
    });
    third.kill();
    run_to_quarantine(&hosts.copy_line(3, 4, &hosts.members(3)));

    assert_eq!(until_voters(&hosts.run(3, &hosts.members(3)), 3)["node_id"], id);
}

#[test]
fn a_restored_volume_with_the_arguments_of_its_original_serves_nothing() {
    let hosts = TestHosts::new();
    let [first, mut second, third] = hosts.three("");
    let line = |original, copy| {
        let flags = format!("{} --peer-advertise {}", hosts.members(3), hosts.address(original, 1));
        hosts.copy_line(original, copy, &flags)
    };
    hosts.snapshot(2, &second, 4);
    hosts.snapshot(3, &third, 5);
    run_to_quarantine(&line(3, 5));

    // This one starts while its original is down.
    second.kill();
    let mut copy = Running::start(&words(&format!("{} --request-timeout 1s", line(2, 4))));
    assert_eq!(copy.request("PUT", "/v1/kv/k", "v").unwrap().status, 503);
    let _second = hosts.run(2, &hosts.members(3));
    assert_eq!(copy.exit_code(), Some(i32::from(QUARANTINED)));

    let read = || first.request("GET", "/v1/kv/k", "").filter(|answer| answer.status < 500);
    assert_eq!(within(WAIT_MAX, "a definite answer", read).status, 404);
}

#[test]
#[ignore = "expensive"]
fn an_archive_to_which_a_copy_has_written_is_not_restored_silently() {
    let hosts = TestHosts::new();
    let archive = format!("--archive {} --archive-plaintext", hosts.path("archive"));
    let flags = format!("{archive} --archive-local --archive-interval 100ms");
    let put_and_archive = |node: &Running, value| {
        let written: Value = serde_json::from_str(&node.call("PUT", "/v1/kv/k", value)).unwrap();
        until_status(node, "the put is archived", |status| {
            let newest = status["archive"]["windows"].as_array().and_then(|windows| windows.last());
            newest.is_some_and(|window| window["to"]["revision"] == written["revision"])
        });
        written["revision"].clone()
    };
    hosts.init(1, "");
    let mut original = hosts.run(1, &flags);

    // The first put may be part of the state with which the archive begins, instead of its log.
    put_and_archive(&original, "first");
    let shared = put_and_archive(&original, "shared");
    stop(&mut original);

    copy_directory(hosts.path(1).as_ref(), hosts.path(2).as_ref());
    let mut copy = Running::start(&words(&hosts.copy_line(1, 2, &flags)));
    put_and_archive(&copy, "copy");
    stop(&mut copy);

    // It looks like a restored volume, and so writes only while it is cut off from the archive.
    original = hosts.run(1, "");
    for _ in 0..10 {
        original.call("PUT", "/v1/kv/k", "original");
    }
    stop(&mut original);

    original = hosts.run(1, &flags);
    until_finding(&original, "archive_error", "a copy");
    stop(&mut original);

    // The side that has uploaded first hears of it, too.
    copy = Running::start(&words(&hosts.copy_line(1, 2, &flags)));
    until_finding(&copy, "archive_error", "--ignore-fork");

    let restore = |node: u16, choice: &str| {
        let target = format!("--name node{node} --data-dir {}", hosts.path(node));
        run_to_end(&words(&format!("restore {target} {archive} --at {choice}")))
    };
    let (code, _, error) = restore(3, "latest");
    assert_eq!(code, 1, "{error}");
    assert!(error.contains(&format!("after revision {shared} ")), "{error}");
    assert!(error.contains("--ignore-fork"), "{error}");

    for (node, choice, value) in
        [(3, shared.to_string(), "shared"), (4, "latest --ignore-fork".into(), "copy")]
    {
        assert_eq!(restore(node, &choice).0, 0);
        assert_eq!(hosts.run(node, "").call("GET", "/v1/kv/k", ""), value);
    }
}

#[test]
fn a_node_that_reaches_itself_by_an_outdated_name_reports_no_other_cluster() {
    let hosts = TestHosts::new();
    let names = [1, 2].map(|node| Relay::to(hosts.peer_address(node)));
    let flags = |name: &Relay| {
        let members = format!("--members {},{}", names[0].address(), names[1].address());
        format!("{members} --peer-advertise {}", name.address())
    };
    let first = hosts.run(1, &flags(&names[0]));
    let mut second = hosts.run(2, &flags(&names[1]));
    create_listed_cluster(&names[0].address().to_string(), "");
    until_voters(&second, 2);

    // The first node has the address that the name of the second still resolves to.
    names[1].set_targets(&[hosts.peer_address(1)]);
    second.kill();
    until_finding(&first, "no_quorum", "");
    let dials = names[1].connections();
    within(WAIT_MAX, "it has dialed that name for a while", || {
        (names[1].connections() > dials + 20).then_some(())
    });

    let findings = status(&first)["health"]["findings"].to_string();
    assert!(!findings.contains("other_cluster"), "{findings}");
}
