//! A node that does not know its cluster's users refuses, instead of guessing.

use super::Site;
use crate::common::{Client, PATIENCE};
use futures_util::future::join_all;
use tokio::time::timeout;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_joining_node_serves_no_stranger() {
    let site = Site::start(&[]).await;
    let joining = site.join("n2", &[]);
    let attempts = [
        ("POST", "/v1/tokens", r#"{"user":"root","name":"x"}"#),
        ("PUT", "/v1/kv/a/1", "v"),
        ("POST", "/v3/kv/put", r#"{"key":"YQ=="}"#),
        ("GET", "/v1/kv?consistency=local", ""),
        ("GET", "/v1/status", ""),
    ];
    let attempts = attempts.map(async |(method, path, body)| {
        let mut client = Client::to(joining.api).await;
        loop {
            let answer = client.call(method, path, body).await;
            assert!(answer.status >= 400, "{method} {path}: {}", answer.text());
            if answer.status < 500 {
                break;
            }
        }
    });
    timeout(PATIENCE, join_all(attempts)).await.expect("it learns of the users");
}
