//! Tests transactions.

use axon_testkit::harness::http::Answer;
use axon_testkit::server::Server;
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};

async fn commit(server: &Server, body: &str) -> Answer {
    server.call("POST", "/v1/txn", body).await
}

#[tokio::test]
async fn the_documented_transaction_takes_each_branch() {
    let server = Server::start().await;
    for key in ["tmp/1", "tmp/2", "tmp/3", "tmp0"] {
        server.cluster.store().put(key, "x").await.unwrap();
    }
    let body = include_str!("../fixtures/txn_request.json");
    let done = commit(&server, body).await;
    assert_eq!((done.status, done.header("x-axon-revision")), (200, Some("6")));
    let results = json!([
        {"put":{"mod_revision":6,"version":1}}, {"delete":{"deleted":0}}, {"delete_range":{"deleted":3}}
    ]);
    assert_eq!(done.json(), json!({ "succeeded": true, "revision": 6, "results": results }));
    assert_eq!(done.header("cache-control"), Some("no-store"));

    let lost = commit(&server, body).await.json();
    let kv = json!({"key":"t1","value":"1","create_revision":6,"mod_revision":6,"version":1});
    assert_eq!(lost, json!({"succeeded":false,"revision":6,"results":[{"get":{"kv":kv}}]}));
}

#[tokio::test]
async fn compares_see_one_revision_and_operations_the_previous_ones() {
    let server = Server::start().await;
    server.cluster.store().put(&b"\xff"[..], &b"\xfe"[..]).await.unwrap();
    let body = json!({
        "compare": [
            {"key":"/w==","key_encoding":"base64","target":"value","op":"=","value":"/\r\ng==\n","encoding":"base64"},
            {"key":"/w==","key_encoding":"base64","target":"mod_revision","op":"<","mod_revision":3},
            {"key":"/w==","key_encoding":"base64","target":"create_revision","op":"!=","create_revision":0},
            {"key":"a","target":"version","op":"=","version":0},
        ],
        "success": [
            {"get":{"key":"a"}},
            {"put":{"key":"a","value":"1"}},
            {"get":{"key":"a"}},
            {"txn":{"compare":[{"key":"a","target":"version","op":"=","version":0}],
                "success":[{"delete":{"key":"/w==","key_encoding":"base64"}}],
                "failure":[{"get":{"key":"a"}}]}},
        ],
    });
    let done = commit(&server, &body.to_string()).await.json();
    let a = json!({"key":"a","value":"1","create_revision":3,"mod_revision":3,"version":1});
    let results = json!([
        {"get":{"kv":null}},
        {"put":{"mod_revision":3,"version":1}},
        {"get":{"kv":a}},
        {"txn":{"succeeded":true,"results":[{"delete":{"deleted":1}}]}},
    ]);
    assert_eq!(done, json!({ "succeeded": true, "revision": 3, "results": results }));
    let nothing = commit(&server, "{}").await.json();
    assert_eq!(nothing, json!({ "succeeded": true, "revision": 3, "results": [] }));
    let read = r#"{"compare":[{"key":"b","target":"value","op":"!=","value":"x"}]}"#;
    let absent = commit(&server, read).await.json();
    assert_eq!(
        absent["succeeded"], false,
        "a compare of the value never holds if the key does not exist"
    );
}

#[tokio::test]
async fn rejects_invalid_transactions_with_specific_codes() {
    let server = Server::start().await;
    let put = r#"{"put":{"key":"a","value":"1"}}"#;
    let get = r#"{"get":{"key":"a"}}"#;
    let long_key = "k".repeat(4097);
    let cases = [
        (format!(r#"{{"success":[{put},{put}]}}"#), 400, "duplicate_key"),
        (
            format!(r#"{{"success":[{put},{{"delete_range":{{"prefix":"a"}}}}]}}"#),
            400,
            "duplicate_key",
        ),
        (format!(r#"{{"success":[{put},{{"txn":{{"failure":[{put}]}}}}]}}"#), 400, "duplicate_key"),
        (format!(r#"{{"success":[{}{get}]}}"#, format!("{get},").repeat(512)), 413, "too_large"),
        (r#"{"success":[{"get":{"key":""}}]}"#.into(), 400, "bad_request"),
        (format!(r#"{{"success":[{{"get":{{"key":"{long_key}"}}}}]}}"#), 413, "too_large"),
        (r#"{"compare":[{"key":"a","target":"version","op":"="}]}"#.into(), 400, "bad_compare"),
        (
            r#"{"compare":[{"key":"a","target":"age","op":"=","version":1}]}"#.into(),
            400,
            "bad_compare",
        ),
        (r#"{"success":[{"put":{"key":"a"}}]}"#.into(), 400, "bad_request"),
        (r#"{"success":[{"delete_range":{"prefix":""}}]}"#.into(), 400, "bad_request"),
        (r#"{"then":[]}"#.into(), 400, "bad_request"),
        ("[]".into(), 400, "bad_request"),
        (String::new(), 400, "bad_request"),
        (r#"{"success":[{"txn":"#.repeat(500), 400, "bad_request"),
    ];
    for (body, status, code) in cases {
        let rejected = commit(&server, &body).await;
        rejected.assert_problem(status, code);
        assert_eq!(rejected.json()["outcome"], "not_applied", "{code}");
    }
    let fault = commit(&server, r#"{"success":[{"get":{"key":"a"}},{"put":{"key":"a"}}]}"#).await;
    assert_eq!(fault.json()["details"]["at"], "success[1].put", "the error has its position");
    let twice = commit(&server, &format!(r#"{{"success":[{put},{put}]}}"#)).await;
    assert_eq!(twice.json()["details"]["key"], "a");

    let mut client = server.client();
    let text = [("content-type", "text/plain")];
    let rejected = client.call_with("POST", "/v1/txn", &text, b"{}").await;
    rejected.assert_problem(415, "unsupported_media_type");
    let rejected = client.call_with("POST", "/v1/txn", &[("if-match", "*")], b"{}").await;
    rejected.assert_problem(400, "bad_request");
    let rejected = client.call_with("POST", "/v1/txn?dry_run=true", &[], b"{}").await;
    rejected.assert_problem(400, "bad_request");
    let rejected = client.call("GET", "/v1/txn", "").await;
    rejected.assert_problem(405, "method_not_allowed");
    assert_eq!(rejected.header("allow"), Some("POST"));
    assert_eq!(server.cluster.status().unwrap().revision.0, 1, "nothing was written");
}

#[tokio::test]
async fn a_transaction_can_have_megabytes() {
    let server = Server::start().await;
    let value = "\u{1}".repeat(1 << 20);
    let puts = |count: usize| {
        let put = |number: usize| json!({"put":{"key":format!("k{number}"),"value":value}});
        json!({"success": (0..count).map(put).collect::<Vec<_>>()}).to_string()
    };
    let done = commit(&server, &puts(4)).await.json();
    assert_eq!(done["results"].as_array().map(Vec::len), Some(4));
    let gets: Vec<Value> = (0..4).map(|n| json!({"get":{"key":format!("k{n}")}})).collect();
    let read = commit(&server, &json!({ "success": gets }).to_string()).await.json();

    // Escaped, the values would take six times their size.
    let encoded = BASE64_STANDARD.encode(&value);
    let is_complete = |result: &Value| result["get"]["kv"]["value"] == encoded.as_str();
    assert!(read["results"].as_array().unwrap().iter().all(is_complete));
    server.connect().await.call("POST", "/v1/txn", &puts(7)).await.assert_problem(413, "too_large");
}

#[tokio::test]
async fn an_add_returns_the_sum_and_a_put_can_keep_the_lease() {
    let server = Server::start().await;
    server.call("PUT", "/v1/kv/n?ttl=600", "1").await;
    let store = server.cluster.store();
    let deadline = store.get("n").await.unwrap().unwrap().expires_at.unwrap();
    assert_eq!(
        server.call("POST", "/v1/add/n?amount=-3", "").await.json(),
        json!({"value": -2, "revision": 3})
    );
    assert_eq!(server.call("PUT", "/v1/kv/n?lease=keep", "x").await.status, 200);
    server.call("POST", "/v1/add/n?amount=1", "").await.assert_problem(409, "not_a_number");
    server.call("POST", "/v1/add/n?amount=1.5", "").await.assert_problem(400, "bad_request");
    let ops = json!([{"put": {"key": "n", "value": "1", "lease": "keep"}}, {"add": {"key": "m", "amount": 2}}]);
    let done = commit(&server, &json!({ "success": ops }).to_string()).await.json();
    assert_eq!(done["results"][1], json!({"add": {"value": 2}}));
    assert_eq!(store.get("n").await.unwrap().unwrap().expires_at, Some(deadline));
    server
        .call("POST", &format!("/v1/add/m?amount={}", i64::MAX), "")
        .await
        .assert_problem(409, "overflow");
}
