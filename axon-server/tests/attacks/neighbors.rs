//! One user does not reach what belongs to another one.

use super::SecuredCluster;
use axon_testkit::harness::http::Client;
use axon_testkit::harness::running::run_to_end;
use serde_json::{Value, json};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_id_of_a_lease_gives_no_power_over_it() {
    let cluster = SecuredCluster::start(&[]).await;
    let locked = cluster.ok("other", "POST", "/v1/locks/b/job", &json!({"ttl": 600})).await;
    let empty = cluster.ok("other", "POST", "/v1/leases", &json!({"ttl": 600})).await;
    for id in [&locked["lease"], &empty["id"]].map(|id| id.as_str().unwrap()) {
        for (method, path) in [
            ("POST", format!("/v1/leases/{id}/keepalive")),
            ("PUT", format!("/v1/kv/a/1?lease={id}")),
            ("DELETE", format!("/v1/leases/{id}")),
        ] {
            for user in ["reader", "writer"] {
                cluster.call(user, method, &path, "").await.assert_problem(403, "forbidden");
            }
        }
        cluster.ok("other", "POST", &format!("/v1/leases/{id}/keepalive"), &Value::Null).await;
        cluster.ok("root", "DELETE", &format!("/v1/leases/{id}"), &Value::Null).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_from_before_authentication_is_protected_only_by_its_keys() {
    let cluster = SecuredCluster::start(&[]).await;
    cluster.ok("root", "POST", "/v3/auth/disable", &json!({})).await;
    cluster.ok("", "POST", "/v3/lease/grant", &json!({"ID": 7, "TTL": 600})).await;
    cluster.ok("", "POST", "/v3/auth/enable", &json!({})).await;

    let keepalive = "/v1/leases/7/keepalive";
    cluster.ok("writer", "POST", keepalive, &Value::Null).await;
    cluster.ok("writer", "PUT", "/v1/kv/a/1?lease=7", &Value::Null).await;
    cluster.ok("writer", "POST", keepalive, &Value::Null).await;
    cluster.call("other", "POST", keepalive, "").await.assert_problem(403, "forbidden");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_owner_of_a_lease_deletes_no_key_that_it_may_not_change() {
    let cluster = SecuredCluster::start(&[]).await;
    cluster.ok("writer", "POST", "/v1/leases", &json!({"id": "a", "ttl": 600})).await;
    cluster.ok("writer", "PUT", "/v1/kv/a/1?lease=a", &Value::Null).await;
    cluster.ok("root", "PUT", "/v1/roles/writer", &json!({"permissions": []})).await;
    cluster.call("writer", "DELETE", "/v1/leases/a", "").await.assert_problem(403, "forbidden");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_user_has_its_own_idempotency_keys() {
    let cluster = SecuredCluster::start(&[]).await;
    for (user, path) in [("writer", "/v1/kv/a/1"), ("other", "/v1/kv/b/1")] {
        let headers = [cluster.headers(user), vec![("idempotency-key", "1")]].concat();
        let answer = Client::to(cluster.node.api).call_with("PUT", path, &headers, b"v").await;
        assert_eq!(answer.status, 201, "{user}: {}", answer.text());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_invitation_yields_a_certificate_for_one_host() {
    let cluster = SecuredCluster::start(&[]).await;
    let data = cluster.root.path().join("n2");
    for request in [Value::Null, json!({"host": "node2.example"})] {
        let invitation = cluster.ok("root", "POST", "/v1/invitations", &request).await;
        let node =
            ["--name", "n2", "--data-dir", data.to_str().unwrap(), "--listen", "127.0.0.1:0"];
        let join =
            ["--advertise", "bank.example", "--join-token", invitation["token"].as_str().unwrap()];
        let (code, _, error) = run_to_end(&[&node[..], &join].concat());
        assert!(code == 1 && error.contains("another host"), "{code}: {error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_needs_the_permission_to_read_all_keys() {
    let mut cluster = SecuredCluster::start(&[]).await;
    cluster.add_user("operator", &json!([{"allow": "operator"}])).await;
    for (method, path) in [("GET", "/v1/backup"), ("POST", "/v3/maintenance/snapshot")] {
        assert_eq!(cluster.call("operator", method, path, "").await.status, 403);
        assert_eq!(cluster.call("root", method, path, "").await.status, 200);
    }
}
