//! What cannot be decided is refused.

use super::SecuredCluster;
use crate::access::private;
use crate::permissions::PASSWORD;
use axon_testkit::harness::http::{Client, RawConnection};
use axon_testkit::harness::running::Running;
use axon_testkit::server::WAIT_MAX;
use axon_testkit::{until, within};
use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::time::timeout;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_joining_node_serves_no_unauthenticated_client() {
    let cluster = SecuredCluster::start(&[]).await;
    let joining = cluster.join("n2", &[]);
    let attempts = [
        ("POST", "/v1/tokens", r#"{"user":"root","name":"x"}"#),
        ("PUT", "/v1/kv/a/1", "v"),
        ("POST", "/v3/kv/put", r#"{"key":"YQ=="}"#),
        ("GET", "/v1/kv?consistency=local", ""),
        ("GET", "/v1/status", ""),
    ];
    let attempts = attempts.map(async |(method, path, body)| {
        let mut client = Client::to(joining.api);
        loop {
            let answer = client.call(method, path, body).await;
            assert!(answer.status >= 400, "{method} {path}: {}", answer.text());
            if answer.status < 500 {
                break;
            }
        }
    });
    timeout(WAIT_MAX, join_all(attempts)).await.expect("it learns of the users");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_user_who_was_deleted_just_before_a_crash_cannot_read() {
    const TOKEN: &str = "5b24d1e0937ab5c2f84686a3f7d0c1e9";

    // With one voter, the restarted node settles the removal. With two, it has no quorum.
    for voters in [1, 2] {
        let mut cluster = SecuredCluster::start(&["--voters", "2"]).await;
        let second = (voters == 2).then(|| cluster.join("n2", &[]));
        if let Some(second) = &second {
            within(WAIT_MAX, "it is a voter", || {
                let answer =
                    second.request_with("GET", "/v1/status", &cluster.headers("root"), "")?;
                (answer.try_json().ok()?["membership"] == "voter").then_some(())
            });
        }

        cluster.ok("root", "PUT", "/v1/kv/a/1", &json!(1)).await;
        cluster.ok("root", "DELETE", "/v1/users/reader", &Value::Null).await;
        cluster.node.kill();
        drop(second);

        let file = private(&cluster.root.path().join("token"), TOKEN);
        cluster.tokens.insert("owner", format!("Bearer {TOKEN}"));
        cluster.node =
            cluster.start_node("n1", &["--token-file", &file, "--request-timeout", "100ms"]);

        let can_read = async |user: &str| {
            cluster.call(user, "GET", "/v1/kv/a/1?consistency=local", "").await.status == 200
        };
        let served = if voters == 1 { "root" } else { "owner" };
        until("the node serves reads", async || can_read(served).await.then_some(())).await;
        assert!(!can_read("reader").await, "{voters} voters");
    }
}

#[test]
fn a_cluster_without_a_secret_gets_no_users() {
    let root = tempfile::tempdir().unwrap();
    let node = ["--name", "n1", "--data-dir", root.path().to_str().unwrap()];
    let node = Running::create(&node, &["--listen", "127.0.0.1:0"]);
    node.call("PUT", "/v1/roles/admin", r#"{"permissions":[{"allow":"admin"}]}"#);
    let user = json!({"password": PASSWORD, "roles": ["admin"]}).to_string();
    let answer = node.request("PUT", "/v1/users/ada", &user).unwrap();
    assert!(answer.status == 400 && answer.text().contains("secret"), "{answer:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_whose_body_arrives_after_its_user_was_deleted_changes_nothing() {
    let mut cluster = SecuredCluster::start(&[]).await;
    cluster.add_user("eve", &json!([{"allow": "admin"}, {"allow": "write"}])).await;
    let mut unfinished = Vec::new();
    for (request, body) in [
        ("PUT /v1/users/back", r#"{"roles":["root"]}"#),
        ("POST /v3/auth/role/add", r#"{"name":"back"}"#),
        ("PUT /v1/kv/back", "{}"),
    ] {
        let token = &cluster.tokens["eve"];
        let length = body.len();
        let begun = &body[..body.len() - 1];
        let head = format!("host: localhost\r\nauthorization: {token}\r\ncontent-length: {length}");
        let mut client = RawConnection::to(cluster.node.api).await;
        client.send(format!("{request} HTTP/1.1\r\n{head}\r\n\r\n{begun}").as_bytes()).await;
        unfinished.push(client);
    }
    cluster.ok("eve", "PUT", "/v1/kv/meanwhile", &Value::Null).await;
    cluster.ok("root", "DELETE", "/v1/users/eve", &Value::Null).await;
    for mut client in unfinished {
        client.send(b"}").await;
        let answer = client.answer().await.unwrap();
        assert_eq!(answer.status, 401, "{}", answer.text());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn null_stands_neither_for_all_keys_nor_for_the_caller() {
    let cluster = SecuredCluster::start(&[]).await;
    let role = |member: &str| json!({"permissions": [{"allow": "read", member: null}]});
    let delete = |range: Value| json!({"success": [{"delete_range": range}]});

    for (method, path, body) in [
        ("PUT", "/v1/roles/new", role("prefix")),
        ("PUT", "/v1/roles/new", role("key")),
        ("PUT", "/v1/roles/new", role("start")),
        ("PUT", "/v1/roles/new", role("end")),
        ("POST", "/v1/txn", delete(json!({"start": "a", "end": null}))),
        ("POST", "/v1/txn", delete(json!({"start": null, "end": "a"}))),
        ("POST", "/v1/tokens", json!({"name": "ci", "user": null})),
    ] {
        let answer = cluster.call("root", method, path, &body.to_string()).await;
        assert!(answer.status == 400 && answer.text().contains("null"), "{body}: {answer:?}");
    }
}
