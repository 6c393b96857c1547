//! Ranges, listings, streams and snapshots through the public API of a running replica.

use axon_core::config::{History, Origin};
use axon_core::internals::transport::memory::{Cut, MemNetwork};
use axon_core::limits::PAGE_BYTES_MAX;
use axon_core::{
    Child, Cluster, Config, Cursor, Error, KeyRange, KeyValue, Listing, Query, ReadConsistency,
    Revision, Store,
};
use axon_testkit::fill;
use axon_testkit::replicas;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const DEADLINE: Duration = Duration::from_mins(1);
/// Writes in flight while a store is filled.
const IN_FLIGHT: usize = 1_000;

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

async fn streamed(query: Query) -> Vec<KeyValue> {
    query.stream().await.unwrap().try_collect().await.unwrap()
}

fn key(number: u32) -> String {
    format!("{}/{number:06}", number % 4)
}

/// Overwrites, removes and adds random keys until `stop` is set.
async fn disturb(store: Store, stop: Arc<AtomicBool>) -> u32 {
    let mut writes = 0_u32;
    while !stop.load(Ordering::Relaxed) {
        let wave = (0..64).map(|_| {
            writes += 1;
            let number = writes.wrapping_mul(7_919) % 100_000;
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
async fn all_pages_show_the_revision_of_the_first_during_writes() {
    let (cluster, store) = alone().await;
    fill(&store, (0..100_000).map(key)).await;
    let expected: BTreeSet<String> = (0..100_000).map(key).collect();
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
    assert_eq!(store.range(KeyRange::all()).at(at).count().await.unwrap().count, 100_000);
    // One more key than a child counts.
    let folders = store.prefix("").at(at).list("/").await.unwrap();
    assert_eq!(folders.children.len(), 4);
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
    assert!(matches!(late, Error::Timeout { .. }), "a step is bounded: {late}");
    cluster.shutdown().await.unwrap();
}

/// The expected content of a folder, in the requested order.
fn folder(keys: &BTreeSet<String>, prefix: &str, delimiter: &str, reverse: bool) -> Vec<String> {
    let mut entries: BTreeMap<String, u64> = BTreeMap::new();
    for key in keys.iter().filter(|key| key.starts_with(prefix)) {
        match key[prefix.len()..].find(delimiter) {
            Some(at) => {
                let child = &key[..prefix.len() + at + delimiter.len()];
                *entries.entry(format!("{child} *")).or_default() += 1;
            }
            None => drop(entries.insert(key.clone(), 0)),
        }
    }
    let entries = entries.into_iter().map(|(name, count)| format!("{name}{count}"));
    if reverse { entries.rev().collect() } else { entries.collect() }
}

/// Returns the entries of all pages of a listing, with `limit` items and children a page.
async fn listed(query: Query, delimiter: &'static str, limit: usize) -> Vec<String> {
    let (mut entries, mut cursor) = (Vec::new(), None);
    loop {
        let query = match cursor.take() {
            Some(cursor) => query.clone().limit(limit).cursor(cursor),
            None => query.clone().limit(limit),
        };
        let Listing { items, children, next, .. } = query.list(delimiter).await.unwrap();
        assert!(items.len() + children.len() == limit || next.is_none());
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        entries.extend(items.iter().map(|key_value| text(&key_value.key) + "0"));
        entries.extend(
            children.iter().map(|child| format!("{} *{}", text(&child.prefix), child.count)),
        );
        cursor = next;
        if cursor.is_none() {
            return entries;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_folder_is_listed_in_pages_of_any_size_in_both_directions() {
    let (cluster, store) = alone().await;
    let parts = ["", "a", "b", "ab", "~"];
    let mut keys = BTreeSet::new();
    for (one, two, three) in triples(parts) {
        keys.extend([
            format!("{one}/{two}"),
            format!("{one}/{two}/{three}"),
            format!("{two}::{one}"),
        ]);
    }
    fill(&store, keys.iter().cloned()).await;
    let at = store.snapshot().await.unwrap().revision();
    // Later writes must not be visible.
    fill(&store, ["a/new".to_owned(), "new/a".to_owned()]).await;
    store.delete("a/").await.unwrap();

    for (prefix, delimiter) in
        [("", "/"), ("a", "/"), ("a/", "/"), ("/", "/"), ("", "::"), ("x", "/")]
    {
        for reverse in [false, true] {
            let query = store.prefix(prefix).at(at);
            let query = if reverse { query.reverse() } else { query };
            let expected = folder(&keys, prefix, delimiter, reverse);
            for limit in [1, 2, 7, 1_000] {
                let mut entries = listed(query.clone(), delimiter, limit).await;
                if limit > 1 {
                    // A page separates items and children, so that their common order is lost.
                    entries.sort();
                    let mut expected = expected.clone();
                    expected.sort();
                    assert_eq!(entries, expected, "{prefix:?} by {delimiter:?} in {limit}s");
                } else {
                    assert_eq!(entries, expected, "{prefix:?} by {delimiter:?}, one by one");
                }
            }
        }
    }
    for query in [store.range(KeyRange::key("a")), store.range(KeyRange::all())] {
        let delimiter = if query.clone().list("/").await.is_ok() { "" } else { "/" };
        let error = query.list(delimiter).await.unwrap_err();
        assert!(matches!(error, Error::Config(_)), "{error}");
    }
    cluster.shutdown().await.unwrap();
}

fn triples(parts: [&'static str; 5]) -> Vec<(&'static str, &'static str, &'static str)> {
    let mut all = Vec::new();
    for one in parts {
        for two in parts {
            all.extend(parts.map(|three| (one, two, three)));
        }
    }
    all
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_page_respects_its_limits() {
    let (cluster, store) = alone().await;
    for key in ["a", "b", "c", "d"] {
        store.put(key, vec![b'v'; 1_000]).await.unwrap();
    }
    let all = || store.range(KeyRange::all());
    let none = all().limit(0).page().await.unwrap_err();
    assert!(matches!(none, Error::Config(_)), "{none}");
    let many = all().limit(10_001).page().await.unwrap_err();
    assert!(matches!(many, Error::TooMany { limit: 10_000, .. }), "{many}");
    assert!(all().limit(10_000).bytes_max(usize::MAX).page().await.is_ok(), "clamped");
    assert!(all().limit(10_001).list("/").await.is_err());

    let two = all().bytes_max(2_500).page().await.unwrap();
    assert_eq!((two.items.len(), two.next.is_some()), (2, true));
    let one = all().bytes_max(0).page().await.unwrap();
    assert_eq!((one.items.len(), one.next.is_some()), (1, true), "at least one, whatever its size");
    let keys = all().keys_only().bytes_max(4).page().await.unwrap();
    assert_eq!((keys.items.len(), keys.next), (4, None), "omitted values do not count");
    assert!(
        keys.items.iter().all(|key_value| key_value.value.is_empty() && key_value.version == 1)
    );
    let exact = all().limit(4).page().await.unwrap();
    assert_eq!(exact.next, None, "there is no empty last page");

    let value = vec![0; 1 << 20];
    for key in 0..6 {
        store.put(format!("big{key}"), value.clone()).await.unwrap();
    }
    let page = store.prefix("big").limit(10).page().await.unwrap();
    let bytes: usize =
        page.items.iter().map(|key_value| key_value.key.len() + key_value.value.len()).sum();
    assert!(bytes <= PAGE_BYTES_MAX && page.items.len() == 3, "{bytes}");
    let rest = store.prefix("big").cursor(page.next.unwrap()).page().await.unwrap();
    assert_eq!((rest.items.len(), rest.next), (3, None));
    cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cursor_is_valid_for_its_own_query_only() {
    let (cluster, store) = alone().await;
    let (other_cluster, other) = alone().await;
    fill(&store, ["a/1".to_owned(), "a/2".into(), "a/x/1".into(), "b".into()]).await;
    fill(&other, ["a/1".to_owned(), "a/2".into(), "a/x/1".into(), "b".into()]).await;
    let page = store.prefix("a/").limit(1).page().await.unwrap();
    let cursor = page.next.unwrap();
    let with = |query: Query| query.cursor(cursor.clone());
    let next = with(store.prefix("a/")).limit(5).page().await.unwrap();
    assert_eq!(next.items.len(), 2, "limits may change");
    assert_eq!(with(store.prefix("a/").at(page.revision)).count().await.unwrap().count, 2);
    for query in [
        other.prefix("a/"),
        store.prefix("a"),
        store.prefix("a/").reverse(),
        store.prefix("a/").keys_only(),
        store.prefix("a/").at(Revision(page.revision.0 - 1)),
    ] {
        let error = with(query).page().await.unwrap_err();
        assert!(matches!(error, Error::BadCursor { .. }), "{error}");
    }
    let error = with(store.prefix("a/")).list("/").await.unwrap_err();
    assert!(matches!(error, Error::BadCursor { .. }), "{error}");
    let listing = store.prefix("a/").limit(1).list("/").await.unwrap();
    let error = store.prefix("a/").cursor(listing.next.unwrap()).page().await.unwrap_err();
    assert!(matches!(error, Error::BadCursor { .. }), "{error}");
    cluster.shutdown().await.unwrap();
    other_cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn past_revisions_are_readable_and_future_ones_are_rejected() {
    let (cluster, store) = alone().await;
    let first = store.put("a", "1").await.unwrap().revision;
    let second = store.put("a", "2").await.unwrap().revision;
    let third = store.delete("a").await.unwrap().revision;
    let levels =
        [ReadConsistency::Linearizable, ReadConsistency::AtLeast(second), ReadConsistency::Local];
    for level in levels {
        let store = store.with_consistency(level);
        let then = store.snapshot_at(second).await.unwrap();
        assert_eq!(then.get(b"a").unwrap().unwrap().value, "2");
        assert_eq!(then.page(&KeyRange::all(), 9, 999).unwrap().len(), 1);
        assert_eq!(then.page_back(&KeyRange::all(), 9, 999).unwrap().len(), 1);
        let versions = then.history(b"a", None, 9).unwrap();
        assert_eq!(
            versions.iter().map(|version| version.revision).collect::<Vec<_>>(),
            [second, first]
        );
        let versions = store.snapshot().await.unwrap().history(b"a", None, 2).unwrap();
        assert_eq!((versions[0].revision, &versions[0].key_value), (third, &None));
        assert_eq!(versions.len(), 2);

        let error = Error::FutureRevision { requested: third.next(), newest: third };
        assert_eq!(store.snapshot_at(third.next()).await.err(), Some(error.clone()));
        let query = store.prefix("a").at(third.next());
        assert_eq!(query.clone().page().await.err(), Some(error.clone()));
        assert_eq!(query.clone().count().await.err(), Some(error.clone()));
        assert_eq!(query.clone().list("/").await.err(), Some(error.clone()));
        assert_eq!(query.stream().await.err(), Some(error));
    }
    let empty = store.snapshot_at(Revision::INITIAL).await.unwrap();
    assert_eq!(empty.page(&KeyRange::all(), 9, 999).unwrap(), []);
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
        assert!(there.get(key.as_bytes()).unwrap().is_some());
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
        let mut begun = all().stream().await.unwrap();
        let first = begun.next().await.unwrap().unwrap();
        fill(&store, (0..3_000).map(|number| format!("{number:04}"))).await;
        let newest = store.delete("0000").await.unwrap().revision;
        let deadline = tokio::time::Instant::now() + DEADLINE;
        while cluster.status().unwrap().compacted_revision < newest {
            assert!(tokio::time::Instant::now() < deadline);
            tokio::time::sleep(Duration::from_millis(50)).await;
        }

        let gone = Some(Error::Compacted { requested: page.revision, oldest: newest });
        let rest = all().cursor(page.next.unwrap());
        assert_eq!(rest.clone().page().await.err(), gone);
        assert_eq!(rest.clone().count().await.err(), gone);
        assert_eq!(rest.stream().await.err(), gone);
        assert_eq!(all().at(page.revision).list("/").await.err(), gone);
        assert_eq!(store.snapshot_at(page.revision).await.err(), gone);
        assert_eq!(all().at(newest).page().await.unwrap().items[0].key, "0001");

        let pairs: Vec<_> = begun.try_collect().await.unwrap();
        assert_eq!((first.version, pairs.len()), (1, 2_999));
        assert!(pairs.iter().all(|key_value| key_value.version == 1));
        assert_eq!(snapshot.get(b"0000").unwrap(), Some(first));
        cluster.shutdown().await.unwrap();
    });
}
