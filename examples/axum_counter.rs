//! A web service with an embedded replica: counters that survive restarts, and can be incremented
//! through any replica.
//!
//! `POST /counters/{name}` increments a counter and returns the new value, and `GET` reads it. The
//! handler needs no lock and does not have to find the leader. It uses compare-and-swap to replace
//! the number that it has read, and retries if another request was faster.
//!
//! The example starts the service, calls it from twenty concurrent clients, and exits. Run it with
//! `cargo run --example axum_counter [directory]`.

use axon_core::{Cluster, Error, Expect, Store, Swap};
use axum::Router;
use axum::extract::{Path, State};
use axum::http::{Method, Request, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use bytes::Bytes;
use futures_util::future;
use http_body_util::{BodyExt, Empty};
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use std::net::SocketAddr;
use std::path::PathBuf;
use tokio::net::TcpListener;

/// An error of the store, as an HTTP response.
struct Failure(Error);

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self(error)
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let Self(error) = self;
        let status = if error.is_retryable() {
            StatusCode::SERVICE_UNAVAILABLE
        } else {
            StatusCode::INTERNAL_SERVER_ERROR
        };
        (status, error.to_string()).into_response()
    }
}

fn key(name: &str) -> String {
    format!("counters/{name}")
}

/// Parses a stored count. It is stored as text, so that people can read it.
fn parse_count(value: &[u8]) -> u64 {
    std::str::from_utf8(value).ok().and_then(|text| text.parse().ok()).unwrap_or(0)
}

async fn read(State(store): State<Store>, Path(name): Path<String>) -> Result<String, Failure> {
    let found = store.get(key(&name)).await?;
    Ok(found.map_or(0, |stored| parse_count(&stored.value)).to_string())
}

async fn add(State(store): State<Store>, Path(name): Path<String>) -> Result<String, Failure> {
    let mut found = store.get(key(&name)).await?;
    loop {
        let (next, expected) = match &found {
            None => (1, Expect::Absent),
            Some(stored) => {
                (parse_count(&stored.value) + 1, Expect::ModRevision(stored.mod_revision))
            }
        };

        match store.put_if(key(&name), expected, next.to_string()).await? {
            Swap::Done(_) => return Ok(next.to_string()),
            // Another request was faster: try again with its value.
            Swap::Conflict(current) => found = current,
        }
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let scratch = tempfile::tempdir()?;
    let path = std::env::args().nth(1).map_or_else(|| scratch.path().join("data"), PathBuf::from);
    let replica = Cluster::open(&path).await?;

    let service =
        Router::new().route("/counters/{name}", get(read).post(add)).with_state(replica.store());
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;

    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let serving = axum::serve(listener, service).with_graceful_shutdown(async {
        let _ = stopped.await;
    });
    let serving = tokio::spawn(serving.into_future());
    println!("serving http://{address}/counters/{{name}}");

    let adding = (0..20).map(|_| call(address, Method::POST, "visits"));
    let mut answers = future::try_join_all(adding).await?;
    answers.sort_unstable();
    println!("20 concurrent calls returned {answers:?}");
    assert_eq!(answers, (1..=20).collect::<Vec<_>>(), "every call is counted exactly once");

    let read = call(address, Method::GET, "visits").await?;
    println!("the counter is {read}");
    assert_eq!(read, 20);

    let _ = stop.send(());
    serving.await??;
    replica.shutdown().await?;

    let restarted = Cluster::open(&path).await?;
    let stored = restarted.store().get(key("visits")).await?.ok_or("the counter is gone")?;
    println!("after a restart, it is {}", parse_count(&stored.value));
    assert_eq!(parse_count(&stored.value), 20);
    Ok(restarted.shutdown().await?)
}

/// Calls the service over HTTP.
async fn call(
    address: SocketAddr,
    method: Method,
    name: &str,
) -> Result<u64, Box<dyn std::error::Error>> {
    let client = Client::builder(TokioExecutor::new()).build_http();
    let uri = format!("http://{address}/counters/{name}");
    let request = Request::builder().method(method).uri(uri).body(Empty::<Bytes>::new())?;
    let response = client.request(request).await?;
    assert_eq!(response.status(), StatusCode::OK);
    Ok(parse_count(&response.into_body().collect().await?.to_bytes()))
}
