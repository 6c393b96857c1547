//! Tests ranges of keys: pages, counts, folders, NDJSON and deletes.

use super::{NDJSON, rejects_parameter, request};
use axon_core::Op;
use axon_core::config::History;
use axon_server::Options;
use axon_testkit::harness::http::Client;
use axon_testkit::server::{Server, WAIT_MAX};
use serde_json::{Value, json};
use tokio::time::timeout;

/// Stores `count` keys with `prefix`.
async fn fill(server: &Server, prefix: &str, count: usize) {
    let keys: Vec<usize> = (0..count).collect();
    for batch in keys.chunks(128) {
        let puts = batch.iter().map(|number| Op::put(format!("{prefix}{number:05}"), "v"));
        server.cluster.store().txn().then(puts).commit().await.unwrap();
    }
}

/// Returns the keys of all pages, and their common revision.
async fn keys_of_pages(client: &mut Client, query: &str) -> (Vec<String>, u64) {
    let (mut keys, mut revision) = (Vec::new(), None);
    let mut path = format!("/v1/kv?{query}");
    loop {
        let page = request(client, "GET", &path, &[]).await;
        assert_eq!(page.status, 200, "{page:?}");
        let header = page.header("x-axon-revision").unwrap().parse::<u64>().unwrap();
        let page = page.json();
        assert_eq!((page["revision"].as_u64(), &page["count"]), (Some(header), &Value::Null));
        assert_eq!(*revision.get_or_insert(header), header, "all pages have one revision");
        let items = page["items"].as_array().unwrap();
        keys.extend(items.iter().map(|item| item["key"].as_str().unwrap().to_owned()));
        let Some(next) = page["next"].as_str() else { return (keys, revision.unwrap()) };
        path = format!("/v1/kv?{query}&cursor={next}");
        // Writes between two pages are not visible.
        client.call_with("PUT", "/v1/kv/k/00000x", &[], b"new").await;
        client.call_with("DELETE", "/v1/kv/k/00024", &[], b"").await;
    }
}

#[tokio::test]
async fn all_pages_show_one_revision() {
    let server = Server::start().await;
    fill(&server, "k/", 25).await;
    fill(&server, "l/", 3).await;
    let keys: Vec<String> = (0..25).map(|number| format!("k/{number:05}")).collect();
    let mut client = server.client();
    let (paged, revision) = keys_of_pages(&mut client, "prefix=k/&limit=10").await;
    assert_eq!((paged, revision), (keys.clone(), 3));
    let at = "prefix=k/&limit=7&revision=3&consistency=local";
    let mut reversed = keys.clone();
    reversed.reverse();
    assert_eq!(keys_of_pages(&mut client, &format!("{at}&reverse=true")).await, (reversed, 3));
    let between = "start=k/00003&end=k/00006&revision=3";
    let (paged, _) = keys_of_pages(&mut client, &format!("{between}&limit=2")).await;
    assert_eq!(paged, keys[3..6], "the end is exclusive");
    let (paged, _) = keys_of_pages(&mut client, "prefix=nothing").await;
    assert_eq!(paged, Vec::<String>::new());
}

#[tokio::test]
async fn items_have_the_requested_parts() {
    let server = Server::start().await;
    let store = server.cluster.store();
    store.put("a b+", "h\u{e9}llo").await.unwrap();
    store.put(&b"\xff"[..], &b"\xfe\xfd"[..]).await.unwrap();
    let mut client = server.client();
    let items = async |client: &mut Client, query: &str| {
        let page = request(client, "GET", &format!("/v1/kv?{query}"), &[]).await;
        assert_eq!(page.header("content-type"), Some("application/json"));
        page.json()["items"].clone()
    };
    let a =
        json!({"key":"a b+","value":"h\u{e9}llo","create_revision":2,"mod_revision":2,"version":1});
    assert_eq!(items(&mut client, "prefix=a+b%2B").await, json!([a]));
    assert_eq!(
        items(&mut client, "prefix=%FF&keys_only=true").await,
        json!([
            {"key":"/w==","key_encoding":"base64","create_revision":3,"mod_revision":3,"version":1}
        ])
    );
    assert_eq!(
        items(&mut client, "preview=2").await,
        json!([
            {"key":"a b+","value":"h","value_bytes":6,"create_revision":2,"mod_revision":2,"version":1},
            {"key":"/w==","key_encoding":"base64","value":"/v0=","encoding":"base64","value_bytes":2,
                "create_revision":3,"mod_revision":3,"version":1},
        ])
    );
    let count = request(&mut client, "GET", "/v1/kv?count_only=true&consistency=local", &[]).await;
    assert_eq!(count.text(), r#"{"items":[],"next":null,"revision":3,"count":2}"#);
    assert!(count.header("x-axon-applied-index").is_some());
    let counted = request(&mut client, "GET", "/v1/kv?count_only=true&end=b&revision=2", &[]).await;
    assert_eq!(
        (counted.header("x-axon-revision"), &counted.json()["count"]),
        (Some("2"), &json!(1))
    );
}

#[tokio::test]
async fn the_size_of_a_page_is_limited() {
    let server = Server::start().await;
    let value = "v".repeat(1 << 20);
    for number in 0..5 {
        server.cluster.store().put(format!("k{number}"), value.clone()).await.unwrap();
    }
    let mut client = server.client();
    let page = request(&mut client, "GET", "/v1/kv", &[]).await.json();
    assert_eq!(page["items"].as_array().map(Vec::len), Some(3), "4 MiB, the keys included");
    assert!(page["next"].is_string());
    let previewed = request(&mut client, "GET", "/v1/kv?preview=1&limit=2", &[]).await.json();
    assert_eq!(previewed["items"][1]["value_bytes"], 1 << 20);
}

#[tokio::test]
async fn folders_are_listed_with_their_key_counts() {
    let server = Server::start().await;
    let store = server.cluster.store();
    for key in ["root", "a/1", "a/2", "a/b/3", "a/c/4", "b/5", "a/z"] {
        store.put(key, "v").await.unwrap();
    }
    let mut client = server.client();
    let listed = async |client: &mut Client, query: &str| {
        let page = request(client, "GET", &format!("/v1/kv?delimiter=/&{query}"), &[]).await.json();
        let keys = page["items"].as_array().unwrap().iter().map(|item| item["key"].clone());
        (keys.collect::<Vec<_>>(), page["prefixes"].clone(), page["next"].clone())
    };
    let (keys, folders, next) = listed(&mut client, "").await;
    assert_eq!((keys, next), (vec![json!("root")], Value::Null));
    assert_eq!(folders, json!([{"prefix":"a/","count":5},{"prefix":"b/","count":1}]));
    let (keys, folders, _) = listed(&mut client, "prefix=a/").await;
    assert_eq!(keys, [json!("a/1"), json!("a/2"), json!("a/z")]);
    assert_eq!(folders, json!([{"prefix":"a/b/","count":1},{"prefix":"a/c/","count":1}]));
    let (mut names, mut query) = (Vec::new(), String::from("prefix=a/&limit=2"));
    loop {
        let (keys, folders, next) = listed(&mut client, &query).await;
        names.extend(keys);
        names.extend(folders.as_array().unwrap().iter().map(|folder| folder["prefix"].clone()));
        let Some(next) = next.as_str() else { break };
        query = format!("prefix=a/&limit=2&cursor={next}");
    }
    names.sort_by_key(ToString::to_string);
    assert_eq!(names, ["a/1", "a/2", "a/b/", "a/c/", "a/z"].map(|name| json!(name)));

    fill(&server, "many/", 10_001).await;
    let (_, folders, _) = listed(&mut client, "prefix=").await;
    assert_eq!(folders[2], json!({"prefix":"many/","count":10_000,"more":true}));
}

#[tokio::test]
async fn ndjson_streams_all_pairs_of_one_revision() {
    let server = Server::start().await;
    let mut client = server.client();
    let none = request(&mut client, "GET", "/v1/kv", &[NDJSON]).await;
    assert_eq!((none.status, none.body.len()), (200, 0));
    assert_eq!(none.header("content-type"), Some("application/x-ndjson"));
    fill(&server, "k/", 5000).await;
    server.cluster.store().put(&b"\xff"[..], "last").await.unwrap();
    let all = request(&mut client, "GET", "/v1/kv?consistency=local", &[NDJSON]).await;
    assert_eq!(all.header("content-length"), None, "streamed");
    assert_eq!(all.header("x-axon-revision"), Some("42"));
    assert!(all.header("x-axon-applied-index").is_some());
    let lines: Vec<Value> =
        all.text().lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(lines.len(), 5001);
    assert!(all.body.ends_with(b"\n"));
    let pages = request(&mut client, "GET", "/v1/kv?limit=10000", &[]).await.json();
    assert_eq!(json!(lines), pages["items"], "the lines equal the items of a page");

    let some = "/v1/kv?prefix=k/0000&keys_only=true&revision=2";
    let some = request(&mut client, "GET", some, &[NDJSON]).await;
    assert_eq!((some.text().lines().count(), some.header("x-axon-revision")), (10, Some("2")));
    assert_eq!(
        some.text().lines().next(),
        Some(r#"{"key":"k/00000","create_revision":2,"mod_revision":2,"version":1}"#)
    );
    let back = request(&mut client, "GET", "/v1/kv?reverse=true", &[NDJSON]).await;
    let back: Vec<&str> = back.text().lines().rev().collect();
    assert_eq!(back, all.text().lines().collect::<Vec<_>>());
    for (query, parameter) in [
        ("limit=1", "limit"),
        ("cursor=", "cursor"),
        ("delimiter=/", "delimiter"),
        ("count_only=true", "count_only"),
    ] {
        let rejected = request(&mut client, "GET", &format!("/v1/kv?{query}"), &[NDJSON]).await;
        assert_eq!(rejected.status, 400, "{query}: {rejected:?}");
        assert!(rejected.json()["code"] == "bad_cursor" || rejected.text().contains(parameter));
    }
}

#[tokio::test]
async fn the_number_of_concurrent_streams_is_limited() {
    let server =
        Server::with(axon_server::Options { client_memory_bytes: 256 << 20, ..Default::default() })
            .await;
    // More than the buffers of both sockets.
    let value = "v".repeat(1 << 20);
    for number in 0..16 {
        server.cluster.store().put(format!("k{number}"), value.clone()).await.unwrap();
    }
    // As many as one client gets of the four permits for this much memory.
    let mut stalled = Vec::new();
    for number in 0..3 {
        let mut client = server.connect().await;
        let path = if number % 2 == 0 { "/v1/kv" } else { "/kv" };
        let head = format!(
            "GET {path} HTTP/1.1\r\nhost: localhost\r\naccept: application/x-ndjson\r\n\r\n"
        );
        client.send(head.as_bytes()).await;
        // It has a permit once the response begins.
        timeout(WAIT_MAX, client.stream.readable()).await.unwrap().unwrap();
        stalled.push(client);
    }
    let mut client = server.client();
    let mut next = server.client();
    let waiting = tokio::spawn(async move { request(&mut next, "GET", "/v1/kv", &[NDJSON]).await });
    assert_eq!(
        request(&mut client, "GET", "/v1/kv?limit=1", &[]).await.status,
        200,
        "pages are still served"
    );
    let small = request(&mut client, "GET", "/v1/kv?keys_only=true", &[NDJSON]).await;
    assert_eq!(small.status, 200, "a response of one chunk needs no permit: {small:?}");
    assert_eq!(
        request(&mut client, "GET", "/v1/backup", &[]).await.status,
        200,
        "backups have separate permits"
    );
    assert!(!waiting.is_finished(), "it waits for a permit");
    drop(stalled);
    assert_eq!(timeout(WAIT_MAX, waiting).await.unwrap().unwrap().status, 200);
}

#[tokio::test]
async fn small_listings_are_not_limited_like_streams() {
    let server = Server::start().await;
    server.cluster.store().put("k", "v").await.unwrap();
    let clients = (0..32).map(async |_| {
        let mut client = server.client();
        for path in ["/v1/kv", "/kv"].into_iter().cycle().take(40) {
            assert_eq!(request(&mut client, "GET", path, &[NDJSON]).await.status, 200);
        }
    });
    futures_util::future::join_all(clients).await;
}

#[tokio::test]
async fn rejects_invalid_parameters_by_name() {
    let server = Server::start().await;
    let mut client = server.client();
    for (query, parameter) in [
        ("limit=0", "limit"),
        ("limit=10001", "limit"),
        ("limit=ten", "limit"),
        ("limit=1&limit=1", "limit"),
        ("prefix=%zz", "prefix"),
        ("prefix=a&start=b", "prefix"),
        ("prefix=a&end=b", "prefix"),
        ("start=b&end=a", "end"),
        ("start=a&end=a", "end"),
        ("reverse=yes", "reverse"),
        ("reverse", "reverse"),
        ("keys_only=1", "keys_only"),
        ("preview=-1", "preview"),
        ("preview=1&keys_only=true", "preview"),
        ("delimiter=", "delimiter"),
        ("delimiter=/&start=a", "delimiter"),
        ("count_only=true&limit=1", "limit"),
        ("count_only=true&delimiter=/", "delimiter"),
        ("count_only=true&reverse=true", "reverse"),
        ("count_only=true&preview=1", "preview"),
        ("revision=1&min_revision=1", "min_revision"),
        ("consistency=strong", "consistency"),
        ("confirm=all", "confirm"),
        ("Prefix=a", "Prefix"),
    ] {
        let rejected = request(&mut client, "GET", &format!("/v1/kv?{query}"), &[]).await;
        rejects_parameter(&rejected, parameter);
    }
    for cursor in ["", "x", "%FF", "AAAA"] {
        let rejected = request(&mut client, "GET", &format!("/v1/kv?cursor={cursor}"), &[]).await;
        rejected.assert_problem(400, "bad_cursor");
    }
    let future = request(&mut client, "GET", "/v1/kv?revision=2", &[]).await;
    future.assert_problem(400, "future_revision");
    let rejected = request(&mut client, "POST", "/v1/kv", &[]).await;
    rejected.assert_problem(405, "method_not_allowed");
    assert_eq!(rejected.header("allow"), Some("GET, HEAD, DELETE"));
}

#[tokio::test]
async fn a_cursor_is_valid_only_for_its_query_and_store() {
    let server = Server::start().await;
    fill(&server, "k/", 3).await;
    let mut client = server.client();
    let page = request(&mut client, "GET", "/v1/kv?prefix=k/&limit=1", &[]).await.json();
    let cursor = page["next"].as_str().unwrap();
    for query in ["prefix=k", "", "prefix=k/&reverse=true", "prefix=k/&delimiter=/"] {
        let path = format!("/v1/kv?{query}&cursor={cursor}");
        request(&mut client, "GET", &path, &[]).await.assert_problem(400, "bad_cursor");
    }
    let other = Server::start().await;
    let path = format!("/v1/kv?prefix=k/&cursor={cursor}");
    other.call("GET", &path, "").await.assert_problem(400, "bad_cursor");
    let damaged = format!("{path}A");
    request(&mut client, "GET", &damaged, &[]).await.assert_problem(400, "bad_cursor");
    assert_eq!(request(&mut client, "GET", &format!("{path}&limit=9"), &[]).await.status, 200);
}

#[tokio::test]
async fn reads_of_compacted_revisions_are_answered_410() {
    let server = Server::with_history(History::LatestOnly, Options::default()).await;
    let mut client = server.client();
    for (key, value) in [("a", "1"), ("b", "1"), ("a", "2")] {
        client.call_with("PUT", &format!("/v1/kv/{key}"), &[], value.as_bytes()).await;
    }
    let page = request(&mut client, "GET", "/v1/kv?limit=1", &[]).await.json();
    let cursor = format!("limit=1&cursor={}", page["next"].as_str().unwrap());
    client.call_with("PUT", "/v1/kv/a", &[], b"3").await;
    let compacted = async {
        while server.call("GET", "/v1/status", "").await.json()["compacted_revision"] != 5 {}
    };
    timeout(WAIT_MAX, compacted).await.expect("the history is compacted");
    for (path, headers) in [
        ("/v1/kv/a?revision=2", &[][..]),
        ("/v1/kv?revision=2", &[]),
        ("/v1/kv?revision=2", &[NDJSON]),
        ("/v1/kv?count_only=true&revision=2", &[]),
    ] {
        let gone = request(&mut client, "GET", path, headers).await;
        gone.assert_problem(410, "compacted");
        assert_eq!(gone.json()["details"], json!({ "requested": 2, "oldest": 5 }), "{path}");
    }
    let gone = request(&mut client, "GET", &format!("/v1/kv?{cursor}"), &[]).await;
    gone.assert_problem(410, "compacted");
    assert_eq!(request(&mut client, "GET", "/v1/kv/a?revision=5", &[]).await.text(), "3");
    let history = request(&mut client, "GET", "/v1/history/a", &[]).await.json();
    assert_eq!(history["versions"].as_array().map(Vec::len), Some(1), "{history}");
}

#[tokio::test]
async fn deleting_every_key_needs_a_confirmation() {
    let server = Server::start().await;
    fill(&server, "k/", 2500).await;
    fill(&server, "l/", 4).await;
    let mut client = server.client();
    for (query, parameter) in [
        ("", "confirm"),
        ("prefix=", "confirm"),
        ("start=&end=", "confirm"),
        ("confirm=yes", "confirm"),
        ("prefix=k&confirm=all", "confirm"),
        ("prefix=k&limit=1", "limit"),
        ("prefx=k", "prefx"),
        ("start=b&end=a", "end"),
    ] {
        let rejected = request(&mut client, "DELETE", &format!("/v1/kv?{query}"), &[]).await;
        rejects_parameter(&rejected, parameter);
    }
    let conditional = request(&mut client, "DELETE", "/v1/kv?prefix=k", &[("if-match", "*")]).await;
    conditional.assert_problem(400, "bad_request");
    let before = server.cluster.status().unwrap().revision.0;
    let deleted = request(&mut client, "DELETE", "/v1/kv?prefix=k/&in_batches=true", &[]).await;
    assert_eq!(deleted.json(), json!({ "deleted": 2500, "revision": before + 3 }));
    let deleted = request(&mut client, "DELETE", "/v1/kv?start=l/00001&end=l/00003", &[]).await;
    assert_eq!(deleted.json(), json!({ "deleted": 2, "revision": before + 4 }));
    let all = request(&mut client, "DELETE", "/v1/kv?confirm=all", &[]).await;
    assert_eq!(all.json(), json!({ "deleted": 2, "revision": before + 5 }));
    let none = request(&mut client, "DELETE", "/v1/kv?prefix=k/", &[]).await;
    assert_eq!(none.json(), json!({ "deleted": 0, "revision": before + 5 }));
}
