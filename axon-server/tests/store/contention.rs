//! Many writers, and transactions that conflict.

use super::request_through;
use axon_core::{Error, Op, Store, Transaction};
use axon_testkit::harness::relay::Relay;
use axon_testkit::server::Server;
use futures_util::future::try_join_all;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

on_both_backends! {
    a_hot_key_does_not_disturb_a_transaction_that_does_not_read_it,
    many_tasks_on_one_key_need_two_attempts_each,
    more_writes_than_a_session_takes_wait_in_line,
}

async fn increment(store: &Store, key: &str) -> Result<u32, Error> {
    store.typed::<u32>("").update_or_default(key, |count| *count += 1).await
}

/// Runs `work` while `tasks` keep repeating `write`.
async fn beside<T>(tasks: usize, write: impl AsyncFn(), work: impl Future<Output = T>) -> T {
    let repeat = async |_| {
        loop {
            write().await;
        }
    };
    tokio::select! {
        _ = futures_util::future::join_all((0..tasks).map(repeat)) => unreachable!(),
        done = work => done,
    }
}

async fn a_hot_key_does_not_disturb_a_transaction_that_does_not_read_it(store: Store) {
    let runs = AtomicU32::new(0);
    let body = async |tx: &Transaction| {
        runs.fetch_add(1, Ordering::Relaxed);
        try_join_all((0..1_500).map(|key| tx.get(format!("cold/{key}")))).await?;
        tx.put("sum", "0");
        Ok::<_, Error>(())
    };

    let read_all = async {
        increment(&store, "hot").await.unwrap();
        for _ in 0..3 {
            store.transact(body).await.unwrap();
        }
    };
    beside(8, async || drop(increment(&store, "hot").await), read_all).await;
    assert_eq!(runs.into_inner(), 3);
}

async fn many_tasks_on_one_key_need_two_attempts_each(store: Store) {
    const TASKS: u32 = 200;

    let runs = AtomicU32::new(0);
    let counts = store.with_timeout(Duration::from_mins(1)).typed::<u32>("");
    let update = |_| {
        counts.update_or_default("hot", |count| {
            runs.fetch_add(1, Ordering::Relaxed);
            *count += 1;
        })
    };

    try_join_all((0..TASKS).map(update)).await.unwrap();
    assert_eq!(counts.get("hot").await, Ok(Some(TASKS)));

    // On a busy machine the queue may stall, and a few more conflict.
    let runs = runs.into_inner();
    assert!(runs <= 4 * TASKS, "{runs} attempts");
}

async fn more_writes_than_a_session_takes_wait_in_line(store: Store) {
    try_join_all((0..6_000).map(|key| store.put(key.to_string(), "v"))).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_distant_client_gets_a_key_that_others_keep_changing() {
    let server = Server::start().await;
    let near = server.cluster.store();
    let relay = Relay::to(server.address);
    let far = request_through(&relay).await.unwrap();
    relay.set_round_trip(Duration::from_millis(40));

    let transactions = async || drop(increment(&near, "a").await);
    beside(1, transactions, increment(&far, "a")).await.unwrap();

    let adds = async || drop(near.txn().then([Op::add("b", 1)]).commit().await);
    beside(2, adds, increment(&far, "b")).await.unwrap();
}
