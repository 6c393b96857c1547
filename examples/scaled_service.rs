//! A service that an orchestrator may scale and deploy at will. Every process runs the same code
//! and holds a replica. Three of the replicas vote, and the others stand by.
//!
//! `POST /visits` increments a counter, and `GET /job` tells whether this process runs the job that
//! only one of them may run. The environment has the settings:
//!
//! * `POD_NAME` and `POD_IP`: the name and the address of this process.
//! * `PEERS`: a DNS name that resolves to all processes.
//! * `DATA_DIR`: a directory, which may be empty at each start.
//! * `CLUSTER_SECRET`: a random text, the same in all processes.
//! * `VOTERS`: the number of voters, if it is not three. Deploy a lower number before you scale a
//!   running cluster below three processes.
//! * `CLUSTER_VERSION`: the cluster version to upgrade to, if any. Set it once you no longer need to
//!   roll back to a release with an older Axon.
//!
//! Run it once with the argument `init`, which creates the cluster in `DATA_DIR` and exits.
//! `docs/scaling.md` explains how to deploy it.

use axon_core::config::Secret;
use axon_core::{Cluster, Error, Store};
use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::{get, post};
use std::env;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

type Response<T> = Result<T, (StatusCode, String)>;

fn respond<T>(result: Result<T, Error>) -> Response<T> {
    result.map_err(|error| (StatusCode::SERVICE_UNAVAILABLE, error.to_string()))
}

async fn visit(State(replica): State<Cluster>) -> Response<String> {
    let visits = respond(replica.store().add("visits", 1).await)?;
    Ok(visits.to_string())
}

async fn ready(State(replica): State<Cluster>) -> Response<()> {
    respond(replica.readiness())
}

/// Takes turns at the job with the other processes, and publishes whether this one has it.
async fn run_job(store: Store, has_job: watch::Sender<bool>) {
    loop {
        let Ok(lock) = store.lock("job").await else {
            // The replica is still joining, or has no quorum.
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        };

        has_job.send_replace(true);
        lock.lost().await;
        has_job.send_replace(false);
    }
}

/// Raises the cluster version to `version`, as soon as all replicas support it.
async fn finish_upgrade(replica: Cluster, version: u16) {
    loop {
        match replica.upgrade_status() {
            Ok(status) if status.current >= version => break,
            Ok(status) if status.target == version && status.obstacles.is_empty() => {
                // The next round tells whether this has succeeded.
                let _ = replica.finish_upgrade().await;
            }
            // A replica is unreachable or runs an older Axon, or this one is still joining.
            _ => {}
        }
        tokio::time::sleep(Duration::from_secs(5)).await;
    }
    println!("the upgrade to cluster version {version} is finished");
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut terminate = signal(SignalKind::terminate())?;
    let ip = env::var("POD_IP")?;
    let builder = Cluster::builder()
        .name(env::var("POD_NAME")?)
        .data_dir(env::var("DATA_DIR")?)
        .listen(format!("{ip}:7000"))
        .secret(Secret::new(env::var("CLUSTER_SECRET")?)?)
        .join([format!("{}:7000", env::var("PEERS")?)]);
    let builder = match env::var("VOTERS") {
        Ok(voters) => builder.voters(voters.parse()?),
        Err(_) => builder,
    };

    if env::args().nth(1).as_deref() == Some("init") {
        println!("created cluster {}", builder.create_cluster().await?);
        return Ok(());
    }

    let replica = builder.start().await?;
    let (job_sender, has_job) = watch::channel(false);
    tokio::spawn(run_job(replica.store(), job_sender));
    if let Ok(version) = env::var("CLUSTER_VERSION") {
        tokio::spawn(finish_upgrade(replica.clone(), version.parse()?));
    }

    let routes = Router::new()
        .route("/readyz", get(ready))
        .route("/visits", post(visit))
        .route("/job", get(move || async move { has_job.borrow().to_string() }))
        .with_state(replica.clone());
    let listener = TcpListener::bind(format!("{ip}:8000")).await?;
    let stopping = async move { _ = terminate.recv().await };

    tokio::select! {
        served = axum::serve(listener, routes).with_graceful_shutdown(stopping) => served?,
        cause = replica.stopped() => return Err(cause.into()),
    }
    Ok(replica.shutdown().await?)
}
