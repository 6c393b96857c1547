//! Limits the bytes of responses that clients have not accepted yet, over all connections.
//!
//! Hyper takes the next part of a body only when it has written most of the previous one. But a part can have
//! megabytes, and there are thousands of connections. So when the clients together leave more than
//! [`BYTES_MAX`] unread, the connections that have waited longest for their client are closed.

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use tokio::sync::Notify;

/// The most unread bytes of this process.
const BYTES_MAX: u64 = 128 << 20;

/// The unread bytes of this process.
static ALL: LazyLock<Arc<Unsent>> = LazyLock::new(|| Arc::new(Unsent::new(BYTES_MAX)));

#[derive(Debug)]
struct Unsent {
    bytes_max: u64,
    bytes: AtomicU64,
    next_stall: AtomicU64,
    /// The connections that wait for their client, in the order in which they began to.
    stalled: Mutex<BTreeMap<u64, Arc<Share>>>,
}

/// The unread bytes of one connection.
#[derive(Debug, Default)]
struct Share {
    bytes: AtomicU64,
    /// Notified when the connection must close.
    closed: Notify,
}

/// The account of one connection. Its bytes no longer count when it is dropped.
#[derive(Debug)]
pub(super) struct Account {
    all: Arc<Unsent>,
    share: Arc<Share>,
    /// Its place among the stalled connections; 0: it is not one of them.
    stall: AtomicU64,
}

impl Unsent {
    const fn new(bytes_max: u64) -> Self {
        Self {
            bytes_max,
            bytes: AtomicU64::new(0),
            next_stall: AtomicU64::new(1),
            stalled: Mutex::new(BTreeMap::new()),
        }
    }

    /// Closes the connections that have waited longest, until the others are within the limit.
    fn enforce(&self) {
        while self.bytes.load(Ordering::Relaxed) > self.bytes_max {
            let mut stalled = self.stalled.lock().unwrap_or_else(PoisonError::into_inner);
            let Some((_, share)) = stalled.pop_first() else { return };
            drop(stalled);
            let bytes = share.bytes.swap(0, Ordering::Relaxed);
            self.bytes.fetch_sub(bytes, Ordering::Relaxed);
            share.closed.notify_one();
            tracing::warn!(
                bytes,
                "closed the connection of a client that does not read: memory is short"
            );
        }
    }
}

impl Account {
    pub(super) fn new() -> Self {
        Self { all: ALL.clone(), share: Arc::default(), stall: AtomicU64::new(0) }
    }

    /// Counts bytes that are about to be written.
    pub(super) fn add(&self, bytes: usize) {
        self.share.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        self.all.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        self.all.enforce();
    }

    /// Counts bytes that the client has accepted, including heads, which were not added.
    pub(super) fn accept(&self, bytes: usize) {
        let subtract = |left: u64| Some(left.saturating_sub(bytes as u64));
        let before = self.share.bytes.fetch_update(Ordering::Relaxed, Ordering::Relaxed, subtract);
        let before = before.unwrap_or_else(|unchanged| unchanged);
        self.all.bytes.fetch_sub(before.min(bytes as u64), Ordering::Relaxed);
    }

    /// Records that the client accepts no more bytes for now.
    pub(super) fn stalls(&self) {
        let stall = self.all.next_stall.fetch_add(1, Ordering::Relaxed);
        self.stall.store(stall, Ordering::Relaxed);
        let mut stalled = self.all.stalled.lock().unwrap_or_else(PoisonError::into_inner);
        stalled.insert(stall, self.share.clone());
        drop(stalled);
        self.all.enforce();
    }

    /// Records that the client accepts bytes again.
    pub(super) fn resumes(&self) {
        let stall = self.stall.swap(0, Ordering::Relaxed);
        if stall != 0 {
            let mut stalled = self.all.stalled.lock().unwrap_or_else(PoisonError::into_inner);
            stalled.remove(&stall);
        }
    }

    /// Waits until the connection must close.
    pub(super) async fn closed(&self) {
        self.share.closed.notified().await;
    }
}

/// A response body whose bytes are counted when hyper takes them.
#[derive(Debug)]
pub(super) struct Counted<B> {
    pub(super) body: B,
    pub(super) unsent: Arc<Account>,
}

impl<B: Body<Data = Bytes> + Unpin> Body for Counted<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        if let Some(Ok(frame)) = &frame {
            self.unsent.add(frame.data_ref().map_or(0, Bytes::len));
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        self.resumes();
        self.accept(usize::MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[test]
    fn the_client_that_has_waited_longest_is_closed() {
        let all = Arc::new(Unsent::new(100));
        let account =
            || Account { all: all.clone(), share: Arc::default(), stall: AtomicU64::new(0) };
        let (reader, first, second) = (account(), account(), account());
        for account in [&second, &first, &reader] {
            account.add(40);
            account.accept(10);
        }
        first.stalls();
        second.stalls();
        assert_eq!(first.closed().now_or_never(), None, "90 bytes are allowed");
        reader.add(20);
        assert_eq!(first.closed().now_or_never(), Some(()));
        assert_eq!(second.closed().now_or_never(), None);
        assert_eq!(all.bytes.load(Ordering::Relaxed), 80);
        second.resumes();
        reader.add(100);
        assert_eq!(second.closed().now_or_never(), None, "it reads");
        drop((first, second, reader));
        assert_eq!(all.bytes.load(Ordering::Relaxed), 0);
    }
}
