//! Feature flags in several processes. Each has a replica, so it answers from memory, accepts
//! changes, and can be stopped at any time.
//!
//! The arguments are the number of the process, its data directory, its HTTP address, and the peer
//! addresses of all replicas. Run this, and the same with 1 and 2:
//!
//! ```text
//! cargo run --example feature_flags 0 ./data0 127.0.0.1:8000 127.0.0.1:700{0,1,2}
//! ```
//!
//! At the first start, create their cluster with `axon-server create-cluster --members
//! 127.0.0.1:7000`.

use axon_core::{Cluster, Error, Live, Typed};
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::{get, put};
use axum::{Json, Router};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

#[derive(Clone, Serialize, Deserialize)]
struct Flag {
    percent: u8,
}

#[derive(Clone)]
struct Flags {
    stored: Typed<Flag>,
    live: Live<Flag>,
}

impl Flags {
    async fn open(cluster: &Cluster) -> Result<Self, Error> {
        let stored = cluster.store().typed::<Flag>("flags/");
        Ok(Self { live: stored.live().await?, stored })
    }

    /// Reads only memory: the map follows the store by itself.
    fn is_on(&self, name: &str, user: u32) -> Result<bool, Error> {
        Ok(self.live.get(name)?.is_some_and(|flag| user % 100 < u32::from(flag.percent)))
    }
}

async fn is_on(
    State(flags): State<Flags>,
    Path((name, user)): Path<(String, u32)>,
) -> Result<Json<bool>, (StatusCode, String)> {
    match flags.is_on(&name, user) {
        Ok(is_on) => Ok(Json(is_on)),
        Err(invalid) => Err((StatusCode::INTERNAL_SERVER_ERROR, invalid.to_string())),
    }
}

async fn set(
    State(flags): State<Flags>,
    Path(name): Path<String>,
    Json(flag): Json<Flag>,
) -> Result<StatusCode, (StatusCode, String)> {
    match flags.stored.put(name, &flag).await {
        Ok(_) => Ok(StatusCode::NO_CONTENT),
        Err(error) => Err((StatusCode::SERVICE_UNAVAILABLE, error.to_string())),
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [number, data_dir, http, members @ ..] = &args[..] else { return Err("see above".into()) };

    let cluster = Cluster::builder()
        .name(format!("flags-{number}"))
        .data_dir(data_dir)
        .listen(&members[number.parse::<usize>()?])
        .members(members)
        .start()
        .await?;
    cluster.wait_ready(Duration::from_mins(1)).await?;

    let flags = Flags::open(&cluster).await?;
    let routes = Router::new()
        .route("/flags/{name}", put(set))
        .route("/flags/{name}/{user}", get(is_on))
        .with_state(flags);

    let listener = tokio::net::TcpListener::bind(http).await?;
    let mut terminate = signal(SignalKind::terminate())?;
    let stopping = async move { _ = terminate.recv().await };
    axum::serve(listener, routes).with_graceful_shutdown(stopping).await?;
    Ok(cluster.shutdown_within(Duration::from_secs(8)).await?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use axon_core::testing::TestCluster;

    #[tokio::test]
    async fn flags_can_be_changed_without_the_first_replica() -> Result<(), Error> {
        let cluster = TestCluster::start().await?;
        let one = Flags::open(&cluster.replica(1)).await?;
        let two = Flags::open(&cluster.replica(2)).await?;

        cluster.isolate(0);
        let written = one.stored.put("dark", &Flag { percent: 50 }).await?;
        two.live.barrier(written.revision).await?;
        assert!(two.is_on("dark", 49)? && !two.is_on("dark", 50)?);
        Ok(())
    }
}
