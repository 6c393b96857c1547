//! Reads the rest of a request that is answered before all of it has arrived.
//!
//! Hyper sends such a response and then closes the connection without a `Connection: close` header.
//! A client that reuses connections, such as a proxy, then sends its next request into a closed
//! one. So the handler shares the body with the connection, which drains it before the response is
//! sent. Guarantees:
//!
//! * A response after which the connection closes has `Connection: close`.
//! * At most [`REST_BYTES_MAX`] are drained, for at most [`REST_TIMEOUT`]: saving the connection is
//!   not worth more.
//! * A client that sent `Expect: 100-continue` is not asked for a body that nobody reads.

use super::Permit;
use super::unread::RecvBody;
use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use parking_lot::Mutex;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::timeout;

const REST_BYTES_MAX: u64 = 64 << 10;
const REST_TIMEOUT: Duration = Duration::from_secs(1);

/// The body of a request, in any version of HTTP.
///
/// If a handler drops an HTTP/1.1 body early, a short rest is drained before the response is sent.
#[derive(Debug, Default)]
pub struct RequestBody(BodySource);

#[derive(Debug, Default)]
enum BodySource {
    #[default]
    Empty,
    Http1(Arc<Mutex<Incoming>>),
    Http2(RecvBody),
    /// From the axum server of a process that nests Axon's routes.
    Nested(Mutex<axum::body::Body>),
}

/// The connection's reference to a request body, for what the handler leaves unread.
#[derive(Debug)]
pub(crate) struct Rest(Option<Arc<Mutex<Incoming>>>);

impl Rest {
    /// Discards the rest of the body, within bounds, after the handler has answered. Returns
    /// whether all of it has arrived, so that the connection can be reused.
    pub(crate) async fn drain(self, expects_continue: bool) -> bool {
        let Some(body) = self.0 else { return true };

        // If the body is still shared, the response is reading it. The connection ends after both.
        let Some(body) = Arc::into_inner(body) else { return false };
        let body = body.into_inner();
        if body.is_end_stream() {
            return true;
        }

        if expects_continue || body.size_hint().lower() > REST_BYTES_MAX {
            return false;
        }
        timeout(REST_TIMEOUT, discard(body)).await.unwrap_or(false)
    }
}

/// Discards the frames of `body`. Returns whether it ended within [`REST_BYTES_MAX`].
async fn discard(mut body: Incoming) -> bool {
    let mut bytes = 0;
    while let Some(frame) = body.frame().await {
        let Ok(frame) = frame else { return false };
        bytes += frame.data_ref().map_or(0, |data| data.len() as u64);
        if bytes > REST_BYTES_MAX {
            return false;
        }
    }
    true
}

impl RequestBody {
    /// Shares `body` between the handler and the connection.
    pub(crate) fn share(body: Incoming) -> (Self, Rest) {
        if body.is_end_stream() {
            return (Self(BodySource::Empty), Rest(None));
        }

        let shared = Arc::new(Mutex::new(body));
        (Self(BodySource::Http1(shared.clone())), Rest(Some(shared)))
    }

    /// Charges the bytes that arrive before the handler reads them. With HTTP/1.1 they stay in the
    /// kernel, and need no `permit`.
    pub(crate) fn charge_unread(&self, permit: impl FnOnce() -> Permit) {
        if let BodySource::Http2(body) = &self.0 {
            body.charge_to(permit());
        }
    }
}

impl From<RecvBody> for RequestBody {
    fn from(body: RecvBody) -> Self {
        Self(BodySource::Http2(body))
    }
}

impl From<axum::body::Body> for RequestBody {
    fn from(body: axum::body::Body) -> Self {
        Self(BodySource::Nested(body.into()))
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        match &mut self.0 {
            BodySource::Empty => Poll::Ready(None),
            BodySource::Http1(body) => {
                Pin::new(&mut *body.lock()).poll_frame(context).map_err(io::Error::other)
            }
            BodySource::Http2(body) => Pin::new(body).poll_frame(context).map_err(io::Error::other),
            BodySource::Nested(body) => {
                Pin::new(body.get_mut()).poll_frame(context).map_err(io::Error::other)
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        match &self.0 {
            BodySource::Empty => true,
            BodySource::Http1(body) => body.lock().is_end_stream(),
            BodySource::Http2(body) => body.is_end_stream(),
            BodySource::Nested(body) => body.lock().is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.0 {
            BodySource::Empty => SizeHint::with_exact(0),
            BodySource::Http1(body) => body.lock().size_hint(),
            BodySource::Http2(body) => body.size_hint(),
            BodySource::Nested(body) => body.lock().size_hint(),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use crate::net::{Timeouts, drive};
    use http_body_util::Empty;
    use hyper::{Request, Response, StatusCode};
    use std::time::Duration;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};
    use tokio::sync::watch;
    use tokio::time::{Instant, sleep};
    use tokio_util::either::Either;

    /// Connects to a server that rejects each request without reading its body.
    async fn connect() -> TcpStream {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (stream, _) = listener.accept().await.unwrap();

        tokio::spawn(async move {
            let reject = |request: Request<super::RequestBody>| async {
                drop(request);
                let mut response = Response::new(Empty::new());
                *response.status_mut() = StatusCode::PAYLOAD_TOO_LARGE;
                response
            };
            let (_open, draining) = watch::channel(false);
            drive(Either::Left(stream), reject, Timeouts::default(), draining).await;
        });
        client
    }

    /// Reads one response, which has no body.
    async fn response(client: &mut TcpStream) -> String {
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(client.read_u8().await.unwrap());
        }
        String::from_utf8(head).unwrap()
    }

    #[tokio::test]
    async fn a_connection_survives_a_rejected_request_with_a_short_body() {
        let mut client = connect().await;
        for _ in 0..2 {
            client.write_all(b"PUT /a HTTP/1.1\r\ncontent-length: 2\r\n\r\na").await.unwrap();
            sleep(Duration::from_millis(50)).await;
            client.write_all(b"b").await.unwrap();
            let head = response(&mut client).await;
            assert!(head.starts_with("HTTP/1.1 413"), "{head}");
            assert!(!head.contains("connection: close"), "{head}");
        }

        let chunk = b"PUT /a HTTP/1.1\r\ntransfer-encoding: chunked\r\n\r\n1\r\na\r\n";
        client.write_all(chunk).await.unwrap();
        sleep(Duration::from_millis(50)).await;
        client.write_all(b"0\r\n\r\n").await.unwrap();
        assert!(response(&mut client).await.starts_with("HTTP/1.1 413"));
    }

    #[tokio::test]
    async fn a_large_slow_or_withheld_body_is_not_read() {
        for (head, at_most) in [
            ("content-length: 70000\r\n", Duration::from_millis(500)),
            ("content-length: 2\r\nexpect: 100-continue\r\n", Duration::from_millis(500)),
            ("content-length: 2\r\n", super::REST_TIMEOUT + Duration::from_secs(1)),
        ] {
            let mut client = connect().await;
            let begun = Instant::now();
            client.write_all(format!("PUT /a HTTP/1.1\r\n{head}\r\n").as_bytes()).await.unwrap();

            let response = response(&mut client).await;
            assert!(response.starts_with("HTTP/1.1 413"), "{head}: {response}");
            assert!(response.contains("connection: close"), "{head}: {response}");
            assert!(begun.elapsed() < at_most, "{head}: {:?}", begun.elapsed());

            let mut more = Vec::new();
            client.read_to_end(&mut more).await.unwrap();
            assert_eq!(more, b"", "{head}: the connection is closed");
        }
    }
}
