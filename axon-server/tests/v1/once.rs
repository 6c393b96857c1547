//! Tests `Idempotency-Key`: repeated writes are applied once, on every route.

use axon_testkit::server::Server;
use serde_json::json;

fn key(key: &str) -> [(&str, &str); 1] {
    [("idempotency-key", key)]
}

#[tokio::test]
async fn a_repeated_write_is_applied_once_and_has_the_same_response() {
    let server = Server::start().await;
    let mut client = server.client();
    let longest = "k".repeat(128);
    let writes: [(&str, &str, &str, &[u8]); 8] = [
        ("put", "PUT", "/v1/kv/a", b"1"),
        (&longest, "PUT", "/v1/kv/a", b"2"),
        ("simple put", "PUT", "/kv/b", br#"{"value":"1"}"#),
        (
            "txn",
            "POST",
            "/v1/txn",
            br#"{"success":[{"put":{"key":"c","value":"1"}},{"get":{"key":"a"}}]}"#,
        ),
        ("delete", "DELETE", "/v1/kv/a", b""),
        ("simple delete", "DELETE", "/kv/b", b""),
        ("range", "DELETE", "/v1/kv?prefix=c", b""),
        ("last", "PUT", "/v1/kv/a", b"3"),
    ];
    for (number, (name, method, path, body)) in writes.into_iter().enumerate() {
        let name = name.replace(' ', "-");
        let first = client.call_with(method, path, &key(&name), body).await;
        assert!([200, 201].contains(&first.status), "{name}: {first:?}");
        let revision = (number + 2).to_string();
        assert_eq!(first.header("x-axon-revision"), Some(revision.as_str()), "{name}");
        for _ in 0..2 {
            let again = client.call_with(method, path, &key(&name), body).await;
            assert_eq!(again.status, first.status, "{name}");
            assert_eq!(again.text(), first.text(), "{name}");
            for header in ["etag", "x-axon-revision"] {
                assert_eq!(again.header(header), first.header(header), "{name}: {header}");
            }
        }
        assert_eq!(server.cluster.status().unwrap().revision.0, number as u64 + 2, "{name}");
    }
}

#[tokio::test]
async fn a_failed_condition_is_repeated_in_the_response() {
    let server = Server::start().await;
    let mut client = server.client();
    client.call_with("PUT", "/v1/kv/a", &[], b"1").await;
    let headers = [("idempotency-key", "x"), ("if-none-match", "*")];
    for _ in 0..2 {
        let lost = client.call_with("PUT", "/v1/kv/a", &headers, b"2").await;
        lost.assert_problem(412, "precondition_failed");
        assert_eq!(lost.header("etag"), Some("\"2\""));
        // The current value does not change the stored result.
        client.call_with("DELETE", "/v1/kv/a", &[], b"").await;
    }
}

#[tokio::test]
async fn rejects_a_key_that_was_used_for_another_request() {
    let server = Server::start().await;
    let mut client = server.client();
    assert_eq!(client.call_with("PUT", "/v1/kv/a", &key("x"), b"1").await.status, 201);
    let others: [(&str, &str, &[u8]); 6] = [
        ("PUT", "/v1/kv/a", b"2"),
        ("PUT", "/v1/kv/b", b"1"),
        ("DELETE", "/v1/kv/a", b""),
        ("PUT", "/kv/a", br#"{"value":"2"}"#),
        ("POST", "/v1/txn", br#"{"success":[{"put":{"key":"a","value":"1"}}]}"#),
        ("DELETE", "/v1/kv?prefix=a", b""),
    ];
    for (method, path, body) in others {
        let rejected = client.call_with(method, path, &key("x"), body).await;
        rejected.assert_problem(422, "idempotency_mismatch");
        assert_eq!(rejected.json()["outcome"], json!("not_applied"), "{method} {path}");
    }
    let same = client.call_with("PUT", "/kv/a", &key("x"), br#"{"value":"1"}"#).await;
    assert_eq!(same.status, 200, "the same write on another route counts as a repetition");
    assert_eq!(server.cluster.status().unwrap().revision.0, 2);
}

#[tokio::test]
async fn a_failed_condition_uses_up_its_key() {
    let server = Server::start().await;
    let mut client = server.client();
    let if_absent = [("idempotency-key", "x"), ("if-none-match", "*")];
    client.call("PUT", "/v1/kv/a", "taken").await;

    assert_eq!(client.call_with("PUT", "/v1/kv/a", &if_absent, b"1").await.status, 412);
    let other = client.call_with("PUT", "/v1/kv/a", &if_absent, b"2").await;
    other.assert_problem(422, "idempotency_mismatch");

    client.call("DELETE", "/v1/kv/a", "").await;
    assert_eq!(client.call_with("PUT", "/v1/kv/a", &if_absent, b"1").await.status, 412);
}

#[tokio::test]
async fn a_route_that_ignores_the_key_says_so() {
    let server = Server::start().await;
    let mut client = server.client();

    for (method, path, body, is_ignored) in [
        ("PUT", "/v1/roles/staff", r#"{"permissions":[]}"#, true),
        ("PUT", "/v1/quotas?prefix=a", r#"{"keys_max":9}"#, true),
        ("DELETE", "/v1/leases/1", "", true),
        ("POST", "/v3/kv/put", r#"{"key":"YQ=="}"#, true),
        ("PUT", "/v1/kv/a", "1", false),
        ("POST", "/v1/leases", r#"{"ttl":60}"#, false),
        ("GET", "/v1/kv/a", "", false),
    ] {
        let answer = client.call_with(method, path, &key(path), body.as_bytes()).await;
        let expected = is_ignored.then_some("Idempotency-Key");
        assert_eq!(answer.header("x-axon-ignored"), expected, "{method} {path}");
    }

    let without_key = client.call("DELETE", "/v1/roles/staff", "").await;
    assert_eq!(without_key.header("x-axon-ignored"), None);
}

#[tokio::test]
async fn rejects_invalid_keys_on_every_route() {
    let server = Server::start().await;
    let mut client = server.client();
    let too_long = "k".repeat(129);
    for bad in ["", "a b", "\u{e9}", &too_long] {
        for (method, path, body) in [
            ("PUT", "/kv/a", r#"{"value":"1"}"#),
            ("DELETE", "/kv/a", ""),
            ("PUT", "/v1/kv/a", "1"),
            ("DELETE", "/v1/kv/a", ""),
            ("DELETE", "/v1/kv?prefix=a", ""),
            ("POST", "/v1/txn", "{}"),
            ("POST", "/v1/locks/l", "{}"),
            ("POST", "/v1/elections/e", r#"{"value":"a"}"#),
        ] {
            let rejected = client.call_with(method, path, &key(bad), body.as_bytes()).await;
            rejected.assert_problem(400, "bad_request");
        }
    }
    assert_eq!(server.cluster.status().unwrap().revision.0, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_that_may_have_been_applied_is_retryable_only_with_an_idempotency_key() {
    let cluster = axon_core::testing::TestCluster::start().await.unwrap();
    let server = Server::of(cluster.replica(2), axon_server::Options::default()).await;
    let path = "/v1/add/k?amount=5";
    server.call("POST", path, "").await;

    cluster.isolate(2);
    let mut client = server.client();
    let keyed = client.call_with("POST", path, &[("idempotency-key", "once")], b"");
    let (plain, keyed) = tokio::join!(server.call("POST", path, ""), keyed);

    let plain = plain.json();
    assert_eq!(plain["retryable"], plain["outcome"] == "not_applied", "{plain}");
    assert_eq!(keyed.json()["retryable"], true);
}
