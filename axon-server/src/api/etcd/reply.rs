//! Responses with ranges, which may be larger than memory.
//!
//! gRPC announces the length of a message, and so does each message inside it. So a large range is
//! read twice from its snapshot: first to count its bytes, without its large values, and again
//! while it is sent.
//!
//! * A response holds at most [`INLINE_BYTES_MAX`] of ranges in memory, and one chunk. The next
//!   chunk is built when the client has accepted the previous one.
//! * A larger response is a [download](Call::start_download), and waits for a permit.
//! * After an error the stream is reset, so the client notices that the response is incomplete.

use super::convert;
use super::format::{Format, Respond};
use super::listing::{RangeListing, ReadSource};
use super::messages::RangeRequest;
use super::proto::Record;
use super::status::{GrpcCode, GrpcStatus};
use crate::net::Permit;
use crate::service::Call;
use crate::wire;
use axon_core::Error;
use axon_core::limits::PAGE_BYTES_MAX;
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

/// The most memory for the ranges of a response that is built at once. The rest of the page that
/// the call has reserved is for the chunk that exceeds this.
const INLINE_BYTES_MAX: usize = PAGE_BYTES_MAX / 4 * 3;
/// The size after which a chunk is sent.
const CHUNK_BYTES: usize = 256 << 10;
/// The largest message of gRPC.
const MESSAGE_BYTES_MAX: usize = i32::MAX as usize;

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
struct ItemEncoder {
    format: Format,
    field: MessageField,
    /// Whether an item was encoded, so that the next one needs a comma in JSON.
    has_begun: bool,
}

impl ItemEncoder {
    fn append(&mut self, found: &KeyValueRef<'_>, out: &mut Vec<u8>) -> Result<(), StorageError> {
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

enum ReplyPart {
    Encoded(Vec<u8>),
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

    /// Like [`with_repeated`](Self::with_repeated), for the items in `part`, which take `bytes` in
    /// protocol buffers.
    fn with_items(mut self, field: MessageField, part: ReplyPart, bytes: usize) -> Self {
        if bytes == 0 {
            return self;
        }
        self.bytes += bytes;

        if self.format == Format::Grpc {
            self.parts.push_back(part);
        } else {
            self.open_list(field);
            self.parts.push_back(part);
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
            listing.next_chunk(&mut |found| encoder.append(found, chunk))?;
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
            ReplyPart::KeyValues { .. } => 0,
        });
        sizes.sum()
    }

    /// Continues `chunk` until it is full, or the message is complete.
    async fn fill(mut self, call: &Call, mut chunk: Vec<u8>) -> Result<(Self, Vec<u8>), Error> {
        while chunk.len() < CHUNK_BYTES && !self.parts.is_empty() {
            let read = move || self.fill_chunk(&mut chunk).map(|()| (self, chunk));
            (self, chunk) = call.cluster.bulk_scan(read).await?;
        }
        Ok((self, chunk))
    }
}

impl Respond for GrpcReply {
    fn respond(mut self, call: Arc<Call>) -> Response<Body> {
        let format = self.format;
        let encoded_bytes = self.encoded_bytes();

        let mut first = format.begin(self.bytes, encoded_bytes);
        self.take_encoded(&mut first);
        if self.parts.is_empty() {
            return format.complete(first);
        }

        // The encoded parts after a range stay in memory while it is sent.
        let mut memory = call.response_permit();
        memory.force(encoded_bytes);

        let download = ChunkedReply { reply: self, chunk: first, call, _memory: memory };
        let chunks = stream::try_unfold(download, ChunkedReply::next_frame);
        let frames = chunks.chain(stream::iter(format.last_frame(None).map(Ok)));
        format.response(Body::new(StreamBody::new(frames)))
    }
}

/// A reply that is being sent in chunks.
struct ChunkedReply {
    /// What is not in a chunk yet.
    reply: GrpcReply,
    /// The start of the next chunk. Empty after the first one.
    chunk: Vec<u8>,
    call: Arc<Call>,
    _memory: Permit,
}

impl ChunkedReply {
    async fn next_frame(self) -> Result<Option<(Frame<Bytes>, Self)>, Error> {
        let (reply, chunk) = self.reply.fill(&self.call, self.chunk).await?;
        if chunk.is_empty() {
            return Ok(None);
        }

        let rest = Self { reply, chunk: Vec::new(), ..self };
        Ok(Some((Frame::data(Bytes::from(chunk)), rest)))
    }
}

/// Reads the ranges of one response. The call must have [reserved a page](Call::reserve_page).
pub(super) struct Lister<'a> {
    call: &'a Call,
    /// The memory that the response takes so far.
    held_bytes: usize,
    /// The length of its large ranges so far.
    streamed_bytes: usize,
    /// Whether it has read its first chunk.
    has_begun: bool,
}

impl<'a> Lister<'a> {
    /// Creates a lister for a response that takes `held_bytes` of memory besides its ranges.
    pub(super) const fn new(call: &'a Call, held_bytes: usize) -> Self {
        Self { call, held_bytes, streamed_bytes: 0, has_begun: false }
    }

    /// Returns a reply that has the result of `request` in `field`. `message` builds the rest of
    /// the message from the finished listing.
    pub(super) async fn list<M: Record>(
        &mut self,
        source: ReadSource,
        request: RangeRequest,
        field: MessageField,
        message: impl FnOnce(&RangeListing) -> M,
    ) -> Result<GrpcReply, GrpcStatus> {
        let format = Format::of(self.call);
        let encoder = ItemEncoder { format, field, has_begun: false };

        let start = RangeListing::new(source, request);
        let items = Some(Vec::new());
        let mut reading = Reading { listing: start.clone(), bytes: 0, encoder, items };

        // A result that fits into memory is read only once.
        let room = INLINE_BYTES_MAX.saturating_sub(self.held_bytes);
        let fits =
            |reading: &Reading| reading.items_bytes() <= room && !reading.listing.has_overflowed();
        while !reading.listing.is_done && fits(&reading) {
            reading = self.read_chunk(reading).await?;
        }

        if fits(&reading)
            && let Some(items) = reading.items.take()
        {
            self.held_bytes += items.len();
            let reply = GrpcReply::of(format, &message(&reading.listing));
            return Ok(reply.with_items(field, ReplyPart::Encoded(items), reading.bytes));
        }

        // No budget covers the items and the sorted keys while the download waits for its permit.
        reading.items = None;
        if start.is_sorted() {
            reading = Reading { listing: start.clone(), bytes: 0, encoder, items: None };
        }
        self.call.start_download(self.held_bytes).await?;

        let mut listing = start;
        if listing.is_sorted() {
            listing = listing.with_extra_memory(self.call.response_permit());
            reading.listing = self.sort(listing.clone()).await?;

            // The second reading need not sort again. But a response keeps only one range's keys.
            if self.streamed_bytes == 0 {
                listing = reading.listing.clone();
            }
        }
        reading = self.measure(reading).await?;

        // The second reading need not count again.
        listing.count = reading.listing.count;
        let part = ReplyPart::KeyValues { encoder, listing: Box::new(listing) };
        let reply = GrpcReply::of(format, &message(&reading.listing));
        Ok(reply.with_items(field, part, reading.bytes))
    }

    /// Runs `listing` until it can return key-values.
    async fn sort(&mut self, mut listing: RangeListing) -> Result<RangeListing, GrpcStatus> {
        while listing.is_sorting() {
            let read = move || listing.next_chunk(&mut |_| Ok(())).map(|()| listing);
            listing = self.scan(read).await?;
            self.call.record_download(CHUNK_BYTES)?;
        }
        Ok(listing)
    }

    /// Continues `reading` to its end.
    async fn measure(&mut self, mut reading: Reading) -> Result<Reading, GrpcStatus> {
        loop {
            if self.held_bytes + self.streamed_bytes + reading.bytes > MESSAGE_BYTES_MAX {
                let error = "etcdserver: the response is larger than 2 GiB: set a limit";
                return Err(GrpcStatus::new(GrpcCode::ResourceExhausted, error));
            }
            if reading.listing.is_done {
                self.streamed_bytes += reading.bytes;
                return Ok(reading);
            }

            let bytes_before = reading.bytes;
            reading = self.read_chunk(reading).await?;
            self.call.record_download(reading.bytes - bytes_before)?;
        }
    }

    async fn read_chunk(&mut self, mut reading: Reading) -> Result<Reading, Error> {
        self.scan(move || reading.next_chunk().map(|()| reading)).await
    }

    /// Runs `read` on a thread that may block. The first chunk of a response does not queue behind
    /// long ranges.
    async fn scan<T: Send + 'static>(&mut self, read: impl FnOnce() -> T + Send + 'static) -> T {
        if self.has_begun {
            return self.call.cluster.bulk_scan(read).await;
        }

        self.has_begun = true;
        self.call.cluster.scan(read).await
    }
}

/// The first reading of a range, which finds its length.
struct Reading {
    listing: RangeListing,
    /// The length of the key-values so far in protocol buffers.
    bytes: usize,
    encoder: ItemEncoder,
    /// The encoded key-values so far; `None` once they are too large to keep.
    items: Option<Vec<u8>>,
}

impl Reading {
    fn items_bytes(&self) -> usize {
        self.items.as_ref().map_or(0, Vec::len)
    }

    /// Blocks on the disk.
    fn next_chunk(&mut self) -> Result<(), Error> {
        let Self { listing, bytes, encoder, items } = self;
        listing.next_chunk(&mut |found| {
            *bytes += field_bytes(message_bytes(found));
            items.as_mut().map_or(Ok(()), |items| encoder.append(found, items))
        })
    }
}
