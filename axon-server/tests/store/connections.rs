//! The connections of a client: behind a load balancer, on slow links, and beyond its runtime.

use super::{request, request_through};
use axon_core::testing::TestCluster;
use axon_core::{Error, Op, Store, WatchEvent, block_on};
use axon_server::Options;
use axon_testkit::harness::relay::Relay;
use axon_testkit::server::Server;
use axon_testkit::{assert_latency, until};
use futures_util::future::try_join_all;
use futures_util::{FutureExt, StreamExt};
use std::time::Duration;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn behind_a_balancer_a_client_leaves_a_partitioned_node() {
    let cluster = TestCluster::start().await.unwrap();
    let cut_off = Server::of(cluster.replica(2), Options::default()).await;
    let healthy = Server::of(cluster.replica(0), Options::default()).await;

    let balancer = Relay::to(cut_off.address);
    let store = request_through(&balancer).await.unwrap();
    store.put("k", "before").await.unwrap();

    // It does not know which of its targets work.
    balancer.set_targets(&[cut_off.address, cut_off.address, healthy.address]);
    cluster.isolate(2);
    let has_lost_quorum = async || cut_off.cluster.status().unwrap().quorum.lost.then_some(());
    until("the node notices the partition", has_lost_quorum).await;

    for _ in 0..5 {
        store.put("k", "after").await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_can_wait_for_a_cluster_that_starts_later() {
    let nowhere = Relay::to(([127, 0, 0, 1], 1).into());
    request_through(&nowhere).await.unwrap_err();

    let start_later = async {
        until("it has tried again", async || (nowhere.connections() > 2).then_some(())).await;
        let server = Server::start().await;
        nowhere.set_targets(&[server.address]);
        server
    };
    let waiting = request_through(&nowhere).wait_for_cluster(Duration::from_mins(1));
    let (store, _server) = tokio::join!(waiting.into_future(), start_later);
    store.unwrap().put("k", "v").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_outlives_the_runtime_that_connected_it() {
    let server = Server::start().await;
    let connect = request(&server);

    let use_client = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let store = runtime.block_on(connect.into_future()).unwrap();
        drop(runtime);
        block_on(store.put("k", "v"))
    };
    std::thread::spawn(use_client).join().unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watches_share_a_connection_and_one_that_is_not_polled_holds_up_no_other() {
    let server = Server::start().await;
    let relay = Relay::to(server.address);
    let store = request_through(&relay).await.unwrap();

    let _unread = store.watch("large").start().await.unwrap();
    let mut watchers = Vec::new();
    for _ in 0..100 {
        watchers.push(store.watch("k").start().await.unwrap());
    }

    let local = server.cluster.store();
    try_join_all((0..8).map(|_| local.put("large", vec![b'v'; 1 << 20]))).await.unwrap();
    local.put("k", "v").await.unwrap();
    for watcher in &mut watchers {
        while !matches!(watcher.next().await.unwrap().unwrap(), WatchEvent::Batch { .. }) {}
    }
    assert!(relay.connections() < 10, "{} connections", relay.connections());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_transfer_is_not_started_again() {
    const BYTES: usize = 600_000;

    let server = Server::start().await;
    server.cluster.store().put("large", vec![b'v'; BYTES]).await.unwrap();

    let transfer = async |kind: &str| {
        let relay = Relay::to(server.address);
        let store = request_through(&relay).await.unwrap();
        relay.set_bandwidth(200_000);

        match kind {
            "put" => drop(store.put("other", vec![b'v'; BYTES]).await.unwrap()),
            "get" => drop(store.get("large").await.unwrap()),
            _ => drop(store.prefix("large").page().await.unwrap()),
        }
        assert!(relay.bytes() < BYTES + BYTES / 10, "{kind}: {} bytes", relay.bytes());
    };
    tokio::join!(transfer("put"), transfer("get"), transfer("page"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_does_not_read_the_data_below_its_name() {
    let server = Server::start().await;
    for batch in 0..4 {
        let puts = (0..500).map(|order| Op::put(format!("orders/{batch}{order:03}"), "v"));
        server.cluster.store().txn().then(puts).commit().await.unwrap();
    }

    let relay = Relay::to(server.address);
    let store = request_through(&relay).await.unwrap();
    let _held = store.election("orders").campaign("a").await.unwrap();
    let error = store.lock_within("orders", Duration::from_millis(50)).await.unwrap_err();
    assert!(matches!(error, Error::Held { .. }), "{error}");
    store.election("orders").leader().await.unwrap().unwrap();

    assert!(relay.bytes() < 30_000, "{} bytes", relay.bytes());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_observer_without_a_leader_does_not_follow_the_data_below_its_name() {
    let server = Server::start().await;
    let relay = Relay::to(server.address);
    let store = request_through(&relay).await.unwrap();
    let mut leaders = store.election("orders").observe();
    assert_eq!(leaders.next().await, Some(Ok(None)));

    let local = server.cluster.store();
    let write_and_campaign = async {
        let is_watching = async || (server.cluster.metrics().watchers == 1).then_some(());
        until("it watches", is_watching).await;
        for order in 0..100 {
            local.put(format!("orders/{order}"), vec![b'v'; 50_000]).await.unwrap();
        }
        local.election("orders").campaign("a").await.unwrap()
    };

    let (leader, _leadership) = tokio::join!(leaders.next(), write_and_campaign);
    assert!(leader.unwrap().unwrap().is_some());
    assert!(relay.bytes() < 1_000_000, "{} bytes", relay.bytes());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_put_leaves_a_node_that_is_silent() {
    let server = Server::start().await;
    let relay = Relay::to(server.address);
    let endpoints = [relay.address(), server.address].map(|address| address.to_string());
    let store = Store::connect(endpoints).in_order().without_discovery().await.unwrap();
    store.put("k", "v").await.unwrap();

    relay.set_round_trip(Duration::from_mins(1));
    store.with_timeout(Duration::from_secs(12)).put("k", vec![b'v'; 1 << 20]).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_put_leaves_a_silent_node_at_once() {
    let server = Server::start().await;
    let relay = Relay::to(server.address);
    let endpoints = [relay.address(), server.address].map(|address| address.to_string());
    let store = Store::connect(endpoints).in_order().without_discovery().await.unwrap();
    store.add("count", 1).await.unwrap();

    relay.set_round_trip(Duration::from_mins(1));
    let begun = std::time::Instant::now();
    store.add("count", 1).await.unwrap();
    assert_latency(begun.elapsed(), Duration::from_secs(1));
    assert_eq!(store.get("count").await.unwrap().unwrap().value, "2");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiter_does_not_read_the_whole_queue() {
    let server = Server::start().await;
    let local = server.cluster.store();
    let lease = local.lease(Duration::from_mins(5)).await.unwrap();
    for _ in 0..300 {
        tokio::spawn(local.lock("job").lease(&lease).into_future().then(hold_forever));
    }
    let is_full = async || (local.lock_queue("job").await.unwrap().len() == 300).then_some(());
    until("all have entered", is_full).await;

    let relay = Relay::to(server.address);
    let error = request_through(&relay).await.unwrap().try_lock("job").await.unwrap_err();
    assert!(matches!(error, Error::Held { .. }), "{error}");
    assert!(relay.bytes() < 20_000, "{} bytes", relay.bytes());
}

async fn hold_forever<T>(_guard: T) {
    std::future::pending::<()>().await;
}
