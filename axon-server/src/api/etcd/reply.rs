//! Responses with ranges, which may be larger than memory.
//!
//! gRPC announces the length of a message, and so does each message inside it. So a large range is
//! read twice from its snapshot: first to count its bytes, and again while it is sent.
//!
//! * A response holds at most [`INLINE_BYTES_MAX`] of ranges in memory, and one chunk. The next
//!   chunk is built when the client has accepted the previous one.
//! * A larger response is a [download](Call::start_download), and waits for a permit.
//! * After an error the stream is reset, so the client notices that the response is incomplete.

use super::format::{Format, Respond};
use super::listing::RangeListing;
use super::messages::KeyValue;
use super::proto::Record;
use super::status::{GrpcCode, GrpcStatus};
use crate::net::Permit;
use crate::service::Call;
use crate::wire;
use axon_core::Error;
use axon_core::limits::PAGE_BYTES_MAX;
use axum::body::Body;
use axum::http::Response;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http_body_util::StreamBody;
use hyper::body::Frame;
use prost::{Message, encode_length_delimiter, length_delimiter_len};
use std::collections::VecDeque;
use std::convert::identity;
use std::sync::Arc;

/// The most memory for the ranges of a response that is built at once. The rest of the page that
/// the call has reserved is for the chunk that exceeds this.
const INLINE_BYTES_MAX: usize = PAGE_BYTES_MAX / 4 * 3;
/// The size after which a chunk is sent.
const CHUNK_BYTES: usize = 256 << 10;
/// The largest message of gRPC.
const MESSAGE_BYTES_MAX: usize = i32::MAX as usize;

/// A field that holds messages, and that a [`GrpcReply`] encodes by hand.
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

    // The fields of `ResponseOp`.
    pub(super) const RESPONSE_RANGE: Self = Self { tag: 1, name: "response_range" };
    pub(super) const RESPONSE_PUT: Self = Self { tag: 2, name: "response_put" };
    pub(super) const RESPONSE_DELETE_RANGE: Self = Self { tag: 3, name: "response_delete_range" };
    pub(super) const RESPONSE_TXN: Self = Self { tag: 4, name: "response_txn" };

    /// Appends what precedes a message of `bytes` in protocol buffers.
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
    fn append(&mut self, key_values: Vec<KeyValue>, out: &mut Vec<u8>) {
        for key_value in key_values {
            if self.format == Format::Grpc {
                self.field.begin(key_value.encoded_len(), out);
                key_value.encode(out).expect("a vector grows");
            } else {
                if self.has_begun {
                    out.push(b',');
                }
                wire::append(out, &key_value);
            }
            self.has_begun = true;
        }
    }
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
            encoder.append(listing.next_chunk()?, chunk);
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

    /// Returns a reply that has the result of `listing` in `field`.
    ///
    /// `message` builds the message from the finished listing and its key-values. It gets none if
    /// these took several chunks, because they are then encoded chunk by chunk.
    pub(super) async fn list<M: Record>(
        &mut self,
        mut listing: RangeListing,
        field: MessageField,
        message: impl FnOnce(&RangeListing, Vec<KeyValue>) -> M,
    ) -> Result<GrpcReply, GrpcStatus> {
        let format = Format::of(self.call);

        // `listing` stays at the start, for the case that the range is read again.
        let (mut progress, found) = self.read_chunk(listing.clone(), identity).await?;
        let mut measured_bytes = field_bytes(&found);
        let room = INLINE_BYTES_MAX.saturating_sub(self.held_bytes);
        if progress.is_done && measured_bytes <= room {
            let reply = GrpcReply::of(format, &message(&progress, found));
            self.held_bytes += reply.bytes;
            return Ok(reply);
        }

        // A result that fits into memory is read only once.
        let mut encoder = ItemEncoder { format, field, has_begun: false };
        let mut items = Vec::with_capacity(measured_bytes);
        encoder.append(found, &mut items);

        while items.len() <= room {
            if progress.is_done {
                self.held_bytes += items.len();
                let reply = GrpcReply::of(format, &message(&progress, Vec::new()));
                return Ok(reply.with_items(field, ReplyPart::Encoded(items), measured_bytes));
            }

            let append = move |found: Vec<KeyValue>| {
                let bytes = measured_bytes + field_bytes(&found);
                encoder.append(found, &mut items);
                (encoder, items, bytes)
            };
            (progress, (encoder, items, measured_bytes)) =
                self.read_chunk(progress, append).await?;
        }

        // No budget covers the key-values or a sorter while the download waits for its permit, so
        // both are dropped. A sorted listing must therefore be measured from its start.
        drop(items);
        if listing.is_sorted() {
            progress = listing.clone();
            measured_bytes = 0;
        }
        self.call.start_download(self.held_bytes).await?;

        let (done, bytes) = self.measure(progress, measured_bytes).await?;

        // The second reading need not count again.
        listing.count = done.count;
        let encoder = ItemEncoder { has_begun: false, ..encoder };
        let part = ReplyPart::KeyValues { encoder, listing: Box::new(listing) };
        Ok(GrpcReply::of(format, &message(&done, Vec::new())).with_items(field, part, bytes))
    }

    /// Runs `listing` to its end, and adds the [length](field_bytes) of its remaining key-values to
    /// `bytes`.
    async fn measure(
        &mut self,
        mut listing: RangeListing,
        mut bytes: usize,
    ) -> Result<(RangeListing, usize), GrpcStatus> {
        loop {
            if self.held_bytes + self.streamed_bytes + bytes > MESSAGE_BYTES_MAX {
                let error = "etcdserver: the response is larger than 2 GiB: set a limit";
                return Err(GrpcStatus::new(GrpcCode::ResourceExhausted, error));
            }
            if listing.is_done {
                self.streamed_bytes += bytes;
                return Ok((listing, bytes));
            }

            let step_bytes;
            (listing, step_bytes) = self.read_chunk(listing, |found| field_bytes(&found)).await?;
            self.call.record_download(step_bytes)?;
            bytes += step_bytes;
        }
    }

    /// Reads a chunk of `listing`, and passes its key-values to `consume` on the same thread. The
    /// first chunk of a response does not queue behind long ranges.
    async fn read_chunk<T: Send + 'static>(
        &mut self,
        mut listing: RangeListing,
        consume: impl FnOnce(Vec<KeyValue>) -> T + Send + 'static,
    ) -> Result<(RangeListing, T), Error> {
        let read = move || listing.next_chunk().map(|found| (listing, consume(found)));
        if self.has_begun {
            return self.call.cluster.bulk_scan(read).await;
        }

        self.has_begun = true;
        self.call.cluster.scan(read).await
    }
}

/// Returns the length of `key_values` as a field in protocol buffers: each has a tag of one byte,
/// its length, and its content.
fn field_bytes(key_values: &[KeyValue]) -> usize {
    let lengths = key_values.iter().map(Message::encoded_len);
    lengths.map(|bytes| 1 + length_delimiter_len(bytes) + bytes).sum()
}
