//! Clients behind a proxy or a load balancer.

use super::Site;
use crate::permissions::PASSWORD;
use axon_testkit::harness::http::{Call, Http, WAIT_MAX};
use axum::http::Method;
use serde_json::{Value, json};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_host_is_accepted_while_users_are_enforced() {
    let site = Site::start(&[]).await;
    let status = async |user: &str, path: &str, body: Value| {
        let call = Call::new(Method::POST, path).header("host", "balancer.example:2379");
        let call = call.headers(&site.headers(user)).body(body.to_string()).wait_max(WAIT_MAX);
        Http::default().send(site.node.api, call).await.unwrap().status
    };

    let login = json!({"name": "root", "password": PASSWORD});
    assert_eq!(status("", "/v3/auth/authenticate", login).await, 200);
    assert_eq!(status("root", "/v3/auth/disable", json!({})).await, 200);

    // Now tokens are ignored, so a page could send any.
    for user in ["", "root"] {
        assert_eq!(status(user, "/v3/kv/put", json!({"key": "YQ=="})).await, 403);
    }
}
