//! Tests leases over HTTP.

use super::rejects_parameter;
use axon_testkit::server::Server;
use serde_json::json;
use std::time::Duration;

#[tokio::test]
async fn a_lease_is_granted_kept_alive_shown_and_revoked() {
    let server = Server::start().await;
    let granted = server.call("POST", "/v1/leases", r#"{"ttl":10}"#).await;
    assert_eq!((granted.status, &granted.json()["ttl"]), (201, &json!(10)));
    let id = granted.json()["id"].as_str().unwrap().to_owned();
    let path = format!("/v1/leases/{id}");
    for key in ["b", "a"] {
        let put = server.call("PUT", &format!("/v1/kv/{key}?lease={id}"), "x").await;
        assert_eq!(put.status, 201);
    }
    let body = json!({"success": [{"put": {"key": "c", "value": "x", "lease": id}}]}).to_string();
    assert_eq!(server.call("POST", "/v1/txn", &body).await.status, 200);
    let found = server.call("GET", "/v1/kv?prefix=a", "").await.json();
    assert_eq!(found["items"][0]["lease"], json!(id));

    let shown = server.call("GET", &path, "").await.json();
    assert!(shown["remaining"].as_u64().is_some_and(|left| (8..=10).contains(&left)), "{shown}");
    assert_eq!(shown["keys"], json!([{"key": "a"}, {"key": "b"}, {"key": "c"}]));
    let listed = server.call("GET", "/v1/leases", "").await.json();
    assert_eq!((&listed["leases"][0]["id"], &listed["next"]), (&json!(id), &json!(null)));
    let kept = server.call("POST", &format!("{path}/keepalive"), "").await;
    assert_eq!(kept.json(), json!({"ttl": 10}));

    let revoked = server.call("DELETE", &path, "").await;
    assert_eq!(revoked.json(), json!({"deleted": 3, "revision": 5}));
    for (method, path) in
        [("DELETE", &path), ("GET", &path), ("POST", &format!("{path}/keepalive"))]
    {
        server.call(method, path, "").await.assert_problem(404, "lease_not_found");
    }
    let unknown = server.call("PUT", &format!("/v1/kv/k?lease={id}"), "x").await;
    unknown.assert_problem(404, "lease_not_found");
    assert_eq!(unknown.json()["details"]["lease"], json!(id));
}

#[tokio::test]
async fn a_key_with_a_time_to_live_is_deleted_after_it() {
    let server = Server::start().await;
    let begun = std::time::Instant::now();
    assert_eq!(server.call("PUT", "/v1/kv/k?ttl=1", "x").await.status, 201);

    // The tests of core check in paused time how soon that happens.
    let is_gone = async || (server.call("GET", "/v1/kv/k", "").await.status == 404).then_some(());
    axon_testkit::until("the key has expired", is_gone).await;
    assert!(begun.elapsed() > Duration::from_millis(900), "{:?}", begun.elapsed());
}

#[tokio::test]
async fn a_chosen_id_is_used_once_and_bad_input_has_its_own_error() {
    let server = Server::start().await;
    let grant = async |body| server.call("POST", "/v1/leases", body).await;
    let granted = grant(r#"{"ttl":60,"id":"c0ffee"}"#).await;
    assert_eq!(granted.json(), json!({"id": "c0ffee", "ttl": 60}));
    let again = grant(r#"{"ttl":60,"id":"c0ffee"}"#).await;
    again.assert_problem(409, "lease_exists");
    for wrong in
        [r#"{"ttl":0}"#, r#"{"ttl":-1}"#, r#"{"ttl":31536001}"#, r#"{"ttl":1,"id":"x"}"#, "{}"]
    {
        grant(wrong).await.assert_problem(400, "bad_request");
    }
    for (query, parameter) in
        [("ttl=0", "ttl"), ("ttl=31536001", "ttl"), ("lease=0", "lease"), ("ttl=1&lease=1", "ttl")]
    {
        let answer = server.call("PUT", &format!("/v1/kv/k?{query}"), "x").await;
        rejects_parameter(&answer, parameter);
    }
    server.call("GET", "/v1/leases/xyz", "").await.assert_problem(400, "bad_request");
}

#[tokio::test]
async fn an_absent_key_has_no_lease_to_keep() {
    let server = Server::start().await;
    let put = r#"{"success":[{"put":{"key":"k","value":"","lease":"keep"}}]}"#;

    server.call("PUT", "/v1/kv/k?lease=keep", "").await.assert_problem(404, "not_found");
    server.call("POST", "/v1/txn", put).await.assert_problem(404, "not_found");
    server.call("GET", "/v1/kv/k", "").await.assert_problem(404, "not_found");
}
