//! Tests clusters of three processes: formation, crashes, removal and replacement.

use axon_testkit::harness::cluster::write_secret;
use axon_testkit::harness::node::Node;
use axon_testkit::harness::running::{run_to_end, server};
use axon_testkit::ports;
use axon_testkit::server::WAIT_MAX;
use axon_testkit::within;
use rustix::process::Signal;
use serde_json::{Value, json};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Three nodes that keep their ports and directories across restarts.
struct ServerCluster {
    nodes: Vec<Node>,
    _root: tempfile::TempDir,
}

/// Describes three nodes with directories under `root`, each of which joins the others. Starts
/// nothing.
pub fn three_nodes(root: &Path) -> Vec<Node> {
    let base = ports::find(3).unwrap();
    let mut nodes = Vec::new();
    for at in 0..3 {
        nodes.push(Node::new(&server(), root, &format!("node{}", at + 1), base + at * ports::STEP));
    }

    let peers: Vec<String> = nodes.iter().map(|node| node.peer_address().to_string()).collect();
    for (at, node) in nodes.iter_mut().enumerate() {
        let others = format!("{},{}", peers[(at + 1) % 3], peers[(at + 2) % 3]);
        node.args = vec!["--join".into(), others.into()];
    }
    nodes
}

/// Creates a cluster of `node` alone, and returns its id.
#[track_caller]
pub fn create_cluster(node: &Node) -> String {
    let directory = node.directory.to_str().unwrap();
    let (code, out, err) = run_to_end(&["init", "--name", &node.name, "--data-dir", directory]);
    assert_eq!(code, 0, "{err}");
    out.trim().to_owned()
}

/// The requests that these tests send to a node.
pub trait NodeRequests {
    fn status(&self) -> Option<Value>;

    /// Sends one put; returns whether it was acknowledged.
    fn put(&self, key: &str, value: &str) -> bool;

    /// Reads a value. Repeats the request during an election.
    fn get(&self, key: &str) -> Option<String>;

    /// Checks that `method` on a key fails without a quorum, within 2 s.
    fn fails_without_quorum(&self, method: &str, body: &str);
}

impl NodeRequests for Node {
    fn status(&self) -> Option<Value> {
        self.running().get_json("/v1/status")
    }

    fn put(&self, key: &str, value: &str) -> bool {
        let body = json!({ "value": value }).to_string();
        let answer = self.running().request("PUT", &format!("/kv/{key}"), &body);
        answer.is_some_and(|answer| answer.status == 200)
    }

    #[track_caller]
    fn get(&self, key: &str) -> Option<String> {
        let path = format!("/kv/{key}");
        let answer = within(WAIT_MAX, "a definite answer", || {
            let answer = self.running().request("GET", &path, "")?;
            [200, 404].contains(&answer.status).then_some(answer)
        });
        let pair = answer.json();
        (answer.status == 200).then(|| pair["value"].as_str().unwrap().to_owned())
    }

    #[track_caller]
    fn fails_without_quorum(&self, method: &str, body: &str) {
        let started = Instant::now();
        let answer = self.running().request(method, "/kv/k", body);
        let took = started.elapsed();
        let answer = answer.expect("a response");
        let problem = answer.json();
        assert_eq!(
            (answer.status, &problem["code"]),
            (503, &json!("no_quorum")),
            "{method}: {problem}"
        );
        axon_testkit::assert_latency(took, Duration::from_secs(2));
    }
}

impl ServerCluster {
    /// Creates a cluster without starting its nodes.
    #[track_caller]
    fn init() -> Self {
        let root = tempfile::tempdir().unwrap();
        let secret = root.path().join("secret");
        write_secret(&secret).unwrap();
        let mut nodes = three_nodes(root.path());
        for node in &mut nodes {
            node.args.extend(["--secret-file".into(), secret.clone().into()]);
        }
        create_cluster(&nodes[0]);
        Self { nodes, _root: root }
    }

    /// Creates a cluster and starts all nodes at the same time, as a launcher does.
    #[track_caller]
    fn start() -> Self {
        let mut cluster = Self::init();
        cluster.nodes.iter_mut().for_each(Node::run);
        cluster
    }

    /// Starts a cluster and waits for three voters and a leader.
    #[track_caller]
    fn formed() -> Self {
        let cluster = Self::start();
        cluster.settle();
        cluster
    }

    fn alive(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| node.running.is_some())
    }

    /// Waits until every running node reports three voters and the same leader. Returns the leader's index.
    #[track_caller]
    fn settle(&self) -> usize {
        within(WAIT_MAX, "three voters and a leader", || {
            let agreed = self.alive().all(|node| {
                node.status().is_some_and(|status| {
                    status["voters"].as_array().unwrap().len() == 3
                        && status["learners"] == json!([])
                })
            });
            self.leader().filter(|_| agreed)
        })
    }

    /// Returns the index of the leader if all running nodes report the same one.
    fn leader(&self) -> Option<usize> {
        let leader = |node: &Node| Some(node.status()?["leader"]["name"].as_str()?.to_owned());
        let mut names = self.alive().map(leader);
        let first = names.next()??;
        if !names.all(|name| name.as_deref() == Some(&first)) {
            return None;
        }
        self.nodes.iter().position(|node| node.name == first)
    }

    #[track_caller]
    fn members(&self, from: usize) -> Vec<Value> {
        let answer = self.nodes[from].running().get_json("/v1/members").unwrap();
        answer["members"].as_array().unwrap().clone()
    }
}

#[test]
fn three_processes_form_a_cluster_that_replicates_writes() {
    let started = Instant::now();
    let cluster = ServerCluster::start();
    within(WAIT_MAX, "all nodes know the leader", || cluster.leader());
    eprintln!("all nodes knew the leader {:?} after the start", started.elapsed());
    cluster.settle();
    for (number, node) in cluster.nodes.iter().enumerate() {
        let (key, value) = (format!("key{number}"), format!("value{number}"));
        assert!(node.put(&key, &value));
        for other in &cluster.nodes {
            assert_eq!(other.get(&key).as_ref(), Some(&value), "{key} on {}", other.name);
        }
    }
}

#[test]
fn a_killed_leader_is_replaced_without_losing_acknowledged_writes() {
    let mut cluster = ServerCluster::formed();
    let leader = cluster.settle();
    let mut victim = cluster.nodes.remove(leader);
    let done = AtomicBool::new(false);
    let (acknowledged, killed) = std::thread::scope(|scope| {
        let writers: Vec<_> = cluster
            .nodes
            .iter()
            .map(|node| {
                let done = &done;
                scope.spawn(move || {
                    let mut acknowledged = Vec::new();
                    for number in 0.. {
                        let key = format!("{}-{number}", node.name);
                        if node.put(&key, &key) {
                            acknowledged.push((key, Instant::now()));
                        }
                        if done.load(Ordering::Relaxed) {
                            break;
                        }
                    }
                    acknowledged
                })
            })
            .collect();
        within(WAIT_MAX, "puts are under way", || {
            let revision = victim.status()?["revision"].as_u64()?;
            (revision > 50).then_some(())
        });
        let killed = Instant::now();
        victim.kill();
        // Waits for a new leader and some of its writes.
        let led = within(WAIT_MAX, "a new leader", || cluster.leader());
        let node = &cluster.nodes[led];
        let begun = node.status().unwrap()["revision"].as_u64().unwrap();
        within(WAIT_MAX, "puts go on", || {
            (node.status()?["revision"].as_u64()? > begun + 50).then_some(())
        });
        done.store(true, Ordering::Relaxed);
        let acknowledged: Vec<Vec<(String, Instant)>> =
            writers.into_iter().map(|writer| writer.join().unwrap()).collect();
        (acknowledged, killed)
    });
    for puts in &acknowledged {
        // The old leader may have acknowledged requests that were in flight when it was killed. So the pause
        // is the longest between two acknowledgments.
        let times: Vec<Instant> =
            puts.iter().map(|(_, at)| *at).filter(|at| *at > killed).collect();
        let from_kill = std::iter::once(killed).chain(times.iter().copied());
        let pause = from_kill.zip(&times).map(|(before, after)| *after - before).max().unwrap();
        eprintln!("no put was acknowledged for {pause:?}");
        assert!(pause < Duration::from_millis(2500), "no put was acknowledged for {pause:?}");
    }
    victim.run();
    cluster.nodes.push(victim);
    cluster.settle();
    for node in &cluster.nodes {
        let all = node.running().get_json("/kv").unwrap();
        let stored = all.as_object().unwrap();
        let lost = |(key, _): &&(String, Instant)| node.get(key).as_ref() != Some(key);
        let first_lost = acknowledged.iter().flatten().find(lost);
        assert!(
            first_lost.is_none(),
            "{first_lost:?} is lost on {}: it has {}",
            node.name,
            stored.len()
        );
    }
}

/// Kills two nodes, with or without the leader. Checks the responses of the survivor, and that one more node
/// restores the quorum.
fn lose_and_restore_the_quorum(survivor_leads: bool) {
    let mut cluster = ServerCluster::formed();
    let leader = cluster.settle();
    let survivor = if survivor_leads { leader } else { (leader + 1) % 3 };
    let victims = [(survivor + 1) % 3, (survivor + 2) % 3];
    assert!(cluster.nodes[survivor].put("k", "before"));
    for victim in victims {
        cluster.nodes[victim].kill();
    }
    let last = &cluster.nodes[survivor];
    let body = json!({ "value": "v" }).to_string();
    // Once before the loss is detected, and once after.
    for _ in 0..2 {
        std::thread::scope(|scope| {
            scope.spawn(|| last.fails_without_quorum("PUT", &body));
            scope.spawn(|| last.fails_without_quorum("GET", ""));
            scope.spawn(|| last.fails_without_quorum("DELETE", ""));
        });
    }
    for (path, expected) in [("/readyz", 503), ("/health", 503), ("/health?serializable=true", 200)]
    {
        let answer = last.running().request("GET", path, "").unwrap();
        assert_eq!(answer.status, expected, "{path}: {}", answer.text());
    }
    assert_eq!(last.status().unwrap()["leader"], Value::Null, "there is no leader");
    assert_eq!(
        last.running().get_json("/kv").expect("local reads are still served")["k"],
        "before"
    );

    // The key `k`, in a transaction of etcd's API.
    let range = json!({"request_range": {"key": "aw==", "serializable": true}});
    let all = json!({"request_range": {"key": "AA==", "range_end": "AA==", "serializable": true}});
    let txn = json!({ "success": [range, all] }).to_string();
    let answer = last.running().request("POST", "/v3/kv/txn", &txn).unwrap();
    assert_eq!(answer.text().matches(r#""key":"aw==""#).count(), 2, "{}", answer.text());

    cluster.nodes[victims[0]].run();
    let back = [survivor, victims[0]].map(|index| &cluster.nodes[index]);
    within(WAIT_MAX, "a quorum of two nodes", || back[0].put("k", "after").then_some(()));
    for node in back {
        // The failed writes may have been applied, but this one came last.
        assert_eq!(node.get("k").as_deref(), Some("after"));
    }
}

#[test]
fn a_leader_without_quorum_fails_until_another_node_returns() {
    lose_and_restore_the_quorum(true);
}

#[test]
fn a_follower_without_quorum_fails_until_another_node_returns() {
    lose_and_restore_the_quorum(false);
}

#[test]
fn a_stopping_leader_transfers_leadership_first() {
    let mut cluster = ServerCluster::formed();
    let leader = cluster.settle();
    let mut retiring = cluster.nodes.remove(leader);
    let term = retiring.status().unwrap()["term"].as_u64().unwrap();
    let signaled = Instant::now();
    retiring.running().signal(Signal::TERM);
    within(WAIT_MAX, "an acknowledged put", || cluster.nodes[0].put("k", "v").then_some(()));
    axon_testkit::assert_latency(signaled.elapsed(), Duration::from_secs(1));
    assert_eq!(retiring.running.as_mut().unwrap().exit_code(), Some(0));
    assert!(cluster.nodes[1].put("k", "w"), "there is a new leader");
    let status = cluster.nodes[1].status().unwrap();
    assert_ne!(status["leader"]["name"], retiring.name.as_str());
    assert_eq!(status["term"].as_u64().unwrap(), term + 1, "there was exactly one election");
    assert_eq!(cluster.nodes[1].get("k").as_deref(), Some("w"));
}

#[test]
fn a_removed_node_exits_and_cannot_return() {
    let mut cluster = ServerCluster::formed();
    let leader = cluster.settle();
    let (removed, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let id = cluster.nodes[removed].status().unwrap()["node_id"].clone();
    // Any node accepts the request.
    cluster.nodes[other].running().call("DELETE", &format!("/v1/members/{id}"), "");
    assert_eq!(cluster.nodes[removed].running.as_mut().unwrap().exit_code(), Some(4));
    cluster.nodes[removed].running = None;
    for index in [leader, other] {
        within(WAIT_MAX, "two members are left", || {
            (cluster.members(index).len() == 2).then_some(())
        });
        assert!(cluster.members(index).iter().all(|member| member["id"] != id));
    }
    let terms = |cluster: &ServerCluster| {
        [leader, other].map(|index| cluster.nodes[index].status().unwrap()["term"].clone())
    };
    let before = terms(&cluster);
    // If it starts again, it exits again and does not disturb the others.
    cluster.nodes[removed].start(&[]).unwrap();
    assert_eq!(cluster.nodes[removed].running.take().unwrap().exit_code(), Some(4));
    let until = Instant::now() + Duration::from_secs(5);
    while Instant::now() < until {
        assert_eq!(terms(&cluster), before, "the term moved");
        assert!(cluster.nodes[other].put("k", "v"));
        std::thread::sleep(Duration::from_millis(100));
    }
    assert_eq!(cluster.members(leader).len(), 2);
}

#[test]
fn a_removed_learner_exits() {
    let mut cluster = ServerCluster::init();
    cluster.nodes[0].args.push("--voters=2".into());
    cluster.nodes[2].args.push("--learner".into());
    cluster.nodes.iter_mut().for_each(Node::run);
    let learner = within(WAIT_MAX, "two voters and a learner", || {
        let status = cluster.nodes[2].status()?;
        let two = status["voters"].as_array().unwrap().len() == 2;
        (two && status["membership"] == "learner").then(|| status["node_id"].clone())
    });
    cluster.nodes[0].running().call("DELETE", &format!("/v1/members/{learner}"), "");
    assert_eq!(cluster.nodes[2].running.as_mut().unwrap().exit_code(), Some(4));
    assert_eq!(cluster.members(0).len(), 2);
    assert!(cluster.nodes[1].put("k", "v"));
}

#[test]
fn a_node_without_its_directory_replaces_its_old_member() {
    let mut cluster = ServerCluster::formed();
    let leader = cluster.settle();
    let (lost, other) = ((leader + 1) % 3, (leader + 2) % 3);
    assert!(cluster.nodes[lost].put("k", "v"));
    let old = cluster.nodes[lost].status().unwrap()["node_id"].as_u64().unwrap();
    cluster.nodes[lost].kill();
    std::fs::remove_dir_all(&cluster.nodes[lost].directory).unwrap();
    cluster.nodes[lost].run();
    let name = cluster.nodes[lost].name.clone();
    for index in [leader, other, lost] {
        let new = within(WAIT_MAX, "the new member has replaced the old one", || {
            cluster.nodes[index].status()?;
            let members = cluster.members(index);
            let mine = members.iter().filter(|member| member["name"] == name.as_str());
            let [mine] = mine.collect::<Vec<_>>()[..] else { return None };
            let settled = members.len() == 3 && mine["membership"] == "voter";
            mine["id"].as_u64().filter(|id| settled && *id != old)
        });
        assert!(new > 3, "ids are never reused");
    }
    assert_eq!(cluster.nodes[lost].get("k").as_deref(), Some("v"));
    assert!(cluster.nodes[lost].put("k", "w"));
    assert_eq!(cluster.nodes[leader].get("k").as_deref(), Some("w"));
}

#[test]
fn an_embedded_store_can_become_a_cluster_of_servers() {
    let mut cluster = ServerCluster::init();
    let directory = cluster.nodes[0].directory.clone();
    std::fs::remove_dir_all(&directory).unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let cluster_id = runtime.block_on(async {
        let alone = axon_core::Cluster::open(&directory).await.unwrap();
        alone.store().put("since", "the first day").await.unwrap();
        let id = alone.status().unwrap().cluster_id.to_string();
        alone.shutdown().await.unwrap();
        id
    });
    drop(runtime);
    cluster.nodes.iter_mut().for_each(Node::run);
    cluster.settle();
    for node in &cluster.nodes {
        assert_eq!(node.get("since").as_deref(), Some("the first day"));
        assert_eq!(node.status().unwrap()["cluster_id"], cluster_id.as_str());
    }
}
