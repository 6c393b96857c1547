//! The client side: many requests over one connection to one address.
//!
//! A connection is one task, started by the first request that finds none. The task dials, and then
//! writes requests and reads responses. When it ends, for whatever reason, its requests fail.
//!
//! * There is at most one connection and one dial at a time.
//! * Requests are written in the order they were submitted.
//! * Every request ends by its deadline, with a response or with an error that says whether it may
//!   have been sent.
//! * The requests in flight are bounded.
//! * After a failed dial, or a connection without any response, the client backs off. The backoff
//!   grows with each failure, and half of it is jitter, so that clients do not dial all at once.

use super::{BODY_BYTES_MAX, DIAL_TIMEOUT, Hello, dial, frame, unframe};
use crate::error::TransportError;
use crate::runtime::{self, AbortOnDrop, Backoff, lock};
use crate::transport::{FrameSink, FrameStream, Transport};
use crate::types::NodeId;
use bytes::Bytes;
use futures_util::{SinkExt, StreamExt};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

/// The most requests in flight.
const IN_FLIGHT_MAX: usize = 4096;
/// A body counts as one more request in flight for each full block of this size.
const UNIT_BYTES: usize = 16 << 10;
/// The delay after a failed connection. It stays short, so that a restarted peer is found quickly.
const BACKOFF: Backoff =
    Backoff { min: Duration::from_millis(50), max: Duration::from_millis(200) };
/// A connection may be dead although it looks open. It is closed when a request times out, and
/// nothing was received since that request was submitted, nor for this long.
const SILENCE_MAX: Duration = Duration::from_secs(1);
/// An idle connection is closed after this time, half of what the server allows.
const IDLE_MAX: Duration = Duration::from_secs(30);
/// The interval between checks whether the connection is idle.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// Sends requests to one address on one lane. Dropping it closes its connection.
pub struct RpcClient {
    shared: Arc<ClientShared>,
}

opaque_debug!(RpcClient);

struct ClientShared {
    transport: Arc<dyn Transport>,
    address: String,
    hello: Hello,
    expected: Option<NodeId>,
    /// Bounds the requests in flight.
    admission: Semaphore,
    state: Mutex<ClientState>,
}

#[derive(Default)]
struct ClientState {
    connection: Option<RpcConnection>,
    /// The handshake of the peer at the last dial.
    peer: Option<Hello>,
    /// The number of the next request.
    next_number: u64,
    /// The requests below this number were written, or abandoned.
    written_below: u64,
    /// When the last handshake or response was received.
    last_heard: Option<Instant>,
    /// The connections since the last response. A new one counts until it gets a response.
    failures: u32,
    /// The latest backoff, which may have ended.
    backoff: Option<DialPause>,
}

/// A time in which requests fail without a dial.
struct DialPause {
    until: Instant,
    error: TransportError,
}

impl ClientState {
    /// Records that the connection was established.
    fn record_handshake(&mut self, peer: Hello) {
        self.last_heard = Some(runtime::now());
        self.peer = Some(peer);
        if let Some(connection) = &mut self.connection {
            connection.open = true;
        }
    }

    /// Records that a response was received.
    fn record_response(&mut self) {
        self.last_heard = Some(runtime::now());
        self.failures = 0;
    }
}

/// A connection. Dropping it ends its task, whose waiting requests then fail.
struct RpcConnection {
    queue: mpsc::UnboundedSender<QueuedRequest>,
    /// Whether the peer has answered the dial.
    open: bool,
    _task: AbortOnDrop,
}

struct QueuedRequest {
    number: u64,
    body: Bytes,
    responder: Responder,
}

/// Delivers the result of a request to its caller. Closed if the caller has given up.
type Responder = oneshot::Sender<Result<Bytes, TransportError>>;

/// The written requests without a response, by number.
type WrittenRequests = Mutex<BTreeMap<u64, Responder>>;

impl RpcClient {
    /// Creates a client that dials `address` when there is a request to send, and begins the
    /// handshake with `hello`. `expected` is the replica that must answer; `None` accepts any.
    pub fn new(
        transport: Arc<dyn Transport>,
        address: impl Into<String>,
        hello: Hello,
        expected: Option<NodeId>,
    ) -> Self {
        let shared = ClientShared {
            transport,
            address: address.into(),
            hello,
            expected,
            admission: Semaphore::new(IN_FLIGHT_MAX),
            state: Mutex::default(),
        };
        Self { shared: Arc::new(shared) }
    }

    /// Sends `body` and waits for the response, at most for `timeout`.
    ///
    /// If it is dropped, the request may still be sent and handled.
    ///
    /// # Errors
    /// Not sent: [`TransportError::Unreachable`], [`TransportError::Refused`],
    /// [`TransportError::FrameTooLarge`]. Possibly sent and handled: [`TransportError::Closed`],
    /// [`TransportError::Timeout`], [`TransportError::Malformed`].
    pub async fn request(&self, body: Bytes, timeout: Duration) -> Result<Bytes, TransportError> {
        if body.len() > BODY_BYTES_MAX {
            return Err(TransportError::FrameTooLarge { limit: BODY_BYTES_MAX, got: body.len() });
        }

        let submitted = runtime::now();
        let deadline = submitted + timeout;

        let units = 1 + body.len() / UNIT_BYTES;
        let admission = self.shared.admission.acquire_many(units as u32);
        let Ok(_admission) = timeout_at(deadline, admission).await else {
            return Err(self.shared.unreachable("too many requests are in flight"));
        };

        let (responder, response) = oneshot::channel();
        let number = self.submit(body, responder)?;

        // The receiver is dropped with this statement, before `expire` runs. So a request that is
        // reported as unsent is not sent later.
        let response = timeout_at(deadline, response).await;
        match response {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => Err(TransportError::closed("connection aborted")),
            Err(_) => Err(self.expire(number, submitted, timeout)),
        }
    }

    /// Returns the handshake of the peer at the last dial.
    pub(crate) fn peer(&self) -> Option<Hello> {
        lock(&self.shared.state).peer.clone()
    }

    /// Reports whether a connection is open.
    #[must_use]
    pub fn is_connected(&self) -> bool {
        lock(&self.shared.state).connection.as_ref().is_some_and(|connection| connection.open)
    }

    /// Queues a request, and returns its number. Opens a connection if there is none.
    fn submit(&self, body: Bytes, responder: Responder) -> Result<u64, TransportError> {
        let mut state = lock(&self.shared.state);
        let current = state.connection.take().filter(|current| !current.queue.is_closed());
        let connection = match current {
            Some(current) => current,
            None => self.start_connection(&mut state)?,
        };

        let number = state.next_number;
        state.next_number += 1;

        // If the task was aborted, the caller learns it from the dropped responder.
        let _ = connection.queue.send(QueuedRequest { number, body, responder });
        state.connection = Some(connection);
        Ok(number)
    }

    /// Spawns the task of a new connection. Fails during a backoff.
    fn start_connection(&self, state: &mut ClientState) -> Result<RpcConnection, TransportError> {
        if let Some(backoff) = &state.backoff
            && runtime::now() < backoff.until
        {
            return Err(backoff.error.clone());
        }

        state.failures = state.failures.saturating_add(1);
        let (queue, requests) = mpsc::unbounded_channel();
        let task = runtime::spawn(self.shared.clone().run(requests));
        Ok(RpcConnection { queue, open: false, _task: AbortOnDrop::new(task) })
    }

    /// Returns the error of a request that has timed out. Closes the connection if it seems dead.
    fn expire(&self, number: u64, submitted: Instant, waited: Duration) -> TransportError {
        let mut state = lock(&self.shared.state);

        let is_unsent = number >= state.written_below;
        if is_unsent {
            // If the previous dial has failed, report its error, which says more than "not sent in
            // time". `failures` includes the current connection, so that is the case above 1.
            if let Some(DialPause { error: error @ TransportError::Unreachable { .. }, .. }) =
                &state.backoff
                && state.failures > 1
            {
                return error.clone();
            }
            let reason = format!("request not sent within {} ms", waited.as_millis());
            return self.shared.unreachable(reason);
        }

        let seems_dead =
            state.last_heard.is_some_and(|last| last <= submitted && last.elapsed() >= SILENCE_MAX);
        if seems_dead {
            state.connection = None;
        }
        TransportError::Timeout { waited }
    }
}

impl Drop for RpcClient {
    fn drop(&mut self) {
        lock(&self.shared.state).connection = None;
    }
}

impl ClientShared {
    fn unreachable(&self, message: impl std::fmt::Display) -> TransportError {
        TransportError::unreachable(&self.address, message)
    }

    /// Runs a connection until it ends, then fails the requests that are left.
    async fn run(self: Arc<Self>, mut queue: mpsc::UnboundedReceiver<QueuedRequest>) {
        let written = WrittenRequests::default();
        let Err(error) = self.connect(&mut queue, &written).await else { return };

        // Requests that were never written get an error that says so.
        let unsent_error = match &error {
            TransportError::Refused { .. } | TransportError::Unreachable { .. } => error.clone(),
            _ => self.unreachable(&error),
        };

        {
            // A closed queue means that this connection was dropped already. The state may hold a
            // newer one by now, which the code below would close by mistake.
            let mut state = lock(&self.state);
            if queue.is_closed() {
                return;
            }

            // This aborts the running task, so nothing below may await.
            state.connection = None;

            // Back off only if this connection never got a response.
            if state.failures > 0 {
                let until = runtime::now() + BACKOFF.jittered_delay(state.failures);
                state.backoff = Some(DialPause { until, error: unsent_error.clone() });
            }
        }

        for responder in std::mem::take(&mut *lock(&written)).into_values() {
            let _ = responder.send(Err(error.clone()));
        }
        while let Ok(request) = queue.try_recv() {
            let _ = request.responder.send(Err(unsent_error.clone()));
        }
    }

    /// Dials, and serves requests until the connection breaks or is idle.
    async fn connect(
        &self,
        queue: &mut mpsc::UnboundedReceiver<QueuedRequest>,
        written: &WrittenRequests,
    ) -> Result<(), TransportError> {
        let Self { transport, address, hello, expected, .. } = self;
        let (peer, channel) = dial(&**transport, address, hello, *expected, DIAL_TIMEOUT).await?;
        lock(&self.state).record_handshake(peer);

        // Biased: the order must not be random under simulation.
        tokio::select! {
            biased;
            ended = self.read_responses(channel.stream, written) => ended,
            ended = self.write_requests(channel.sink, queue, written) => ended,
            () = self.close_when_idle(written) => Ok(()),
        }
    }

    /// Passes responses to their callers, until the connection breaks.
    async fn read_responses(
        &self,
        mut stream: FrameStream,
        written: &WrittenRequests,
    ) -> Result<(), TransportError> {
        while let Some(received) = stream.next().await {
            let (number, body) = unframe(received?)?;
            lock(&self.state).record_response();

            // The caller may have given up meanwhile.
            if let Some(responder) = lock(written).remove(&number) {
                let _ = responder.send(Ok(body));
            }
        }
        Err(TransportError::closed("connection closed by the peer"))
    }

    /// Writes the queued requests in batches, until the connection breaks or is dropped.
    async fn write_requests(
        &self,
        mut sink: FrameSink,
        queue: &mut mpsc::UnboundedReceiver<QueuedRequest>,
        written: &WrittenRequests,
    ) -> Result<(), TransportError> {
        while let Some(first) = queue.recv().await {
            // Let other callers submit their requests first, so that one system call writes all of
            // them (64 clients: 6 % more puts a second).
            let has_other_callers = !lock(written).is_empty();
            if has_other_callers {
                tokio::task::yield_now().await;
            }

            let mut next = Some(first);
            while let Some(QueuedRequest { number, body, responder }) = next {
                // Skip the request of a caller that has given up: `expire` has told it that the
                // request was not sent. From here on, `expire` reports it as possibly sent.
                lock(&self.state).written_below = number + 1;
                if !responder.is_closed() {
                    lock(written).insert(number, responder);
                    sink.feed(frame(number, &body)).await?;
                }
                next = queue.try_recv().ok();
            }
            sink.flush().await?;
        }
        Ok(())
    }

    /// Drops the connection once it has been quiet for [`IDLE_MAX`], and no caller waits.
    async fn close_when_idle(&self, written: &WrittenRequests) {
        loop {
            tokio::time::sleep(IDLE_INTERVAL).await;

            // The decision and the closing are under one lock, so that a request that arrives now
            // opens a new connection.
            let mut state = lock(&self.state);
            let is_quiet = state.last_heard.is_some_and(|last| last.elapsed() >= IDLE_MAX);
            let has_queued = state.written_below != state.next_number;
            let has_waiting = || lock(written).values().any(|responder| !responder.is_closed());
            if is_quiet && !has_queued && !has_waiting() {
                state.connection = None;
                return;
            }
        }
    }
}
