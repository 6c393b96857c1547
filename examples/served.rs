//! A process of a service whose embedded replica is served like a node: `axon`, etcdctl, Prometheus
//! and a browser reach it on port 9000.
//!
//! ```text
//! export AXON_TOKEN=$(cat token)
//! cargo run --example served orders-1 ./data ./secret orders-1:9001,orders-2:9001,orders-3:9001
//! ```
//!
//! The first argument is both the replica's name and the name of its machine. After the first
//! start, create the cluster with `axon-server create-cluster`. SIGTERM stops the process.

use axon_core::Cluster;
use axon_core::config::Secret;
use axon_server::{BearerToken, Options};
use tokio::signal::unix::{SignalKind, signal};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [host, directory, secret_file, members] = &arguments[..] else {
        return Err("usage: served HOST DIRECTORY SECRET_FILE MEMBERS".into());
    };
    let token = std::env::var("AXON_TOKEN").ok().and_then(|text| BearerToken::new(&text));
    let token = token.ok_or("set AXON_TOKEN to at least 16 random characters")?;
    let mut terminations = signal(SignalKind::terminate())?;

    let builder = Cluster::builder()
        .name(host)
        .data_dir(directory)
        .listen("0.0.0.0:9001")
        .advertise(format!("{host}:9001"))
        .members(members.split(','))
        .secret(Secret::new(&std::fs::read_to_string(secret_file)?)?);

    let options = Options { token: Some(token), ..Options::default() };
    let server = axon_server::start(builder, "0.0.0.0:9000", options).await?;
    let replica = server.replica();

    // A service would work with `replica.store()` here.
    tokio::select! {
        cause = replica.stopped() => return Err(cause.into()),
        _ = terminations.recv() => {}
    }
    Ok(server.shutdown().await?)
}
