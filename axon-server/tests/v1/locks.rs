//! Tests locks and elections over HTTP.

use axon_testkit::harness::http::Answer;
use axon_testkit::server::Server;
use axon_testkit::until;
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::json;

#[tokio::test]
async fn a_lock_has_one_holder_and_a_fair_queue() {
    let server = Server::start().await;
    let path = "/v1/locks/jobs/nightly";
    let first = server.call("POST", path, r#"{"ttl":60}"#).await;
    assert_eq!(first.status, 200);
    let (token, lease) = (first.json()["token"].as_u64().unwrap(), first.json()["lease"].clone());

    let held = server.call("POST", path, r#"{"ttl":60}"#).await;
    held.assert_problem(409, "held");
    assert_eq!(held.json()["details"], json!({"token": token, "lease": lease}));
    assert_eq!(held.json()["retryable"], true);

    let waiting = async { server.call("POST", path, r#"{"ttl":60,"wait":20}"#).await };
    let releasing = async {
        let shown = loop {
            let shown = server.call("GET", path, "").await.json();
            if shown["queue"] != json!([]) {
                break shown;
            }
        };
        assert_eq!(shown["holder"], json!({"token": token, "lease": lease}));
        let wrong = server.call("DELETE", &format!("{path}?token=999"), "").await;
        wrong.assert_problem(409, "not_held");
        let released = server.call("DELETE", &format!("{path}?token={token}"), "").await;
        assert_eq!(released.status, 200);
        shown["queue"][0]["token"].clone()
    };
    let (second, next) = tokio::join!(waiting, releasing);
    assert_eq!((second.status, &second.json()["token"]), (200, &next));
    assert!(next.as_u64() > Some(token), "each next token is higher");

    // The lock ends with its lease.
    let lease = second.json()["lease"].as_str().unwrap().to_owned();
    assert_eq!(server.call("DELETE", &format!("/v1/leases/{lease}"), "").await.status, 200);
    let free = server.call("GET", path, "").await.json();
    assert_eq!(free, json!({"holder": null, "queue": []}));

    server.call("POST", "/v1/locks/", "{}").await.assert_problem(400, "bad_request");
    server.call("DELETE", path, "").await.assert_problem(400, "bad_request");
    let long = format!("/v1/locks/{}", "x".repeat(4 << 10));
    server.call("POST", &long, "{}").await.assert_problem(413, "too_large");
}

#[tokio::test]
async fn an_election_shows_its_leader_and_streams_each_next_one() {
    let server = Server::start().await;
    let path = "/v1/elections/scheduler";
    let (_, mut events) = server.client().open(path, &[("accept", "text/event-stream")]).await;
    let mut next = async |wanted: &str| {
        while !events.line().await.expect("the stream has not ended").contains(wanted) {}
    };
    next(r#"data: {"leader":null}"#).await;

    let campaign = async |value: &str| {
        let body = json!({"value": value, "ttl": 60}).to_string();
        server.call("POST", path, &body).await
    };
    let first = campaign("a:80").await;
    let token = first.json()["token"].as_u64().unwrap();
    next(r#""value":"a:80""#).await;
    campaign("b:80").await.assert_problem(409, "held");
    let proclaim = format!("{path}?token={token}");
    assert_eq!(server.call("PUT", &proclaim, r#"{"value":"a:81"}"#).await.status, 200);
    next(r#""value":"a:81""#).await;
    let shown = server.call("GET", path, "").await.json();
    assert_eq!(
        (&shown["leader"]["value"], &shown["leader"]["token"]),
        (&json!("a:81"), &json!(token))
    );

    assert_eq!(server.call("DELETE", &proclaim, "").await.status, 200);
    server.call("DELETE", &proclaim, "").await.assert_problem(409, "not_held");
    server.call("PUT", &proclaim, r#"{"value":"a:82"}"#).await.assert_problem(409, "not_held");
    assert_eq!(campaign("b:80").await.status, 200);
    next(r#""value":"b:80""#).await;
}

/// Sends a POST with the idempotency key `key`.
async fn post_once(server: &Server, path: &str, key: &str, body: &str) -> Answer {
    server.client().call_with("POST", path, &[("idempotency-key", key)], body.as_bytes()).await
}

#[tokio::test]
async fn a_repeated_request_gets_the_lock_key_of_the_first_one() {
    let server = Server::start().await;
    let lock = ("/v1/locks/job", r#"{"ttl":60}"#);
    let election = ("/v1/elections/scheduler", r#"{"ttl":60,"value":"a"}"#);

    for (path, body) in [lock, election] {
        let attempt = || post_once(&server, path, path, body);
        let (first, concurrent) = tokio::join!(attempt(), attempt());
        assert_eq!(first.status, 200, "{first:?}");
        assert_eq!(concurrent.json(), first.json());
        assert_eq!(attempt().await.json(), first.json());

        let rival = format!("{path}-rival");
        post_once(&server, path, &rival, body).await.assert_problem(409, "held");
        let other_ttl = body.replace("60", "61");
        post_once(&server, path, path, &other_ttl)
            .await
            .assert_problem(422, "idempotency_mismatch");

        // A request is over when its lease is.
        let lease = format!("/v1/leases/{}", first.json()["lease"].as_str().unwrap());
        assert_eq!(server.call("DELETE", &lease, "").await.status, 200);
        attempt().await.assert_problem(404, "lease_not_found");

        // The request that was rejected has left the queue, and can be repeated.
        assert_eq!(post_once(&server, path, &rival, body).await.status, 200);
    }
}

#[tokio::test]
async fn a_request_with_an_idempotency_key_waits_for_longer_than_its_ttl() {
    let server = Server::start().await;
    let path = "/v1/locks/job";
    let holder = server.call("POST", path, r#"{"ttl":600}"#).await.json();

    let waiting = post_once(&server, path, "k", r#"{"ttl":3,"wait":60}"#);
    let releasing = async {
        let store = server.cluster.store();
        let is_queued = async || store.lock_queue("job").await.unwrap().get(1).map(drop);
        until("the request waits", is_queued).await;

        // A key with a longer TTL shows when the waiter's would have passed.
        server.call("PUT", "/v1/kv/timer?ttl=4", "").await;
        let has_expired = async || store.get("timer").await.unwrap().is_none().then_some(());
        until("the TTL has passed", has_expired).await;
        server.call("DELETE", &format!("{path}?token={}", holder["token"]), "").await;
    };

    let (acquired, ()) = tokio::join!(waiting, releasing);
    assert_eq!(acquired.status, 200, "{acquired:?}");
}

#[tokio::test]
async fn only_a_lease_that_was_granted_for_a_lock_ends_with_it() {
    let server = Server::start().await;
    for (id, for_lock, status) in [("a", true, 404), ("b", false, 200)] {
        let grant = json!({"id": id, "ttl": 60, "for_lock": for_lock}).to_string();
        assert_eq!(server.call("POST", "/v1/leases", &grant).await.status, 201);
        server.call("PUT", &format!("/v1/kv/job/{id}?lease={id}"), "").await;
        let release = r#"{"success":[{"delete_range_with_locks":{"prefix":"job/"}}]}"#;
        assert_eq!(server.call("POST", "/v1/txn", release).await.status, 200);

        let renewed = server.call("POST", &format!("/v1/leases/{id}/keepalive"), "").await;
        assert_eq!(renewed.status, status);
    }
}

#[tokio::test]
async fn a_waiter_can_read_only_its_part_of_the_queue() {
    let server = Server::start().await;
    let mut tokens = Vec::new();
    for lease in 1..=5 {
        let grant = json!({"id": lease.to_string(), "ttl": 600, "for_lock": true});
        server.call("POST", "/v1/leases", &grant.to_string()).await;
        let path = format!("/v1/kv/job/{lease}?lease={lease}");
        tokens.push(server.call("PUT", &path, "").await.json()["revision"].as_u64().unwrap());
    }

    for (around, waiters) in [
        (tokens[0], &[][..]),
        (tokens[1], &tokens[1..2]),
        (tokens[3], &tokens[2..4]),
        (999, &tokens[4..]),
    ] {
        let shown = server.call("GET", &format!("/v1/locks/job?around={around}"), "").await.json();
        let queue = shown["queue"].as_array().unwrap().iter().map(|entry| &entry["token"]);
        assert!(queue.eq(waiters), "around {around}: {shown}");
        assert_eq!(shown["holder"]["token"], tokens[0]);
    }
}

#[tokio::test]
async fn only_etcds_api_breaks_a_lock_by_deleting_its_key() {
    let server = Server::start().await;
    let lock = server.call("POST", "/v1/locks/jobs/nightly", r#"{"ttl":60}"#).await.json();
    let key = format!("jobs/nightly/{}", lock["lease"].as_str().unwrap());

    let delete = json!({"success": [{"delete": {"key": key}}]}).to_string();
    for (method, path, body) in [
        ("DELETE", format!("/v1/kv/{key}"), ""),
        ("DELETE", format!("/kv/{key}"), ""),
        ("POST", "/v1/txn".into(), &delete),
    ] {
        let refused = server.call(method, &path, body).await;
        refused.assert_problem(400, "bad_request");
        assert_eq!(refused.json()["subcode"], "lock_key_deleted");
    }

    let request = json!({"key": BASE64_STANDARD.encode(&key)}).to_string();
    let deleted = server.call("POST", "/v3/kv/deleterange", &request).await;
    assert_eq!(deleted.json()["deleted"], "1");
}

#[tokio::test]
async fn only_the_first_key_that_is_named_after_the_lease_of_a_lock_is_a_lock_key() {
    let server = Server::start().await;
    server.call("POST", "/v1/leases", r#"{"id":"a","ttl":60,"for_lock":true}"#).await;
    for key in ["address", "job/a", "workers/a"] {
        assert_eq!(server.call("PUT", &format!("/v1/kv/{key}?lease=a"), "").await.status, 201);
    }

    assert_eq!(server.call("GET", "/v1/locks/job", "").await.json()["holder"]["lease"], "a");
    assert_eq!(server.call("GET", "/v1/locks/workers", "").await.json()["holder"], json!(null));
}
