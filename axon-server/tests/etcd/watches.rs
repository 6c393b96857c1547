//! Watches, over the JSON gateway.

use super::{Gateway, encoded};
use axon_core::KeyRange;
use axon_core::config::History;
use axon_server::Options;
use axon_testkit::harness::http::SseStream;
use axon_testkit::server::Server;
use axon_testkit::until;
use serde_json::{Value, json};

/// Opens a watch; returns its stream after the first response.
async fn watch(etcd: &Gateway, request: Value) -> (Value, SseStream) {
    let body = json!({"create_request": request}).to_string();
    let client = etcd.server.client();
    let (head, mut stream) = client.open_with("POST", "/v3/watch", &[], &body).await;
    assert_eq!(head.status, 200);
    (next(&mut stream).await, stream)
}

async fn next(stream: &mut SseStream) -> Value {
    stream.document().await.expect("the stream goes on")["result"].take()
}

#[tokio::test]
async fn a_watch_sends_each_revision_from_its_start() {
    let mut etcd = Gateway::start().await;
    etcd.put("w/a", "1").await;
    etcd.put("other", "1").await;
    let prefix = json!({"key": encoded("w/"), "range_end": encoded("w0"), "start_revision": 2, "prev_kv": true});
    let (created, mut stream) = watch(&etcd, prefix).await;
    assert_eq!(created["created"], true);
    let first = next(&mut stream).await;
    assert_eq!(
        (&first["events"][0]["kv"]["mod_revision"], first["events"][0].get("type")),
        (&json!("2"), None)
    );
    let ops = ["w/b", "w/a"].map(|key| json!({"request_delete_range": {"key": encoded(key)}}));
    etcd.put("w/b", "2").await;
    assert_eq!(next(&mut stream).await["header"]["revision"], "4");
    etcd.call("kv/txn", json!({"success": ops})).await;
    let deleted = next(&mut stream).await;
    let events = deleted["events"].as_array().unwrap();
    assert_eq!(events.len(), 2, "the events of a transaction come together: {deleted}");
    assert_eq!(
        (&events[1]["type"], &events[1]["prev_kv"]["value"]),
        (&json!("DELETE"), &json!(encoded("1")))
    );
    let first = json!({"key": encoded("w/b"), "mod_revision": "5"});
    assert_eq!(events[0]["kv"], first, "they are in the order of the operations");

    // In the future, and without deletes.
    let (_, mut later) =
        watch(&etcd, json!({"key": encoded("f"), "start_revision": 8, "filters": [1]})).await;
    for value in ["6", "7"] {
        etcd.put("f", value).await;
    }
    etcd.call("kv/deleterange", json!({"key": encoded("f")})).await;
    etcd.put("f", "9").await;
    assert_eq!(next(&mut later).await["events"][0]["kv"]["value"], encoded("9"));

    etcd.call("kv/compaction", json!({"revision": 9})).await;
    let (created, mut stream) =
        watch(&etcd, json!({"key": encoded("f"), "start_revision": 3})).await;
    assert_eq!((&created["created"], created.get("canceled")), (&json!(true), None));
    let canceled = next(&mut stream).await;
    assert_eq!((&canceled["canceled"], &canceled["compact_revision"]), (&json!(true), &json!("9")));
    let (empty, _) = watch(&etcd, json!({"key": encoded("b"), "range_end": encoded("a")})).await;
    assert_eq!(
        (&empty["watch_id"], &empty["cancel_reason"]),
        (&json!("-1"), &json!("mvcc: watcher range is empty"))
    );
}

/// Waits until the rows of the history up to `revision` are removed.
async fn swept(etcd: &Gateway, revision: u64) {
    let is_swept = || etcd.server.cluster.metrics().swept_revision.0 >= revision;
    until("the history is swept", async || is_swept().then_some(())).await;
}

#[tokio::test]
async fn a_watch_starts_at_the_compacted_revision() {
    let mut etcd = Gateway::start().await;
    etcd.put("a", "1").await;
    etcd.put("b", "1").await;
    let (a, b) = (json!({"key": encoded("a")}), json!({"key": encoded("b")}));
    let ops = json!([{"request_put": b}, {"request_delete_range": a}]);
    etcd.call("kv/txn", json!({"success": ops})).await;
    etcd.call("kv/compaction", json!({"revision": 4})).await;
    let expected = json!([
        {"kv": {"key": encoded("b"), "create_revision": "3", "mod_revision": "4", "version": "2"}},
        {"kv": {"key": encoded("a"), "mod_revision": "4"}, "type": "DELETE"},
    ]);
    let all = json!({"key": encoded("a"), "range_end": encoded("c"), "start_revision": 4, "prev_kv": true});
    for revision in [0, 4] {
        swept(&etcd, revision).await;
        let (_, mut stream) = watch(&etcd, all.clone()).await;
        assert_eq!(next(&mut stream).await["events"], expected);
    }
}

#[tokio::test]
async fn a_watch_resumes_in_the_compacted_history_unless_it_has_missed_a_change() {
    let server = Server::with_history(History::LatestOnly, Options::default()).await;
    let mut etcd = Gateway { client: server.client(), server };
    for key in ["idle/a", "put/a", "deleted/a"] {
        etcd.put(key, "old").await;
    }
    etcd.put("put/a", "new").await;
    etcd.call("kv/deleterange", json!({"key": encoded("deleted/a")})).await;
    etcd.put("brief/a", "new").await;
    etcd.call("kv/deleterange", json!({"key": encoded("brief/a")})).await;
    etcd.put("other", "new").await;
    swept(&etcd, 9).await;
    let resume = async |etcd: &Gateway, name: &str| {
        let (key, end) = (encoded(format!("{name}/")), encoded(format!("{name}0")));
        watch(etcd, json!({"key": key, "range_end": end, "start_revision": 5})).await.1
    };
    for name in ["put", "deleted", "brief"] {
        assert_eq!(next(&mut resume(&etcd, name).await).await["compact_revision"], "9", "{name}");
    }
    for name in ["idle", "empty"] {
        let mut stream = resume(&etcd, name).await;
        etcd.put(&format!("{name}/a"), "new").await;
        assert_eq!(next(&mut stream).await["events"][0]["kv"]["value"], encoded("new"), "{name}");
    }
    // As in etcd, a compaction on request succeeds, and no watch starts before it.
    assert!(etcd.call("kv/compaction", json!({"revision": 6})).await["header"].is_object());
    assert_eq!(next(&mut resume(&etcd, "unused").await).await["canceled"], true);
}

#[tokio::test]
async fn a_watch_catches_up_with_few_responses() {
    let mut etcd = Gateway::start().await;
    for _ in 0..50 {
        etcd.put("a", "1").await;
    }
    let (_, mut stream) = watch(&etcd, json!({"key": encoded("a"), "start_revision": 2})).await;
    let response = next(&mut stream).await;
    assert_eq!(response["events"].as_array().unwrap().len(), 50);
    assert_eq!(response["header"]["revision"], "51");
}

#[tokio::test]
async fn a_body_creates_several_watches() {
    let etcd = Gateway::start().await;
    let create = |key| json!({"create_request": {"key": encoded(key)}});
    let client = etcd.server.client();
    let body = format!("{}\n{}\n", create("a"), create("b"));
    let (_, mut stream) = client.open_with("POST", "/v3beta/watch", &[], &body).await;
    assert_eq!(next(&mut stream).await["created"], true);
    assert_eq!(next(&mut stream).await["watch_id"], "1");
}

/// The server runs on this test's thread.
#[tokio::test]
async fn a_revision_for_many_watches_lets_other_tasks_run() {
    const WATCHES: u64 = 100;
    const PUTS: u64 = 128;
    let mut etcd = Gateway::start().await;
    let create = json!({"create_request": {"key": encoded("a"), "range_end": encoded("b")}});
    let body = format!("{create}\n").repeat(WATCHES as usize);
    let client = etcd.server.client();
    let (_, mut stream) = client.open_with("POST", "/v3/watch", &[], &body).await;
    for _ in 0..WATCHES {
        assert_eq!(next(&mut stream).await["created"], true);
    }

    let cluster = etcd.server.cluster.clone();
    let most_in_a_turn = async {
        let (mut sent, mut most) = (0, 0);
        while sent < WATCHES * PUTS {
            tokio::task::yield_now().await;
            let before = std::mem::replace(&mut sent, cluster.metrics().watch_events);
            most = most.max(sent - before);
        }
        most
    };
    let write_and_read = async {
        let put = |number| json!({"request_put": {"key": encoded(format!("a{number}"))}});
        etcd.call("kv/txn", json!({"success": (0..PUTS).map(put).collect::<Vec<_>>()})).await;
        for _ in 0..WATCHES {
            assert_eq!(next(&mut stream).await["events"].as_array().unwrap().len() as u64, PUTS);
        }
    };

    let (most, ()) = tokio::join!(most_in_a_turn, write_and_read);
    assert!(most <= 10 * PUTS, "{most} changes were sent while no other task ran");
}

#[tokio::test]
async fn the_gateway_reads_names_of_filters_unknown_fields_and_any_base64() {
    let mut etcd = Gateway::start().await;
    etcd.put("a?>?", "1").await;
    etcd.call("kv/deleterange", json!({"key": "YT8+Pw"})).await;
    etcd.put("a?>?", "2").await;

    let request =
        json!({"key": "YT8-\r\nPw==\n", "start_revision": 3, "filters": ["NODELETE"], "new": {}});
    let (_, mut stream) = watch(&etcd, request).await;

    let event = next(&mut stream).await["events"][0].take();
    assert_eq!((&event["kv"]["value"], &event["kv"]["version"]), (&json!("Mg=="), &json!("1")));
}

#[tokio::test]
async fn a_watch_resumes_after_a_revision_that_is_too_large_to_send() {
    let mut etcd = Gateway::start().await;
    let store = etcd.server.cluster.store();
    for number in 0..45 {
        store.put(format!("a/{number}"), vec![0; 1_500_000]).await.unwrap();
    }
    let deleted = store.delete_range(KeyRange::prefix("a/")).await.unwrap().revision;
    etcd.put("a/next", "1").await;

    let mut request = json!({"key": encoded("a/"), "range_end": encoded("a0"), "prev_kv": true});
    request["start_revision"] = deleted.0.into();
    let (_, mut stream) = watch(&etcd, request.clone()).await;
    let canceled = next(&mut stream).await;
    assert_eq!(canceled["canceled"], true);

    request["start_revision"] = canceled["compact_revision"].clone();
    let (_, mut stream) = watch(&etcd, request).await;
    assert_eq!(next(&mut stream).await["events"][0]["kv"]["key"], encoded("a/next"));
}
