//! Grows a single replica to three: a store that started in one process without a network becomes a
//! cluster, and all replicas have its data.
//!
//! The guide quotes `grow`. Run it with `cargo run --example grow [directory]`.

use axon_core::{Cluster, Error};
use axon_examples::wait_for_voters;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::timeout;

/// Longer than a join, a catch-up and a promotion take on a busy machine.
const DEADLINE: Duration = Duration::from_secs(30);

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let scratch = tempfile::tempdir()?;
    let root = std::env::args().nth(1).map_or_else(|| scratch.path().to_owned(), PathBuf::from);

    let replicas = grow(&root).await?;
    timeout(DEADLINE, wait_for_voters(&replicas[2], 3)).await??;

    for replica in &replicas {
        let found = replica.store().get("since").await?.ok_or("the value must be there")?;
        assert_eq!(found.value, "the first day");
    }
    println!("all three replicas have the data of the first one");

    for replica in replicas {
        replica.shutdown().await?;
    }
    Ok(())
}

async fn grow(root: &Path) -> Result<Vec<Cluster>, Error> {
    let alone = Cluster::open(root.join("orders-1")).await?;
    alone.store().put("since", "the first day").await?;
    alone.shutdown().await?;

    // The same directory, now with a name and a listen address.
    let first = Cluster::builder()
        .name("orders-1")
        .data_dir(root.join("orders-1"))
        .listen("127.0.0.1:0")
        .start()
        .await?;
    first.wait_ready(DEADLINE).await?;
    let address = first.members()?.swap_remove(0).member.peer_address;

    let mut replicas = vec![first];
    for name in ["orders-2", "orders-3"] {
        let joining = Cluster::builder().name(name).data_dir(root.join(name));
        let joined = joining.listen("127.0.0.1:0").join([&address]).start().await?;
        joined.wait_ready(DEADLINE).await?;
        replicas.push(joined);
    }
    Ok(replicas)
}
