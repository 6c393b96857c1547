//! Streams the key-values of a range, which may be larger than memory, in chunks.
//!
//! * A response shows one snapshot, which it holds until its last byte was handed over.
//! * It holds one chunk and the key-values of one page in memory. The next chunk is built on a blocking thread
//!   when the client has accepted the previous one.
//! * A response that fits into one chunk counts as a page. A larger one is a [download](Call::start_download).
//! * After an error the chunked body ends without its terminating chunk, so the client notices that it is
//!   incomplete.

use super::Answer;
use crate::service::Call;
use axon_core::{Error, KeyRange, KeyValue, LocalSnapshot, PageOptions};
use axum::body::Body;
use axum::http::{HeaderMap, Response};
use bytes::Bytes;
use futures_util::stream;
use http_body_util::StreamBody;
use hyper::body::Frame;
use std::ops::Bound;
use std::sync::Arc;

/// The target size of a chunk: large enough to outweigh the switch to a blocking thread, small enough for ten
/// slow clients.
const CHUNK_BYTES: usize = 256 << 10;
/// Key-values read from the store at once.
const PAGE_ITEMS_MAX: usize = 1000;

/// The format of the body.
pub(super) trait Encoder: Send + 'static {
    /// Reports whether it ignores the values, which then need not be read.
    fn keys_only(&self) -> bool {
        false
    }

    /// Appends the text before the first key-value.
    fn begin(&mut self, _chunk: &mut Vec<u8>) {}

    /// Appends `key_value`.
    fn append(&mut self, key_value: &KeyValue, chunk: &mut Vec<u8>);

    /// Appends the text after the last key-value.
    fn end(&mut self, _chunk: &mut Vec<u8>) {}

    /// Returns the trailers of a body of several chunks.
    fn trailers(&self) -> Option<HeaderMap> {
        None
    }
}

/// The key-values of a range, encoded in chunks.
pub(super) struct Chunks<E> {
    snapshot: LocalSnapshot,
    range: KeyRange,
    reverse: bool,
    pub(super) encoder: E,
    begun: bool,
    /// Whether the last chunk was built.
    pub(super) finished: bool,
}

impl<E: Encoder> Chunks<E> {
    /// Starts with the last key-value if `reverse`.
    pub(super) fn new(snapshot: LocalSnapshot, range: KeyRange, reverse: bool, encoder: E) -> Self {
        Self { snapshot, range, reverse, encoder, begun: false, finished: false }
    }

    /// Builds the first chunk on a blocking thread.
    pub(super) async fn first(self, call: &Call) -> Result<(Vec<u8>, Self), Error> {
        call.cluster.scan(move || self.next()).await
    }

    /// Builds the next chunk. Blocks on the disk.
    fn next(mut self) -> Result<(Vec<u8>, Self), Error> {
        let mut chunk = Vec::with_capacity(CHUNK_BYTES + (CHUNK_BYTES >> 2));
        self.fill(&mut chunk)?;
        // Many small responses may be waiting for slow clients.
        chunk.shrink_to_fit();
        Ok((chunk, self))
    }

    fn fill(&mut self, chunk: &mut Vec<u8>) -> Result<(), Error> {
        if !std::mem::replace(&mut self.begun, true) {
            self.encoder.begin(chunk);
        }

        let page = PageOptions {
            items_max: PAGE_ITEMS_MAX,
            bytes_max: CHUNK_BYTES,
            reverse: self.reverse,
            keys_only: self.encoder.keys_only(),
        };
        while chunk.len() < CHUNK_BYTES {
            let key_values = self.snapshot.page(&self.range, page)?;
            let Some(last) = key_values.last() else {
                self.encoder.end(chunk);
                self.finished = true;
                break;
            };
            let next = Bound::Excluded(last.key.clone());
            *(if self.reverse { &mut self.range.end } else { &mut self.range.start }) = next;
            for key_value in &key_values {
                self.encoder.append(key_value, chunk);
            }
        }
        Ok(())
    }

    /// Responds with the chunk `first` and all that follow.
    pub(super) async fn into_response(self, first: Vec<u8>, call: &Arc<Call>) -> Answer {
        if self.finished {
            return Ok(Response::new(Body::from(first)));
        }
        call.start_download(first.len()).await?;
        let begin = Some((Some(first), Box::new(self), call.clone()));
        let frames = stream::try_unfold(begin, async |state| {
            let Some((first, chunks, call)) = state else { return Ok(None) };
            let (chunk, chunks) = match first {
                Some(first) => (first, chunks),
                None if chunks.finished => {
                    let trailers = chunks.encoder.trailers().map(Frame::trailers);
                    return Ok::<_, Error>(trailers.map(|trailers| (trailers, None)));
                }
                None => {
                    let (chunk, chunks) = call.continue_scan(move || chunks.next()).await?;
                    (chunk, Box::new(chunks))
                }
            };
            Ok(Some((Frame::data(Bytes::from(chunk)), Some((None, chunks, call)))))
        });
        Ok(Response::new(Body::new(StreamBody::new(frames))))
    }
}
