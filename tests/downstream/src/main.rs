//! A service with an embedded replica, and with other versions of Axon's dependencies than Axon uses.

use axum::Router;
use axum::routing::get;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    tracing_subscriber::fmt().init();
    let own: openraft::Config = openraft::Config::default().validate()?;
    println!("its own openraft 0.9 has heartbeats of {} ms", own.heartbeat_interval);
    let encoded = bincode::serialize(&rand::random::<u64>())?;
    let own = redb::Database::builder().create_with_backend(redb::backends::InMemoryBackend::new())?;
    drop((encoded, own));

    let directory = std::env::args().nth(1).ok_or("usage: axon-downstream DIRECTORY")?;
    let cluster = axon_core::Cluster::open(directory).await?;
    let visits = cluster.store().typed::<u64>("visits/");
    let routes: Router = Router::new().route(
        "/",
        get(async move || {
            let counted = visits.update_or_default("home", |count| *count += 1).await;
            counted.map_or_else(|error| error.to_string(), |count| count.to_string())
        }),
    );
    drop(routes);
    cluster.shutdown().await?;
    let listening = axon_core::Cluster::builder().in_memory().listen("127.0.0.1:0").init().start().await;
    assert!(listening.is_err_and(|error| error.to_string().contains("the `tcp` feature")));
    println!("a replica works next to them");
    Ok(())
}
