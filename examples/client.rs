//! A program without a replica. Start a cluster with `make run`, then `cargo run --example client`.

use axon_core::{Error, Store};

#[tokio::main]
async fn main() -> Result<(), Error> {
    let store = Store::connect(["127.0.0.1:9000", "127.0.0.1:9010"]).await?;
    let visits = store.add("visits", 1).await?;
    println!("visit number {visits}");
    Ok(())
}
