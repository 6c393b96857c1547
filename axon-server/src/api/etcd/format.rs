//! Encodes responses and errors, for gRPC and for the JSON gateway.

use super::proto::Record;
use super::status::GrpcStatus;
use crate::service::{Call, Failed};
use crate::wire;
use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Response};
use bytes::{BufMut, Bytes};
use futures_util::stream;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::Frame;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use serde_json::json;
use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;

const GRPC: &str = "application/grpc";
const JSON: &str = "application/json";
const STATUS: HeaderName = HeaderName::from_static("grpc-status");
const MESSAGE: HeaderName = HeaderName::from_static("grpc-message");
/// The characters that a header cannot carry, and the escape character.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');
/// The bytes before a message: whether it is compressed, and its length.
pub(super) const PREFIX_BYTES: usize = 5;

/// How messages are encoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    Grpc,
    Json,
}

/// The result of a unary call: a message, or a [`GrpcReply`](super::reply::GrpcReply).
pub(crate) trait Respond {
    fn respond(self, call: Arc<Call>) -> Response<Body>;
}

impl<A: Record> Respond for A {
    fn respond(self, call: Arc<Call>) -> Response<Body> {
        let format = Format::of(&call);
        let mut encoded = Vec::new();
        format.write(&self, &mut encoded);
        format.complete(encoded)
    }
}

impl Format {
    pub(super) fn of(call: &Call) -> Self {
        if call.is_grpc { Self::Grpc } else { Self::Json }
    }

    /// Encodes a message; in gRPC, after its prefix.
    fn write(self, message: &impl Record, out: &mut Vec<u8>) {
        match self {
            Self::Grpc => {
                let bytes = message.encoded_len();
                out.reserve(PREFIX_BYTES + bytes);
                put_prefix(bytes, out);
                message.encode(out).expect("a vector grows");
            }
            Self::Json => wire::append(out, message),
        }
    }

    /// Encodes a message of a stream.
    pub(super) fn write_item(self, message: &impl Record, out: &mut Vec<u8>) {
        match self {
            Self::Grpc => self.write(message, out),
            Self::Json => {
                out.extend_from_slice(br#"{"result":"#);
                self.write(message, out);
                out.extend_from_slice(b"}\n");
            }
        }
    }

    pub(super) fn response(self, body: Body) -> Response<Body> {
        let media_type = if self == Self::Grpc { GRPC } else { JSON };
        let mut response = Response::new(body);
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
        response
    }

    /// Returns a buffer for the first `capacity` bytes of a message of `bytes`. In gRPC it starts
    /// with the prefix.
    pub(super) fn begin(self, bytes: usize, capacity: usize) -> Vec<u8> {
        let mut out = Vec::with_capacity(PREFIX_BYTES + capacity);
        if self == Self::Grpc {
            put_prefix(bytes, &mut out);
        }
        out
    }

    /// Responds with one message that is `encoded` completely.
    pub(super) fn complete(self, encoded: Vec<u8>) -> Response<Body> {
        let body = Full::new(Bytes::from(encoded));
        self.response(match self {
            Self::Grpc => Body::new(body.with_trailers(ready(Some(Ok(trailers(None)))))),
            Self::Json => Body::new(body),
        })
    }

    /// Responds with a stream of one message, which ends with an error.
    pub(super) fn fail_after(self, message: &impl Record, status: &GrpcStatus) -> Response<Body> {
        let mut data = Vec::new();
        self.write_item(message, &mut data);

        let frames = [Some(Frame::data(data.into())), self.last_frame(Some(status))];
        let frames = stream::iter(frames.into_iter().flatten().map(Ok::<_, Infallible>));
        self.response(Body::new(StreamBody::new(frames)))
    }

    /// Returns the frame that ends a stream, with the error `status` if it has failed. A stream in
    /// JSON needs none if it has succeeded.
    pub(super) fn last_frame(self, status: Option<&GrpcStatus>) -> Option<Frame<Bytes>> {
        match (self, status) {
            (Self::Grpc, status) => Some(Frame::trailers(trailers(status))),
            (Self::Json, None) => None,
            (Self::Json, Some(GrpcStatus { code, message })) => {
                let http_code = code.http_status().as_u16();
                let error =
                    json!({"grpc_code": *code as u8, "http_code": http_code, "message": message});

                let mut line = wire::encode(&json!({"error": error})).to_vec();
                line.push(b'\n');
                Some(Frame::data(line.into()))
            }
        }
    }

    /// Responds with an error and no message. In gRPC the status is then in the headers.
    pub(super) fn fail(self, status: &GrpcStatus) -> Response<Body> {
        match self {
            Self::Grpc => {
                let mut response = self.response(Body::empty());
                response.headers_mut().extend(trailers(Some(status)));
                response.extensions_mut().insert(Failed(status.code.http_status()));
                response
            }
            Self::Json => {
                let GrpcStatus { code, message } = status;
                // Clients look for the text under either name.
                let document = json!({"error": message, "message": message, "code": *code as u8});
                let mut response = self.response(Body::from(wire::encode(&document)));
                *response.status_mut() = code.http_status();
                response
            }
        }
    }
}

fn put_prefix(bytes: usize, out: &mut Vec<u8>) {
    const UNCOMPRESSED: u8 = 0;
    out.put_u8(UNCOMPRESSED);
    out.put_u32(bytes as u32);
}

/// Returns the trailers of a gRPC response with the error `status`, or of a successful one.
fn trailers(status: Option<&GrpcStatus>) -> HeaderMap {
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
