//! One connection: hyper on a socket, with deadlines.
//!
//! Hyper's own timers cannot distinguish a client that is slow to send a head from one that is idle between
//! two requests, and they allocate per request. Here one coarse timer per connection checks the current phase,
//! which is kept in atomics. Guarantees:
//!
//! * A phase lasts at most its limit plus half of the shortest limit.
//! * A socket is closed only after the client's remaining bytes were drained (bounded). Otherwise the kernel
//!   would reset the connection and discard our last response.

use super::body::guarded;
use super::drain::RequestBody;
use super::open::{Socket, Timeouts, encryption, linger};
use super::{HEAD_BYTES_MAX, drained};
use crate::wire::problem::{Code, Problem};
use bytes::Bytes;
use hyper::body::{Body, Incoming};
use hyper::header::{CONNECTION, EXPECT, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use std::convert::Infallible;
use std::error::Error;
use std::future::Future;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// The slowest client that does not count as stalled. Its kernel buffers up to 32 MiB and then accepts
/// nothing until the client has read a good part of them: at 100 kB/s there were pauses of 90 s.
const READ_BYTES_PER_SECOND: u64 = 32 << 10;
/// The longest extra time for reading buffered bytes.
const READ_AHEAD_MAX: Duration = Duration::from_mins(5);

impl Timeouts {
    fn tick(&self) -> Duration {
        self.head.min(self.idle).min(self.stall) / 2
    }
}

const FRESH: u8 = 0;
const HEAD: u8 = 1;
const BUSY: u8 = 2;
const IDLE: u8 = 3;

/// The phase of a connection and when it began. Shared by the socket, the requests and the timer, which all
/// run in one task; so relaxed memory ordering is enough.
#[derive(Debug)]
struct Activity {
    began: Instant,
    phase: AtomicU8,
    /// Milliseconds after `began` at which the phase was entered.
    since: AtomicU64,
    /// When the client stopped accepting bytes, in milliseconds after `began`, plus 1; 0 if it accepts them.
    stalled: AtomicU64,
    /// Bytes that the client accepted since it last stalled.
    accepted: AtomicU64,
    /// Milliseconds after `began` at which a slow client has read the bytes accepted before it stalled.
    read: AtomicU64,
    /// Whether a request was accepted. Until then the client is unknown, and may not stay idle for long.
    accepted_request: AtomicBool,
}

/// Why a connection ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    /// Hyper or the client closed it.
    Closed,
    /// The client speaks HTTP/2, which hyper does not answer.
    Http2,
    /// A head did not arrive in time.
    SlowHead,
    /// It was idle, or did not accept its response, for too long.
    Abandoned,
}

impl Activity {
    fn new() -> Self {
        Self {
            began: Instant::now(),
            phase: AtomicU8::new(FRESH),
            since: AtomicU64::new(0),
            stalled: AtomicU64::new(0),
            accepted: AtomicU64::new(0),
            read: AtomicU64::new(0),
            accepted_request: AtomicBool::new(false),
        }
    }

    fn now(&self) -> u64 {
        self.began.elapsed().as_millis() as u64
    }

    fn phase(&self) -> u8 {
        self.phase.load(Ordering::Relaxed)
    }

    fn enter(&self, phase: u8) {
        self.phase.store(phase, Ordering::Relaxed);
        // A running request has its own deadlines: nobody reads when it began.
        if phase != BUSY {
            self.since.store(self.now(), Ordering::Relaxed);
        }
    }

    fn on_read(&self) {
        if matches!(self.phase(), FRESH | IDLE) {
            self.enter(HEAD);
        }
    }

    fn on_write(&self, outcome: &Poll<io::Result<usize>>) {
        let stalled = self.stalled.load(Ordering::Relaxed);
        if let Poll::Ready(Ok(bytes)) = outcome {
            self.accepted.fetch_add(*bytes as u64, Ordering::Relaxed);
        }
        if outcome.is_pending() && stalled == 0 {
            let now = self.now();
            let reads = self.accepted.swap(0, Ordering::Relaxed) * 1000 / READ_BYTES_PER_SECOND;
            let read = self.read.load(Ordering::Relaxed).max(now) + reads;
            self.read.store(read.min(now + READ_AHEAD_MAX.as_millis() as u64), Ordering::Relaxed);
            self.stalled.store(now + 1, Ordering::Relaxed);
        } else if outcome.is_ready() && stalled != 0 {
            self.stalled.store(0, Ordering::Relaxed);
        }
    }

    /// Returns how the connection ended, when hyper is done with it.
    fn end(&self, outcome: &Result<(), hyper::Error>, stopping: bool) -> End {
        if outcome.as_ref().is_err_and(hyper::Error::is_parse_version_h2) {
            return End::Http2;
        }
        // An idle connection has no unread bytes: a shutdown need not wait for the client to close it.
        if stopping && self.phase() == IDLE { End::Abandoned } else { End::Closed }
    }

    /// Returns how the connection ends if its time is up.
    fn expired(&self, timeouts: &Timeouts) -> Option<End> {
        let now = self.now();
        let over =
            |since: u64, limit: Duration| now.saturating_sub(since) >= limit.as_millis() as u64;
        let stalled = self.stalled.load(Ordering::Relaxed);
        if stalled != 0 && over(self.read.load(Ordering::Relaxed), timeouts.stall) {
            return Some(End::Abandoned);
        }
        let since = self.since.load(Ordering::Relaxed);
        let known = self.accepted_request.load(Ordering::Relaxed);
        let idle = if known { timeouts.idle } else { timeouts.idle.min(timeouts.head) };
        match self.phase() {
            HEAD if over(since, timeouts.head) => Some(End::SlowHead),
            FRESH if over(since, timeouts.head) => Some(End::Abandoned),
            IDLE if over(since, idle) => Some(End::Abandoned),
            _ => None,
        }
    }
}

/// Ends the phase of a request when its response was handed over or dropped.
struct EndOfRequest(Arc<Activity>);

impl Drop for EndOfRequest {
    fn drop(&mut self) {
        self.0.enter(IDLE);
    }
}

/// The socket. Reports reads and writes to the activity.
struct ObservedSocket<S> {
    stream: S,
    activity: Arc<Activity>,
}

impl<S: AsyncRead + Unpin> AsyncRead for ObservedSocket<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let outcome = Pin::new(&mut self.stream).poll_read(context, buffer);
        if buffer.filled().len() > before {
            self.activity.on_read();
        }
        outcome
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ObservedSocket<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let outcome = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.activity.on_write(&outcome);
        outcome
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let outcome = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        self.activity.on_write(&outcome);
        outcome
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let outcome = Pin::new(&mut self.stream).poll_flush(context);
        // TLS has a buffer of its own.
        self.activity.on_write(&if outcome.is_pending() {
            Poll::Pending
        } else {
            Poll::Ready(Ok(0))
        });
        outcome
    }

    /// Does nothing: [`linger`] shuts down the socket.
    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// Serves one connection to its end. `handle` answers requests. Once `draining` holds `true`, the connection ends with
/// the running request.
pub async fn drive<F, B>(
    stream: Socket,
    handle: impl Fn(Request<RequestBody>) -> F,
    timeouts: Timeouts,
    draining: watch::Receiver<bool>,
) where
    F: Future<Output = Response<B>>,
    B: Body<Data = Bytes> + Unpin + 'static,
    B::Error: Into<Box<dyn Error + Send + Sync>>,
{
    let encryption = encryption(&stream);
    let activity = Arc::new(Activity::new());
    let io = ObservedSocket { stream, activity: activity.clone() };
    let service = service_fn(|mut request: Request<Incoming>| {
        if let Some(encryption) = &encryption {
            request.extensions_mut().insert(encryption.clone());
        }
        let end_of_request = EndOfRequest(activity.clone());
        activity.enter(BUSY);
        let expects_continue = request.headers().contains_key(EXPECT);
        let (head, body) = request.into_parts();
        let (body, rest) = RequestBody::share(body);
        // Boxed: the block below would store this large future twice, and hyper would copy both.
        let handling = Box::pin(handle(Request::from_parts(head, body)));
        let activity = &activity;
        async move {
            let mut response = handling.await;
            if !matches!(response.status(), StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) {
                activity.accepted_request.store(true, Ordering::Relaxed);
            }
            if !rest.read(expects_continue).await {
                response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
            Ok::<_, Infallible>(response.map(|body| guarded(body, end_of_request)))
        }
    });
    let mut connection = http1::Builder::new()
        .max_header_size(HEAD_BYTES_MAX)
        .max_buf_size(HEAD_BYTES_MAX)
        // Otherwise it may copy a response, which then is no longer charged to a budget.
        .writev(true)
        .serve_connection(TokioIo::new(io), service);

    let end = {
        let mut stop = pin!(drained(draining));
        let mut stopping = false;
        let mut tick = pin!(sleep(timeouts.tick()));
        loop {
            tokio::select! {
                biased;
                outcome = Pin::new(&mut connection) => break activity.end(&outcome, stopping),
                () = &mut tick => match activity.expired(&timeouts) {
                    Some(end) => break end,
                    None => tick.as_mut().reset(Instant::now() + timeouts.tick()),
                },
                () = &mut stop, if !stopping => {
                    // Hyper would wait for the first request of a new connection.
                    if activity.phase() == FRESH {
                        break End::Abandoned;
                    }
                    stopping = true;
                    Pin::new(&mut connection).graceful_shutdown();
                }
            }
        }
    };
    let stream = connection.into_parts().io.into_inner().stream;
    let problem = match end {
        End::Abandoned => return,
        End::Closed => None,
        End::Http2 => Some(Problem::bad_request("only HTTP/1.1 is supported")),
        End::SlowHead => {
            let error = format!("request head timed out after {:?}", timeouts.head);
            Some(Problem::new(Code::RequestTimeout, error).retryable())
        }
    };
    linger(stream, problem.as_ref()).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_phase_has_its_own_limit() {
        let timeouts = Timeouts::default();
        let activity = Activity::new();
        let wait = |seconds| tokio::time::advance(Duration::from_secs(seconds));
        wait(9).await;
        assert_eq!(activity.expired(&timeouts), None);
        wait(1).await;
        assert_eq!(activity.expired(&timeouts), Some(End::Abandoned), "no byte was received");

        activity.on_read();
        wait(9).await;
        activity.on_read();
        assert_eq!(activity.expired(&timeouts), None);
        wait(1).await;
        assert_eq!(
            activity.expired(&timeouts),
            Some(End::SlowHead),
            "further bytes do not extend the limit"
        );

        activity.enter(BUSY);
        wait(1000).await;
        assert_eq!(activity.expired(&timeouts), None, "a running request has its own deadlines");
        activity.on_write(&Poll::Pending);
        wait(30).await;
        assert_eq!(
            activity.expired(&timeouts),
            Some(End::Abandoned),
            "the client does not read the response"
        );
        activity.on_write(&Poll::Ready(Ok(1)));
        assert_eq!(activity.expired(&timeouts), None);

        activity.on_write(&Poll::Ready(Ok(1 << 20)));
        activity.on_write(&Poll::Pending);
        wait(61).await;
        assert_eq!(activity.expired(&timeouts), None, "it may still be reading buffered bytes");
        wait(2).await;
        assert_eq!(activity.expired(&timeouts), Some(End::Abandoned));
        activity.on_write(&Poll::Ready(Ok(1)));

        activity.enter(IDLE);
        wait(10).await;
        assert_eq!(activity.expired(&timeouts), Some(End::Abandoned), "no request was accepted");
        activity.accepted_request.store(true, Ordering::Relaxed);
        wait(49).await;
        assert_eq!(activity.expired(&timeouts), None);
        wait(1).await;
        assert_eq!(activity.expired(&timeouts), Some(End::Abandoned));
    }
}
