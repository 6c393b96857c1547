//! Uses the crate `etcd-client` while the leader of the cluster is killed.
//!
//! usage: etcd-client-test ENDPOINT...

use etcd_client::{
    Client, Compare, CompareOp, LeaderKey, LockOptions, ProclaimOptions, PutOptions, ResignOptions,
    Txn, TxnOp, WatchOptions,
};
use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, BufReader, stdin};
use tokio::task::{LocalSet, spawn_local};
use tokio::time::{sleep, timeout};

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

/// Seconds that a lease lives without its client.
const TTL: i64 = 5;
const WAIT_MAX: Duration = Duration::from_secs(60);
const COUNTER: &str = "rust/counter";

/// Repeats a call while the cluster changes its leader.
async fn eventually<T>(
    mut call: impl AsyncFnMut() -> std::result::Result<T, etcd_client::Error>,
) -> T {
    loop {
        match call().await {
            Ok(done) => return done,
            Err(error) => eprintln!("again after {error}"),
        }
        sleep(Duration::from_millis(100)).await;
    }
}

/// Keeps a lease alive, over one stream after the other.
async fn keep_alive(client: Client, lease: i64) {
    loop {
        let mut client = client.lease_client();
        if let Ok((mut keeper, mut responses)) = client.keep_alive(lease).await {
            while keeper.keep_alive().await.is_ok() {
                match responses.message().await {
                    Ok(Some(response)) => assert!(response.ttl() > 0, "the lease has ended"),
                    _ => break,
                }
                sleep(Duration::from_secs(1)).await;
            }
        }
        sleep(Duration::from_millis(100)).await;
    }
}

/// Increments the counter, with compares of its revision, until `stopped`.
async fn count(client: Client, stopped: Arc<AtomicBool>) -> u64 {
    let mut kv = client.kv_client();
    while !stopped.load(Ordering::Relaxed) {
        let found = eventually(async || kv.get(COUNTER, None).await).await;
        let (revision, count) = match found.kvs() {
            [pair, ..] => (pair.mod_revision(), pair.value_str().unwrap().parse().unwrap()),
            [] => (0, 0),
        };
        let unchanged = Compare::mod_revision(COUNTER, CompareOp::Equal, revision);
        let put = TxnOp::put(COUNTER, (count + 1_u64).to_string(), None);
        // If it fails, it may have been applied: the next compare accounts for that.
        let _ = kv.txn(Txn::new().when([unchanged]).and_then([put])).await;
    }
    let found = eventually(async || kv.get(COUNTER, None).await).await;
    found.kvs()[0].value_str().unwrap().parse().unwrap()
}

async fn work(endpoints: Vec<String>) -> Result<()> {
    let mut client = Client::connect(&endpoints, None).await?;
    let lease = client.lease_grant(TTL, None).await?.id();
    let keeper = spawn_local(keep_alive(client.clone(), lease));
    client.put("rust/leased", "", Some(PutOptions::new().with_lease(lease))).await?;

    let lock = client.lock("rust/lock", Some(LockOptions::new().with_lease(lease))).await?;
    let next_lease = client.lease_grant(2 * WAIT_MAX.as_secs() as i64, None).await?.id();
    let mut next = client.lock_client();
    let next = spawn_local(async move {
        let options = LockOptions::new().with_lease(next_lease);
        eventually(async || next.lock("rust/lock", Some(options.clone())).await).await;
    });

    let elected = client.campaign("rust/election", "before", lease).await?;
    let leader: LeaderKey = elected.leader().ok_or("no leader")?.clone();

    let start = client.get(COUNTER, None).await?.header().ok_or("no header")?.revision() + 1;
    let stopped = Arc::new(AtomicBool::new(false));
    let counting = spawn_local(count(client.clone(), stopped.clone()));

    println!("kill the leader");
    BufReader::new(stdin()).read_line(&mut String::new()).await?;

    eventually(async || {
        let options = ProclaimOptions::new().with_leader(leader.clone());
        client.proclaim("after", Some(options)).await
    })
    .await;
    let current = eventually(async || client.leader("rust/election").await).await;
    assert_eq!(current.kv().ok_or("no leader")?.value(), b"after");
    // Longer than the lease would live without its client.
    sleep(Duration::from_secs(TTL as u64 + 1)).await;
    stopped.store(true, Ordering::Relaxed);
    let total = counting.await?;

    // The history has each increment once.
    let watch = WatchOptions::new().with_start_revision(start);
    let mut changes = eventually(async || client.watch(COUNTER, Some(watch.clone())).await).await;
    let mut seen = 0;
    while seen < total {
        let response = changes.message().await?.ok_or("the watch ended")?;
        for event in response.events() {
            seen += 1;
            assert_eq!(event.kv().ok_or("no pair")?.value_str()?, seen.to_string());
        }
    }

    assert!(!next.is_finished(), "the lock has two owners");
    eventually(async || client.unlock(lock.key()).await).await;
    next.await?;
    eventually(async || {
        client.resign(Some(ResignOptions::new().with_leader(leader.clone()))).await
    })
    .await;
    keeper.abort();
    eventually(async || client.lease_revoke(lease).await).await;
    assert!(eventually(async || client.get("rust/leased", None).await).await.kvs().is_empty());
    println!("{total} increments");
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let work = timeout(WAIT_MAX, work(std::env::args().skip(1).collect()));
    LocalSet::new().run_until(work).await?
}
