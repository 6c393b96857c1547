//! Tests `GET /v1/watch` with a single replica.

use axon_core::Op;
use axon_core::config::{History, Limits};
use axon_server::Options;
use axon_server::net::Timeouts;
use axon_testkit::harness::http::{Call, HttpPool, SseEvent, SseStream};
use axon_testkit::server::{Server, WAIT_MAX};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::timeout;

const NDJSON: [(&str, &str); 1] = [("accept", "application/x-ndjson")];

/// Reads changes up to `revision`; returns them with their ids.
async fn changes_up_to(stream: &mut SseStream, revision: u64) -> Vec<(Option<u64>, Value)> {
    let mut changes = Vec::new();
    loop {
        let SseEvent { name, id, data } = stream.event().await.expect("the stream has not ended");
        match name.as_str() {
            "progress" => continue,
            "change" => changes.push((id, data.clone())),
            other => panic!("{other}: {data}"),
        }
        if data["revision"] == revision {
            return changes;
        }
    }
}

#[tokio::test]
async fn each_revision_arrives_once_and_in_order() {
    let server = Server::start().await;
    let store = server.cluster.store();
    let (head, mut stream) = server.client().open("/v1/watch", &[]).await;
    assert_eq!(head.status, 200);
    assert_eq!(head.header("content-type"), Some("text/event-stream"));
    assert_eq!(head.header("cache-control"), Some("no-store"));
    assert_eq!(head.header("x-axon-revision"), Some("1"));
    for number in 0..20 {
        store.put(format!("k{}", number % 3), number.to_string()).await.unwrap();
    }
    store.delete("k0").await.unwrap();
    store.put(&b"\xff"[..], &b"\xfe"[..]).await.unwrap();
    let changes = changes_up_to(&mut stream, 23).await;
    let ids: Vec<_> = changes.iter().map(|(id, _)| id.unwrap()).collect();
    assert_eq!(ids, (2..=23).collect::<Vec<_>>());
    assert!(changes.iter().all(|(id, data)| data["revision"] == id.unwrap()));
    assert_eq!(
        changes[3].1["changes"],
        json!([{"type": "put", "key": "k0", "value": "3", "create_revision": 2, "mod_revision": 5, "version": 2}])
    );
    assert_eq!(
        changes[20].1["changes"],
        json!([{"type": "delete", "key": "k0", "mod_revision": 22}])
    );
    assert_eq!(
        changes[21].1["changes"],
        json!([{"type": "put", "key": "/w==", "key_encoding": "base64", "value": "/g==", "encoding": "base64",
            "create_revision": 23, "mod_revision": 23, "version": 1}])
    );
}

#[tokio::test]
async fn a_client_that_resumes_misses_nothing() {
    let server = Server::start().await;
    let store = server.cluster.store();
    for number in 0..5 {
        store.put("k", number.to_string()).await.unwrap();
    }
    let (_, mut stream) = server.client().open("/v1/watch?from=3", &[]).await;
    let seen = changes_up_to(&mut stream, 4).await;
    assert_eq!(seen.iter().map(|(id, _)| id.unwrap()).collect::<Vec<_>>(), [3, 4]);
    drop(stream);
    store.put("k", "while away").await.unwrap();
    for query in ["from=3", "initial=true", ""] {
        let path = format!("/v1/watch?{query}");
        let (_, mut stream) = server.client().open(&path, &[("last-event-id", "4")]).await;
        let seen = changes_up_to(&mut stream, 7).await;
        assert_eq!(
            seen.iter().map(|(id, _)| id.unwrap()).collect::<Vec<_>>(),
            [5, 6, 7],
            "{query}"
        );
    }
}

/// Opens a stream whose ids need not be revisions, after the event with the id `last`.
async fn open_with_text_ids(server: &Server, path: &str, last: Option<&str>) -> SseStream<String> {
    let mut call = Call::local("GET", path, &[], b"");
    if let Some(id) = last {
        call = call.header("last-event-id", id);
    }
    let response = HttpPool::default().open(server.address, call).await.unwrap();
    SseStream::split(response, WAIT_MAX).1
}

fn keys_of(events: &[SseEvent<String>]) -> Vec<&str> {
    let changes = events.iter().filter_map(|event| event.data["changes"].as_array()).flatten();
    changes.map(|change| change["key"].as_str().unwrap()).collect()
}

#[tokio::test]
async fn a_watch_can_be_resumed_after_its_first_event() {
    let server = Server::start().await;
    let store = server.cluster.store();
    let mut stream = open_with_text_ids(&server, "/v1/watch", None).await;
    let first = timeout(Duration::from_secs(5), stream.event()).await.unwrap().unwrap();
    drop(stream);

    store.put("while away", "v").await.unwrap();
    let mut stream = open_with_text_ids(&server, "/v1/watch", first.id.as_deref()).await;
    assert_eq!(keys_of(&[stream.skip_progress().await]), ["while away"]);
}

#[tokio::test]
async fn an_initial_state_can_be_resumed_after_any_event() {
    const PATH: &str = "/v1/watch?initial=true";
    let server = Server::start().await;
    let store = server.cluster.store();
    let mut expected: Vec<_> = (0..12).map(|number| format!("{number:02}")).collect();
    for key in &expected {
        store.put(key.clone(), "v".repeat(500_000)).await.unwrap();
    }

    let first = open_with_text_ids(&server, PATH, None).await.event().await.unwrap();
    assert!(keys_of(std::slice::from_ref(&first)).len() < expected.len());

    let (_, mut lines) = server.client().open(PATH, &NDJSON).await;
    assert_eq!(lines.document().await.unwrap()["id"].as_str(), first.id.as_deref());

    // A client that has this key would never learn of the delete from a new initial state.
    let deleted = store.delete("00").await.unwrap().revision;
    expected.push("00".into());

    let mut stream = open_with_text_ids(&server, PATH, first.id.as_deref()).await;
    let rest = stream.until("the delete", |event| event.data["revision"] == deleted.0).await;
    assert_eq!(keys_of(&[vec![first], rest].concat()), expected);
}

#[tokio::test]
async fn a_watch_can_start_with_the_existing_pairs() {
    let server = Server::start().await;
    let store = server.cluster.store();
    for key in ["a/1", "a/2", "b/1", "a/3"] {
        store.put(key, "v").await.unwrap();
    }
    store.delete("a/2").await.unwrap();
    let mut stream = open_with_text_ids(&server, "/v1/watch?prefix=a/&initial=true", None).await;
    let events = stream.until("the end of the state", |event| event.name == "progress").await;
    assert_eq!(keys_of(&events), ["a/1", "a/3"]);
    assert_eq!(events.last().unwrap().id.as_deref(), Some("6"));
    store.put("b/2", "not watched").await.unwrap();
    store.put("a/4", "v").await.unwrap();
    let change = stream.skip_progress().await;
    assert_eq!(change.id.as_deref(), Some("8"));
    assert_eq!(keys_of(&[change]), ["a/4"]);
}

#[tokio::test]
async fn a_transaction_is_one_event_with_the_previous_pairs_on_request() {
    let server = Server::start().await;
    let store = server.cluster.store();
    store.put("a", "old").await.unwrap();
    let (_, mut stream) = server.client().open("/v1/watch?previous=true", &[]).await;
    store.txn().then([Op::put("a", "new"), Op::put("b", "1")]).commit().await.unwrap();
    let changes = changes_up_to(&mut stream, 3).await;
    assert_eq!(changes.len(), 1);
    let changes = &changes[0].1["changes"];
    assert_eq!((&changes[0]["key"], &changes[1]["key"]), (&json!("a"), &json!("b")));
    assert_eq!(changes[0]["previous"]["value"], "old");
    assert_eq!(changes[1].get("previous"), None);
}

#[tokio::test]
async fn ndjson_and_server_sent_events_have_the_same_data() {
    let server = Server::start().await;
    let store = server.cluster.store();
    store.put("a", "1").await.unwrap();
    store.delete("a").await.unwrap();
    let (head, mut lines) = server.client().open("/v1/watch?from=1&progress=1", &NDJSON).await;
    assert_eq!(head.header("content-type"), Some("application/x-ndjson"));
    let (_, mut events) = server.client().open("/v1/watch?from=1&progress=1", &[]).await;
    for _ in 0..3 {
        let SseEvent { name, id, data } = events.event().await.unwrap();
        let mut line = lines.document().await.unwrap();
        assert_eq!(line.as_object_mut().unwrap().remove("type").unwrap(), name);
        assert_eq!((Some(&line), id), (Some(&data), data["revision"].as_u64()));
    }
}

#[tokio::test]
async fn rejects_invalid_watches_before_the_first_event() {
    let server = Server::start().await;
    let store = server.cluster.store();
    store.put("a", "1").await.unwrap();
    let mut client = server.client();
    for (query, status, code) in [
        ("from=0", 400, "bad_request"),
        ("from=9", 400, "future_revision"),
        ("from=18446744073709551615", 400, "future_revision"),
        ("key=", 400, "bad_request"),
        ("keys=a", 400, "bad_request"),
        ("key=a&prefix=b", 400, "bad_request"),
        ("initial=true&from=1", 400, "bad_request"),
    ] {
        let path = format!("/v1/watch?{query}");
        client.call("GET", &path, "").await.assert_problem(status, code);
    }
    let headers = [("last-event-id", "x")];
    client.call_with("GET", "/v1/watch", &headers, b"").await.assert_problem(400, "bad_request");
    client.call("POST", "/v1/watch", "").await.assert_problem(405, "method_not_allowed");
    assert_eq!(client.call("HEAD", "/v1/watch", "").await.status, 200);
}

#[tokio::test]
async fn a_watch_of_compacted_history_is_answered_410() {
    let server = Server::with_history(History::LatestOnly, Options::default()).await;
    let store = server.cluster.store();
    for number in 0..4 {
        store.put("k", number.to_string()).await.unwrap();
    }
    let is_swept = || server.cluster.metrics().swept_revision.0 == 5;
    axon_testkit::until("the history is swept", async || is_swept().then_some(())).await;
    let mut client = server.client();
    let gone = client.call("GET", "/v1/watch?from=4", "").await;
    gone.assert_problem(410, "compacted");
    assert_eq!(gone.json()["details"], json!({"requested": 4, "oldest": 5}));
    let late = [("last-event-id", "3")];
    client.call_with("GET", "/v1/watch", &late, b"").await.assert_problem(410, "compacted");
    let (head, _) = client.open("/v1/watch?from=5", &[]).await;
    assert_eq!(head.status, 200);
}

#[tokio::test]
async fn timeouts_do_not_end_a_stream_that_is_read() {
    let short = Duration::from_millis(200);
    let timeouts = Timeouts { head: short, idle: short, stall: short };
    let server = Server::with(Options { timeouts, ..Options::default() }).await;
    let (_, mut stream) = server.client().open("/v1/watch?progress=1", &[]).await;
    // Two progress intervals are ten times the idle timeout.
    for _ in 0..2 {
        assert_eq!(stream.event().await.unwrap().name, "progress");
    }
    server.cluster.store().put("a", "1").await.unwrap();
    changes_up_to(&mut stream, 2).await;
}

#[tokio::test]
async fn a_shutdown_ends_a_stream_with_a_retryable_error() {
    let server = Server::start().await;
    let (_, mut events) = server.client().open("/v1/watch", &[]).await;
    let (_, mut lines) = server.client().open("/v1/watch", &NDJSON).await;
    let begun = std::time::Instant::now();
    let stopped = server.stop();
    let SseEvent { name, id, data: problem } = events.skip_progress().await;
    assert_eq!((name.as_str(), id), ("error", None));
    assert_eq!((&problem["code"], &problem["retryable"]), (&json!("not_ready"), &json!(true)));
    assert_eq!(lines.document().await.unwrap(), json!({ "type": "progress", "revision": 1 }));
    assert_eq!(lines.document().await.unwrap(), json!({ "type": "error", "problem": problem }));
    assert!(events.event().await.is_none() && lines.document().await.is_none());
    let cut_off = timeout(WAIT_MAX, stopped).await.unwrap().unwrap();
    assert_eq!(cut_off, 0);
    assert!(
        begun.elapsed() < Options::default().shutdown_grace,
        "it does not wait for the grace period"
    );
}

#[tokio::test]
async fn a_stalled_client_is_disconnected_and_does_not_delay_others() {
    let timeouts = Timeouts { stall: Duration::from_millis(500), ..Timeouts::default() };
    let options = Options { timeouts, ..Options::default() };
    let server = Server::with(options).await;
    let store = server.cluster.store();
    let mut stalled = server.connect().await;
    stalled.send_request("GET", "/v1/watch", &[], b"").await;
    stalled.head().await.unwrap();
    let (_, mut reader) = server.client().open("/v1/watch", &[]).await;
    let mut monitor = server.connect().await;
    let value = vec![b'v'; Limits::default().value_bytes_max];
    let mut stored = 0;
    // Until the buffers of the stalled socket are full and its timeout has passed.
    timeout(WAIT_MAX, async {
        loop {
            store.put("k", value.clone()).await.unwrap();
            stored += 1;
            let read = changes_up_to(&mut reader, stored + 1).await;
            assert_eq!(read.len(), 1, "the other client is not affected");
            let metrics = monitor.call("GET", "/metrics", "").await;
            if metrics.text().contains("\naxon_http_connections 2\n") {
                break;
            }
        }
    })
    .await
    .expect("the stalled client is disconnected");
    let rest = stalled.closed().await.len();
    assert!(rest < stored as usize * value.len(), "{rest} bytes of {stored} values");
}
