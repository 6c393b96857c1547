//! Combines the writes of an HTTP/2 connection.
//!
//! The `h2` crate writes and flushes after each data frame of 256 bytes or more. So most gRPC
//! responses would take two system calls and two packets, one for the message and one for the
//! trailers, and a large one would take one for each 16 KiB. Here everything that the connection
//! writes in one poll is sent together.
//!
//! The crate also decodes everything that it can read before it returns the first request. So each
//! poll may only read about [`READ_BYTES_MAX`].

use bytes::{Buf, BytesMut};
use parking_lot::Mutex;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The size at which the write buffer is sent before the end of a poll.
const BUFFER_BYTES: usize = 64 << 10;
/// A larger buffer is freed once it is sent, so that an idle connection stays small.
const IDLE_BUFFER_BYTES: usize = 16 << 10;
/// The bytes after which a poll of the connection reads no more.
const READ_BYTES_MAX: usize = 64 << 10;

/// A socket that ignores flushes. [`drive`](Self::drive) flushes it.
pub(super) struct Corked<S>(Mutex<CorkState<S>>);

struct CorkState<S> {
    socket: S,
    unsent: BytesMut,
    /// The most that was unsent since the buffer was last freed.
    unsent_peak: usize,
    /// The bytes that were read in this poll.
    read_in_poll: usize,
    /// The bytes that were read since [`Corked::until_received`] last completed.
    received: usize,
    /// The requests that have arrived since writes began to block; `None` while they do not.
    backlog: Option<usize>,
}

impl<S> CorkState<S> {
    /// Starts or ends the backlog, by the outcome of a write.
    fn on_write<T>(&mut self, outcome: &Poll<T>) {
        self.backlog = if outcome.is_pending() { self.backlog.or(Some(0)) } else { None };
    }
}

impl<S: AsyncWrite + Unpin> CorkState<S> {
    /// Writes the whole buffer to the socket.
    fn poll_drain(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.unsent_peak = self.unsent_peak.max(self.unsent.len());
        while !self.unsent.is_empty() {
            let outcome = Pin::new(&mut self.socket).poll_write(context, &self.unsent);
            self.on_write(&outcome);
            match ready!(outcome)? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.unsent.advance(written),
            }
        }
        Poll::Ready(Ok(()))
    }

    fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_drain(context))?;
        if self.unsent_peak > IDLE_BUFFER_BYTES {
            self.unsent = BytesMut::new();
            self.unsent_peak = 0;
        }

        // TLS has a buffer of its own, so a stalled client may only show here.
        let outcome = Pin::new(&mut self.socket).poll_flush(context);
        self.on_write(&outcome);
        outcome
    }
}

impl<S: AsyncWrite + Unpin> Corked<S> {
    pub(super) fn new(socket: S) -> Self {
        Self(Mutex::new(CorkState {
            socket,
            unsent: BytesMut::new(),
            unsent_peak: 0,
            read_in_poll: 0,
            received: 0,
            backlog: None,
        }))
    }

    /// Counts a new request. Returns how many have arrived since writes began to block, or 0 if
    /// they do not block.
    pub(super) fn add_to_backlog(&self) -> usize {
        let mut state = self.0.lock();
        let Some(backlog) = &mut state.backlog else { return 0 };
        *backlog += 1;
        *backlog
    }

    /// Completes once `bytes` were read since the last completion. The future registers no waker,
    /// so poll it after whatever reads the socket.
    pub(super) fn until_received(&self, bytes: usize) -> impl Future<Output = ()> {
        poll_fn(move |_| {
            let mut state = self.0.lock();
            if state.received < bytes {
                return Poll::Pending;
            }
            state.received = 0;
            Poll::Ready(())
        })
    }

    /// Runs `connection`, which uses this socket, and flushes whenever it waits. Returns when the
    /// connection ends or a flush fails.
    ///
    /// While `expects_more` returns `true`, other ready tasks run before a flush, so that their
    /// responses share it.
    pub(super) async fn drive(&self, connection: impl Future, expects_more: impl Fn() -> bool) {
        let mut connection = pin!(connection);
        let mut has_yielded = false;

        poll_fn(|context| {
            if connection.as_mut().poll(context).is_ready() {
                return Poll::Ready(());
            }

            // A read that hit the limit returned `Pending` without registering a waker.
            let mut state = self.0.lock();
            if std::mem::take(&mut state.read_in_poll) >= READ_BYTES_MAX {
                context.waker().wake_by_ref();
            }

            // Yield at most once before each flush. A task that wakes itself goes to the end of the
            // runtime's queue, so the ready handlers run first. With `yield_now`, the first
            // response would wake this task ahead of the other handlers.
            let may_yield = !has_yielded && !state.unsent.is_empty();
            has_yielded = may_yield && expects_more();
            if has_yielded {
                context.waker().wake_by_ref();
                return Poll::Pending;
            }

            match state.poll_flush(context) {
                Poll::Ready(Err(_)) => Poll::Ready(()),
                Poll::Ready(Ok(())) | Poll::Pending => Poll::Pending,
            }
        })
        .await;
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for &Corked<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut state = self.0.lock();
        if state.read_in_poll >= READ_BYTES_MAX {
            // `drive` wakes the task.
            return Poll::Pending;
        }

        let before = buffer.filled().len();
        let outcome = Pin::new(&mut state.socket).poll_read(context, buffer);

        let bytes = buffer.filled().len() - before;
        state.read_in_poll += bytes;
        state.received += bytes;
        outcome
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for &Corked<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut state = self.0.lock();
        if state.unsent.len() >= BUFFER_BYTES {
            ready!(state.poll_drain(context))?;
        }

        // Growing in steps would copy a large response several times.
        let bytes: usize = slices.iter().map(|slice| slice.len()).sum();
        if bytes >= IDLE_BUFFER_BYTES {
            let wanted = (BUFFER_BYTES + bytes).saturating_sub(state.unsent.len());
            state.unsent.reserve(wanted);
        }

        for slice in slices {
            state.unsent.extend_from_slice(slice);
        }
        Poll::Ready(Ok(bytes))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.0.lock();
        ready!(state.poll_drain(context))?;
        Pin::new(&mut state.socket).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use futures_util::FutureExt;
    use std::future::pending;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

    /// Returns the bytes that have arrived.
    fn arrived(client: &mut DuplexStream) -> Vec<u8> {
        let mut bytes = Vec::new();
        let _ = client.read_buf(&mut bytes).now_or_never();
        bytes
    }

    #[tokio::test]
    async fn writes_are_sent_together_once_the_connection_waits() {
        for expects_more in [false, true] {
            let (socket, client) = duplex(64);
            let socket = &Corked::new(socket);
            let client = Mutex::new(client);
            let connection = async {
                for part in ["message", ", trailers"] {
                    { socket }.write_all(part.as_bytes()).await.unwrap();
                    { socket }.flush().await.unwrap();
                    assert_eq!(arrived(&mut client.lock()), b"");
                }
                pending::<()>().await;
            };

            let mut driven = pin!(socket.drive(connection, || expects_more));
            if expects_more {
                assert!(driven.as_mut().now_or_never().is_none());
                assert_eq!(arrived(&mut client.lock()), b"", "other tasks run first, once");
            }
            assert!(driven.now_or_never().is_none());
            assert_eq!(arrived(&mut client.lock()), b"message, trailers");
        }
    }

    #[tokio::test]
    async fn a_slow_client_gets_everything_and_a_closed_one_ends_the_connection() {
        let (socket, mut client) = duplex(4);
        let server = tokio::spawn(async move {
            let socket = &Corked::new(socket);
            let connection = async {
                { socket }.write_all(&[7; 100]).await.unwrap();
                pending::<()>().await;
            };
            socket.drive(connection, || true).await;
        });

        let mut half = [0; 50];
        client.read_exact(&mut half).await.unwrap();
        assert_eq!(half, [7; 50]);
        drop(client);
        server.await.unwrap();
    }
}
