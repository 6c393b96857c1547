//! Large ranges, deletes and values.

use super::grpc::{connect, framed, outcome, request};
use super::{Gateway, encoded, keys};
use axon_core::config::History;
use axon_core::{KeyRange, Op, Store};
use axon_server::Options;
use axon_server::etcd::{
    Compare, CompareResult, DeleteRangeRequest, DeleteRangeResponse, PutRequest, RangeRequest,
    RangeResponse, RequestOp, SortOrder, SortTarget, TxnRequest, TxnResponse, WatchCreateRequest,
    WatchRequest,
};
use axon_server::net::Timeouts;
use axon_testkit::server::{Server, WAIT_MAX};
use axon_testkit::until;
use bytes::Bytes;
use futures_util::future::join_all;
use http_body_util::Full;
use prost::Message;
use serde_json::json;
use tokio::time::timeout;

/// Calls a method of the `KV` service. An error has the status and its text.
async fn call<A: Message + Default>(
    server: &Server,
    method: &str,
    message: impl Message,
) -> Result<A, (String, String)> {
    let body = Full::new(framed(&message.encode_to_vec()));
    let call = request(&format!("etcdserverpb.KV/{method}"), body);
    let response = connect(server.address).await.send_request(call).await.unwrap();
    let (body, status, text) = outcome(response).await;
    if status != "0" {
        return Err((status, text));
    }
    assert_eq!(body[1..5], (body.len() as u32 - 5).to_be_bytes(), "the announced length");
    Ok(A::decode(body.slice(5..)).unwrap())
}

fn key(number: usize) -> String {
    format!("big/{number:06}")
}

/// Stores `count` keys, the last one first. Their values have `bytes`, and descend.
async fn fill(store: &Store, count: usize, bytes: usize) {
    let numbers: Vec<usize> = (0..count).rev().collect();
    for numbers in numbers.chunks(((1 << 20) / bytes).clamp(1, 500)) {
        let puts = numbers.iter().map(|number| {
            let mut value = format!("{:06}", count - number).into_bytes();
            value.resize(bytes, b'.');
            Op::put(key(*number), value)
        });
        store.txn().then(puts).commit().await.unwrap();
    }
}

fn all() -> RangeRequest {
    RangeRequest { key: "big/".into(), range_end: "big0".into(), ..RangeRequest::default() }
}

fn sorted(sort_target: i32, limit: i64) -> RangeRequest {
    RangeRequest { sort_order: SortOrder::ASCEND, sort_target, limit, ..all() }
}

fn delete_all(prev_kv: bool) -> DeleteRangeRequest {
    DeleteRangeRequest { key: "big/".into(), range_end: "big0".into(), prev_kv }
}

fn all_exist() -> Compare {
    let (key, range_end) = ("big/".into(), "big0".into());
    Compare { key, range_end, result: CompareResult::GREATER, ..Compare::default() }
}

fn put(key: impl Into<Bytes>) -> RequestOp {
    let put = PutRequest { key: key.into(), value: "new".into(), ..PutRequest::default() };
    RequestOp { request_put: Some(put), ..RequestOp::default() }
}

fn read(range: RangeRequest) -> RequestOp {
    RequestOp { request_range: Some(range), ..RequestOp::default() }
}

fn numbers(response: &RangeResponse) -> Vec<usize> {
    let number = |key: &[u8]| str::from_utf8(&key[4..]).unwrap().parse().unwrap();
    response.kvs.iter().map(|key_value| number(&key_value.key)).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ranges_are_larger_than_the_memory_for_responses() {
    let options = Options { client_memory_bytes: 64 << 20, ..Options::default() };
    let server = Server::with(options).await;
    fill(&server.cluster.store(), 36, 1_000_000).await;
    let (ascending, descending): (Vec<_>, Vec<_>) = ((0..36).collect(), (0..36).rev().collect());
    let cases = [
        (all(), &ascending[..]),
        (RangeRequest { limit: 35, ..all() }, &ascending[..35]),
        (RangeRequest { sort_order: SortOrder::DESCEND, ..all() }, &descending),
        (RangeRequest { min_mod_revision: 12, ..all() }, &ascending[..26]),
        (sorted(SortTarget::MOD, 1), &descending[..1]),
        (sorted(SortTarget::CREATE, 0), &descending),
        (sorted(SortTarget::VERSION, 20), &ascending[..20]),
        (sorted(SortTarget::VALUE, 9), &descending[..9]),
    ];
    // More of them than can be streamed at once.
    join_all(cases.map(async |(request, expected)| {
        let response: RangeResponse = call(&server, "Range", request.clone()).await.unwrap();
        assert_eq!(numbers(&response), expected, "{request:?}");
        assert_eq!((response.count, response.more), (36, request.limit > 0), "{request:?}");
        assert!(response.kvs.iter().all(|key_value| key_value.value.len() == 1_000_000));
    }))
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_small_items_are_complete_however_many_fit_into_memory() {
    const COUNT: usize = 20_000;

    // These have spare memory for none of the 10 MB, for a part, and for all.
    for client_memory_bytes in [64 << 20, 256 << 20, 2 << 30] {
        let server = Server::with(Options { client_memory_bytes, ..Options::default() }).await;
        fill(&server.cluster.store(), COUNT, 500).await;

        let limits = [0, 7_000, COUNT - 1];
        join_all(limits.map(async |limit| {
            let request = RangeRequest { limit: limit.try_into().unwrap(), ..all() };
            let response: RangeResponse = call(&server, "Range", request).await.unwrap();
            assert!(numbers(&response).into_iter().eq(0..if limit == 0 { COUNT } else { limit }));
            assert_eq!((response.count, response.more), (20_000, limit > 0));
        }))
        .await;

        let txn = TxnRequest { success: vec![read(all()), read(all())], ..TxnRequest::default() };
        let done: TxnResponse = call(&server, "Txn", txn).await.unwrap();
        for op in done.responses {
            assert!(numbers(&op.response_range.unwrap()).into_iter().eq(0..COUNT));
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unread_lists_of_small_items_leave_their_client_room_for_a_page() {
    let server =
        Server::with(Options { client_memory_bytes: 256 << 20, ..Options::default() }).await;
    fill(&server.cluster.store(), 30_000, 500).await;

    let mut paused = Vec::new();
    for _ in 0..3 {
        let call = request("etcdserverpb.KV/Range", Full::new(framed(&all().encode_to_vec())));
        paused.push(connect(server.address).await.send_request(call).await.unwrap());
    }

    let metrics = server.call("GET", "/metrics", "").await;
    let of_responses =
        |name| metrics.metric(&format!("{name}{{budget=\"response_bytes\"}}")).unwrap();
    assert!(of_responses("axon_budget_used") < of_responses("axon_budget_capacity") / 2.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn paused_readers_hold_up_nobody() {
    let options = Options { client_memory_bytes: 256 << 20, ..Options::default() };
    let server = Server::with(options).await;
    fill(&server.cluster.store(), 15, 1_000_000).await;
    let mut paused = Vec::new();
    for _ in 0..3 {
        let mut client = connect(server.address).await;
        let list = request("etcdserverpb.KV/Range", Full::new(framed(&all().encode_to_vec())));
        paused.push((client.send_request(list).await.unwrap(), client));
    }
    let first: RangeResponse = call(&server, "Range", sorted(SortTarget::KEY, 1)).await.unwrap();
    assert_eq!(numbers(&first), [0]);
    for (response, _client) in paused {
        let (message, status, _) = outcome(response).await;
        assert_eq!((&*status, message.len() / 1_000_000), ("0", 15), "a late reader gets all");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_paused_watcher_holds_up_no_list() {
    let timeouts = Timeouts { stall: 10 * WAIT_MAX, ..Timeouts::default() };
    let options = Options { client_memory_bytes: 64 << 20, timeouts, ..Options::default() };
    let server = Server::with(options).await;
    let store = server.cluster.store();
    fill(&store, 14, 1_000_000).await;
    let revision = store.delete_range(KeyRange::prefix("big/")).await.unwrap().revision;
    let (key, range_end) = ("big/".into(), "big0".into());
    let (start_revision, prev_kv) = (revision.0.cast_signed(), true);
    let create =
        WatchCreateRequest { key, range_end, start_revision, prev_kv, ..Default::default() };
    let create = WatchRequest { create_request: Some(create), ..WatchRequest::default() };
    let watch = request("etcdserverpb.Watch/Watch", Full::new(framed(&create.encode_to_vec())));
    let mut client = connect(server.address).await;
    let _paused = client.send_request(watch).await.unwrap();
    let has_events = async || (server.cluster.metrics().watch_events > 0).then_some(());
    until("the watcher has read the delete", has_events).await;
    let listing = call::<RangeResponse>(&server, "Range", all());
    assert_eq!(timeout(WAIT_MAX, listing).await.expect("in time").unwrap().count, 0);
    assert_eq!(server.cluster.metrics().watch_events, 14, "one for each key");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_returns_large_ranges() {
    let mut etcd = Gateway::start().await;
    fill(&etcd.server.cluster.store(), 20, 1_000_000).await;
    let inner = TxnRequest { success: vec![read(all()), put(key(3))], ..TxnRequest::default() };
    let inner = RequestOp { request_txn: Some(inner), ..RequestOp::default() };
    let count = read(RangeRequest { count_only: true, ..all() });
    let txn = TxnRequest { success: vec![put(key(20)), count, inner], ..TxnRequest::default() };
    let done: TxnResponse = call(&etcd.server, "Txn", txn).await.unwrap();
    assert_eq!(done.responses[1].response_range.as_ref().unwrap().count, 21);
    let inner = done.responses[2].response_txn.as_ref().unwrap();
    let between = inner.responses[0].response_range.as_ref().unwrap();
    assert_eq!(numbers(between), (0..=20).collect::<Vec<_>>());
    assert_eq!((between.kvs[3].version, &between.kvs[20].value[..]), (1, &b"new"[..]));

    let range = json!({"key": encoded(key(0)), "range_end": encoded(key(3))});
    let done = etcd.call("kv/txn", json!({"success": [{"request_range": range}]})).await;
    assert_eq!(keys(&done["responses"][0]["response_range"]), [key(0), key(1), key(2)], "JSON");

    let done: DeleteRangeResponse =
        call(&etcd.server, "DeleteRange", delete_all(true)).await.unwrap();
    assert_eq!((done.deleted, done.prev_kvs.len()), (21, 21));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_applied_write_is_never_reported_as_refused() {
    let server = Server::with_history(History::LatestOnly, Options::default()).await;
    let store = server.cluster.store();
    fill(&store, 3, 1_000_000).await;
    // The response would exceed 2 GiB.
    let nested = |_| {
        let txn = TxnRequest { success: vec![read(all()); 110], ..TxnRequest::default() };
        RequestOp { request_txn: Some(txn), ..RequestOp::default() }
    };
    let success = (0..7).map(nested).chain([put("done")]).collect();
    let txn = TxnRequest { success, ..TxnRequest::default() };
    let (status, text) = call::<TxnResponse>(&server, "Txn", txn).await.unwrap_err();
    assert!(status == "2" && text.contains("was applied at revision 5"), "{status}: {text}");
    assert!(store.get("done").await.unwrap().is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_range_is_compared_and_deleted_under_one_revision() {
    const KEYS: usize = 10_500;
    let server = Server::start().await;
    let store = server.cluster.store();
    for api in ["etcd", "HTTP", "Rust"] {
        fill(&store, KEYS, 8).await;
        let before = store.snapshot().await.unwrap().revision();
        match api {
            "etcd" => {
                let compare = vec![all_exist()];
                let request_delete_range = Some(delete_all(false));
                let success = vec![RequestOp { request_delete_range, ..RequestOp::default() }];
                let txn = TxnRequest { compare, success, ..TxnRequest::default() };
                call::<TxnResponse>(&server, "Txn", txn).await.unwrap();
            }
            "HTTP" => drop(server.call("DELETE", "/v1/kv?prefix=big/", "").await),
            _ => drop(store.delete_range(KeyRange::prefix("big/")).await.unwrap()),
        }
        let after = store.snapshot().await.unwrap();
        assert_eq!(
            (after.range(KeyRange::all()).count().await.map(|it| it.count), after.revision()),
            (Ok(0), before.next()),
            "{api}"
        );
    }
}

#[tokio::test]
async fn a_value_is_as_large_as_in_etcd() {
    let server = Server::start().await;
    let value = vec![0; (3 << 19) - 100].into();
    let put = PutRequest { key: "secret".into(), value, ..PutRequest::default() };
    call::<()>(&server, "Put", put).await.unwrap();
}
