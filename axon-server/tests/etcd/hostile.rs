//! Clients that hold on to much, or read nothing.

use super::grpc::{connect, framed, request};
use axon_server::Options;
use axon_server::net::Timeouts;
use axon_testkit::harness::running::Running;
use axon_testkit::server::{Server, WAIT_MAX};
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::Frame;
use std::convert::Infallible;
use std::fs;
use std::time::Duration;
use tokio::time::timeout;

const WATCHES: usize = 10_000;
const WATCHES_AT_ONCE: usize = 100;
/// Much more than a watch needs, and much less than a buffer for each would.
const WATCH_BYTES_MAX: usize = 50 << 10;

fn memory_bytes(process: &Running) -> usize {
    let status = fs::read_to_string(format!("/proc/{}/status", process.pid())).unwrap();
    let line = status.lines().find(|line| line.starts_with("VmRSS:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse::<usize>().unwrap() << 10
}

#[tokio::test]
#[ignore = "expensive"]
async fn idle_watches_need_little_memory() {
    let parent = tempfile::tempdir().unwrap();
    let directory = parent.path().join("data");
    let directory = directory.to_str().unwrap();
    let node =
        Running::create(&["--name", "n1", "--data-dir", directory], &["--listen", "127.0.0.1:0"]);
    node.call("GET", "/readyz", "");
    let before = memory_bytes(&node);

    let client = connect(node.api).await;
    let watches = (0..WATCHES).map(async |_| {
        // A watch of the key `a`. The request does not end.
        let create = Ok::<_, Infallible>(Frame::data(framed(&[0x0a, 3, 0x0a, 1, b'a'])));
        let body = StreamBody::new(stream::iter([create]).chain(stream::pending()));
        let mut client = client.clone();
        client.ready().await.unwrap();
        let answer = client.send_request(request("etcdserverpb.Watch/Watch", body)).await.unwrap();
        let mut body = answer.into_body();
        let created = body.frame().await.unwrap().unwrap().into_data().unwrap();
        assert!(created.ends_with(&[0x18, 1]), "field 3 is `created`: {created:?}");
        body
    });
    // A server closes a connection with too many small frames that it has not read yet.
    let mut created = stream::iter(watches).buffer_unordered(WATCHES_AT_ONCE);
    let mut watches = Vec::new();
    while let Some(watch) = timeout(WAIT_MAX, created.next()).await.expect("a watch is created") {
        watches.push(watch);
    }
    let bytes = memory_bytes(&node).saturating_sub(before) / WATCHES;
    println!("{bytes} bytes for each watch");
    assert!(bytes < WATCH_BYTES_MAX, "{bytes} bytes for each watch");

    // All are told of a change.
    node.call("PUT", "/kv/a", r#"{"value":"value"}"#);
    let told = join_all(watches.iter_mut().map(BodyExt::frame));
    for event in timeout(3 * WAIT_MAX, told).await.expect("all are told") {
        let event = event.unwrap().unwrap().into_data().unwrap();
        assert!(event.windows(5).any(|part| part == b"value"), "{event:?}");
    }
}

#[tokio::test]
async fn a_client_that_never_reads_a_response_is_disconnected() {
    let timeouts = Timeouts { stall: Duration::from_millis(200), ..Timeouts::default() };
    // Two downloads at a time.
    let server =
        Server::with(Options { timeouts, client_memory_bytes: 64 << 20, ..Options::default() })
            .await;
    let (store, value) = (server.cluster.store(), "v".repeat(1 << 20));
    for number in 0..16 {
        store.put(format!("key{number}"), value.clone()).await.unwrap();
    }
    let unread = (0..5).map(async |_| {
        let mut client = connect(server.address).await;
        // All keys.
        let all = Full::new(framed(&[0x0a, 1, 0, 0x12, 1, 0]));
        let answer = client.send_request(request("etcdserverpb.KV/Range", all)).await.unwrap();
        assert!(!answer.headers().contains_key("grpc-status"), "it waits for a permit: {answer:?}");
        while client.ready().await.is_ok() {
            tokio::task::yield_now().await;
        }
    });
    timeout(WAIT_MAX, join_all(unread)).await.expect("all are disconnected");
}
