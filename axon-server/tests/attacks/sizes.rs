//! Checking permissions takes time and memory, so an oversized request is rejected before that.

use super::SecuredCluster;
use serde_json::json;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sizes_are_checked_before_permissions() {
    let cluster = SecuredCluster::start(&[]).await;
    let long = "z".repeat(8_000);

    for (request, body) in [
        ("GET /v1/kv?prefix=LONG", ""),
        ("DELETE /v1/kv?prefix=LONG", ""),
        ("GET /v1/watch?prefix=LONG", ""),
        ("GET /v1/undo?revision=1&prefix=LONG", ""),
        ("GET /v1/locks/LONG", ""),
        ("POST /v1/txn", r#"{"success":[{"get":{"key":"LONG"}}]}"#),
        ("POST /v1/batch", r#"{"op":{"put":{"key":"LONG","value":""}}}"#),
        ("POST /v3/kv/range", r#"{"key":"LONG"}"#),
        ("POST /v3/kv/put", r#"{"key":"LONG"}"#),
        ("POST /v3/kv/deleterange", r#"{"key":"YQ==","range_end":"LONG"}"#),
        ("POST /v3/kv/txn", r#"{"compare":[{"key":"LONG"}]}"#),
        ("POST /v3/lock/lock", r#"{"name":"LONG"}"#),
    ] {
        let (method, path) = request.split_once(' ').unwrap();
        let [path, body] = [path, body].map(|text| text.replace("LONG", &long));
        let answer = cluster.call("reader", method, &path, &body).await;
        assert!(answer.text().contains("large"), "{request}: {}", answer.text());
    }

    let deletes = vec![json!({"delete": {"key": "z"}}); 2_000];
    for (path, body) in [
        ("/v1/txn", json!({"success": deletes})),
        ("/v1/batch", json!({"op": {"txn": {"success": deletes}}})),
        ("/v1/batch", json!({"op": {"commit": {"revision": 1, "reads": [], "writes": deletes}}})),
    ] {
        let answer = cluster.call("reader", "POST", path, &body.to_string()).await;
        assert!(answer.text().contains("operations in a transaction"), "{path}: {answer:?}");
    }
}
