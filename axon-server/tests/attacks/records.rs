//! What happens to a node shows in its logs and its metrics, whichever API was used.

use super::Site;
use axon_testkit::harness::http::{Client, Connection};
use serde_json::{Value, json};

/// Waits for a line of the log that has all `parts`.
#[track_caller]
fn assert_logged(site: &Site, parts: &[&str]) {
    let lines = site.node.logged(parts[0]);
    let has_all = |line: &String| parts.iter().all(|part| line.contains(part));
    assert!(lines.iter().any(has_all), "no line has {parts:?}");
}

async fn assert_metrics(site: &Site, lines: &[&str]) {
    let page = site.call("root", "GET", "/metrics", "").await;
    for line in lines {
        assert!(page.text().lines().any(|known| known == *line), "{line}: {}", page.text());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn administration_over_etcds_api_is_audited() {
    let site = Site::start(&[]).await;
    for (path, body, action) in [
        ("maintenance/snapshot", "{}", "backup"),
        ("kv/compaction", r#"{"revision":1}"#, "compact"),
        ("cluster/member/remove", r#"{"ID":99}"#, "remove_member"),
        ("cluster/member/promote", r#"{"ID":99}"#, "promote_member"),
        ("maintenance/transfer-leadership", r#"{"targetID":99}"#, "transfer_leadership"),
    ] {
        site.call("root", "POST", &format!("/v3/{path}"), body).await;
        assert_logged(&site, &[&format!("action=\"{action}\""), "axon_audit", "user=\"root\""]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_undo_is_audited_with_its_revisions() {
    let site = Site::start(&[]).await;
    site.ok("other", "PUT", "/v1/kv/b/1", &json!(1)).await;
    site.ok("other", "POST", "/v1/undo?revision=2&prefix=b/", &Value::Null).await;
    assert_logged(&site, &[r#"action="undo""#, r#"object="revision=2 new_revision=3""#]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_users_and_roles_of_a_migration_are_audited() {
    let site = Site::start(&[]).await;
    let begin = json!({"source": {"id": "1", "base": 1}, "revision": 1});
    site.ok("root", "POST", "/v1/migration/begin", &begin).await;

    let users = json!({"app": {"password_hash": null, "roles": ["apps"]}});
    let finish = json!({"revision": 1, "users": users, "roles": {"apps": []}});
    site.ok("root", "POST", "/v1/migration/finish", &finish).await;

    for entry in [r#"action="put_user" object="app""#, r#"action="put_role" object="apps""#] {
        assert_logged(&site, &[entry, "/v1/migration/finish", r#"user="root""#]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_method_of_etcds_api_is_counted_with_its_outcome() {
    let site = Site::start(&[]).await;
    // Puts the key `a/`.
    let put = [0, 0, 0, 0, 4, 0x0a, 2, b'a', b'/'];
    for user in ["writer", "writer", "reader"] {
        let headers = [site.headers(user), vec![("content-type", "application/grpc")]].concat();
        let mut client = Client::to(site.node.api);
        client.call_with("POST", "/etcdserverpb.KV/Put", &headers, &put).await;
    }
    let series = r#"axon_http_requests_total{method="POST",route="/etcdserverpb.KV/Put",status="#;
    assert_metrics(&site, &[&format!("{series}\"200\"}} 2"), &format!("{series}\"403\"}} 1")])
        .await;
    let counters = site.ok("root", "GET", "/v1/counters", &Value::Null).await;
    assert_eq!(counters["writes"][u64::MAX.to_string()], 2, "{counters}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_handshake_is_logged_and_counted() {
    let site = Site::start(&[]).await;
    let mut client = Connection::to(site.node.api).await;
    client.send(b"\x16\x03\x01\x00\x04none").await;
    client.closed().await;
    assert_logged(&site, &["handshake", "127.0.0.1"]);
    assert_metrics(&site, &[r#"axon_tls_handshake_failures_total{reason="other"} 1"#]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_refusal_of_a_user_is_logged_among_the_noise_of_others() {
    let site = Site::start(&[]).await;
    let mut stranger = Client::to(site.node.api);
    for _ in 0..200 {
        assert_eq!(stranger.call("GET", "/v1/users", "").await.status, 401);
        site.call("other", "DELETE", &format!("/v1/tokens/other/{}", "x".repeat(9_000)), "").await;
    }
    assert_eq!(site.call("reader", "GET", "/v1/users", "").await.status, 403);
    assert_logged(&site, &["user=\"reader\" address=127.0.0.1 route=\"GET /v1/users\"", "refused"]);
    let bytes: usize = site.node.logged("refused").iter().map(String::len).sum();
    assert!(bytes < 50_000, "the log has {bytes} bytes");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_usage_and_the_logs_tell_who_does_what() {
    let mut site = Site::start(&["--slow-request", "0ms", "--access-log"]).await;
    site.add_user("monitor", &json!([{"allow": "monitor"}, {"allow": "read", "prefix": "a/"}]))
        .await;
    for (user, key, bytes) in
        [("writer", "a/1", 200_000), ("writer", "b/1", 1), ("other", "b/1", 1)]
    {
        site.call(user, "PUT", &format!("/v1/kv/{key}"), &"v".repeat(bytes)).await;
    }
    let usage = site.ok("monitor", "GET", "/v1/usage", &Value::Null).await;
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
        assert_logged(&site, &[who, target, "millis="]);
    }
}
