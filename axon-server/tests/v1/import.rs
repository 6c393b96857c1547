//! Tests `POST /v1/import`.

use axon_testkit::server::Server;
use serde_json::json;

const LINES: &str = r#"{"key":"a/leased","value":"new"}
{"key":"a/same","value":"old","mod_revision":9}

{"key":"a/lock/7","value":"v","lease":"7","queue_bytes":6}
{"key":"YS//","key_encoding":"base64","value":"first"}
{"key":"YS//","key_encoding":"base64","value":"last"}
{"key":"b/outside","value":"v"}
"#;

#[tokio::test]
async fn an_import_keeps_deadlines_and_does_what_its_dry_run_says() {
    let server = Server::start().await;
    let store = server.cluster.store();
    server.call("PUT", "/v1/kv/a/leased?ttl=600", "old").await;
    server.call("PUT", "/v1/kv/a/same", "old").await;
    let before = store.get("a/leased").await.unwrap().unwrap();

    let mut expected = json!({
        "revision": 3, "created": 1, "overwritten": 1, "unchanged": 1, "skipped": 1,
        "skipped_keys": [{"key": "a/lock/7", "action": "unchanged"}],
        "keys": [
            {"key": "a/leased", "action": "overwrite"},
            {"key": "a/same", "action": "unchanged"},
            {"key": "YS//", "key_encoding": "base64", "action": "create"},
        ],
    });
    let checked = server.call("POST", "/v1/import?prefix=a/&dry_run=true", LINES).await;
    assert_eq!(checked.json(), expected);

    let headers = [("idempotency-key", "k")];
    let import = async || {
        server.client().call_with("POST", "/v1/import?prefix=a/", &headers, LINES.as_bytes()).await
    };
    expected["revision"] = json!(4);
    assert_eq!(import().await.json(), expected);
    assert_eq!(import().await.json(), expected, "a repeated request gets the first answer");

    store.compact(axon_core::Revision(4)).await.unwrap();
    assert_eq!(import().await.json()["revision"], 4, "it needs no history to write nothing");

    assert_eq!(store.get("a/same").await.unwrap().unwrap().version, 1);
    let other = server.client().call_with("POST", "/v1/import", &headers, LINES.as_bytes()).await;
    assert_eq!(other.json()["code"], "idempotency_mismatch");

    let after = store.get("a/leased").await.unwrap().unwrap();
    assert_eq!(after.value, "new");
    assert!(after.expires_at.is_some() && after.expires_at == before.expires_at);
    assert_eq!(store.get(b"a/\xff").await.unwrap().unwrap().value, "last");
    assert_eq!(store.prefix("").count().await.unwrap().count, 3);
}

#[tokio::test]
async fn an_invalid_line_is_named_and_nothing_is_written() {
    let server = Server::start().await;
    let long_key = json!({"key": "k".repeat(5_000), "value": ""}).to_string();

    for (line, status, code) in [
        (r#"{"key":"k""#, 400, "bad_request"),
        (r#"["k",null,"v",null,null,null,null,null]"#, 400, "bad_request"),
        (r#"{"key":"k"}"#, 400, "bad_request"),
        (r#"{"key":"","value":"v"}"#, 400, "bad_request"),
        (r#"{"key":"k","value":"v","encodng":"base64"}"#, 400, "bad_request"),
        (r#"{"key":"k","value":"!","encoding":"base64"}"#, 400, "bad_request"),
        (&long_key, 413, "too_large"),
    ] {
        let body = format!("{{\"key\":\"valid\",\"value\":\"v\"}}\n{line}");
        let answer = server.call("POST", "/v1/import?first_line=10", &body).await;
        answer.assert_problem(status, code);
        assert_eq!(answer.json()["details"]["line"], 11, "{line}");
    }

    let too_many = "{\"key\":\"k\",\"value\":\"v\"}\n".repeat(513);
    server.call("POST", "/v1/import", &too_many).await.assert_problem(413, "too_large");
    assert_eq!(server.cluster.store().prefix("").count().await.unwrap().count, 0);
}

#[tokio::test]
async fn a_byte_order_mark_is_named() {
    let server = Server::start().await;

    for (path, document) in [
        ("/v1/import", r#"{"key":"k","value":"v"}"#),
        ("/v1/txn", r#"{"success":[]}"#),
        ("/v1/leases", r#"{"ttl":60}"#),
    ] {
        let answer = server.call("POST", path, &format!("\u{feff}{document}\r\n")).await;
        assert_eq!(answer.status, 400, "{path}");
        assert!(answer.text().contains("byte-order mark"), "{path}: {}", answer.text());
    }
}
