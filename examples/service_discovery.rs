//! Services that find each other: an instance that dies disappears by itself.
//!
//! Each instance registers its name for as long as it runs, and comes back after an outage.
//! Every instance also watches the names.
//!
//! Run it with `cargo run --example service_discovery [directory]`.

use axon_core::{Cluster, Error, WatchChange, WatchEvent};
use axon_examples::{Lines, replica, start_processes};
use futures_util::StreamExt;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::mpsc::RecvTimeoutError;
use std::time::{Duration, Instant};

/// How long an instance that has died is still listed.
const TTL: Duration = Duration::from_secs(2);
/// Longer than a cluster needs to start on a busy machine.
const DEADLINE: Duration = Duration::from_mins(1);

/// Registers this instance, and prints the number of instances whenever they change.
async fn serve(replica: &Cluster) -> Result<(), Error> {
    let store = replica.store();
    let name = replica.status()?.name;
    let _registration = store.register(format!("services/web/{name}"), name, TTL).await?;

    let mut instances = BTreeSet::new();
    let mut watcher = store.prefix("services/web/").watch().with_initial_state().start().await?;
    while let Some(event) = watcher.next().await {
        let WatchEvent::Batch { changes, .. } = event? else { continue };
        for change in changes {
            match change {
                WatchChange::Put { key_value, .. } => instances.insert(key_value.key),
                WatchChange::Delete { key, .. } => instances.remove(&key),
            };
        }
        println!("{}", instances.len());
    }
    Ok(())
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
