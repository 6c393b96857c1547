//! Services that find each other: an instance that dies disappears by itself.
//!
//! Each instance registers its name for as long as it runs, and comes back after an outage.
//! Every instance also follows the names with a live view, which catches up by itself.
//!
//! Run it with `cargo run --example service_discovery [directory]`.

use axon_core::{Cluster, Error};
use axon_examples::{Lines, replica, start_processes};
use futures_util::TryStreamExt;
use std::path::PathBuf;
use std::sync::mpsc::RecvTimeoutError;
use std::time::{Duration, Instant};

/// How long an instance that has died is still listed.
const TTL: Duration = Duration::from_secs(2);
/// Long enough to end the watches of a replica without a leader.
const OUTAGE: Duration = Duration::from_secs(6);
/// Longer than a cluster needs to start on a busy machine.
const DEADLINE: Duration = Duration::from_mins(1);

/// Registers this instance, and prints the number of instances whenever they change.
async fn serve(replica: &Cluster) -> Result<(), Error> {
    let services = replica.store().typed::<String>("services/web/");
    let name = replica.status()?.name;
    let _registration = services.register(&name, &name, TTL).await?;

    let instances = services.live().await?;
    let mut changes = instances.changes();
    loop {
        println!("{}", instances.len());
        changes.try_next().await?;
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    // The three instances are child processes, which run this same program.
    if let Some(replica) = replica().await? {
        return Ok(serve(&replica).await?);
    }

    let scratch = tempfile::tempdir()?;
    let root = std::env::args().nth(1).map_or_else(|| scratch.path().to_owned(), PathBuf::from);
    let (mut processes, counts) = start_processes(&root)?;

    wait_for_count(&counts, 3)?;
    println!("three instances are registered");

    // First one instance is paused for longer than its TTL. Then the last one loses its quorum.
    processes[1].signal("STOP")?;
    wait_for_count(&counts, 2)?;
    processes[0].signal("STOP")?;
    tokio::time::sleep(OUTAGE).await;

    processes[..2].iter().try_for_each(|process| process.signal("CONT"))?;
    wait_for_count(&counts, 3)?;
    println!("all three are back after an outage of {OUTAGE:?}");

    let killed = Instant::now();
    drop(processes.remove(0));
    wait_for_count(&counts, 2)?;
    println!("one was killed, and disappeared after {:?}", killed.elapsed());
    Ok(())
}

/// Waits until the last of the three processes prints that it sees `count` instances.
fn wait_for_count(counts: &Lines, count: usize) -> Result<(), RecvTimeoutError> {
    loop {
        let (process, line) = counts.recv_timeout(DEADLINE)?;
        if process == 2 && line == count.to_string() {
            return Ok(());
        }
    }
}
