//! A work queue with leased claims, tested while replicas crash and the network fails.
//!
//! A worker claims a job with a key that expires, so the job of a worker that dies is claimed again. A job may run more
//! than once, but only one result is recorded. Run it with `cargo run --example work_queue`.

use axon_core::testing::TestCluster;
use axon_core::{Error, KeyValue, Store, Typed};
use futures_util::future::try_join_all;
use std::time::Duration;

/// How long a worker has for a job.
const CLAIM_TTL: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(100);
const JOBS: u64 = 40;
const WORKERS: usize = 6;

struct Queue {
    store: Store,
    /// The numbers that wait to be squared.
    jobs: Typed<u64>,
    /// The worker of each job that is being worked on.
    claims: Typed<usize>,
}

impl Queue {
    fn new(store: Store) -> Self {
        Self { jobs: store.typed("jobs/"), claims: store.typed("claims/"), store }
    }

    /// Claims the first job that nobody works on.
    async fn claim(&self, worker: usize) -> Result<Option<KeyValue<u64>>, Error> {
        self.store
            .transact(async |tx| {
                for job in tx.typed(&self.jobs).scan(2 * WORKERS).await? {
                    if tx.typed(&self.claims).get(&job.key).await?.is_none() {
                        tx.typed(&self.claims).put(&job.key, &worker)?.ttl(CLAIM_TTL);
                        return Ok(Some(job));
                    }
                }
                Ok(None)
            })
            .await
    }

    /// Records the result and removes the job, unless `worker` has lost its claim.
    async fn complete(&self, worker: usize, job: &[u8], result: i64) -> Result<(), Error> {
        self.store
            .transact(async |tx| {
                if tx.typed(&self.claims).get(job).await? == Some(worker) {
                    tx.typed(&self.jobs).delete(job);
                    tx.typed(&self.claims).delete(job);
                    tx.add("total", result)?;
                }
                Ok(())
            })
            .await
    }

    /// Does one job, if there is one to claim. Returns whether jobs are left.
    async fn work(&self, worker: usize) -> Result<bool, Error> {
        let job = self.claim(worker).await?;
        tokio::time::sleep(PAUSE).await;
        if let Some(job) = job {
            self.complete(worker, &job.key, job.value.pow(2).cast_signed()).await?;
        }
        Ok(self.store.prefix("jobs/").count().await?.count > 0)
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let cluster = TestCluster::start().await?;
    let queue = Queue::new(cluster.store(0));
    try_join_all((1..=JOBS).map(|number| queue.jobs.put(format!("{number:04}"), &number))).await?;

    let chaos = cluster.chaos(1);
    let workers = (0..WORKERS).map(|worker| {
        let cluster = cluster.clone();
        tokio::spawn(async move {
            // A worker that fails starts over, like a process that is restarted. Its claim expires.
            while Queue::new(cluster.store(worker % 3)).work(worker).await != Ok(false) {
                tokio::time::sleep(PAUSE).await;
            }
        })
    });
    try_join_all(workers).await?;
    let faults = chaos.stop().await?;

    let total = cluster.store(0).typed::<u64>("").get("total").await?;
    assert_eq!(total, Some((1..=JOBS).map(|number| number * number).sum()), "after {faults:?}");
    println!("each of {JOBS} jobs is counted once, although:\n{}", faults.join("\n"));
    Ok(())
}
