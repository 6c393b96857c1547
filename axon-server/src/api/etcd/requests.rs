//! Reads the messages of a request. Every byte is charged as it arrives.

use super::access::Needs;
use super::format::{Format, PREFIX_BYTES};
use super::proto::{Record, from_json};
use super::status::{Code, Status};
use crate::net::{Permit, RequestBody, receive};
use crate::service::Call;
use crate::wire;
use axum::http::Request;
use bytes::{Buf, Bytes, BytesMut};
use flate2::bufread::GzDecoder;
use http_body_util::BodyExt;
use hyper::body::Frame;
use serde::de::IgnoredAny;
use std::io::{self, Read};
use std::sync::Arc;

/// What a message may have besides a value. With the default limit of values, that makes etcd's 2 MiB.
const OVERHEAD_BYTES: usize = 512 << 10;
/// The largest message is never smaller than this.
const MESSAGE_BYTES: usize = 2 << 20;
/// A buffer that has held a larger message is freed.
const BUFFER_BYTES: usize = 16 << 10;

/// The messages of a request.
pub(crate) struct Requests {
    call: Arc<Call>,
    format: Format,
    /// Whether compressed messages are in gzip, the only supported compression.
    is_gzip: bool,
    body: RequestBody,
    buffer: BytesMut,
    /// For the buffer, and the message that was last taken from it.
    permit: Permit,
}

impl Requests {
    pub(super) fn new(call: Arc<Call>, request: Request<RequestBody>) -> Self {
        let is_gzip = request.headers().get("grpc-encoding").is_some_and(|name| name == "gzip");
        let (format, permit) = (Format::of(&call), call.body_permit());
        Self { call, format, is_gzip, body: request.into_body(), buffer: BytesMut::new(), permit }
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
            if self.format == Format::Json && !self.buffer.is_empty() {
                return Err(Status::new(
                    Code::InvalidArgument,
                    "trailing characters after the message",
                ));
            }
            Ok(message.unwrap_or_default())
        };
        call.await_body(reading).await?
    }

    /// Waits for the end of the request.
    pub(super) async fn receive_all(&mut self) -> Result<(), Status> {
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
        let limit =
            MESSAGE_BYTES.max(self.call.cluster.highest_limits().value_bytes_max + OVERHEAD_BYTES);
        if self.format == Format::Json {
            // Its messages are taken when the body has ended. Base64 takes a third more.
            let (bytes, limit) = (self.buffer.len(), self.call.body_limit(limit / 2 * 3));
            return if bytes > limit { Err(too_large(bytes, limit)) } else { Ok(None) };
        }
        let Some(prefix) = self.buffer.first_chunk::<PREFIX_BYTES>() else { return Ok(None) };
        let [compressed, bytes @ ..] = *prefix;
        let bytes = u32::from_be_bytes(bytes) as usize;
        if compressed != 0 && !self.is_gzip {
            let error = "grpc: compressed messages must use gzip";
            return Err(Status::new(Code::Unimplemented, error));
        }
        let limit = self.call.body_limit(limit);
        if bytes > limit {
            return Err(too_large(bytes, limit));
        }
        if self.buffer.len() < PREFIX_BYTES + bytes {
            return Ok(None);
        }
        self.buffer.advance(PREFIX_BYTES);
        let message = self.buffer.split_to(bytes).freeze();
        if bytes > BUFFER_BYTES {
            // A stream must not keep the capacity for its largest message.
            self.buffer = self.buffer[..].into();
        }
        if compressed == 0 { Ok(Some(message)) } else { self.decompress(&message, limit).map(Some) }
    }

    fn decompress(&mut self, compressed: &[u8], limit: usize) -> Result<Bytes, Status> {
        let mut message = Vec::new();
        let read = GzDecoder::new(compressed).take(limit as u64 + 1).read_to_end(&mut message);
        read.map_err(Status::malformed)?;
        if message.len() > limit {
            return Err(too_large(message.len(), limit));
        }
        receive::charge(&mut self.permit, self.buffer.len() + message.len())?;
        Ok(message.into())
    }

    /// Takes the next message of a body that has ended.
    fn take_json<Q: Record>(&mut self) -> Result<Q, Status> {
        if self.format == Format::Grpc {
            return Err(Status::new(Code::Internal, "grpc: unexpected EOF in message"));
        }
        let mut values =
            serde_json::Deserializer::from_slice(&self.buffer).into_iter::<IgnoredAny>();
        // If it is malformed, the parser below says why.
        let end =
            if let Some(Ok(_)) = values.next() { values.byte_offset() } else { self.buffer.len() };
        let text = self.buffer.split_to(end);
        if self.buffer.trim_ascii().is_empty() {
            self.buffer = BytesMut::new();
        }
        wire::check_complexity(&text)?;
        from_json(&text).map_err(|error| Status::new(Code::InvalidArgument, error))
    }
}

fn too_large(bytes: usize, limit: usize) -> Status {
    let error = format!("grpc: received message larger than max ({bytes} vs. {limit})");
    Status::new(Code::ResourceExhausted, error)
}
