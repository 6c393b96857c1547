//! An HTTP proxy that fails requests as a busy object store does.

use axon_testkit::harness::Check;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode, client, server};
use hyper_util::rt::TokioIo;
use std::error::Error;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

/// One in this many requests fails.
const ONE_IN: u32 = 5;

type Answer = Result<Response<Full<Bytes>>, Box<dyn Error + Send + Sync>>;

/// A running proxy. It stops when it is dropped.
pub struct FlakyProxy {
    pub address: SocketAddr,
    pub faults: Arc<Faults>,
    _task: JoinSet<()>,
}

#[derive(Default)]
pub struct Faults {
    pub are_on: AtomicBool,
    pub injected: AtomicU32,
}

impl FlakyProxy {
    /// Forwards requests to `target`, at first without faults.
    pub async fn start(target: SocketAddr) -> Check<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await.map_err(|error| error.to_string())?;
        let address = listener.local_addr().map_err(|error| error.to_string())?;
        let faults = Arc::<Faults>::default();

        let shared = faults.clone();
        let mut task = JoinSet::new();
        task.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let faults = shared.clone();
                let service = service_fn(move |request| answer(request, target, faults.clone()));
                let http = server::conn::http1::Builder::new();
                tokio::spawn(http.serve_connection(TokioIo::new(stream), service));
            }
        });
        Ok(Self { address, faults, _task: task })
    }
}

/// An error closes the connection.
async fn answer(request: Request<Incoming>, target: SocketAddr, faults: Arc<Faults>) -> Answer {
    if !faults.are_on.load(Relaxed) || !rand::random_ratio(1, ONE_IN) {
        return forward(request, target).await;
    }

    faults.injected.fetch_add(1, Relaxed);
    let takes_effect = rand::random();
    if takes_effect {
        forward(request, target).await?;
    }

    let (status, code) = match rand::random_range(0..3) {
        0 => (StatusCode::SERVICE_UNAVAILABLE, "SlowDown"),
        1 => (StatusCode::INTERNAL_SERVER_ERROR, "InternalError"),
        _ => return Err("the connection is lost".into()),
    };
    let body = format!("<Error><Code>{code}</Code></Error>");
    Ok(Response::builder().status(status).body(body.into())?)
}

async fn forward(request: Request<Incoming>, target: SocketAddr) -> Answer {
    let stream = TokioIo::new(TcpStream::connect(target).await?);
    let (mut sender, connection) = client::conn::http1::handshake(stream).await?;
    tokio::spawn(connection);

    let (parts, body) = sender.send_request(request).await?.into_parts();
    Ok(Response::from_parts(parts, body.collect().await?.to_bytes().into()))
}
