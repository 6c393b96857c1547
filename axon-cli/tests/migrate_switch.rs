//! What etcd does after the switch to Axon.

use crate::migrate::{TestStores, contents, expect_end};
use axon_testkit::gateway::{call, encoded};
use axon_testkit::harness::http::Client;
use axon_testkit::until;
use rustix::process::Signal;
use serde_json::json;
use std::time::Duration;

#[tokio::test]
#[ignore = "needs etcd"]
async fn a_client_that_was_left_behind_cannot_write_to_etcd() {
    let stores = TestStores::start(&[]).await;
    let is_refused = async || {
        let put = json!({"key": encoded("stray")});
        let answer = call(&mut Client::to(stores.etcd.address), "kv/put", &put).await;
        answer.to_string().contains("database space exceeded")
    };
    stores.put("key", "1").await;
    stores.switch().await;
    assert!(is_refused().await);

    let back = stores.follow("back").await;
    stores.store().put("key", "2").await.unwrap();
    stores.until_equal().await;
    back.signal(Signal::INT);
    expect_end(back, 130, "etcd no longer follows Axon").await;
    assert!(is_refused().await);

    // A command that is killed while it writes leaves etcd open, until the next one starts.
    let disarm = format!("etcdctl --endpoints {} alarm disarm", stores.etcd.address);
    stores.shell.expect(&disarm, 0, "NOSPACE").await;
    let back = stores.follow("back").await;
    assert!(is_refused().await);

    let printed = stores.expect("switch --back --yes", 0, "point the clients to etcd").await;
    assert!(!printed.contains("alarm"), "{printed}");
    assert!(!is_refused().await);
    drop(back);
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn a_key_with_a_deadline_expires_in_an_etcd_that_is_on_its_own() {
    let stores = TestStores::start(&[]).await;
    let in_etcd = async || contents(stores.etcd.address).await["count"].clone();
    stores.put("key", "1").await;
    stores.switch().await;
    let back = stores.follow("back").await;

    // While etcd follows, the expiry arrives as a revision of Axon.
    stores.store().put("followed", "v").ttl(Duration::from_secs(1)).await.unwrap();
    stores.store().put("session", "v").ttl(Duration::from_secs(5)).await.unwrap();
    let has_followed =
        async || (contents(stores.etcd.address).await["header"]["revision"] == "5").then_some(());
    until("the first key has expired", has_followed).await;
    back.signal(Signal::KILL);
    assert_eq!(in_etcd().await, "2");

    until("the second key has expired", async || (in_etcd().await == "1").then_some(())).await;
}
