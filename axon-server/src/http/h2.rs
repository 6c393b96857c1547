//! HTTP/2 connections, which gRPC needs: hyper on a socket, with limits.
//!
//! A client begins with the preface of HTTP/2, without negotiation ("prior knowledge"), or negotiates it with TLS.
//! Guarantees:
//!
//! * A client that does not answer a ping is disconnected after [`PING_TIMEOUT`].
//! * A connection has at most [`STREAMS_MAX`] requests at once, and buffers a few hundred KiB for each that its client
//!   does not read ([`Parts`]). A client that stops reading within a large message is disconnected.
//!
//! An open connection may be idle: gRPC clients keep theirs for later calls.

use super::cork::Corked;
use super::open::{Socket, encryption};
use super::parts::Parts;
use super::rest::RequestBody;
use super::{HEAD_BYTES_MAX, Timeouts};
use crate::tls::HTTP_2;
use bytes::Bytes;
use futures_util::FutureExt;
use hyper::body::{Body, Incoming};
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper::{Request, Response, Version};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use std::convert::Infallible;
use std::error::Error;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::{Notify, watch};
use tokio::time::sleep;
use tokio_util::either::Either;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The pause before the next look at a preface that arrives in parts, which hardly ever happens.
const PEEK_INTERVAL: Duration = Duration::from_millis(5);
/// How long a preface may arrive in parts. After that the connection counts as HTTP/1.1, which answers slow clients.
const PREFACE_TIMEOUT: Duration = Duration::from_secs(3);

/// Requests of a connection at once. A client opens one for each of its streams of watches.
const STREAMS_MAX: u32 = 10_000;
/// Bytes of a request that may be in flight before the server has read any of them.
const WINDOW_BYTES: u32 = 1 << 20;
/// The same for all requests of a connection.
const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;
const PING_INTERVAL: Duration = Duration::from_secs(30);
const PING_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the version of HTTP that a new connection begins with; `None` if nothing arrives in time.
pub(crate) async fn version(
    socket: &Socket,
    timeouts: Timeouts,
    draining: watch::Receiver<bool>,
) -> Option<Version> {
    let stream = match socket {
        Either::Left(stream) => stream,
        Either::Right(stream) => {
            let is_h2 = stream.get_ref().1.alpn_protocol() == Some(HTTP_2);
            return Some(if is_h2 { Version::HTTP_2 } else { Version::HTTP_11 });
        }
    };
    tokio::select! {
        version = peek(stream) => version,
        () = sleep(timeouts.head) => None,
        () = drained(draining) => None,
    }
}

async fn peek(stream: &TcpStream) -> Option<Version> {
    let mut start = [0; PREFACE.len()];
    for _ in 0..PREFACE_TIMEOUT.as_millis() / PEEK_INTERVAL.as_millis() {
        let bytes = stream.peek(&mut start).await.ok()?;
        if bytes == 0 {
            return None;
        }
        if !PREFACE.starts_with(&start[..bytes]) {
            return Some(Version::HTTP_11);
        }
        if bytes == PREFACE.len() {
            return Some(Version::HTTP_2);
        }
        sleep(PEEK_INTERVAL).await;
    }
    Some(Version::HTTP_11)
}

async fn drained(mut draining: watch::Receiver<bool>) {
    drop(draining.wait_for(|draining| *draining).await);
}

/// Serves one HTTP/2 connection to its end. `handle` answers requests. Once `draining` holds `true`, the connection
/// ends with the running requests.
pub(crate) async fn serve<F, B>(
    socket: Socket,
    handle: impl Fn(Request<RequestBody>) -> F,
    timeouts: Timeouts,
    draining: watch::Receiver<bool>,
) where
    F: Future<Output = Response<B>> + Send + 'static,
    B: Body<Data = Bytes> + Send + Unpin + 'static,
    B::Error: Into<Box<dyn Error + Send + Sync>>,
{
    let encryption = encryption(&socket);
    let socket = Corked::new(socket);
    let stalled = Arc::new(Notify::new());
    // Each request without a response holds a reference.
    let unanswered = Arc::new(());
    let service = service_fn(|mut request: Request<Incoming>| {
        if let Some(encryption) = &encryption {
            request.extensions_mut().insert(encryption.clone());
        }
        // Boxed: hyper and the runtime would copy this large future several times.
        let handling = Box::pin(handle(request.map(|body| RequestBody::share(body).0)));
        let (stalled, unanswered) = (stalled.clone(), unanswered.clone());
        handling.map(move |response| {
            drop(unanswered);
            Ok::<_, Infallible>(response.map(|body| Parts::new(body, timeouts.stall, stalled)))
        })
    });
    let connection = http2::Builder::new(TokioExecutor::new())
        .timer(TokioTimer::new())
        .max_concurrent_streams(STREAMS_MAX)
        .max_header_list_size(HEAD_BYTES_MAX as u32)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT)
        // Only caches read it, and no browser or proxy speaks HTTP/2 here.
        .auto_date_header(false)
        .serve_connection(TokioIo::new(&socket), service);
    let serving = async {
        let mut connection = pin!(connection);
        tokio::select! {
            biased;
            _ = connection.as_mut() => return,
            () = stalled.notified() => return,
            () = drained(draining) => connection.as_mut().graceful_shutdown(),
        }
        // The client sees how it ended.
        let _ = connection.await;
    };
    socket.drive(serving, || Arc::strong_count(&unanswered) > 1).await;
}
