//! Honest clients that together want more memory than a node has. They wait, and are all served.

use super::SecuredCluster;
use axon_testkit::gateway::encoded;
use axon_testkit::harness::http::{Call, Client, HttpPool, RawConnection};
use axon_testkit::harness::proc::cpu;
use axon_testkit::{DEADLINE, until};
use futures_util::future::join_all;
use serde_json::{Value, json};
use std::time::Duration;

/// Leaves 8 MiB for responses: two pages, or five of the largest values.
const TINY: [&str; 4] = ["--client-memory-bytes", "64MiB", "--request-timeout", "1m"];
const USERS: [&str; 3] = ["one", "two", "three"];

async fn cluster() -> SecuredCluster {
    let mut cluster = SecuredCluster::start(&TINY).await;
    for user in USERS {
        cluster.add_user(user, &json!([{"allow": "read"}, {"allow": "write"}])).await;
    }
    cluster.ok("root", "PUT", "/v1/kv/large", &json!("v".repeat(500_000))).await;
    cluster
}

/// Returns a transaction like Kubernetes's update of an object.
fn update() -> Value {
    let key = encoded("a/pod");
    json!({
        "compare": [{"key": key, "target": "MOD", "mod_revision": 0}],
        "success": [{"request_put": {"key": key}}],
        "failure": [{"request_range": {"key": key}}],
    })
}

/// Returns the value of the series `name` for the budget of responses.
async fn metric(cluster: &SecuredCluster, name: &str) -> f64 {
    let metrics = cluster.call("root", "GET", "/metrics", "").await;
    let series = format!(r#"{name}{{budget="response_bytes"}} "#);
    metrics.text().lines().find_map(|line| line.strip_prefix(&series)).unwrap().parse().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn clients_that_read_their_responses_are_never_disconnected() {
    let cluster = cluster().await;
    let waiters = json!({"key": encoded("a/"), "range_end": encoded("a0"), "limit": 1});
    let lock = json!({"success": [
        {"request_put": {"key": encoded("a/waiter")}},
        {"request_range": waiters},
    ]});
    let get = json!({"success": [{"request_range": {"key": encoded("large")}}]});
    let requests = [
        ("POST", "/v3/kv/txn", update().to_string(), 20),
        ("POST", "/v3/kv/txn", lock.to_string(), 10),
        ("POST", "/v3/kv/txn", get.to_string(), 3),
        ("GET", "/v1/kv?prefix=a/", String::new(), 10),
        ("GET", "/v1/kv/large", String::new(), 10),
    ];

    let http = HttpPool::default();
    let mut calls = Vec::new();
    for user in USERS {
        for (method, path, body, count) in &requests {
            let call = Call::local(method, path, &cluster.headers(user), body.as_bytes());
            calls.extend(vec![call.wait_max(DEADLINE); *count]);
        }
    }

    for answer in join_all(calls.into_iter().map(|call| http.send(cluster.node.api, call))).await {
        let answer = answer.unwrap_or_else(|missing| panic!("{}", missing.reason));
        assert_eq!(answer.status, 200, "{}", answer.brief());
    }
    assert!(metric(&cluster, "axon_budget_evictions_total").await < 1.0);
}

/// Requests more of the large value than the share of `user` holds, and reads nothing.
async fn stop_reading(cluster: &SecuredCluster, user: &str) -> Vec<RawConnection> {
    let mut connections = Vec::new();
    for _ in 0..16 {
        let mut connection = RawConnection::to(cluster.node.api).await;
        connection.send_request("GET", "/v1/kv/large", &cluster.headers(user), b"").await;
        connections.push(connection);
    }
    connections
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "expensive"]
async fn unread_responses_delay_no_small_transaction_and_their_eviction_is_logged() {
    let cluster = cluster().await;
    let _unread = stop_reading(&cluster, "one").await;
    let is_full = async || (metric(&cluster, "axon_budget_used").await > 5.5e6).then_some(());
    until("the user has its whole share", is_full).await;

    cluster.ok("one", "POST", "/v3/kv/txn", &update()).await;
    cluster.ok("one", "POST", "/v1/txn", &json!({"success": [{"get": {"key": "a/pod"}}]})).await;

    // A page does not fit beside the unread responses.
    cluster.ok("two", "GET", "/v1/kv?prefix=a/", &Value::Null).await;
    cluster.node.logged("client=user one");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_change_is_encoded_once_for_all_its_watchers() {
    let cluster = SecuredCluster::start(&[]).await;

    // Returns the node's CPU time for a put that so many clients watch.
    let cost = async |watchers: usize| {
        let path = format!("/v1/watch?key={watchers}");
        let headers = cluster.headers("root");
        let open = |_| Client::to(cluster.node.api).open(&path, &headers);
        let mut watches = join_all((0..watchers).map(open)).await;

        let before = cpu(cluster.node.pid()).unwrap();
        cluster.ok("root", "PUT", &format!("/v1/kv/{watchers}"), &json!("v".repeat(1 << 20))).await;
        for (_, watch) in &mut watches {
            assert_eq!(watch.skip_progress().await.name, "change");
        }
        cpu(cluster.node.pid()).unwrap().saturating_sub(before)
    };

    // CPU time is counted in ticks of 10 ms, and rounded down.
    let one = cost(1).await + Duration::from_millis(10);
    let many = cost(40).await;
    println!("{one:?} with one watcher, {many:?} with 40");
    assert!(many < 10 * one, "{one:?} with one watcher, {many:?} with 40");
}
