//! Bodies whose data is observed, or that end when they are late.

use bytes::Bytes;
use futures_util::task::AtomicWaker;
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, SizeHint};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

/// Returns `body`, which holds `guard` until it is dropped. A response body is dropped after its last byte was
/// handed over.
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

/// Returns `body`, whose data passes through `map`. That must not change its length. An error ends the body.
pub fn map_data<B, F>(body: B, map: F) -> impl Body<Data = Bytes, Error = B::Error> + Unpin
where
    B: Body<Data = Bytes> + Unpin,
    F: FnMut(Bytes) -> Result<Bytes, B::Error> + Unpin,
{
    MapData { body, map }
}

/// Unlike [`BodyExt::map_frame`], it keeps the length.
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
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context)?);
        let map = |data| (self.map)(data).map(Frame::data);
        Poll::Ready(frame.map(|frame| frame.into_data().map_or_else(Ok, map)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Reports whether a request body is still arriving.
#[derive(Debug)]
pub struct Arrival(Weak<Reader>);

/// The reader of a body that is arriving.
#[derive(Debug, Default)]
struct Reader {
    is_late: AtomicBool,
    waker: AtomicWaker,
}

/// A body that ends early if it is late.
struct Arriving<B> {
    /// `None` once it was cut off.
    body: Option<B>,
    /// `None` for an empty body, which nobody may read.
    reader: Option<Arc<Reader>>,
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
        self.body.as_mut().map_or(Poll::Ready(None), |body| Pin::new(body).poll_frame(context))
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or_else(|| SizeHint::with_exact(0), Body::size_hint)
    }
}

impl Arrival {
    /// Observes `body`. Its reader must drop it at its end.
    pub fn of<B: Body + Unpin>(body: B) -> (impl Body<Data = B::Data, Error = B::Error>, Self) {
        let reader = Arc::default();
        let arrival = Self(Arc::downgrade(&reader));
        let reader = (!body.is_end_stream()).then_some(reader);
        (Arriving { body: Some(body), reader }, arrival)
    }

    /// Reports whether the body has arrived or was dropped.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.0.strong_count() == 0
    }

    /// Completes after `limit` if the body is still arriving then, otherwise never. The body ends for its reader, who
    /// might otherwise wait for more as long as the client keeps the connection open.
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

    /// A body of so many frames. Then it ends, or stays pending.
    struct Frames(usize, bool);

    impl Body for Frames {
        type Data = Bytes;
        type Error = std::convert::Infallible;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
            if self.0 == 0 {
                return if self.1 { Poll::Ready(None) } else { Poll::Pending };
            }
            self.0 -= 1;
            Poll::Ready(Some(Ok(Frame::data(Bytes::from_static(b"x")))))
        }
    }

    const LIMIT: Duration = Duration::from_secs(30);

    async fn times_out(arrival: Arrival) -> bool {
        tokio::time::timeout(2 * LIMIT, arrival.timed_out(LIMIT)).await.is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_body_that_is_still_arriving_times_out() {
        let (mut body, arrival) = Arrival::of(Frames(1, false));
        assert!(body.frame().await.is_some());
        assert!(times_out(arrival).await, "more frames are missing");
        assert!(body.frame().await.is_none(), "it is cut off");

        let (mut body, arrival) = Arrival::of(Frames(1, true));
        while body.frame().await.is_some() {}
        drop(body);
        assert!(!times_out(arrival).await, "it has arrived");

        let (_body, arrival) = Arrival::of(Empty::<Bytes>::new());
        assert!(!times_out(arrival).await, "it is empty");

        let (body, arrival) = Arrival::of(Frames(1, false));
        drop(body);
        assert!(!times_out(arrival).await, "it was dropped");
    }
}
