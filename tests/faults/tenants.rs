//! Two users share a cluster, and one of them does its worst.

use crate::TestRun;
use crate::cli::axon;
use crate::limits::{add_users, noise, text};
use axon_core::{Error, Op, Store};
use axon_testkit::ensure;
use axon_testkit::harness::Check;
use axon_testkit::harness::cluster::{NODES, Setup, write_secret};
use futures_util::future::join_all;
use serde_json::json;
use std::time::{Duration, Instant};

/// What the greedy user sends, over and over.
#[derive(Debug, Clone, Copy)]
enum Abuse {
    /// Empty transactions, each under a new idempotency key.
    IdempotencyKeys,
    /// The largest results that `transact` can store with such a key.
    Results,
    Leases,
    NewKeys,
    /// Large values under one key, which fill the history.
    Overwrites,
}

impl Abuse {
    /// Each kind, with the number of its calls that are in flight at each node.
    const ALL: [(Self, usize); 5] = [
        (Self::IdempotencyKeys, 200),
        (Self::Results, 20),
        (Self::Leases, 50),
        (Self::NewKeys, 2),
        (Self::Overwrites, 1),
    ];

    async fn send(self, store: &Store) -> Result<(), Error> {
        let unique = format!("{:032x}", rand::random::<u128>());
        match self {
            Self::IdempotencyKeys => {
                store.with_idempotency_key(unique)?.txn().commit().await.map(drop)
            }
            Self::Results => {
                let result = "x".repeat(axon_core::limits::RESULT_BYTES_MAX - 2);
                let once = store.with_idempotency_key(unique)?;
                let transact = once.transact(async |transaction| {
                    transaction.put("greedy/result", "");
                    Ok::<_, Error>(result.clone())
                });
                transact.await.map(drop)
            }
            Self::Leases => store.leases().grant(None, Duration::from_hours(24)).await.map(drop),
            Self::NewKeys => {
                let put = |number| Op::put(format!("greedy/{unique}/{number}"), noise(400));
                store.txn().then((0..500).map(put)).commit().await.map(drop)
            }
            Self::Overwrites => store.put("greedy/one", vec![b'x'; 1 << 20]).await.map(drop),
        }
    }

    /// Returns how many calls were applied until `ends`.
    async fn repeat(self, store: &Store, ends: Instant) -> usize {
        let mut applied = 0;
        while Instant::now() < ends {
            applied += usize::from(self.send(store).await.is_ok());
        }
        applied
    }
}

pub async fn run(run: &TestRun) -> Check<String> {
    let home = tempfile::tempdir_in(run.directory()).map_err(text)?;
    write_secret(&home.path().join("secret"))?;
    let secret = format!("--secret-file={}/secret", home.path().display());

    run.on(Setup::with_args(&[&secret]), async |cluster| {
        // So that a short run meets these limits, too.
        let limits = json!({ "idempotency_bytes": 16 << 20, "leases_per_user": 10_000 });
        cluster.change_settings(&limits).await?;

        let set_quota = ["quota", "set", "greedy/", "--bytes=50MiB"];
        let output = axon(cluster.nodes[0].address(), &set_quota)?.output().await.map_err(text)?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

        let [greedy, modest] =
            add_users(cluster, [("greedy", "greedy/"), ("modest", "modest/")]).await?;
        let ends = Instant::now() + run.time();

        let greedy = &greedy;
        let abuses = Abuse::ALL.map(|(abuse, tasks)| async move {
            let tasks = (0..tasks * NODES).map(|task| abuse.repeat(&greedy[task % NODES], ends));
            format!("{} {abuse:?}", join_all(tasks).await.iter().sum::<usize>())
        });
        let (applied, worked) = tokio::join!(join_all(abuses), work(&modest, ends));

        Ok(format!("{}, beside {}", worked?, applied.join(", ")))
    })
    .await
}

/// Holds a lock, and adds under idempotency keys until `ends`. Then repeats each add at another
/// node.
async fn work(stores: &[Store], ends: Instant) -> Check<String> {
    let lock = stores[0].lock("modest/lock").await.map_err(text)?;
    let add = async |number: usize, node: usize| {
        let once = stores[node % NODES].with_idempotency_key(number.to_string()).map_err(text)?;
        once.add("modest/counter", 1).await.map_err(|error| format!("an add failed: {error}"))
    };

    let mut sums = Vec::new();
    let mut slowest = Duration::ZERO;
    while Instant::now() < ends {
        let begun = Instant::now();
        sums.push(add(sums.len(), sums.len()).await?);
        slowest = slowest.max(begun.elapsed());
        tokio::time::sleep(Duration::from_millis(50)).await;
    }

    for (number, first) in sums.iter().enumerate() {
        let again = add(number, number + 1).await?;
        ensure!(again == *first, "add {number} was applied twice: {first:?}, then {again:?}");
    }

    let fenced = lock.txn().commit().await.map_err(text)?;
    ensure!(fenced.succeeded, "the lock was lost");
    Ok(format!("none of {} adds failed or was applied twice, slowest {slowest:.0?}", sums.len()))
}
