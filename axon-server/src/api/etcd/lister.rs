//! Reads the ranges of a response, which may be larger than memory.
//!
//! gRPC announces the length of a message, and so does each message inside it. So a range is read
//! to its end before any of it is sent. What cannot stay in memory until then is only measured,
//! without its large values, and is read again from the snapshot while it is sent.
//!
//! * Up to [`INLINE_BYTES_MAX`] of ranges fit into the page that the call has reserved.
//! * A larger response is a [download](Call::start_download), and needs a permit. It holds nothing
//!   while it waits for one.
//! * A download keeps up to [`KEPT_BYTES_MAX`], while memory for responses is plentiful.

use super::format::Format;
use super::listing::{RangeListing, ReadSource};
use super::messages::RangeRequest;
use super::proto::Record;
use super::reply::{
    CHUNK_BYTES, CHUNK_CAPACITY, GrpcReply, ItemEncoder, MessageField, ReplyPart, item_bytes,
};
use super::status::{GrpcCode, GrpcStatus};
use crate::net::Permit;
use crate::service::Call;
use axon_core::Error;
use axon_core::limits::PAGE_BYTES_MAX;
use futures_util::FutureExt;

/// The most memory for the ranges of a response that is built at once. The rest of the page that
/// the call has reserved is for the chunk that exceeds this.
const INLINE_BYTES_MAX: usize = PAGE_BYTES_MAX / 4 * 3;
/// The most memory for the ranges of a download.
const KEPT_BYTES_MAX: usize = 32 << 20;
/// Items that are larger on average are not worth that memory. Their values are stored separately,
/// so measuring them takes a fraction of the time of reading them.
const KEPT_ITEM_BYTES_MAX: usize = 1 << 10;
/// The chunks that are measured in one turn on a thread. A turn costs more than a chunk of large
/// values that are not read.
const MEASURED_CHUNKS: usize = 4;
/// The largest message of gRPC.
const MESSAGE_BYTES_MAX: usize = i32::MAX as usize;

/// Reads the ranges of one response. The call must have [reserved a page](Call::reserve_page).
pub(super) struct Lister<'a> {
    call: &'a Call,
    /// The memory that the response takes so far.
    held_bytes: usize,
    /// Covers the chunks that its large ranges keep.
    kept: Option<Permit>,
    /// The length of its large ranges so far.
    streamed_bytes: usize,
    /// Whether it has read its first chunk.
    has_begun: bool,
}

impl<'a> Lister<'a> {
    /// Creates a lister for a response that takes `held_bytes` of memory besides its ranges.
    pub(super) const fn new(call: &'a Call, held_bytes: usize) -> Self {
        Self { call, held_bytes, kept: None, streamed_bytes: 0, has_begun: false }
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
        let encoder = ItemEncoder::new(format, field);
        let start = RangeListing::new(source, request);
        let mut reading = Reading::new(start.clone(), encoder, Some(Vec::new()));

        let room = INLINE_BYTES_MAX.saturating_sub(self.held_bytes);
        let fits =
            |reading: &Reading| reading.items_bytes() <= room && !reading.listing.has_overflowed();
        while !reading.listing.is_done && fits(&reading) {
            reading = self.read_chunks(reading).await?;
        }

        let parts;
        if fits(&reading) {
            self.held_bytes += reading.items_bytes();
            parts = Vec::from_iter(reading.items.take().map(ReplyPart::Encoded));
        } else if start.is_sorted() {
            // No budget covers the sorted keys while the download waits for its permit.
            drop(reading);
            (parts, reading) = Box::pin(self.download_sorted(start, encoder)).await?;
        } else {
            (parts, reading) = Box::pin(self.download(start, encoder, reading)).await?;
        }

        let reply = GrpcReply::of(format, &message(&reading.listing));
        Ok(reply.with_items(field, parts, reading.bytes))
    }

    /// Continues a `reading` that began at `start`, and has outgrown the page. Returns the parts of
    /// the range, and the finished reading.
    async fn download(
        &mut self,
        start: RangeListing,
        encoder: ItemEncoder,
        mut reading: Reading,
    ) -> Result<(Vec<ReplyPart>, Reading), GrpcStatus> {
        let has_permit =
            matches!(self.call.start_download(self.held_bytes).now_or_never(), Some(Ok(())));
        if !has_permit {
            reading.items = None;
            self.call.start_download(self.held_bytes).await?;
        }

        // `rest` follows the chunks that are kept.
        let mut parts = Vec::new();
        let mut rest = (encoder, start);
        while let Some(chunk) = reading.items.take().filter(|chunk| self.try_keep(chunk.capacity()))
        {
            self.call.record_download(chunk.len())?;
            parts.extend((!chunk.is_empty()).then_some(ReplyPart::Chunk(chunk)));
            rest = (reading.encoder, reading.listing.clone());

            let has_small_items = reading.bytes <= reading.count * KEPT_ITEM_BYTES_MAX;
            if has_small_items && reading.listing.has_items_left() {
                reading.items = Some(Vec::with_capacity(CHUNK_CAPACITY));
                reading = self.read_chunks(reading).await?;
            }
        }
        reading = self.measure(reading).await?;

        let (encoder, listing) = rest;
        if listing.has_items_left() {
            parts.push(second_reading(encoder, listing, &reading));
        }
        Ok((parts, reading))
    }

    /// Charges `bytes` more of kept chunks, unless they are too many.
    fn try_keep(&mut self, bytes: usize) -> bool {
        let kept = self.kept.get_or_insert_with(|| self.call.response_permit());
        let total = kept.amount() + bytes;
        total <= KEPT_BYTES_MAX && self.call.has_spare_memory(bytes) && kept.try_resize(total)
    }

    /// Like [`download`](Self::download), for a sorted range, which keeps its sorted keys instead.
    async fn download_sorted(
        &mut self,
        start: RangeListing,
        encoder: ItemEncoder,
    ) -> Result<(Vec<ReplyPart>, Reading), GrpcStatus> {
        self.call.start_download(self.held_bytes).await?;
        let start = start.with_extra_memory(self.call.response_permit());
        let sorted = self.sort(start.clone()).await?;

        // The second reading need not sort again. But a response keeps only one range's keys.
        let listing = if self.streamed_bytes == 0 { sorted.clone() } else { start };
        let reading = self.measure(Reading::new(sorted, encoder, None)).await?;
        Ok((vec![second_reading(encoder, listing, &reading)], reading))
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
            reading = self.read_chunks(reading).await?;
            self.call.record_download(reading.bytes - bytes_before)?;
        }
    }

    async fn read_chunks(&mut self, mut reading: Reading) -> Result<Reading, Error> {
        self.scan(move || reading.advance().map(|()| reading)).await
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

/// Returns the part that reads `listing` while it is sent. It need not count again after `first`.
fn second_reading(encoder: ItemEncoder, mut listing: RangeListing, first: &Reading) -> ReplyPart {
    listing.count = first.listing.count;
    ReplyPart::KeyValues { encoder, listing: Box::new(listing) }
}

/// The first reading of a range, which finds its length.
struct Reading {
    listing: RangeListing,
    /// The number of key-values so far.
    count: usize,
    /// Their length in protocol buffers.
    bytes: usize,
    encoder: ItemEncoder,
    /// Takes the encoded key-values; `None` while they are only measured.
    items: Option<Vec<u8>>,
}

impl Reading {
    const fn new(listing: RangeListing, encoder: ItemEncoder, items: Option<Vec<u8>>) -> Self {
        Self { listing, count: 0, bytes: 0, encoder, items }
    }

    fn items_bytes(&self) -> usize {
        self.items.as_ref().map_or(0, Vec::len)
    }

    /// Encodes the next chunk, or measures the next few. Blocks on the disk.
    fn advance(&mut self) -> Result<(), Error> {
        let Self { listing, count, bytes, encoder, items } = self;
        let chunks = if items.is_some() { 1 } else { MEASURED_CHUNKS };

        for _ in 0..chunks {
            listing.next_chunk(&mut |found| {
                *count += 1;
                *bytes += item_bytes(found);
                items.as_mut().map_or(Ok(()), |items| encoder.append(found, items))
            })?;
        }
        Ok(())
    }
}
