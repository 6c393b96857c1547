//! Leases, locks and elections.

use axon_core::serve::RawOp;
use axon_core::{Error, Expiry, KeyRange, Op, Rejection, Revision, Store, WatchEvent};
use axon_testkit::until;
use futures_util::StreamExt;
use std::collections::VecDeque;
use std::time::Duration;
use std::time::SystemTime;

const MINUTE: Duration = Duration::from_mins(1);

on_both_backends! {
    a_lease_owns_its_keys_until_it_is_revoked,
    a_lease_is_kept_alive_and_a_ttl_is_not,
    a_deadline_can_be_read_and_extended,
    keys_with_the_same_deadline_expire_under_one_revision,
    a_lock_passes_on_and_fences_its_former_holder,
    a_put_without_the_lease_does_not_give_a_lock_a_second_holder,
    a_key_that_exists_already_does_not_jump_the_queue,
    data_that_is_named_after_its_lease_is_not_hidden,
    range_deletes_skip_lock_keys,
    a_count_skips_the_lock_keys_of_its_revision,
    the_lease_of_a_lock_ends_with_its_lock_key,
    a_provided_lease_outlives_its_locks,
    a_long_queue_keeps_its_order_while_waiters_come_and_go,
    observers_get_each_leader,
    the_longest_duration_is_a_valid_timeout,
}

async fn a_lease_owns_its_keys_until_it_is_revoked(store: Store) {
    let (leases, lease) = (store.leases(), store.lease(MINUTE).await.unwrap().detach());
    assert_eq!(
        leases.grant(Some(lease), MINUTE).await,
        Err(Error::Rejected(Rejection::LeaseExists { lease }))
    );
    for key in ["a", "b", "c"] {
        store.put(key, "").lease(lease).await.unwrap();
    }
    assert_eq!(leases.keys(lease, Some(b"a"), 1).await.unwrap(), ["b"]);
    assert!(
        leases.list(None, 9).await.unwrap().iter().map(|it| (it.id, it.ttl)).eq([(lease, MINUTE)])
    );
    assert_eq!(leases.list(Some(lease), 9).await.unwrap(), []);
    assert_eq!(leases.revoke(lease).await.unwrap().deleted, 3);
    assert_eq!(
        leases.keep_alive(lease).await,
        Err(Error::Rejected(Rejection::LeaseNotFound { lease }))
    );
    assert_eq!(
        leases.revoke(lease).await,
        Err(Error::Rejected(Rejection::LeaseNotFound { lease }))
    );
}

async fn a_deadline_can_be_read_and_extended(store: Store) {
    let begun = SystemTime::now();
    assert_eq!(store.set_ttl("k", MINUTE).await, Ok(false));
    store.put("k", "v").ttl(MINUTE).await.unwrap();
    assert_eq!(store.set_ttl("k", 10 * MINUTE).await, Ok(true));

    let found = store.get("k").await.unwrap().unwrap();
    let ttl = found.expires_at.unwrap().duration_since(begun).unwrap();
    assert!(ttl.abs_diff(10 * MINUTE) < MINUTE, "{ttl:?}");
    assert_eq!(found.value, "v");
    assert_eq!(store.leases().list(None, 10).await.unwrap(), []);
}

async fn keys_with_the_same_deadline_expire_under_one_revision(store: Store) {
    let put = |key| Op::put_expiring(key, "v", Expiry::after(Duration::from_secs(1)));
    let revision = store.txn().then([put("a"), put("b")]).commit().await.unwrap().revision.next();

    let mut watcher = store.prefix("").watch().from(revision).start().await.unwrap();
    let event = watcher.next().await.unwrap().unwrap();
    assert!(matches!(&event, WatchEvent::Batch { changes, .. } if changes.len() == 2), "{event:?}");
    assert_eq!(store.prefix("").count().await.unwrap().count, 0);
}

async fn a_lease_is_kept_alive_and_a_ttl_is_not(store: Store) {
    let ttl = Duration::from_secs(3);
    let lease = store.lease(ttl).await.unwrap();
    store.put("kept", "").lease(&lease).await.unwrap();
    store.put("expiring", "").ttl(ttl).await.unwrap();
    let is_gone = async |key| store.get(key).await.unwrap().is_none().then_some(());
    until("the key expires", async || is_gone("expiring").await).await;
    assert!(is_gone("kept").await.is_none() && !lease.remaining().is_zero());
    drop(lease);
    until("the lease is revoked", async || is_gone("kept").await).await;
}

async fn a_lock_passes_on_and_fences_its_former_holder(store: Store) {
    let first = store.lock("job").ttl(MINUTE).await.unwrap();
    let held = Error::held(first.lease().id(), first.token());
    assert_eq!(store.try_lock("job").await.err(), Some(held));
    let second = tokio::spawn(store.lock("job").ttl(MINUTE).into_future());
    store.unlock("job", first.token()).await.unwrap();
    let second = second.await.unwrap().unwrap();
    first.lost().await;
    assert!(second.token() > first.token());
    for (guard, holds) in [(first, false), (second, true)] {
        assert_eq!(guard.txn().then([Op::put("k", "")]).commit().await.unwrap().succeeded, holds);
    }
}

async fn a_put_without_the_lease_does_not_give_a_lock_a_second_holder(store: Store) {
    let first = store.lock("job").ttl(MINUTE).await.unwrap();
    assert_eq!(store.put(first.key(), "note").await, Err(Rejection::LockKeyChanged.into()));

    let second = store.try_lock("job").await;
    assert!(matches!(second, Err(Error::Held { .. })), "{second:?}");
    assert!(first.txn().commit().await.unwrap().succeeded);
}

async fn a_key_that_exists_already_does_not_jump_the_queue(store: Store) {
    let session = store.lease(MINUTE).await.unwrap();
    let key = format!("job/{}", session.id());
    store.put(&key, "note").await.unwrap();
    let _holder = store.lock("job").ttl(MINUTE).await.unwrap();

    // The key stays data, which no lock may take for its lock key.
    store.put(&key, "").lease(&session).await.unwrap();
    let entered = store.try_lock("job").reentrant(&session).await;
    assert_eq!(entered.unwrap_err(), Rejection::LockKeyChanged.into());
}

async fn data_that_is_named_after_its_lease_is_not_hidden(store: Store) {
    let lease = store.lease(MINUTE).await.unwrap();
    let nodes = store.typed::<u32>("nodes/");

    nodes.put(format!("{}-web", lease.id()), &1).lease(&lease).await.unwrap();
    assert_eq!(nodes.range(..).page().await.unwrap().items.len(), 1);

    // That is a lock key in the queue `nodes`.
    let refused = nodes.put(lease.id().to_string(), &2).lease(&lease).await.unwrap_err();
    assert!(refused.to_string().contains("lock"), "{refused}");
}

async fn range_deletes_skip_lock_keys(store: Store) {
    let lock = store.lock("prod/job").ttl(MINUTE).await.unwrap();
    let range = || KeyRange::prefix("prod/");

    store.put("prod/port", "1").await.unwrap();
    assert_eq!(store.typed::<u32>("prod/").range(..).count().await.unwrap().count, 1);
    assert_eq!(store.delete_range(range()).await.unwrap().deleted, 1);

    store.put("prod/port", "2").await.unwrap();
    assert_eq!(store.delete_range_in_batches(range()).await.unwrap().deleted, 1);

    let fenced = store.transact(async |tx| {
        tx.delete_range(range());
        lock.fence(tx).await
    });
    fenced.await.unwrap();
    assert!(lock.txn().commit().await.unwrap().succeeded);

    let refused = store.transact(async |tx| {
        tx.delete(lock.key());
        tx.delete_range(range());
        Ok::<_, Error>(())
    });
    assert_eq!(refused.await, Err(Rejection::LockKeyDeleted.into()));
}

async fn a_count_skips_the_lock_keys_of_its_revision(store: Store) {
    let assert_counts_match_pages = async || {
        let newest = store.prefix("").count().await.unwrap().revision;
        for revision in 1..=newest.0 {
            let query = store.prefix("prod/").at(Revision(revision)).skip_locks();
            let listed = query.clone().page().await.unwrap().items.len();
            assert_eq!(query.count().await.unwrap().count, listed as u64, "at {revision}");
        }
    };

    store.put("prod/port", "1").await.unwrap();
    let mut locks = Vec::new();
    for name in ["prod", "prod/a\0b", "production", "prod/released", "prod/replaced"] {
        locks.push(store.lock(name).ttl(MINUTE).await.unwrap());
    }
    store.unlock("prod/released", locks[3].token()).await.unwrap();
    store.unlock("prod/replaced", locks[4].token()).await.unwrap();
    store.put(locks[4].key(), "now data").await.unwrap();
    store.put(locks[0].key(), "still a lock key").lease(locks[0].lease().id()).await.unwrap();
    assert_counts_match_pages().await;

    // After this many changes, a count at an older revision scans its range.
    for _ in 0..9 {
        let puts = (0..120).map(|number| Op::put(format!("other/{number}"), ""));
        store.txn().then(puts).commit().await.unwrap();
    }
    assert_counts_match_pages().await;
}

async fn the_lease_of_a_lock_ends_with_its_lock_key(store: Store) {
    for way in ["unlock", "range"] {
        let lock = store.lock("job").ttl(10 * MINUTE).await.unwrap();
        let lease = lock.lease().id();
        store.put("address", "").lease(lease).await.unwrap();

        let whole_range = Op::from(RawOp::DeleteRangeWithLocks { range: KeyRange::prefix("job/") });
        let released = match way {
            "unlock" => store.unlock("job", lock.token()).await,
            _ => store.txn().then([whole_range]).commit().await.map(drop),
        };
        released.unwrap();

        let renewed = store.leases().keep_alive(lease).await;
        assert_eq!(renewed, Err(Rejection::LeaseNotFound { lease }.into()), "{way}");
        let is_removed = async || store.get("address").await.unwrap().is_none().then_some(());
        until("the lease's other key is removed", is_removed).await;
    }
}

async fn a_provided_lease_outlives_its_locks(store: Store) {
    let session = store.lease(MINUTE).await.unwrap();
    store.lock("job").reentrant(&session).await.unwrap().release().await.unwrap();
    store.leases().keep_alive(session.id()).await.unwrap();

    let outer = store.lock("outer").await.unwrap();
    store.lock("inner").lease(outer.lease()).await.unwrap().release().await.unwrap();
    store.leases().keep_alive(outer.lease().id()).await.unwrap();
}

async fn observers_get_each_leader(store: Store) {
    let election = store.election("leader").ttl(MINUTE);
    let mut leaders = election.observe().map(|leader| leader.unwrap().map(|it| it.value));
    assert_eq!(leaders.next().await, Some(None));
    let leadership = election.campaign("a").await.unwrap();
    assert_eq!(leaders.next().await, Some(Some("a".into())));
    leadership.proclaim("b").await.unwrap();
    assert_eq!(leaders.next().await, Some(Some("b".into())));
    leadership.resign().await.unwrap();
    assert_eq!(leaders.next().await, Some(None));
}

async fn the_longest_duration_is_a_valid_timeout(store: Store) {
    let store = store.with_timeout(Duration::MAX);

    store.put("key", "1").await.unwrap();
    store.transact(async |tx| tx.get("key").await).await.unwrap();
    assert_eq!(store.prefix("key").count().await.unwrap().count, 1);
    drop(store.watch("key").start().await.unwrap());

    let _guard = store.lock_within("job", Duration::MAX).await.unwrap();
    let election = store.election("leader");
    let _leadership = election.campaign_within("me", Duration::MAX).await.unwrap();
}

async fn a_long_queue_keeps_its_order_while_waiters_come_and_go(store: Store) {
    let lease = store.lease(5 * MINUTE).await.unwrap();
    let mut holder = store.lock("job").lease(&lease).await.unwrap();
    let tokens = async || -> Vec<Revision> {
        store.lock_queue("job").await.unwrap().iter().map(|key| key.create_revision).collect()
    };

    let mut waiters = VecDeque::new();
    for round in 0..60_usize {
        let waiter = tokio::spawn(store.lock("job").lease(&lease).into_future());
        let has_entered = async || tokens().await.get(waiters.len() + 1).copied();
        let token = until("it has entered", has_entered).await;
        waiters.push_back((token, waiter));

        // Changes that are no part of the queue: few, or more than it has keys.
        let others = if round % 10 == 0 { 100 } else { 2 };
        let puts = (0..others).map(|number| Op::put(format!("job/{number}"), ""));
        store.txn().then(puts).commit().await.unwrap();
        store.lock("job/inner").lease(&lease).await.unwrap().release().await.unwrap();

        if round % 4 == 3 {
            let (token, waiter) = waiters.remove(round * 7 % waiters.len()).unwrap();
            waiter.abort();
            until("it has left", async || (!tokens().await.contains(&token)).then_some(())).await;
        }
        let expected = [holder.token()].into_iter().chain(waiters.iter().map(|(token, _)| *token));
        assert_eq!(tokens().await, expected.collect::<Vec<_>>());
    }

    while let Some((token, waiter)) = waiters.pop_front() {
        assert!(!waiter.is_finished() && waiters.iter().all(|(_, later)| !later.is_finished()));
        holder.release().await.unwrap();
        holder = waiter.await.unwrap().unwrap();
        assert_eq!(holder.token(), token);
    }
}
