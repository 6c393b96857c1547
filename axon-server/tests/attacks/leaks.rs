//! Whoever has lost its credentials, or never had the right ones, stays outside.

use super::SecuredCluster;
use crate::access::private;
use axon_testkit::harness::http::{Client, RawConnection};
use axon_testkit::harness::running::Running;
use axon_testkit::until;
use rustix::process::Signal;
use serde_json::{Value, json};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_user_writes_nothing_at_a_replica_that_was_paused() {
    let cluster = SecuredCluster::start(&[]).await;
    let follower = cluster.join("n2", &["--read-replica"]);
    let head = format!(
        "host: localhost\r\nauthorization: {}\r\ncontent-type: application/json",
        cluster.tokens["other"]
    );

    let requests = [
        ("PUT /v1/kv/b/1", "{}"),
        ("PUT /kv/b/2", r#"{"value":"v"}"#),
        ("POST /v1/txn", r#"{"success":[{"get":{"key":"b/1"}}]}"#),
        ("POST /v1/batch", r#"{"op":{"put":{"key":"b/3","value":"v"}}}"#),
        ("POST /v3/kv/put", r#"{"key":"Yi80"}"#),
        ("POST /v1/leases", r#"{"ttl":60}"#),
        ("POST /v1/elections/b/5", r#"{"value":"v"}"#),
    ];
    let mut clients = Vec::new();
    for _ in requests {
        clients.push(served_client(&cluster, &follower).await);
    }

    let last = cluster.ok("root", "PUT", "/v1/kv/last", &json!(1)).await;
    follower.signal(Signal::STOP);
    cluster.ok("root", "DELETE", "/v1/users/other", &Value::Null).await;
    for (client, (request, body)) in clients.iter_mut().zip(requests) {
        let length = body.len();
        let request =
            format!("{request} HTTP/1.1\r\n{head}\r\ncontent-length: {length}\r\n\r\n{body}");
        client.send(request.as_bytes()).await;
    }
    follower.signal(Signal::CONT);

    for (client, (request, _)) in clients.iter_mut().zip(requests) {
        let answer = client.answer().await.unwrap();
        let is_refused = answer.status == 401 || answer.text().contains(r#""status":401"#);
        assert!(is_refused, "{request}: {}", answer.text());
    }

    let status = cluster.ok("root", "GET", "/v1/status", &Value::Null).await;
    assert_eq!(status["revision"], last["revision"], "nothing was written");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_header_of_a_write_at_a_lagging_replica_has_the_writes_before_it() {
    let cluster = SecuredCluster::start(&[]).await;
    let follower = cluster.join("n2", &["--read-replica"]);
    let value = "v".repeat(500 << 10);
    let body = r#"{"TTL":60}"#;
    let grant = format!(
        "POST /v3/lease/grant HTTP/1.1\r\nhost: localhost\r\nauthorization: {}\r\n\
         content-length: {}\r\n\r\n{body}",
        cluster.tokens["other"],
        body.len()
    );

    for _ in 0..5 {
        let mut client = served_client(&cluster, &follower).await;
        follower.signal(Signal::STOP);
        let mut written = Value::Null;
        for _ in 0..8 {
            written = cluster.call("other", "PUT", "/v1/kv/b/1", &value).await.json();
        }
        client.send(grant.as_bytes()).await;
        follower.signal(Signal::CONT);

        let granted = client.answer().await.unwrap().json();
        assert_eq!(granted["header"]["revision"], written["revision"].to_string(), "{granted}");
    }
}

/// Returns a connection on which `node` has just applied a write of the user `other`.
async fn served_client(cluster: &SecuredCluster, node: &Running) -> RawConnection {
    until("the node serves", async || {
        let mut client = RawConnection::to(node.api).await;
        let answer = client.call_with("PUT", "/v1/kv/b/0", &cluster.headers("other"), b"v").await;
        (answer.status < 300).then_some(client)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_named_token_creates_no_successor_and_outlasts_a_sign_out() {
    let mut cluster = SecuredCluster::start(&[]).await;
    let created = cluster
        .ok("other", "POST", "/v1/tokens", &json!({"name": "ci", "expires_in_days": 1}))
        .await;
    cluster.tokens.insert("ci", format!("Bearer {}", created["token"].as_str().unwrap()));

    cluster.ok("ci", "POST", "/v1/logout", &Value::Null).await;
    cluster.ok("ci", "PUT", "/v1/kv/b/1", &json!(1)).await;

    let successor = json!({"name": "mine", "expires_in_days": 3650}).to_string();
    cluster.call("ci", "POST", "/v1/tokens", &successor).await.assert_problem(403, "forbidden");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_token_of_a_node_neither_forges_an_actor_nor_acts_as_the_launcher() {
    const TOKEN: &str = "5b24d1e0937ab5c2f84686a3f7d0c1e9";

    let mut cluster = SecuredCluster::start(&[]).await;
    let file = private(&cluster.root.path().join("token"), TOKEN);
    cluster.node = {
        cluster.node.kill();
        cluster.start_node("n1", &["--token-file", &file])
    };
    cluster.tokens.insert("owner", format!("Bearer {TOKEN}"));
    cluster.node.call("GET", "/readyz", "");

    let settings = cluster.ok("owner", "GET", "/api/v1/alerts", &Value::Null).await.to_string();
    let headers = [cluster.headers("owner"), vec![("x-axon-actor", "root")]].concat();
    let mut client = Client::to(cluster.node.api);
    assert_eq!(
        client.call_with("PUT", "/api/v1/alerts", &headers, settings.as_bytes()).await.status,
        200
    );

    let page = cluster.ok("owner", "GET", "/api/v1/events", &Value::Null).await;
    let actors: Vec<_> =
        page["events"].as_array().unwrap().iter().map(|event| &event["actor"]).collect();
    assert!(actors.contains(&&json!("api")) && !actors.contains(&&json!("root")), "{page}");

    cluster
        .call("owner", "POST", "/api/v1/reports/n1", "{}")
        .await
        .assert_problem(403, "forbidden");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_monitors_see_the_checks_of_readiness() {
    let cluster = SecuredCluster::start(&[]).await;
    for (user, sees_leader) in [("", false), ("reader", false), ("root", true)] {
        let health = cluster.ok(user, "GET", "/readyz?verbose", &Value::Null).await;
        assert_eq!(health.to_string().contains("leader"), sees_leader, "{user}: {health}");
    }
}
