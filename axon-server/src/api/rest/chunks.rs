//! Streams the key-values of a range, which may be larger than memory, in chunks.
//!
//! * A response shows one snapshot, which it holds until its last byte was handed over.
//! * It holds one chunk and the key-values of one page in memory. The next chunk is built on a
//!   blocking thread when the client has accepted the previous one.
//! * A response that fits into one chunk counts as a page. A larger one is a
//!   [download](Call::start_download).
//! * After an error the chunked body ends without its terminating chunk, so the client notices that
//!   it is incomplete.

use super::Answer;
use crate::service::Call;
use axon_core::serve::{LocalSnapshot, PageOptions};
use axon_core::{Error, KeyRange, KeyValue};
use axum::body::Body;
use axum::http::{HeaderMap, Response};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http_body_util::StreamBody;
use hyper::body::Frame;
use std::sync::Arc;

/// The target size of a chunk: large enough to outweigh the switch to a blocking thread, small
/// enough for ten slow clients.
const CHUNK_BYTES: usize = 256 << 10;
/// The most pages for one chunk. At an old revision, most keys of a page may not exist.
const CHUNK_PAGES_MAX: usize = 32;

/// The format of the body.
pub(super) trait Encoder: Send + 'static {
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
    /// The part of the range that was not read yet.
    rest: KeyRange,
    options: PageOptions,
    pub(super) encoder: E,
    has_begun: bool,
    /// Whether the last chunk was built.
    pub(super) is_finished: bool,
}

impl<E: Encoder> Chunks<E> {
    pub(super) fn new(
        snapshot: LocalSnapshot,
        range: KeyRange,
        options: PageOptions,
        encoder: E,
    ) -> Self {
        Self { snapshot, rest: range, options, encoder, has_begun: false, is_finished: false }
    }

    /// Builds the first chunk on a blocking thread. An error here can still become the status of
    /// the response.
    pub(super) async fn first(self, call: &Call) -> Result<(Vec<u8>, Self), Error> {
        call.cluster.scan(move || self.next()).await
    }

    /// Builds the next chunk. Blocks on the disk.
    fn next(mut self) -> Result<(Vec<u8>, Self), Error> {
        // A chunk ends with a whole page, and so is usually larger than `CHUNK_BYTES`.
        let mut chunk = Vec::with_capacity(CHUNK_BYTES + CHUNK_BYTES / 4);
        self.fill(&mut chunk)?;

        // Many small responses may be waiting for slow clients.
        chunk.shrink_to_fit();
        Ok((chunk, self))
    }

    fn fill(&mut self, chunk: &mut Vec<u8>) -> Result<(), Error> {
        if !self.has_begun {
            self.has_begun = true;
            self.encoder.begin(chunk);
        }

        for _ in 0..CHUNK_PAGES_MAX {
            let page = self.snapshot.page(&self.rest, self.options)?;
            for key_value in &page.items {
                self.encoder.append(key_value, chunk);
            }

            let Some(rest) = page.rest else {
                self.encoder.end(chunk);
                self.is_finished = true;
                break;
            };
            self.rest = rest;
            if chunk.len() >= CHUNK_BYTES {
                break;
            }
        }
        Ok(())
    }

    /// Responds with the chunk `first` and all that follow.
    pub(super) async fn into_response(self, first: Vec<u8>, call: &Arc<Call>) -> Answer {
        if self.is_finished {
            return Ok(Response::new(Body::from(first)));
        }
        call.start_download(first.len()).await?;

        let download = ChunkedBody { chunks: Some(self), call: call.clone() };
        let rest = stream::try_unfold(download, ChunkedBody::next_frame);

        let frames = stream::iter([Ok(Frame::data(Bytes::from(first)))]).chain(rest);
        Ok(Response::new(Body::new(StreamBody::new(frames))))
    }
}

/// The part of a response that follows its first chunk.
struct ChunkedBody<E> {
    /// `None` after the trailers.
    chunks: Option<Chunks<E>>,
    call: Arc<Call>,
}

impl<E: Encoder> ChunkedBody<E> {
    /// Returns the next chunk, or after the last one the trailers, if the format has any.
    async fn next_frame(mut self) -> Result<Option<(Frame<Bytes>, Self)>, Error> {
        let Some(chunks) = self.chunks.take() else { return Ok(None) };
        if chunks.is_finished {
            let Some(trailers) = chunks.encoder.trailers() else { return Ok(None) };
            return Ok(Some((Frame::trailers(trailers), self)));
        }

        let (chunk, chunks) = self.call.cluster.bulk_scan(move || chunks.next()).await?;
        self.chunks = Some(chunks);
        Ok(Some((Frame::data(Bytes::from(chunk)), self)))
    }
}
