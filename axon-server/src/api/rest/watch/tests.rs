//! Tests the parameters and the format of a watch without a server.

#![allow(clippy::unwrap_used, reason = "tests")]

use super::*;
use axon_core::KeyValue;
use futures_util::stream;
use std::sync::atomic::{AtomicUsize, Ordering};

fn pair(key: &'static str, value: impl Into<Bytes>, revision: u64) -> KeyValue {
    KeyValue::new(Bytes::from(key), value.into(), Revision(revision))
}

fn put(key: &'static str, value: impl Into<Bytes>, revision: u64) -> WatchChange {
    WatchChange::put(pair(key, value, revision), None)
}

#[allow(clippy::unnecessary_wraps, reason = "the item type of a watch")]
fn batch(revision: u64, changes: Vec<WatchChange>) -> Result<WatchEvent, Problem> {
    let mut batch = WatchEvent::batch(Revision(revision), changes);
    if let WatchEvent::Batch { user, .. } = &mut batch {
        *user = Some("ada".into());
    }
    Ok(batch)
}

/// Returns the response body for `events`, after which the replica stops.
async fn body(
    format: StreamFormat,
    initial: bool,
    events: Vec<Result<WatchEvent, Problem>>,
) -> String {
    let mut feed = EncodedFeed::new(stream::iter(events), format);
    feed.is_initial_state = initial;

    let chunks: Vec<_> = feed.into_chunks().map(Result::unwrap).collect().await;
    String::from_utf8(chunks.concat()).unwrap()
}

fn example() -> Vec<Result<WatchEvent, Problem>> {
    let previous = Some(pair("b", "old", 3));
    let deleted = WatchChange::delete(Bytes::from("b"), Revision(18), previous);
    vec![
        batch(18, vec![put("a", "1\n", 18), deleted]),
        batch(19, vec![put("c", &b"\xff"[..], 19)]),
        Ok(WatchEvent::progress(Revision(21))),
        Ok(WatchEvent::resync(Revision(22), Revision(30))),
        Err(Error::halted("x").into()),
    ]
}

#[tokio::test]
async fn server_sent_events_are_encoded_as_documented() {
    let fixture = include_str!("../../../../tests/fixtures/watch.sse");
    assert_eq!(body(StreamFormat::ServerSentEvents, false, example()).await, fixture);
}

#[tokio::test]
async fn ndjson_is_encoded_as_documented() {
    let fixture = include_str!("../../../../tests/fixtures/watch.ndjson");
    assert_eq!(body(StreamFormat::NdJson, false, example()).await, fixture);
}

#[tokio::test]
async fn an_id_in_the_initial_state_has_the_last_key() {
    let events = vec![
        batch(7, vec![put("a", "1", 2)]),
        batch(7, vec![put("b", "2", 7)]),
        Ok(WatchEvent::progress(Revision(7))),
        batch(8, vec![put("a", "3", 8)]),
    ];
    let text = body(StreamFormat::ServerSentEvents, true, events).await;

    let ids: Vec<_> = text
        .split_terminator("\n\n")
        .map(|event| event.lines().find_map(|line| line.strip_prefix("id: ")))
        .collect();
    // The last event is the error at the end.
    assert_eq!(ids, [Some("7.YQ"), Some("7.Yg"), Some("7"), Some("8"), None]);
}

#[tokio::test]
async fn a_large_revision_is_sent_in_bounded_chunks() {
    const CHANGES: usize = 1000;
    const VALUE_BYTES: usize = 3000;
    let changes = vec![put("k", vec![b'v'; VALUE_BYTES], 5); CHANGES];
    for format in [StreamFormat::ServerSentEvents, StreamFormat::NdJson] {
        // Small events before it shift the boundaries of the chunks.
        for before in 0..3 {
            let small = |_| batch(4, vec![put("a", vec![b'x'; before], 4)]);
            let mut events: Vec<_> = (0..before).map(small).collect();
            events.push(batch(5, changes.clone()));
            let feed = EncodedFeed::new(stream::iter(events), format);
            let chunks: Vec<_> = feed.into_chunks().map(Result::unwrap).collect().await;

            let change_bytes_max = VALUE_BYTES + 200;
            assert!(chunks.iter().all(|chunk| chunk.len() < CHUNK_BYTES + change_bytes_max));

            let text = String::from_utf8(chunks.concat()).unwrap();
            let line = text.lines().find(|line| line.contains(r#""revision":5"#)).unwrap();
            let document = line.strip_prefix("data: ").unwrap_or(line);
            let event: serde_json::Value = serde_json::from_str(document).unwrap();
            assert_eq!(event["changes"].as_array().unwrap().len(), CHANGES);
        }
    }
}

#[tokio::test]
async fn a_large_change_is_sent_in_parts() {
    let value = "v".repeat(1_000_000);
    let events = stream::iter([batch(4, vec![put("a", value.clone(), 4)])]);
    let feed = EncodedFeed::new(events, StreamFormat::NdJson);
    let chunks: Vec<_> = feed.into_chunks().map(Result::unwrap).collect().await;
    assert!(chunks.iter().all(|chunk| chunk.len() < CHUNK_BYTES + PART_BYTES));

    let text = String::from_utf8(chunks.concat()).unwrap();
    let event: serde_json::Value = serde_json::from_str(text.lines().next().unwrap()).unwrap();
    assert_eq!(event["changes"][0]["value"], value);
}

#[tokio::test]
async fn a_chunk_may_end_after_the_head_of_an_event() {
    // With one of these sizes, the head of the second event fills the chunk.
    for size in CHUNK_BYTES - 220..CHUNK_BYTES {
        let events =
            vec![batch(4, vec![put("a", vec![b'x'; size], 4)]), batch(5, vec![put("b", "", 5)])];
        let text = body(StreamFormat::NdJson, false, events).await;
        for line in text.lines() {
            serde_json::from_str::<serde_json::Value>(line).unwrap();
        }
    }
}

#[tokio::test]
async fn events_are_pulled_only_as_the_client_reads() {
    let pulled = AtomicUsize::new(0);
    let value = Bytes::from(vec![b'v'; 10 << 10]);
    let events = stream::iter(1..1000).map(|revision| {
        pulled.fetch_add(1, Ordering::Relaxed);
        batch(revision, vec![put("k", value.clone(), revision)])
    });
    let mut chunks =
        Box::pin(EncodedFeed::new(events, StreamFormat::ServerSentEvents).into_chunks());
    assert_eq!(pulled.load(Ordering::Relaxed), 0, "nothing was read yet");

    chunks.next().await;
    let first = pulled.load(Ordering::Relaxed);
    assert!(first <= CHUNK_BYTES / (10 << 10) + 1, "{first} events for one chunk");

    chunks.next().await;
    assert!(pulled.load(Ordering::Relaxed) <= 2 * first);
}

#[tokio::test(start_paused = true)]
async fn a_silent_stream_sends_keep_alive_comments() {
    let feed = EncodedFeed::new(stream::pending(), StreamFormat::ServerSentEvents);
    let mut chunks = Box::pin(feed.into_chunks());
    let started = tokio::time::Instant::now();
    for beat in 1..4 {
        assert_eq!(chunks.next().await.unwrap().unwrap(), b":\n\n");
        assert_eq!(started.elapsed(), KEEP_ALIVE * beat);
    }
}

#[test]
fn a_watch_covers_a_key_a_prefix_a_range_or_everything() {
    let range = |query| WatchParams::parse(Some(query), None).unwrap().range;
    assert_eq!(range(""), KeyRange::all());
    assert_eq!(range("prefix="), KeyRange::all());
    assert_eq!(range("prefix=a%2F"), KeyRange::prefix("a/"));
    assert_eq!(range("key=a+b"), KeyRange::key("a b"));
    assert!(range("start=a&end=c").contains(b"b") && !range("start=a&end=c").contains(b"c"));

    for wrong in [
        "key=",
        "key=a&prefix=a",
        "key=a&end=b",
        "prefix=a&start=a",
        "start=b&end=a",
        "from=0",
        "from=-1",
        "from=x",
        "from=1&from=2",
        "initial",
        "initial=1",
        "from=1&initial=true",
        "progress=0",
        "progress=61",
        "form=1",
        "key=%",
    ] {
        let problem = WatchParams::parse(Some(wrong), None).unwrap_err();
        assert_eq!(problem.code(), Code::BadRequest, "{wrong}");
    }
}

#[test]
fn last_event_id_takes_precedence_over_the_query() {
    let resume =
        |query, last| WatchParams::parse(Some(query), Some(EventId::of(Revision(last)))).unwrap();
    assert_eq!(resume("from=3", 7).from, Some(Revision(8)));
    let resumed = resume("initial=true", 7);
    assert_eq!((resumed.from, resumed.initial), (Some(Revision(8)), false));
    assert_eq!(resume("", u64::MAX).from, Some(Revision(u64::MAX)));

    let parsed = |id: &'static [u8]| {
        let mut headers = HeaderMap::new();
        headers.insert(LAST_EVENT_ID, HeaderValue::from_bytes(id).unwrap());
        last_event_id(&headers).ok()
    };
    assert_eq!(parsed(b"0"), Some(Some(EventId::of(Revision(0)))));
    for wrong in [&b""[..], b"+1", b"-1", b"x", b"1.*", b".aw", b"\xff", b"18446744073709551616"] {
        assert_eq!(parsed(wrong), None);
    }
    assert_eq!(last_event_id(&HeaderMap::new()).unwrap(), None);
}

#[tokio::test]
async fn a_change_names_its_user_on_request() {
    let events = stream::iter(vec![batch(18, vec![put("a", "1", 18)])]);
    let mut feed = EncodedFeed::new(events, StreamFormat::NdJson);
    feed.names_users = true;
    let line = String::from_utf8(feed.next_chunk().await).unwrap();
    assert!(
        line.starts_with(r#"{"type":"change","revision":18,"user":"ada","changes":["#),
        "{line}"
    );
}
