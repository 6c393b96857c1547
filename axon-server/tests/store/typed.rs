//! Typed keys, and the indexes of live views.

use axon_core::{Error, KeyValue, Store, Typed, WatchChange, WatchEvent};
use futures_util::StreamExt;
use std::ops::Bound::Included;
use std::time::Duration;

on_both_backends! {
    typed_keys_are_read_by_prefix_and_range_in_both_directions,
    a_typed_watch_reports_an_invalid_change_and_goes_on,
    an_index_follows_every_kind_of_change,
    an_update_keeps_the_fields_that_its_type_lacks,
    a_service_that_is_named_after_its_lease_is_no_lock,
}

type Charges = Typed<i32, (String, i32)>;

async fn charges(store: &Store) -> Charges {
    let charges: Charges = store.typed("charges/").keys();
    for customer in ["ann", "ann-marie", "ann/1"] {
        for number in [-10, -9, 9, 10] {
            charges.put((customer, number), &number).await.unwrap();
        }
    }
    charges
}

fn numbers(entries: &[KeyValue<i32, (String, i32)>]) -> Vec<i32> {
    entries.iter().map(|entry| entry.key.1).collect()
}

async fn typed_keys_are_read_by_prefix_and_range_in_both_directions(store: Store) {
    let charges = charges(&store).await;
    let page = charges.range(("ann", 9)..=("ann-marie", -10)).page().await.unwrap();
    assert_eq!(numbers(&page.items), [9, 10, -10]);
    assert_eq!(charges.range(("ann", 9)..("ann", 9)).page().await.unwrap().items, []);

    let last = || charges.prefix("ann").reverse().limit(3);
    let page = last().page().await.unwrap();
    assert_eq!(numbers(&page.items), [10, 9, -9]);
    let rest = last().cursor(page.next.unwrap());
    assert_eq!(numbers(&rest.clone().page().await.unwrap().items), [-10]);

    let read = store.transact(async |tx| {
        tx.typed(&charges).delete(("ann", 10));
        tx.typed(&charges).put(("ann", 0), &0)?;
        tx.delete_range(charges.prefix("ann/1"));
        Ok::<_, Error>([numbers(&tx.read(last()).await?), numbers(&tx.read(rest).await?)])
    });
    assert_eq!(read.await.unwrap(), [vec![9, 0, -9], vec![-10]]);
    assert_eq!(charges.range(..).stream().await.unwrap().count().await, 8);

    assert_eq!(charges.prefix("ann").delete().await.unwrap().deleted, 4);
    let by_text = store.typed::<i32>("charges/");
    assert_eq!(by_text.starts_with("ann-").count().await.unwrap().count, 4);
    assert_eq!(by_text.starts_with("ann$").count().await.unwrap().count, 0);
}

async fn a_typed_watch_reports_an_invalid_change_and_goes_on(store: Store) {
    let charges = charges(&store).await;
    let mut events = charges.prefix("ann").watch().start().await.unwrap();
    let mut next = async || loop {
        if let WatchEvent::Batch { mut changes, .. } = events.next().await.unwrap().unwrap() {
            return changes.remove(0);
        }
    };

    store.put("charges/ann$/nine", "9").await.unwrap();
    assert!(matches!(next().await, Err(Error::Value { key, .. }) if key == "charges/ann$/nine"));

    charges.delete(("ann/1", 9)).await.unwrap();
    charges.delete(("ann", 9)).await.unwrap();
    let Ok(WatchChange::Delete { key, previous, .. }) = next().await else { panic!() };
    assert_eq!((key, previous.unwrap().value), (("ann".into(), 9), 9));
}

async fn an_index_follows_every_kind_of_change(store: Store) {
    let cities = store.typed::<String>("cities/").keys::<u8>();
    cities.put(1, &"Oslo".into()).await.unwrap();

    let view = cities.live().await.unwrap();
    let by_city = view.index(String::clone);
    let by_initial = view.index(|city| city.chars().next());
    let indexed = async || {
        view.barrier(store.snapshot().await.unwrap().revision()).await.unwrap();
        by_city.range(..).flatten().map(|(user, _)| user).collect::<Vec<_>>()
    };

    let lease = store.lease(Duration::from_mins(1)).await.unwrap();
    cities.put(2, &"Lima".into()).lease(&lease).await.unwrap();
    cities.put(3, &"Oslo".into()).await.unwrap();
    cities.put(4, &String::new()).await.unwrap();
    assert_eq!(indexed().await, [4, 2, 1, 3]);
    assert_eq!([by_city.get("Oslo").count(), by_initial.range(Some('A')..).count()], [2, 3]);
    assert_eq!(by_initial.range((Included(Some('Z')), Included(Some('A')))).count(), 0);

    let moved = cities.put(3, &"Bonn".into()).await.unwrap();
    store.put("cities/001", "not JSON").await.unwrap();
    lease.revoke().await.unwrap();
    assert_eq!(indexed().await, [4, 3]);

    let _ = store.undo(moved.revision).await.unwrap().apply().await.unwrap();
    indexed().await;
    assert!(by_city.entries().keys().eq(["", "Oslo"]));
}

async fn an_update_keeps_the_fields_that_its_type_lacks(store: Store) {
    #[derive(serde::Serialize, serde::Deserialize)]
    struct Older {
        count: u32,
    }
    store.put("shards/1", r#"{"count":1,"newer":[18446744073709551616]}"#).await.unwrap();
    let shards = store.typed::<Older>("shards/");

    shards.update("1", |shard| shard.count += 1).await.unwrap();
    let in_transaction = store.transact(async |tx| {
        let old = tx.typed(&shards).get("1").await?.unwrap();
        tx.typed(&shards).edit("1", &Older { count: old.count + 1 }).map(drop)
    });
    in_transaction.await.unwrap();

    let stored = store.get("shards/1").await.unwrap().unwrap().value;
    assert_eq!(stored, r#"{"count":3,"newer":[18446744073709551616]}"#);
}

async fn a_service_that_is_named_after_its_lease_is_no_lock(store: Store) {
    let lease = store.lease(Duration::from_mins(1)).await.unwrap();
    let key = format!("services/{}", lease.id());
    store.put(key.clone(), "7").lease(&lease).await.unwrap();

    assert_eq!(store.typed::<u32>("services/").live().await.unwrap().len(), 1);
    assert_eq!(store.lock_queue("services").await.unwrap().len(), 0);
    assert_eq!(store.prefix("services/").delete().await.unwrap().deleted, 1);
    assert_eq!(store.get(key).await, Ok(None));
}
