//! A response does not depend on keys that its user may not read.
//!
//! Two stores have the same revisions and the same keys under `a/`, and differ in all other keys.
//! A user who may read `a/` or nothing gets the same responses from both.

use super::SecuredCluster;
use super::table::{lines, with_base64};
use axon_server::{Class, RouteAccess};
use axon_testkit::harness::http::Client;
use serde_json::{Value, json};

/// Requests with a cursor, a limit or a count, besides the reads in `fixtures/permissions.txt`.
const REQUESTS: &[&str] = &[
    "GET /v1/leases/a",
    "GET /v1/leases/a?after=a/1",
    "GET /v1/leases/a?after=a/leased",
    "GET /v1/leases/b?after=b/m",
    "GET /v1/leases/c",
    "GET /v1/leases/c?after=a",
    "GET /v1/leases?limit=1",
    "GET /v1/kv?prefix=a/&limit=1",
    "GET /v1/kv?prefix=a/&limit=1&reverse=true",
    "GET /v1/kv?prefix=a/&limit_bytes=1",
    "GET /v1/kv?prefix=a/&limit=1&delimiter=/",
    "GET /v1/kv?prefix=a/&limit=1&delimiter=/&reverse=true",
    "GET /v1/kv?prefix=a/&count_only=true&skip_locks=true",
    "GET /v1/kv?prefix=a/&count_only=true&revision=2",
    "GET /v1/space?prefix=a/&cursor=MA",
    "GET /v1/space?prefix=a/&cursor=Yg",
    "GET /v1/history/a/1?limit=1",
    "GET /v1/undo?revision=2&prefix=a/&limit=1",
    "GET /v1/quotas",
    r#"POST /v1/batch {"op":{"lease":{"id":"c"}}}"#,
    r#"POST /v1/batch {"op":{"lock_keys":{"key":"b"}}}"#,
    r#"POST /v3/lease/timetolive {"ID":12}"#,
    r#"POST /v3/kv/range {"key":<a/>,"range_end":<a0>,"limit":3}"#,
    r#"POST /v3/kv/range {"key":<a/>,"range_end":<a0>,"limit":3,"sort_order":"DESCEND"}"#,
    r#"POST /v3/kv/range {"key":<a/>,"range_end":<a0>,"limit":1,"sort_target":"VALUE"}"#,
    r#"POST /v3/kv/range {"key":<a/>,"range_end":<a0>,"count_only":true}"#,
    r#"POST /v3/kv/range {"key":<b/z>,"range_end":<b/a>,"count_only":true}"#,
    r#"POST /v3/kv/range {"key":<b/z>,"range_end":<b/z>,"limit":1}"#,
    r#"POST /v3/kv/txn {"success":[{"request_range":{"key":<a/>,"range_end":<a0>,"limit":3}}]}"#,
    r#"POST /v3/kv/txn {"compare":[{"key":<b/z>,"range_end":<b/a>,"target":"VERSION"}]}"#,
    r#"POST /v3/kv/txn {"compare":[{"key":<b/z>,"range_end":<b/z>,"target":"VERSION"}]}"#,
    r#"POST /v1/txn {"compare":[{"key":"b/z","end":"b/z","target":"version","op":"=","version":0}]}"#,
];

/// Fields with times and ids, which differ between any two clusters.
const VARYING: [&str; 7] =
    ["cluster_id", "member_id", "raft_term", "remaining", "remaining_ms", "TTL", "time"];

/// Starts a store with the keys under `a/`, and the `unreadable` keys with their leases.
async fn store(unreadable: &[(&str, &str)]) -> SecuredCluster {
    let mut cluster = SecuredCluster::start(&[]).await;
    cluster.add_user("plain", &json!([])).await;
    cluster.ok("root", "PUT", "/v1/quotas?prefix=b/", &json!({"keys_max": 9})).await;
    for id in ["a", "b", "c"] {
        cluster.ok("root", "POST", "/v1/leases", &json!({"id": id, "ttl": 600})).await;
    }

    let keys = [("a/1", "a"), ("a/d/1", "a"), ("a/leased", "a")].iter().chain(unreadable);
    let puts = keys.map(|(key, lease)| json!({"put": {"key": key, "value": key, "lease": lease}}));
    cluster.ok("root", "POST", "/v1/txn", &json!({"success": puts.collect::<Value>()})).await;
    cluster
}

fn remove_varying(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(remove_varying),
        Value::Object(fields) => {
            fields.retain(|name, _| !VARYING.contains(&name.as_str()));
            fields.values_mut().for_each(remove_varying);
        }
        _ => {}
    }
}

/// Returns the status and the body of each page of the response to `request`.
async fn pages(cluster: &SecuredCluster, user: &str, request: &str) -> Vec<(u16, Value)> {
    let mut words = request.splitn(3, ' ');
    let method = words.next().unwrap();
    let first = words.next().unwrap();
    let body = with_base64(words.next().unwrap_or_default());

    let mut pages = Vec::new();
    let mut target = first.to_owned();
    loop {
        let answer = cluster.call(user, method, &target, &body).await;
        let mut page = answer.try_json().unwrap_or_else(|_| answer.text().into());
        remove_varying(&mut page);

        // A cursor contains the id of its cluster, so the pages that it leads to are compared.
        let cursor = page.get_mut("next").filter(|next| next.is_string()).map(Value::take);
        pages.push((answer.status, page));
        let Some(Value::String(cursor)) = cursor else { return pages };
        target = format!("{first}&cursor={cursor}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_response_depends_on_unreadable_keys() {
    // Lease `b` has keys in both stores, because etcd's API reveals whether a lease has any.
    let few = store(&[("b/leased", "b")]).await;
    let many =
        store(&[("a", "a"), ("a0", "a"), ("b", "c"), ("b/1", "c"), ("b/b", "b"), ("b/z", "b")])
            .await;

    let reads = lines().into_iter().filter(|line| {
        let route = line.route;
        route.class == Class::Read && route.access == RouteAccess::Keys && !route.waits
    });
    let reads = reads.map(|line| format!("{} {} {}", line.route.method, line.target, line.body));

    let mut leaks = Vec::new();
    for request in reads.chain(REQUESTS.iter().map(ToString::to_string)) {
        for user in ["reader", "plain"] {
            let of_few = pages(&few, user, &request).await;
            let of_many = pages(&many, user, &request).await;
            assert!(of_few.iter().all(|(status, _)| *status != 400), "{request}: {of_few:?}");
            if of_few != of_many {
                leaks.push(format!("{user}: {request}\n  {of_few:?}\n  {of_many:?}"));
            }
        }
    }
    assert!(leaks.is_empty(), "{}", leaks.join("\n"));

    let first_change = async |cluster: &SecuredCluster| {
        let client = Client::to(cluster.node.api);
        let headers = cluster.headers("reader");
        let (_, mut events) = client.open("/v1/watch?prefix=a/&from=2", &headers).await;
        events.skip_progress().await.data
    };
    assert_eq!(first_change(&few).await, first_change(&many).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_lists_the_keys_that_its_user_may_read() {
    let mut cluster = SecuredCluster::start(&[]).await;
    let overlapping = json!([
        {"allow": "read", "prefix": "d/"},
        {"allow": "read", "key": "b"},
        {"allow": "read", "start": "d/1", "end": "e"},
        {"allow": "write", "prefix": "c"},
    ]);
    cluster.add_user("picky", &overlapping).await;
    cluster.ok("root", "POST", "/v1/leases", &json!({"id": "a", "ttl": 600})).await;

    let numbered: Vec<_> = (100..600).map(|number| format!("d/{number}")).collect();
    let keys = ["a", "b", "b0", "c", "e"].into_iter().chain(numbered.iter().map(String::as_str));
    let puts = keys.map(|key| json!({"put": {"key": key, "value": "", "lease": "a"}}));
    cluster.ok("root", "POST", "/v1/txn", &json!({"success": puts.collect::<Value>()})).await;

    for (after, first, count, more) in [
        ("", Some("b"), 500, true),
        ("?after=a", Some("b"), 500, true),
        ("?after=b", Some("d/100"), 500, false),
        ("?after=d/598", Some("d/599"), 1, false),
        ("?after=d/599", None, 0, false),
        ("?after=z", None, 0, false),
    ] {
        let lease = cluster.ok("picky", "GET", &format!("/v1/leases/a{after}"), &Value::Null).await;
        assert_eq!(lease["keys"][0]["key"].as_str(), first, "{after}");
        assert_eq!(lease["keys"].as_array().unwrap().len(), count, "{after}");
        assert_eq!(lease["more"], more, "{after}");
    }
}
