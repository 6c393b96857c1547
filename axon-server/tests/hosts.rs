//! Tests what operators meet on real hosts: orchestrators, changing members, and neighbors that fail.

use axon_testkit::harness::cluster::write_secret;
use axon_testkit::harness::http::{Answer, Call, Client, RawConnection, send_blocking};
use axon_testkit::harness::running::{Running, program, run_to_end, wait};
use axon_testkit::ports;
use axon_testkit::server::WAIT_MAX;
use axon_testkit::within;
use rustix::process::{Pid, Signal, geteuid, kill_process};
use serde_json::{Value, json};
use std::fs::{self, Permissions};
use std::io::Write;
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, Instant};

/// The directories and ports of up to five nodes, numbered from 1.
pub struct TestHosts {
    root: tempfile::TempDir,
    base: u16,
}

impl TestHosts {
    pub fn new() -> Self {
        Self { root: tempfile::tempdir().unwrap(), base: ports::find(5).unwrap() }
    }

    pub fn address(&self, node: u16, offset: u16) -> String {
        format!("127.0.0.1:{}", self.base + (node - 1) * ports::STEP + offset)
    }

    pub fn path(&self, name: impl std::fmt::Display) -> String {
        format!("{}/{name}", self.root.path().display())
    }

    /// Returns the flag that lists the nodes 1 to `count`.
    pub fn members(&self, count: u16) -> String {
        let peers: Vec<String> = (1..=count).map(|node| self.address(node, 1)).collect();
        format!("--members {}", peers.join(","))
    }

    pub fn line(&self, verb: &str, node: u16, flags: &str) -> String {
        let (directory, listen) = (self.path(node), self.address(node, 0));
        format!("{verb} --name node{node} --data-dir {directory} --listen {listen} {flags}")
    }

    pub fn init(&self, node: u16, flags: &str) {
        assert_eq!(run_to_end(&words(&self.line("init", node, flags))).0, 0);
    }

    pub fn run(&self, node: u16, flags: &str) -> Running {
        Running::start(&words(&self.line("run", node, flags)))
    }

    /// Creates the cluster of the first node, which runs with `flags`.
    #[track_caller]
    pub fn create(&self, flags: &str) {
        create_listed_cluster(&self.address(1, 1), flags);
    }

    /// Starts the nodes 1 to 3 with further `flags`, and waits until they vote. The first one leads.
    pub fn three(&self, flags: &str) -> [Running; 3] {
        let nodes = [1, 2, 3].map(|node| self.run(node, &format!("{} {flags}", self.members(3))));
        self.create(flags);
        for node in &nodes {
            until_voters(node, 3);
        }
        nodes
    }
}

/// Creates the cluster of the node at the address `peer`, which runs with `node_flags`.
#[track_caller]
pub fn create_listed_cluster(peer: &str, node_flags: &str) {
    let node_flags = words(node_flags);
    let secret = node_flags.windows(2).find(|pair| pair[0] == "--secret-file").unwrap_or_default();

    let create = ["create-cluster", "--members", peer, "--wait", "1m"];
    let (code, _, error) = run_to_end(&[&create[..], secret].concat());
    assert_eq!(code, 0, "{error}");
}

pub fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

/// Waits until the status of `node` is as `wanted`, and returns it.
#[track_caller]
pub fn until_status(node: &Running, what: &str, wanted: impl Fn(&Value) -> bool) -> Value {
    within(WAIT_MAX, what, || node.get_json("/v1/status").filter(&wanted))
}

#[track_caller]
pub fn until_voters(node: &Running, count: usize) -> Value {
    node.call("GET", "/readyz", "");
    until_status(node, &format!("{count} voters"), |status| {
        status["voters"].as_array().unwrap().len() == count && status["joint"] == false
    })
}

#[track_caller]
pub fn until_finding(node: &Running, kind: &str, part: &str) {
    until_status(node, &format!("the finding {kind} with {part:?}"), |status| {
        let mut findings = status["health"]["findings"].as_array().into_iter().flatten();
        findings.any(|it| it["kind"] == kind && it["text"].as_str().unwrap().contains(part))
    });
    assert!(node.call("GET", "/metrics", "").contains(&format!("axon_finding{{kind=\"{kind}\",")));
    node.logged(kind);
}

#[test]
#[ignore = "slow"]
fn a_log_that_is_closed_or_not_read_drops_lines_and_stops_nothing() {
    for is_closed in [true, false] {
        let hosts = TestHosts::new();
        hosts.init(1, "");
        let mut node = program(&words(&hosts.line("run", 1, "--access-log"))).spawn().unwrap();
        let _reader = node.stderr.take().filter(|_| !is_closed);
        let api = hosts.address(1, 0).parse().unwrap();
        let call = |method, path| {
            let call = Call::local(method, path, &[], b"v").wait_max(Duration::from_secs(5));
            send_blocking(api, call).ok()
        };
        let outcome = std::panic::catch_unwind(|| {
            within(WAIT_MAX, "a put", || call("PUT", "/v1/kv/k").filter(Answer::is_success));
            // Three times as many lines as the buffer holds.
            let has_dropped = (0..100).any(|_| {
                (0..200).for_each(|_| assert_eq!(call("GET", "/readyz").unwrap().status, 200));
                let metrics = call("GET", "/metrics").unwrap();
                metrics.metric("axon_logging_dropped_lines_total").is_some_and(|count| count > 0.0)
            });
            assert!(has_dropped);
            assert_eq!(call("PUT", "/v1/kv/k").unwrap().status, 200);
        });
        kill_process(Pid::from_child(&node), Signal::TERM).unwrap();
        assert!(wait(&mut node).success() && outcome.is_ok(), "closed: {is_closed}");
    }
}

#[test]
fn clusters_behind_one_list_take_no_writes_until_one_is_left() {
    let hosts = TestHosts::new();
    let mut nodes = [1, 2, 3].map(|node| {
        // As from a template, for two of them.
        hosts.init(node, &format!("--cluster-id {:032}", node.min(2)));
        hosts.run(node, &hosts.members(3))
    });
    for node in &nodes {
        let answer = within(WAIT_MAX, "the node is not ready", || {
            let answer = node.request("GET", "/readyz", "");
            answer.filter(|answer| answer.text().contains("different clusters"))
        });
        let reason = answer.text();
        assert!(reason.contains("run `axon doctor`"), "{reason}");
        assert_eq!(node.request("PUT", "/v1/kv/k", "v").unwrap().status, 503);
    }
    // A node does not forget it while the others are down.
    nodes.iter_mut().for_each(Running::kill);
    nodes[2] = hosts.run(3, &hosts.members(3));
    assert_eq!(nodes[2].request("PUT", "/v1/kv/k", "v").unwrap().status, 503);
    nodes[0] = hosts.run(1, &hosts.members(3));
    let kept = until_status(&nodes[2], "a status", |_| true)["cluster_id"].clone();
    until_finding(&nodes[2], "other_cluster", &hosts.address(2, 1));
    let restart_empty = |running: &mut Running, node| {
        running.kill();
        fs::remove_dir_all(hosts.path(node)).unwrap();
        *running = hosts.run(node, &hosts.members(3));
    };
    // The second must not join the first, which it asks first.
    restart_empty(&mut nodes[1], 2);
    nodes[1].logged("not a member yet");
    restart_empty(&mut nodes[0], 1);
    for node in &nodes {
        assert_eq!(until_voters(node, 3)["cluster_id"], kept);
        node.call("PUT", "/v1/kv/k", "v");
    }
}

#[test]
#[ignore = "expensive"]
fn members_are_promoted_removed_by_name_and_missed() {
    let hosts = TestHosts::new();
    let [first, mut second, mut third] = hosts.three("");
    let join = format!("--join {}", hosts.address(1, 1));
    let mut fourth = hosts.run(4, &join);
    until_status(&fourth, "a standby", |status| status["membership"] == "standby");
    second.call("POST", "/v1/members/node4/promote", "");
    until_voters(&first, 4);
    fourth.kill();
    until_finding(&first, "no_fault_tolerance", "node4 cannot write");
    second.call("DELETE", "/v1/members/node4", "");
    until_status(&first, "healthy", |status| status["health"]["state"] == "healthy");
    until_status(&first, "a vacancy", |status| {
        status["health"]["findings"].to_string().contains("3 of 4 voters")
    });

    // A member that is removed through itself answers first, in both APIs.
    let id = |node: &Running| until_status(node, "a status", |_| true)["node_id"].clone();
    let (path, body) = (format!("/v1/members/{}", id(&third)), json!({ "ID": id(&second) }));
    assert_eq!(third.request("DELETE", &path, "").unwrap().status, 200);
    let removed = second.request("POST", "/v3/cluster/member/remove", &body.to_string());
    assert_eq!(removed.unwrap().status, 200);
    assert_eq!((third.exit_code(), second.exit_code()), (Some(4), Some(4)));
    until_finding(&first, "membership_differs", "which is not a member");
}

#[test]
fn a_number_that_is_an_id_and_another_name_removes_nobody() {
    let hosts = TestHosts::new();
    let first =
        hosts.line("run", 1, &format!("{} --voters 2", hosts.members(1))).replace("node1", "2");
    let first = Running::start(&words(&first));
    hosts.create("");
    let second = hosts.run(2, &format!("--join {}", hosts.address(1, 1)));
    until_voters(&second, 2);
    assert_eq!(first.request("DELETE", "/v1/members/2", "").unwrap().status, 409);

    first.call("DELETE", "/v1/members/id:2", "");
    assert_eq!(until_voters(&first, 1)["voters"][0], 1);
}

#[test]
fn a_lease_ends_while_leadership_keeps_moving() {
    let hosts = TestHosts::new();
    let nodes = hosts.three("");
    let begun = Instant::now();
    nodes[0].call("POST", "/v3/lease/grant", r#"{"ID": 7, "TTL": 3}"#);
    nodes[0].call("PUT", "/v1/kv/k?lease=7", "v");
    within(WAIT_MAX, "the key is gone", || {
        nodes[0].call("POST", "/v1/leader/transfer", "");
        // The length of a term.
        std::thread::sleep(Duration::from_millis(150));
        nodes[0].request("GET", "/v1/kv/k", "").filter(|answer| answer.status == 404)
    });
    assert!(begun.elapsed() >= Duration::from_secs(3));
}

#[tokio::test]
async fn streams_outlast_an_election_and_end_without_a_quorum() {
    let hosts = TestHosts::new();
    let [mut first, mut second, third] = hosts.three("");
    let accept = [("accept", "text/event-stream")];
    let (head, mut watch) = Client::to(third.api).open("/v1/watch?progress=1", &accept).await;
    let (election, mut leaders) = Client::to(third.api).open("/v1/elections/e", &accept).await;
    assert_eq!((head.status, election.status), (200, 200));
    first.kill();
    third.call("PUT", "/v1/kv/k", "after an election");
    let seen = watch.until("a change", |event| event.name == "change").await;
    assert!(seen.iter().all(|event| event.name != "error"));
    second.kill();
    for stream in [&mut watch, &mut leaders] {
        let error = stream.until("an error", |event| event.name == "error").await.pop().unwrap();
        assert!(error.data.to_string().contains("no_quorum"));
    }
    assert_eq!(head.header("x-accel-buffering"), Some("no"), "nginx would hold the events back");
}

#[tokio::test]
async fn an_event_source_gets_no_error_status_without_a_quorum() {
    let hosts = TestHosts::new();
    let [mut first, mut second, third] = hosts.three("");
    first.kill();
    second.kill();
    within(WAIT_MAX, "the quorum is lost", || {
        third.request("GET", "/v1/kv/k", "").filter(|answer| answer.status == 503)
    });

    let accept = [("accept", "text/event-stream")];
    for path in ["/v1/watch", "/v1/watch?from=1", "/v1/watch?initial=true", "/v1/elections/e"] {
        let (head, mut stream) = Client::to(third.api).open(path, &accept).await;
        assert_eq!(head.status, 200, "{path}");
        assert_eq!(head.header("content-type"), Some("text/event-stream"), "{path}");

        let error = stream.until("an error", |event| event.name == "error").await.pop().unwrap();
        assert_eq!(error.data["retryable"], true, "{path}: {}", error.data);
        assert!(stream.event().await.is_none(), "{path}");
    }

    // Other clients still get the status, and so does a request that can never succeed.
    let (head, _) = Client::to(third.api).open("/v1/watch", &[]).await;
    assert_eq!(head.status, 503);
    let (head, _) = Client::to(third.api).open("/v1/watch?from=0", &accept).await;
    assert_eq!(head.status, 400);
}

#[test]
fn a_stopping_node_does_not_wait_for_its_clients() {
    let hosts = TestHosts::new();
    let [mut leader, other, _third] = hosts.three("");
    other.call("POST", "/v1/locks/l", r#"{"ttl":60}"#);
    let mut silent = TcpStream::connect(leader.api).unwrap();
    write!(silent, "PUT /v1/kv/k HTTP/1.1\r\nhost: localhost\r\ncontent-length: 9\r\n\r\n")
        .unwrap();
    let api = leader.api;
    let wait = Call::local("POST", "/v1/locks/l", &[], br#"{"ttl":60,"wait":50}"#);
    let waiter = std::thread::spawn(move || send_blocking(api, wait));
    let queue = || other.get_json("/v1/locks/l").map(|lock| lock["queue"].clone());
    within(WAIT_MAX, "the client waits", || queue().filter(|queue| *queue != json!([])));
    let begun = Instant::now();
    leader.signal(Signal::TERM);
    assert_eq!(leader.exit_code(), Some(0));
    // About a second. The bound allows for a busy machine.
    assert!(begun.elapsed() < Duration::from_secs(8), "{:?}", begun.elapsed());
    assert_eq!(waiter.join().unwrap().unwrap().status, 503);
    within(WAIT_MAX, "the waiter has left", || queue().filter(|queue| *queue == json!([])));
}

#[tokio::test]
async fn a_single_node_runs_as_an_orchestrator_starts_it() {
    let hosts = TestHosts::new();
    let secret = hosts.path("secret");
    write_secret(secret.as_ref()).unwrap();
    // Only root can create a file of root.
    let mode = if geteuid().is_root() { 0o440 } else { 0o400 };
    fs::set_permissions(&secret, Permissions::from_mode(mode)).unwrap();
    let flags = format!("{} --secret-file {secret} --public-hosts axon.example", hosts.members(1));
    let line =
        hosts.line("run", 1, &flags).replace("node1", "axon-0.axon.production.svc.cluster.local");
    let mut node = Running::start(&words(&line));
    hosts.create(&flags);
    node.call("PUT", "/v1/kv/k", "v");
    node.signal(Signal::HUP);
    node.logged("reloaded --secret-file");
    node.kill();
    let node = Running::start(&words(&line));
    assert_eq!(node.call("GET", "/v1/kv/k", ""), "v");
    for (host, status) in [("axon.example", 200), ("other.example", 403)] {
        let mut connection = RawConnection::to(node.api).await;
        let answer = connection.call_with("GET", &format!("http://{host}/livez"), &[], b"").await;
        assert_eq!(answer.status, status, "{host}");
    }
}

#[test]
fn a_restore_lists_the_tokens_that_it_brings_back_and_can_drop_them() {
    let hosts = TestHosts::new();
    let secret = hosts.path("secret");
    let backup = hosts.path("backup");
    write_secret(secret.as_ref()).unwrap();
    hosts.init(1, "");
    let flags = format!("--secret-file {secret}");
    let node = hosts.run(1, &flags);
    // Returns the `authorization` header for the token in the response, if there is one.
    let send = |node: &Running, method, path, bearer: &str, body: Value| {
        let mut headers = vec![("content-type", "application/json")];
        if !bearer.is_empty() {
            headers.push(("authorization", bearer));
        }
        let answer = within(WAIT_MAX, path, || {
            node.request_with(method, path, &headers, &body.to_string()).filter(Answer::is_success)
        });
        format!("Bearer {}", answer.json()["token"].as_str().unwrap_or_default())
    };
    let permissions =
        json!([{ "allow": "admin" }, { "allow": "operator" }, { "allow": "read", "prefix": "" }]);
    send(&node, "PUT", "/v1/roles/backup", "", json!({ "permissions": permissions }));
    let password = "a long password";
    send(&node, "PUT", "/v1/users/ann", "", json!({ "password": password, "roles": ["backup"] }));
    let login = json!({ "user": "ann", "password": password });
    let login_token = send(&node, "POST", "/v1/login", "", login.clone());
    let ci = send(&node, "POST", "/v1/tokens", &login_token, json!({ "name": "ci" }));
    let ci = [("authorization", ci.as_str())];
    fs::write(&backup, node.request_with("GET", "/v1/backup", &ci, "").unwrap().body).unwrap();

    for (node, flag, listed, status) in
        [(2, "", "tokens: ann/ci\nlogin tokens: 1", 200), (3, "--drop-tokens", "tokens: none", 401)]
    {
        let directory = hosts.path(node);
        let line = format!(
            "restore --name node{node} --data-dir {directory} --from {backup} --users then {flag}"
        );
        let (_, out, err) = run_to_end(&words(&line));
        assert!(out.contains("users: ann") && out.contains(listed), "{out}{err}");
        let restored = hosts.run(node, &flags);
        send(&restored, "POST", "/v1/login", "", login.clone());
        assert_eq!(restored.request_with("GET", "/v1/me", &ci, "").unwrap().status, status);
    }
}

#[test]
fn a_read_replica_never_votes_a_reluctant_voter_follows_and_the_dead_are_removed() {
    let hosts = TestHosts::new();
    let flags = format!("{} --remove-after 5s", hosts.members(3));
    let first = hosts.run(1, &format!("{flags} --prefer-follower"));
    let [second, mut third] = [2, 3].map(|node| hosts.run(node, &flags));
    hosts.create("");
    let mut reader = hosts.run(4, &format!("{flags} --read-replica"));
    until_voters(&second, 3);
    until_status(&first, "another leader", |status| {
        status["leader"]["name"].as_str().is_some_and(|leader| leader != "node1")
    });
    reader.call("PUT", "/v1/kv/k", "v");
    assert_eq!(until_voters(&reader, 3)["membership"], "learner");
    third.kill();
    reader.kill();
    let status = until_status(&second, "the learner is removed", |it| it["learners"] == json!([]));
    assert_eq!(status["voters"].as_array().unwrap().len(), 3, "a dead voter stays");
}
