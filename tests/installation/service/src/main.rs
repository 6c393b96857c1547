//! A service that serves its embedded replica at the address in its first argument.

use axon_core::Cluster;
use axon_server::Options;

#[tokio::main]
async fn main() -> Result<(), axon_core::Error> {
    let address = std::env::args().nth(1).expect("usage: service ADDRESS");
    let builder = Cluster::builder().data_dir("service-data").init();
    let server = axon_server::start(builder, address, Options::default()).await?;
    Err(server.replica().stopped().await)
}
