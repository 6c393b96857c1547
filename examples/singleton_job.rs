//! A job that runs in one of several processes at a time, and moves to another one when its process
//! dies or its runtime is blocked.
//!
//! Each process campaigns in the same election, and the leader does the job. No clock can rule out
//! that a former leader goes on for a moment. So each term has a *fencing token*, which is higher
//! than those before it, and its writes are rejected once the term has ended.
//!
//! Run it with `cargo run --example singleton_job [directory]`.

use axon_core::{Error, Store, Transaction};
use axon_examples::{replica, start_processes};
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// How long the job pauses at most when its process dies.
const TTL: Duration = Duration::from_secs(2);
/// Longer than a cluster needs to start on a busy machine.
const DEADLINE: Duration = Duration::from_mins(1);

/// Does the job whenever this process leads, and prints each fencing token.
async fn work(store: &Store) -> Result<(), Error> {
    let election = store.election("jobs/report").ttl(TTL);
    let reporting = election.run(std::process::id().to_string(), async |term| {
        println!("{}", term.token());
        loop {
            let count_page = async |tx: &Transaction| {
                term.fence(tx).await?;
                tx.add("report/pages", 1)
            };
            store.transact(count_page).await?;
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
    reporting.await
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    // The three workers are child processes, which run this same program.
    if let Some(replica) = replica().await? {
        return Ok(work(&replica.store()).await?);
    }

    let scratch = tempfile::tempdir()?;
    let root = std::env::args().nth(1).map_or_else(|| scratch.path().to_owned(), PathBuf::from);
    let (mut processes, holders) = start_processes(&root)?;

    let (first, token) = holders.recv_timeout(DEADLINE)?;
    println!("process {first} does the job, with the token {token}");
    let first_token: u64 = token.parse()?;

    // Dropping a process kills it.
    let killed = Instant::now();
    drop(processes.remove(first));

    let (next, token) = holders.recv_timeout(DEADLINE)?;
    println!("process {first} was killed; {next} continues after {:?}", killed.elapsed());
    assert!(next != first && token.parse::<u64>()? > first_token);
    Ok(())
}
