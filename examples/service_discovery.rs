//! Services that find each other: an instance that dies disappears by itself.
//!
//! Each instance registers its name with a lease, which it keeps alive for as long as it runs. Everybody else
//! watches the names. Run it with `cargo run --example service_discovery [directory]`.

use axon_core::{Cluster, Error, WatchChange, WatchEvent};
use axon_examples::{replica, start_processes};
use futures_util::StreamExt;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// How long an instance that has died is still listed.
const TTL: Duration = Duration::from_secs(2);
/// Longer than a cluster needs to start on a busy machine.
const DEADLINE: Duration = Duration::from_mins(1);

/// Registers this instance, and prints all that are registered whenever they change.
async fn serve(replica: &Cluster) -> Result<(), Error> {
    let store = replica.store();
    let name = replica.status()?.name;
    let lease = store.lease(TTL).await?;
    store.put(format!("services/web/{name}"), name).lease(&lease).await?;

    let mut instances = BTreeSet::new();
    let mut changes = store.prefix("services/web/").watch().with_initial_state().start().await?;
    while let Some(event) = changes.next().await {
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
    if let Some(replica) = replica().await? {
        return Ok(serve(&replica).await?);
    }
    let scratch = tempfile::tempdir()?;
    let root = std::env::args().nth(1).map_or_else(|| scratch.path().to_owned(), PathBuf::from);
    let (mut processes, counts) = start_processes(&root)?;

    // The last process sees all three instances.
    while counts.recv_timeout(DEADLINE)? != (2, "3".into()) {}
    println!("three instances are registered");
    let killed = Instant::now();
    drop(processes.remove(0));
    while counts.recv_timeout(DEADLINE)? != (2, "2".into()) {}
    println!("one was killed, and disappeared after {:?}", killed.elapsed());
    Ok(())
}
