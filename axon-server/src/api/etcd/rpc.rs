//! Calls: over gRPC, and over the JSON gateway, which carries the same messages.
//!
//! Everything is bounded: the size of a message, the bytes of all requests and of all large responses in memory, the
//! time for a request to arrive, and the number of streams. A stream produces its next message when the client has read
//! the previous ones, and ends when the server stops.

use super::access::{Access, Client};
use super::proto::Record;
use super::status::{Code, Status};
use crate::net::receive::PagePermit;
use crate::net::{RequestBody, guarded};
use crate::service::node::Shared;
use crate::wire;
use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Response};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::{FutureExt, Stream, StreamExt, poll, stream};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use serde_json::json;
use std::convert::Infallible;
use std::io;
use std::pin::{Pin, pin};
use std::task::Poll;
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{sleep, timeout};

const GRPC: &str = "application/grpc";
const JSON: &str = "application/json";
const STATUS: HeaderName = HeaderName::from_static("grpc-status");
const MESSAGE: HeaderName = HeaderName::from_static("grpc-message");
/// With this header, a call fails while the server knows no leader.
const REQUIRE_LEADER: HeaderName = HeaderName::from_static("hasleader");
/// How often a stream with that header checks for a leader.
const LEADER_INTERVAL: Duration = Duration::from_secs(1);
/// How many checks in a row must find no leader to end such a stream. An ordinary election takes less time.
const LEADERLESS_CHECKS: u32 = 4;
/// What a header cannot carry, and the escape character.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

/// The largest message of a request: etcd's limit.
const MESSAGE_BYTES_MAX: usize = 2 << 20;
/// The largest body in JSON: base64 takes a third more.
const JSON_BYTES_MAX: usize = 3 << 20;
/// Responses up to this size need no share of the memory for pages.
const SMALL_BYTES: usize = 64 << 10;
/// The size after which no further message of a stream is added to a frame.
const FRAME_BYTES: usize = 16 << 10;
/// The bytes before a message: whether it is compressed, and its length.
const PREFIX_BYTES: usize = 5;

/// How messages are encoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    Grpc,
    Json,
}

/// Reports whether these are the headers of a gRPC call.
pub(crate) fn is_grpc(headers: &HeaderMap) -> bool {
    let media_type = headers.get(CONTENT_TYPE).map(HeaderValue::as_bytes);
    media_type.is_some_and(|media_type| media_type.starts_with(GRPC.as_bytes()))
}

/// A call that is not answered yet.
pub(super) struct Call {
    client: Client,
    format: Format,
    require_leader: bool,
    body: RequestBody,
}

impl Call {
    pub(super) fn new(client: Client, headers: &HeaderMap, body: RequestBody) -> Self {
        let format = Format::of(headers);
        let require_leader = headers.get(REQUIRE_LEADER).is_some_and(|value| value == "true");
        Self { client, format, require_leader, body }
    }

    /// Answers one message with one message.
    pub(super) async fn unary<Q, A, F>(self, handle: impl FnOnce(Client, Q) -> F) -> Response<Body>
    where
        Q: Access,
        A: Record,
        F: Future<Output = Result<A, Status>>,
    {
        let Self { client, format, require_leader, body } = self;
        // Holds the request's share of the memory until it is answered.
        let mut requests = Requests::new(client.clone(), format, body);
        let answering = async {
            if require_leader && !has_leader(&client) {
                return Err(Status::NO_LEADER);
            }
            let request: Q = requests.only().await?;
            client.caller.may(|| request.needed()).await?;
            let mut encoded = Vec::new();
            format.write(&handle(client.clone(), request).await?, &mut encoded);
            let permit = match encoded.len() {
                0..SMALL_BYTES => None,
                bytes => Some(Box::pin(client.pages.reserve(bytes)).await?),
            };
            Ok((encoded.into(), permit))
        };
        match answering.await {
            Ok((encoded, permit)) => format.respond(encoded, permit),
            Err(status) => format.fail(&status),
        }
    }

    /// Answers a stream of messages with another one. A body in JSON has one message, and must arrive first.
    pub(super) async fn stream<A, S>(
        self,
        open: impl FnOnce(Client, Requests) -> S,
    ) -> Response<Body>
    where
        A: Record + Send + 'static,
        S: Stream<Item = Result<A, Status>> + Send + 'static,
    {
        let Self { client, format, require_leader, body } = self;
        let Ok(permit) = client.etcd.streams.clone().try_acquire_owned() else {
            return format.fail(&Status::TOO_MANY_REQUESTS);
        };
        let mut requests = Requests::new(client.clone(), format, body);
        if format == Format::Json
            && let Err(status) = requests.receive_all().await
        {
            return format.fail(&status);
        }
        let running = Running {
            messages: Box::pin(open(client.clone(), requests).peekable()),
            interrupted: Box::pin(interrupted(client, require_leader)),
            _permit: permit,
        };
        let frames = stream::unfold(Some(running), move |running| async move {
            let mut running = running?;
            match running.next_frame(format).await {
                Some(Ok(messages)) => Some((Frame::data(messages), Some(running))),
                Some(Err(status)) => Some((format.last_frame(Some(&status))?, None)),
                None => Some((format.last_frame(None)?, None)),
            }
        });
        let body = Body::new(StreamBody::new(frames.map(Ok::<_, Infallible>)));
        format.response(body)
    }

    pub(super) fn fail(self, status: &Status) -> Response<Body> {
        self.format.fail(status)
    }
}

/// A stream of responses.
struct Running<S: Stream> {
    messages: Pin<Box<stream::Peekable<S>>>,
    interrupted: Pin<Box<dyn Future<Output = Status> + Send>>,
    _permit: OwnedSemaphorePermit,
}

impl<A: Record, S: Stream<Item = Result<A, Status>>> Running<S> {
    /// Waits for a message, and encodes it together with those that are ready after it: each frame costs more than a
    /// small message.
    async fn next_frame(&mut self, format: Format) -> Option<Result<Bytes, Status>> {
        let first = tokio::select! {
            biased;
            status = &mut self.interrupted => Err(status),
            message = self.messages.next() => message?,
        };
        Some(first.and_then(|first| {
            let mut frame = Vec::new();
            format.write_item(&first, &mut frame);
            // Some clients of the JSON gateway expect one message in each chunk.
            while format == Format::Grpc
                && frame.len() < FRAME_BYTES
                && let Some(Some(Ok(next))) =
                    self.messages.as_mut().next_if(Result::is_ok).now_or_never()
            {
                format.write_item(&next, &mut frame);
            }
            // The caller may have lost its permission while the messages were read.
            self.interrupted.as_mut().now_or_never().map_or(Ok(frame.into()), Err)
        }))
    }
}

/// Waits until a stream must end early.
async fn interrupted(client: Client, require_leader: bool) -> Status {
    let mut draining = client.draining.subscribe();
    tokio::select! {
        () = async { drop(draining.wait_for(|draining| *draining).await) } => Status::STOPPED,
        problem = client.caller.revoked() => problem.into(),
        () = leaderless(|| has_leader(&client)), if require_leader => Status::NO_LEADER,
    }
}

/// Waits until there has been no leader for longer than an election takes.
async fn leaderless(has_leader: impl Fn() -> bool) {
    let mut misses = 0;
    while misses < LEADERLESS_CHECKS {
        sleep(LEADER_INTERVAL).await;
        misses = if has_leader() { 0 } else { misses + 1 };
    }
}

fn has_leader(shared: &Shared) -> bool {
    shared.cluster.status().is_ok_and(|status| status.leader.is_some())
}

impl Format {
    /// Returns the format of a call with these headers.
    pub(super) fn of(headers: &HeaderMap) -> Self {
        if is_grpc(headers) { Self::Grpc } else { Self::Json }
    }

    /// Encodes a message of a response, with what separates it from the next one.
    fn write(self, message: &impl Record, out: &mut Vec<u8>) {
        match self {
            Self::Grpc => {
                let bytes = message.encoded_len();
                out.reserve(PREFIX_BYTES + bytes);
                out.put_u8(0);
                out.put_u32(bytes as u32);
                message.encode_raw(out);
            }
            Self::Json => message.write(out),
        }
    }

    /// Encodes a message of a stream.
    fn write_item(self, message: &impl Record, out: &mut Vec<u8>) {
        let (before, after) = if self == Self::Json { (r#"{"result":"#, "}\n") } else { ("", "") };
        out.put(before.as_bytes());
        self.write(message, out);
        out.put(after.as_bytes());
    }

    fn response(self, body: Body) -> Response<Body> {
        let media_type = if self == Self::Grpc { GRPC } else { JSON };
        let mut response = Response::new(body);
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
        response
    }

    /// Responds with one message. Holds `permit` until it is sent.
    fn respond(self, message: Bytes, permit: Option<PagePermit>) -> Response<Body> {
        let body = match self.last_frame(None) {
            None => Body::from(message),
            Some(last) => {
                let frames = [Frame::data(message), last].map(Ok::<_, Infallible>);
                Body::new(StreamBody::new(stream::iter(frames)))
            }
        };
        self.response(match permit {
            None => body,
            Some(permit) => Body::new(guarded(body, permit)),
        })
    }

    /// Returns the frame that ends a response: gRPC reports the status there.
    fn last_frame(self, status: Option<&Status>) -> Option<Frame<Bytes>> {
        match (self, status) {
            (Self::Grpc, status) => Some(Frame::trailers(trailers(status))),
            (Self::Json, None) => None,
            (Self::Json, Some(Status { code, message })) => {
                let http_code = code.http_status().as_u16();
                let error =
                    json!({"grpc_code": *code as u8, "http_code": http_code, "message": message});
                let mut line = wire::encode(&json!({"error": error})).to_vec();
                line.push(b'\n');
                Some(Frame::data(line.into()))
            }
        }
    }

    pub(super) fn fail(self, status: &Status) -> Response<Body> {
        match self {
            Self::Grpc => {
                let mut response = self.response(Body::empty());
                response.headers_mut().extend(trailers(Some(status)));
                response
            }
            Self::Json => {
                let Status { code, message } = status;
                // Clients look for the text under either name.
                let document = json!({"error": message, "message": message, "code": *code as u8});
                let mut response = self.response(Body::from(wire::encode(&document)));
                *response.status_mut() = code.http_status();
                response
            }
        }
    }
}

fn trailers(status: Option<&Status>) -> HeaderMap {
    let mut trailers = HeaderMap::with_capacity(2);
    let code = status.map_or(HeaderValue::from_static("0"), |status| (status.code as u16).into());
    trailers.insert(STATUS, code);
    if let Some(status) = status {
        let message = utf8_percent_encode(&status.message, ESCAPED).to_string();
        let message = HeaderValue::try_from(message).expect("all special characters are escaped");
        trailers.insert(MESSAGE, message);
    }
    trailers
}

/// The messages of a request.
pub(super) struct Requests {
    format: Format,
    body: RequestBody,
    buffer: BytesMut,
    reserved: Reserved,
}

impl Requests {
    fn new(client: Client, format: Format, body: RequestBody) -> Self {
        Self { format, body, buffer: BytesMut::new(), reserved: Reserved { client, bytes: 0 } }
    }

    /// Waits for the next message; `None` at the end. Cancel safe.
    pub(super) async fn next<Q: Record>(&mut self) -> Result<Option<Q>, Status> {
        loop {
            self.reserved.resize(self.buffer.len())?;
            if let Some(message) = self.take_message()? {
                // Copies the fields: a small value must not keep the whole buffer.
                let decoded = Q::decode(&message[..]);
                let malformed = |error| {
                    let error = format!("grpc: error unmarshalling request: {error}");
                    Status::new(Code::Internal, error)
                };
                return decoded.map(Some).map_err(malformed);
            }
            match self.body.frame().await {
                Some(frame) => self.add(frame)?,
                None if self.buffer.is_empty() => return Ok(None),
                None => return self.take_json().map(Some),
            }
        }
    }

    /// Reads the message of a request that has only one.
    pub(super) async fn only<Q: Record>(&mut self) -> Result<Q, Status> {
        let limit = self.reserved.client.options.body_timeout;
        let reading = async {
            let message = self.next().await?;
            while let Some(frame) = self.body.frame().await {
                frame.map_err(|_| Status::CANCELED)?;
            }
            Ok(message.unwrap_or_default())
        };
        in_time(limit, reading).await
    }

    /// Waits for the end of the request.
    async fn receive_all(&mut self) -> Result<(), Status> {
        let limit = self.reserved.client.options.body_timeout;
        let reading = async {
            while let Some(frame) = self.body.frame().await {
                self.add(frame)?;
                self.reserved.resize(self.buffer.len())?;
                self.take_message()?;
            }
            Ok(())
        };
        in_time(limit, reading).await?;
        // Otherwise the connection would close after the response.
        self.body = RequestBody::default();
        Ok(())
    }

    fn add(&mut self, frame: io::Result<Frame<Bytes>>) -> Result<(), Status> {
        let frame = frame.map_err(|_| Status::CANCELED)?;
        if let Some(data) = frame.data_ref() {
            self.buffer.extend_from_slice(data);
        }
        Ok(())
    }

    /// Takes a complete message from the buffer.
    fn take_message(&mut self) -> Result<Option<Bytes>, Status> {
        let too_large = |bytes: usize, limit: usize| {
            let error = format!("grpc: received message larger than max ({bytes} vs. {limit})");
            Err(Status::new(Code::ResourceExhausted, error))
        };
        if self.format == Format::Json {
            // It ends with the body.
            let bytes = self.buffer.len();
            return if bytes > JSON_BYTES_MAX {
                too_large(bytes, JSON_BYTES_MAX)
            } else {
                Ok(None)
            };
        }
        let Some(prefix) = self.buffer.first_chunk::<PREFIX_BYTES>() else { return Ok(None) };
        let [compressed, bytes @ ..] = *prefix;
        let bytes = u32::from_be_bytes(bytes) as usize;
        if compressed != 0 {
            let error = "grpc: compressed messages are not supported";
            return Err(Status::new(Code::Unimplemented, error));
        }
        if bytes > MESSAGE_BYTES_MAX {
            return too_large(bytes, MESSAGE_BYTES_MAX);
        }
        if self.buffer.len() < PREFIX_BYTES + bytes {
            return Ok(None);
        }
        self.buffer.advance(PREFIX_BYTES);
        Ok(Some(self.buffer.split_to(bytes).freeze()))
    }

    /// Takes the message of a body that has ended.
    fn take_json<Q: Record>(&mut self) -> Result<Q, Status> {
        let text = self.buffer.split();
        if self.format == Format::Grpc {
            return Err(Status::new(Code::Internal, "grpc: the request ends within a message"));
        }
        let value = serde_json::from_slice(&text).map_err(|error| error.to_string());
        value.and_then(Q::read).map_err(|error| Status::new(Code::InvalidArgument, error))
    }
}

/// Waits at most `limit` for a request.
async fn in_time<T>(
    limit: Duration,
    reading: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let mut reading = pin!(reading);
    // Most requests arrive with the head and need no timer.
    if let Poll::Ready(read) = poll!(reading.as_mut()) {
        return read;
    }
    Box::pin(timeout(limit, reading)).await.unwrap_or_else(|_| {
        let error = "etcdserver: the request did not arrive in time";
        Err(Status::new(Code::DeadlineExceeded, error))
    })
}

/// A share of the memory for requests.
struct Reserved {
    client: Client,
    bytes: usize,
}

impl Reserved {
    fn resize(&mut self, bytes: usize) -> Result<(), Status> {
        if let Some(more) = bytes.checked_sub(self.bytes) {
            let permit = self.client.bodies.try_acquire_many(more as u32);
            permit.map_err(|_| Status::TOO_MANY_REQUESTS)?.forget();
        } else {
            self.client.bodies.add_permits(self.bytes - bytes);
        }
        self.bytes = bytes;
        Ok(())
    }
}

impl Drop for Reserved {
    fn drop(&mut self) {
        self.client.bodies.add_permits(self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::Instant;

    #[tokio::test(start_paused = true)]
    async fn a_stream_that_requires_a_leader_outlasts_elections() {
        let begun = Instant::now();
        // Two elections of up to 3 s, then the quorum is lost.
        leaderless(|| matches!(begun.elapsed().as_secs(), 0 | 2 | 6..10)).await;
        assert_eq!(begun.elapsed().as_secs(), 13);
    }
}
