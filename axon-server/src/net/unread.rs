//! Request bodies of HTTP/2, and the memory that they take before they are read.
//!
//! The `h2` crate buffers what a client sends, up to the window of the connection, and tells nobody
//! until a handler reads it. A handler that waits for its client to read a response reads nothing.
//! So the connection keeps track of its bodies, and charges what they have buffered to their
//! requests.

use super::Permit;
use bytes::Bytes;
use h2::RecvStream;
use hyper::HeaderMap;
use hyper::body::{Body, Frame, SizeHint};
use hyper::header::CONTENT_LENGTH;
use parking_lot::Mutex;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};

/// The request bodies of a connection.
#[derive(Default)]
pub(super) struct Bodies(Vec<Weak<Mutex<BodyBuffer>>>);

impl Bodies {
    /// Returns the body of a new request.
    pub(super) fn open(&mut self, headers: &HeaderMap, stream: RecvStream) -> RecvBody {
        let buffer = Arc::new(Mutex::new(BodyBuffer { stream, permit: None }));

        // Dropped bodies are swept whenever the list would otherwise grow.
        if self.0.len() == self.0.capacity() {
            self.0.retain(|buffer| buffer.strong_count() > 0);
            // Room for as many again keeps the cost of sweeps constant for each request.
            self.0.reserve(self.0.len());
        }
        self.0.push(Arc::downgrade(&buffer));

        let announced = headers.get(CONTENT_LENGTH).and_then(|bytes| bytes.to_str().ok());
        RecvBody { buffer, left: announced.and_then(|bytes| bytes.parse().ok()) }
    }

    /// Charges what has arrived and has not been read.
    pub(super) fn charge(&self) {
        for buffer in self.0.iter().filter_map(Weak::upgrade) {
            buffer.lock().charge();
        }
    }
}

#[derive(Debug)]
struct BodyBuffer {
    stream: RecvStream,
    /// `None` until the request is admitted.
    permit: Option<Permit>,
}

impl BodyBuffer {
    fn charge(&mut self) {
        if let Some(permit) = &mut self.permit {
            // The bytes have arrived already, so they cannot be refused.
            permit.force(self.stream.flow_control().used_capacity());
        }
    }

    /// Lets the client send `bytes` more, which the handler has read and charges itself.
    fn release(&mut self, bytes: usize) -> Result<(), h2::Error> {
        if let Some(permit) = &mut self.permit {
            permit.force(permit.amount().saturating_sub(bytes));
        }
        self.stream.flow_control().release_capacity(bytes)
    }
}

/// The body of a request. It fails if the client resets the stream, whatever the reason: the rest
/// is missing.
#[derive(Debug)]
pub(super) struct RecvBody {
    buffer: Arc<Mutex<BodyBuffer>>,
    /// The bytes that were announced and have not been read. The `h2` crate enforces them.
    left: Option<u64>,
}

impl RecvBody {
    /// Charges to `permit` what arrives before it is read.
    pub(super) fn charge_to(&self, permit: Permit) {
        self.buffer.lock().permit = Some(permit);
    }
}

impl Body for RecvBody {
    type Data = Bytes;
    type Error = h2::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, h2::Error>>> {
        let body = self.get_mut();
        let mut buffer = body.buffer.lock();
        let Some(data) = ready!(buffer.stream.poll_data(context)?) else {
            return Poll::Ready(None);
        };

        buffer.release(data.len())?;
        body.left = body.left.map(|left| left.saturating_sub(data.len() as u64));
        Poll::Ready(Some(Ok(Frame::data(data))))
    }

    fn is_end_stream(&self) -> bool {
        self.buffer.lock().stream.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.left.map(SizeHint::with_exact).unwrap_or_default()
    }
}
