//! Single keys, `txn`, idempotency keys, streams and watches.

use axon_core::{
    Bytes, Compare, Error, ErrorOutcome, Expect, Expiry, KeyRange, Limit, Op, OpResult, Rejection,
    Relation, Revision, Store, Swap, WatchChange, WatchEvent, Watcher,
};
use futures_util::{StreamExt, TryStreamExt};
use std::ops::Bound;
use std::time::Duration;

on_both_backends! {
    any_bytes_are_a_key_or_a_value,
    invalid_writes_are_rejected_with_their_reason,
    a_txn_has_the_results_of_its_branch,
    an_idempotency_key_applies_its_write_once,
    a_large_range_is_streamed_and_deleted_in_batches,
    a_watch_has_the_initial_state_changes_and_progress,
    a_live_view_follows_changes,
}

async fn any_bytes_are_a_key_or_a_value(store: Store) {
    for bytes in
        [&b"\0"[..], b"..", b"a b+c%20&d=/?#", b"\xff\xfe", "ü\n".as_bytes(), &[0xff; 4_096]]
    {
        let written = store.put(bytes, bytes).await.unwrap();
        let found = store.get(bytes).await.unwrap().unwrap();
        assert_eq!((&found.key[..], &found.value[..]), (bytes, bytes));
        assert_eq!((found.mod_revision, written.previous), (written.revision, None));
        assert_eq!(store.prefix(bytes).page().await.unwrap().items, std::slice::from_ref(&found));
        let history = store.snapshot().await.unwrap().history(bytes, None, 9).await.unwrap();
        assert_eq!(history[0].key_value, Some(found));
        assert!(store.delete(bytes).await.unwrap().existed);
        assert_eq!(store.get(bytes).await, Ok(None));
    }
}

async fn invalid_writes_are_rejected_with_their_reason(store: Store) {
    let commit = async |ops: Vec<Op>| store.txn().then(ops).commit().await.unwrap_err();
    let keep = Op::set_expiry("k", Expiry::Keep);
    let lease = "2a".parse().unwrap();
    for (error, expected) in [
        (store.put("", "v").await.unwrap_err(), Error::EmptyKey),
        (
            store.put("k", "v").lease(lease).await.unwrap_err(),
            Error::Rejected(Rejection::LeaseNotFound { lease }),
        ),
        (store.put("k", "v").ttl(Duration::ZERO).await.unwrap_err(), Error::InvalidTtl),
        (
            commit(vec![Op::delete("k"), Op::put("k", "")]).await,
            Error::Rejected(Rejection::DuplicateKey { key: "k".into() }),
        ),
        (commit(vec![keep]).await, Error::Rejected(Rejection::KeyNotFound)),
        (
            store.get(vec![0; 5_000]).await.unwrap_err(),
            Error::Rejected(Rejection::TooLarge { what: Limit::Key, limit: 4_096, got: 5_000 }),
        ),
    ] {
        assert_eq!((error.outcome(), error), (ErrorOutcome::NotApplied, expected));
    }
    for bytes in [2 << 20, 40 << 20] {
        let error = store.put("k", vec![b'v'; bytes]).await.unwrap_err();
        assert!(matches!(error, Error::Rejected(Rejection::TooLarge { .. })), "{bytes}: {error:?}");
    }
    assert_eq!(store.snapshot().await.unwrap().revision(), Revision::INITIAL);
}

async fn a_txn_has_the_results_of_its_branch(store: Store) {
    let first = store.put("a", "1").await.unwrap().revision;
    let found = store.get("a").await.unwrap();
    let inner = Op::txn([Compare::present("b")], [], [Op::add("n", 2)]);
    let done = (store.txn().when([Compare::mod_revision("a", Relation::Equal, first)]))
        .then([Op::get("a"), Op::put("a", "2"), inner, Op::delete_range(KeyRange::prefix("x"))])
        .commit();
    let results = [
        OpResult::Get(found),
        OpResult::put(2, Some(first)),
        OpResult::txn(false, vec![OpResult::add(2)]),
        OpResult::delete_range(0),
    ];
    assert_eq!(done.await.unwrap().results, results);
    let conflict = Swap::Conflict(store.get("a").await.unwrap());
    assert_eq!(store.put_if("a", Expect::Value("1".into()), "3").await, Ok(conflict));
}

async fn an_idempotency_key_applies_its_write_once(store: Store) {
    let once = store.with_idempotency_key("add").unwrap();
    assert_eq!((once.add("n", 1).await, once.add("n", 1).await), (Ok(1), Ok(1)));
    assert_eq!(once.add("n", 2).await, Err(Error::Rejected(Rejection::IdempotencyMismatch)));
    let counts = store.with_idempotency_key("update").unwrap().typed::<u32>("");
    for _ in 0..2 {
        assert_eq!(counts.update("n", |count| *count += 1).await, Ok(Some(2)));
    }
}

async fn a_large_range_is_streamed_and_deleted_in_batches(store: Store) {
    for batch in 0..12 {
        let puts = (0..500).map(|key| Op::put(format!("{:04}", batch * 500 + key), "v"));
        store.txn().then(puts).commit().await.unwrap();
    }
    let range =
        KeyRange { start: Bound::Excluded("0000".into()), end: Bound::Included("5998".into()) };
    let stream = store.range(range.clone()).stream().await.unwrap();
    assert_eq!(store.delete_range_in_batches(range).await.unwrap().deleted, 5_998);
    let keys: Vec<_> = stream.map_ok(|it| it.key).try_collect().await.unwrap();
    assert!(keys.into_iter().eq((1..=5_998).map(|key| format!("{key:04}"))));
    assert_eq!(store.prefix("").count().await.unwrap().count, 2);
}

/// Returns the keys of the next event with their previous values; none for progress.
async fn next(watcher: &mut Watcher) -> Vec<(Bytes, Option<Bytes>)> {
    let pair = |it: &WatchChange| (it.key().clone(), it.previous().map(|it| it.value.clone()));
    match watcher.next().await.unwrap().unwrap() {
        WatchEvent::Batch { changes, .. } => changes.iter().map(pair).collect(),
        WatchEvent::Progress { .. } => Vec::new(),
        resync @ WatchEvent::Resync { .. } => panic!("{resync:?}"),
    }
}

async fn a_watch_has_the_initial_state_changes_and_progress(store: Store) {
    let first = store.put("w/a", "1").await.unwrap().revision;
    let watch =
        store.prefix("w/").watch().with_previous().progress_interval(Duration::from_hours(1));
    let mut watcher = watch.with_initial_state().start().await.unwrap();
    assert_eq!(next(&mut watcher).await, [("w/a".into(), None)]);
    assert_eq!(next(&mut watcher).await, []);
    store.put("other", "1").await.unwrap();
    let last = store.delete("w/a").await.unwrap().revision;
    assert_eq!(next(&mut watcher).await, [("w/a".into(), Some("1".into()))]);
    watcher.progress_requester().request();
    assert_eq!(watcher.next().await, Some(Ok(WatchEvent::progress(last))));

    let mut again = store.watch("w/a").from(first).start().await.unwrap();
    assert_eq!(next(&mut again).await, [("w/a".into(), None)]);
    store.compact(last).await.unwrap();
    let late = store.watch("w/a").from(first).start().await;
    assert!(matches!(late, Err(Error::Compacted { .. })), "{late:?}");
}

async fn a_live_view_follows_changes(store: Store) {
    store.put("n/a", "1").await.unwrap();
    let view = store.typed::<u32>("n/").live().await.unwrap();
    assert!(view.entries().keys().eq(["a"]));
    store.txn().then([Op::delete("n/a"), Op::put("n/b", "2")]).commit().await.unwrap();
    view.barrier(store.put("other", "").await.unwrap().revision).await.unwrap();
    assert!(view.entries().keys().eq(["b"]));
}
