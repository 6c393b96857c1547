//! Transactions on a replica: with a paused clock, and with faults. `axon-server/tests/store` has what holds for clients too.

use crate::interactions::open;
use axon_core::testing::TestCluster;
use axon_core::{Bytes, Cluster, Error, KeyRange, Op, OpResult, Rejection, Store};
use std::time::Duration;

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
async fn a_transaction_reads_no_range_of_more_than_64_mib() {
    let cluster = Cluster::builder().in_memory().init().start().await.unwrap();
    let store = cluster.store().with_timeout(Duration::from_mins(1));
    let value = Bytes::from(vec![0; 1 << 20]);
    for number in 0..64 {
        store.put(format!("k{number}"), value.clone()).await.unwrap();
    }

    let read = store.transact(async |tx| Ok(tx.range(KeyRange::all(), 64).await?.len())).await;
    assert!(matches!(read, Err(Error::Rejected(Rejection::TooLarge { .. }))), "{read:?}");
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

#[test]
fn a_transaction_that_only_reads_does_not_enter_the_log() {
    axon_testkit::simulate(1, async {
        let cluster = Cluster::builder().in_memory().init().start().await.unwrap();
        let store = cluster.store();
        store.put("key", vec![7; 100_000]).await.unwrap();
        let logged = cluster.status().unwrap().last_log_index;

        for _ in 0..20 {
            let read = store.txn().then([Op::get("key")]).commit().await.unwrap();
            assert_eq!(read.results, [OpResult::Get(store.get("key").await.unwrap())]);
        }
        assert!(cluster.status().unwrap().last_log_index.0 < logged.0 + 5);
    });
}
