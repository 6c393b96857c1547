//! The stream, the events, the logs and the proxy, with real servers.

use crate::support::{ClusterDir, TestLauncher, local};
use axon_testkit::harness::http::{Answer, Call, HttpPool, SseEvent, SseStream};
use axon_testkit::until;
use hyper::Method;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use std::io::Write;
use std::time::{Duration, Instant};

const STREAM: &str = "/api/v1/stream";

/// The longest wait for a response or a message.
const SOON: Duration = Duration::from_secs(30);

/// A server-sent event of the launcher, whose ids are not numbers.
type Message = SseEvent<String>;

/// Sends a request without a token, on a new connection.
async fn ask(
    port: u16,
    method: Method,
    path: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> Answer {
    let call = Call::new(method, path).headers(headers).body(body.to_vec()).wait_max(SOON);
    HttpPool::default().send(local(port), call).await.unwrap()
}

/// Requests JSON, and returns the status and the document.
async fn get(port: u16, path: &str) -> (u16, Value) {
    let answer = ask(port, Method::GET, path, &[], b"").await;
    (answer.status, answer.json())
}

/// Opens a stream of server-sent events, after the message with the id `seen`.
async fn open(port: u16, path: &str, seen: Option<&str>) -> SseStream<String> {
    let mut call = Call::new(Method::GET, path).wait_max(SOON);
    if let Some(id) = seen {
        call = call.header("last-event-id", id);
    }

    let response = HttpPool::default().open(local(port), call).await.unwrap();
    let (head, feed) = SseStream::split(response, SOON);
    assert_eq!((head.status, head.header("content-type")), (200, Some("text/event-stream")));
    feed
}

async fn complete(launcher: &TestLauncher<'_>) {
    for name in ["node1", "node2", "node3"] {
        let votes = |node: &Value| node["status"] == "online" && node["membership"] == "voter";
        launcher.until_node(name, |node| votes(node) && node["ready"] == true).await;
    }
    // Without readers, the monitor polls only once a second. Reports are a tick old, too.
    let is_complete = |cluster: &Value| cluster["online"] == 3 && cluster["health"] == "healthy";
    let shows_it = |m: &Message| is_complete(&m.data) || is_complete(&m.data["cluster"]);
    open(launcher.port, STREAM, None).await.until("three voters", shows_it).await;
}

fn health(message: &Message) -> Option<&str> {
    (message.name == "cluster").then(|| message.data["health"].as_str())?
}

fn number(message: &Message) -> u64 {
    message.id.as_ref().unwrap().rsplit('-').next().unwrap().parse().unwrap()
}

#[tokio::test]
async fn a_stream_shows_a_crash_and_a_restart_and_can_be_resumed() {
    let dir = ClusterDir::new();
    let launcher = dir.launch().await;
    complete(&launcher).await;
    let mut feed = open(launcher.port, STREAM, None).await;
    let snapshot = feed.event().await.unwrap();
    assert_eq!(snapshot.name, "snapshot");
    assert_eq!(snapshot.data["cluster"]["health"], "healthy", "{}", snapshot.data["cluster"]);
    let leader = snapshot.data["cluster"]["leader"].as_str().unwrap();
    let nodes = snapshot.data["nodes"].as_array().unwrap();
    assert_eq!(nodes.len(), 3);
    let victim = nodes.iter().find(|node| node["id"] != leader).unwrap();
    let id = victim["id"].as_str().unwrap();
    let pid = Pid::from_raw(i32::try_from(victim["pid"].as_i64().unwrap()).unwrap()).unwrap();
    let begun = Instant::now();
    kill_process(pid, Signal::KILL).unwrap();

    let about = |m: &Message, field: &str| m.data[field] == id;
    let crashed =
        |m: &Message| m.name == "event" && m.data["kind"] == "crashed" && about(m, "node");
    let down = |m: &Message| m.name == "node" && m.data["state"] == "crashed" && about(m, "id");
    let degraded = |m: &Message| health(m) == Some("degraded");
    let mut seen = Vec::new();
    while !(seen.iter().any(crashed) && seen.iter().any(down) && seen.iter().any(degraded)) {
        seen.push(feed.event().await.unwrap());
        assert!(begun.elapsed() < SOON, "{seen:?}");
    }
    let cluster = seen.iter().find(|m| degraded(m)).unwrap();
    assert_eq!(
        cluster.data["sentence"],
        "Degraded. 2 of 3 voters online; writes continue, but one more failure will stop them."
    );
    let event = seen.iter().find(|m| crashed(m)).unwrap();
    assert_eq!(event.data["exit"]["text"], "was killed (signal 9)");
    let patch = seen.iter().find(|m| down(m)).unwrap();
    assert!(patch.data.get("address").is_none(), "only what changed: {}", patch.data);
    seen.extend(feed.until("it is back", |m| health(m) == Some("healthy")).await);
    assert_eq!(get(launcher.port, "/api/v1/incidents").await.1, json!([]), "it was back at once");
    let (_, metrics) = get(launcher.port, "/api/v1/metrics?since=0").await;
    assert_eq!(metrics["interval_ms"], 60_000);
    assert!(!metrics["ticks"].as_array().unwrap().is_empty());
    assert_eq!(get(launcher.port, "/api/v1/metrics?since=yesterday").await.0, 400);
    let (_, latest) = get(launcher.port, "/v1/revision").await;
    assert_eq!(latest, serde_json::json!({"revision": 1, "time": null}), "nothing was written");
    let ticks = feed.until("a second passes", |m| m.name == "tick").await;
    assert!(ticks[ticks.len() - 1].data["nodes"][0]["rss"].as_u64().unwrap() > 1_000_000);
    seen.extend(ticks);

    // A resumed stream has exactly the messages after the given one.
    let middle = seen.len() / 2;
    let mut again = open(launcher.port, STREAM, seen[middle].id.as_deref()).await;
    for missed in &seen[middle + 1..] {
        assert_eq!(again.event().await.as_ref(), Some(missed));
    }
    let numbers: Vec<u64> = seen.iter().map(number).collect();
    assert!(numbers.windows(2).all(|pair| pair[1] == pair[0] + 1), "{numbers:?}");
    assert_eq!(numbers[0], snapshot.data["seq"].as_u64().unwrap() + 1);
    let malformed = open(launcher.port, STREAM, Some("no-id")).await.event().await.unwrap();
    assert_eq!(malformed.name, "snapshot");
    assert_eq!(launcher.stop().await.code(), Some(0));
}

#[tokio::test]
#[ignore = "expensive"]
async fn events_survive_the_launcher_and_a_stream_starts_again() {
    let dir = ClusterDir::new();
    let launcher = dir.launch().await;
    complete(&launcher).await;
    assert_eq!(launcher.control("stop/node3", "").await.0, 200);
    let mut feed = open(launcher.port, STREAM, None).await;
    let first = feed.event().await.unwrap();
    let stopped = "/api/v1/events?kind=stopped&node=node3&limit=1";
    let (status, page) = get(launcher.port, stopped).await;
    assert_eq!((status, &page["events"][0]["actor"]), (200, &json!("launcher")), "{page}");
    let before = page["events"][0].clone();
    // The launcher collects the events of the nodes once a second.
    let recorded = async || {
        let (_, page) = get(launcher.port, "/api/v1/events?kind=leader_elected").await;
        page["events"].as_array().filter(|events| !events.is_empty()).cloned()
    };
    let elections = until("an election is recorded", recorded).await;
    let mut terms: Vec<u64> = elections.iter().map(|e| e["term"].as_u64().unwrap()).collect();
    let count = terms.len();
    terms.dedup();
    assert_eq!(terms.len(), count, "an election is recorded once: {elections:?}");
    assert_eq!(get(launcher.port, "/api/v1/events?severity=loud").await.0, 400);
    assert_eq!(launcher.stop().await.code(), Some(0));
    let rest = feed.until("the last message", |m| m.name == "bye").await;
    assert_eq!(rest[rest.len() - 1].data["retry_ms"], 1000);
    assert_eq!(feed.event().await, None, "nothing follows the last message");
    assert!(!feed.is_broken());
    assert!(rest.iter().any(|m| m.name == "node" && m.data["state"] == "stopped"), "{rest:#?}");

    let launcher = dir.launch().await;
    let until = format!("{stopped}&until={}", before["t"]);
    assert_eq!(get(launcher.port, &until).await.1["events"][0], before, "stored");
    let lines = [("accept", "application/x-ndjson")];
    let export = ask(launcher.port, Method::GET, "/api/v1/events", &lines, b"").await.body;
    let lines = export.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
    let events = lines.map(|line| serde_json::from_slice::<Value>(line).unwrap());
    let ids: Vec<u64> = events.map(|event| event["id"].as_u64().unwrap()).collect();
    assert!(ids.windows(2).all(|pair| pair[0] == pair[1] + 1) && ids.last() == Some(&1), "{ids:?}");
    let mut again = open(launcher.port, STREAM, rest[0].id.as_deref()).await;
    let snapshot = again.event().await.unwrap();
    assert_eq!(snapshot.name, "snapshot");
    assert_ne!(snapshot.data["epoch"], first.data["epoch"]);
    let newest = snapshot.data["events"].as_array().unwrap();
    assert!(newest.iter().any(|event| event["id"] == before["id"]), "with earlier events");
    assert_eq!(launcher.stop().await.code(), Some(0));
}

fn texts(message: &Message) -> Vec<String> {
    let lines = message.data["lines"].as_array().into_iter().flatten();
    lines.map(|line| line["text"].as_str().unwrap().to_owned()).collect()
}

#[tokio::test]
async fn a_log_is_followed_across_its_rotation() {
    let dir = ClusterDir::new();
    let launcher = dir.launch().await;
    complete(&launcher).await;
    let port = launcher.port;
    let path = dir.data().join("logs/node2.log");
    let mut log = std::fs::File::options().append(true).open(&path).unwrap();
    let mut write = |text: String| log.write_all(text.as_bytes()).unwrap();
    let line = |level: &str, text: &str| format!("2026-01-02T03:04:05.678901Z {level} {text}\n");
    write(line("INFO", "marker one"));
    write(line("WARN", "marker two"));
    let url = "/api/v1/nodes/node2/logs";
    let asked = format!("{url}?q=MARKER&lines=5");
    let log_lines = ask(port, Method::GET, &asked, &[], b"").await;
    let both = line("INFO", "marker one") + &line("WARN", "marker two");
    assert_eq!((log_lines.status, log_lines.text()), (200, both.as_str()));
    let lines = [("accept", "application/x-ndjson")];
    let asked = format!("{url}?level=warn&q=marker");
    let found = ask(port, Method::GET, &asked, &lines, b"").await.json();
    assert_eq!(found["level"], "warn");
    assert_eq!(found["time"], 1_767_323_045_678_u64);

    let follow = format!("{url}?follow=true&lines=1&q=marker");
    let mut feed = open(port, &follow, None).await;
    assert!(texts(&feed.event().await.unwrap())[0].contains("marker two"));
    write(line("INFO", "marker three"));
    assert!(texts(&feed.event().await.unwrap())[0].contains("marker three"));
    // More than can be sent in time: dropped lines are counted.
    let filler = line("INFO", &"x".repeat(400));
    write(filler.repeat((9 << 20) / filler.len()));
    let gap = feed.until("a gap", |m| m.name == "gap").await;
    assert!(gap[gap.len() - 1].data["dropped"].as_u64().unwrap() > 1_000);
    let aside = path.with_extension("log.1");
    until("the log is rotated", async || {
        (aside.exists() && path.metadata().unwrap().len() < 1 << 20).then_some(())
    })
    .await;
    write(line("INFO", "marker four"));
    let after = feed.until("the new file is read", |m| m.name == "lines").await.pop().unwrap();
    assert!(texts(&after)[0].contains("marker four"));
    let mut resumed = open(port, &follow, after.id.as_deref()).await;
    write(line("INFO", "marker five"));
    assert!(texts(&resumed.event().await.unwrap())[0].contains("marker five"));

    assert_eq!(get(port, "/api/v1/nodes/nobody/logs").await.0, 404);
    assert_eq!(get(port, &format!("{url}?level=loud")).await.0, 400);
    assert_eq!(launcher.stop().await.code(), Some(0));
}

#[tokio::test]
async fn the_launcher_forwards_requests_for_data_to_the_cluster() {
    let dir = ClusterDir::new();
    let launcher = dir.launch().await;
    complete(&launcher).await;
    let port = launcher.port;
    let value: Vec<u8> = (0..300_000_u32).map(|n| (n * 7 % 256) as u8).collect();
    let pair = "/v1/kv/bin%00ary%2F%ff";
    let absent = [("if-none-match", "*"), ("cookie", "secret"), ("x-request-id", "mine")];
    let created = ask(port, Method::PUT, pair, &absent, &value).await;
    assert_eq!((created.status, created.header("x-request-id")), (201, Some("mine")));
    let etag = created.header("etag").unwrap();
    let again = ask(port, Method::PUT, pair, &absent, &value).await;
    assert_eq!((again.status, again.code().as_str()), (412, "precondition_failed"));
    for node in ["node1", "node2", "node3"] {
        let got = ask(port, Method::GET, &format!("{pair}?node={node}"), &[], b"").await;
        assert_eq!((got.status, got.header("etag")), (200, Some(etag)));
        assert!(got.body == value, "byte-equal through {node}");
    }
    let known = [("if-none-match", etag)];
    assert_eq!(ask(port, Method::GET, pair, &known, b"").await.status, 304);
    let head = ask(port, Method::HEAD, pair, &[], b"").await;
    assert_eq!(
        (head.status, head.body.len(), head.header("content-length")),
        (200, 0, Some("300000"))
    );

    let mut watch = open(port, "/v1/watch?prefix=w/", None).await;
    for n in 1..=3 {
        assert_eq!(ask(port, Method::PUT, &format!("/v1/kv/w/{n}"), &[], b"x").await.status, 201);
    }
    for n in 1..=3 {
        let change = watch.until("a change", |m| m.name == "change").await.pop().unwrap();
        assert_eq!(change.data["changes"][0]["key"], format!("w/{n}"));
    }
    let compare = json!([{"key": "w/1", "target": "value", "op": "=", "value": "x"}]);
    let txn = json!({"compare": compare, "success": [{"delete": {"key": "w/1"}}]}).to_string();
    let kind = [("content-type", "application/json")];
    let done = ask(port, Method::POST, "/v1/txn", &kind, txn.as_bytes()).await;
    assert_eq!((done.status, &done.json()["succeeded"]), (200, &json!(true)));
    let (_, page) = get(port, "/v1/kv?prefix=w/&keys_only=true").await;
    assert_eq!(page["items"].as_array().unwrap().len(), 2);
    let (_, history) = get(port, "/v1/history/w/1").await;
    assert!(history.to_string().contains("deleted"), "{history}");
    assert_eq!(get(port, "/v1/members").await.1["members"].as_array().unwrap().len(), 3);
    assert_eq!(launcher.stop().await.code(), Some(0));
}

#[tokio::test]
async fn a_request_for_an_unknown_or_silent_node_is_rejected() {
    let dir = ClusterDir::new();
    let launcher = dir.launch().await;
    complete(&launcher).await;
    let port = launcher.port;
    assert_eq!(get(port, "/v1/status?node=node2").await.1["name"], "node2");
    assert_eq!(get(port, "/v1/status?node=nobody").await.0, 404);
    for bad in ["../x", "%2e%2e", "n%C3%B6de"] {
        assert_eq!(get(port, &format!("/v1/status?node={bad}")).await.0, 400);
        let logs = format!("/api/v1/nodes/{}/logs", bad.replace('/', "%2f"));
        assert_eq!(get(port, &logs).await.0, 400);
    }
    assert_eq!(ask(port, Method::POST, "/v1/members", &[], b"").await.status, 405);
    assert_eq!(launcher.control("stop/node2", "").await.0, 200);
    let (status, problem) = get(port, "/v1/kv/w/2?node=node2").await;
    assert_eq!((status, &problem["code"]), (503, &json!("not_ready")));
    assert_eq!(problem["outcome"], "not_applied");
    for name in ["node1", "node3"] {
        assert_eq!(launcher.control(&format!("stop/{name}"), "").await.0, 200);
    }
    let put = ask(port, Method::PUT, "/v1/kv/w/2", &[], b"y").await;
    let problem = put.json();
    assert_eq!((put.status, &problem["code"]), (503, &json!("not_ready")));
    assert_eq!(problem["retryable"], true);

    // An `EventSource` would stop for good at an error status.
    let watch = ask(port, Method::GET, "/v1/watch", &[("accept", "text/event-stream")], b"").await;
    assert_eq!((watch.status, watch.header("content-type")), (200, Some("text/event-stream")));
    assert!(watch.text().starts_with("event: error\ndata: {"), "{watch:?}");
    let get_key = ask(port, Method::GET, "/v1/kv/k", &[("accept", "text/event-stream")], b"").await;
    assert_eq!(get_key.status, 503, "only a stream gets an error as an event");

    until("the lost quorum is recorded", async || {
        let (_, page) = get(port, "/api/v1/events?kind=quorum_lost").await;
        let found = page["events"].as_array().unwrap().len();
        assert!(found <= 1, "once: {page}");
        (found == 1).then_some(())
    })
    .await;
    assert_eq!(launcher.stop().await.code(), Some(0));
}
