//! Reads the messages of a request.
//!
//! Every byte is charged as it arrives. Before a message is decoded, it is also charged for the
//! memory that it will take, until the handler asks for the next message or drops the request.

use super::access::Needs;
use super::format::{Format, PREFIX_BYTES};
use super::items::ITEM_BYTES;
use super::proto::{Record, from_json};
use super::status::{GrpcCode, GrpcStatus};
use super::txn::ENTRIES_MAX;
use crate::net::{Permit, RequestBody, receive};
use crate::service::Call;
use crate::wire::shape::{JsonShape, VALUES_MAX};
use axum::http::Request;
use bytes::{Buf, Bytes, BytesMut};
use flate2::bufread::GzDecoder;
use http_body_util::BodyExt;
use hyper::body::Frame;
use serde::de::IgnoredAny;
use std::io::{self, Read};
use std::sync::Arc;

/// What a message may have besides a value. With the default limit of values, that makes etcd's
/// 2 MiB.
const OVERHEAD_BYTES: usize = 512 << 10;
/// The limit of a message is at least this.
const MESSAGE_BYTES: usize = 2 << 20;
/// A buffer that has held a larger message is freed.
const BUFFER_BYTES: usize = 16 << 10;
/// A stream lets other tasks run after it has decoded this many bytes.
const YIELD_BYTES: usize = 16 << 10;
/// The memory of a JSON object or array: first as a node of a tree, and then as a part of the
/// message. An operation of a transaction has two objects.
const JSON_CONTAINER_BYTES: usize = ITEM_BYTES / 2;
/// The same for each further field or item in it.
const JSON_ITEM_BYTES: usize = 128;

/// The messages of a request.
pub(crate) struct Requests {
    call: Arc<Call>,
    format: Format,
    /// Whether compressed messages are in gzip, the only supported compression.
    is_gzip: bool,
    body: RequestBody,
    buffer: BytesMut,
    /// Covers the buffer, and the message that was last taken from it.
    permit: Permit,
    /// The bytes of the gRPC messages that were decoded since the task last yielded here.
    decoded_bytes: usize,
}

impl Requests {
    pub(super) fn new(call: Arc<Call>, request: Request<RequestBody>) -> Self {
        let is_gzip = request.headers().get("grpc-encoding").is_some_and(|name| name == "gzip");
        let format = Format::of(&call);
        let permit = call.body_permit();
        let body = request.into_body();
        Self { call, format, is_gzip, body, buffer: BytesMut::new(), permit, decoded_bytes: 0 }
    }

    /// Waits for the next message; `None` at the end. Cancel safe.
    pub(super) async fn next<Q: Needs>(&mut self) -> Result<Option<Q>, GrpcStatus> {
        // A small buffer can hold gigabytes of compressed messages, which need no response.
        if self.decoded_bytes > YIELD_BYTES {
            self.decoded_bytes = 0;
            tokio::task::yield_now().await;
        }

        loop {
            if let Some(message) = self.take_message()? {
                self.decoded_bytes += message.len();
                return self.decode(&message).map(Some);
            }

            // Shrink the permit to the buffer: the caller is done with the previous message. But a
            // body in JSON keeps all its memory until its last message is taken.
            if self.format == Format::Grpc || self.buffer.is_empty() {
                receive::charge(&mut self.permit, self.buffer.len())?;
            }
            match self.body.frame().await {
                Some(frame) => self.add(frame)?,
                None if self.buffer.is_empty() => return Ok(None),
                None => return self.take_json().map(Some),
            }
        }
    }

    /// Reads the message of a request that has only one. An empty body is the default message.
    pub(super) async fn only<Q: Needs>(&mut self) -> Result<Q, GrpcStatus> {
        let call = self.call.clone();
        let reading = async {
            let message = self.next().await?;

            // Whatever follows the message is discarded.
            while let Some(frame) = self.body.frame().await {
                frame.map_err(|_| GrpcStatus::CANCELED)?;
            }
            if self.format == Format::Json && !self.buffer.is_empty() {
                let error = "trailing characters after the message";
                return Err(GrpcStatus::new(GrpcCode::InvalidArgument, error));
            }
            Ok(message.unwrap_or_default())
        };
        call.await_body(reading).await?
    }

    /// Reads the whole body of a request in JSON into the buffer.
    pub(super) async fn receive_all(&mut self) -> Result<(), GrpcStatus> {
        let call = self.call.clone();
        let reading = async {
            while let Some(frame) = self.body.frame().await {
                self.add(frame)?;
                self.check_json_size()?;
            }

            // Drop the body. If the response still held it, an HTTP/1.1 connection would take it
            // for unread, and close after the response.
            self.body = RequestBody::default();
            Ok(())
        };
        call.await_body(reading).await?
    }

    /// Charges a frame of the body, and appends it to the buffer.
    fn add(&mut self, frame: io::Result<Frame<Bytes>>) -> Result<(), GrpcStatus> {
        let frame = frame.map_err(|_| GrpcStatus::CANCELED)?;
        if let Some(data) = frame.data_ref() {
            receive::charge(&mut self.permit, self.buffer.len() + data.len())?;
            self.call.count_received(data.len());
            self.buffer.extend_from_slice(data);
        }
        Ok(())
    }

    /// Charges a message that was taken from the buffer, and takes `bytes` once it is decoded.
    fn charge_decoded(&mut self, bytes: usize) -> Result<(), GrpcStatus> {
        let total = self.permit.amount().max(self.buffer.len() + bytes);
        Ok(receive::charge(&mut self.permit, total)?)
    }

    /// Charges a gRPC message, and decodes it.
    fn decode<Q: Record>(&mut self, message: &[u8]) -> Result<Q, GrpcStatus> {
        // No valid request has longer lists than a transaction.
        let depth = 0;
        let items = Q::count_items(message, depth).map_err(GrpcStatus::malformed)?;
        if items > ENTRIES_MAX {
            return Err(GrpcStatus::TOO_MANY_OPERATIONS);
        }
        self.charge_decoded(message.len() + items * ITEM_BYTES)?;

        // Copies the fields: a small value must not keep the whole buffer.
        Q::decode(message).map_err(GrpcStatus::malformed)
    }

    /// Returns the size of the largest message in protocol buffers.
    fn message_limit(&self) -> usize {
        MESSAGE_BYTES.max(self.call.cluster.highest_limits().value_bytes_max + OVERHEAD_BYTES)
    }

    /// Rejects a body in JSON that has grown too large.
    fn check_json_size(&self) -> Result<(), GrpcStatus> {
        // Allow half as much again as in gRPC: base64 alone takes a third more.
        let limit = self.call.body_limit(self.message_limit() / 2 * 3);
        if self.buffer.len() > limit {
            return Err(too_large(self.buffer.len(), limit));
        }
        Ok(())
    }

    /// Takes the next gRPC message from the buffer, if it is complete. Messages in JSON have no
    /// framing, and are [taken](Self::take_json) when the body has ended.
    fn take_message(&mut self) -> Result<Option<Bytes>, GrpcStatus> {
        if self.format == Format::Json {
            self.check_json_size()?;
            return Ok(None);
        }

        let Some(prefix) = self.buffer.first_chunk::<PREFIX_BYTES>() else { return Ok(None) };
        let [flag, length @ ..] = *prefix;
        let is_compressed = flag != 0;
        let bytes = u32::from_be_bytes(length) as usize;

        // The prefix suffices to reject a message, before it has arrived.
        if is_compressed && !self.is_gzip {
            let error = "grpc: compressed messages must use gzip";
            return Err(GrpcStatus::new(GrpcCode::Unimplemented, error));
        }
        let limit = self.call.body_limit(self.message_limit());
        if bytes > limit {
            return Err(too_large(bytes, limit));
        }

        if self.buffer.len() < PREFIX_BYTES + bytes {
            return Ok(None);
        }
        self.buffer.advance(PREFIX_BYTES);
        let message = self.buffer.split_to(bytes).freeze();

        // A stream must not keep the capacity for its largest message.
        if bytes > BUFFER_BYTES {
            self.buffer = self.buffer[..].into();
        }

        if is_compressed { decompress(&message, limit).map(Some) } else { Ok(Some(message)) }
    }

    /// Takes the next message of a body that has ended. In gRPC, whatever is left in the buffer
    /// then is a truncated message.
    fn take_json<Q: Record>(&mut self) -> Result<Q, GrpcStatus> {
        if self.format == Format::Grpc {
            return Err(GrpcStatus::new(GrpcCode::Internal, "grpc: unexpected EOF in message"));
        }

        // A body may have several messages. If the next is malformed, the parser below says why.
        let mut values =
            serde_json::Deserializer::from_slice(&self.buffer).into_iter::<IgnoredAny>();
        let end = match values.next() {
            Some(Ok(_)) => values.byte_offset(),
            _ => self.buffer.len(),
        };

        let text = self.buffer.split_to(end);
        if self.buffer.trim_ascii().is_empty() {
            self.buffer = BytesMut::new();
        }

        let JsonShape { containers, commas } = JsonShape::measure(&text, VALUES_MAX)?;
        let growth = containers * JSON_CONTAINER_BYTES + commas * JSON_ITEM_BYTES;
        self.charge_decoded(text.len() + growth)?;

        from_json(&text).map_err(|error| GrpcStatus::new(GrpcCode::InvalidArgument, error))
    }
}

/// Decompresses a message that may have up to `limit` bytes afterwards.
fn decompress(compressed: &[u8], limit: usize) -> Result<Bytes, GrpcStatus> {
    let mut message = Vec::new();
    let read = GzDecoder::new(compressed).take(limit as u64 + 1).read_to_end(&mut message);
    read.map_err(GrpcStatus::malformed)?;
    if message.len() > limit {
        return Err(too_large(message.len(), limit));
    }
    Ok(message.into())
}

fn too_large(bytes: usize, limit: usize) -> GrpcStatus {
    let error = format!("grpc: received message larger than max ({bytes} vs. {limit})");
    GrpcStatus::new(GrpcCode::ResourceExhausted, error)
}
