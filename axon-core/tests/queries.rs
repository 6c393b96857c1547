//! Ranges, listings, streams and snapshots through the public API of a running replica.

use axon_core::config::{History, Origin};
use axon_core::internals::transport::memory::{Cut, MemNetwork};
use axon_core::{
    Child, Cluster, Config, Cursor, Error, KeyRange, KeyValue, Query, ReadConsistency, Revision,
    Store,
};
use axon_testkit::fill;
use axon_testkit::replicas;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const DEADLINE: Duration = Duration::from_mins(1);
/// Writes in flight while a store is filled.
const IN_FLIGHT: usize = 1_000;
const FOLDERS: u32 = 2;
/// Each folder has one more key than a listing counts.
const KEYS: u32 = FOLDERS * (Child::COUNT_MAX as u32 + 1);

/// A single replica in memory.
async fn alone() -> (Cluster, Store) {
    let config = fill!(Config { in_memory: true, origin: Origin::Init(None) });
    let cluster = Cluster::builder().config(config).start().await.unwrap();
    cluster.wait_ready(DEADLINE).await.unwrap();
    let store = cluster.store().with_timeout(DEADLINE);
    (cluster, store)
}

async fn fill(store: &Store, keys: impl IntoIterator<Item = String>) {
    let puts = keys.into_iter().map(|key| {
        let store = store.clone();
        async move {
            let value = format!("value of {key}");
            store.put(key, value).await.map(drop)
        }
    });
    stream::iter(puts).buffer_unordered(IN_FLIGHT).try_collect::<()>().await.unwrap();
}

/// Reads all pages. They must have the same revision, and all but the last must be full.
async fn pages(query: Query, limit: usize) -> (Revision, Vec<KeyValue>) {
    let query = query.limit(limit);
    let (mut pairs, mut cursor, mut shown) = (Vec::new(), None::<Cursor>, None);
    loop {
        // Clients store a cursor as text.
        let text = cursor.map(|cursor| cursor.to_string());
        let next = text.map(|text| text.parse::<Cursor>().unwrap());
        let page = match next {
            Some(next) => query.clone().cursor(next).page().await.unwrap(),
            None => query.clone().page().await.unwrap(),
        };
        assert_eq!(*shown.get_or_insert(page.revision), page.revision);
        assert!(page.items.len() == limit || page.next.is_none());
        pairs.extend(page.items);
        cursor = page.next;
        if cursor.is_none() {
            return (shown.unwrap(), pairs);
        }
    }
}

async fn streamed<S>(query: Query<S>) -> Vec<KeyValue> {
    query.stream().await.unwrap().try_collect().await.unwrap()
}

fn key(number: u32) -> String {
    format!("{}/{number:06}", number % FOLDERS)
}

/// Overwrites, removes and adds random keys until `stop` is set.
async fn disturb(store: Store, stop: Arc<AtomicBool>) -> u32 {
    let mut writes = 0_u32;
    while !stop.load(Ordering::Relaxed) {
        let wave = (0..64).map(|_| {
            writes += 1;
            let number = writes.wrapping_mul(7_919) % KEYS;
            let (store, which) = (store.clone(), writes % 3);
            async move {
                match which {
                    0 => store.delete(key(number)).await.map(drop),
                    1 => store.put(key(number), "overwritten").await.map(drop),
                    _ => store.put(key(number) + "+", "added").await.map(drop),
                }
            }
        });
        stream::iter(wave).buffer_unordered(64).try_collect::<()>().await.unwrap();
    }
    writes
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "expensive"]
async fn all_pages_show_the_revision_of_the_first_during_writes() {
    let (cluster, store) = alone().await;
    fill(&store, (0..KEYS).map(key)).await;
    let expected: BTreeSet<String> = (0..KEYS).map(key).collect();
    let check = |pairs: &[KeyValue], reverse: bool| {
        let keys: Vec<_> = pairs.iter().map(|key_value| key_value.key.as_ref()).collect();
        if reverse {
            assert!(expected.iter().rev().map(String::as_bytes).eq(keys));
        } else {
            assert!(expected.iter().map(String::as_bytes).eq(keys));
        }
        for KeyValue { key, value, version, .. } in pairs {
            assert_eq!(*version, 1);
            assert_eq!(value.as_ref(), [b"value of ", key.as_ref()].concat());
        }
    };
    let begun = store.range(KeyRange::all()).limit(1).page().await.unwrap();
    let stop = Arc::new(AtomicBool::new(false));
    let disturber = tokio::spawn(disturb(store.clone(), stop.clone()));

    let at = begun.revision;
    let (shown, forward) = pages(store.range(KeyRange::all()).at(at), 1_000).await;
    assert_eq!(shown, at);
    check(&forward, false);
    let rest = store.range(KeyRange::all()).cursor(begun.next.unwrap());
    assert!(streamed(rest).await == forward[1..]);
    let back = pages(store.range(KeyRange::all()).at(at).reverse(), 10_000).await.1;
    check(&back, true);
    assert!(streamed(store.range(KeyRange::all()).at(at).reverse()).await == back);
    assert_eq!(store.range(KeyRange::all()).at(at).count().await.unwrap().count, u64::from(KEYS));
    // One more key than a child counts.
    let folders = store.prefix("").at(at).list("/").await.unwrap();
    assert_eq!(folders.children.len(), FOLDERS as usize);
    assert!(folders.children.iter().all(|child| child.count == Child::COUNT_MAX));
    let back = store.prefix("").at(at).reverse().list("/").await.unwrap();
    assert!(back.children.iter().rev().eq(&folders.children));

    stop.store(true, Ordering::Relaxed);
    assert!(disturber.await.unwrap() > 1_000);
    let now = streamed(store.range(KeyRange::all())).await;
    assert!(now != forward);
    let counted = store.range(KeyRange::all()).count().await.unwrap();
    assert_eq!(counted.count, now.len() as u64);
    assert_eq!(counted, store.range(KeyRange::all()).at(counted.revision).count().await.unwrap());
    let walked = KeyRange { start: Bound::Included("\0".into()), end: Bound::Unbounded };
    assert_eq!(store.range(walked.clone()).count().await.unwrap().count, counted.count);
    let hasty = store.with_consistency(ReadConsistency::Local).with_timeout(Duration::ZERO);
    let late = hasty.range(walked).count().await.unwrap_err();
    assert!(matches!(late, Error::Timeout { .. }), "a page is bounded: {late}");
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_is_behind_waits_for_a_cursors_revision() {
    let network = MemNetwork::new();
    let cluster = replicas::start(3, |number| replicas::in_memory(&network, number)).await;
    let local = |replica: usize| {
        let store = cluster[replica].store();
        store.with_consistency(ReadConsistency::Local).with_timeout(DEADLINE)
    };
    for number in 0..100_usize {
        let key = format!("key {number:03}");
        let written = cluster[number % 3].store().put(key.clone(), "").await.unwrap();
        let there = local((number + 1) % 3).snapshot_at(written.revision).await.unwrap();
        assert!(there.get(key).await.unwrap().is_some());
    }

    network.isolate("n3", Some(Cut::Stall));
    let begun = local(2).snapshot().await.unwrap().revision();
    let last = cluster[0].store().put("later", "").await.unwrap().revision;
    let first = local(0).range(KeyRange::all()).limit(60).page().await.unwrap();
    assert_eq!(first.revision, last);
    let rest = local(2).range(KeyRange::all()).cursor(first.next.unwrap());
    let impatient = local(2).with_timeout(Duration::from_millis(200));
    let error = impatient.snapshot_at(last).await.err().unwrap();
    assert!(error.is_retryable(), "the revision may exist elsewhere: {error}");
    assert_eq!(
        local(2).snapshot_at(begun).await.unwrap().revision(),
        begun,
        "this replica has applied it"
    );
    network.heal();
    let deadline = tokio::time::Instant::now() + DEADLINE;
    let page = loop {
        match rest.clone().page().await {
            Ok(page) => break page,
            Err(error) => assert!(error.is_retryable(), "{error}"),
        }
        assert!(tokio::time::Instant::now() < deadline);
        tokio::task::yield_now().await;
    };
    assert_eq!((page.revision, first.items.len() + page.items.len()), (last, 101));
    let error = local(2).snapshot_at(last.next()).await.err().unwrap();
    assert!(matches!(error, Error::FutureRevision { .. }), "{error}");
    for replica in cluster.iter().rev() {
        replica.shutdown().await.unwrap();
    }
}

/// Runs `test` on one thread with a paused clock.
fn simulate<F: Future>(test: F) -> F::Output {
    axon_testkit::simulate(7, test)
}

#[test]
fn a_compacted_listing_fails_and_open_streams_continue() {
    simulate(async {
        let config = fill!(Config {
            in_memory: true,
            origin: Origin::Init(None),
            history: History::LatestOnly
        });
        let cluster = Cluster::builder().config(config).start().await.unwrap();
        cluster.wait_ready(DEADLINE).await.unwrap();
        let store = cluster.store();
        // More than a stream reads in advance.
        fill(&store, (0..3_000).map(|number| format!("{number:04}"))).await;
        let all = || store.range(KeyRange::all()).limit(10);
        let page = all().page().await.unwrap();
        let snapshot = store.snapshot().await.unwrap();
        let mut begun = store.range(KeyRange::all()).stream().await.unwrap();
        let first = begun.next().await.unwrap().unwrap();
        fill(&store, (0..3_000).map(|number| format!("{number:04}"))).await;
        let newest = store.delete("0000").await.unwrap().revision;
        let deadline = tokio::time::Instant::now() + DEADLINE;
        while cluster.status().unwrap().compacted_revision < newest {
            assert!(tokio::time::Instant::now() < deadline);
            tokio::time::sleep(Duration::from_millis(50)).await;
        }

        let gone = Some(Error::compacted(page.revision, newest));
        let rest = all().cursor(page.next.unwrap());
        assert_eq!(rest.clone().page().await.err(), gone);
        assert_eq!(rest.clone().count().await.err(), gone);
        assert_eq!(rest.stream().await.err(), gone);
        assert_eq!(store.prefix("").at(page.revision).list("/").await.err(), gone);
        assert_eq!(store.snapshot_at(page.revision).await.err(), gone);
        assert_eq!(store.prefix("").at(newest).page().await.unwrap().items[0].key, "0001");

        let pairs: Vec<_> = begun.try_collect().await.unwrap();
        assert_eq!((first.version, pairs.len()), (1, 2_999));
        assert!(pairs.iter().all(|key_value| key_value.version == 1));
        assert_eq!(snapshot.get("0000").await.unwrap(), Some(first));
        cluster.shutdown().await.unwrap();
    });
}
