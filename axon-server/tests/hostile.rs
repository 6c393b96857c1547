//! Tests hostile and broken clients: each gets a complete 4xx response, slow ones are disconnected,
//! and the server continues to serve others.

use axon_core::LeaseId;
use axon_core::config::Secret;
use axon_server::Options;
use axon_server::net::Timeouts;
use axon_server::net::tls::{Certificates, Tls, TlsVersion};
use axon_testkit::server::{Server, WAIT_MAX};
use axon_testkit::until;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::time::{sleep, timeout};

const VALUE: &str = r#"{"value":"v"}"#;

#[tokio::test]
async fn malformed_requests_get_a_complete_response() {
    let server = Server::start().await;
    let long = "x".repeat(100_000);
    let many_headers = "a: b\r\n".repeat(500);
    let heads = [
        "\0\0\0\0\r\n\r\n".to_owned(),
        "hello\r\n\r\n".into(),
        "GET\r\n\r\n".into(),
        "GET /kv/a b HTTP/1.1\r\n\r\n".into(),
        "GET /kv/a HTTP/9.9\r\n\r\n".into(),
        "GET /kv/a HTTP/1.1\r\nno colon\r\n\r\n".into(),
        "GET /kv/a HTTP/1.1\r\nbad name: x\r\n\r\n".into(),
        "GET /kv/a HTTP/1.1\r\nx: \0\r\n\r\n".into(),
        "PUT /kv/a HTTP/1.1\r\ncontent-length: x\r\n\r\n".into(),
        "PUT /kv/a HTTP/1.1\r\ncontent-length: -1\r\n\r\n".into(),
        "PUT /kv/a HTTP/1.1\r\ncontent-length: 1\r\ncontent-length: 2\r\n\r\n".into(),
        "PUT /kv/a HTTP/1.1\r\ntransfer-encoding: gzip\r\n\r\n".into(),
        "G\u{e9}T /kv/a HTTP/1.1\r\n\r\n".into(),
        format!("GET /kv/{long} HTTP/1.1\r\n\r\n"),
        format!("GET /kv/a HTTP/1.1\r\nx: {long}\r\n\r\n"),
        format!("GET /kv/a HTTP/1.1\r\n{many_headers}\r\n"),
        format!("{long}{long} / HTTP/1.1\r\n\r\n"),
    ];
    for head in heads {
        let mut client = server.connect().await;
        client.send(head.as_bytes()).await;
        let shown = head.chars().take(60).collect::<String>();
        let answer = client.answer().await.unwrap_or_else(|| panic!("no answer to {shown:?}"));
        assert!(matches!(answer.status, 400 | 414 | 431), "{shown:?}: {answer:?}");
        assert_eq!(answer.header("connection"), Some("close"), "{shown:?}: {answer:?}");
        assert_eq!(client.closed().await, b"", "nothing follows: {shown:?}");
    }
    assert_eq!(server.call("PUT", "/kv/a", VALUE).await.status, 200);
}

/// Paths with and without a route.
const PATHS: &[&str] = &[
    "/",
    "*",
    "/kv",
    "/kv/",
    "/kv/%",
    "/kv/%00",
    "/kv/%FF%FE",
    "/kv?x=%",
    "/kv/a?value=b",
    "/kvx",
    "/v1/status",
    "/v1/status/",
    "/v1/members",
    "/v1/events",
    "/v1/members/",
    "/v1/members/0",
    "/v1/members/99999999999999999999999",
    "/v1/members/1/2/3",
    "/v1/members/%2e%2e/promote",
    "/v1/leader/transfer",
    "/livez",
    "/readyz?verbose=%FF",
    "/metrics",
    "/version",
    "/../../etc/passwd",
    "/%2e%2e/%2e%2e/etc/passwd",
    "http://other/kv/a",
    "/v1/kv",
    "/v1/kv?prefix=%FF&limit=0",
    "/v1/kv?limit=1&limit=1",
    "/v1/kv?cursor=AAAA",
    "/v1/kv?%",
    "/v1/kv?confirm=all",
    "/v1/kv/",
    "/v1/kv/a",
    "/v1/kv/%FF%00",
    "/v1/kv/a?revision=18446744073709551615",
    "/v1/kv/a?consistency=local&x",
    "/v1/history/a",
    "/v1/history/%",
    "/v1/history/a?before=0&limit=x",
    "/v1/txn",
    "/v1/txn?a=b",
    "/\u{1f980}",
];
/// Supported and other methods.
const METHODS: &[&str] =
    &["GET", "HEAD", "PUT", "POST", "DELETE", "PATCH", "OPTIONS", "TRACE", "PROPFIND", "get", "X"];

#[tokio::test]
async fn every_error_is_a_problem_document() {
    let server = Server::start().await;
    let bodies = ["", "{", r#"{"value":{"value":"v"}}"#, "\u{1f980}"];
    for &path in PATHS {
        for &method in METHODS {
            for body in bodies {
                let case = format!("{method} {path} {body:?}");
                let answer = server.connect().await.call(method, path, body).await;
                if answer.status < 400 {
                    let json = answer.header("content-type") == Some("application/json");
                    let raw = ["/", "/metrics"].contains(&path) || path.starts_with("/v1/kv/");
                    assert!(json || raw, "{case}: {answer:?}");
                } else if method == "HEAD" {
                    assert_eq!(
                        answer.header("content-type"),
                        Some("application/problem+json"),
                        "{case}"
                    );
                } else {
                    let document = answer.assert_any_problem();
                    // The only voter cannot transfer leadership, which is not an error of the server.
                    let unavailable = [503, 507].contains(&answer.status);
                    assert!(answer.status < 500 || unavailable, "{case}: {document}");
                }
            }
        }
    }
    assert_eq!(server.call("GET", "/readyz", "").await.status, 200);
}

#[tokio::test]
async fn rejects_deeply_nested_and_oversized_bodies() {
    let server = Server::start().await;
    for (depth, status, code) in [(20_000, 400, "bad_request"), (100_000, 413, "too_large")] {
        let nested = format!(r#"{{"x":{}"#, "[".repeat(depth));
        server.call("PUT", "/kv/a", &nested).await.assert_problem(status, code);
    }

    let mut client = server.connect().await;
    client
        .send(b"PUT /kv/a HTTP/1.1\r\nhost: localhost\r\ntransfer-encoding: chunked\r\n\r\n")
        .await;
    let chunk = format!("100000\r\n{}\r\n", "x".repeat(1 << 20));
    for _ in 0..11 {
        client.send(chunk.as_bytes()).await;
    }
    client.answer().await.unwrap().assert_problem(413, "too_large");

    let mut client = server.connect().await;
    client
        .send(b"PUT /kv/a HTTP/1.1\r\nhost: localhost\r\ntransfer-encoding: chunked\r\n\r\nzz\r\n")
        .await;
    client.answer().await.unwrap().assert_problem(400, "bad_request");

    let mut client = server.connect().await;
    client
        .send(b"PUT /kv/a HTTP/1.1\r\nhost: localhost\r\ncontent-length: 99999999999999\r\n\r\n")
        .await;
    client.answer().await.unwrap().assert_problem(413, "too_large");
}

#[tokio::test]
async fn an_error_does_not_repeat_a_large_request() {
    let server = Server::start().await;
    let large = "\u{7f}".repeat(100_000);

    for (method, path, body) in [
        ("POST", "/v1/txn", r#"{"compare":"LARGE"}"#),
        ("POST", "/v1/txn", r#"{"LARGE":1}"#),
        ("POST", "/v1/batch", r#"{"op":"LARGE"}"#),
        ("POST", "/v1/import", r#"{"key":"k","value":"v","encoding":"LARGE"}"#),
        ("POST", "/v1/migration/finish", r#"{"revision":1,"users":{},"roles":{"LARGE":[]}}"#),
        ("PUT", "/v1/users/ada", r#"{"roles":"LARGE"}"#),
        ("PUT", "/kv/k", r#"{"value":"v","LARGE":1}"#),
        ("POST", "/v3/kv/range", r#"{"key":"aw==","limit":"LARGE"}"#),
        ("POST", "/v3/kv/txn", r#"{"compare":"LARGE"}"#),
    ] {
        let answer = server.call(method, path, &body.replace("LARGE", &large)).await;
        assert!(answer.body.len() < 5_000, "{path} {body}: {} bytes", answer.body.len());
    }

    // A transaction would abridge this error, but only after it has taken the memory.
    assert!(large.parse::<LeaseId>().unwrap_err().to_string().len() < 100);
}

#[tokio::test]
async fn pipelined_requests_are_answered_in_order() {
    let server = Server::start().await;
    let mut client = server.connect().await;
    let put = format!(
        "PUT /kv/a HTTP/1.1\r\nhost: localhost\r\ncontent-length: {}\r\n\r\n{VALUE}",
        VALUE.len()
    );
    let get = "GET /kv/a HTTP/1.1\r\nhost: localhost\r\n\r\n";
    client.send(format!("{put}{get}{get}rubbish\r\n\r\n").as_bytes()).await;
    for body in [
        r#"{"status":"success","revision":2}"#,
        r#"{"key":"a","value":"v"}"#,
        r#"{"key":"a","value":"v"}"#,
    ] {
        assert_eq!(client.answer().await.unwrap().text(), body);
    }
    assert_eq!(client.answer().await.unwrap().status, 400);
    assert_eq!(client.closed().await, b"");
}

/// Short limits that are different enough to be distinguished.
fn short_timeouts() -> Options {
    let [head, idle] = [300, 900].map(Duration::from_millis);
    let timeouts = Timeouts { head, idle, ..Timeouts::default() };
    Options { timeouts, body_timeout: head, ..Options::default() }
}

#[tokio::test]
async fn slow_and_idle_connections_are_closed() {
    let server = Server::with(short_timeouts()).await;
    let mut silent = server.connect().await;
    let mut slow_head = server.connect().await;
    slow_head.send(b"GET /kv/a HT").await;
    let mut slow_body = server.connect().await;
    slow_body.send(b"PUT /kv/a HTTP/1.1\r\nhost: localhost\r\ncontent-length: 9\r\n\r\n{").await;
    let mut idle = server.connect().await;
    assert_eq!(idle.call("GET", "/livez", "").await.status, 200);

    slow_head.answer().await.unwrap().assert_problem(408, "request_timeout");
    slow_body.answer().await.unwrap().assert_problem(408, "request_timeout");
    for client in [&mut silent, &mut slow_head, &mut slow_body, &mut idle] {
        assert_eq!(client.closed().await, b"", "closed without further output");
    }
}

#[tokio::test]
async fn broken_tls_handshakes_are_closed() {
    let secret = Secret::new("86a3f7d0c1e95b24").unwrap();
    let certificates = Certificates::Cluster { secret, hosts: Vec::new() };
    let tls = Some(Arc::new(Tls::new(&certificates, None, TlsVersion::V1_3).unwrap()));
    let server = Server::with(Options { tls, ..short_timeouts() }).await;
    // TLS 1.2, with one cipher suite.
    let hello = [&[3, 3][..], &[7; 32], &[0, 0, 2, 0xc0, 0x2f, 1, 0]].concat();
    let old = [&[0x16, 3, 1, 0, 45, 1, 0, 0, 41], &hello[..]].concat();
    for (sent, answer) in [
        (&old[..20], None),
        (&b"\x16"[..], None),
        (&old, Some(&0x15)),
        (&b"\x16ET /kv/a HTTP/1.1\r\n\r\n"[..], Some(&0x15)),
    ] {
        let mut client = server.connect().await;
        client.send(sent).await;
        assert_eq!(client.closed().await.first(), answer, "an alert, or nothing: {sent:?}");
    }
    assert_eq!(server.call("PUT", "/kv/a", VALUE).await.status, 200);
}

#[tokio::test]
async fn a_client_that_reads_nothing_is_disconnected() {
    let timeouts = Timeouts { stall: Duration::from_millis(300), ..Timeouts::default() };
    let server = Server::with(Options { timeouts, ..Options::default() }).await;
    let store = server.cluster.store();
    // More than the buffers of both sockets.
    let value = "v".repeat(1 << 20);
    for number in 0..32 {
        store.put(format!("key{number}"), value.clone()).await.unwrap();
    }
    let mut stalled = server.connect().await;
    stalled.send(b"GET /kv HTTP/1.1\r\nhost: localhost\r\n\r\n").await;
    let mut other = server.connect().await;
    until("the stalled client is disconnected", async || {
        let metrics = other.call("GET", "/metrics", "").await;
        metrics.text().contains("\naxon_http_connections 1\n").then_some(())
    })
    .await;
    let received = stalled.closed().await;
    assert!(!received.ends_with(b"0\r\n\r\n"), "the response is recognizably incomplete");
}

#[tokio::test]
async fn a_slow_client_gets_the_complete_response() {
    let timeouts = Timeouts { stall: Duration::from_secs(1), ..Timeouts::default() };
    let server = Server::with(Options { timeouts, ..Options::default() }).await;
    let value = "v".repeat(1 << 20);
    for number in 0..32 {
        server.cluster.store().put(format!("key{number}"), value.clone()).await.unwrap();
    }
    let mut slow = server.connect().await;
    slow.send(b"GET /kv HTTP/1.1\r\nhost: localhost\r\n\r\n").await;
    // 640 kB/s for longer than the stall timeout.
    let mut part = vec![0; 64_000];
    for _ in 0..40 {
        slow.stream.read_exact(&mut part).await.unwrap();
        sleep(Duration::from_millis(100)).await;
    }
    slow.send(b"GET /livez HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n").await;
    let rest = slow.closed().await;
    assert!(rest.len() > 24 << 20, "{} bytes came", rest.len());
    assert!(rest.ends_with(br#"{"status":"ok"}"#), "both responses are complete");
}

#[tokio::test]
async fn connections_over_the_maximum_serve_only_health_checks() {
    let connections_max = 2.try_into().unwrap();
    let server = Server::with(Options { connections_max, ..Options::default() }).await;
    let mut first = server.connect().await;
    let mut second = server.connect().await;
    assert_eq!(first.call("GET", "/livez", "").await.status, 200);
    assert_eq!(second.call("GET", "/livez", "").await.status, 200);
    let rejected = server.connect().await.call("GET", "/kv/a", "").await;
    rejected.assert_problem(503, "too_many_connections");
    assert_eq!(rejected.header("connection"), Some("close"));
    for path in ["/livez", "/readyz", "/metrics"] {
        let health = server.connect().await.call("GET", path, "").await;
        assert_eq!((health.status, health.header("connection")), (200, Some("close")), "{path}");
    }
    drop(first);
    // The server notices the closed connection a moment later.
    timeout(WAIT_MAX, async {
        while server.connect().await.call("GET", "/kv", "").await.status != 200 {}
    })
    .await
    .expect("a connection is available again");
    assert_eq!(second.call("GET", "/livez", "").await.status, 200);
}

#[tokio::test]
async fn a_shutdown_finishes_requests_in_flight_and_rejects_new_connections() {
    let server = Server::start().await;
    let address = server.address;
    let mut idle = server.connect().await;
    assert_eq!(idle.call("GET", "/livez", "").await.status, 200);
    let fresh = server.connect().await;
    let mut in_flight = server.connect().await;
    let head =
        format!("PUT /kv/a HTTP/1.1\r\nhost: localhost\r\ncontent-length: {}\r\n", VALUE.len());
    // `100 Continue` shows that the request is in flight.
    in_flight.send(format!("{head}expect: 100-continue\r\n\r\n").as_bytes()).await;
    let mut interim = [0; 25];
    tokio::io::AsyncReadExt::read_exact(&mut in_flight.stream, &mut interim).await.unwrap();
    assert_eq!(&interim, b"HTTP/1.1 100 Continue\r\n\r\n");

    let stopping = server.stop();
    assert_eq!(idle.closed().await, b"");
    assert!(
        tokio::net::TcpStream::connect(address).await.is_err(),
        "the server does not listen any more"
    );
    in_flight.send(VALUE.as_bytes()).await;
    let answer = in_flight.answer().await.unwrap();
    assert_eq!(answer.status, 200, "{answer:?}");
    assert_eq!(in_flight.closed().await, b"");
    drop(fresh);
    let cut_off = timeout(WAIT_MAX, stopping).await.expect("it stops").unwrap();
    assert_eq!(cut_off, 0);
}

#[tokio::test]
async fn a_shutdown_waits_only_for_the_grace_period() {
    let grace = Duration::from_millis(200);
    let server = Server::with(Options { shutdown_grace: grace, ..Options::default() }).await;
    let mut stuck = server.connect().await;
    stuck
        .send(b"PUT /kv/a HTTP/1.1\r\nhost: localhost\r\ncontent-length: 9\r\nexpect: 100-continue\r\n\r\n")
        .await;
    let mut interim = [0; 25];
    tokio::io::AsyncReadExt::read_exact(&mut stuck.stream, &mut interim).await.unwrap();
    let cut_off = timeout(WAIT_MAX, server.stop()).await.expect("it stops").unwrap();
    assert_eq!(cut_off, 1);
}
