//! What happens to a node shows in its logs and its metrics, whichever API was used.

use super::SecuredCluster;
use axon_testkit::harness::http::{Client, RawConnection};
use serde_json::{Value, json};

/// Waits for a line of the log that has all `parts`.
#[track_caller]
fn assert_logged(cluster: &SecuredCluster, parts: &[&str]) {
    let lines = cluster.node.logged(parts[0]);
    let has_all = |line: &String| parts.iter().all(|part| line.contains(part));
    assert!(lines.iter().any(has_all), "no line has {parts:?}");
}

async fn assert_metrics(cluster: &SecuredCluster, lines: &[&str]) {
    let page = cluster.call("root", "GET", "/metrics", "").await;
    for line in lines {
        assert!(page.text().lines().any(|known| known == *line), "{line}: {}", page.text());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn administration_over_etcds_api_is_audited() {
    let cluster = SecuredCluster::start(&[]).await;
    for (path, body, action) in [
        ("maintenance/snapshot", "{}", "backup"),
        ("kv/compaction", r#"{"revision":1}"#, "compact"),
        ("cluster/member/remove", r#"{"ID":99}"#, "remove_member"),
        ("cluster/member/promote", r#"{"ID":99}"#, "promote_member"),
        ("maintenance/transfer-leadership", r#"{"targetID":99}"#, "transfer_leadership"),
    ] {
        cluster.call("root", "POST", &format!("/v3/{path}"), body).await;
        assert_logged(&cluster, &[&format!("action=\"{action}\""), "axon_audit", "user=\"root\""]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_undo_is_audited_with_its_revisions() {
    let cluster = SecuredCluster::start(&[]).await;
    cluster.ok("other", "PUT", "/v1/kv/b/1", &json!(1)).await;
    cluster.ok("other", "POST", "/v1/undo?revision=2&prefix=b/", &Value::Null).await;
    assert_logged(&cluster, &[r#"action="undo""#, r#"object="revision=2 new_revision=3""#]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_users_and_roles_of_a_migration_are_audited() {
    let cluster = SecuredCluster::start(&[]).await;
    let begin = json!({"source": {"id": "1", "start_revision": 1}, "revision": 1});
    cluster.ok("root", "POST", "/v1/migration/begin", &begin).await;

    let users = json!({"app": {"password_hash": null, "roles": ["apps"]}});
    let finish = json!({"revision": 1, "users": users, "roles": {"apps": []}});
    cluster.ok("root", "POST", "/v1/migration/finish", &finish).await;

    for entry in [r#"action="put_user" object="app""#, r#"action="put_role" object="apps""#] {
        assert_logged(&cluster, &[entry, "/v1/migration/finish", r#"user="root""#]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_method_of_etcds_api_is_counted_with_its_outcome() {
    let cluster = SecuredCluster::start(&[]).await;
    // Puts the key `a/`.
    let put = [0, 0, 0, 0, 4, 0x0a, 2, b'a', b'/'];
    for user in ["writer", "writer", "reader"] {
        let headers = [cluster.headers(user), vec![("content-type", "application/grpc")]].concat();
        let mut client = Client::to(cluster.node.api);
        client.call_with("POST", "/etcdserverpb.KV/Put", &headers, &put).await;
    }
    let series = r#"axon_http_requests_total{method="POST",route="/etcdserverpb.KV/Put",status="#;
    assert_metrics(&cluster, &[&format!("{series}\"200\"}} 2"), &format!("{series}\"403\"}} 1")])
        .await;
    let counters = cluster.ok("root", "GET", "/v1/counters", &Value::Null).await;
    assert_eq!(counters["writes"][u64::MAX.to_string()], 2, "{counters}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_handshake_is_logged_and_counted() {
    let cluster = SecuredCluster::start(&[]).await;
    let mut client = RawConnection::to(cluster.node.api).await;
    client.send(b"\x16\x03\x01\x00\x04none").await;
    client.closed().await;
    assert_logged(&cluster, &["handshake", "127.0.0.1"]);
    assert_metrics(&cluster, &[r#"axon_tls_handshake_failures_total{reason="other"} 1"#]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_refusal_of_a_user_is_logged_among_the_noise_of_others() {
    let cluster = SecuredCluster::start(&[]).await;
    let mut unauthenticated = Client::to(cluster.node.api);
    for _ in 0..200 {
        assert_eq!(unauthenticated.call("GET", "/v1/users", "").await.status, 401);
        cluster
            .call("other", "DELETE", &format!("/v1/tokens/other/{}", "x".repeat(9_000)), "")
            .await;
    }
    assert_eq!(cluster.call("reader", "GET", "/v1/users", "").await.status, 403);
    assert_logged(
        &cluster,
        &["user=\"reader\" address=127.0.0.1 route=\"GET /v1/users\"", "refused"],
    );
    let bytes: usize = cluster.node.logged("refused").iter().map(String::len).sum();
    assert!(bytes < 50_000, "the log has {bytes} bytes");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_usage_and_the_logs_tell_who_does_what() {
    let mut cluster = SecuredCluster::start(&["--slow-request", "0ms", "--access-log"]).await;
    cluster
        .add_user("monitor", &json!([{"allow": "monitor"}, {"allow": "read", "prefix": "a/"}]))
        .await;
    for (user, key, bytes) in
        [("writer", "a/1", 200_000), ("writer", "b/1", 1), ("other", "b/1", 1)]
    {
        cluster.call(user, "PUT", &format!("/v1/kv/{key}"), &"v".repeat(bytes)).await;
    }
    let usage = cluster.ok("monitor", "GET", "/v1/usage", &Value::Null).await;
    let writer = &usage["users"][0];
    let counted =
        json!([writer["name"], writer["requests"], writer["errors"], writer["received_bytes"]]);
    assert_eq!(counted, json!(["writer", 2, 1, 200_000]), "{usage}");
    assert_eq!(usage["addresses"][0]["name"], "127.0.0.1");
    let prefixes: Vec<_> =
        usage["prefixes"].as_array().unwrap().iter().map(|it| &it["name"]).collect();
    assert_eq!(prefixes, ["a/"], "it may not read `b/`");
    for target in ["axon_slow", "axon_access"] {
        let who = r#"user="writer" address=127.0.0.1 route="PUT /v1/kv/{key}" prefix="a/""#;
        assert_logged(&cluster, &[who, target, "millis="]);
    }
}
