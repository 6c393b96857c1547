//! A request is charged for the memory that it takes once it is decoded, before it is decoded.

use super::table::lines;
use axon_server::Options;
use axon_testkit::harness::http::RawConnection;
use axon_testkit::server::Server;
use axon_testkit::until;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

/// A client's share of the budget for requests, on the smallest node.
const SHARE_BYTES: usize = 12 << 20;

async fn smallest_server() -> Server {
    Server::with(Options { client_memory_bytes: 64 << 20, ..Options::default() }).await
}

/// Returns how much of the budget for requests is in use.
async fn charged_bytes(server: &Server) -> usize {
    let metrics = server.call("GET", "/metrics", "").await;
    metrics.metric(r#"axon_budget_used{budget="request_bytes"}"#).unwrap() as usize
}

/// Uses up the client's share with unfinished puts, except for about 300 KiB.
async fn fill_share(server: &Server) -> Vec<RawConnection> {
    const PUTS: usize = 12;
    const VALUE_BYTES: usize = (SHARE_BYTES - (512 << 10)) / PUTS;

    let head = format!(
        "PUT /v1/kv/a HTTP/1.1\r\nhost: localhost\r\ncontent-length: {VALUE_BYTES}\r\n\r\n"
    );
    let request = [head.as_bytes(), &vec![b'v'; VALUE_BYTES - 1]].concat();

    let mut puts = Vec::new();
    for _ in 0..PUTS {
        let mut put = server.connect().await;
        put.send(&request).await;
        puts.push(put);
    }

    let is_full = async || (charged_bytes(server).await > PUTS * VALUE_BYTES).then_some(());
    until("the puts are charged", is_full).await;
    puts
}

#[tokio::test]
async fn every_route_charges_json_for_its_values() {
    let server = smallest_server().await;
    let _puts = fill_share(&server).await;

    // Both bodies are truncated and have the same length, but the second has thousands of values.
    let values = format!(r#"{{"x":[{}"#, "{},".repeat(4_000));
    let padding = format!("{{{}", " ".repeat(values.len() - 1));

    let mut decoders = 0;
    let mut uncharged = Vec::new();
    for line in lines().iter().filter(|line| line.route.method != "GET") {
        let send = async |body| server.call(line.route.method.as_str(), line.target, body).await;

        // Routes that read no JSON, or only less than this, don't get as far as the parser.
        if !send(&padding).await.text().contains("EOF while parsing") {
            continue;
        }
        decoders += 1;

        let answer = send(&values).await;
        if !answer.text().contains("too many request") {
            uncharged.push(line.route);
        }
    }

    assert!(decoders > 80, "only {decoders} requests were parsed");
    assert!(uncharged.is_empty(), "{} of {decoders}: {uncharged:?}", uncharged.len());
}

#[tokio::test]
async fn a_malformed_line_does_not_hide_the_values_of_the_next() {
    let server = smallest_server().await;
    let _puts = fill_share(&server).await;

    let reads = vec![json!({"absent": {"key": "a"}}); 2_000];
    let call = json!({"op": {"commit": {"revision": 1, "reads": reads, "writes": []}}});
    for first in ["{}", r#"{""#, r#"{"\"#] {
        let answer = server.call("POST", "/v1/batch", &format!("{first}\n{call}")).await;
        answer.assert_problem(429, "overloaded");
    }
}

#[tokio::test]
async fn a_grpc_message_is_charged_for_the_items_of_its_lists() {
    const EMPTY_OPERATION: [u8; 2] = [0x12, 0];
    const UNKNOWN_FIELD: [u8; 2] = [0x7a, 0];

    let server = smallest_server().await;
    let _puts = fill_share(&server).await;

    for (field, is_refused) in [(UNKNOWN_FIELD, false), (EMPTY_OPERATION, true)] {
        let message = field.repeat(1_000);
        let body = [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat();
        let grpc = [("content-type", "application/grpc")];

        let answer = server.client().call_with("POST", "/etcdserverpb.KV/Txn", &grpc, &body).await;
        let expected = is_refused.then_some("etcdserver: too many requests");
        assert_eq!(answer.header("grpc-message"), expected);
    }
}

#[tokio::test]
async fn a_request_stays_charged_while_it_waits() {
    const VALUE_BYTES: usize = 1 << 20;

    let server = smallest_server().await;
    let leader = server.call("POST", "/v1/elections/e", r#"{"value":"v","ttl":600}"#).await;
    assert_eq!(leader.status, 200);

    let body = json!({"value": "v".repeat(VALUE_BYTES), "ttl": 600, "wait": 60}).to_string();
    let mut candidate = server.connect().await;
    candidate.send_request("POST", "/v1/elections/e", &[], body.as_bytes()).await;

    let election = server.cluster.store().election("e");
    let is_queued = async || (election.candidates().await.unwrap().len() == 2).then_some(());
    until("the candidate waits", is_queued).await;
    assert!(charged_bytes(&server).await > VALUE_BYTES);
}

#[tokio::test]
async fn requests_at_the_limits_fit_on_the_smallest_node() {
    let server = smallest_server().await;
    let key = |number: usize| STANDARD.encode(format!("key{number}"));
    let list = |count, item: &dyn Fn(usize) -> Value| (0..count).map(item).collect::<Value>();

    let put = |at| json!({"put": {"key": key(at), "key_encoding": "base64", "value": "v"}});
    let compare = |at| json!({"key": key(at), "target": "version", "op": "=", "version": 0});
    let txn = json!({"compare": list(128, &compare), "success": list(512, &put)});

    // 1,024 entries, in 16 nested transactions.
    let range = |at| json!({"request_range": {"key": key(at), "range_end": key(at), "limit": 1}});
    let nested = |_| json!({"request_txn": {"success": list(63, &range)}});
    let etcd_txn = json!({"success": list(16, &nested)});

    let permission =
        |at| json!({"allow": "read", "start": key(at), "end": "/w==", "key_encoding": "base64"});
    let role = json!({"permissions": list(4_096, &permission)});

    let import = (0..512).map(|at| json!({"key": key(at), "value": "v"}).to_string() + "\n");
    let batch = (0..1_024).map(|at| json!({"op": put(at)}).to_string() + "\n");
    let escaped = json!({"value": "\u{1}".repeat(1 << 20)});

    for (method, path, body) in [
        ("POST", "/v1/txn", txn.to_string()),
        ("POST", "/v3/kv/txn", etcd_txn.to_string()),
        ("PUT", "/v1/roles/large", role.to_string()),
        ("POST", "/v1/import", import.collect()),
        ("POST", "/v1/batch", batch.collect()),
        ("PUT", "/kv/escaped", escaped.to_string()),
    ] {
        let answer = server.call(method, path, &body).await;
        assert_eq!(answer.status, 200, "{path}: {}", answer.brief());
    }
}
