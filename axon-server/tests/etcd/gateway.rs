//! The meaning of calls, over the JSON gateway.

use super::{Gateway, call, encoded, keys};
use axon_core::internals::transport::memory::{Faults, MemNetwork};
use axon_server::Options;
use axon_testkit::replicas;
use axon_testkit::server::Server;
use serde_json::{Value, json};
use std::time::Duration;

#[track_caller]
fn fails(answer: &Value, code: u64, message: &str) {
    assert_eq!((&answer["code"], &answer["message"]), (&json!(code), &json!(message)), "{answer}");
}

#[tokio::test]
async fn the_first_write_has_revision_2() {
    let mut etcd = Gateway::start().await;
    assert_eq!(etcd.range("a", "", json!({})).await, json!({"header": {"revision": "1"}}));
    etcd.put("a", "1").await;
    let pair = json!({
        "key": encoded("a"), "create_revision": "2", "mod_revision": "2", "version": "1",
        "value": encoded("1"),
    });
    let found = etcd.range("a", "", json!({})).await;
    assert_eq!(found, json!({"header": {"revision": "2"}, "kvs": [pair], "count": "1"}));

    let request = json!({"key": encoded("a"), "value": encoded("2"), "prev_kv": true});
    let changed = etcd.call("kv/put", request).await;
    assert_eq!(changed, json!({"header": {"revision": "3"}, "prev_kv": pair}));
    assert_eq!(etcd.range("a", "", json!({"revision": 2})).await["kvs"], json!([pair]));

    let kept = json!({"key": encoded("a"), "ignore_value": true, "lease": 0});
    etcd.call("kv/put", kept).await;
    let found = etcd.range("a", "", json!({})).await;
    assert_eq!(
        (&found["kvs"][0]["value"], &found["kvs"][0]["version"]),
        (&json!(encoded("2")), &json!("3"))
    );

    let deleted = etcd.call("kv/deleterange", json!({"key": encoded("a"), "prev_kv": true})).await;
    assert_eq!((&deleted["deleted"], &deleted["prev_kvs"]), (&json!("1"), &found["kvs"]));
    let again = etcd.call("kv/deleterange", json!({"key": encoded("a")})).await;
    assert_eq!(again, json!({"header": {"revision": "5"}}), "the revision does not change");
}

#[tokio::test]
async fn a_write_has_the_same_revision_in_every_api() {
    let mut etcd = Gateway::start().await;
    assert_eq!(etcd.server.call("GET", "/v1/kv", "").await.json()["revision"], 1, "when empty");
    let through_v1 = etcd.server.call("PUT", "/v1/kv/a", "1").await.json();
    let request = json!({"key": encoded("b"), "value": encoded("1")});
    let through_etcd = etcd.call("kv/put", request).await;
    assert_eq!(through_v1["revision"], 2);
    assert_eq!(through_etcd["header"]["revision"], "3");
    for (key, revision) in [("a", 2), ("b", 3)] {
        let in_v1 = etcd.server.call("GET", &format!("/v1/kv?prefix={key}"), "").await.json();
        assert_eq!(in_v1["items"][0]["mod_revision"], revision);
        let in_etcd = etcd.range(key, "", json!({})).await;
        assert_eq!(in_etcd["kvs"][0]["mod_revision"], revision.to_string());
        let in_library = etcd.server.cluster.store().get(key).await.unwrap().unwrap();
        assert_eq!(in_library.mod_revision.0, revision);
    }
}

#[tokio::test]
async fn ranges_are_sorted_filtered_limited_and_counted() {
    let mut etcd = Gateway::start().await;
    for key in ["b", "a", "d", "c", "a"] {
        etcd.put(key, "x").await;
    }
    let all = async |etcd: &mut Gateway, options: Value| etcd.range("a", "\0", options).await;
    for (options, expected) in [
        (json!({}), ["a", "b", "c", "d"]),
        (json!({"sort_order": "DESCEND"}), ["d", "c", "b", "a"]),
        (json!({"sort_target": "CREATE"}), ["b", "a", "d", "c"]),
        (json!({"sort_target": "MOD", "sort_order": "DESCEND"}), ["a", "c", "d", "b"]),
        (json!({"sort_target": "VERSION", "sort_order": "ASCEND"}), ["b", "c", "d", "a"]),
    ] {
        assert_eq!(keys(&all(&mut etcd, options.clone()).await), expected, "{options}");
    }
    let first =
        all(&mut etcd, json!({"limit": 1, "sort_target": "CREATE", "sort_order": "ASCEND"})).await;
    assert_eq!(
        (keys(&first), &first["more"], &first["count"]),
        (vec!["b".into()], &json!(true), &json!("4"))
    );
    let last =
        all(&mut etcd, json!({"limit": 1, "sort_order": "DESCEND", "keys_only": true})).await;
    assert_eq!((keys(&last), &last["count"]), (vec!["d".into()], &json!("4")));
    assert_eq!(last["kvs"][0].get("value"), None);
    let old = all(&mut etcd, json!({"max_mod_revision": 3, "min_create_revision": 2})).await;
    assert_eq!((keys(&old), &old["count"]), (vec!["b".into()], &json!("4")));
    let count = all(&mut etcd, json!({"count_only": true})).await;
    assert_eq!(count, json!({"header": {"revision": "6"}, "count": "4"}));
    assert_eq!(etcd.range("c", "b", json!({})).await, json!({"header": {"revision": "6"}}));
}

#[tokio::test]
async fn the_next_page_has_the_right_count_after_any_first_page() {
    let mut etcd = Gateway::start().await;
    for key in ["d", "a", "f", "c", "b", "e"] {
        etcd.put(key, "x").await;
    }

    for (options, last, remaining) in [
        (json!({"limit": 2}), "b", "4"),
        (json!({"limit": 3, "sort_order": "DESCEND"}), "d", "2"),
        (json!({"limit": 1, "min_mod_revision": 5}), "b", "4"),
        (json!({"limit": 1, "sort_target": "MOD", "sort_order": "ASCEND"}), "d", "2"),
    ] {
        let first = etcd.range("a", "z", options.clone()).await;
        assert_eq!(keys(&first).last().unwrap(), last);

        let next = etcd.range(&format!("{last}\0"), "z", json!({"limit": 1})).await;
        assert_eq!(next["count"], remaining, "{options}");
    }
}

#[tokio::test]
async fn a_transaction_reads_what_its_earlier_operations_wrote() {
    let mut etcd = Gateway::start().await;
    etcd.put("q/1", "one").await;
    let range = json!({"request_range": {"key": encoded("q/"), "range_end": encoded("q0")}});
    let put = json!({"request_put": {"key": encoded("q/2"), "value": encoded("two")}});
    let delete = json!({"request_delete_range": {"key": encoded("q/1"), "range_end": encoded("q/2"), "prev_kv": true}});
    let inner = json!({"request_txn": {
        "compare": [{"key": encoded("q/2"), "target": "CREATE", "create_revision": 0}],
        "success": [delete, range],
    }});
    let done = etcd.call("kv/txn", json!({"success": [range, put, range, inner, range]})).await;
    assert_eq!((&done["succeeded"], &done["header"]["revision"]), (&json!(true), &json!("3")));
    let responses = done["responses"].as_array().unwrap();
    let read = |response: &Value| keys(&response["response_range"]);
    assert_eq!(read(&responses[0]), ["q/1"]);
    assert_eq!(read(&responses[2]), ["q/1", "q/2"]);
    let inner = &responses[3]["response_txn"];
    assert_eq!(inner["succeeded"], json!(true), "compares see the store as it was before: {done}");
    assert_eq!(
        inner["responses"][0]["response_delete_range"]["prev_kvs"][0]["value"],
        encoded("one")
    );
    assert_eq!(read(&inner["responses"][1]), ["q/2"]);
    assert_eq!(read(&responses[4]), ["q/2"]);
}

#[tokio::test]
#[allow(clippy::too_many_lines, reason = "a table")]
async fn errors_have_the_codes_and_texts_of_etcd() {
    let mut etcd = Gateway::start().await;
    etcd.put("a", "1").await;
    etcd.put("a", "2").await;
    let (a, b) = (encoded("a"), encoded("b"));
    let put = json!({"request_put": {"key": a}});
    let get = json!({"request_range": {"key": a}});
    for (method, request, code, message) in [
        ("kv/range", json!({}), 3, "etcdserver: key is not provided"),
        ("kv/range", json!({"key": a, "sort_target": 9}), 3, "etcdserver: invalid sort option"),
        ("kv/put", json!({"value": a}), 3, "etcdserver: key is not provided"),
        ("kv/put", json!({"key": b, "ignore_value": true}), 3, "etcdserver: key not found"),
        (
            "kv/put",
            json!({"key": a, "value": a, "ignore_value": true}),
            3,
            "etcdserver: value is provided",
        ),
        (
            "kv/put",
            json!({"key": a, "lease": 5, "ignore_lease": true}),
            3,
            "etcdserver: lease is provided",
        ),
        ("kv/put", json!({"key": a, "lease": 5}), 5, "etcdserver: requested lease not found"),
        (
            "kv/put",
            json!({"key": a, "value": encoded(vec![0; 1_600_000])}),
            3,
            "etcdserver: request is too large",
        ),
        (
            "kv/range",
            json!({"key": a, "range_end": encoded(vec![b'z'; 5_000])}),
            3,
            "etcdserver: request is too large",
        ),
        ("kv/txn", json!({"success": [{}]}), 3, "etcdserver: key not found"),
        (
            "kv/txn",
            json!({"success": [put, put]}),
            3,
            "etcdserver: duplicate key given in txn request",
        ),
        (
            "kv/txn",
            json!({"failure": vec![get; 129]}),
            3,
            "etcdserver: too many operations in txn request",
        ),
        (
            "kv/range",
            json!({"key": a, "revision": 9}),
            11,
            "etcdserver: mvcc: required revision is a future revision",
        ),
        (
            "kv/compaction",
            json!({"revision": 9}),
            11,
            "etcdserver: mvcc: required revision is a future revision",
        ),
        ("lease/revoke", json!({"ID": 5}), 5, "etcdserver: requested lease not found"),
        ("lease/grant", json!({"TTL": "9000000001"}), 11, "etcdserver: too large lease TTL"),
        ("cluster/member/remove", json!({"ID": 5}), 5, "etcdserver: member not found"),
        (
            "maintenance/transfer-leadership",
            json!({"targetID": 5}),
            9,
            "etcdserver: bad leader transferee",
        ),
        ("auth/authenticate", json!({}), 9, "etcdserver: authentication is not enabled"),
        ("kv/nothing", json!({}), 12, "unknown method nothing for service v3/kv"),
    ] {
        fails(&etcd.call(method, request).await, code, message);
    }
}

#[tokio::test]
async fn a_compacted_revision_cannot_be_read() {
    let mut etcd = Gateway::start().await;
    etcd.put("a", "1").await;
    etcd.put("a", "2").await;
    let compacted = "etcdserver: mvcc: required revision has been compacted";
    assert_eq!(etcd.call("kv/compaction", json!({"revision": 3})).await["header"]["revision"], "3");
    fails(&etcd.call("kv/compaction", json!({"revision": 3})).await, 11, compacted);
    fails(&etcd.range("a", "", json!({"revision": 2})).await, 11, compacted);
    assert_eq!(keys(&etcd.range("a", "", json!({"revision": 3})).await), ["a"]);
}

#[tokio::test]
async fn keys_end_with_their_lease() {
    for id in ["7", "-1"] {
        ends_with_its_lease(id).await;
    }
}

async fn ends_with_its_lease(id: &str) {
    let mut etcd = Gateway::start().await;
    let granted = etcd.call("lease/grant", json!({"ID": id, "TTL": 100})).await;
    assert_eq!((&granted["ID"], &granted["TTL"]), (&json!(id), &json!("100")));
    let again = etcd.call("lease/grant", json!({"ID": id, "TTL": 100})).await;
    fails(&again, 9, "etcdserver: lease already exists");
    etcd.call("kv/put", json!({"key": encoded("a"), "lease": id})).await;
    let kept = etcd.call("lease/keepalive", json!({"ID": id})).await;
    assert_eq!((&kept["result"]["ID"], &kept["result"]["TTL"]), (&json!(id), &json!("100")));
    let times = etcd.call("lease/timetolive", json!({"ID": id, "keys": true})).await;
    assert_eq!((&times["grantedTTL"], &times["keys"]), (&json!("100"), &json!([encoded("a")])));
    assert_eq!(etcd.call("lease/leases", json!({})).await["leases"], json!([{"ID": id}]));
    etcd.call("lease/revoke", json!({"ID": id})).await;
    assert_eq!(etcd.range("a", "", json!({})).await, json!({"header": {"revision": "3"}}));
    assert_eq!(etcd.call("lease/timetolive", json!({"ID": id})).await["TTL"], "-1");
}

#[tokio::test]
async fn transactions_are_nested_deeply() {
    let mut etcd = Gateway::start().await;
    let put = json!({"success": [{"request_put": {"key": encoded("a")}}]});
    let nested = (1..32).fold(put, |inner, _| json!({"success": [{"request_txn": inner}]}));
    assert_eq!(etcd.call("kv/txn", nested).await["header"]["revision"], "2");
}

#[tokio::test]
async fn a_lock_is_passed_on_in_order() {
    let mut etcd = Gateway::start().await;
    let first = etcd.call("lock/lock", json!({"name": encoded("l")})).await;
    let mut other = etcd.server.client();
    let request = json!({"name": encoded("l")});
    let waiting = tokio::spawn(async move { super::call(&mut other, "lock/lock", &request).await });
    let lock_keys =
        async |etcd: &mut Gateway| etcd.range("l/", "l0", json!({"count_only": true})).await;
    while lock_keys(&mut etcd).await["count"] != "2" {
        tokio::task::yield_now().await;
    }
    assert!(!waiting.is_finished());
    etcd.call("lock/unlock", json!({"key": first["key"]})).await;
    let second = waiting.await.unwrap();
    assert!(second["key"].is_string() && second["key"] != first["key"], "{second}");

    let campaign = json!({"name": encoded("e"), "value": encoded("me")});
    let mut leader = etcd.call("election/campaign", campaign).await["leader"].take();
    let found = etcd.call("election/leader", json!({"name": encoded("e")})).await;
    assert_eq!(
        (&found["kv"]["value"], &found["kv"]["key"]),
        (&json!(encoded("me")), &leader["key"])
    );
    etcd.call("election/proclaim", json!({"leader": leader, "value": encoded("still me")})).await;
    etcd.call("election/resign", json!({"leader": leader.take()})).await;
    let nobody = etcd.call("election/leader", json!({"name": encoded("e")})).await;
    fails(&nobody, 2, "election: no leader");
}

#[tokio::test]
async fn servers_describe_themselves() {
    let mut etcd = Gateway::start().await;
    etcd.put("a", "1").await;
    let status = etcd.call("maintenance/status", json!({})).await;
    assert!(status["version"].as_str().unwrap().starts_with("3."), "{status}");
    assert!(status["leader"] == "1" && status["raftTerm"].is_string(), "{status}");
    let members = etcd.call("cluster/member/list", json!({})).await;
    assert_eq!(members["members"][0]["clientURLs"], json!(["http://127.0.0.1:9000"]));
    let (one, other) = (json!({"revision": 2}), json!({"revision": 1}));
    let hash = etcd.call("maintenance/hashkv", one.clone()).await["hash"].take();
    assert_ne!(hash, etcd.call("maintenance/hashkv", other).await["hash"]);
    etcd.put("b", "2").await;
    assert_eq!(hash, etcd.call("maintenance/hashkv", one).await["hash"]);
    let version = etcd.server.call("GET", "/version", "").await.json();
    assert_eq!(version["etcdserver"], status["version"]);
}

#[tokio::test]
async fn a_lagging_follower_reports_no_revision_before_the_one_that_it_reads() {
    let network = MemNetwork::new();
    let replicas = replicas::start(3, |number| replicas::in_memory(&network, number)).await;
    let leader = replicas::leader(&replicas).await;
    let follower = (leader + 1) % replicas.len();
    let server = Server::of(replicas[follower].clone(), Options::default()).await;

    let delay = Duration::from_millis(200);
    let slow = Faults { delay_min: delay, delay_max: delay, ..Faults::default() };
    network.set_faults(&format!("n{}", leader + 1), &format!("n{}", follower + 1), slow);
    let revision = replicas[leader].store().put("a", "1").await.unwrap().revision;

    let request = json!({"key": encoded("a"), "revision": revision.0, "serializable": true});
    let response = call(&mut server.client(), "kv/range", &request).await;
    assert_eq!(response["header"]["revision"], revision.to_string(), "{response}");
}
