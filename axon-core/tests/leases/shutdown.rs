//! What a shutdown does with the locks of its process.

use super::*;

#[test]
fn a_shutdown_passes_on_the_locks_that_are_dropped_and_lets_the_others_expire() {
    const TTL: Duration = Duration::from_secs(30);

    // The first replica is the leader.
    for number in [1, 2] {
        simulate(|fixture| async move {
            let store = fixture.store(number);
            let of_client = store.lock("client").await.unwrap().detach();
            let _observed = store.foreign_lease(of_client).await.unwrap();
            let busy = store.lock("busy").ttl(TTL).await.unwrap();
            let holder = store.lock("l").await.unwrap();
            let waiter = tokio::spawn(store.lock("l").into_future());
            tokio::time::sleep(Duration::from_millis(100)).await;

            let succeed = async {
                holder.lease().lost().await;
                drop(holder);
                let _next =
                    fixture.store(3).lock_within("l", Duration::from_secs(1)).await.unwrap();
            };
            let (stopped, ()) = tokio::join!(fixture.replicas[number - 1].shutdown(), succeed);
            stopped.unwrap();

            assert_eq!(waiter.await.unwrap().unwrap_err(), Error::ShutDown);
            assert_eq!(fixture.store(3).lock_queue("client").await.unwrap().len(), 1);

            // Its holder may still be at work, for as long as it was promised.
            assert!(busy.lease().is_lost());
            fixture.store(3).lock_within("busy", TTL / 2).await.unwrap_err();
            let _next = fixture.store(3).lock_within("busy", TTL).await.unwrap();
        });
    }
}

#[test]
fn a_shutdown_waits_for_the_release_of_a_guard_that_was_dropped_before() {
    for has_own_lease in [true, false] {
        simulate(|fixture| async move {
            // Under an idempotency key, the guard removes its lock key instead of its lease.
            let mut store = fixture.store(2);
            if !has_own_lease {
                store = store.with_idempotency_key("k").unwrap();
            }
            let guard = store.lock("l").await.unwrap();

            // The release takes a while.
            fixture.network.isolate("n2", Some(Cut::Break));
            drop(guard);
            let outage = async {
                tokio::time::sleep(Duration::from_millis(400)).await;
                fixture.network.heal();
            };
            tokio::join!(fixture.replicas[1].shutdown(), outage).0.unwrap();

            assert_eq!(fixture.store(1).lock_queue("l").await.unwrap(), []);
        });
    }
}
