//! Tests a cluster of processes whose disks run full.
//!
//! The directory of each node is a small file system in memory, mounted in a namespace that ends with the
//! test. This needs Linux, and root or the permission to create user namespaces.
#![cfg(target_os = "linux")]

use crate::cluster::{NodeRequests, create_cluster, three_nodes};
use axon_testkit::harness::http::{Answer, Call, send_blocking};
use axon_testkit::harness::mount::Mount;
use axon_testkit::harness::node::Node;
use axon_testkit::harness::running::{Running, run_to_end};
use axon_testkit::server::WAIT_MAX;
use axon_testkit::within;
use serde_json::Value;
use std::fs;
use std::io::Write;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

/// Enough for a few log segments and the state.
const SIZE_MIB: usize = 160;

/// Runs the test at the path `test` again in a namespace where it may mount. Returns `true` inside it.
fn may_mount(test: &str) -> bool {
    let mut unshare = vec!["unshare", "--mount"];
    if !rustix::process::geteuid().is_root() {
        unshare.extend(["--user", "--map-root-user"]);
    }
    axon_testkit::rerun_isolated(test, &unshare)
}

/// Mounts a small file system over the directory of `node`, and moves the node's data into a directory on it.
fn mount(node: &mut Node) -> Mount {
    fs::create_dir(&node.directory).unwrap();
    let mount = Mount::over(&node.directory, SIZE_MIB).unwrap();
    node.directory.push("data");
    mount
}

fn is_low(node: &Node) -> bool {
    node.status().is_some_and(|status| status["disk"]["low"] == true)
}

/// Sends a request for a key. Returns 200 for 201.
fn request(node: &Node, method: &str, key: &str, body: &str) -> Option<Answer> {
    let mut answer = node.running().request(method, &format!("/v1/kv/{key}"), body)?;
    if answer.status == 201 {
        answer.status = 200;
    }
    Some(answer)
}

/// Fills the disk completely.
fn fill(node: &Node) {
    let path = node.directory.with_file_name("filler");
    let mut file = fs::OpenOptions::new().append(true).create(true).open(path).unwrap();
    for size in [1 << 20, 4 << 10, 1] {
        let part = vec![1; size];
        while file.write_all(&part).is_ok() {}
    }
}

fn free(node: &Node) {
    fs::remove_file(node.directory.with_file_name("filler")).unwrap();
}

/// Writes steadily through all nodes, and repeats each write until it is acknowledged.
struct WriteLoad {
    done: Arc<AtomicBool>,
    writer: JoinHandle<u64>,
}

impl WriteLoad {
    fn on(nodes: &[Node]) -> Self {
        let done = Arc::new(AtomicBool::new(false));
        let (stop, nodes) = (done.clone(), nodes.iter().map(|node| node.running().api));
        let nodes: Vec<SocketAddr> = nodes.collect();
        let writer = std::thread::spawn(move || {
            let (mut acknowledged, value) = (0, "v".repeat(16 << 10));
            for node in nodes.iter().cycle() {
                if stop.load(Ordering::Relaxed) {
                    break;
                }
                let path = format!("/v1/kv/load{acknowledged}");
                let put = Call::local("PUT", &path, &[], value.as_bytes());
                if let Ok(answer) = send_blocking(*node, put) {
                    match answer.status {
                        200 | 201 => acknowledged += 1,
                        // The disk is full or there is an election.
                        503 | 504 | 507 => {}
                        _ => panic!("{path} is answered {}", answer.brief()),
                    }
                }
                std::thread::sleep(Duration::from_millis(5));
            }
            acknowledged
        });
        Self { done, writer }
    }

    fn stop(self) -> u64 {
        self.done.store(true, Ordering::Relaxed);
        self.writer.join().unwrap()
    }
}

fn start(nodes: &mut [Node]) {
    create_cluster(&nodes[0]);
    nodes.iter_mut().for_each(Node::run);
    within(WAIT_MAX, "three voters", || {
        let voters = |node: &Node| Some(node.status()?["voters"].as_array()?.len());
        nodes.iter().all(|node| voters(node) == Some(3)).then_some(())
    });
}

/// Waits until each node has answered `method` with `status`; returns the last body.
#[track_caller]
fn all_answer(nodes: &[Node], method: &str, key: &str, status: u16) -> String {
    let mut last = String::new();
    for node in nodes {
        last = within(WAIT_MAX, &format!("{method} at {} answers {status}", node.name), || {
            let answer = request(node, method, key, "value")?;
            (answer.status == status).then(|| answer.text().to_owned())
        });
    }
    last
}

#[test]
#[ignore = "needs mounts: root, or user namespaces"]
fn full_disks_stop_only_writes_until_there_is_space_again() {
    if !may_mount("disk::full_disks_stop_only_writes_until_there_is_space_again") {
        return;
    }
    let root = tempfile::tempdir().unwrap();
    let mut nodes = three_nodes(root.path());
    let _mounts: Vec<Mount> = nodes.iter_mut().map(mount).collect();
    start(&mut nodes);
    all_answer(&nodes, "PUT", "before", 200);
    let load = WriteLoad::on(&nodes);

    // Only the leader's disk is full: the cluster continues to work.
    let leader = |nodes: &[Node]| {
        nodes.iter().position(|node| node.status().is_some_and(|s| s["raft_state"] == "leader"))
    };
    let full = within(WAIT_MAX, "a leader", || leader(&nodes));
    fill(&nodes[full]);
    within(WAIT_MAX, "the full node reports it", || is_low(&nodes[full]).then_some(()));
    let next = within(WAIT_MAX, "a new leader", || leader(&nodes).filter(|next| *next != full));
    for number in 0..30 {
        let answer = request(&nodes[number % 3], "PUT", &format!("key{number}"), "v").unwrap();
        assert_eq!(answer.status, 200, "{}", answer.text());
    }
    assert_eq!(request(&nodes[next], "GET", "key29", "").unwrap().status, 200);

    // All disks are full: writes are rejected, reads work on all nodes.
    within(WAIT_MAX, "all nodes report it", || {
        // A node that deletes old log segments has space again.
        nodes.iter().for_each(fill);
        nodes.iter().all(is_low).then_some(())
    });
    let problem: Value = serde_json::from_str(&all_answer(&nodes, "PUT", "rejected", 507)).unwrap();
    assert_eq!(
        (&problem["code"], &problem["outcome"]),
        (&"disk_full".into(), &"not_applied".into())
    );
    all_answer(&nodes, "GET", "key29", 200);
    all_answer(&nodes, "GET", "rejected", 404);
    let metrics = nodes[0].running().call("GET", "/metrics", "");
    assert!(metrics.contains("\naxon_disk_low 1\n"), "{metrics}");

    // The released reserves are used up too, and a killed node can still restart.
    nodes.iter().for_each(fill);
    let killed = (full + 1) % 3;
    nodes[killed].kill();
    nodes[killed].run();
    all_answer(&nodes, "GET", "key29", 200);
    all_answer(&nodes, "PUT", "rejected", 507);

    // Free space is enough; no restart is needed.
    nodes.iter().for_each(free);
    all_answer(&nodes, "PUT", "after", 200);
    all_answer(&nodes, "GET", "after", 200);
    let equal = || {
        let hashes: Vec<Value> =
            nodes.iter().filter_map(|node| Some(node.status()?["state_hash"].clone())).collect();
        (hashes.len() == 3 && hashes.iter().all(|hash| *hash == hashes[0])).then_some(())
    };
    let acknowledged = load.stop();
    within(WAIT_MAX, "the nodes are equal", equal);
    eprintln!("{acknowledged} writes were acknowledged under load");
    for number in 0..acknowledged {
        let answer = request(&nodes[0], "GET", &format!("load{number}"), "").unwrap();
        assert_eq!(answer.status, 200, "write {number} was acknowledged");
    }
    within(WAIT_MAX, "no disk is low", || (!nodes.iter().any(is_low)).then_some(()));
}

#[test]
#[ignore = "needs mounts: root, or user namespaces"]
fn a_restore_onto_too_small_a_disk_names_the_space_that_it_needs() {
    if !may_mount("disk::a_restore_onto_too_small_a_disk_names_the_space_that_it_needs") {
        return;
    }
    let root = tempfile::tempdir().unwrap();
    let path = |name: &str| root.path().join(name).display().to_string();
    for name in ["archive", "small"] {
        fs::create_dir(path(name)).unwrap();
    }
    let _mount = Mount::over(&root.path().join("small"), 12).unwrap();

    // The archive has these values in its log, and the file has them as rows.
    let archive = ["--archive", &path("archive"), "--archive-plaintext"];
    let serving = ["--archive-local", "--archive-interval", "100ms", "--listen", "127.0.0.1:0"];
    let flags = [&archive[..], &serving].concat();
    let node = Running::create(&["--name", "n1", "--data-dir", &path("data")], &flags);
    let archived =
        || node.get_json("/v1/status")?["archive"]["windows"][0]["to"]["revision"].as_u64();
    within(WAIT_MAX, "the first base backup is archived", archived);
    for number in 0..16 {
        node.call("PUT", &format!("/v1/kv/{number}"), &"v".repeat(1 << 20));
    }
    within(WAIT_MAX, "all values are archived", || archived().filter(|revision| *revision > 16));
    fs::write(path("file"), node.request("GET", "/v1/backup", "").unwrap().body).unwrap();

    for source in [[&archive[..], &["--at", "latest"]].concat(), vec!["--from", &path("file")]] {
        let restore = ["restore", "--name", "n1", "--data-dir", &path("small/data")];
        let (code, _, error) = run_to_end(&[&restore[..], &source].concat());
        assert!(code != 0 && error.contains("MiB are needed"), "{error}");
    }
}

#[test]
#[ignore = "needs mounts: root, or user namespaces"]
fn a_directory_in_memory_is_no_backup() {
    if !may_mount("disk::a_directory_in_memory_is_no_backup") {
        return;
    }
    let root = tempfile::tempdir().unwrap();
    let path = |name: &str| root.path().join(name).display().to_string();
    fs::create_dir(path("run")).unwrap();
    let _mount = Mount::over(&root.path().join("run"), 12).unwrap();

    let archive = path("run/archive");
    let flags = ["--archive", &archive, "--archive-plaintext", "--listen", "127.0.0.1:0"];
    let node = Running::create(&["--name", "n1", "--data-dir", &path("data")], &flags);
    within(WAIT_MAX, "the node asks for the volume", || {
        node.get_json("/v1/status")?.to_string().contains("mount its volume").then_some(())
    });
    assert!(!fs::exists(archive).unwrap());
}
