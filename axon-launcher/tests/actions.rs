//! Actions through `/api/v1` on real servers: which are rejected, and their effects.
//!
//! Needs the `axon-server` binary, as `cluster.rs` does.

use crate::support::{ClusterDir, TestLauncher, local};
use axon_testkit::harness::http::{Call, HttpPool};
use axon_testkit::{DEADLINE, try_until, until};
use hyper::Method;
use serde_json::{Value, json};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;

/// The deadline of one attempt of a put; then the next node is tried.
const TRY: Duration = Duration::from_secs(2);

/// The result of a writer.
struct WriterReport {
    acknowledged: u64,
    /// The longest time from the first attempt of a put to its acknowledgment.
    slowest: Duration,
}

impl WriterReport {
    /// Checks the slowest put, if the test has the machine to itself.
    fn assert_no_pause_of(&self, limit: Duration) {
        println!("{} puts, the slowest took {:?}", self.acknowledged, self.slowest);
        axon_testkit::assert_latency(self.slowest, limit);
    }
}

/// Puts one key after the other, each until it is acknowledged, through any node.
struct RetryingWriter {
    stop: Arc<AtomicBool>,
    task: JoinHandle<WriterReport>,
}

impl RetryingWriter {
    fn begin(ports: Vec<u16>) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let task = tokio::spawn(async move {
            let http = HttpPool::default();
            let mut written = WriterReport { acknowledged: 0, slowest: Duration::ZERO };
            let mut attempts = 0;
            while !stopped.load(Ordering::Relaxed) {
                let number = written.acknowledged;
                let (path, body) =
                    (format!("/kv/w{number}"), json!({ "value": number.to_string() }));
                let begun = Instant::now();
                loop {
                    let port = ports[attempts % ports.len()];
                    let put = Call::json(Method::PUT, &path, &body).wait_max(TRY);
                    if http.send(local(port), put).await.is_ok_and(|answer| answer.is_success()) {
                        break;
                    }
                    // This node is down, or knows no leader: try the next one.
                    attempts += 1;
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
                written.slowest = written.slowest.max(begun.elapsed());
                written.acknowledged += 1;
            }
            written
        });
        Self { stop, task }
    }

    async fn end(self) -> WriterReport {
        self.stop.store(true, Ordering::Relaxed);
        self.task.await.unwrap()
    }
}

/// Checks that every acknowledged put is there, read through `port`.
async fn all_there(dir: &ClusterDir, port: u16, written: &WriterReport) {
    assert!(written.acknowledged > 0);
    let last = format!("w{}", written.acknowledged - 1);
    // Linearizable, so that what the node holds after it has everything that was acknowledged.
    assert!(dir.get(port, &last).await.is_some());
    let pairs = dir.send(Method::GET, port, "/kv", "").await.json();
    for number in 0..written.acknowledged {
        assert_eq!(pairs[format!("w{number}")], number.to_string(), "acknowledged and lost");
    }
}

fn listens(port: u16) -> bool {
    TcpStream::connect_timeout(&local(port), DEADLINE).is_ok()
}

/// Counts the nodes that are down at the same moment.
fn nodes_down(ports: &[u16]) -> usize {
    // If this thread is descheduled between two probes, one node can come back and the next one
    // stop. Nodes that are down in both passes were all down between the passes.
    let mut down = ports.to_vec();
    for _ in 0..2 {
        down.retain(|port| !listens(*port));
    }
    down.len()
}

async fn until_all_vote(launcher: &TestLauncher<'_>, names: &[&str]) {
    for name in names {
        launcher
            .until_node(name, |node| {
                node["status"] == "online" && node["membership"] == "voter" && node["ready"] == true
            })
            .await;
    }
}

const THREE: [&str; 3] = ["node1", "node2", "node3"];

#[tokio::test]
#[ignore = "expensive"]
async fn a_rolling_restart_under_load_takes_one_node_down_at_a_time_and_loses_nothing() {
    let dir = ClusterDir::of(5);
    let launcher = dir.launch().await;
    let names = ["node1", "node2", "node3", "node4", "node5"];
    until_all_vote(&launcher, &names).await;
    let leader = launcher.until_leader().await;
    let before = launcher.nodes().await;
    let ports: Vec<u16> = (0..5).map(|n| dir.base_port + 10 * n).collect();
    let writer = RetryingWriter::begin(ports.clone());

    let (status, begun) = launcher.api(Method::POST, "actions/rolling_restart", "").await;
    assert_eq!(status, 202, "{begun}");
    let steps = begun["steps"].as_array().unwrap();
    let last = format!("transfer leadership away from {leader}, then restart it");
    assert_eq!((steps.len(), &steps[4]["name"]), (5, &json!(last)));
    let (status, refused) = launcher.api(Method::POST, "nodes/node2/actions/restart", "").await;
    assert_eq!((status, &refused["details"]["operation"]), (409, &begun["id"]), "{refused}");

    let location = format!("operations/{}", begun["id"]);
    let mut most_down = 0;
    let ended = try_until("each of the five nodes is restarted", 5 * DEADLINE, async || {
        most_down = most_down.max(nodes_down(&ports));
        let operation = launcher.api(Method::GET, &location, "").await.1;
        Ok((operation["state"] != "running").then_some(operation))
    })
    .await
    .unwrap();
    let written = writer.end().await;
    assert_eq!(ended["state"], "done", "{ended}");

    // Polling can miss every restart, so the process ids prove that they happened.
    assert!(most_down <= 1, "{most_down} nodes were down at once");
    let after = launcher.nodes().await;
    for name in names {
        assert_ne!(after[name]["pid"], before[name]["pid"], "{name} was restarted");
        assert_eq!(after[name]["node_id"], before[name]["node_id"]);
    }
    written.assert_no_pause_of(Duration::from_millis(2_500));
    for port in [ports[0], ports[4]] {
        all_there(&dir, port, &written).await;
    }
    assert_eq!(launcher.stop().await.code(), Some(0));
}

#[tokio::test]
#[ignore = "expensive"]
async fn the_leader_is_decommissioned_under_load_without_a_long_pause() {
    let dir = ClusterDir::new();
    let launcher = dir.launch().await;
    until_all_vote(&launcher, &THREE).await;
    let leader = launcher.until_leader().await;
    let port = launcher.nodes().await[&leader]["api_port"].as_u64().unwrap() as u16;
    let rest: Vec<u16> =
        (0..3).map(|n| dir.base_port + 10 * n).filter(|other| *other != port).collect();
    let writer = RetryingWriter::begin(rest.clone());
    let path = format!("nodes/{leader}/actions/decommission");
    let (_, dry) = launcher.api(Method::POST, &format!("{path}?dry_run=true"), "").await;
    assert_eq!((&dry["allowed"], &dry["effect"]["moves_leadership"]), (&json!(true), &json!(true)));
    let (status, ended) = launcher.api(Method::POST, &format!("{path}?wait=true"), "").await;
    assert_eq!((status, &ended["state"]), (200, &json!("done")), "{ended}");
    let steps: Vec<&Value> =
        ended["steps"].as_array().unwrap().iter().map(|step| &step["name"]).collect();
    assert_eq!(json!(steps), dry["steps"]);
    let written = writer.end().await;
    written.assert_no_pause_of(Duration::from_millis(1_500));
    assert_ne!(launcher.until_leader().await, leader);
    assert!(!dir.data().join("nodes").join(&leader).exists());
    for port in rest {
        all_there(&dir, port, &written).await;
        assert_eq!(dir.members(port).await.len(), 2);
    }
    assert_eq!(launcher.stop().await.code(), Some(0));
}

#[tokio::test]
async fn an_action_that_would_lose_the_quorum_is_rejected_like_its_dry_run() {
    let dir = ClusterDir::new();
    let launcher = dir.launch().await;
    until_all_vote(&launcher, &THREE).await;
    let (status, stopped) =
        launcher.api(Method::POST, "nodes/node3/actions/stop?wait=true", "").await;
    assert_eq!((status, &stopped["state"]), (200, &json!("done")), "{stopped}");
    launcher.until_leader().await;
    for (path, reason) in [
        (
            "nodes/node2/actions/decommission",
            "decommissioning node2 would leave 1 of 2 voters online, but a quorum requires 2",
        ),
        (
            "nodes/node2/actions/replace",
            "replacing node2 would leave 1 of 3 voters online, but a quorum requires 2",
        ),
        (
            "actions/rolling_restart",
            "a rolling restart would leave 1 of 3 voters online, but a quorum requires 2",
        ),
    ] {
        let (status, dry) = launcher.api(Method::POST, &format!("{path}?dry_run=true"), "").await;
        assert_eq!((status, &dry["allowed"]), (200, &json!(false)), "{path}");
        assert_eq!(dry["reason"], reason);
        let (status, problem) = launcher.api(Method::POST, path, "").await;
        assert_eq!(
            (status, &problem["code"], &problem["error"]),
            (409, &json!("conflict"), &dry["reason"])
        );
        assert_eq!(problem["details"], dry["effect"]);
    }
    let (status, problem) = launcher.control("delete/node2", "").await;
    assert_eq!((status, &problem["details"]["online_after"]), (409, &json!(1)));
    // The stopped node can be deleted, and stopping is allowed with a warning.
    let dry = |path: &'static str| launcher.api(Method::POST, path, "");
    let (_, gone) = dry("nodes/node3/actions/decommission?dry_run=true").await;
    assert_eq!(gone["allowed"], true, "{gone}");
    let (_, stop) = dry("nodes/node2/actions/stop?dry_run=true").await;
    assert_eq!(stop["allowed"], true);
    let warning = stop["warnings"][0].as_str().unwrap();
    assert!(
        warning.starts_with(
            "stopping node2 would leave 1 of 3 voters online, but a quorum requires 2"
        ),
        "{warning}"
    );
    let nodes = launcher.nodes().await;
    assert!(nodes["node2"]["status"] == "online" && nodes["node2"]["decommission"].is_null());
    assert_eq!(launcher.stop().await.code(), Some(0));
}

#[tokio::test]
#[ignore = "expensive"]
async fn a_first_node_that_lost_its_directory_joins_again_with_a_new_id() {
    let dir = ClusterDir::new();
    let launcher = dir.launch().await;
    until_all_vote(&launcher, &THREE).await;
    assert_eq!(dir.put(dir.base_port, "k", "kept").await, 200);
    let lost = launcher.nodes().await["node1"]["node_id"].clone();
    let cluster = dir.status(dir.base_port + 10).await["cluster_id"].clone();
    let act = |what: &'static str| launcher.api(Method::POST, what, "");
    assert_eq!(act("nodes/node1/actions/stop?wait=true").await.1["state"], "done");
    std::fs::remove_dir_all(dir.data().join("nodes/node1")).unwrap();
    let (_, started) = act("nodes/node1/actions/start?wait=true").await;
    assert_eq!(started["state"], "done", "{started}");
    launcher
        .until_node("node1", |node| node["membership"] == "voter" && node["node_id"] != lost)
        .await;
    until("the lost id has left", async || {
        let status = dir.status(dir.base_port + 10).await;
        let members = [&status["voters"], &status["learners"]];
        let gone = members.iter().all(|ids| !ids.as_array().is_some_and(|ids| ids.contains(&lost)));
        (gone && status["voters"].as_array()?.len() == 3).then_some(())
    })
    .await;
    assert_eq!(dir.status(dir.base_port).await["cluster_id"], cluster);
    assert_eq!(dir.get(dir.base_port, "k").await.as_deref(), Some("kept"));
    assert_eq!(launcher.stop().await.code(), Some(0));
}

#[tokio::test]
#[ignore = "expensive"]
async fn a_node_is_replaced_and_a_single_one_restarted_in_one_operation() {
    let dir = ClusterDir::new();
    let launcher = dir.launch().await;
    until_all_vote(&launcher, &THREE).await;
    assert_eq!(dir.put(dir.base_port, "k", "kept").await, 200);
    let damaged = launcher.nodes().await["node2"]["node_id"].clone();
    let replace = "nodes/node2/actions/replace?wait=true";
    let (_, replaced) = launcher.api(Method::POST, replace, "").await;
    assert_eq!(replaced["state"], "done", "{replaced}");
    let node = &launcher.nodes().await["node2"];
    assert!(node["membership"] == "voter" && node["node_id"] != damaged, "{node}");
    assert_eq!(dir.get(dir.base_port + 10, "k").await.as_deref(), Some("kept"));
    assert_eq!(launcher.stop().await.code(), Some(0));
    drop(dir);

    let single = ClusterDir::of(1);
    let launcher = single.launch().await;
    until_all_vote(&launcher, &["node1"]).await;
    let restart = "nodes/node1/actions/restart?wait=true";
    assert_eq!(launcher.api(Method::POST, restart, "").await.1["state"], "done");
    assert_eq!(launcher.stop().await.code(), Some(0));
}

#[tokio::test]
#[ignore = "expensive"]
async fn a_node_that_keeps_halting_stays_down_with_its_reason_until_it_is_started() {
    let mut dir = ClusterDir::new();
    let broken = dir.data().with_file_name("broken");
    let script = dir.data().with_file_name("server.sh");
    let text = format!(
        "#!/bin/sh\ncase \"$*\" in\n*'--name node3 '*) if [ -e '{}' ]; then\n\
         echo 'axon-server: halted: a checksum is wrong' >&2; exit 3; fi;;\nesac\nexec '{}' \"$@\"\n",
        broken.display(),
        crate::support::server().display()
    );
    std::fs::write(&script, text).unwrap();
    std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755)).unwrap();
    dir.server = script;
    let launcher = dir.launch().await;
    until_all_vote(&launcher, &THREE).await;
    assert_eq!(launcher.control("stop/node3", "").await.0, 200);
    std::fs::write(&broken, "").unwrap();
    assert_eq!(launcher.control("start/node3", "").await.0, 500);
    let down = until("node3 stays down", async || {
        let (_, node) = launcher.api(Method::GET, "nodes/node3", "").await;
        (node["state"] == "crashed" && node["next_start"].is_null()).then_some(node)
    })
    .await;
    assert_eq!((&down["failures"], &down["exit"]["code"]), (&json!(5), &json!(3)), "{down}");
    let error = down["error"].as_str().unwrap();
    assert!(
        error.contains("a checksum is wrong") && error.contains("until you start it"),
        "{error}"
    );
    assert_eq!(down["desired_running"], true);
    std::fs::remove_file(&broken).unwrap();
    let (_, started) = launcher.api(Method::POST, "nodes/node3/actions/start?wait=true", "").await;
    assert_eq!(started["state"], "done", "{started}");
    assert_eq!(launcher.stop().await.code(), Some(0));
}

#[tokio::test]
async fn a_rolling_restart_ends_with_its_launcher_or_when_it_is_cancelled_and_all_nodes_run() {
    let dir = ClusterDir::new();
    let launcher = dir.launch().await;
    until_all_vote(&launcher, &THREE).await;
    let roll = async |launcher: &TestLauncher<'_>| {
        let (status, begun) = launcher.api(Method::POST, "actions/rolling_restart", "").await;
        assert_eq!(status, 202, "{begun}");
        let down = (0..3).map(|n| dir.base_port + 10 * n).collect::<Vec<u16>>();
        until("a node is down", async || down.iter().any(|port| !listens(*port)).then_some(()))
            .await;
        format!("operations/{}", begun["id"])
    };
    let location = roll(&launcher).await;
    assert_eq!(launcher.api(Method::POST, &format!("{location}/cancel"), "").await.0, 200);
    let ended = until("it is cancelled", async || {
        let operation = launcher.api(Method::GET, &location, "").await.1;
        (operation["state"] != "running").then_some(operation)
    })
    .await;
    assert_eq!(
        (&ended["state"], &ended["steps"][2]["state"]),
        (&json!("cancelled"), &json!("cancelled"))
    );
    until_all_vote(&launcher, &THREE).await;

    roll(&launcher).await;
    launcher.kill();
    assert!(!dir.manifest()["rolling_restart"].is_null());
    let launcher = dir.launch().await;
    until_all_vote(&launcher, &THREE).await;
    assert!(dir.manifest()["rolling_restart"].is_null());
    assert_eq!(launcher.api(Method::GET, "operations", "").await.1, json!([]));
    assert_eq!(launcher.stop().await.code(), Some(0));
}

#[tokio::test]
#[ignore = "expensive"]
async fn leadership_is_transferred_on_request_and_before_its_node_stops() {
    let dir = ClusterDir::new();
    let launcher = dir.launch().await;
    until_all_vote(&launcher, &THREE).await;
    let leader = launcher.until_leader().await;
    let target = THREE.into_iter().find(|name| *name != leader).unwrap();
    let act = async |path: String| {
        let (status, ended) = launcher.api(Method::POST, &format!("{path}?wait=true"), "").await;
        assert_eq!((status, &ended["state"]), (200, &json!("done")), "{ended}");
        ended
    };
    act(format!("nodes/{target}/actions/transfer")).await;
    assert_eq!(launcher.until_leader().await, target);
    let stopped = act(format!("nodes/{target}/actions/stop")).await;
    assert_eq!(stopped["steps"][0]["name"], format!("transfer leadership away from {target}"));
    assert_eq!(stopped["steps"][0]["state"], "done");
    act(format!("nodes/{target}/actions/start")).await;
    let before = launcher.nodes().await[target]["pid"].clone();
    act(format!("nodes/{target}/actions/kill")).await;
    launcher.until_node(target, |node| node["ready"] == true && node["pid"] != before).await;
    assert_eq!(launcher.stop().await.code(), Some(0));
}

#[tokio::test]
#[ignore = "expensive"]
async fn a_node_added_as_a_learner_stays_one_until_it_is_promoted() {
    let dir = ClusterDir::new();
    let launcher = dir.launch().await;
    until_all_vote(&launcher, &THREE).await;
    let body = r#"{"id":"node4","membership":"learner"}"#;
    let (status, added) = launcher.api(Method::POST, "nodes?wait=true", body).await;
    assert_eq!(
        (status, &added["state"], added["steps"].as_array().unwrap().len()),
        (200, &json!("done"), 3)
    );
    let (_, node) = launcher.api(Method::GET, "nodes/node4", "").await;
    assert_eq!(node["membership"], "learner");
    let (status, problem) = launcher.api(Method::POST, "nodes", body).await;
    assert_eq!((status, &problem["code"]), (409, &json!("conflict")));
    // It restarts as a learner.
    let restart = "nodes/node4/actions/restart?wait=true";
    assert_eq!(launcher.api(Method::POST, restart, "").await.1["state"], "done");
    let transfer = "nodes/node4/actions/transfer?dry_run=true";
    assert_eq!(launcher.api(Method::POST, transfer, "").await.1["allowed"], false);
    let promote = "nodes/node4/actions/promote?wait=true";
    let (status, promoted) = launcher.api(Method::POST, promote, "").await;
    assert_eq!((status, &promoted["state"]), (200, &json!("done")), "{promoted}");
    until_all_vote(&launcher, &["node4"]).await;
    assert_eq!(launcher.stop().await.code(), Some(0));
}
