//! Tests the recovery of a cluster from one of three nodes.

use crate::cluster::Node;
use axon_testkit::harness::running::{Running, run_to_end};
use axon_testkit::server::WAIT_MAX;
use axon_testkit::within;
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

fn copy(from: &Path, to: &Path) {
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap().path();
        let target = to.join(entry.file_name().unwrap());
        if entry.is_dir() {
            copy(&entry, &target);
        } else {
            fs::copy(entry, target).unwrap();
        }
    }
}

fn recover(directory: &Path, more: &[&str]) -> (i32, String, String) {
    run_to_end(&[&["recover", "--data-dir", directory.to_str().unwrap()], more].concat())
}

/// Starts a member of the old cluster at the address of `node`, the second of the new cluster in `running`.
/// Both sides must reject each other, and the new cluster must not be disturbed.
fn check_old_member(
    node: &Node,
    old_directory: &Path,
    running: &mut [Running],
    (lost, found): (&str, &str),
) {
    running[1].kill();
    let settled = within(WAIT_MAX, "two of three agree on a leader", || {
        running[0].call("PUT", "/kv/two", r#"{"value":"of three"}"#);
        let statuses = [0, 2].map(|at| running[at].get_json("/v1/status"));
        let [Some(one), Some(two)] = statuses else { return None };
        let agreed = one["term"] == two["term"] && one["leader"]["id"] == two["leader"]["id"];
        (agreed && one["leader"]["id"] != json!(null)).then_some(one)
    });
    let old = Running::start(&node.arguments(old_directory));
    old.logged(&format!("rejects this replica: cluster id mismatch: got {lost}, expected {found}"));
    running[0].logged(&format!(
        "rejects this replica: cluster id mismatch: got {found}, expected {lost}"
    ));
    within(WAIT_MAX, "it rejects requests", || {
        let answer = old.request("GET", "/kv/k0", "")?;
        (answer.status == 503).then_some(())
    });
    running[0].call("PUT", "/kv/after", r#"{"value":"w"}"#);
    let status = running[0].get_json("/v1/status").unwrap();
    assert_eq!((&status["term"], &status["voters"]), (&settled["term"], &settled["voters"]));
    assert_eq!(old.get_json("/kv").unwrap().get("after"), None);
    drop(old);
    running[1] = node.run();
    three_voters(&running[1]);
    assert!(running[1].call("GET", "/kv/after", "").contains('w'));
}

#[test]
fn one_of_three_nodes_restores_acknowledged_writes_and_old_members_are_rejected() {
    let root = tempfile::tempdir().unwrap();
    let nodes = Node::three(root.path());
    let lost = nodes[0].init();
    let lost = lost.as_str();
    let mut running: Vec<Running> = nodes.iter().map(Node::run).collect();
    three_voters(&running[0]);
    for number in 0..30 {
        let body = json!({ "value": format!("v{number}") }).to_string();
        running[number % 3].call("PUT", &format!("/kv/k{number}"), &body);
    }
    let (code, _, err) = recover(&nodes[0].directory, &[]);
    assert!(code == 1 && err.contains("in use by process"), "{err}");

    // A follower may learn of the last commit later, but this test needs that write.
    within(WAIT_MAX, "node1 has all writes", || running[0].get_json("/kv")?.get("k29").cloned());
    running.iter_mut().for_each(Running::kill);
    drop(running);
    let old_directory = root.path().join("old");
    copy(&nodes[1].directory, &old_directory);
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

    let mut running: Vec<Running> = nodes.iter().map(Node::run).collect();
    for server in &running {
        let status = three_voters(server);
        assert_eq!(status["cluster_id"], found);
        for number in 0..30 {
            let pair: Value =
                serde_json::from_str(&server.call("GET", &format!("/kv/k{number}"), "")).unwrap();
            assert_eq!(pair["value"], format!("v{number}"));
        }
    }
    let ids = running[0].get_json("/v1/status").unwrap()["voters"].clone();
    assert_eq!(ids, json!([4, 5, 6]), "ids are not reused");

    check_old_member(&nodes[1], &old_directory, &mut running, (lost, found));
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
    assert!(code == 1 && err.contains("start these replicas"), "{err}");
    assert!(out.contains("Recovery is not needed"), "{out}");
    let (code, out, _) = recover(&directory, &["--yes", id, "--force"]);
    assert!(code == 0 && out.contains("before-recovery-1"), "{out}");
    let running = Running::start(&run);
    assert!(running.call("GET", "/kv/k", "").contains('v'));
    assert_ne!(running.get_json("/v1/status").unwrap()["cluster_id"], id);
    let (code, _, err) = run_to_end(&["recover"]);
    assert!(code == 2 && err.contains("--data-dir"), "{err}");
}
