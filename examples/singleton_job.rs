//! A job that runs in one of several processes at a time, and moves to another one when its process
//! dies.
//!
//! Each process waits for the same lock, and the holder does the job until it is killed. No clock
//! can rule out that a former holder goes on for a moment. So each holder has a *fencing token*,
//! which is higher than those before it, and its writes are rejected once it has lost the lock.
//!
//! Run it with `cargo run --example singleton_job [directory]`.

use axon_core::{Error, Op, Store};
use axon_examples::{replica, start_processes};
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// How long the job pauses at most when its process dies.
const TTL: Duration = Duration::from_secs(2);
/// Longer than a cluster needs to start on a busy machine.
const DEADLINE: Duration = Duration::from_mins(1);

/// Does the job whenever this process has the lock, and prints each fencing token.
async fn work(store: &Store) -> Result<(), Error> {
    loop {
        let lock = store.lock("jobs/report").ttl(TTL).await?;
        println!("{}", lock.token());
        for page in 1.. {
            let write = Op::put("report", format!("page {page}"));
            if !lock.txn().then([write]).commit().await?.succeeded {
                break; // Another process has the lock now.
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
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
