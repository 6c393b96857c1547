//! One request and its response on an HTTP/2 stream.

use bytes::Bytes;
use h2::server::SendResponse;
use h2::{RecvStream, SendStream};
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, SizeHint};
use hyper::header::{CONTENT_LENGTH, CONTENT_TYPE};
use hyper::{HeaderMap, Response};
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::timeout;

/// The `h2` crate queues a frame of any size. In parts, a client that stops reading within a large one is
/// noticed.
const PART_BYTES: usize = 64 << 10;

/// The body of a request. It fails if the client resets the stream, whatever the reason: the rest is missing.
#[derive(Debug)]
pub(in crate::net) struct RecvBody {
    stream: RecvStream,
    /// The bytes that were announced and have not been read. The `h2` crate enforces them.
    left: Option<u64>,
}

impl RecvBody {
    pub(super) fn new(headers: &HeaderMap, stream: RecvStream) -> Self {
        let announced = headers.get(CONTENT_LENGTH).and_then(|bytes| bytes.to_str().ok());
        Self { stream, left: announced.and_then(|bytes| bytes.parse().ok()) }
    }
}

impl Body for RecvBody {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        let Some(data) = ready!(self.stream.poll_data(context)?) else { return Poll::Ready(None) };
        self.stream.flow_control().release_capacity(data.len())?;
        self.left = self.left.map(|left| left.saturating_sub(data.len() as u64));
        Poll::Ready(Some(Ok(Frame::data(data))))
    }

    fn is_end_stream(&self) -> bool {
        self.stream.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.left.map(SizeHint::with_exact).unwrap_or_default()
    }
}

/// Why a response was not sent completely.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum SendError {
    /// The stream or the connection has ended, or the body has failed. Dropping the stream resets it.
    Aborted,
    /// The client has stopped reading within a large frame.
    Stalled,
}

impl From<h2::Error> for SendError {
    fn from(_: h2::Error) -> Self {
        Self::Aborted
    }
}

/// Waits for `future`, unless the client resets the stream first.
pub(super) fn unless_reset<F: Future + Unpin, R>(
    mut future: F,
    mut poll_reset: impl FnMut(&mut Context<'_>) -> Poll<R>,
) -> impl Future<Output = Result<F::Output, SendError>> {
    poll_fn(move |context| match Pin::new(&mut future).poll(context) {
        Poll::Ready(output) => Poll::Ready(Ok(output)),
        Poll::Pending => poll_reset(context).map(|_| Err(SendError::Aborted)),
    })
}

/// Sends the head of `response`. Returns the stream and the body if that must follow.
pub(super) fn send_head<B: Body>(
    reply: &mut SendResponse<Bytes>,
    response: Response<B>,
    is_head_only: bool,
) -> Result<Option<(SendStream<Bytes>, B)>, SendError> {
    let (mut head, body) = response.into_parts();
    let is_empty = body.is_end_stream();
    // Proxies drop the trailers of a response with a length.
    let has_trailers = head.headers.get(CONTENT_TYPE).is_some_and(|it| it == "application/grpc");
    if let Some(bytes) = body.size_hint().exact().filter(|_| !is_empty && !has_trailers) {
        head.headers.insert(CONTENT_LENGTH, bytes.into());
    }
    let is_last = is_empty || is_head_only;
    let stream = reply.send_response(Response::from_parts(head, ()), is_last)?;
    Ok((!is_last).then_some((stream, body)))
}

/// Sends `body` as fast as the client reads it. Within a large frame the client may pause for the time `stall`.
pub(super) async fn send_body(
    mut stream: SendStream<Bytes>,
    mut body: impl Body<Data = Bytes> + Unpin,
    stall: Duration,
) -> Result<(), SendError> {
    loop {
        let frame = unless_reset(body.frame(), |context| stream.poll_reset(context)).await?;
        let Some(frame) = frame.transpose().map_err(|_| SendError::Aborted)? else {
            return Ok(stream.send_data(Bytes::new(), true)?);
        };
        let mut data = match frame.into_data().map_err(Frame::into_trailers) {
            Ok(data) => data,
            Err(trailers) => return Ok(stream.send_trailers(trailers.unwrap_or_default())?),
        };
        let is_large = data.len() > PART_BYTES;
        while !data.is_empty() {
            let writable = writable(&mut stream);
            if is_large {
                // Boxed: most responses need no room for a timer.
                Box::pin(timeout(stall, writable)).await.map_err(|_| SendError::Stalled)??;
            } else {
                writable.await?;
            }
            let part = data.split_to(PART_BYTES.min(data.len()));
            let is_last = data.is_empty() && body.is_end_stream();
            stream.send_data(part, is_last)?;
            if is_last {
                return Ok(());
            }
        }
    }
}

/// Waits until the client accepts more than what is queued.
async fn writable(stream: &mut SendStream<Bytes>) -> Result<(), SendError> {
    stream.reserve_capacity(1);
    while stream.capacity() == 0 {
        poll_fn(|context| stream.poll_capacity(context)).await.ok_or(SendError::Aborted)??;
    }
    Ok(())
}
