//! Transactions as closures, adds, and typed values.

use axon_core::{
    Error, ErrorOutcome, Expect, KeyRange, KeyValue, Op, Rejection, Store, Swap, Transacted,
    Transaction, WatchEvent,
};
use futures_util::StreamExt;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

on_both_backends! {
    a_transaction_runs_again_if_and_only_if_something_that_it_read_has_changed,
    a_transaction_reads_its_own_writes,
    a_transaction_deletes_a_range_except_for_what_it_stores_later,
    a_transaction_that_fails_changes_nothing_and_leaves_its_idempotency_key,
    endless_conflicts_end_at_the_deadline_without_a_write,
    an_add_that_fails_changes_nothing,
    typed_values_have_revisions_conditions_and_scans,
    concurrent_updates_of_a_typed_value_are_all_applied,
    an_invalid_value_is_reported_with_its_key,
    json_returns_what_was_stored_or_rejects_it,
    a_repeated_transaction_with_another_type_of_result_was_applied,
    a_lock_is_no_value_of_the_prefix_that_it_is_in,
}

fn pairs(found: &[KeyValue]) -> String {
    let pair = |it: &KeyValue| format!("{}={}", it.key.escape_ascii(), it.value.escape_ascii());
    found.iter().map(pair).collect::<Vec<_>>().join(" ")
}

async fn fill(store: &Store) {
    store.prefix("").delete().await.unwrap();
    store
        .txn()
        .then(["r/b", "r/d", "r/f", "k"].map(|key| Op::put(key, "1")))
        .commit()
        .await
        .unwrap();
}

async fn a_transaction_runs_again_if_and_only_if_something_that_it_read_has_changed(store: Store) {
    for (meanwhile, conflicts) in [
        (vec![Op::put("k", "1")], true),
        (vec![Op::delete("k")], true),
        (vec![Op::put("absent", "1")], true),
        (vec![Op::put("r/a", "1")], true),
        (vec![Op::put("r/d", "1")], true),
        (vec![Op::delete("r/d")], true),
        (vec![Op::delete("r/b"), Op::put("r/c", "1")], true),
        (vec![Op::put("empty/a", "1")], true),
        (vec![Op::put("r/e", "1"), Op::delete("r/f")], false),
        (vec![Op::put("blind", "1"), Op::add("count", 1)], false),
        (vec![Op::put("untracked", "1"), Op::put("untracked/a", "1")], false),
    ] {
        fill(&store).await;
        let runs = AtomicU32::new(0);
        let body = async |tx: &Transaction| {
            tx.get("k").await?;
            tx.get("absent").await?;
            tx.range(KeyRange::prefix("r/"), 2).await?;
            tx.prefix("empty/").await?;
            tx.untracked().get("untracked").await?;
            tx.untracked().prefix("untracked/").await?;
            if runs.fetch_add(1, Ordering::Relaxed) == 0 {
                store.txn().then(meanwhile.clone()).commit().await?;
            }
            tx.put("blind", "2");
            tx.add("count", 1)
        };
        store.transact(body).await.unwrap();
        assert_eq!(runs.into_inner(), 1 + u32::from(conflicts), "{meanwhile:?}");
    }
}

async fn a_transaction_reads_its_own_writes(store: Store) {
    fill(&store).await;
    let body = async |tx: &Transaction| {
        tx.delete("r/b");
        tx.put("r/e", "5");
        tx.add("r/e", 1)?;
        tx.add("r/f", 2)?;
        tx.put("r/z", "9");
        assert_eq!(tx.get("r/b").await?, None);
        assert_eq!(pairs(&tx.range(KeyRange::prefix("r/"), 1).await?), "r/d=1");
        assert_eq!(pairs(&tx.range(KeyRange::prefix("r/"), 2).await?), "r/d=1 r/e=6");
        Ok::<_, Error>(pairs(&tx.prefix("r/").await?))
    };
    assert_eq!(store.transact(body).await.unwrap(), "r/d=1 r/e=6 r/f=3 r/z=9");
    assert_eq!(pairs(&store.prefix("r/").page().await.unwrap().items), "r/d=1 r/e=6 r/f=3 r/z=9");
}

async fn a_transaction_deletes_a_range_except_for_what_it_stores_later(store: Store) {
    fill(&store).await;
    let body = async |tx: &Transaction| {
        tx.put("r/a", "lost");
        tx.delete_range("r/".."r/f");
        tx.put("r/c", "2");
        tx.add("r/d", 5)?;

        assert_eq!(tx.get("r/b").await?, None);
        assert_eq!(pairs(&tx.range("r/".., 1).await?), "r/c=2");
        Ok::<_, Error>((tx.revision(), pairs(&tx.prefix("r/").await?)))
    };

    let Transacted { result: (read, seen), revision, .. } =
        store.transact_with_revision(body).await.unwrap();
    let stored = store.prefix("r/").page().await.unwrap();
    assert_eq!([seen, pairs(&stored.items)], ["r/c=2 r/d=5 r/f=1"; 2]);
    assert_eq!([read.next(), revision], [stored.revision; 2]);
}

async fn a_transaction_that_fails_changes_nothing_and_leaves_its_idempotency_key(store: Store) {
    let revision = store.put("text", "x").await.unwrap().revision;
    let once = store.with_idempotency_key("once").unwrap();
    let failing = async |case: usize| {
        let body = async |tx: &Transaction| {
            tx.put("a", "1");
            match case {
                0 => return Err(Error::Rejected(Rejection::KeyNotFound)),
                1 => tx.add("text", 1)?,
                2 => (0..512).for_each(|key| tx.delete(key.to_string())),
                _ => return Ok("x".repeat(5_000)),
            }
            Ok(String::new())
        };
        once.transact(body).await.unwrap_err().to_string()
    };
    let causes = ["key not found", "not a decimal", "512 operations", "result is"];
    for (case, cause) in causes.into_iter().enumerate() {
        assert!(failing(case).await.contains(cause), "{cause}");
    }
    assert_eq!(once.put("a", "1").await.unwrap().revision, revision.next());
}

async fn endless_conflicts_end_at_the_deadline_without_a_write(store: Store) {
    let body = async |tx: &Transaction| {
        tx.get("k").await?;
        store.add("k", 1).await?;
        tx.put("k", "0");

        // A transaction gives up unless two more attempts fit. With quick attempts, a short stall
        // would let the deadline cut off a commit, whose outcome is then unknown.
        tokio::time::sleep(Duration::from_millis(500)).await;
        Ok::<_, Error>(())
    };
    let error = store.with_timeout(Duration::from_secs(3)).transact(body).await.unwrap_err();
    assert!(matches!(&error, Error::Contended { key, .. } if key == "k"), "{error}");
    assert_ne!(store.get("k").await.unwrap().unwrap().value, "0");
}

async fn an_add_that_fails_changes_nothing(store: Store) {
    for (value, amount, expected) in [
        ("-5", 7, Ok(2)),
        ("9223372036854775806", 1, Ok(i64::MAX)),
        ("9223372036854775807", 1, Err(Error::Rejected(Rejection::Overflow))),
        ("-9223372036854775808", -1, Err(Error::Rejected(Rejection::Overflow))),
        ("99999999999999999999", 0, Err(Error::Rejected(Rejection::Overflow))),
        ("1.5", 1, Err(Error::Rejected(Rejection::NotANumber))),
        ("", 1, Err(Error::Rejected(Rejection::NotANumber))),
    ] {
        store.put("n", value).await.unwrap();
        assert_eq!(store.add("n", amount).await, expected, "{value}");
        let after = expected.as_ref().map_or(value.into(), ToString::to_string);
        assert_eq!(store.get("n").await.unwrap().unwrap().value, after);
    }
    let both = store.txn().then([Op::put("a", "1"), Op::add("n", 1)]).commit().await;
    assert_eq!(both.unwrap_err().outcome(), ErrorOutcome::NotApplied);
    assert_eq!(store.get("a").await, Ok(None));
}

async fn typed_values_have_revisions_conditions_and_scans(store: Store) {
    let numbers = store.typed::<u32>("n/");
    let written = numbers.put("a", &1).ttl(Duration::from_mins(1)).await.unwrap();
    let entry = numbers.entry("a").await.unwrap().unwrap();
    assert_eq!((entry.key.as_str(), entry.value, entry.mod_revision), ("a", 1, written.revision));
    assert!(entry.expires_at.is_some());
    let conflict = Some(entry);
    assert_eq!(numbers.put_if("a", Expect::Absent, &2).await, Ok(Swap::Conflict(conflict.clone())));
    assert_eq!(numbers.delete_if("a", Expect::Version(2)).await, Ok(Swap::Conflict(conflict)));
    store.put("n/b", "x").await.unwrap();
    numbers.put("c", &3).await.unwrap();
    let scanned =
        numbers.range(..).stream().await.unwrap().map(|entry| entry.ok().map(|entry| entry.value));
    assert_eq!(scanned.collect::<Vec<_>>().await, [Some(1), None, Some(3)]);
}

async fn concurrent_updates_of_a_typed_value_are_all_applied(store: Store) {
    let counts = store.typed::<u32>("count/");
    assert_eq!(counts.update("a", |count| *count += 1).await, Ok(None), "it does not exist");
    let adding = (0..20).map(|_| counts.update_or_default("a", |count| *count += 1));
    let mut seen = futures_util::future::try_join_all(adding).await.unwrap();
    seen.sort_unstable();
    assert_eq!(seen, (1..=20).collect::<Vec<_>>());
    assert_eq!(counts.update("a", |count| *count = 7).await, Ok(Some(7)));
    assert!(counts.delete("a").await.unwrap().existed);
    assert_eq!(counts.get("a").await, Ok(None));
}

async fn an_invalid_value_is_reported_with_its_key(store: Store) {
    store.put("count/b", "three").await.unwrap();
    let named = |error: Error| {
        assert!(matches!(&error, Error::Value { key, .. } if key == "count/b"), "{error:?}");
        assert!(error.to_string().contains("count/b"), "{error}");
    };
    named(store.typed::<u32>("count/").get("b").await.unwrap_err());
    named(store.typed::<u32>("count/").update("b", |_| {}).await.unwrap_err());
    named(store.typed::<u32>("count/").live().await.unwrap().get("b").unwrap_err());
    // `?` works next to serde's errors.
    let mixed = || -> Result<u32, Error> { Ok(serde_json::from_str("three")?) };
    assert!(matches!(mixed(), Err(Error::Value { .. })));
}

async fn json_returns_what_was_stored_or_rejects_it(store: Store) {
    let floats = store.typed::<Vec<f64>>("");
    let stored: Vec<f64> = (1..1_000).map(|number| f64::from(number).sqrt() / 7e9).collect();
    floats.put("k", &stored).await.unwrap();

    assert!(matches!(floats.put("k", &vec![f64::NAN]).await, Err(Error::Value { .. })));
    assert_eq!(floats.get("k").await, Ok(Some(stored)));
}

async fn a_repeated_transaction_with_another_type_of_result_was_applied(store: Store) {
    let once = store.with_idempotency_key("payment").unwrap();
    once.transact(async |tx| tx.add("paid", 1).map(|()| 7)).await.unwrap();

    let again = once.transact(async |_| Ok::<_, Error>(String::new())).await.unwrap_err();
    assert!(matches!(again, Error::ResultLost { .. }), "{again}");
    assert_eq!(again.outcome(), ErrorOutcome::Unknown);
}

async fn a_lock_is_no_value_of_the_prefix_that_it_is_in(store: Store) {
    let _lock = store.lock("jobs/nightly").await.unwrap();
    let jobs = store.typed::<u32>("jobs/");
    let view = jobs.live().await.unwrap();
    assert!(view.is_empty() && view.invalid().is_empty(), "{:?}", view.invalid());

    let mut events = jobs.range(..).watch().start().await.unwrap();
    store.lock("jobs/weekly").await.unwrap().release().await.unwrap();
    let written = jobs.put("z", &1).await.unwrap();
    let event = events.next().await.unwrap().unwrap();
    assert!(matches!(event, WatchEvent::Batch { revision, .. } if revision == written.revision));

    let first = || jobs.range(..).limit(1);
    assert_eq!(first().page().await.unwrap().items[0].key, "z");
    assert_eq!(first().stream().await.unwrap().next().await.unwrap().unwrap().key, "z");
    let read = store.transact(async |tx| tx.read(first()).await).await.unwrap();
    assert_eq!(read[0].key, "z");
}
