//! Calls: over gRPC, and over the JSON gateway, which carries the same messages.
//!
//! A stream produces its next message when the client has read the previous ones.

use super::access::Needs;
use super::proto::{Record, from_json};
use super::status::{Code, Status};
use crate::net::{Permit, RequestBody, receive};
use crate::service::{Call, Failed};
use crate::wire;
use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Request, Response};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::future::pending;
use futures_util::{FutureExt, Stream, StreamExt, TryStreamExt, stream};
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::Frame;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use serde_json::json;
use std::convert::Infallible;
use std::future::{Ready, ready};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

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

fn requires_leader(request: &Request<RequestBody>) -> bool {
    request.headers().get(REQUIRE_LEADER).is_some_and(|value| value == "true")
}

/// Answers one message with one message.
pub(crate) async fn unary<Q: Needs, A: Record, F: Future<Output = Result<A, Status>>>(
    call: Arc<Call>,
    request: Request<RequestBody>,
    handle: impl FnOnce(Arc<Call>, Q) -> F,
) -> Response<Body> {
    let format = Format::of(&call);
    if requires_leader(&request) && !has_leader(&call) {
        return format.fail(&Status::NO_LEADER);
    }
    // Holds the request's share of the memory until it is answered.
    let mut requests = Requests::new(call.clone(), request.into_body());
    let answering = async {
        let request: Q = requests.only().await?;
        call.authorize(&request.needed()).await?;
        handle(call, request).await
    };
    match answering.await {
        Ok(message) => format.respond(&message),
        Err(status) => format.fail(&status),
    }
}

/// Answers a stream of messages with another one. A body in JSON has one message, and must arrive first.
pub(crate) async fn stream<A, S>(
    call: Arc<Call>,
    request: Request<RequestBody>,
    open: impl FnOnce(Arc<Call>, Requests) -> S,
) -> Response<Body>
where
    A: Record + 'static,
    S: Stream<Item = Result<A, Status>> + Send + 'static,
{
    let (format, requires_leader) = (Format::of(&call), requires_leader(&request));
    let mut requests = Requests::new(call.clone(), request.into_body());
    if format == Format::Json
        && let Err(status) = requests.receive_all().await
    {
        return format.fail(&status);
    }
    let messages = Box::pin(open(call.clone(), requests).peekable());
    let data = stream::unfold(messages, move |mut messages| async move {
        Some((next_data(messages.as_mut(), format).await?, messages))
    });
    let node = call.clone();
    let no_leader = async move {
        if requires_leader { leaderless(|| has_leader(&node)).await } else { pending().await }
    };
    let node = call.clone();
    // The replica may end the stream first, for the same reason.
    let data = data.map_err(move |status| {
        let is_leaderless =
            requires_leader && status.code == Code::Unavailable && !has_leader(&node);
        if is_leaderless { Status::NO_LEADER } else { status }
    });
    let running = (call.guard(data), Box::pin(no_leader));
    let frames = stream::unfold(Some(running), move |running| async move {
        let (mut data, mut no_leader) = running?;
        let next = tokio::select! {
            biased;
            () = &mut no_leader => Some(Err(Status::NO_LEADER)),
            next = data.next() => next,
        };
        match next {
            Some(Ok(next)) => Some((Frame::data(next), Some((data, no_leader)))),
            Some(Err(status)) => Some((format.last_frame(Some(&status))?, None)),
            None => Some((format.last_frame(None)?, None)),
        }
    });
    format.response(Body::new(StreamBody::new(frames.map(Ok::<_, Infallible>))))
}

/// Answers every call of a method with the same error.
#[allow(clippy::needless_pass_by_value, reason = "the signature of all kinds of calls")]
pub(crate) fn refuse(
    call: Arc<Call>,
    _: Request<RequestBody>,
    status: fn() -> Status,
) -> Ready<Response<Body>> {
    ready(Format::of(&call).fail(&status()))
}

/// Waits for a message, and encodes it together with those that are ready after it: each frame costs more than a small
/// message.
async fn next_data<A: Record>(
    mut messages: Pin<&mut stream::Peekable<impl Stream<Item = Result<A, Status>>>>,
    format: Format,
) -> Option<Result<Bytes, Status>> {
    Some(messages.next().await?.map(|first| {
        let mut data = Vec::new();
        format.write_item(&first, &mut data);
        // Some clients of the JSON gateway expect one message in each chunk.
        while format == Format::Grpc
            && data.len() < FRAME_BYTES
            && let Some(Some(Ok(next))) = messages.as_mut().next_if(Result::is_ok).now_or_never()
        {
            format.write_item(&next, &mut data);
        }
        data.into()
    }))
}

/// Waits until there has been no leader for longer than an election takes.
async fn leaderless(has_leader: impl Fn() -> bool) {
    let mut misses = 0;
    while misses < LEADERLESS_CHECKS {
        sleep(LEADER_INTERVAL).await;
        misses = if has_leader() { 0 } else { misses + 1 };
    }
}

fn has_leader(call: &Call) -> bool {
    call.cluster.status().is_ok_and(|status| status.leader.is_some())
}

impl Format {
    pub(super) fn of(call: &Call) -> Self {
        if call.is_grpc { Self::Grpc } else { Self::Json }
    }

    /// Encodes a message of a response, with what separates it from the next one.
    fn write(self, message: &impl Record, out: &mut Vec<u8>) {
        match self {
            Self::Grpc => {
                let bytes = message.encoded_len();
                out.reserve(PREFIX_BYTES + bytes);
                out.put_u8(0);
                out.put_u32(bytes as u32);
                message.encode(out).expect("a vector grows");
            }
            Self::Json => wire::append(out, message),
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

    /// Responds with one message.
    fn respond(self, message: &impl Record) -> Response<Body> {
        let mut encoded = Vec::new();
        self.write(message, &mut encoded);
        let body = Full::new(Bytes::from(encoded));
        self.response(match self {
            Self::Grpc => Body::new(body.with_trailers(ready(Some(Ok(trailers(None)))))),
            Self::Json => Body::new(body),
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
                response.extensions_mut().insert(Failed(status.code.http_status()));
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
pub(crate) struct Requests {
    call: Arc<Call>,
    format: Format,
    body: RequestBody,
    buffer: BytesMut,
    /// For the buffer, and the message that was last taken from it.
    permit: Permit,
}

impl Requests {
    fn new(call: Arc<Call>, body: RequestBody) -> Self {
        let (format, permit) = (Format::of(&call), call.body_permit());
        Self { call, format, body, buffer: BytesMut::new(), permit }
    }

    /// Waits for the next message; `None` at the end. Cancel safe.
    pub(super) async fn next<Q: Needs>(&mut self) -> Result<Option<Q>, Status> {
        loop {
            if let Some(message) = self.take_message()? {
                Q::check_encoded(&message)?;
                // Copies the fields: a small value must not keep the whole buffer.
                return Q::decode(&message[..]).map(Some).map_err(Status::malformed);
            }
            receive::charge(&mut self.permit, self.buffer.len())?;
            match self.body.frame().await {
                Some(frame) => self.add(frame)?,
                None if self.buffer.is_empty() => return Ok(None),
                None => return self.take_json().map(Some),
            }
        }
    }

    /// Reads the message of a request that has only one.
    pub(super) async fn only<Q: Needs>(&mut self) -> Result<Q, Status> {
        let call = self.call.clone();
        let reading = async {
            let message = self.next().await?;
            while let Some(frame) = self.body.frame().await {
                frame.map_err(|_| Status::CANCELED)?;
            }
            Ok(message.unwrap_or_default())
        };
        call.await_body(reading).await?
    }

    /// Waits for the end of the request.
    async fn receive_all(&mut self) -> Result<(), Status> {
        let call = self.call.clone();
        let reading = async {
            while let Some(frame) = self.body.frame().await {
                self.add(frame)?;
                self.take_message()?;
            }
            // Otherwise the connection would close after the response.
            self.body = RequestBody::default();
            Ok(())
        };
        call.await_body(reading).await?
    }

    fn add(&mut self, frame: io::Result<Frame<Bytes>>) -> Result<(), Status> {
        let frame = frame.map_err(|_| Status::CANCELED)?;
        if let Some(data) = frame.data_ref() {
            receive::charge(&mut self.permit, self.buffer.len() + data.len())?;
            self.call.count_received(data.len());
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
            let (bytes, limit) = (self.buffer.len(), self.call.body_limit(JSON_BYTES_MAX));
            return if bytes > limit { too_large(bytes, limit) } else { Ok(None) };
        }
        let Some(prefix) = self.buffer.first_chunk::<PREFIX_BYTES>() else { return Ok(None) };
        let [compressed, bytes @ ..] = *prefix;
        let bytes = u32::from_be_bytes(bytes) as usize;
        if compressed != 0 {
            let error = "grpc: compressed messages are not supported";
            return Err(Status::new(Code::Unimplemented, error));
        }
        let limit = self.call.body_limit(MESSAGE_BYTES_MAX);
        if bytes > limit {
            return too_large(bytes, limit);
        }
        if self.buffer.len() < PREFIX_BYTES + bytes {
            return Ok(None);
        }
        self.buffer.advance(PREFIX_BYTES);
        let message = self.buffer.split_to(bytes).freeze();
        if bytes > FRAME_BYTES {
            // A stream must not keep the capacity for its largest message.
            self.buffer = self.buffer[..].into();
        }
        Ok(Some(message))
    }

    /// Takes the message of a body that has ended.
    fn take_json<Q: Record>(&mut self) -> Result<Q, Status> {
        let text = std::mem::take(&mut self.buffer);
        if self.format == Format::Grpc {
            return Err(Status::new(Code::Internal, "grpc: unexpected EOF in message"));
        }
        wire::check_complexity(&text)?;
        from_json(&text).map_err(|error| Status::new(Code::InvalidArgument, error))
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
