//! One HTTP/1.1 connection: hyper on a socket, with deadlines.
//!
//! Hyper's own timers cannot distinguish a client that is slow to send a head from one that is idle
//! between two requests, and they allocate per request. Here one coarse timer per connection checks
//! the current [`ConnPhase`]. Guarantees:
//!
//! * A phase lasts at most its limit plus half of the shortest limit.
//! * After the last response, the client's remaining bytes are drained, within bounds. Otherwise
//!   the kernel would reset the connection and discard that response.

use super::body::guarded;
use super::drain::RequestBody;
use super::open::{Socket, Timeouts, encryption, linger};
use super::{HEAD_BYTES_MAX, until_draining};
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

/// The rate of the slowest client that does not count as stalled. A client's kernel buffers up to
/// 32 MiB, and then accepts nothing until the client has read a good part of them: at 100 kB/s
/// there were pauses of 90 s.
const READ_BYTES_PER_SECOND: u64 = 32 << 10;
/// The longest extra time that a client gets for reading buffered bytes.
const READ_AHEAD_MAX: Duration = Duration::from_mins(5);

impl Timeouts {
    /// Returns how often a connection checks its deadlines.
    fn tick(&self) -> Duration {
        self.head.min(self.idle).min(self.stall) / 2
    }
}

/// What a connection is waiting for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ConnPhase {
    /// The first byte of the first request.
    Fresh,
    /// The rest of a request head.
    Head,
    /// The end of a running request.
    Busy,
    /// The first byte of the next request.
    Idle,
}

impl ConnPhase {
    /// Indexed by discriminant.
    const ALL: [Self; 4] = [Self::Fresh, Self::Head, Self::Busy, Self::Idle];
}

/// The progress of a connection, from which its deadlines follow.
///
/// The socket, the requests and the timer share it. They all run in one task, so relaxed memory
/// ordering is enough. Times are milliseconds after `began`.
#[derive(Debug)]
struct ConnActivity {
    began: Instant,
    /// A [`ConnPhase`].
    phase: AtomicU8,
    /// When the phase was entered.
    phase_since: AtomicU64,
    /// Whether the last write had to wait for the client.
    is_stalled: AtomicBool,
    /// The bytes that were written since the last stall began.
    written_bytes: AtomicU64,
    /// When the slowest acceptable client has read everything that was written before the stall.
    read_by: AtomicU64,
    /// Whether a request was accepted. Until then the client is unknown, and may not idle for long.
    accepted_request: AtomicBool,
}

/// Why a connection ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CloseReason {
    /// Hyper or the client closed the connection.
    Closed,
    /// The client speaks HTTP/2, which hyper does not answer.
    Http2,
    /// A head did not arrive in time.
    SlowHead,
    /// The client was idle or stalled for too long, or is idle at a shutdown. Nothing is drained.
    Abandoned,
}

impl ConnActivity {
    fn new() -> Self {
        Self {
            began: Instant::now(),
            phase: AtomicU8::new(ConnPhase::Fresh as u8),
            phase_since: AtomicU64::new(0),
            is_stalled: AtomicBool::new(false),
            written_bytes: AtomicU64::new(0),
            read_by: AtomicU64::new(0),
            accepted_request: AtomicBool::new(false),
        }
    }

    fn now(&self) -> u64 {
        self.began.elapsed().as_millis() as u64
    }

    fn phase(&self) -> ConnPhase {
        ConnPhase::ALL[usize::from(self.phase.load(Ordering::Relaxed))]
    }

    fn enter(&self, phase: ConnPhase) {
        self.phase.store(phase as u8, Ordering::Relaxed);

        // A running request has its own deadlines, so reading the clock for it would be wasted.
        if phase != ConnPhase::Busy {
            self.phase_since.store(self.now(), Ordering::Relaxed);
        }
    }

    fn on_read(&self) {
        if matches!(self.phase(), ConnPhase::Fresh | ConnPhase::Idle) {
            self.enter(ConnPhase::Head);
        }
    }

    fn on_write(&self, outcome: &Poll<io::Result<usize>>) {
        if let Poll::Ready(Ok(bytes)) = outcome {
            self.written_bytes.fetch_add(*bytes as u64, Ordering::Relaxed);
        }

        if outcome.is_ready() {
            self.is_stalled.store(false, Ordering::Relaxed);
        } else if !self.is_stalled.load(Ordering::Relaxed) {
            self.begin_stall();
        }
    }

    /// Notes that the client accepts no more bytes, and grants it the time to read those it has.
    fn begin_stall(&self) {
        let now = self.now();
        let written_bytes = self.written_bytes.swap(0, Ordering::Relaxed);
        let read_millis = written_bytes * 1000 / READ_BYTES_PER_SECOND;

        // The client may still be reading what was written before the previous stall.
        let read_from = self.read_by.load(Ordering::Relaxed).max(now);
        let read_by_max = now + READ_AHEAD_MAX.as_millis() as u64;

        self.read_by.store((read_from + read_millis).min(read_by_max), Ordering::Relaxed);
        self.is_stalled.store(true, Ordering::Relaxed);
    }

    /// Returns how the connection ended, once hyper is done with it.
    fn end(&self, outcome: &Result<(), hyper::Error>, is_stopping: bool) -> CloseReason {
        if outcome.as_ref().is_err_and(hyper::Error::is_parse_version_h2) {
            return CloseReason::Http2;
        }

        // An idle connection has no unread bytes, so a shutdown need not wait for its client.
        if is_stopping && self.phase() == ConnPhase::Idle {
            CloseReason::Abandoned
        } else {
            CloseReason::Closed
        }
    }

    /// Returns how the connection ends if one of its deadlines has passed.
    fn expired(&self, timeouts: &Timeouts) -> Option<CloseReason> {
        let now = self.now();
        let has_elapsed = |limit: Duration, since: &AtomicU64| {
            now.saturating_sub(since.load(Ordering::Relaxed)) >= limit.as_millis() as u64
        };

        if self.is_stalled.load(Ordering::Relaxed) && has_elapsed(timeouts.stall, &self.read_by) {
            return Some(CloseReason::Abandoned);
        }

        let is_known = self.accepted_request.load(Ordering::Relaxed);
        let idle = if is_known { timeouts.idle } else { timeouts.idle.min(timeouts.head) };
        match self.phase() {
            ConnPhase::Fresh if has_elapsed(timeouts.head, &self.phase_since) => {
                Some(CloseReason::Abandoned)
            }
            ConnPhase::Head if has_elapsed(timeouts.head, &self.phase_since) => {
                Some(CloseReason::SlowHead)
            }
            ConnPhase::Idle if has_elapsed(idle, &self.phase_since) => Some(CloseReason::Abandoned),
            _ => None,
        }
    }
}

/// Makes the connection idle when the response to a request was handed over or dropped.
struct EndOfRequest(Arc<ConnActivity>);

impl Drop for EndOfRequest {
    fn drop(&mut self) {
        self.0.enter(ConnPhase::Idle);
    }
}

/// A socket that reports its reads and writes to a [`ConnActivity`].
struct ObservedSocket<S> {
    stream: S,
    activity: Arc<ConnActivity>,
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

        // TLS has a buffer of its own, so a stalled client may only show in a flush.
        let as_write = if outcome.is_pending() { Poll::Pending } else { Poll::Ready(Ok(0)) };
        self.activity.on_write(&as_write);
        outcome
    }

    /// Does nothing: [`linger`] shuts down the socket.
    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// Serves one HTTP/1.1 connection to its end, answering its requests with `handle`.
///
/// Once `draining` is `true`, the connection ends after the running request.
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
    let activity = Arc::new(ConnActivity::new());
    let io = ObservedSocket { stream, activity: activity.clone() };

    let service = service_fn(|mut request: Request<Incoming>| {
        // The connection is busy until this guard is dropped with the body of the response.
        let end_of_request = EndOfRequest(activity.clone());
        activity.enter(ConnPhase::Busy);

        if let Some(encryption) = &encryption {
            request.extensions_mut().insert(encryption.clone());
        }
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

            // Unread bytes of this request would be in the way of the next one.
            let is_reusable = rest.drain(expects_continue).await;
            if !is_reusable {
                response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
            Ok::<_, Infallible>(response.map(|body| guarded(body, end_of_request)))
        }
    });

    let mut connection = http1::Builder::new()
        .max_header_size(HEAD_BYTES_MAX)
        .max_buf_size(HEAD_BYTES_MAX)
        // Otherwise hyper may copy a response, and the copy is not charged to a budget.
        .writev(true)
        .serve_connection(TokioIo::new(io), service);

    // Run hyper until it is done or a deadline has passed.
    let end = {
        let mut stop = pin!(until_draining(draining));
        let mut is_stopping = false;
        let mut tick = pin!(sleep(timeouts.tick()));
        loop {
            tokio::select! {
                biased;
                outcome = Pin::new(&mut connection) => break activity.end(&outcome, is_stopping),
                () = &mut tick => match activity.expired(&timeouts) {
                    Some(end) => break end,
                    None => tick.as_mut().reset(Instant::now() + timeouts.tick()),
                },
                () = &mut stop, if !is_stopping => {
                    // Hyper would wait for the first request of a new connection.
                    if activity.phase() == ConnPhase::Fresh {
                        break CloseReason::Abandoned;
                    }
                    is_stopping = true;
                    Pin::new(&mut connection).graceful_shutdown();
                }
            }
        }
    };

    // Take the socket back from hyper, to send a last error and to close it without a reset.
    let stream = connection.into_parts().io.into_inner().stream;
    let problem = match end {
        CloseReason::Abandoned => return,
        CloseReason::Closed => None,
        CloseReason::Http2 => Some(Problem::bad_request("only HTTP/1.1 is supported")),
        CloseReason::SlowHead => {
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
        let activity = ConnActivity::new();
        let wait = |seconds| tokio::time::advance(Duration::from_secs(seconds));
        wait(9).await;
        assert_eq!(activity.expired(&timeouts), None);
        wait(1).await;
        assert_eq!(
            activity.expired(&timeouts),
            Some(CloseReason::Abandoned),
            "no byte was received"
        );

        activity.on_read();
        wait(9).await;
        activity.on_read();
        assert_eq!(activity.expired(&timeouts), None);
        wait(1).await;
        assert_eq!(
            activity.expired(&timeouts),
            Some(CloseReason::SlowHead),
            "further bytes do not extend the limit"
        );

        activity.enter(ConnPhase::Busy);
        wait(1000).await;
        assert_eq!(activity.expired(&timeouts), None, "a running request has its own deadlines");
        activity.on_write(&Poll::Pending);
        wait(30).await;
        assert_eq!(
            activity.expired(&timeouts),
            Some(CloseReason::Abandoned),
            "the client does not read the response"
        );
        activity.on_write(&Poll::Ready(Ok(1)));
        assert_eq!(activity.expired(&timeouts), None);

        activity.on_write(&Poll::Ready(Ok(1 << 20)));
        activity.on_write(&Poll::Pending);
        wait(61).await;
        assert_eq!(activity.expired(&timeouts), None, "it may still be reading buffered bytes");
        wait(2).await;
        assert_eq!(activity.expired(&timeouts), Some(CloseReason::Abandoned));
        activity.on_write(&Poll::Ready(Ok(1)));

        activity.enter(ConnPhase::Idle);
        wait(10).await;
        assert_eq!(
            activity.expired(&timeouts),
            Some(CloseReason::Abandoned),
            "no request was accepted"
        );
        activity.accepted_request.store(true, Ordering::Relaxed);
        wait(49).await;
        assert_eq!(activity.expired(&timeouts), None);
        wait(1).await;
        assert_eq!(activity.expired(&timeouts), Some(CloseReason::Abandoned));
    }
}
