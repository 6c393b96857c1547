//! Typed values, live views and the cluster for tests of services.

use axon_core::testing::TestCluster;
use axon_core::{Cluster, Error, ErrorKind, Live, Op, ReadConsistency, Rejection};
use futures_util::StreamExt;
use std::collections::BTreeMap;
use std::sync::{Arc, Barrier};
use std::time::Duration;

const DEADLINE: Duration = Duration::from_secs(20);

fn values(view: &Live<u32>) -> BTreeMap<String, u32> {
    let map = view.entries();
    map.iter().flatten().map(|(key, value)| (key.clone(), **value)).collect()
}

fn pairs<const N: usize>(pairs: [(&str, u32); N]) -> BTreeMap<String, u32> {
    pairs.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()
}

#[tokio::test]
async fn a_live_view_follows_puts_deletes_and_transactions() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::open(dir.path()).await.unwrap();
    let store = cluster.store();
    for number in 0..1500 {
        store.put(format!("n/{number:04}"), number.to_string()).await.unwrap();
    }
    let view = store.typed::<u32>("n/").live().await.unwrap();
    assert_eq!(view.len(), 1500, "it is complete when it is returned");
    store.prefix("n/").delete().await.unwrap();
    let written = store.put("n/a", "1").await.unwrap();
    view.barrier(written.revision).await.unwrap();
    assert_eq!(values(&view), pairs([("a", 1)]));

    // A slow reader gets each key once, and none that has come and gone.
    let (held, mut changes) = (view.entries(), view.changes());
    for (key, value) in [("n/b", "1"), ("n/b", "2"), ("n/gone", "1"), ("n/bad", "x")] {
        store.put(key, value).await.unwrap();
    }
    store.txn().then([Op::delete("n/a"), Op::delete("n/gone")]).commit().await.unwrap();
    let elsewhere = store.put("other", "x").await.unwrap();
    view.barrier(elsewhere.revision).await.unwrap();
    assert_eq!(changes.next().await.unwrap().unwrap(), ["a", "b", "bad"]);
    assert!(held.keys().eq(["a"]), "a map that is held does not change");

    cluster.shutdown().await.unwrap();
    assert_eq!(changes.next().await, Some(Err(Error::ShutDown)));
    assert_eq!(values(&view), pairs([("b", 2)]));
}

#[tokio::test]
async fn a_live_view_is_complete_again_after_it_missed_compacted_history() {
    let dir = tempfile::tempdir().unwrap();
    let builder = Cluster::builder().data_dir(dir.path()).init();
    let latest_only = axon_core::config::History::LatestOnly;
    let cluster = builder.configure(|config| config.history = latest_only).start().await.unwrap();
    cluster.wait_ready(DEADLINE).await.unwrap();
    let store = cluster.store();
    let view = store.typed::<u32>("n/").live().await.unwrap();
    let mut last = store.put("n/0", "0").await.unwrap().revision;
    for round in 1..=300_u32 {
        let key = format!("n/{}", round % 7);
        last = store.put(&key, round.to_string()).await.unwrap().revision;
        if round % 10 == 0 {
            last = store.delete(&key).await.unwrap().revision;
        }
    }
    view.barrier(last).await.unwrap();
    let stored = store.prefix("n/").page().await.unwrap().items;
    let stored = stored.into_iter().map(|pair| {
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        (text(&pair.key[2..]), text(&pair.value).parse().unwrap())
    });
    assert_eq!(values(&view), stored.collect());
}

#[tokio::test]
async fn a_test_cluster_survives_partitions_and_restarts() {
    let cluster = TestCluster::start().await.unwrap();
    let view = cluster.store(1).typed::<u32>("n/").live().await.unwrap();
    cluster.isolate(0);
    cluster.store(1).put("n/a", "1").await.unwrap();
    let alone = cluster.store(0).with_timeout(Duration::from_secs(1)).put("n/a", "2").await;
    assert_eq!(alone.unwrap_err().kind(), ErrorKind::Unavailable);
    cluster.heal().await.unwrap();
    cluster.stop(2).await.unwrap();
    assert_eq!(cluster.replica(2).store().get("n/a").await, Err(Error::ShutDown));
    let written = cluster.store(0).put("n/b", "2").await.unwrap();
    cluster.restart(2).await.unwrap();
    assert!(cluster.store(2).get("n/b").await.unwrap().is_some());
    view.barrier(written.revision).await.unwrap();
    assert_eq!(values(&view), pairs([("a", 1), ("b", 2)]));
}

#[tokio::test]
async fn a_test_cluster_can_advance_cluster_time() {
    let cluster = TestCluster::start().await.unwrap();
    let old = cluster.store(0).put("k", "old").await.unwrap().revision;
    cluster.store(0).put("k", "new").await.unwrap();
    let read_error = async || cluster.store(0).snapshot_at(old).await.err();
    assert_eq!(read_error().await, None);

    cluster.advance(Duration::from_hours(30)).await.unwrap();
    let error = axon_testkit::until("the old revision expires", read_error).await;
    assert!(matches!(error, Error::Compacted { requested, .. } if requested == old), "{error}");
}

#[tokio::test]
async fn a_test_cluster_takes_settings_expires_leases_and_survives_crashes() {
    let cluster =
        TestCluster::start_with(|config| config.limits.value_bytes_max = 4).await.unwrap();
    let store = cluster.store(1);
    assert!(matches!(
        store.put("k", "large").await,
        Err(Error::Rejected(Rejection::TooLarge { limit: 4, .. }))
    ));
    store.put("short", "1").ttl(Duration::from_mins(30)).await.unwrap();
    let lease = store.leases().grant(None, Duration::from_mins(50)).await.unwrap();
    store.put("long", "1").lease(lease).await.unwrap();
    for left in [2, 1, 0] {
        cluster.advance(Duration::from_mins(20)).await.unwrap();
        assert_eq!(store.prefix("").count().await.unwrap().count, left);
    }

    store.put("kept", "1").await.unwrap();
    let view = store.typed::<u32>("").live().await.unwrap();
    for number in 0..3 {
        cluster.crash(number).await;
    }

    let down = store.with_timeout(Duration::from_millis(50)).get("kept").await;
    assert!(down.unwrap_err().is_retryable());
    for number in 0..3 {
        cluster.restart(number).await.unwrap();
    }

    // The store and its view outlive the crash.
    let written = store.put("new", "2").await.unwrap();
    view.barrier(written.revision).await.unwrap();
    assert_eq!(values(&view), pairs([("kept", 1), ("new", 2)]));
}

#[tokio::test]
async fn measurements_have_the_conventional_names() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::open(dir.path()).await.unwrap();
    cluster.store().put("k", "v").await.unwrap();
    let measurements = cluster.metrics().measurements();
    let mut names = Vec::new();
    for measurement in &measurements {
        assert!(measurement.name.starts_with("axon_") && measurement.help.ends_with('.'));
        if names.last() != Some(&measurement.name) {
            assert!(!names.contains(&measurement.name), "{} is split", measurement.name);
            names.push(measurement.name);
        }
    }
    let revision = measurements.iter().find(|it| it.name == "axon_revision").unwrap();
    assert_eq!(revision.value, axon_core::status::MeasuredValue::Gauge(2.0));
}

#[tokio::test]
async fn a_view_on_a_replica_that_is_cut_off_says_so_and_catches_up() {
    let cluster = TestCluster::start().await.unwrap();
    let view = cluster.store(2).typed::<u32>("limit/").live().await.unwrap();
    assert_eq!(view.readiness(), Ok(()));
    cluster.isolate(2);
    let written = cluster.store(0).put("limit/a", "1").await.unwrap();
    let cause = axon_testkit::until("the view is stale", async || view.readiness().err()).await;
    assert!(matches!(cause, Error::NoQuorum { .. }), "{cause}");
    cluster.heal().await.unwrap();
    view.barrier(written.revision).await.unwrap();
    assert_eq!((view.readiness(), values(&view)), (Ok(()), pairs([("a", 1)])));
}

#[tokio::test]
async fn a_local_view_starts_without_a_quorum() {
    let cluster = TestCluster::start().await.unwrap();
    let store = cluster.store(2).with_consistency(ReadConsistency::Local);
    store.put("flag/a", "1").await.unwrap();
    cluster.store(2).get("flag/a").await.unwrap();
    cluster.stop(2).await.unwrap();
    cluster.crash(0).await;
    cluster.crash(1).await;

    cluster.restart(2).await.unwrap();
    let is_stale = async || store.watch("flag/a").start().await.err();
    axon_testkit::until("watches are rejected", is_stale).await;
    let view = store.typed::<u32>("flag/").live().await.unwrap();
    assert_eq!(values(&view), pairs([("a", 1)]));
    assert!(view.readiness().is_err());

    // Replica 2 rejects writes until it has learned that the quorum is back.
    cluster.restart(0).await.unwrap();
    cluster.replica(2).wait_ready(axon_testkit::DEADLINE).await.unwrap();
    view.barrier(store.put("flag/b", "2").await.unwrap().revision).await.unwrap();
    assert_eq!(view.range("b".to_owned()..), [Ok(("b".to_owned(), 2.into()))]);
}

#[tokio::test]
async fn index_functions_that_block_do_not_stop_the_replica() {
    const VIEWS: usize = 16;
    let store = Cluster::builder().in_memory().init().start().await.unwrap().store();
    let barrier = Arc::new(Barrier::new(VIEWS + 1));

    let mut indexes = Vec::new();
    for _ in 0..VIEWS {
        let barrier = barrier.clone();
        let view = store.typed::<u32>("n/").live().await.unwrap();
        indexes.push(view.index(move |_| barrier.wait().is_leader()));
    }

    for number in 0..20 {
        let key = if number == 0 { "n/a" } else { "other" };
        tokio::time::timeout(DEADLINE, store.put(key, "1")).await.unwrap().unwrap();
    }
    barrier.wait();
}

#[tokio::test]
async fn a_change_beside_a_reader_copies_no_other_entry() {
    let store = Cluster::builder().in_memory().init().start().await.unwrap().store();
    store.put("n/a", "1").await.unwrap();
    let view = store.typed::<u32>("n/").live().await.unwrap();
    let index = view.index(|value| *value);
    let value = view.get("a").unwrap().unwrap();
    let owners = Arc::strong_count(&value);

    let _held = (view.entries(), index.entries());
    view.barrier(store.put("n/b", "2").await.unwrap().revision).await.unwrap();
    assert_eq!(Arc::strong_count(&value), owners);
}

#[tokio::test]
async fn a_metric_counts_the_invalid_keys_of_all_views() {
    let cluster = Cluster::builder().in_memory().init().start().await.unwrap();
    let store = cluster.store();
    let invalid = || cluster.metrics().live_invalid_keys;
    store.put("n/1", "text").await.unwrap();
    store.put("n/no number", "1").await.unwrap();

    let by_text = store.typed::<u32>("n/").live().await.unwrap();
    let by_number = store.typed::<u32>("n/").keys::<u8>().live().await.unwrap();
    assert_eq!(invalid(), 3);
    assert!(cluster.metrics().to_prometheus().contains("\naxon_live_invalid_keys 3\n"));

    drop(by_number);
    by_text.barrier(store.put("n/1", "1").await.unwrap().revision).await.unwrap();
    axon_testkit::until("no key is invalid", async || (invalid() == 0).then_some(())).await;
}
