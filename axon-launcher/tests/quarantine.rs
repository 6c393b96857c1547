//! A launcher's cluster of which one node holds another state than the others.
//!
//! Needs the `axon-server` binary beside the launcher's (`cargo build -p axon-server`), or named by
//! `AXON_SERVER_BIN`.

use crate::support::{ClusterDir, TestLauncher};
use axon_core::internals::storage::redb::RedbState;
use axon_core::internals::tamper;
use axon_core::storage::Table;
use axon_core::storage::disk::RealDisk;
use axon_testkit::until;
use hyper::Method;
use serde_json::Value;
use std::sync::Arc;

fn is_complete(node: &Value) -> bool {
    node["status"] == "online" && node["membership"] == "voter" && node["ready"] == true
}

/// The events of one kind about `node3`, newest first.
async fn events(launcher: &TestLauncher<'_>, kind: &str) -> Vec<Value> {
    let path = format!("events?kind={kind}&node=node3");
    let (status, page) = launcher.api(Method::GET, &path, "").await;
    assert_eq!(status, 200, "{page}");
    page["events"].as_array().unwrap().clone()
}

#[tokio::test]
#[ignore = "expensive"]
async fn a_node_whose_state_differs_halts_and_joins_again_as_a_new_one() {
    let mut dir = ClusterDir::new();
    // The state is not scrubbed at the start: the comparison of the states must find the difference.
    dir.environment = vec![("AXON_SCRUB_BYTES_MAX", "0"), ("AXON_COMPARE_REVISIONS", "10")];
    let launcher = dir.launch().await;
    for name in ["node1", "node2", "node3"] {
        launcher.until_node(name, is_complete).await;
    }
    let first = dir.base_port;
    let third = dir.base_port + 20;
    assert_eq!(dir.put(first, "a", "1").await, 200);
    let id = launcher.until_node("node3", is_complete).await["node_id"].clone();

    // It writes its checkpoint as it stops. Then a row is changed, together with its checksum.
    assert_eq!(launcher.control("stop/node3", "").await.0, 200);
    launcher.until_node("node3", |node| node["status"] == "offline").await;
    let directory = dir.data().join("nodes/node3/data");
    let state = RedbState::open(Arc::new(RealDisk), &directory, 1 << 20).unwrap();
    assert!(tamper(&state, Table::Kv, b"a", 1).unwrap());
    drop(state);
    assert_eq!(launcher.control("start/node3", "").await.0, 200);
    let node = launcher.until_node("node3", is_complete).await;
    assert_eq!(node["node_id"], id);
    assert_eq!(dir.get(third, "a").await.as_deref(), Some("3"), "not detected yet");

    assert_eq!(dir.put(first, "a", "2").await, 200);
    for number in 0..12 {
        assert_eq!(dir.put(first, "b", &number.to_string()).await, 200);
    }
    launcher.until_node("node3", |node| is_complete(node) && node["node_id"] != id).await;
    assert_eq!(dir.get(third, "a").await.as_deref(), Some("2"));
    let kept = directory.join(format!("quarantined-{id}"));
    assert!(kept.join("identity").exists() && kept.join("state.redb").exists());
    assert!(!directory.join("quarantine").exists());
    let hash = async |port| dir.status(port).await["state_hash"].clone();
    until("the states are equal", async || (hash(first).await == hash(third).await).then_some(()))
        .await;

    let back = format!("node3 was quarantined as id {id} and rejoined as id");
    until("its return is recorded", async || {
        let found = events(&launcher, "quarantined").await;
        found.iter().any(|event| event["text"].as_str().unwrap().starts_with(&back)).then_some(())
    })
    .await;
    let differs = events(&launcher, "state_differs").await;
    assert_eq!(differs.len(), 1, "recorded once: {differs:#?}");
    assert_eq!(differs[0]["severity"], "error");
    assert_eq!(launcher.nodes().await["node3"]["pid"], node["pid"], "a repair needs no restart");
    assert_eq!(launcher.stop().await.code(), Some(0));
}
