//! Tests the recovery of a cluster from one of three nodes.

use crate::cluster::{create_cluster, three_nodes};
use axon_testkit::harness::node::Node;
use axon_testkit::harness::running::{Running, run_to_end};
use axon_testkit::server::WAIT_MAX;
use axon_testkit::{copy_directory, within};
use serde_json::{Value, json};
use std::fs;
use std::path::Path;

/// Waits until `running` reports three voters and a leader; returns its status.
#[track_caller]
fn three_voters(running: &Running) -> Value {
    within(WAIT_MAX, "three voters and a leader", || {
        let status = running.get_json("/v1/status")?;
        let settled = status["voters"].as_array()?.len() == 3
            && status["learners"] == json!([])
            && !status["leader"].is_null();
        settled.then_some(status)
    })
}

fn recover(directory: &Path, more: &[&str]) -> (i32, String, String) {
    run_to_end(&[&["recover", "--data-dir", directory.to_str().unwrap()], more].concat())
}

/// Starts a member of the old cluster at the address of the second of the new cluster's `nodes`.
/// Both sides must reject each other, and the new cluster must not be disturbed.
fn check_old_member(nodes: &mut [Node], old_directory: &Path, (lost, found): (&str, &str)) {
    nodes[1].kill();
    let settled = within(WAIT_MAX, "two of three agree on a leader", || {
        nodes[0].running().call("PUT", "/kv/two", r#"{"value":"of three"}"#);
        let statuses = [0, 2].map(|at| nodes[at].running().get_json("/v1/status"));
        let [Some(one), Some(two)] = statuses else { return None };
        let agreed = one["term"] == two["term"] && one["leader"]["id"] == two["leader"]["id"];
        (agreed && one["leader"]["id"] != json!(null)).then_some(one)
    });
    let new_directory = std::mem::replace(&mut nodes[1].directory, old_directory.to_owned());
    nodes[1].run();
    let old = nodes[1].running();
    old.logged(&format!("belongs to cluster {found}, not to {lost}"));
    nodes[0].running().logged(&format!("belongs to cluster {lost}, not to {found}"));
    within(WAIT_MAX, "it rejects requests", || {
        let answer = old.request("GET", "/kv/k0", "")?;
        (answer.status == 503).then_some(())
    });
    nodes[0].running().call("PUT", "/kv/after", r#"{"value":"w"}"#);
    let status = nodes[0].running().get_json("/v1/status").unwrap();
    assert_eq!((&status["term"], &status["voters"]), (&settled["term"], &settled["voters"]));
    assert_eq!(old.get_json("/kv").unwrap().get("after"), None);
    nodes[1].kill();
    nodes[1].directory = new_directory;
    nodes[1].run();
    three_voters(nodes[1].running());
    assert!(nodes[1].running().call("GET", "/kv/after", "").contains('w'));
}

#[test]
fn one_of_three_nodes_restores_acknowledged_writes_and_old_members_are_rejected() {
    let root = tempfile::tempdir().unwrap();
    let mut nodes = three_nodes(root.path());
    let lost = create_cluster(&nodes[0]);
    let lost = lost.as_str();
    nodes.iter_mut().for_each(Node::run);
    three_voters(nodes[0].running());
    for number in 0..30 {
        let body = json!({ "value": format!("v{number}") }).to_string();
        nodes[number % 3].running().call("PUT", &format!("/kv/k{number}"), &body);
    }
    let (code, _, err) = recover(&nodes[0].directory, &[]);
    assert!(code == 1 && err.contains("in use by process"), "{err}");

    // A follower may learn of the last commit later, but this test needs that write.
    within(WAIT_MAX, "node1 has all writes", || {
        nodes[0].running().get_json("/kv")?.get("k29").cloned()
    });
    nodes.iter_mut().for_each(Node::kill);
    let old_directory = root.path().join("old");
    copy_directory(&nodes[1].directory, &old_directory);
    for node in &nodes[1..] {
        fs::remove_dir_all(&node.directory).unwrap();
    }

    let (code, out, err) = recover(&nodes[0].directory, &[]);
    assert_eq!((code, err.as_str()), (0, ""));
    for words in ["Missing or unusable: node", "What may be lost", "Nothing was changed"] {
        assert!(out.contains(words), "{words}: {out}");
    }
    assert!(out.contains(&format!("--yes {lost}")), "{out}");
    let (code, _, err) = recover(&nodes[0].directory, &["--yes", &"0".repeat(32)]);
    assert!(code == 1 && err.contains(lost), "{err}");
    let (code, out, err) = recover(&nodes[0].directory, &["--json", "--yes", lost]);
    assert_eq!((code, err.as_str()), (0, ""));
    let document: Value = serde_json::from_str(&out).unwrap();
    let made = &document["recovered"];
    let found = made["cluster_id"].as_str().unwrap();
    assert_eq!((made["id"].as_u64(), made["keys"].as_u64()), (Some(4), Some(30)));
    assert_ne!(found, lost);

    nodes.iter_mut().for_each(Node::run);
    for server in nodes.iter().map(Node::running) {
        let status = three_voters(server);
        assert_eq!(status["cluster_id"], found);
        for number in 0..30 {
            let pair: Value =
                serde_json::from_str(&server.call("GET", &format!("/kv/k{number}"), "")).unwrap();
            assert_eq!(pair["value"], format!("v{number}"));
        }
    }
    let ids = nodes[0].running().get_json("/v1/status").unwrap()["voters"].clone();
    assert_eq!(ids, json!([4, 5, 6]), "ids are not reused");

    check_old_member(&mut nodes, &old_directory, (lost, found));
}

#[test]
fn recovery_of_a_majority_needs_force() {
    let root = tempfile::tempdir().unwrap();
    let directory = root.path().join("node1");
    let path = directory.to_str().unwrap();
    let (_, out, _) = run_to_end(&["init", "--name", "node1", "--data-dir", path]);
    let id = out.trim();
    // A replica that never ran has no data to recover.
    let (code, out, _) = recover(&directory, &[]);
    assert!(code == 0 && out.contains("None of them can be used"), "{out}");
    let run = ["run", "--name", "node1", "--data-dir", path, "--listen", "127.0.0.1:0"];
    let mut running = Running::start(&run);
    running.call("PUT", "/kv/k", r#"{"value":"v"}"#);
    running.kill();
    let (code, out, err) = recover(&directory, &["--yes", id]);
    assert!(code == 1 && err.contains("start them instead"), "{err}");
    assert!(out.contains("Recovery is not needed"), "{out}");
    let (code, out, _) = recover(&directory, &["--yes", id, "--force"]);
    assert!(code == 0 && out.contains("before-recovery-1"), "{out}");
    let running = Running::start(&run);
    assert!(running.call("GET", "/kv/k", "").contains('v'));
    assert_ne!(running.get_json("/v1/status").unwrap()["cluster_id"], id);
    let (code, _, err) = run_to_end(&["recover"]);
    assert!(code == 2 && err.contains("--data-dir"), "{err}");
}
