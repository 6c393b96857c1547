//! Tests single keys: raw bodies, entity tags, conditions and revisions.

use super::{JSON, rejects_parameter, request};
use axon_core::config::Limits;
use axon_testkit::fill;
use axon_testkit::server::Server;
use serde_json::{Value, json};

#[tokio::test]
async fn values_are_any_bytes_and_entity_tags_are_revisions() {
    let server = Server::start().await;
    let mut client = server.client();
    let every_byte: Vec<u8> = (0..=255).collect();
    let path = "/v1/kv/a%FF/b";
    let created = client.call_with("PUT", path, &[], &every_byte).await;
    assert_eq!(created.status, 201);
    assert_eq!(created.text(), r#"{"revision":2,"previous_revision":null}"#);
    assert_eq!(created.header("etag"), Some("\"2\""));
    let updated = client.call_with("PUT", path, &[("content-type", "text/plain")], b"").await;
    assert_eq!((updated.status, updated.text()), (200, r#"{"revision":3,"previous_revision":2}"#));
    client.call_with("PUT", path, &[], &every_byte).await;
    for method in ["GET", "HEAD"] {
        let read = request(&mut client, method, path, &[]).await;
        assert_eq!(read.status, 200);
        let headers = [
            ("etag", "\"4\""),
            ("x-axon-revision", "4"),
            ("x-axon-served-by", "node1"),
            ("content-type", "application/octet-stream"),
            ("content-length", "256"),
            ("cache-control", "no-cache"),
            ("vary", "accept"),
            ("x-content-type-options", "nosniff"),
        ];
        for (name, value) in headers {
            assert_eq!(read.header(name), Some(value), "{name}");
        }
        assert_eq!(read.header("x-axon-applied-index"), None, "only for local reads");
        assert!(method == "HEAD" || read.body == every_byte);
    }
    let envelope = request(&mut client, "GET", "/v1/kv/a%ff%2Fb", &[JSON]).await;
    assert_eq!(envelope.header("etag"), Some("\"4-json\""));
    assert_eq!(envelope.header("content-type"), Some("application/json"));
    let envelope = envelope.json();
    assert_eq!(envelope["key"], "Yf8vYg==");
    assert_eq!(
        (&envelope["key_encoding"], &envelope["encoding"]),
        (&json!("base64"), &json!("base64"))
    );
    assert_eq!((&envelope["create_revision"], &envelope["version"]), (&json!(2), &json!(3)));

    for (deleted, revision) in [(1, "5"), (0, "5")] {
        let answer = request(&mut client, "DELETE", path, &[]).await;
        assert_eq!(answer.text(), format!(r#"{{"deleted":{deleted},"revision":{revision}}}"#));
        assert_eq!(answer.header("x-axon-revision"), Some(revision));
    }
    let gone = request(&mut client, "GET", path, &[]).await;
    gone.assert_problem(404, "not_found");
    assert_eq!((gone.header("x-axon-revision"), gone.header("etag")), (Some("5"), None));
    assert_eq!(gone.header("cache-control"), Some("no-store"));
}

#[tokio::test]
async fn both_apis_show_the_same_keys() {
    let server = Server::start().await;
    let mut client = server.client();
    for (path, key) in
        [("a%20b", "a b"), ("a/b", "a/b"), ("%252F", "%2F"), ("a+b", "a+b"), ("..", "..")]
    {
        let put = client.call_with("PUT", &format!("/v1/kv/{path}"), &[], key.as_bytes()).await;
        assert_eq!(put.status, 201, "{path}");
        let read = client.call("GET", &format!("/kv/{path}"), "").await;
        assert_eq!(read.json(), json!({ "key": key, "value": key }));
        let stored = server.cluster.store().get(key).await.unwrap().unwrap();
        assert_eq!(stored.value, key);
    }
}

#[tokio::test]
async fn a_write_is_applied_only_if_its_condition_holds() {
    let server = Server::start().await;
    let mut client = server.client();
    let absent = ("if-none-match", "*");
    let created = client.call_with("PUT", "/v1/kv/k", &[absent], b"1").await;
    assert_eq!((created.status, created.header("etag")), (201, Some("\"2\"")));
    client.call_with("PUT", "/v1/kv/other", &[], b"").await;
    let swapped = client.call_with("PUT", "/v1/kv/k", &[("if-match", "\"2\"")], b"2").await;
    assert_eq!((swapped.status, swapped.header("etag")), (200, Some("\"4\"")));
    assert_eq!(swapped.json(), json!({ "revision": 4, "previous_revision": 2 }));

    for (method, condition) in [
        ("PUT", absent),
        ("PUT", ("if-match", "\"2\"")),
        ("PUT", ("if-match", "\"5\"")),
        ("DELETE", ("if-match", "\"3\"")),
        ("DELETE", absent),
    ] {
        let lost = client.call_with(method, "/v1/kv/k", &[condition], b"lost").await;
        lost.assert_problem(412, "precondition_failed");
        assert_eq!(lost.header("etag"), Some("\"4\""), "{method} {condition:?}");
        assert_eq!(lost.header("x-axon-revision"), Some("4"));
        let document = lost.json();
        assert_eq!(document["details"]["current_revision"], 4);
        assert_eq!(
            (&document["outcome"], &document["retryable"]),
            (&json!("not_applied"), &json!(false))
        );
    }
    for condition in [("if-match", "\"4\""), ("if-match", "*")] {
        let lost = client.call_with("PUT", "/v1/kv/absent", &[condition], b"lost").await;
        lost.assert_problem(412, "precondition_failed");
        assert_eq!(lost.header("etag"), None);
        assert_eq!(lost.json()["details"]["current_revision"], Value::Null);
    }
    let read = request(&mut client, "GET", "/v1/kv/k", &[]).await;
    assert_eq!(
        (read.text(), read.header("x-axon-revision")),
        ("2", Some("4")),
        "nothing was written"
    );

    let any = ("if-match", "*");
    assert_eq!(client.call_with("PUT", "/v1/kv/k", &[any], b"3").await.status, 200);
    let deleted = request(&mut client, "DELETE", "/v1/kv/k", &[("if-match", "\"5\"")]).await;
    assert_eq!(deleted.json(), json!({ "deleted": 1, "revision": 6 }));
    request(&mut client, "DELETE", "/v1/kv/k", &[any])
        .await
        .assert_problem(412, "precondition_failed");
}

#[tokio::test]
async fn concurrent_compare_and_swap_loses_no_update() {
    const EACH: usize = 40;
    let server = Server::start().await;
    server.cluster.store().put("counter", "0").await.unwrap();
    let count = async || {
        let mut client = server.client();
        let mut done = 0;
        while done < EACH {
            let read = request(&mut client, "GET", "/v1/kv/counter", &[]).await;
            let next = read.text().parse::<usize>().unwrap() + 1;
            let tag = [("if-match", read.header("etag").unwrap())];
            let body = next.to_string();
            match client.call_with("PUT", "/v1/kv/counter", &tag, body.as_bytes()).await.status {
                200 => done += 1,
                412 => {}
                other => panic!("{other}"),
            }
        }
    };
    tokio::join!(count(), count(), count());
    let total = server.call("GET", "/v1/kv/counter", "").await;
    assert_eq!(total.text(), (3 * EACH).to_string());
}

#[tokio::test]
async fn an_unmodified_value_is_answered_304() {
    let server = Server::start().await;
    let mut client = server.client();
    client.call_with("PUT", "/v1/kv/k", &[], b"1").await;
    for tags in ["\"2\"", "W/\"2\"", "\"9\", \"2\"", "*"] {
        let known = request(&mut client, "GET", "/v1/kv/k", &[("if-none-match", tags)]).await;
        assert_eq!((known.status, known.body.len()), (304, 0), "{tags}");
        assert_eq!(known.header("etag"), Some("\"2\""));
        assert_eq!(known.header("x-axon-revision"), Some("2"));
        assert_eq!(known.header("cache-control"), Some("no-cache"));
    }
    client.call_with("PUT", "/v1/kv/k", &[], b"2").await;
    let newer = request(&mut client, "GET", "/v1/kv/k", &[("if-none-match", "\"2\"")]).await;
    assert_eq!((newer.status, newer.text()), (200, "2"));
    let other = request(&mut client, "GET", "/v1/kv/k", &[("if-match", "\"2\"")]).await;
    other.assert_problem(412, "precondition_failed");
    assert_eq!(other.header("etag"), Some("\"3\""));
    let absent = request(&mut client, "GET", "/v1/kv/absent", &[("if-none-match", "*")]).await;
    absent.assert_problem(404, "not_found");
}

#[tokio::test]
async fn a_read_has_the_requested_consistency_and_revision() {
    let server = Server::start().await;
    let mut client = server.client();
    for value in ["1", "2"] {
        client.call_with("PUT", "/v1/kv/k", &[], value.as_bytes()).await;
    }
    request(&mut client, "DELETE", "/v1/kv/k", &[]).await;
    client.call_with("PUT", "/v1/kv/k", &[], b"4").await;
    for (query, value, revision) in [
        ("consistency=linearizable", "4", "5"),
        ("consistency=local", "4", "5"),
        ("min_revision=5", "4", "5"),
        ("consistency=local&min_revision=2", "4", "5"),
        ("revision=5", "4", "5"),
        ("revision=3", "2", "3"),
        ("revision=2&consistency=local", "1", "2"),
    ] {
        let read = request(&mut client, "GET", &format!("/v1/kv/k?{query}"), &[]).await;
        assert_eq!((read.status, read.text()), (200, value), "{query}");
        assert_eq!(read.header("x-axon-revision"), Some(revision), "{query}");
        let local = query.contains("local") || query.contains("min");
        assert_eq!(read.header("x-axon-applied-index").is_some(), local, "{query}");
    }
    let deleted = request(&mut client, "GET", "/v1/kv/k?revision=4", &[]).await;
    deleted.assert_problem(404, "not_found");
    assert_eq!(deleted.header("x-axon-revision"), Some("4"));
    let future = request(&mut client, "GET", "/v1/kv/k?revision=6", &[]).await;
    future.assert_problem(400, "future_revision");
    assert_eq!(future.json()["details"], json!({ "requested": 6, "newest": 5 }));
    for (query, parameter) in [
        ("revision=1&min_revision=1", "min_revision"),
        ("consistency=linearizable&min_revision=1", "min_revision"),
        ("consistency=eventual", "consistency"),
        ("revision=-1", "revision"),
        ("revision=1&revision=1", "revision"),
        ("min_revision=x", "min_revision"),
        ("prefix=a", "prefix"),
    ] {
        let rejected = request(&mut client, "GET", &format!("/v1/kv/k?{query}"), &[]).await;
        rejects_parameter(&rejected, parameter);
    }
}

#[tokio::test]
async fn rejects_unsupported_headers_and_parameters_of_writes() {
    let server = Server::start().await;
    let mut client = server.client();
    for method in ["PUT", "DELETE"] {
        for headers in [
            &[("if-match", "W/\"1\"")][..],
            &[("if-match", "\"1\", \"2\"")],
            &[("if-match", "1")],
            &[("if-match", "")],
            &[("if-match", "\"x\"")],
            &[("if-none-match", "\"1\"")],
            &[("if-match", "*"), ("if-none-match", "*")],
            &[("idempotency-key", "")],
            &[("idempotency-key", "two words")],
            &[("idempotency-key", "a"), ("idempotency-key", "b")],
        ] {
            let rejected = client.call_with(method, "/v1/kv/k", headers, b"v").await;
            rejected.assert_problem(400, "bad_request");
            assert!(rejected.json()["details"]["header"].is_string(), "{headers:?}");
        }
        let rejected = client.call_with(method, "/v1/kv/k?revision=1", &[], b"v").await;
        rejects_parameter(&rejected, "revision");
    }
    let part = [("content-range", "bytes 0-0/2")];
    client.call_with("PUT", "/v1/kv/k", &part, b"v").await.assert_problem(400, "bad_request");
    let coded = [("content-encoding", "gzip")];
    let rejected = client.call_with("PUT", "/v1/kv/k", &coded, b"v").await;
    rejected.assert_problem(415, "unsupported_media_type");
    for path in ["/v1/kv/", "/v1/kv/%", "/v1/kv/%4", "/v1/kv/%zz"] {
        for method in ["GET", "PUT", "DELETE"] {
            client.call_with(method, path, &[], b"v").await.assert_problem(400, "bad_request");
        }
    }
    let rejected = request(&mut client, "POST", "/v1/kv/k", &[]).await;
    rejected.assert_problem(405, "method_not_allowed");
    assert_eq!(rejected.header("allow"), Some("GET, HEAD, PUT, DELETE"));
    assert_eq!(server.cluster.status().unwrap().revision.0, 1, "nothing was written");
}

#[tokio::test]
async fn rejects_keys_and_values_over_the_limits() {
    let server = Server::with_limits(fill!(Limits { key_bytes_max: 3, value_bytes_max: 5 })).await;
    let mut client = server.client();
    assert_eq!(client.call_with("PUT", "/v1/kv/%00%00%00", &[], b"12345").await.status, 201);
    for (method, path, body) in [
        ("PUT", "/v1/kv/abc", &b"123456"[..]),
        ("PUT", "/v1/kv/abcd", b"1"),
        ("GET", "/v1/kv/abcd", b""),
        ("DELETE", "/v1/kv/abcd", b""),
        ("GET", "/v1/history/abcd", b""),
    ] {
        client.call_with(method, path, &[], body).await.assert_problem(413, "too_large");
    }
    let chunked = b"PUT /v1/kv/a HTTP/1.1\r\nhost: localhost\r\ntransfer-encoding: chunked\r\n\r\n";
    let mut client = server.connect().await;
    client.send(chunked).await;
    client.send(b"3\r\nabc\r\n3\r\ndef\r\n0\r\n\r\n").await;
    client.answer().await.unwrap().assert_problem(413, "too_large");
    let mut client = server.connect().await;
    client.send(chunked).await;
    client.send(b"2\r\nab\r\n3\r\ncde\r\n0\r\n\r\n").await;
    assert_eq!(client.answer().await.unwrap().status, 201);
    assert_eq!(server.call("GET", "/v1/kv/a", "").await.text(), "abcde");
}

#[tokio::test]
async fn a_cache_cannot_take_one_representation_for_the_other() {
    let server = Server::start().await;
    let mut client = server.client();
    server.call("PUT", "/v1/kv/k", "v").await;

    let (raw, json) = (("accept", "*/*"), JSON);
    for (cached, wanted, status) in
        [(raw, raw, 304), (json, json, 304), (raw, json, 200), (json, raw, 200)]
    {
        let first = request(&mut client, "GET", "/v1/kv/k", &[cached]).await;
        let tag = first.header("etag").unwrap();
        let again =
            request(&mut client, "GET", "/v1/kv/k", &[wanted, ("if-none-match", tag)]).await;
        assert_eq!(again.status, status, "{cached:?} {wanted:?}");

        // Either tag names the version for a write.
        for status in [200, 412] {
            let put = client.call_with("PUT", "/v1/kv/k", &[("if-match", tag)], b"w").await;
            assert_eq!(put.status, status);
        }
    }
}

#[tokio::test]
async fn no_api_returns_a_key_after_its_deadline() {
    const TTL: std::time::Duration = std::time::Duration::from_secs(1);
    let reads = [
        ("GET", "/v1/kv/k", ""),
        ("GET", "/v1/kv", ""),
        ("GET", "/kv/k", ""),
        ("GET", "/kv", ""),
        ("POST", "/v1/txn", r#"{"success":[{"get":{"key":"k"}}]}"#),
        ("POST", "/v1/batch", r#"{"op":{"get":{"key":"k"}}}"#),
        ("POST", "/v3/kv/range", r#"{"key":"aw=="}"#),
        ("POST", "/v3/kv/range", r#"{"key":"AA==","range_end":"AA==","serializable":true}"#),
    ];
    let server = Server::start().await;
    let have_value = || {
        futures_util::future::join_all(reads.map(async |(method, path, body)| {
            let answer = server.call(method, path, body).await;
            answer.text().contains("expiring") || answer.text().contains("ZXhwaXJpbmc=")
        }))
    };

    let store = server.cluster.store();
    store.put("k", "expiring").await.unwrap();
    assert_eq!(have_value().await, [true; 8]);

    store.put("k", "expiring").ttl(TTL).await.unwrap();
    tokio::time::sleep(TTL).await;
    assert_eq!(have_value().await, [false; 8]);
}
