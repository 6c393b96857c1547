//! Opens TCP connections. hyper's own connector tries the addresses of a name one after the other,
//! so a silent one would delay every new connection.

use crate::runtime::{STAGGER, first_success};
use futures_util::future::BoxFuture;
use hyper::Uri;
use hyper_util::rt::TokioIo;
use std::io;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Why there is no connection.
#[derive(Debug, thiserror::Error)]
pub(super) enum ConnectError {
    #[error("DNS lookup failed")]
    Dns(#[source] io::Error),
    #[error("connection failed")]
    Tcp(#[source] io::Error),
}

/// The connector below TLS.
#[derive(Clone)]
pub(super) struct TcpConnector;

impl tower_service::Service<Uri> for TcpConnector {
    type Response = TokioIo<TcpStream>;
    type Error = ConnectError;
    type Future = BoxFuture<'static, Result<Self::Response, ConnectError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), ConnectError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let address = uri.authority().map(ToString::to_string).unwrap_or_default();
        Box::pin(async move { connect(&address).await.map(TokioIo::new) })
    }
}

/// Connects to `address` (`host:port`). If the host has several addresses, a silent one delays the
/// next by 250 ms.
///
/// Cancel safe.
///
/// # Errors
/// If the host cannot be resolved, or none of its addresses accepts a connection within 3 s.
pub async fn connect_tcp(address: &str) -> io::Result<TcpStream> {
    connect(address).await.map_err(|(ConnectError::Dns(error) | ConnectError::Tcp(error))| error)
}

async fn connect(address: &str) -> Result<TcpStream, ConnectError> {
    let resolved = lookup_host(address).await.map_err(ConnectError::Dns)?;
    let connecting = first_success(resolved.map(TcpStream::connect).collect(), STAGGER);

    let connected = timeout(CONNECT_TIMEOUT, connecting).await;
    let socket = connected.unwrap_or(Err(Vec::new())).map_err(|mut errors| {
        ConnectError::Tcp(errors.pop().unwrap_or_else(|| io::ErrorKind::TimedOut.into()))
    })?;
    socket.set_nodelay(true).map_err(ConnectError::Tcp)?;
    Ok(socket)
}
