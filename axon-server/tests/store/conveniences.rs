//! What a service would otherwise write by hand.

use axon_core::{
    Cursor, Error, ErrorKind, Expect, Rejection, Store, Swap, Transaction, WatchChange, WatchEvent,
};
use axon_testkit::server::Server;
use axon_testkit::until;
use futures_util::StreamExt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime};

on_both_backends! {
    a_barrier_waits_for_no_timer,
    an_entry_of_a_live_view_has_its_revision,
    a_fingerprint_tells_requests_with_one_idempotency_key_apart,
    a_cursor_travels_in_json,
    a_stored_value_that_is_invalid_is_not_the_callers_fault,
    a_key_can_be_saved_in_its_last_second,
}

async fn a_barrier_waits_for_no_timer(store: Store) {
    let view = store.typed::<u32>("viewed/").live().await.unwrap();

    // The timer ticks every 100 ms, so ten rounds would wait for nearly a second. A busy machine
    // only needs more attempts.
    until("ten barriers are quick", async || {
        let mut waited = Duration::ZERO;
        for _ in 0..10 {
            let revision = store.put("elsewhere", "").await.unwrap().revision;
            let begun = Instant::now();
            view.barrier(revision).await.unwrap();
            waited += begun.elapsed();
            assert!(view.revision() >= revision);
        }
        (waited < Duration::from_millis(200)).then_some(())
    })
    .await;
}

async fn an_entry_of_a_live_view_has_its_revision(store: Store) {
    let charges = store.typed::<u32>("charges/").keys::<(String, u64)>();
    let view = charges.live().await.unwrap();
    let key = ("ann".to_owned(), 41);

    charges.put(("ann", 41), &1).await.unwrap();
    let written = charges.put(("ann", 41), &2).await.unwrap();
    view.barrier(written.revision).await.unwrap();
    let entry = view.entry(&key).unwrap().unwrap();
    assert_eq!((*entry.value, entry.mod_revision, entry.version), (2, written.revision, 2));

    let swap = charges.put_if(("ann", 41), Expect::ModRevision(entry.mod_revision), &3).await;
    assert!(matches!(swap, Ok(Swap::Done(_))));

    let snapshot = store.snapshot().await.unwrap();
    let history = snapshot.history(charges.stored_key(("ann", 41)), None, 10).await.unwrap();
    assert_eq!(history.len(), 3);
}

async fn a_fingerprint_tells_requests_with_one_idempotency_key_apart(store: Store) {
    let once = store.with_idempotency_key("payment").unwrap();
    let pay = async |store: Store, amount| {
        store.transact(async |tx: &Transaction| tx.add("paid", amount).map(|()| amount)).await
    };
    let mismatch = Err(Error::from(Rejection::IdempotencyMismatch));

    assert_eq!(pay(once.with_fingerprint("30"), 30).await, Ok(30));
    assert_eq!(pay(once.with_fingerprint("30"), 30).await, Ok(30));
    assert_eq!(pay(once.with_fingerprint("40"), 40).await, mismatch);
    assert_eq!(pay(once, 40).await, mismatch);
    assert_eq!(store.get("paid").await.unwrap().unwrap().value, "30");

    let once = store.with_idempotency_key("update").unwrap();
    let add = async |amount: i64| {
        let paid = once.with_fingerprint(amount.to_string()).typed::<i64>("");
        paid.update_or_default("paid", |paid| *paid += amount).await
    };
    assert_eq!((add(1).await, add(1).await, add(2).await), (Ok(31), Ok(31), mismatch));
}

async fn a_cursor_travels_in_json(store: Store) {
    let numbers = store.typed::<u8>("n/");
    for key in ["a", "b", "c"] {
        numbers.put(key, &0).await.unwrap();
    }

    let mut json = "null".to_owned();
    let mut keys = String::new();
    for _ in 0..3 {
        let cursor: Option<Cursor> = serde_json::from_str(&json).unwrap();
        let page = numbers.range(..).resume(cursor).limit(1).page().await.unwrap();
        keys += &page.items[0].key;
        json = serde_json::to_string(&page.next).unwrap();
    }

    assert_eq!((keys.as_str(), json.as_str()), ("abc", "null"));
    assert!(serde_json::from_str::<Cursor>(r#""damaged""#).is_err());
}

async fn a_stored_value_that_is_invalid_is_not_the_callers_fault(store: Store) {
    let floats = store.typed::<f64>("f/");
    store.put("f/text", "text").await.unwrap();

    assert_eq!(floats.get("text").await.unwrap_err().kind(), ErrorKind::InvalidData);
    assert_eq!(
        floats.live().await.unwrap().get("text").unwrap_err().kind(),
        ErrorKind::InvalidData
    );
    assert_eq!(floats.put("nan", &f64::NAN).await.unwrap_err().kind(), ErrorKind::InvalidInput);
}

async fn a_key_can_be_saved_in_its_last_second(store: Store) {
    let mut watcher = store.watch("session").start().await.unwrap();
    store.put("session", "").ttl(Duration::from_millis(200)).await.unwrap();
    let written_at = SystemTime::now();

    // Unlike a get, the watch sees the key however late it looks.
    let event = watcher.next().await.unwrap().unwrap();
    let WatchEvent::Batch { changes, .. } = event else { panic!("{event:?}") };
    let WatchChange::Put { key_value, .. } = &changes[0] else { panic!("{changes:?}") };
    assert!(key_value.expires_at.unwrap() < written_at + Duration::from_millis(700));

    let ttl = Duration::from_micros(1);
    let save = async |tx: &Transaction| {
        tx.put("session", "").ttl(ttl);
        Ok::<_, Error>(())
    };
    store.transact(save).await.unwrap();
    until("the key expires", async || store.get("session").await.unwrap().is_none().then_some(()))
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn conflicts_are_counted_whoever_has_them() {
    let server = Server::start().await;

    for (store, count) in [(server.cluster.store(), 1), (super::connect(&server).await, 2)] {
        let is_first = AtomicBool::new(true);
        let conflicting = async |tx: &Transaction| {
            tx.get("read").await?;
            if is_first.swap(false, Ordering::Relaxed) {
                store.put("read", "").await?;
            }
            tx.put("written", "");
            Ok::<_, Error>(())
        };
        store.transact(conflicting).await.unwrap();

        let page = server.cluster.metrics().to_prometheus();
        assert!(page.contains(&format!("\naxon_transaction_conflicts_total {count}\n")));
    }
}
