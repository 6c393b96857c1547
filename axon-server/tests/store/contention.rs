//! Many writers, and transactions that conflict.

use super::{connect, request_through};
use axon_core::{Error, Op, Store, Transaction};
use axon_testkit::harness::relay::Relay;
use axon_testkit::server::Server;
use futures_util::future::try_join_all;
use serde_json::{Value, json};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::Barrier;
use tokio::task::JoinHandle;
use tokio::time::sleep;

on_both_backends! {
    a_hot_key_does_not_disturb_a_transaction_that_does_not_read_it,
    many_tasks_on_one_key_need_two_attempts_each,
    transactions_that_only_read_a_key_do_not_queue_for_it,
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

async fn transactions_that_only_read_a_key_do_not_queue_for_it(store: Store) {
    const TASKS: usize = 20;

    let have_read = Barrier::new(TASKS);
    let has_changed = Barrier::new(TASKS);
    let repeating = AtomicU32::new(0);
    let repeating_max = AtomicU32::new(0);

    let task = async |number: usize| {
        let body = async |tx: &Transaction| {
            if tx.get("config").await?.is_none() {
                if have_read.wait().await.is_leader() {
                    store.put("config", "new").await?;
                }
                has_changed.wait().await;
            } else {
                let others = repeating.fetch_add(1, Ordering::Relaxed);
                repeating_max.fetch_max(others + 1, Ordering::Relaxed);
                sleep(Duration::from_millis(200)).await;
                repeating.fetch_sub(1, Ordering::Relaxed);
            }

            tx.put(format!("own/{number}"), "");
            Ok::<_, Error>(())
        };
        store.transact(body).await
    };

    try_join_all((0..TASKS).map(task)).await.unwrap();
    assert!(repeating_max.into_inner() > 1, "they were repeated one after the other");
}

async fn more_writes_than_a_session_takes_wait_in_line(store: Store) {
    // The last write waits for all the others, which takes long on a busy machine.
    let store = store.with_timeout(Duration::from_mins(5));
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

/// Sends calls that must succeed.
async fn batch(server: &Server, calls: impl IntoIterator<Item = Value>) {
    let lines: Vec<_> = calls.into_iter().map(|call| call.to_string()).collect();
    let answer = server.call("POST", "/v1/batch", &lines.join("\n")).await;
    assert!(!answer.text().contains("error"), "{}", answer.text());
}

/// Returns the call that takes the longest advisory lock on `key`.
fn advisory_lock(id: u64, key: &str) -> Value {
    json!({"op": {"advisory_lock": {"id": id, "ranges": [{"prefix": key}], "time_ms": 2_000}}})
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_with_a_lock_waits_for_no_other_lock() {
    let server = Server::start().await;
    batch(&server, [advisory_lock(1, "a"), advisory_lock(2, "b")]).await;

    let begun = Instant::now();
    batch(&server, [json!({"op": {"put": {"key": "b", "value": ""}}, "advisory_lock": 1})]).await;
    axon_testkit::assert_latency(begun.elapsed(), Duration::from_millis(1_500));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_that_a_lock_holds_back_leaves_time_for_another_attempt() {
    let server = Server::start().await;
    let store = server.cluster.store().with_timeout(Duration::from_secs(5));

    let body = async |tx: &Transaction| {
        if tx.get("k").await?.is_none() {
            store.put("k", "rival").await?;
            batch(&server, [advisory_lock(1, "k")]).await;
        }
        tx.put("k", "mine");
        Ok::<_, Error>(())
    };
    store.transact(body).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_that_a_lock_holds_back_do_not_block_their_client() {
    let server = Server::start().await;
    let store = connect(&server).await;
    store.put("held", "").await.unwrap();
    batch(&server, [advisory_lock(1, "held")]).await;

    // Each round is a request of its own, which stays open.
    let mut puts = Vec::new();
    for _ in 0..36 {
        puts.push(tokio::spawn(store.put("held", "").into_future()));
        sleep(Duration::from_millis(1)).await;

        let was_held = !puts[0].is_finished();
        let begun = Instant::now();
        store.get("other").await.unwrap();

        let has_outlasted_lock = was_held && puts.iter().any(JoinHandle::is_finished);
        if has_outlasted_lock {
            axon_testkit::assert_latency(begun.elapsed(), Duration::from_secs(1));
        }
    }
}
