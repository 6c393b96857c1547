//! Adapters for HTTP bodies: to hold a guard, to observe the data, and to enforce a deadline.

use bytes::Bytes;
use futures_util::task::AtomicWaker;
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, SizeHint};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

/// Wraps `body` so that it holds `guard` until it is dropped. Hyper drops a response body once it
/// has taken the last byte.
pub(super) fn guarded<B: Body, G>(
    body: B,
    guard: G,
) -> impl Body<Data = B::Data, Error = B::Error> {
    // The closure owns the guard; it does not change the error.
    body.map_err(move |error| {
        let _ = &guard;
        error
    })
}

/// Passes each data frame of `body` through `map`, which must not change the length of the data.
/// An error ends the body.
pub fn map_data<B, F>(body: B, map: F) -> impl Body<Data = Bytes, Error = B::Error> + Unpin
where
    B: Body<Data = Bytes> + Unpin,
    F: FnMut(Bytes) -> Result<Bytes, B::Error> + Unpin,
{
    MapData { body, map }
}

/// Unlike [`BodyExt::map_frame`], this adapter keeps the size hint.
struct MapData<B, F> {
    body: B,
    map: F,
}

impl<B, F> Body for MapData<B, F>
where
    B: Body<Data = Bytes> + Unpin,
    F: FnMut(Bytes) -> Result<Bytes, B::Error> + Unpin,
{
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let Some(frame) = ready!(Pin::new(&mut self.body).poll_frame(context)?) else {
            return Poll::Ready(None);
        };

        let mapped = match frame.into_data() {
            Ok(data) => (self.map)(data).map(Frame::data),
            Err(trailers) => Ok(trailers),
        };
        Poll::Ready(Some(mapped))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// A handle that tells whether a request body is still arriving, and cuts it off if it is late.
#[derive(Debug)]
pub struct BodyHandle(Weak<BodyState>);

/// The state that a body shares with its [`BodyHandle`]. It is dropped with the body.
#[derive(Debug, Default)]
struct BodyState {
    is_late: AtomicBool,
    waker: AtomicWaker,
}

/// A body that ends early if it is late.
struct Arriving<B> {
    /// `None` once the body was cut off.
    body: Option<B>,
    /// `None` for an empty body: it has arrived even if nobody reads or drops it.
    reader: Option<Arc<BodyState>>,
}

impl<B: Body + Unpin> Body for Arriving<B> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, B::Error>>> {
        if let Some(reader) = &self.reader {
            reader.waker.register(context.waker());
            if reader.is_late.load(Ordering::Acquire) {
                self.body = None;
            }
        }

        match &mut self.body {
            Some(body) => Pin::new(body).poll_frame(context),
            None => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or_else(|| SizeHint::with_exact(0), Body::size_hint)
    }
}

impl BodyHandle {
    /// Wraps `body`, and returns it with its handle. Drop the body once it is read to its end.
    pub fn of<B: Body + Unpin>(body: B) -> (impl Body<Data = B::Data, Error = B::Error>, Self) {
        let reader = Arc::default();
        let arrival = Self(Arc::downgrade(&reader));
        let reader = if body.is_end_stream() { None } else { Some(reader) };
        (Arriving { body: Some(body), reader }, arrival)
    }

    /// Reports whether the body has arrived or was dropped.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.0.strong_count() == 0
    }

    /// Completes after `limit` if the body is still arriving then, and otherwise never.
    ///
    /// A late body is cut off. Its reader would otherwise wait for as long as the client keeps the
    /// connection open.
    pub async fn timed_out(self, limit: Duration) {
        tokio::time::sleep(limit).await;

        let Some(reader) = self.0.upgrade() else { return std::future::pending().await };
        reader.is_late.store(true, Ordering::Release);
        reader.waker.wake();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use http_body_util::Empty;

    struct Frames {
        left: usize,
        /// Whether the body ends after its frames, or stays pending.
        ends: bool,
    }

    impl Body for Frames {
        type Data = Bytes;
        type Error = std::convert::Infallible;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
            if self.left == 0 {
                return if self.ends { Poll::Ready(None) } else { Poll::Pending };
            }
            self.left -= 1;
            Poll::Ready(Some(Ok(Frame::data(Bytes::from_static(b"x")))))
        }
    }

    const LIMIT: Duration = Duration::from_secs(30);

    async fn times_out(arrival: BodyHandle) -> bool {
        tokio::time::timeout(2 * LIMIT, arrival.timed_out(LIMIT)).await.is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_body_that_is_still_arriving_times_out() {
        let (mut body, arrival) = BodyHandle::of(Frames { left: 1, ends: false });
        assert!(body.frame().await.is_some());
        assert!(times_out(arrival).await, "more frames are missing");
        assert!(body.frame().await.is_none(), "it is cut off");

        let (mut body, arrival) = BodyHandle::of(Frames { left: 1, ends: true });
        while body.frame().await.is_some() {}
        drop(body);
        assert!(!times_out(arrival).await, "it has arrived");

        let (_body, arrival) = BodyHandle::of(Empty::<Bytes>::new());
        assert!(!times_out(arrival).await, "it is empty");

        let (body, arrival) = BodyHandle::of(Frames { left: 1, ends: false });
        drop(body);
        assert!(!times_out(arrival).await, "it was dropped");
    }
}
