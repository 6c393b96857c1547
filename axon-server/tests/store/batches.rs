//! Many keys in one call, previous values, and ranges in transactions.

use axon_core::{Error, KeyRange, KeyValue, Op, OpResult, Rejection, Store};
use axon_testkit::harness::relay::Relay;
use axon_testkit::server::Server;
use bytes::Bytes;
use std::time::{Duration, Instant};

on_both_backends! {
    any_number_of_keys_are_written_read_and_deleted,
    get_many_sees_one_revision_across_its_parts,
    a_load_that_fails_says_how_far_it_got,
    a_repeated_load_applies_only_the_rest_under_an_idempotency_key,
    a_put_and_a_delete_return_the_previous_value,
    a_transaction_reads_a_range,
}

fn keys(items: &[KeyValue]) -> Vec<Bytes> {
    items.iter().map(|item| item.key.clone()).collect()
}

async fn any_number_of_keys_are_written_read_and_deleted(store: Store) {
    let squares = store.typed::<u64>("squares/").keys::<u64>();
    let items = (0..1_300).map(|number| (number, number * number)).chain([(1_299, 7)]);
    let written = squares.put_many(items).await.unwrap();
    assert_eq!(written.count, 1_301);

    let found = squares.get_many((0..1_400).rev()).await.unwrap();
    assert_eq!(found.revision, written.revision);
    let values = found.items.iter().rev().map(|item| item.as_ref().map(|entry| entry.value));
    assert!(values.eq((0..1_299).map(|n| Some(n * n)).chain([Some(7)]).chain([None; 100])));

    assert_eq!(squares.delete_many(100..1_400).await.unwrap().deleted, 1_200);
    assert_eq!(squares.range(..).count().await.unwrap().count, 100);

    let nothing = store.get_many([""; 0]).await.unwrap();
    assert!(nothing.items.is_empty());
    assert_eq!(store.put_many([("", ""); 0]).await.unwrap().revision, nothing.revision);
    assert_eq!(store.get_many(["a", ""]).await, Err(Error::EmptyKey));
}

async fn get_many_sees_one_revision_across_its_parts(store: Store) {
    // The two counters are far apart, by the number of keys and by the bytes between them.
    let large = Bytes::from(vec![b'v'; 900 << 10]);
    store.put_many((0..6).map(|number| (format!("k{number}"), large.clone()))).await.unwrap();
    let between = (0..600).map(|number| format!("k{number}"));
    let keys: Vec<_> = ["a".into()].into_iter().chain(between).chain(["z".into()]).collect();

    let counting = async {
        loop {
            store.txn().then([Op::add("a", 1), Op::add("z", 1)]).commit().await.unwrap();
        }
    };
    let reading = async {
        for _ in 0..3 {
            let items = store.get_many(&keys).await.unwrap().items;
            let value = |at: usize| items[at].as_ref().map(|item| item.value.clone());
            assert_eq!(value(0), value(601));
            assert!(value(6) == Some(large.clone()) && value(7).is_none());
        }
    };
    tokio::select! {
        () = counting => {}
        () = reading => {}
    }
}

async fn a_load_that_fails_says_how_far_it_got(store: Store) {
    // JSON cannot represent NaN.
    let numbers = store.typed::<f64>("numbers/").keys::<u32>();
    let items = (0..1_000).map(|key| (key, if key == 700 { f64::NAN } else { 1.0 }));
    let error = numbers.put_many(items).await.unwrap_err();
    assert!(matches!(error, Error::PartlyApplied { applied: 700, .. }), "{error:?}");
    assert!(!error.is_retryable());
    assert_eq!(numbers.range(..).count().await.unwrap().count, 700);

    let items = [("a", vec![0; 10]), ("b", vec![0; 20 << 20])];
    let error = store.put_many(items).await.unwrap_err();
    assert!(matches!(error, Error::PartlyApplied { applied: 1, .. }), "{error:?}");
    assert_eq!(store.put_many([("", "")]).await, Err(Error::EmptyKey));
}

async fn a_repeated_load_applies_only_the_rest_under_an_idempotency_key(store: Store) {
    let once = store.with_idempotency_key("load").unwrap();
    let items = |count| (0..count).map(|number: u32| (format!("k{number}"), "loaded"));
    once.put_many(items(512)).await.unwrap();
    store.put("k0", "changed").await.unwrap();

    assert_eq!(once.put_many(items(600)).await.unwrap().count, 600);
    assert_eq!(store.get("k0").await.unwrap().unwrap().value, "changed");
    assert!(store.get("k599").await.unwrap().is_some());
}

async fn a_put_and_a_delete_return_the_previous_value(store: Store) {
    let numbers = store.typed::<u32>("");
    assert_eq!(numbers.get_and_put("k", &1).await.unwrap().result, None);
    let replaced = numbers.get_and_put("k", &2).ttl(Duration::from_hours(1)).await.unwrap();
    assert_eq!(replaced.result, Some(1));

    let deleted = store.get_and_delete("k").await.unwrap().result.unwrap();
    assert!(deleted.value == "2" && deleted.expires_at.is_some());
    assert_eq!(deleted.mod_revision, replaced.revision);
    assert_eq!(numbers.get_and_delete("k").await.unwrap().result, None);

    store.put("k", "text").await.unwrap();
    let error = numbers.get_and_put("k", &3).await.unwrap_err();
    assert!(matches!(error, Error::ResultLost { .. }), "{error}");
    assert_eq!(numbers.get("k").await.unwrap(), Some(3));
}

async fn a_transaction_reads_a_range(store: Store) {
    store.put_many(["q/1", "q/2", "q/3", "r"].map(|key| (key, "v"))).await.unwrap();
    let queue = || KeyRange::prefix("q/");

    // A repetition has no stored values, and reads them from the history.
    let once = store.with_idempotency_key("drain").unwrap();
    for _ in 0..2 {
        let ops = [Op::range(queue(), 2), Op::range(queue(), 3), Op::delete_range(queue())];
        let results = once.txn().then(ops).commit().await.unwrap().results;
        let [
            OpResult::Range { items: first, more: true, .. },
            OpResult::Range { items: all, more: false, .. },
            _,
        ] = &results[..]
        else {
            panic!("{results:?}");
        };
        assert_eq!(keys(first), ["q/1", "q/2"]);
        assert_eq!(keys(all), ["q/1", "q/2", "q/3"]);
    }

    let results = store.txn().then([Op::range(KeyRange::all(), 9)]).commit().await.unwrap().results;
    assert!(matches!(&results[0], OpResult::Range { items, .. } if keys(items) == ["r"]));

    let late = store.txn().then([Op::put("q/4", "v"), Op::range(queue(), 1)]).commit().await;
    assert_eq!(late, Err(Rejection::RangeAfterWrite.into()));
    assert!(store.get("q/4").await.unwrap().is_none());

    let unlimited = store.txn().then([Op::range(queue(), 0)]).commit().await;
    assert!(matches!(unlimited, Err(Error::InvalidRequest { .. })), "{unlimited:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_reads_500_keys_in_one_round_trip() {
    const ROUND_TRIP: Duration = Duration::from_secs(3);

    let server = Server::start().await;
    let relay = Relay::to(server.address);
    let store = super::request_through(&relay).await.unwrap();
    let keys: Vec<_> = (0..500).map(|number| format!("k{number}")).collect();
    store.put_many(keys.iter().map(|key| (key, "v"))).await.unwrap();

    relay.set_round_trip(ROUND_TRIP);
    let begun = Instant::now();
    assert!(store.get_many(&keys).await.unwrap().items.iter().all(Option::is_some));
    assert!(begun.elapsed() < 2 * ROUND_TRIP, "{:?}", begun.elapsed());
}
