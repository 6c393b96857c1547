//! Sends a response on an HTTP/2 stream.

use bytes::Bytes;
use h2::SendStream;
use h2::server::SendResponse;
use http_body_util::BodyExt;
use hyper::Response;
use hyper::body::{Body, Frame};
use hyper::header::{CONTENT_LENGTH, CONTENT_TYPE};
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::timeout;

/// The size of the parts in which a large frame is sent. The `h2` crate would queue a frame of any
/// size, and a client that stops reading within it would go unnoticed.
const PART_BYTES: usize = 64 << 10;

/// Why a response was not sent completely.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum SendError {
    /// The stream or the connection has ended, or the body has failed. Dropping the stream resets
    /// it.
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

/// Sends the head of `response`. Returns the stream and the body, unless the head is all.
pub(super) fn send_head<B: Body>(
    reply: &mut SendResponse<Bytes>,
    response: Response<B>,
    is_head_only: bool,
) -> Result<Option<(SendStream<Bytes>, B)>, SendError> {
    let (mut head, body) = response.into_parts();
    let is_empty = body.is_end_stream();

    // Proxies drop the trailers of a response with a length.
    let has_trailers =
        head.headers.get(CONTENT_TYPE).is_some_and(|media_type| media_type == "application/grpc");
    let wants_length = !is_empty && !has_trailers;
    if wants_length && let Some(bytes) = body.size_hint().exact() {
        head.headers.insert(CONTENT_LENGTH, bytes.into());
    }

    let is_last = is_empty || is_head_only;
    let stream = reply.send_response(Response::from_parts(head, ()), is_last)?;
    Ok(if is_last { None } else { Some((stream, body)) })
}

/// Sends `body` as fast as the client reads it. Within a large frame the client may pause for at
/// most `stall`.
pub(super) async fn send_body(
    mut stream: SendStream<Bytes>,
    mut body: impl Body<Data = Bytes> + Unpin,
    stall: Duration,
) -> Result<(), SendError> {
    loop {
        // The stream ends with the body, or with its trailers.
        let frame = unless_reset(body.frame(), |context| stream.poll_reset(context)).await?;
        let Some(frame) = frame.transpose().map_err(|_| SendError::Aborted)? else {
            let is_last = true;
            return Ok(stream.send_data(Bytes::new(), is_last)?);
        };
        let mut data = match frame.into_data().map_err(Frame::into_trailers) {
            Ok(data) => data,
            Err(trailers) => return Ok(stream.send_trailers(trailers.unwrap_or_default())?),
        };

        // Queue one part at a time, whenever the client has room for more.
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
