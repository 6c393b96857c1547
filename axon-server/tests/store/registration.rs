//! A registration while the cluster is healthy. `outages.rs` has the rest.

use axon_core::{RegistrationEvent, Store};
use axon_testkit::{DEADLINE, until};
use futures_util::StreamExt;

on_both_backends! {
    a_registration_comes_back_after_a_delete_and_a_revocation,
    a_registration_yields_to_another_writer_of_its_key,
    a_registration_comes_back_with_its_latest_value,
    dropping_a_registration_deletes_its_key,
}

async fn a_registration_comes_back_after_a_delete_and_a_revocation(store: Store) {
    let workers = store.typed::<u32>("workers/");
    let registration = workers.register("1", &7, DEADLINE).await.unwrap();
    let mut events = registration.events();

    for is_revoked in [false, true] {
        let lease = workers.entry("1").await.unwrap().unwrap().lease.unwrap();
        if is_revoked {
            store.leases().revoke(lease).await.unwrap();
        } else {
            store.delete(registration.key()).await.unwrap();
        }

        assert!(matches!(events.next().await, Some(RegistrationEvent::Lost { .. })));
        let restored = events.next().await;
        assert!(matches!(restored, Some(RegistrationEvent::Restored { was_deleted: true, .. })));
        assert!(registration.is_registered());

        let found = workers.entry("1").await.unwrap().unwrap();
        assert_eq!((found.value, found.lease != Some(lease)), (7, is_revoked));
    }

    registration.deregister().await.unwrap();
    assert_eq!(workers.get("1").await, Ok(None));
    assert_eq!(events.next().await, None);
}

async fn a_registration_yields_to_another_writer_of_its_key(store: Store) {
    let old = store.register("worker", "old", DEADLINE).await.unwrap();
    let mut events = old.events();

    let new = store.register("worker", "new", DEADLINE).await.unwrap();
    assert!(matches!(events.next().await, Some(RegistrationEvent::Lost { .. })));
    assert!(new.is_registered() && !old.is_registered());
    assert_eq!(store.get("worker").await.unwrap().unwrap().value, "new");

    new.deregister().await.unwrap();
    assert!(matches!(events.next().await, Some(RegistrationEvent::Restored { .. })));
    assert_eq!(store.get("worker").await.unwrap().unwrap().value, "old");

    // The end of a registration that was replaced leaves its successor alone.
    let _newest = store.register("worker", "newest", DEADLINE).await.unwrap();
    old.deregister().await.unwrap();
    assert_eq!(store.get("worker").await.unwrap().unwrap().version, 2);
}

async fn a_registration_comes_back_with_its_latest_value(store: Store) {
    let workers = store.typed::<String>("workers/");
    let registration = workers.register("1", &"active".into(), DEADLINE).await.unwrap();
    let mut events = registration.events();

    // After a first gap, the registration is known to watch its key.
    for state in ["active", "draining"] {
        workers.update("1", |stored| *stored = state.into()).await.unwrap();
        store.delete(registration.key()).await.unwrap();

        assert!(matches!(events.next().await, Some(RegistrationEvent::Lost { .. })));
        assert!(matches!(events.next().await, Some(RegistrationEvent::Restored { .. })));
        assert_eq!(workers.get("1").await.unwrap().unwrap(), state);
    }
}

async fn dropping_a_registration_deletes_its_key(store: Store) {
    drop(store.register("worker", "", 10 * DEADLINE).await.unwrap());
    until("the key is gone", async || store.get("worker").await.unwrap().is_none().then_some(()))
        .await;
}
