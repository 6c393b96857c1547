//! Writes that Axon refuses because they would do something else than they say.

use axon_core::{Compare, Error, Expect, Expiry, Op, Rejection, Relation, Revision, Store, Swap};
use std::time::Duration;

const MINUTE: Duration = Duration::from_mins(1);

on_both_backends! {
    an_absent_key_has_no_expiry_to_keep,
    deleting_what_is_listed_breaks_no_lock,
    a_key_that_is_named_after_the_lease_of_an_election_is_data,
    a_transaction_that_resembles_etcds_lock_recipe_is_refused,
}

async fn an_absent_key_has_no_expiry_to_keep(store: Store) {
    let typed = store.typed::<u32>("");
    let keep = Expiry::Keep;

    for call in ["put", "put_if", "typed", "txn", "transact", "transact after a delete"] {
        let result = match call {
            "put" => store.put("k", "1").expiry(keep).await.map(drop),
            "put_if" => store.put_if("k", Expect::Absent, "1").expiry(keep).await.map(drop),
            "typed" => typed.put("k", &1).expiry(keep).await.map(drop),
            "txn" => store.txn().then([Op::put_expiring("k", "1", keep)]).commit().await.map(drop),
            _ => {
                let writing = store.transact(async |tx| {
                    if call.ends_with("delete") {
                        tx.delete("k");
                    }
                    tx.put("k", "1").expiry(keep);
                    Ok::<_, Error>(())
                });
                writing.await
            }
        };
        assert_eq!(result, Err(Rejection::KeyNotFound.into()), "{call}");
        assert_eq!(store.get("k").await, Ok(None), "{call}");
    }

    // These calls say that they create the key.
    assert_eq!(typed.update_or_default("k", |number| *number += 1).await, Ok(1));
    assert_eq!(store.add("counter", 1).await, Ok(1));
}

async fn deleting_what_is_listed_breaks_no_lock(store: Store) {
    let lock = store.lock("jobs/nightly").ttl(MINUTE).await.unwrap();
    let key = &store.prefix("jobs/").page().await.unwrap().items[0].key;

    for call in ["delete", "delete_if", "txn", "transact"] {
        let result = match call {
            "delete" => store.delete(key).await.map(drop),
            "delete_if" => store.delete_if(key, Expect::Present).await.map(drop),
            "txn" => store.txn().then([Op::delete(key)]).commit().await.map(drop),
            _ => {
                let deleting = store.transact(async |tx| {
                    tx.delete(key);
                    Ok::<_, Error>(())
                });
                deleting.await
            }
        };
        assert!(lock.txn().commit().await.unwrap().succeeded, "{call} has broken the lock");
        assert!(result.unwrap_err().to_string().contains("unlock"), "{call}");
    }

    store.unlock("jobs/nightly", lock.token()).await.unwrap();
    lock.lost().await;
}

async fn a_key_that_is_named_after_the_lease_of_an_election_is_data(store: Store) {
    let leadership = store.election("scheduler").ttl(MINUTE).campaign("me").await.unwrap();
    let lease = leadership.lease().id();
    let key = format!("workers/{lease}");

    for is_deleted in [true, false] {
        store.put(&key, "7").lease(lease).await.unwrap();
        assert_eq!(store.typed::<u32>("workers/").range(..).count().await.unwrap().count, 1);

        if is_deleted {
            store.delete(&key).await.unwrap();
        } else {
            store.put(&key, "without the lease").await.unwrap();
        }
        store.leases().keep_alive(lease).await.unwrap();
        assert!(leadership.txn().commit().await.unwrap().succeeded);
    }
}

async fn a_transaction_that_resembles_etcds_lock_recipe_is_refused(store: Store) {
    let lease = store.lease(MINUTE).await.unwrap();
    let key = format!("workers/{}", lease.id());

    let is_new = Compare::create_revision(&key, Relation::Equal, Revision(0));
    let create = store.txn().when([is_new]).then([Op::put_expiring(&key, "", lease.id())]);
    let refused = create.or_else([Op::get(&key)]).commit().await;
    assert_eq!(refused.unwrap_err(), Rejection::LockKeyCreated.into());

    let created = store.put_if(&key, Expect::Absent, "").lease(&lease).await.unwrap();
    assert!(matches!(created, Swap::Done(_)));
    assert!(!store.get(&key).await.unwrap().unwrap().is_lock_key());
}
