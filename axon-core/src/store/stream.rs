//! The key-values of a range as a stream, in bounded memory.

use crate::error::Error;
use crate::runtime::TaskRuntime;
use crate::types::{KeyValue, Revision};
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt, TryStreamExt, future};
use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

/// The key-values of a range at one revision. Created by [`Query::stream`](super::Query::stream).
///
/// It holds a view of the store, and thereby memory and disk space, until it ends or is dropped.
#[must_use = "a stream does nothing unless it is polled"]
pub struct KeyValueStream {
    revision: Revision,
    key_values: BoxStream<'static, Result<KeyValue, Error>>,
    /// Declared last, so that it outlives the reads that run on it.
    runtime: TaskRuntime,
}

/// The limits that the caller has set on a query.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct ReadLimits {
    pub(super) items: Option<usize>,
    /// Bytes of keys and values.
    pub(super) bytes: Option<usize>,
}

impl fmt::Debug for KeyValueStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyValueStream").field("revision", &self.revision).finish_non_exhaustive()
    }
}

impl KeyValueStream {
    pub(crate) fn new(
        revision: Revision,
        chunks: impl Stream<Item = Result<Vec<KeyValue>, Error>> + Send + 'static,
        runtime: TaskRuntime,
    ) -> Self {
        let key_values = chunks.map_ok(|chunk| stream::iter(chunk).map(Ok)).try_flatten().boxed();
        Self { revision, key_values, runtime }
    }

    /// Passes each key-value to `edit` before it is returned.
    pub(super) fn edited(mut self, edit: impl Fn(&mut KeyValue) + Send + 'static) -> Self {
        let edited = move |mut item| {
            edit(&mut item);
            item
        };
        self.key_values = self.key_values.map_ok(edited).boxed();
        self
    }

    /// Ends the stream where `limits` would end a page.
    pub(super) fn limited(mut self, limits: ReadLimits) -> Self {
        if let Some(items) = limits.items {
            self.key_values = self.key_values.take(items).boxed();
        }

        if let Some(bytes_max) = limits.bytes {
            // As in a page, the first key-value is returned whatever its size.
            let mut bytes = 0;
            let fits = move |item: &KeyValue| {
                let is_first = bytes == 0;
                bytes += item.size();
                future::ok(is_first || bytes <= bytes_max)
            };
            self.key_values = self.key_values.try_take_while(fits).boxed();
        }
        self
    }

    /// Returns the revision of the key-values.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// let written = store.put("a", "1").await?;
    /// assert_eq!(store.prefix("").stream().await?.revision(), written.revision);
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.revision
    }
}

impl Stream for KeyValueStream {
    type Item = Result<KeyValue, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Self { key_values, runtime, .. } = &mut *self;
        runtime.poll(|| key_values.as_mut().poll_next(context))
    }
}
