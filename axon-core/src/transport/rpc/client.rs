//! The client side: many requests over one connection to one address.
//!
//! A connection is one task, started by the first request that finds none. It dials, then writes requests and
//! reads responses until it ends. Whatever the reason, its waiting requests fail then.
//!
//! * There is at most one connection and one dial at a time.
//! * Requests are written in the order they were submitted.
//! * Every request ends by its deadline, with a response or an error that says whether it may have been sent.
//! * The requests in flight are bounded.
//! * After a failed dial, or a connection without any response, it backs off. The backoff
//!   grows with each failure, and half of it is jitter, so that clients do not dial at the same moment.

use super::{BODY_BYTES_MAX, DIAL_TIMEOUT, Hello, dial, frame, unframe};
use crate::error::TransportError;
use crate::runtime::{self, AbortOnDrop, lock};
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
/// Each full block of so many bytes in a body counts as another request.
const UNIT_BYTES: usize = 16 << 10;
/// The initial backoff.
const BACK_OFF_MIN: Duration = Duration::from_millis(50);
/// The maximum backoff: a restarted peer is found within it.
const BACK_OFF_MAX: Duration = Duration::from_millis(200);
/// When a request times out, and nothing was received since it was submitted nor for this long, the
/// connection is closed: it may be dead although it looks open.
const SILENCE_MAX: Duration = Duration::from_secs(1);
/// An idle connection is closed after this time, half of what the server allows.
const IDLE_MAX: Duration = Duration::from_secs(30);
/// The interval between checks whether the connection is idle.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// Sends requests to one address on one lane. Dropping it closes its connection.
pub struct Client {
    shared: Arc<ClientShared>,
}

opaque_debug!(Client);

struct ClientShared {
    transport: Arc<dyn Transport>,
    address: String,
    hello: Hello,
    expected: Option<NodeId>,
    admission: Semaphore,
    state: Mutex<ClientState>,
}

#[derive(Default)]
struct ClientState {
    connection: Option<Connection>,
    /// The handshake of the peer at the last dial.
    peer: Option<Hello>,
    next_number: u64,
    /// The requests below this number were written, or abandoned.
    written: u64,
    last_heard: Option<Instant>,
    /// The connections since the last response.
    failures: u32,
    /// The end of the backoff, and the error for requests until then.
    back_off: Option<(Instant, TransportError)>,
}

/// A connection. Dropping it ends its task, whose waiting requests then fail.
struct Connection {
    queue: mpsc::UnboundedSender<QueuedRequest>,
    /// Whether the peer has answered the dial.
    open: bool,
    _task: AbortOnDrop,
}

struct QueuedRequest {
    number: u64,
    body: Bytes,
    answer: Answer,
}

type Answer = oneshot::Sender<Result<Bytes, TransportError>>;

/// The requests without a response, by number.
type WrittenRequests = Mutex<BTreeMap<u64, Answer>>;

impl Client {
    /// Creates a client that dials `address` when there is a request to send, and begins the handshake with
    /// `hello`. `expected` is the replica that must answer; `None` accepts any.
    pub fn new(
        transport: Arc<dyn Transport>,
        address: impl Into<String>,
        hello: Hello,
        expected: Option<NodeId>,
    ) -> Self {
        let (address, state) = (address.into(), Mutex::default());
        let admission = Semaphore::new(IN_FLIGHT_MAX);
        let shared = ClientShared { transport, address, hello, expected, admission, state };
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
        let (answer, answered) = oneshot::channel();
        let number = self.submit(body, answer)?;
        // This drops the receiver, so that a request reported as unsent is not sent later.
        let answered = timeout_at(deadline, answered).await;
        match answered {
            Ok(Ok(answer)) => answer,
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
    fn submit(&self, body: Bytes, answer: Answer) -> Result<u64, TransportError> {
        let mut state = lock(&self.shared.state);
        let current = state.connection.take().filter(|current| !current.queue.is_closed());
        let connection = if let Some(current) = current {
            current
        } else {
            if let Some((until, error)) = &state.back_off
                && runtime::now() < *until
            {
                return Err(error.clone());
            }
            state.failures = state.failures.saturating_add(1);
            let (queue, requests) = mpsc::unbounded_channel();
            let task = runtime::spawn(self.shared.clone().run(requests));
            Connection { queue, open: false, _task: AbortOnDrop(task) }
        };
        let number = state.next_number;
        state.next_number += 1;
        // If the task was aborted, the caller learns it from the dropped answer.
        let _ = connection.queue.send(QueuedRequest { number, body, answer });
        state.connection = Some(connection);
        Ok(number)
    }

    /// Returns the error of a request without a response, and closes the connection if it seems dead.
    fn expire(&self, number: u64, submitted: Instant, waited: Duration) -> TransportError {
        let mut state = lock(&self.shared.state);
        if number >= state.written {
            // The previous dial says more than the one that is still in progress.
            if let Some((_, error @ TransportError::Unreachable { .. })) = &state.back_off
                && state.failures > 1
            {
                return error.clone();
            }
            let reason = format!("request not sent within {} ms", waited.as_millis());
            return self.shared.unreachable(reason);
        }
        if state.last_heard.is_some_and(|last| last <= submitted && last.elapsed() >= SILENCE_MAX) {
            state.connection = None;
        }
        TransportError::Timeout { waited }
    }
}

impl Drop for Client {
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
        let unsent_error = match &error {
            TransportError::Refused { .. } | TransportError::Unreachable { .. } => error.clone(),
            _ => self.unreachable(&error),
        };
        {
            let mut state = lock(&self.state);
            if queue.is_closed() {
                return;
            }
            state.connection = None;
            if state.failures > 0 {
                let until = runtime::now() + back_off(state.failures);
                state.back_off = Some((until, unsent_error.clone()));
            }
        }
        for answer in std::mem::take(&mut *lock(&written)).into_values() {
            let _ = answer.send(Err(error.clone()));
        }
        while let Ok(request) = queue.try_recv() {
            let _ = request.answer.send(Err(unsent_error.clone()));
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
        {
            let mut state = lock(&self.state);
            (state.last_heard, state.peer) = (Some(runtime::now()), Some(peer));
            if let Some(connection) = &mut state.connection {
                connection.open = true;
            }
        }
        // Biased: the order must not be random under simulation.
        tokio::select! {
            biased;
            error = self.read(channel.stream, written) => error,
            error = self.write(channel.sink, queue, written) => error,
            () = self.close_when_idle(written) => Ok(()),
        }
    }

    async fn read(
        &self,
        mut stream: FrameStream,
        written: &WrittenRequests,
    ) -> Result<(), TransportError> {
        while let Some(received) = stream.next().await {
            let (number, body) = unframe(received?)?;
            {
                let mut state = lock(&self.state);
                (state.last_heard, state.failures) = (Some(runtime::now()), 0);
            }
            // A response without a request arrived after its deadline.
            if let Some(answer) = lock(written).remove(&number) {
                let _ = answer.send(Ok(body));
            }
        }
        Err(TransportError::closed("connection closed by the peer"))
    }

    async fn write(
        &self,
        mut sink: FrameSink,
        queue: &mut mpsc::UnboundedReceiver<QueuedRequest>,
        written: &WrittenRequests,
    ) -> Result<(), TransportError> {
        while let Some(first) = queue.recv().await {
            // Let other callers submit their requests first, so that one system call writes all of them
            // (64 clients: 6 % more puts a second).
            tokio::task::yield_now().await;
            let mut next = Some(first);
            while let Some(QueuedRequest { number, body, answer }) = next {
                lock(&self.state).written = number + 1;
                // A caller that gave up before this was told that its request was not sent.
                if !answer.is_closed() {
                    lock(written).insert(number, answer);
                    sink.feed(frame(number, &body)).await?;
                }
                next = queue.try_recv().ok();
            }
            sink.flush().await?;
        }
        Ok(())
    }

    async fn close_when_idle(&self, written: &WrittenRequests) {
        loop {
            tokio::time::sleep(IDLE_INTERVAL).await;
            let mut state = lock(&self.state);
            let quiet = state.last_heard.is_some_and(|last| last.elapsed() >= IDLE_MAX);
            let all_written = state.written == state.next_number;
            if quiet && all_written && lock(written).values().all(Answer::is_closed) {
                // Under the same lock as the decision: a request that arrives now opens a new connection.
                state.connection = None;
                return;
            }
        }
    }
}

fn back_off(failures: u32) -> Duration {
    let doubled = BACK_OFF_MIN * (1 << (failures - 1).min(8));
    let half = doubled.min(BACK_OFF_MAX) / 2;
    half + runtime::jitter(half)
}
