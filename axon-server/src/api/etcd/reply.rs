//! Responses with ranges, which may be larger than memory.
//!
//! A [`GrpcReply`] is an encoded message in parts. A part of a large range may be read only while it
//! is sent (`lister.rs`).
//!
//! * The next chunk is built when the client has accepted the previous one.
//! * After an error the stream is reset, so the client notices that the response is incomplete.

use super::convert;
use super::format::{Format, Respond};
use super::listing::RangeListing;
use super::proto::Record;
use crate::net::Permit;
use crate::service::Call;
use crate::wire;
use axon_core::Error;
use axon_core::serve::KeyValueRef;
use axon_core::storage::StorageError;
use axum::body::Body;
use axum::http::Response;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http_body_util::StreamBody;
use hyper::body::Frame;
use prost::{Message, encode_length_delimiter, length_delimiter_len};
use std::collections::VecDeque;
use std::sync::Arc;

/// The size after which a chunk is sent.
pub(super) const CHUNK_BYTES: usize = 256 << 10;
/// The capacity with which a chunk rarely has to grow.
pub(super) const CHUNK_CAPACITY: usize = CHUNK_BYTES + CHUNK_BYTES / 4;
/// How many chunks a listing reads in one turn on a thread. Each turn wakes several threads.
const READS_PER_TURN: usize = 2;

/// A field that holds messages or bytes, and that a [`GrpcReply`] encodes by hand.
#[derive(Clone, Copy)]
pub(super) struct MessageField {
    /// Below 16, so that it takes one byte.
    tag: u8,
    /// The name in JSON.
    name: &'static str,
}

impl MessageField {
    /// `RangeResponse::kvs`.
    pub(super) const KVS: Self = Self { tag: 2, name: "kvs" };
    /// `DeleteRangeResponse::prev_kvs`.
    pub(super) const PREV_KVS: Self = Self { tag: 3, name: "prev_kvs" };
    /// `TxnResponse::responses`.
    pub(super) const RESPONSES: Self = Self { tag: 3, name: "responses" };

    // The fields of `KeyValue` that have bytes.
    const KEY: Self = Self { tag: 1, name: "key" };
    const VALUE: Self = Self { tag: 5, name: "value" };

    // The fields of `ResponseOp`.
    pub(super) const RESPONSE_RANGE: Self = Self { tag: 1, name: "response_range" };
    pub(super) const RESPONSE_PUT: Self = Self { tag: 2, name: "response_put" };
    pub(super) const RESPONSE_DELETE_RANGE: Self = Self { tag: 3, name: "response_delete_range" };
    pub(super) const RESPONSE_TXN: Self = Self { tag: 4, name: "response_txn" };

    /// Appends what precedes a content of `bytes` in protocol buffers.
    fn begin(self, bytes: usize, out: &mut Vec<u8>) {
        const LENGTH_DELIMITED: u8 = 2;
        out.push(self.tag << 3 | LENGTH_DELIMITED);
        encode_length_delimiter(bytes, out).expect("a vector grows");
    }
}

/// Encodes the key-values of a repeated field, a few at a time.
#[derive(Clone, Copy)]
pub(super) struct ItemEncoder {
    format: Format,
    field: MessageField,
    /// Whether an item was encoded, so that the next one needs a comma in JSON.
    has_begun: bool,
}

impl ItemEncoder {
    pub(super) const fn new(format: Format, field: MessageField) -> Self {
        Self { format, field, has_begun: false }
    }

    pub(super) fn append(
        &mut self,
        found: &KeyValueRef<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), StorageError> {
        let is_first = !std::mem::replace(&mut self.has_begun, true);
        if self.format == Format::Json {
            if !is_first {
                out.push(b',');
            }
            wire::append(out, &convert::key_value(found.read()?));
            return Ok(());
        }

        self.field.begin(message_bytes(found), out);
        MessageField::KEY.begin(found.key.len(), out);
        out.extend_from_slice(found.key);
        convert::numbers(found).encode_raw(out);

        if found.value.size() > 0 {
            MessageField::VALUE.begin(found.value.size(), out);
            found.value.append_to(out)?;
        }
        Ok(())
    }
}

/// Returns the length of `found` as an item of a repeated field in protocol buffers.
pub(super) fn item_bytes(found: &KeyValueRef<'_>) -> usize {
    field_bytes(message_bytes(found))
}

/// Returns the length of `found` as a `KeyValue` in protocol buffers, which omit an empty value.
fn message_bytes(found: &KeyValueRef<'_>) -> usize {
    let value_bytes = if found.value.size() > 0 { field_bytes(found.value.size()) } else { 0 };
    field_bytes(found.key.len()) + convert::numbers(found).encoded_len() + value_bytes
}

/// Returns the length of a field in protocol buffers: a tag of one byte, a length, and the content.
fn field_bytes(content_bytes: usize) -> usize {
    1 + length_delimiter_len(content_bytes) + content_bytes
}

/// An encoded message, except for its large ranges.
pub(crate) struct GrpcReply {
    format: Format,
    parts: VecDeque<ReplyPart>,
    /// The length of all parts in protocol buffers. JSON does not need it.
    bytes: usize,
}

pub(super) enum ReplyPart {
    Encoded(Vec<u8>),
    /// Encoded items of a large range, which are sent without another copy.
    Chunk(Vec<u8>),
    /// The items of a repeated field, which are read while they are sent.
    KeyValues {
        encoder: ItemEncoder,
        listing: Box<RangeListing>,
    },
}

impl GrpcReply {
    /// Encodes `message` completely.
    pub(super) fn of(format: Format, message: &impl Record) -> Self {
        let encoded = match format {
            Format::Grpc => message.encode_to_vec(),
            Format::Json => wire::encode(message).into(),
        };
        Self { format, bytes: encoded.len(), parts: [ReplyPart::Encoded(encoded)].into() }
    }

    /// Returns a message that has this one in `field`, and nothing else.
    pub(super) fn wrapped(mut self, field: MessageField) -> Self {
        match self.format {
            Format::Grpc => self.delimit(field),
            Format::Json => {
                self.parts.push_front(ReplyPart::Encoded(format!(r#"{{"{}":"#, field.name).into()));
                self.push("}");
            }
        }
        self
    }

    /// Adds the repeated `field`, which the message does not have yet.
    pub(super) fn with_repeated(mut self, field: MessageField, items: Vec<Self>) -> Self {
        if items.is_empty() {
            return self;
        }

        for (at, mut item) in items.into_iter().enumerate() {
            match self.format {
                Format::Grpc => item.delimit(field),
                Format::Json if at == 0 => self.open_list(field),
                Format::Json => self.push(","),
            }
            self.bytes += item.bytes;
            self.parts.append(&mut item.parts);
        }

        if self.format == Format::Json {
            self.push("]}");
        }
        self
    }

    /// Like [`with_repeated`](Self::with_repeated), for the items in `parts`, which take `bytes` in
    /// protocol buffers.
    pub(super) fn with_items(
        mut self,
        field: MessageField,
        parts: Vec<ReplyPart>,
        bytes: usize,
    ) -> Self {
        if bytes == 0 {
            return self;
        }
        self.bytes += bytes;

        if self.format == Format::Grpc {
            self.parts.extend(parts);
        } else {
            self.open_list(field);
            self.parts.extend(parts);
            self.push("]}");
        }
        self
    }

    /// Prepends the tag of `field` and the length, in protocol buffers.
    fn delimit(&mut self, field: MessageField) {
        let mut head = Vec::new();
        field.begin(self.bytes, &mut head);
        self.bytes += head.len();
        self.parts.push_front(ReplyPart::Encoded(head));
    }

    /// Removes the closing brace of the JSON object, and opens the list `field`. The object has at
    /// least a header, so a comma comes first.
    fn open_list(&mut self, field: MessageField) {
        if let Some(ReplyPart::Encoded(object)) = self.parts.back_mut() {
            object.pop();
        }
        self.push(&format!(r#","{}":["#, field.name));
    }

    fn push(&mut self, text: &str) {
        self.parts.push_back(ReplyPart::Encoded(text.into()));
    }

    /// Moves the encoded parts at its front into `chunk`.
    fn take_encoded(&mut self, chunk: &mut Vec<u8>) {
        while let Some(ReplyPart::Encoded(encoded)) = self.parts.front() {
            chunk.extend_from_slice(encoded);
            self.parts.pop_front();
        }
    }

    /// Moves the next key-values of the range at its front into `chunk`, and the encoded parts that
    /// follow the range if those were its last. Blocks on the disk.
    fn fill_chunk(&mut self, chunk: &mut Vec<u8>) -> Result<(), Error> {
        if let Some(ReplyPart::KeyValues { encoder, listing }) = self.parts.front_mut() {
            chunk.reserve((READS_PER_TURN * CHUNK_CAPACITY).saturating_sub(chunk.len()));
            for _ in 0..READS_PER_TURN {
                if chunk.len() < READS_PER_TURN * CHUNK_BYTES {
                    listing.next_chunk(&mut |found| encoder.append(found, chunk))?;
                }
            }

            if listing.is_done {
                self.parts.pop_front();
            }
        }

        self.take_encoded(chunk);
        Ok(())
    }

    /// Returns the size of the parts that are in memory.
    fn encoded_bytes(&self) -> usize {
        let sizes = self.parts.iter().map(|part| match part {
            ReplyPart::Encoded(encoded) => encoded.len(),
            ReplyPart::Chunk(chunk) => chunk.capacity(),
            ReplyPart::KeyValues { .. } => 0,
        });
        sizes.sum()
    }

    /// Returns the next bytes to send, which are empty at the end of the message.
    async fn next_chunk(mut self, call: &Call) -> Result<(Self, Vec<u8>), Error> {
        if let Some(ReplyPart::Chunk(chunk)) = self.parts.front_mut() {
            let chunk = std::mem::take(chunk);
            self.parts.pop_front();
            return Ok((self, chunk));
        }

        let mut chunk = Vec::new();
        self.take_encoded(&mut chunk);
        while chunk.len() < CHUNK_BYTES
            && matches!(self.parts.front(), Some(ReplyPart::KeyValues { .. }))
        {
            let read = move || self.fill_chunk(&mut chunk).map(|()| (self, chunk));
            (self, chunk) = call.cluster.bulk_scan(read).await?;
        }
        Ok((self, chunk))
    }
}

impl Respond for GrpcReply {
    fn respond(mut self, call: Arc<Call>) -> Response<Body> {
        let format = self.format;
        if self.parts.iter().all(|part| matches!(part, ReplyPart::Encoded(_))) {
            let mut message = format.begin(self.bytes, self.encoded_bytes());
            self.take_encoded(&mut message);
            return format.complete(message);
        }

        self.parts.push_front(ReplyPart::Encoded(format.begin(self.bytes, 0)));
        let mut memory = call.response_permit();
        memory.force(self.encoded_bytes());

        let download = ChunkedReply { reply: self, call, memory };
        let chunks = stream::try_unfold(download, ChunkedReply::next_frame);
        let frames = chunks.chain(stream::iter(format.last_frame(None).map(Ok)));
        format.response(Body::new(StreamBody::new(frames)))
    }
}

/// A reply that is being sent in chunks.
struct ChunkedReply {
    /// What is not sent yet.
    reply: GrpcReply,
    call: Arc<Call>,
    /// Covers the parts of the reply that are in memory.
    memory: Permit,
}

impl ChunkedReply {
    async fn next_frame(mut self) -> Result<Option<(Frame<Bytes>, Self)>, Error> {
        let (reply, chunk) = self.reply.next_chunk(&self.call).await?;
        if chunk.is_empty() {
            return Ok(None);
        }

        self.memory.force(reply.encoded_bytes());
        Ok(Some((Frame::data(Bytes::from(chunk)), Self { reply, ..self })))
    }
}
