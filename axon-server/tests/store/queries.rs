//! Pages, folders, cursors and earlier revisions.

use axon_core::limits::PAGE_BYTES_MAX;
use axon_core::{Error, KeyRange, Listing, Query, ReadConsistency, Rejection, Revision, Store};
use axon_testkit::server::Server;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use std::collections::{BTreeMap, BTreeSet};

on_both_backends! {
    a_folder_is_listed_in_pages_of_any_size_in_both_directions,
    a_page_respects_its_limits,
    a_cursor_is_valid_for_its_own_query_only,
    every_read_obeys_the_limits,
    past_revisions_are_readable_and_future_ones_are_rejected,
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

async fn a_folder_is_listed_in_pages_of_any_size_in_both_directions(store: Store) {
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

async fn a_page_respects_its_limits(store: Store) {
    for key in ["a", "b", "c", "d"] {
        store.put(key, vec![b'v'; 1_000]).await.unwrap();
    }
    let all = || store.range(KeyRange::all());
    let none = all().limit(0).page().await.unwrap_err();
    assert!(matches!(none, Error::Config(_)), "{none}");
    let many = all().limit(10_001).page().await.unwrap_err();
    assert!(matches!(many, Error::Rejected(Rejection::TooMany { limit: 10_000, .. })), "{many}");
    assert!(all().limit(10_000).bytes_max(usize::MAX).page().await.is_ok(), "clamped");
    assert_eq!(all().limit(10_001).list("/").await.err(), Some(many));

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
}

async fn a_cursor_is_valid_for_its_own_query_only(store: Store) {
    let other_server = Server::start().await;
    let other = other_server.cluster.store();
    fill(&store, ["a/1".to_owned(), "a/2".into(), "a/x/1".into(), "b".into()]).await;
    fill(&other, ["a/1".to_owned(), "a/2".into(), "a/x/1".into(), "b".into()]).await;
    let page = store.prefix("a/").limit(1).page().await.unwrap();
    let cursor = page.next.unwrap();
    let with = |query: Query| query.cursor(cursor.clone());
    let next = with(store.prefix("a/").read_only()).limit(5).page().await.unwrap();
    assert_eq!(next.items.len(), 2, "limits may change");
    assert_eq!(with(store.prefix("a/").at(page.revision)).count().await.unwrap().count, 2);
    for query in [
        other.prefix("a/").read_only(),
        store.prefix("a").read_only(),
        store.prefix("a/").reverse(),
        store.prefix("a/").keys_only(),
        store.prefix("a/").at(Revision(page.revision.0 - 1)),
    ] {
        let error = with(query).page().await.unwrap_err();
        assert!(matches!(error, Error::BadCursor { .. }), "{error}");
    }
    let error = with(store.prefix("a/").read_only()).list("/").await.unwrap_err();
    assert!(matches!(error, Error::BadCursor { .. }), "{error}");
    let listing = store.prefix("a/").limit(1).list("/").await.unwrap();
    let error = store.prefix("a/").cursor(listing.next.unwrap()).page().await.unwrap_err();
    assert!(matches!(error, Error::BadCursor { .. }), "{error}");
}

async fn past_revisions_are_readable_and_future_ones_are_rejected(store: Store) {
    let first = store.put("a", "1").await.unwrap().revision;
    let second = store.put("a", "2").await.unwrap().revision;
    let third = store.delete("a").await.unwrap().revision;
    let levels =
        [ReadConsistency::Linearizable, ReadConsistency::AtLeast(second), ReadConsistency::Local];
    for level in levels {
        let store = store.with_consistency(level);
        let then = store.snapshot_at(second).await.unwrap();
        assert_eq!(then.get("a").await.unwrap().unwrap().value, "2");
        assert_eq!(then.prefix("").page().await.unwrap().items.len(), 1);
        assert_eq!(then.prefix("").reverse().page().await.unwrap().items.len(), 1);
        let versions = then.history(b"a", None, 9).await.unwrap();
        assert_eq!(
            versions.iter().map(|version| version.revision).collect::<Vec<_>>(),
            [second, first]
        );
        let versions = store.snapshot().await.unwrap().history(b"a", None, 2).await.unwrap();
        assert_eq!((versions[0].revision, &versions[0].key_value), (third, &None));
        assert_eq!(versions.len(), 2);

        let error = Error::future_revision(third.next(), third);
        assert_eq!(store.snapshot_at(third.next()).await.err(), Some(error.clone()));
        let query = store.prefix("a").at(third.next());
        assert_eq!(query.clone().page().await.err(), Some(error.clone()));
        assert_eq!(query.clone().count().await.err(), Some(error.clone()));
        assert_eq!(query.clone().list("/").await.err(), Some(error.clone()));
        assert_eq!(query.stream().await.err(), Some(error));
    }
    let empty = store.snapshot_at(Revision::INITIAL).await.unwrap();
    assert_eq!(empty.prefix("").page().await.unwrap().items, []);
}

async fn fill(store: &Store, keys: impl IntoIterator<Item = String>) {
    let puts = keys.into_iter().map(|key| {
        let store = store.clone();
        async move {
            let value = format!("value of {key}");
            store.put(key, value).await.map(drop)
        }
    });
    stream::iter(puts).buffer_unordered(1_000).try_collect::<()>().await.unwrap();
}

async fn every_read_obeys_the_limits(store: Store) {
    for key in ["a", "b", "c", "d"] {
        store.put(key, "123456789").await.unwrap();
    }

    let all = || store.prefix("");
    for (query, expected) in [
        (all().limit(3), 3),
        (all().limit(9), 4),
        (all().limit(1).reverse(), 1),
        (all().bytes_max(20), 2),
        (all().bytes_max(1), 1),
        (all().bytes_max(3).keys_only(), 3),
        (all().bytes_max(39).limit(2), 2),
    ] {
        let page = query.clone().page().await.unwrap().items;
        assert_eq!(page.len(), expected, "{query:?}");

        let stream = query.clone().stream().await.unwrap();
        assert_eq!(stream.try_collect::<Vec<_>>().await.unwrap(), page, "{query:?}");
        assert_eq!(query.clone().list("/").await.unwrap().items, page, "{query:?}");
        assert_eq!(query.clone().count().await.unwrap().count, expected as u64, "{query:?}");
    }
}
