//! The times of revisions, and undo.

use super::connect;
use axon_core::testing::TestCluster;
use axon_core::{Error, Op, Revision, SkipReason, Store, Transaction, Undo, UndoPlan, WatchEvent};
use axon_testkit::server::Server;
use axon_testkit::until;
use futures_util::StreamExt;
use futures_util::future::try_join_all;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, SystemTime};

const MILLISECOND: Duration = Duration::from_millis(1);

on_both_backends! {
    an_undo_restores_a_revision_and_can_be_repeated_and_undone,
    an_undo_keeps_leases_and_leaves_locks_alone,
    an_undo_takes_back_no_half_of_a_transfer,
    a_large_undo_takes_several_transactions,
    a_transaction_does_not_take_back_a_delete_that_it_has_not_seen,
    a_large_undo_skips_keys_that_came_and_went_since_its_plan,
}

async fn content(store: &Store) -> String {
    let items = store.prefix("").page().await.unwrap().items;
    let pairs =
        items.iter().map(|it| format!("{}={}", it.key.escape_ascii(), it.value.escape_ascii()));
    pairs.collect::<Vec<_>>().join(" ")
}

fn skipped(plan: &UndoPlan) -> Vec<(&[u8], SkipReason)> {
    plan.skipped.iter().map(|it| (&it.key[..], it.reason.clone())).collect()
}

async fn an_undo_restores_a_revision_and_can_be_repeated_and_undone(store: Store) {
    store.txn().then([Op::put("a", "1"), Op::put("b", "1")]).commit().await.unwrap();
    let ops = [Op::put("a", "2"), Op::delete("b"), Op::put("c", "2")];
    let mistake = store.txn().then(ops).commit().await.unwrap().revision;
    let plan = store.undo(mistake).await.unwrap();
    assert!(plan.restore.iter().map(|it| it.deletes).eq([false, false, true]));
    assert_eq!(content(&store).await, "a=2 c=2", "a plan changes nothing");
    let done = plan.apply().await.unwrap();
    assert_eq!((content(&store).await.as_str(), done.revision), ("a=1 b=1", mistake.next()));
    let again = store.undo(mistake).await.unwrap();
    assert!(again.restore.is_empty() && again.skipped.is_empty());
    let _ = store.undo(done.revision).await.unwrap().apply().await.unwrap();
    assert_eq!(content(&store).await, "a=2 c=2");
    assert!(matches!(store.undo(Revision(99)).await, Err(Error::FutureRevision { .. })));
    let future = Undo::since(SystemTime::now()).until(Revision(99));
    assert!(matches!(store.undo(future).await, Err(Error::FutureRevision { .. })));
    assert!(matches!(store.undo(Revision(0)).await, Err(Error::Compacted { .. })));
}

async fn an_undo_keeps_leases_and_leaves_locks_alone(store: Store) {
    let minute = Duration::from_mins(1);
    let (alive, ended) = (store.lease(minute).await.unwrap(), store.lease(minute).await.unwrap());
    store.put("alive", "1").lease(&alive).await.unwrap();
    store.put("ended", "1").lease(&ended).await.unwrap();
    store.put("expiring", "1").ttl(minute).await.unwrap();
    let deadline = store.get("expiring").await.unwrap().unwrap().expires_at.unwrap();
    let since = moment().await;
    store.prefix("").delete().await.unwrap();
    ended.revoke().await.unwrap();
    let _lock = store.lock("lock").await.unwrap();
    let done = store.undo(Undo::since(since)).await.unwrap().apply().await.unwrap();
    let reasons: Vec<_> = done.skipped.into_iter().map(|skipped| skipped.reason).collect();
    assert_eq!(reasons, [SkipReason::Expired, SkipReason::Lock]);
    assert_eq!(store.get("alive").await.unwrap().unwrap().lease, Some(alive.id()));
    assert_eq!(store.get("expiring").await.unwrap().unwrap().expires_at, Some(deadline));
}

async fn an_undo_takes_back_no_half_of_a_transfer(store: Store) {
    let write = async |pairs: [(&str, &'static str); 2]| {
        store
            .txn()
            .then(pairs.map(|(key, value)| Op::put(key, value)))
            .commit()
            .await
            .unwrap()
            .revision
    };
    write([("ann", "9"), ("bob", "0")]).await;
    let transfer = write([("ann", "4"), ("bob", "5")]).await;

    let plan = store.undo(transfer).await.unwrap();
    store.put("bob", "6").await.unwrap();
    assert_eq!(plan.apply().await.unwrap().restore, []);
    assert_eq!(content(&store).await, "ann=4 bob=6");

    // Bob has spent it all.
    store.put("bob", "0").await.unwrap();
    let plan = store.undo(transfer).await.unwrap();
    assert_eq!(skipped(&plan), [(&b"ann"[..], SkipReason::Linked)]);

    let _ = store.undo(Undo::revision(transfer).partial()).await.unwrap().apply().await.unwrap();
    assert_eq!(content(&store).await, "ann=9 bob=0");

    // A key with a lease does not only end with that.
    let lease = store.lease(Duration::from_mins(1)).await.unwrap();
    let issue = [Op::put("ann", "4"), Op::put_expiring("voucher", "5", lease.id())];
    let issued = store.txn().then(issue).commit().await.unwrap().revision;
    store.txn().then([Op::delete("voucher"), Op::put("bob", "5")]).commit().await.unwrap();
    assert_eq!(store.undo(issued).await.unwrap().restore, []);
}

async fn a_large_undo_takes_several_transactions(store: Store) {
    for batch in 0..3 {
        let puts = (0..400).map(|key| Op::put(format!("{batch}/{key}"), "v"));
        store.txn().then(puts).commit().await.unwrap();
    }
    for key in 0..18 {
        store.put(format!("large/{key}"), vec![b'v'; 1 << 20]).await.unwrap();
    }
    let since = moment().await;
    store.prefix("").delete().await.unwrap();

    let whole = store.undo(Undo::since(since)).await.unwrap();
    assert!(whole.restore.is_empty() && whole.skipped[0].reason == SkipReason::TooLarge);

    let done = store.undo(Undo::since(since).partial()).await.unwrap().apply().await.unwrap();
    assert_eq!((done.restore.len(), store.prefix("").count().await.unwrap().count), (1_218, 1_218));
}

async fn a_large_undo_skips_keys_that_came_and_went_since_its_plan(store: Store) {
    let key = |number| format!("{number:04}");
    for first in [0, 400, 800] {
        let puts = (first..first + 400).map(|number| Op::put(key(number), "v"));
        store.txn().then(puts).commit().await.unwrap();
    }
    let since = moment().await;
    store.prefix("").delete().await.unwrap();
    let plan = store.undo(Undo::since(since).partial()).await.unwrap();

    // One key of each batch.
    let touched = [7, 700, 1_199].map(key);
    for key in &touched {
        store.put(key, "other").await.unwrap();
        store.delete(key).await.unwrap();
    }

    let done = plan.apply().await.unwrap();
    assert!(done.skipped.iter().map(|skipped| &skipped.key).eq(&touched));
    assert_eq!(store.prefix("").count().await.unwrap().count, 1_197);
}

/// An undo relies on this while a batch runs.
async fn a_transaction_does_not_take_back_a_delete_that_it_has_not_seen(store: Store) {
    let attempts = AtomicUsize::new(0);
    let create = async |tx: &Transaction| {
        assert_eq!(tx.get("k").await?, None);
        if attempts.fetch_add(1, Ordering::Relaxed) == 0 {
            store.put("k", "other").await?;
            store.delete("k").await?;
        } else {
            // The deletes of other keys are no conflict.
            store.put("k2", "other").await?;
            store.delete("k2").await?;
        }
        tx.put("k", "v");
        Ok::<_, Error>(())
    };

    store.transact(create).await.unwrap();
    assert_eq!(attempts.into_inner(), 2);
}

/// Returns a time after all revisions so far, and not after any later one.
async fn moment() -> SystemTime {
    let later = SystemTime::now() + MILLISECOND;
    until("the clock moves on", async || (SystemTime::now() >= later).then_some(later)).await
}

#[tokio::test]
async fn an_undo_never_overwrites_the_changes_of_others() {
    let server = Server::start().await;
    let store = server.cluster.store();
    let (ada, bob) = (store.as_user("ada"), store.as_user("bob"));
    ada.put("x/earlier", "0").await.unwrap();
    let since = moment().await;
    for key in ["x/earlier", "x/before", "x/between", "x/after", "x/back", "y/outside"] {
        ada.put(key, "ada").await.unwrap();
    }
    ada.delete("x/earlier").await.unwrap();
    ada.put("x/earlier", "again").await.unwrap();
    bob.put("x/between", "bob").await.unwrap();
    ada.put("x/between", "ada").await.unwrap();
    bob.delete("x/back").await.unwrap();
    ada.put("x/back", "ada").await.unwrap();
    let before = bob.put("x/before", "bob").await.unwrap().revision;

    let store = connect(&server).await;
    let plan = store.undo(Undo::since(since).user("ada").prefix("x/")).await.unwrap();
    let by_bob = |revision| SkipReason::changed(revision, Some("bob".into()));
    assert_eq!(skipped(&plan), [(&b"x/before"[..], by_bob(before))]);
    let after = bob.put("x/after", "bob").await.unwrap().revision;
    let done = plan.apply().await.unwrap();
    assert_eq!(skipped(&done), [(&b"x/after"[..], by_bob(after)), (b"x/before", by_bob(before))]);
    assert_eq!(
        content(&store).await,
        "x/after=bob x/before=bob x/between=bob x/earlier=0 y/outside=ada"
    );
}

#[tokio::test]
async fn an_undo_keeps_each_revision_whole_across_batches_and_changes_in_between() {
    let server = Server::start().await;
    let store = server.cluster.store();
    let ada = store.as_user("ada");

    // In key order, the first batch would have only halves.
    let since = moment().await;
    let pair =
        |number| ada.txn().then(["a", "b"].map(|side| Op::put(format!("{side}/{number}"), "")));
    try_join_all((0..300).map(|number| pair(number).commit())).await.unwrap();

    // The change of `b/0` in its first revision can no longer be undone, but the later one can.
    store.put("b/0", "other").await.unwrap();
    ada.put("b/0", "later").await.unwrap();

    let done = store.undo(Undo::since(since).user("ada")).await.unwrap().apply().await.unwrap();
    assert_eq!(content(&store).await, "a/0= b/0=other");

    let between = store.snapshot_at(Revision(done.revision.0 - 1)).await.unwrap();
    let count = async |side| between.prefix(side).count().await.unwrap().count;
    assert!(count("a/").await > 1 && count("a/").await == count("b/").await);
}

#[tokio::test]
async fn every_replica_knows_the_time_of_a_revision_until_it_is_compacted() {
    let cluster = TestCluster::start().await.unwrap();
    let (store, begun) = (cluster.store(0), SystemTime::now() - MILLISECOND);
    let mut watcher = cluster.store(1).watch("k").start().await.unwrap();
    let mut times = Vec::new();
    for _ in 0..5 {
        moment().await;
        store.put("k", "v").await.unwrap();
        let Some(Ok(WatchEvent::Batch { revision, time: Some(time), .. })) = watcher.next().await
        else {
            panic!()
        };
        assert!((begun..=SystemTime::now()).contains(&time));
        times.push((revision, time));
    }
    for store in (0..3).map(|number| cluster.store(number)) {
        let history = store.snapshot().await.unwrap().history("k", None, 9).await.unwrap();
        assert!(history.iter().rev().map(|it| (it.revision, it.time.unwrap())).eq(times.clone()));
        for (revision, time) in &times {
            assert_eq!(store.revision_at(*time).await, Ok(*revision));
            assert_eq!(store.revision_at(*time - MILLISECOND).await, Ok(Revision(revision.0 - 1)));
        }
    }
    let (last, time) = times[4];
    cluster.advance(Duration::from_hours(30)).await.unwrap();
    until("the history is compacted", async || store.revision_at(time - MILLISECOND).await.err())
        .await;
    assert_eq!(store.revision_at(time).await, Ok(last));
    assert!(matches!(store.undo(last).await, Err(Error::Compacted { .. })));
}
