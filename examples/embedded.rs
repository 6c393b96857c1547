//! Three replicas in one process, connected over TCP on the loopback interface. A service on three
//! machines has the same code.
//!
//! A value written through one replica is read through another. Then one replica loses its disk,
//! and the other two continue until it is back.
//!
//! Run it with `cargo run --example embedded [directory]`.

use axon_core::{Cluster, Error};
use axon_examples::{free_addresses, wait_for_voters};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::timeout;

/// Longer than a join, a catch-up and a promotion take on a busy machine.
const DEADLINE: Duration = Duration::from_secs(30);

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let scratch = tempfile::tempdir()?;
    let root = std::env::args().nth(1).map_or_else(|| scratch.path().to_owned(), PathBuf::from);

    // Every replica gets the addresses of all. On separate machines they are known in advance.
    let members = free_addresses()?;
    let (one, two, three) = tokio::try_join!(
        start(&root, "one", &members[0], &members),
        start(&root, "two", &members[1], &members),
        start(&root, "three", &members[2], &members),
    )?;

    // Only at the first start. `axon-server create-cluster` does the same from outside.
    one.create_cluster(DEADLINE).await?;
    three.wait_ready(DEADLINE).await?;
    timeout(DEADLINE, wait_for_voters(&three, 3)).await??;

    let written = one.store().put("config/limit", "100").await?;
    let found = three.store().get("config/limit").await?.ok_or("the value must be there")?;
    println!(
        "written through one at revision {}, read through three: {:?}",
        written.revision, found.value
    );
    assert_eq!(found.value, "100");

    // One replica stops, after transferring leadership if it is the leader, and loses its disk.
    // Two of three replicas are still a majority.
    one.shutdown().await?;
    std::fs::remove_dir_all(root.join("one"))?;
    two.store().put("config/limit", "200").await?;
    let found = three.store().get("config/limit").await?.ok_or("the value must be there")?;
    println!("one is shut down; two and three continue: {:?}", found.value);
    assert_eq!(found.value, "200");

    // The same settings work for every start. With an empty disk the replica joins the others
    // again and catches up.
    let one = start(&root, "one", &members[0], &members).await?;
    one.wait_ready(DEADLINE).await?;
    let found = one.store().get("config/limit").await?.ok_or("the value must be there")?;
    println!("one is back: {:?}", found.value);
    assert_eq!(found.value, "200");

    for replica in [one, two, three] {
        replica.shutdown().await?;
    }
    Ok(())
}

async fn start(
    root: &Path,
    name: &str,
    address: &str,
    members: &[String],
) -> Result<Cluster, Error> {
    let builder = Cluster::builder().name(name).data_dir(root.join(name)).listen(address);
    builder.members(members).start().await
}
