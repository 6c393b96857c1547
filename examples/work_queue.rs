//! A work queue with leased claims, tested while replicas crash and the network fails.
//!
//! A worker claims a job with a key that expires, so the job of a worker that dies is claimed
//! again. A job may run more than once, but only one result is recorded. Run it with
//! `cargo run --example work_queue`; with `--release -- measure` it counts the jobs of a second.

use axon_core::testing::TestCluster;
use axon_core::{Cluster, Error, Store, Transacted, Transaction, Typed, WatchEvent};
use futures_util::StreamExt;
use futures_util::future::try_join_all;
use serde::{Deserialize, Serialize};
use std::time::{Duration, Instant};

/// How long a worker has for a job.
const CLAIM_TTL: Duration = Duration::from_secs(2);
/// How many of the oldest jobs a worker chooses from. More than there are workers.
const CHOICES: usize = 40;

#[derive(Clone)]
struct Queue {
    store: Store,
    /// The numbers that wait to be squared, by the id of their job. Later jobs have higher ids.
    jobs: Typed<i64, u64>,
    /// The worker of each job that is being worked on.
    claims: Typed<usize, u64>,
}

#[derive(Serialize, Deserialize)]
struct Job {
    id: u64,
    number: i64,
}

/// What a worker has found in the queue.
#[derive(Serialize, Deserialize)]
enum Found {
    Claimed(Job),
    AllTaken,
    Empty,
}

impl Queue {
    fn new(store: Store) -> Self {
        let jobs = store.typed("queue/jobs/").keys();
        let claims = store.typed("queue/claims/").keys();
        Self { store, jobs, claims }
    }

    /// Claims a job that nobody works on. Waits while all are claimed; returns `None` if there are
    /// none.
    async fn claim(&self, worker: usize) -> Result<Option<Job>, Error> {
        loop {
            let claiming = async |tx: &Transaction| self.try_claim(tx, worker).await;
            let Transacted { result, revision, .. } =
                self.store.transact_with_revision(claiming).await?;

            match result {
                Found::Claimed(job) => return Ok(Some(job)),
                Found::Empty => return Ok(None),
                Found::AllTaken => {}
            }

            // All jobs are claimed. Wait for the next change: a new job, or the end of a claim.
            let watch = self.store.prefix("queue/").watch().from(revision.next());
            let mut events = watch.start().await?;
            while let Some(WatchEvent::Progress { .. }) = events.next().await.transpose()? {}
        }
    }

    /// Claims one of the oldest jobs.
    ///
    /// It always reads from the start of the queue. Jobs are not necessarily committed in the order
    /// of their ids, so continuing after the last job would skip some of them.
    async fn try_claim(&self, tx: &Transaction, worker: usize) -> Result<Found, Error> {
        // Looking around must not conflict with the workers that take other jobs.
        let mut free = tx.untracked().read(self.jobs.range(..).limit(CHOICES)).await?;
        let claims = tx.untracked().read(self.claims.range(..)).await?;
        if free.is_empty() {
            return Ok(Found::Empty);
        }

        free.retain(|job| claims.iter().all(|claim| claim.key != job.key));
        if free.is_empty() {
            return Ok(Found::AllTaken);
        }

        // Workers that look at the same time choose different jobs.
        let job = &free[worker % free.len()];

        // These reads do conflict, if another worker claims or completes the same job.
        tx.typed(&self.jobs).get(job.key).await?;
        tx.typed(&self.claims).get(job.key).await?;
        tx.typed(&self.claims).put(job.key, &worker)?.ttl(CLAIM_TTL);
        Ok(Found::Claimed(Job { id: job.key, number: job.value }))
    }

    /// Records the result and removes the job, unless `worker` has lost its claim.
    async fn complete(&self, worker: usize, job: u64, result: i64) -> Result<(), Error> {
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

    /// Does jobs that take `time` each, until none is left.
    async fn work(&self, worker: usize, time: Duration) -> Result<(), Error> {
        while let Some(Job { id, number }) = self.claim(worker).await? {
            if !time.is_zero() {
                tokio::time::sleep(time).await;
            }
            self.complete(worker, id, number * number).await?;
        }
        Ok(())
    }

    /// Adds the jobs for the numbers 1 to `jobs`.
    async fn fill(&self, jobs: i64) -> Result<(), Error> {
        try_join_all((1..=jobs).map(|number| self.jobs.put(number.cast_unsigned(), &number)))
            .await?;
        Ok(())
    }
}

type Outcome = Result<(), Box<dyn std::error::Error>>;

#[tokio::main]
async fn main() -> Outcome {
    if std::env::args().nth(1).as_deref() == Some("measure") {
        measure().await
    } else {
        survive().await
    }
}

/// Runs workers through crashes and partitions, and checks that each job is counted once.
async fn survive() -> Outcome {
    const JOBS: i64 = 40;
    const WORKERS: usize = 6;
    const JOB_TIME: Duration = Duration::from_millis(100);

    let cluster = TestCluster::start().await?;
    Queue::new(cluster.store(0)).fill(JOBS).await?;

    let seed = 1;
    let chaos = cluster.chaos(seed);
    let workers = (0..WORKERS).map(|worker| {
        let queue = Queue::new(cluster.store(worker % 3));
        tokio::spawn(async move {
            // After an error its claim expires, and the job is done again.
            while queue.work(worker, JOB_TIME).await.is_err() {
                tokio::time::sleep(JOB_TIME).await;
            }
        })
    });
    try_join_all(workers).await?;
    let faults = chaos.stop().await?;

    let total = cluster.store(0).typed::<i64>("").get("total").await?;
    assert_eq!(total, Some((1..=JOBS).map(|number| number * number).sum()), "after {faults:?}");
    println!("each of {JOBS} jobs is counted once, although:\n{}", faults.join("\n"));
    Ok(())
}

/// Prints how many jobs without any work pass through a replica on this machine's disk.
async fn measure() -> Outcome {
    const JOBS: i64 = 3_000;

    for workers in [1, 4, 16] {
        let directory = tempfile::tempdir()?;
        let cluster = Cluster::open(directory.path()).await?;
        let queue = Queue::new(cluster.store());
        queue.fill(JOBS).await?;

        let begun = Instant::now();
        let tasks = (0..workers).map(|worker| {
            let queue = queue.clone();
            tokio::spawn(async move { queue.work(worker, Duration::ZERO).await })
        });
        for result in try_join_all(tasks).await? {
            result?;
        }

        let rate = JOBS as f64 / begun.elapsed().as_secs_f64();
        println!("{workers:2} workers: {rate:.0} jobs a second");
        cluster.shutdown().await?;
    }
    Ok(())
}
