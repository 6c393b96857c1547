//! Copies keys with `migrate prefix`: from Axon, which has the same API, and from a real etcd.

use crate::help::PASSWORD;
use crate::shell::Shell;
use axon_testkit::gateway::{call, encoded};
use axon_testkit::harness::etcd::EtcdProcess;
use axon_testkit::harness::http::Client;
use axon_testkit::server::Server;
use serde_json::{Value, json};
use std::net::SocketAddr;

/// Lets the cluster at `address` require the user `root`.
pub async fn with_root(address: SocketAddr) {
    let mut client = Client::to(address);
    for (method, request) in [
        ("auth/role/add", json!({"name": "root"})),
        ("auth/user/add", json!({"name": "root", "password": PASSWORD})),
        ("auth/user/grant", json!({"user": "root", "role": "root"})),
        ("auth/enable", json!({})),
    ] {
        let answer = call(&mut client, method, &request).await;
        assert!(answer["header"].is_object(), "{method}: {answer}");
    }
}

/// Returns all keys with their values.
async fn pairs(address: SocketAddr) -> Vec<Value> {
    let all = json!({"key": "AA==", "range_end": "AA=="});
    let mut answer = call(&mut Client::to(address), "kv/range", &all).await;
    let pairs = answer["kvs"].as_array_mut().map(std::mem::take).unwrap_or_default();
    pairs.into_iter().map(|pair| json!([pair["key"], pair["value"]])).collect()
}

async fn put(client: &mut Client, key: &str, value: &str, lease: i64) {
    let request = json!({"key": encoded(key), "value": encoded(value), "lease": lease});
    let answer = call(client, "kv/put", &request).await;
    assert!(answer["header"]["revision"].is_string(), "{answer}");
}

/// Copies `from` twice, with changes in between.
async fn copies(from: SocketAddr) {
    let to = Server::start().await;
    let shell = Shell::new(to.address);
    let import = async |arguments: &str, code, part| {
        let line = format!("axon migrate prefix --etcd {from} --yes {arguments}");
        shell.expect(&line, code, part).await
    };

    let mut client = Client::to(from);
    for number in 0..1_200 {
        put(&mut client, &format!("key{number}"), "value", 0).await;
    }
    for number in 0..3 {
        put(&mut client, &format!("large{number}"), &"v".repeat(900_000), 0).await;
    }
    import("''", 0, "done").await;
    let copied = pairs(to.address).await;
    assert_eq!(copied.len(), 1_203);
    assert!(copied == pairs(from).await, "both have the same keys");
    let revision = to.cluster.store().snapshot().await.unwrap().revision();
    import("''", 0, "done").await;
    let again = to.cluster.store().snapshot().await.unwrap().revision();
    assert_eq!(again, revision, "equal keys are not written again");

    // Keys with a lease are left out, unless they are wanted.
    call(&mut client, "lease/grant", &json!({"ID": 7, "TTL": 3_600})).await;
    put(&mut client, "lock", "held", 7).await;
    put(&mut client, "key5", "changed", 0).await;
    call(&mut client, "kv/deleterange", &json!({"key": encoded("key6")})).await;
    import("''", 4, "key key6 exists in Axon").await;
    let held = to.cluster.store().lock("job").await.unwrap();
    import("'' --delete", 0, "done").await;
    assert!(held.txn().commit().await.unwrap().succeeded, "Axon's own locks stay");
    held.release().await.unwrap();
    let mut expected = pairs(from).await;
    expected.retain(|pair| pair[0] != encoded("lock"));
    assert!(pairs(to.address).await == expected, "the copy has no lock");
    import("'' --leased", 0, "done").await;
    assert!(pairs(to.address).await == pairs(from).await, "the copy has the lock");
    let lock = to.cluster.store().get("lock").await.unwrap().unwrap();
    assert_eq!(lock.lease, None);

    // A prefix leaves other keys alone.
    put(&mut client, "key7", "changed", 0).await;
    put(&mut client, "large0", "changed", 0).await;
    with_root(from).await;
    import("''", 5, "--etcd-user").await;
    import("'' --etcd-user root --etcd-password-file <(echo wrong)", 5, "authentication failed")
        .await;
    let flags = format!("key --delete --etcd-user root --etcd-password-file <(echo {PASSWORD})");
    import(&flags, 0, "with 1 change;").await;
}

#[tokio::test]
#[ignore = "slow"]
async fn copies_the_keys_of_axon() {
    copies(Server::start().await.address).await;
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn copies_the_keys_of_etcd() {
    let etcd = EtcdProcess::start().await;
    copies(etcd.address).await;
}

#[tokio::test]
async fn an_unreachable_cluster_is_an_error() {
    let to = Server::start().await;
    let unused = axon_testkit::ports::address();
    Shell::new(to.address)
        .expect(&format!("axon migrate copy --etcd {unused}"), 6, "etcd: Connection refused")
        .await;
}
