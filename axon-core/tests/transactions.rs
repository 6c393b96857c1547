//! Transactions as closures, adds, and typed values.

use crate::interactions::open;
use axon_core::testing::TestCluster;
use axon_core::{Error, ErrorOutcome, Expect, KeyRange, KeyValue, Op, Store, Swap, Transaction};
use futures_util::StreamExt;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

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

#[tokio::test]
async fn a_transaction_runs_again_if_and_only_if_something_that_it_read_has_changed() {
    let (_dir, store) = open().await;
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
    ] {
        fill(&store).await;
        let runs = AtomicU32::new(0);
        let body = async |tx: &Transaction| {
            tx.get("k").await?;
            tx.get("absent").await?;
            tx.range(KeyRange::prefix("r/"), 2).await?;
            tx.prefix("empty/").await?;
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

#[tokio::test]
async fn a_transaction_reads_its_own_writes() {
    let (_dir, store) = open().await;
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

#[tokio::test]
async fn a_transaction_that_fails_changes_nothing_and_leaves_its_idempotency_key() {
    let (_dir, store) = open().await;
    let revision = store.put("text", "x").await.unwrap().revision;
    let once = store.with_idempotency_key("once").unwrap();
    let failing = async |case: usize| {
        let body = async |tx: &Transaction| {
            tx.put("a", "1");
            match case {
                0 => return Err(Error::KeyNotFound),
                1 => tx.add("text", 1)?,
                2 => (0..512).for_each(|key| tx.delete(key.to_string())),
                3 => return Ok("x".repeat(5_000)),
                _ => {
                    for key in 0..=10_000 {
                        tx.get(key.to_string()).await?;
                    }
                }
            }
            Ok(String::new())
        };
        once.transact(body).await.unwrap_err().to_string()
    };
    let causes = ["key not found", "not a decimal", "512 operations", "result has", "10000 keys"];
    for (case, cause) in causes.into_iter().enumerate() {
        assert!(failing(case).await.contains(cause), "{cause}");
    }
    assert_eq!(once.put("a", "1").await.unwrap().revision, revision.next());
}

#[tokio::test]
async fn endless_conflicts_end_at_the_deadline_without_a_write() {
    let (_dir, store) = open().await;
    let body = async |tx: &Transaction| {
        tx.get("k").await?;
        store.add("k", 1).await?;
        tx.put("k", "0");
        Ok::<_, Error>(())
    };
    let error = store.with_timeout(Duration::from_secs(1)).transact(body).await.unwrap_err();
    assert!(matches!(error, Error::Timeout { .. }), "{error}");
    assert_ne!(store.get("k").await.unwrap().unwrap().value, "0");
}

#[tokio::test(start_paused = true)]
async fn a_transaction_that_borrows_can_be_spawned_and_uses_the_callers_clock() {
    async fn touch(store: &Store, key: &str) -> Result<(), Error> {
        store.typed::<u32>("").update_or_default(key, |count| *count += key.len() as u32).await?;
        store
            .transact(async |tx| {
                tokio::time::sleep(Duration::from_hours(1)).await;
                tx.add(key, 1)
            })
            .await
    }
    let (_dir, store) = open().await;
    tokio::spawn(async move { touch(&store, "k").await }).await.unwrap().unwrap();
}

#[tokio::test]
async fn an_add_that_fails_changes_nothing() {
    let (_dir, store) = open().await;
    for (value, amount, expected) in [
        ("-5", 7, Ok(2)),
        ("9223372036854775806", 1, Ok(i64::MAX)),
        ("9223372036854775807", 1, Err(Error::Overflow)),
        ("-9223372036854775808", -1, Err(Error::Overflow)),
        ("99999999999999999999", 0, Err(Error::Overflow)),
        ("1.5", 1, Err(Error::NotANumber)),
        ("", 1, Err(Error::NotANumber)),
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

#[tokio::test]
async fn typed_values_have_revisions_conditions_and_scans() {
    let (_dir, store) = open().await;
    let numbers = store.typed::<u32>("n/");
    let written = numbers.put("a", &1).ttl(Duration::from_mins(1)).await.unwrap();
    let entry = numbers.entry("a").await.unwrap().unwrap();
    assert_eq!((&entry.key[..], entry.value, entry.mod_revision), (&b"a"[..], 1, written.revision));
    assert!(entry.lease.is_some());
    let conflict = Some(entry);
    assert_eq!(numbers.put_if("a", Expect::Absent, &2).await, Ok(Swap::Conflict(conflict.clone())));
    assert_eq!(numbers.delete_if("a", Expect::Version(2)).await, Ok(Swap::Conflict(conflict)));
    store.put("n/b", "x").await.unwrap();
    numbers.put("c", &3).await.unwrap();
    let scanned = numbers.scan().await.unwrap().map(|entry| entry.ok().map(|entry| entry.value));
    assert_eq!(scanned.collect::<Vec<_>>().await, [Some(1), None, Some(3)]);
}

#[tokio::test]
async fn every_fault_of_a_test_cluster_leaves_each_write_applied_once() {
    let cluster = TestCluster::start().await.unwrap();
    let mut count = 0;
    for seed in 1..=3 {
        let chaos = cluster.chaos(seed);
        for _ in 0..30 {
            count += 1;
            for replica in (0..3).cycle() {
                let once = cluster.store(replica).with_idempotency_key(count.to_string()).unwrap();
                let counts = once.with_timeout(Duration::from_millis(300)).typed::<u32>("");
                if let Ok(counted) = counts.update_or_default("count", |it| *it += 1).await {
                    assert_eq!(counted, count);
                    break;
                }
            }
        }
        assert!(!chaos.stop().await.unwrap().is_empty());
    }
}
