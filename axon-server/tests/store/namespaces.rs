//! `Store::namespace`.

use axon_core::{Compare, Error, KeyRange, Op, OpResult, Store, Transaction, Undo, WatchEvent};
use futures_util::{StreamExt, TryStreamExt};
use std::time::Duration;

on_both_backends! {
    no_call_reaches_a_key_outside,
    pages_folders_and_watches_have_the_short_keys,
    namespaces_have_their_own_locks_and_idempotency_keys,
    a_transaction_refuses_a_handle_of_another_namespace,
    every_call_refuses_a_query_of_another_namespace,
    the_key_of_a_lock_with_the_name_of_the_namespace_is_no_value,
}

/// The neighbours of the namespace `t/`, and the key that equals its prefix.
const OUTSIDE: [&str; 4] = ["a", "t", "t/", "t0"];

async fn all_keys(store: &Store) -> Vec<bytes::Bytes> {
    store.prefix("").stream().await.unwrap().map_ok(|item| item.key).try_collect().await.unwrap()
}

async fn no_call_reaches_a_key_outside(store: Store) {
    store.put_many(OUTSIDE.map(|key| (key, "outside"))).await.unwrap();
    let inner = store.namespace("t").namespace("/");
    assert_eq!(inner.get("").await, Err(Error::EmptyKey));
    assert_eq!(inner.put("", "v").await, Err(Error::EmptyKey));

    let lease = store.lease(Duration::from_mins(10)).await.unwrap();
    store.put("a", "outside").lease(&lease).await.unwrap();
    inner.put("a", "inside").lease(&lease).await.unwrap();
    assert_eq!(inner.leases().keys(lease.id(), None, 10).await.unwrap(), ["a"]);
    assert_eq!(inner.get_many(["a"]).await.unwrap().items[0].as_ref().unwrap().key, "a");
    assert_eq!(inner.prefix("").count().await.unwrap().count, 1);

    let ops = [Op::get("a"), Op::range(KeyRange::all(), 10), Op::delete_range(KeyRange::all())];
    let done = inner.txn().when([Compare::present("a")]).then(ops).commit().await.unwrap();
    let [OpResult::Get(Some(found)), OpResult::Range { items, .. }, _] = &done.results[..] else {
        panic!("{done:?}");
    };
    assert!(found.key == "a" && found.value == "inside" && items[..] == [found.clone()]);

    inner.put("b", "inside").await.unwrap();
    inner.delete_range_in_batches(KeyRange::all()).await.unwrap();
    assert_eq!(all_keys(&store).await, OUTSIDE);
}

async fn pages_folders_and_watches_have_the_short_keys(store: Store) {
    let inner = store.namespace("t/");
    let mut watch = inner.prefix("").watch().start().await.unwrap();
    store.put_many(OUTSIDE.map(|key| (key, "0"))).await.unwrap();
    let written = inner.put_many(["a", "b/1", "b/2"].map(|key| (key, "1"))).await.unwrap();

    let changes = loop {
        if let WatchEvent::Batch { changes, .. } = watch.next().await.unwrap().unwrap() {
            break changes;
        }
    };
    assert!(changes.iter().map(axon_core::WatchChange::key).eq(["a", "b/1", "b/2"]));

    let first = inner.prefix("").limit(2).page().await.unwrap();
    let rest = inner.prefix("").limit(2).resume(first.next).page().await.unwrap();
    assert!(rest.items.iter().map(|item| &item.key).eq(["b/2"]));

    let listing = inner.prefix("").list("/").await.unwrap();
    assert!(listing.items.iter().map(|item| &item.key).eq(["a"]));
    assert!(listing.children.iter().map(|child| &child.prefix).eq(["b/"]));

    let snapshot = inner.snapshot_at(written.revision).await.unwrap();
    assert_eq!(snapshot.get("a").await.unwrap().unwrap().key, "a");
    let view = inner.typed::<u32>("b/").live().await.unwrap();
    assert_eq!(view.get("2").unwrap().as_deref(), Some(&1));
}

async fn namespaces_have_their_own_locks_and_idempotency_keys(store: Store) {
    let mut guards = Vec::new();
    for inner in [store.namespace("a/"), store.namespace("b/"), store.clone()] {
        let guard = inner.try_lock("job").await.unwrap();
        let write = async |tx: &Transaction| {
            guard.fence(tx).await?;
            tx.add("runs", 1)
        };
        for _ in 0..2 {
            inner.with_idempotency_key("once").unwrap().transact(write).await.unwrap();
        }
        assert_eq!(inner.get("runs").await.unwrap().unwrap().value, "1");
        guards.push(guard);
    }
    assert!(matches!(store.try_lock("a/job").await, Err(Error::Held { .. })));
}

async fn a_transaction_refuses_a_handle_of_another_namespace(store: Store) {
    let numbers = store.namespace("t/").typed::<u32>("");
    let write = async |tx: &Transaction| tx.typed(&numbers).put("k", &1).map(drop);

    let error = store.transact(write).await.unwrap_err();
    assert!(error.to_string().contains("another namespace"), "{error}");
    store.namespace("t/").transact(write).await.unwrap();
    assert_eq!(all_keys(&store).await, ["t/k"]);
}

async fn every_call_refuses_a_query_of_another_namespace(store: Store) {
    let written = store.put_many([("k", "1"), ("t/k", "1")]).await.unwrap();
    let inner = store.namespace("t/");

    for (caller, owner) in [(&store, &inner), (&inner, &store)] {
        let query = || owner.typed::<u32>("").range(..);
        let nested = Op::txn([], [], [Op::delete_range(query())]);
        let delete = async |tx: &Transaction| {
            tx.delete_range(query());
            Ok(())
        };

        let results = [
            caller.delete_range(query()).await.map(drop),
            caller.delete_range_in_batches(query()).await.map(drop),
            caller.txn().then([nested]).when([]).commit().await.map(drop),
            caller.txn().when([]).or_else([Op::range(query(), 1)]).commit().await.map(drop),
            caller.transact(delete).await,
            caller.transact(async |tx| tx.range(query(), 1).await.map(drop)).await,
            caller.range(query()).delete().await.map(drop),
            caller.range(query()).page().await.map(drop),
            caller.range(query()).count().await.map(drop),
            caller.range(query()).stream().await.map(drop),
            caller.range(query()).watch().start().await.map(drop),
            caller.snapshot().await.unwrap().range(query()).page().await.map(drop),
            caller.undo(Undo::revision(written.revision).range(query())).await.map(drop),
        ];
        for (call, result) in results.into_iter().enumerate() {
            let is_refused = result.is_err_and(|error| error.to_string().contains("namespace"));
            assert!(is_refused, "call {call}");
        }
    }

    inner.delete_range(inner.typed::<u32>("").range(..)).await.unwrap();
    assert_eq!(all_keys(&store).await, ["k"]);
}

async fn the_key_of_a_lock_with_the_name_of_the_namespace_is_no_value(store: Store) {
    let inner = store.namespace("jobs/");
    let numbers = inner.typed::<u32>("");
    let earlier_view = numbers.live().await.unwrap();
    let lock = store.lock("jobs").await.unwrap();

    earlier_view.barrier(lock.token()).await.unwrap();
    assert!(
        earlier_view.invalid().is_empty() && numbers.live().await.unwrap().invalid().is_empty()
    );
    assert!(inner.transact(async |tx| tx.read(numbers.range(..)).await).await.unwrap().is_empty());
}
