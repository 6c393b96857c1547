//! HTTP/2 connections, which gRPC needs: the `h2` crate on a socket, with limits.
//!
//! Hyper's HTTP/2 server is not used: it has no deadline for the preface, and a response cannot
//! close its connection.
//!
//! A client either begins with the HTTP/2 preface ("prior knowledge"), or negotiates HTTP/2 in the
//! TLS handshake. Guarantees:
//!
//! * A client that does not send its preface in time is disconnected.
//! * A client that does not answer a ping is disconnected after [`PING_TIMEOUT`].
//! * A connection has at most [`STREAMS_MAX`] requests at once. Each is admitted or refused as it
//!   arrives, and a refused one gets no task. The socket is read in small steps, so that few
//!   requests wait to be admitted.
//! * A cancellation ends one request, however many arrive together.
//! * A client that stops reading within a large message is disconnected, and so is one that keeps
//!   sending requests without reading the responses.
//! * Bytes that a client has sent and no handler has read are charged to their request, except for
//!   [`UNCHARGED_BYTES`].
//!
//! An open connection may be idle: gRPC clients keep theirs for later calls.

mod cork;
mod stream;

use super::drain::RequestBody;
use super::open::{Socket, encryption};
use super::unread::Bodies;
use super::{Connection, HEAD_BYTES_MAX, Timeouts, until_draining};
use crate::net::tls::HTTP_2;
use bytes::Bytes;
use cork::Corked;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use h2::server::{Builder, SendResponse};
use h2::{Ping, PingPong};
use hyper::body::Body;
use hyper::header::CONNECTION;
use hyper::{Method, Request, Response, Version};
use std::future::ready;
use std::sync::{Arc, Weak};
use std::time::Duration;
use stream::{SendError, send_body, send_head, unless_reset};
use tokio::io::AsyncBufReadExt;
use tokio::net::TcpStream;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::{sleep, timeout};
use tokio_util::either::Either;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The pause before peeking again at a preface that arrives in parts, which hardly ever happens.
const PEEK_INTERVAL: Duration = Duration::from_millis(5);
/// How long a preface may take to arrive in parts. After that the connection is served as HTTP/1.1,
/// which tells a slow client why it is closed.
const PREFACE_TIMEOUT: Duration = Duration::from_secs(3);

/// The most concurrent requests of a connection. Each stream of watches is one.
const STREAMS_MAX: u32 = 10_000;
/// Bytes of a request that may be in flight before the server has read any of them.
const WINDOW_BYTES: u32 = 1 << 20;
/// The same for all requests of a connection.
const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;
/// Bytes that a connection receives before it charges what is still unread.
const UNCHARGED_BYTES: usize = 64 << 10;
/// Bytes of a response that are queued for the socket. The rest waits in its body.
const SEND_BUFFER_BYTES: usize = 64 << 10;
/// The most requests that may arrive while the client reads nothing. The heads of their responses
/// are queued in the `h2` crate, where no budget counts them.
const BACKLOG_MAX: usize = 1_024;
/// The same for an unauthenticated connection: one that is not [admitted](Connection::admit) for an
/// identified client.
const UNAUTHENTICATED_BACKLOG_MAX: usize = 32;
/// How long a stream stays open after an error response, for a client that still sends its body.
/// If the stream is reset at once, curl drops the response.
const LINGER: Duration = Duration::from_secs(1);
/// The most lingering streams of a connection.
const LINGERING_MAX: usize = 4;
const PING_INTERVAL: Duration = Duration::from_secs(30);
const PING_TIMEOUT: Duration = Duration::from_secs(20);

/// Detects the HTTP version of a new connection. Returns `None` if nothing arrives in time.
pub(crate) async fn version(
    socket: &mut Socket,
    timeouts: Timeouts,
    draining: watch::Receiver<bool>,
) -> Option<Version> {
    tokio::select! {
        version = detect_version(socket) => version,
        () = sleep(timeouts.head) => None,
        () = until_draining(draining) => None,
    }
}

async fn detect_version(socket: &mut Socket) -> Option<Version> {
    let encrypted = match socket {
        Either::Left(plaintext) => return peek_version(plaintext).await,
        Either::Right(encrypted) => encrypted,
    };
    if encrypted.get_ref().1.alpn_protocol() != Some(HTTP_2) {
        return Some(Version::HTTP_11);
    }

    // haproxy sends its health checks in HTTP/1.1 even after it has negotiated HTTP/2.
    let start = encrypted.fill_buf().await.ok()?;
    let is_preface = start.iter().zip(PREFACE).all(|(got, expected)| got == expected);
    Some(if is_preface { Version::HTTP_2 } else { Version::HTTP_11 })
}

/// Compares the first bytes of a plaintext connection with the preface, without consuming them.
async fn peek_version(stream: &TcpStream) -> Option<Version> {
    let attempts = PREFACE_TIMEOUT.as_millis() / PEEK_INTERVAL.as_millis();
    let mut start = [0; PREFACE.len()];

    for _ in 0..attempts {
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

        // The bytes stay in the socket, so another peek would return at once.
        sleep(PEEK_INTERVAL).await;
    }
    Some(Version::HTTP_11)
}

/// How a connection ends.
enum CloseMode {
    /// After the running requests.
    Graceful,
    Immediate,
}

/// What requests tell their connection.
#[derive(Default)]
struct ConnSignals {
    /// Notified when a response has `Connection: close`.
    closing: Notify,
    /// Notified when the client stops reading within a large message.
    stalled: Notify,
}

/// Counts the requests of a connection that have no response yet: each of them holds a clone.
#[derive(Clone, Default)]
struct Unanswered(Arc<()>);

impl Unanswered {
    fn is_empty(&self) -> bool {
        Arc::strong_count(&self.0) == 1
    }
}

/// Serves one HTTP/2 connection to its end.
///
/// `handle` either admits a request and returns the future of its response, which runs in a task of
/// its own, or it returns a refusal. Once `draining` is `true`, or after a response with
/// `Connection: close`, the connection ends after the running requests.
pub(crate) async fn serve<F, B>(
    socket: Socket,
    client: &Connection,
    handle: impl Fn(Request<RequestBody>) -> Result<F, Box<Response<B>>>,
    timeouts: Timeouts,
    draining: watch::Receiver<bool>,
) where
    F: Future<Output = Response<B>> + Send + 'static,
    B: Body<Data = Bytes, Error: Send> + Send + Unpin + 'static,
{
    let encryption = encryption(&socket);
    let socket = Corked::new(socket);
    let unanswered = Unanswered::default();
    let signals = Arc::new(ConnSignals::default());
    let lingering = Arc::new(Semaphore::new(LINGERING_MAX));

    let serving = async {
        let handshake = builder().handshake(&socket);
        let connection = tokio::select! {
            biased;
            connection = timeout(timeouts.head, handshake) => connection,
            () = until_draining(draining.clone()) => return,
        };
        let Ok(Ok(mut connection)) = connection else { return };

        // The events that end the connection. Unlike branches of `select!`, the futures of this set
        // are polled only when they are woken, not with each request.
        let pings = connection.ping_pong().expect("it is taken once");
        let mut ends = FuturesUnordered::from_iter([
            until_draining(draining).map(|()| CloseMode::Graceful).boxed(),
            signals.closing.notified().map(|()| CloseMode::Graceful).boxed(),
            signals.stalled.notified().map(|()| CloseMode::Immediate).boxed(),
            unresponsive(pings).map(|()| CloseMode::Immediate).boxed(),
        ]);

        let mut bodies = Bodies::default();
        loop {
            tokio::select! {
                biased;
                end = ends.next() => match end {
                    Some(CloseMode::Graceful) => connection.graceful_shutdown(),
                    Some(CloseMode::Immediate) | None => return,
                },
                accepted = connection.accept() => {
                    let Some(Ok((request, reply))) = accepted else { return };

                    // Disconnect a client that sends requests, but does not read the responses.
                    if socket.add_to_backlog() > backlog_max(client) {
                        return;
                    }

                    let (mut head, body) = request.into_parts();
                    if let Some(encryption) = &encryption {
                        head.extensions.insert(encryption.clone());
                    }

                    let has_body = !body.is_end_stream();
                    let exchange = PendingRequest {
                        reply,
                        is_head_only: head.method == Method::HEAD,
                        stall: timeouts.stall,
                        signals: signals.clone(),
                        unanswered: unanswered.clone(),
                        lingering: has_body.then(|| Arc::downgrade(&lingering)),
                    };
                    let body = bodies.open(&head.headers, body).into();
                    exchange.start(handle(Request::from_parts(head, body)));
                }
                // This branch must be the last. It registers no waker, so it notices new bytes only
                // if it is polled after `accept`, which reads them from the socket.
                () = socket.until_received(UNCHARGED_BYTES) => bodies.charge(),
            }
        }
    };

    // While requests are unanswered, the socket delays a flush so that their responses share it.
    socket.drive(serving, || !unanswered.is_empty()).await;
}

fn backlog_max(client: &Connection) -> usize {
    if client.is_admitted() { BACKLOG_MAX } else { UNAUTHENTICATED_BACKLOG_MAX }
}

fn builder() -> Builder {
    let mut builder = Builder::new();
    builder
        .max_concurrent_streams(STREAMS_MAX)
        // After a stall, requests are read together with their cancellations. By default, 21 of
        // those end the connection. They need no limit of their own: one read holds far fewer.
        .max_pending_accept_reset_streams(STREAMS_MAX as usize)
        .max_header_list_size(HEAD_BYTES_MAX as u32)
        .initial_window_size(WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_send_buffer_size(SEND_BUFFER_BYTES);
    builder
}

/// Completes when the client does not answer a ping in time.
async fn unresponsive(mut pings: PingPong) {
    loop {
        sleep(PING_INTERVAL).await;
        let Ok(Ok(_)) = timeout(PING_TIMEOUT, pings.ping(Ping::opaque())).await else { return };
    }
}

/// A request that is not answered yet.
struct PendingRequest {
    reply: SendResponse<Bytes>,
    is_head_only: bool,
    /// How long the client may stop reading within a large message.
    stall: Duration,
    signals: Arc<ConnSignals>,
    unanswered: Unanswered,
    /// The permits for lingering streams, which end with the connection. `None` if the request has
    /// no body, and so no reason to linger.
    lingering: Option<Weak<Semaphore>>,
}

impl PendingRequest {
    /// Answers an admitted request in a new task, and a refused one at once.
    fn start<F, B>(self, handling: Result<F, Box<Response<B>>>)
    where
        F: Future<Output = Response<B>> + Send + 'static,
        B: Body<Data = Bytes, Error: Send> + Send + Unpin + 'static,
    {
        match handling {
            // Boxed: the runtime would copy this large future several times.
            Ok(handling) => drop(tokio::spawn(self.run(Box::pin(handling)))),
            // If the client does not accept the refusal at once, the stream is reset.
            Err(refusal) => drop(self.run(ready(*refusal)).now_or_never()),
        }
    }

    /// Sends the response that `handling` returns, or cancels it if the client resets the stream.
    async fn run<B: Body<Data = Bytes> + Unpin>(
        mut self,
        handling: impl Future<Output = Response<B>> + Unpin,
    ) {
        // Wait for the handler, and send the head. `started` has the body, if one follows.
        let mut has_succeeded = false;
        let started = unless_reset(handling, |context| self.reply.poll_reset(context))
            .await
            .and_then(|mut response| {
                // HTTP/2 forbids this header, so it becomes a signal to the connection.
                if response.headers_mut().remove(CONNECTION).is_some() {
                    self.signals.closing.notify_one();
                }
                has_succeeded = response.status().is_success();
                send_head(&mut self.reply, response, self.is_head_only)
            });
        drop(self.unanswered);

        if let Ok(Some((stream, body))) = started
            && send_body(stream, body, self.stall).await == Err(SendError::Stalled)
        {
            self.signals.stalled.notify_one();
        }

        // After an error the client may still be sending its body.
        if !has_succeeded && let Some(permits) = self.lingering.as_ref().and_then(Weak::upgrade) {
            linger(self.reply, permits);
        }
    }
}

/// Keeps a stream open for [`LINGER`], unless too many streams of its connection linger already.
fn linger(reply: SendResponse<Bytes>, permits: Arc<Semaphore>) {
    let Ok(permit) = permits.try_acquire_owned() else { return };
    tokio::spawn(sleep(LINGER).map(move |()| drop((reply, permit))));
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use std::pin::pin;
    use tokio::io::duplex;

    #[tokio::test(start_paused = true)]
    async fn a_client_is_unresponsive_once_it_stops_answering_pings() {
        let (near, far) = duplex(1 << 10);
        let (client, server) =
            tokio::join!(h2::client::handshake(far), h2::server::handshake(near));
        let (_requests, mut client) = client.unwrap();
        let mut server = server.unwrap();

        let mut unresponsive = pin!(unresponsive(server.ping_pong().unwrap()));
        tokio::spawn(async move { server.accept().await.is_some() });
        tokio::select! {
            () = &mut unresponsive => panic!("the client answers"),
            ended = &mut client => panic!("{ended:?}"),
            () = sleep(10 * PING_INTERVAL + PING_INTERVAL / 2) => {}
        }

        // The client is still connected, but no longer polled.
        timeout(PING_INTERVAL + PING_TIMEOUT, unresponsive).await.unwrap();
    }
}
