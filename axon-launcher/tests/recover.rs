//! Recovery of a cluster that lost two of its three directories.
//!
//! Needs the `axon-server` binary beside the launcher's (`cargo build -p axon-server`), or named by
//! `AXON_SERVER_BIN`.

use crate::support::ClusterDir;
use serde_json::json;
use std::fs;

#[tokio::test]
#[ignore = "expensive"]
async fn a_cluster_is_recovered_from_one_of_three_directories() {
    let dir = ClusterDir::new();
    let launcher = dir.launch().await;
    let voter = |node: &serde_json::Value| node["membership"] == "voter";
    for name in ["node1", "node2", "node3"] {
        launcher.until_node(name, voter).await;
    }
    assert_eq!(dir.put(dir.base_port, "greeting", "hello").await, 200);
    let running = dir.rejected(&["recover"]);
    assert!(running.contains("in use by another axon-launcher"), "{running}");
    assert_eq!(launcher.stop().await.code(), Some(0));

    let lost = dir.manifest()["cluster_id"].as_str().unwrap().to_owned();
    let needless = dir.rejected(&["recover", "--yes", &lost]);
    assert!(needless.contains("a majority of the cluster is intact"), "{needless}");
    // One is gone, and one has lost its log.
    fs::remove_dir_all(dir.data().join("nodes/node2")).unwrap();
    fs::remove_dir_all(dir.data().join("nodes/node3/data/log")).unwrap();
    let shown = dir.done(&["recover"]);
    assert!(shown.contains("axon-launcher recover --data-dir"), "{shown}");
    assert!(shown.contains("the log is missing") && shown.contains(&lost), "{shown}");
    assert!(dir.rejected(&["recover", "--yes", &"0".repeat(32)]).contains(&lost));

    // Interrupted after step 1: the launcher does not start, and the same command finishes it.
    let plan = json!({ "lost": lost, "survivor": "node1", "keep": "before-recovery-1" });
    fs::write(dir.data().join("recovery.json"), plan.to_string()).unwrap();
    let error = dir.rejected(&[]);
    assert!(error.contains(&format!("--yes {lost}")), "{error}");
    let done = dir.done(&["recover", "--yes", &lost]);
    let found = dir.manifest()["cluster_id"].as_str().unwrap().to_owned();
    assert!(found != lost && done.contains(&found), "{done}");
    assert!(dir.data().join("before-recovery-1/node3/data/identity").exists());
    // Interrupted after step 2: the new cluster is recognized.
    fs::write(dir.data().join("recovery.json"), plan.to_string()).unwrap();
    dir.done(&["recover", "--yes", &lost]);
    assert_eq!(dir.manifest()["cluster_id"], found.as_str());

    let launcher = dir.launch().await;
    let mut ids = Vec::new();
    for name in ["node1", "node2", "node3"] {
        ids.push(launcher.until_node(name, voter).await["node_id"].as_u64().unwrap());
    }
    assert_eq!(ids[0], 4);
    ids.sort_unstable();
    assert_eq!(ids, [4, 5, 6], "no id is used again");
    for port in [0, 10, 20].map(|offset| dir.base_port + offset) {
        assert_eq!(dir.get(port, "greeting").await.as_deref(), Some("hello"));
    }
    assert_eq!(launcher.stop().await.code(), Some(0));
}
