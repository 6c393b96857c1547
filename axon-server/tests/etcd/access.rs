//! Users and roles.

use super::encoded;
use crate::permissions::{AuthServer, PASSWORD};
use serde_json::json;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_history_names_the_user_of_a_put() {
    let guarded = AuthServer::start().await;
    guarded.call("writer", "POST", "/v3/kv/put", &json!({"key": encoded("a/1")}).to_string()).await;
    let history = guarded.call("reader", "GET", "/v1/history/a/1", "").await.json();
    assert_eq!(history["versions"][0]["user"], "writer", "{history}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_of_etcd_signs_in_with_a_password() {
    let guarded = AuthServer::start().await;
    let mut client = guarded.server.client();
    let sign_in = |password: &str| json!({"name": "reader", "password": password}).to_string();
    let wrong = client.call("POST", "/v3/auth/authenticate", &sign_in("wrong password")).await;
    assert_eq!(wrong.status, 400, "{wrong:?}");
    let signed_in = client.call("POST", "/v3/auth/authenticate", &sign_in(PASSWORD)).await.json();
    let token = signed_in["token"].as_str().unwrap();
    let request = json!({"key": encoded("a/1")}).to_string();
    for name in ["authorization", "token"] {
        let headers = [(name, token)];
        let answer = client.call_with("POST", "/v3/kv/range", &headers, request.as_bytes()).await;
        assert_eq!(answer.status, 200, "{name}: {answer:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn version_and_health_need_no_permission() {
    let guarded = AuthServer::start().await;
    for path in ["/version", "/health", "/health?serializable=true"] {
        assert_eq!(guarded.server.call("GET", path, "").await.status, 200, "{path}");
    }
    // `etcdctl endpoint health` lists the alarms.
    assert_eq!(guarded.call("reader", "POST", "/v3/maintenance/alarm", "{}").await.status, 200);
}
