//! Clients that state the version of their service.

use super::request;
use axon_core::{Cluster, Error, Op, Transaction, WatchEvent};
use axon_server::Options;
use axon_testkit::server::Server;
use axon_testkit::until;
use futures_util::StreamExt;
use std::time::Duration;

async fn server_of_version(version: u32) -> Server {
    let builder = Cluster::builder().in_memory().init().service_version(version);
    Server::of(builder.start().await.unwrap(), Options::default()).await
}

#[track_caller]
fn assert_too_old<T: std::fmt::Debug>(result: Result<T, Error>) {
    assert_eq!(result.unwrap_err(), Error::service_too_old(2, 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_older_client_is_refused_before_it_sees_a_newer_value() {
    let server = server_of_version(2).await;
    let old = request(&server).service_version(1).await.unwrap();
    let new = request(&server).service_version(2).await.unwrap();
    old.put("k", "1").await.unwrap();
    let watch = old.prefix("k").watch().start().await.unwrap();
    let view = old.typed::<u32>("k").live().await.unwrap();
    let lock = old.lock("job").ttl(Duration::from_secs(2)).await.unwrap();

    assert_eq!(server.call("POST", "/v1/upgrade/service", r#"{"minimum":3}"#).await.status, 409);
    assert_eq!(server.call("POST", "/v1/upgrade/service", r#"{"minimum":2}"#).await.status, 200);
    new.wait_for_minimum_version(2).await.unwrap();
    new.put("k", "new").await.unwrap();

    assert_too_old(old.get("k").await);
    assert_too_old(old.get_many(["k"]).await);
    assert_too_old(old.prefix("").page().await);
    assert_too_old(old.put("k", "old").await);
    assert_too_old(old.txn().then([Op::get("k")]).commit().await);
    assert_too_old(old.wait_for_minimum_version(2).await);
    assert_too_old(request(&server).service_version(1).await);
    let is_progress =
        |event: &_| std::future::ready(matches!(event, Ok(WatchEvent::Progress { .. })));
    assert_too_old(watch.skip_while(is_progress).next().await.unwrap());
    assert_too_old(
        until("the view has ended", async || view.readiness().err().map(Err::<(), _>)).await,
    );
    assert!(view.invalid().is_empty());

    lock.lost().await;
    drop(new.lock("job").await.unwrap());
    assert_eq!(request(&server).await.unwrap().get("k").await.unwrap().unwrap().value, "new");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_of_a_client_depends_on_the_minimum() {
    let server = server_of_version(2).await;
    let store = request(&server).await.unwrap();

    let write = async |tx: &Transaction| {
        tx.put("format", tx.minimum_version().to_string());
        server.cluster.raise_minimum_version(2).await
    };
    store.transact(write).await.unwrap();
    assert_eq!(store.get("format").await.unwrap().unwrap().value, "2");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_http_client_can_state_its_version() {
    let server = server_of_version(2).await;
    server.cluster.raise_minimum_version(2).await.unwrap();

    for (version, status) in [("1", 409), ("2", 201), ("2.1", 400), ("", 400)] {
        let headers = [("x-axon-service-version", version)];
        let answer = server.client().call_with("PUT", "/v1/kv/k", &headers, b"v").await;
        assert_eq!(answer.status, status, "{version}: {}", answer.text());
    }
}
