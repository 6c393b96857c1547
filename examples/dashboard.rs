//! A web service with an embedded replica, and with Axon's dashboard, HTTP API and metrics below
//! `/axon`.
//!
//! ```text
//! export AXON_TOKEN=$(openssl rand -hex 32)
//! cargo run --example dashboard ./data 127.0.0.1:8000
//! ```
//!
//! Then open <http://127.0.0.1:8000/axon>, and sign in with that token. Ctrl-C stops the service.

use axon_core::{Cluster, Store};
use axon_server::{BearerToken, Options};
use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::get;
use std::net::SocketAddr;
use tokio::net::TcpListener;

/// The service's own page.
async fn home(State(store): State<Store>) -> Result<String, StatusCode> {
    let visits = store.add("site/visits", 1).await.map_err(|_| StatusCode::SERVICE_UNAVAILABLE)?;
    Ok(format!("You are visitor {visits}.\n"))
}

async fn interrupted() {
    let _ = tokio::signal::ctrl_c().await;
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut arguments = std::env::args().skip(1);
    let usage = "usage: dashboard DIRECTORY ADDRESS";
    let directory = arguments.next().ok_or(usage)?;
    let address = arguments.next().ok_or(usage)?;

    let token = std::env::var("AXON_TOKEN").ok().and_then(|text| BearerToken::new(&text));
    let token = token.ok_or("set AXON_TOKEN to at least 16 random characters")?;

    let replica = Cluster::open(directory).await?;
    let app = Router::new().route("/", get(home)).with_state(replica.store());

    let options = Options { token: Some(token), ..Options::default() };
    let axon = axon_server::router(&replica, options, interrupted());
    let app = app.nest_service("/axon", axon);

    let listener = TcpListener::bind(address).await?;
    println!("the dashboard is at http://{}/axon", listener.local_addr()?);
    let service = app.into_make_service_with_connect_info::<SocketAddr>();
    axum::serve(listener, service).with_graceful_shutdown(interrupted()).await?;
    Ok(replica.shutdown().await?)
}
