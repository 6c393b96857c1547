//! What the API server of Kubernetes asks of etcd, with 1,000 objects, and a restart of the node that it talks to.

use super::{call, encoded, keys};
use axon_testkit::harness::http::Client;
use axon_testkit::harness::running::{Running, run_to_end};
use serde_json::{Value, json};

const OBJECTS: usize = 1_000;
const PAGE: usize = 300;
/// The end of the prefix `/registry/pods/`.
const END: &str = "/registry/pods0";

fn name(number: usize) -> String {
    format!("/registry/pods/default/{number:04}")
}

fn revision(answer: &Value) -> u64 {
    answer["header"]["revision"].as_str().unwrap().parse().unwrap()
}

/// The server, and a client of it.
struct ApiServer {
    node: Running,
    client: Client,
}

impl ApiServer {
    fn start(directory: &str) -> Self {
        let node =
            Running::start(&["--name", "n1", "--data-dir", directory, "--listen", "127.0.0.1:0"]);
        // Waits for the leader.
        node.call("GET", "/readyz", "");
        let client = Client::to(node.api);
        Self { node, client }
    }

    async fn call(&mut self, method: &str, request: Value) -> Value {
        let answer = call(&mut self.client, method, &request).await;
        assert!(answer["error"].is_null(), "{method} {request}: {answer}");
        answer
    }

    /// Applies `operation` if `key` has its last change at `revision`, and reads it otherwise.
    async fn guarded(&mut self, key: &str, revision: u64, operation: Value) -> Value {
        let compare = json!({"target": "MOD", "key": encoded(key), "mod_revision": revision});
        let read = json!({"request_range": {"key": encoded(key)}});
        let request = json!({"compare": [compare], "success": [operation], "failure": [read]});
        self.call("kv/txn", request).await
    }

    async fn put(&mut self, key: &str, at: u64, value: &str, lease: u64) -> Value {
        let put = json!({"key": encoded(key), "value": encoded(value), "lease": lease});
        self.guarded(key, at, json!({"request_put": put})).await
    }

    /// Reads a page of the objects from `start` on, at a revision if that is not 0.
    async fn page(&mut self, start: &str, at: u64) -> Value {
        let request = json!({"key": encoded(start), "range_end": encoded(END), "limit": PAGE, "revision": at});
        self.call("kv/range", request).await
    }

    /// Reads the remaining pages after `page`, each at the same revision; returns all keys.
    async fn rest(&mut self, mut page: Value, at: u64) -> Vec<String> {
        let mut found = keys(&page);
        while page["more"] == true {
            page = self.page(&format!("{}\0", found.last().unwrap()), at).await;
            found.extend(keys(&page));
        }
        found
    }

    /// Watches the objects from `revision` on; returns `count` events.
    async fn events(&self, revision: u64, count: usize) -> Vec<Value> {
        let create = json!({
            "key": encoded("/registry/pods/"), "range_end": encoded(END), "start_revision": revision,
            "prev_kv": true, "progress_notify": true,
        });
        let body = json!({"create_request": create}).to_string();
        let client = Client::to(self.node.api);
        let headers = [("hasleader", "true")];
        let (_, mut stream) = client.open_with("POST", "/v3/watch", &headers, &body).await;
        let mut events = Vec::new();
        while events.len() < count {
            let response = stream.document().await.expect("the watch goes on")["result"].take();
            assert_ne!(response["canceled"], true, "{response}");
            events.extend(response["events"].as_array().into_iter().flatten().cloned());
        }
        events
    }
}

#[tokio::test]
#[ignore = "expensive"]
async fn kubernetes_keeps_its_objects() {
    let parent = tempfile::tempdir().unwrap();
    let directory = parent.path().join("data");
    let directory = directory.to_str().unwrap();
    assert_eq!(run_to_end(&["init", "--name", "n1", "--data-dir", directory]).0, 0);
    let mut api = ApiServer::start(directory);

    // Objects that expire together share a lease.
    api.call("lease/grant", json!({"ID": 7, "TTL": 3_600})).await;
    let mut created = Vec::new();
    for number in 0..OBJECTS {
        let lease = if number.is_multiple_of(10) { 7 } else { 0 };
        let answer = api.put(&name(number), 0, "created", lease).await;
        assert_eq!(answer["succeeded"], true, "{answer}");
        created.push(revision(&answer));
    }
    let again = api.put(&name(5), 0, "again", 0).await;
    assert_ne!(again["succeeded"], true, "it exists: {again}");
    let existing = &again["responses"][0]["response_range"]["kvs"][0];
    assert_eq!(existing["value"], encoded("created"), "{again}");

    // A list is read in pages of one revision, also across changes and a restart.
    let first = api.page("/registry/pods/", 0).await;
    let listed = revision(&first);
    assert_eq!((keys(&first).len(), first["count"].as_str()), (PAGE, Some("1000")));
    let updated = api.put(&name(1), created[1], "updated", 0).await;
    assert_eq!(updated["succeeded"], true);
    assert_ne!(api.put(&name(1), created[1], "late", 0).await["succeeded"], true);
    let delete = |number: usize| json!({"request_delete_range": {"key": encoded(name(number))}});
    let deleted = api.guarded(&name(999), created[999], delete(999)).await;
    assert_eq!(deleted["succeeded"], true);
    api.node.kill();
    api = ApiServer::start(directory);
    let all: Vec<String> = (0..OBJECTS).map(name).collect();
    assert_eq!(api.rest(first, listed).await, all);

    // The watch continues where the list ends.
    let events = api.events(listed + 1, 2).await;
    let event = |event: &Value| {
        json!([event["kv"]["key"], event["kv"]["value"], event["prev_kv"]["value"]])
    };
    let (old, new) = (encoded("created"), encoded("updated"));
    assert_eq!(event(&events[0]), json!([encoded(name(1)), new, old]));
    assert_eq!(event(&events[1]), json!([encoded(name(999)), null, old]));
    assert_eq!(events[1]["type"], "DELETE");

    // Only one of the API servers compacts.
    let guard = encoded("compact_rev_key");
    let compare = json!({"target": "VERSION", "key": guard, "version": 0});
    let put = json!({"request_put": {"key": guard, "value": encoded(listed.to_string())}});
    let read = json!({"request_range": {"key": guard}});
    let request = json!({"compare": [compare], "success": [put], "failure": [read]});
    assert_eq!(api.call("kv/txn", request.clone()).await["succeeded"], true);
    assert_ne!(api.call("kv/txn", request).await["succeeded"], true);
    api.call("kv/compaction", json!({"revision": listed + 1})).await;
    let request = json!({"key": encoded(name(0)), "revision": listed});
    let error = call(&mut api.client, "kv/range", &request).await["error"].take();
    assert_eq!(error, "etcdserver: mvcc: required revision has been compacted");

    api.call("lease/revoke", json!({"ID": 7})).await;
    let page = api.page("/registry/pods/", 0).await;
    let rest = api.rest(page, 0).await;
    let expected = |number: &usize| !number.is_multiple_of(10) && *number != 999;
    assert_eq!(rest, (0..OBJECTS).filter(expected).map(name).collect::<Vec<_>>());
}
