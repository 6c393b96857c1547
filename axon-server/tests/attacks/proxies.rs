//! Clients behind a proxy or a load balancer.

use super::SecuredCluster;
use crate::permissions::PASSWORD;
use axon_testkit::harness::http::{Call, HttpPool, WAIT_MAX};
use axum::http::Method;
use serde_json::{Value, json};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_host_is_accepted_while_users_are_enforced() {
    let cluster = SecuredCluster::start(&[]).await;
    let status = async |user: &str, path: &str, body: Value| {
        let call = Call::new(Method::POST, path).header("host", "balancer.example:2379");
        let call = call.headers(&cluster.headers(user)).body(body.to_string()).wait_max(WAIT_MAX);
        HttpPool::default().send(cluster.node.api, call).await.unwrap().status
    };

    let login = json!({"name": "root", "password": PASSWORD});
    assert_eq!(status("", "/v3/auth/authenticate", login).await, 200);
    assert_eq!(status("root", "/v3/auth/disable", json!({})).await, 200);

    // Now tokens are ignored, so a page could send any.
    for user in ["", "root"] {
        assert_eq!(status(user, "/v3/kv/put", json!({"key": "YQ=="})).await, 403);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_password_counts_against_the_client_of_a_trusted_proxy() {
    for (proxy, client) in [("127.0.0.1", "192.0.2.1"), ("10.0.0.0/8", "127.0.0.1")] {
        let cluster = SecuredCluster::start(&["--trusted-proxies", proxy]).await;
        let login = json!({"user": "root", "password": "a guess"}).to_string();
        let headers = [("x-forwarded-for", "192.0.2.9, 192.0.2.1")];

        let answer = cluster.node.request_with("POST", "/v1/login", &headers, &login).unwrap();
        assert_eq!(answer.status, 401);
        cluster.node.logged(&format!(r#"user="root" address={client} route="POST /v1/login""#));
    }
}
