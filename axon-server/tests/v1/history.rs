//! Tests the history of a key.

use super::{rejects_parameter, request};
use axon_testkit::server::Server;
use serde_json::{Value, json};

#[tokio::test]
async fn a_history_lists_versions_and_deletions_newest_first() {
    let server = Server::start().await;
    let mut client = server.client();
    client.call_with("PUT", "/v1/kv/a/k", &[], b"1").await;
    client.call_with("PUT", "/v1/kv/a/k", &[], b"\xff").await;
    client.call_with("PUT", "/v1/kv/other", &[], b"").await;
    client.call_with("DELETE", "/v1/kv/a/k", &[], b"").await;
    client.call_with("PUT", "/v1/kv/a/k", &[], b"5").await;
    let mut versions = [
        json!({"key":"a/k","value":"5","create_revision":6,"mod_revision":6,"version":1}),
        json!({"key":"a/k","mod_revision":5,"deleted":true}),
        json!({"key":"a/k","value":"/w==","encoding":"base64","create_revision":2,"mod_revision":3,"version":2}),
        json!({"key":"a/k","value":"1","create_revision":2,"mod_revision":2,"version":1}),
    ];
    let stored =
        server.cluster.store().snapshot().await.unwrap().history("a/k", None, 4).await.unwrap();
    for (version, stored) in versions.iter_mut().zip(stored) {
        let time = stored.time.unwrap().duration_since(std::time::UNIX_EPOCH).unwrap();
        version["time"] = json!(time.as_millis() as u64);
    }
    let all = request(&mut client, "GET", "/v1/history/a%2Fk", &[]).await;
    assert_eq!(all.json(), json!({ "versions": versions, "next": null }));
    assert_eq!(all.header("x-axon-revision"), Some("6"));
    assert_eq!(all.header("cache-control"), Some("no-store"));

    let mut paged = Vec::new();
    let mut query = String::from("limit=1&consistency=local");
    loop {
        let page = request(&mut client, "GET", &format!("/v1/history/a/k?{query}"), &[]).await;
        assert!(page.header("x-axon-applied-index").is_some());
        let page = page.json();
        paged.extend(page["versions"].as_array().unwrap().iter().cloned());
        if page["next"] == Value::Null {
            break;
        }
        query = format!("limit=1&consistency=local&before={}", page["next"]);
    }
    assert_eq!(paged, versions);
    let older = request(&mut client, "GET", "/v1/history/a/k?before=5", &[]).await;
    assert_eq!(older.json()["versions"], json!(versions[2..]));
    let none = request(&mut client, "GET", "/v1/history/never", &[]).await;
    assert_eq!((none.status, none.text()), (200, r#"{"versions":[],"next":null}"#));
}

#[tokio::test]
async fn the_size_of_a_history_page_is_limited() {
    let server = Server::start().await;
    for number in 0..12 {
        let value = vec![b'a' + number; 1 << 20];
        server.cluster.store().put("k", value).await.unwrap();
    }
    let mut client = server.client();
    let (mut revisions, mut path) = (Vec::new(), String::from("/v1/history/k"));
    loop {
        let page = request(&mut client, "GET", &path, &[]).await.json();
        let versions = page["versions"].as_array().unwrap();
        assert!((4..=8).contains(&versions.len()), "4 MiB plus at most one chunk");
        revisions.extend(versions.iter().map(|version| version["mod_revision"].as_u64().unwrap()));
        if page["next"] == Value::Null {
            break;
        }
        path = format!("/v1/history/k?before={}", page["next"]);
    }
    assert_eq!(revisions, (2..=13).rev().collect::<Vec<u64>>());
}

#[tokio::test]
async fn rejects_invalid_parameters_and_methods() {
    let server = Server::start().await;
    let mut client = server.client();
    for (query, parameter) in [
        ("limit=0", "limit"),
        ("limit=1001", "limit"),
        ("before=now", "before"),
        ("revision=1", "revision"),
        ("cursor=x", "cursor"),
        ("consistency=linearizable&min_revision=1", "min_revision"),
    ] {
        let rejected = request(&mut client, "GET", &format!("/v1/history/k?{query}"), &[]).await;
        rejects_parameter(&rejected, parameter);
    }
    request(&mut client, "GET", "/v1/history/", &[]).await.assert_problem(400, "bad_request");
    request(&mut client, "GET", "/v1/history/%f", &[]).await.assert_problem(400, "bad_request");
    request(&mut client, "GET", "/v1/history", &[]).await.assert_problem(404, "not_found");
    let rejected = request(&mut client, "DELETE", "/v1/history/k", &[]).await;
    rejected.assert_problem(405, "method_not_allowed");
    assert_eq!(rejected.header("allow"), Some("GET, HEAD"));
}
