//! Streams the key-values of a range in bounded memory.
//!
//! While the reader takes the key-values of one chunk, a thread that may block reads the next one. So at
//! most two chunks are in memory, each of about 1,000 key-values or 1 MiB.

use super::Snapshot;
use super::scan::{Budget, Capacity, KeyValues, Scan, StepEnd};
use crate::error::Error;
use crate::runtime::{self, TaskRuntime};
use crate::types::{KeyValue, LogIndex, NodeId, Revision};
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt, TryStreamExt};
use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::task::JoinHandle;

/// The key-values of a range at one revision. Created by [`Query::stream`](super::Query::stream).
///
/// It holds a view of the store, and thereby memory and disk space, until it ends or is dropped.
pub struct KeyValueStream {
    revision: Revision,
    applied_index: LogIndex,
    served_by: NodeId,
    key_values: BoxStream<'static, Result<KeyValue, Error>>,
    /// Dropped last: the key-values are read on it.
    runtime: TaskRuntime,
}

impl fmt::Debug for KeyValueStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyValueStream").field("revision", &self.revision).finish_non_exhaustive()
    }
}

/// Key-values, and the scan that continues after them.
type StreamChunk = (Vec<KeyValue>, Option<Scan>);

impl KeyValueStream {
    pub(super) fn start(
        scan: Option<Scan>,
        keys_only: bool,
        snapshot: &Snapshot,
        runtime: TaskRuntime,
    ) -> Self {
        let first = scan.map(|scan| read(scan, keys_only));
        let chunks = stream::try_unfold(first, move |reading| async move {
            let Some(reading) = reading else { return Ok(None) };
            let (key_values, rest) = match reading.await {
                Ok(chunk) => chunk?,
                Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                // The runtime, or the node of a simulation, shuts down.
                Err(_) => return Err(Error::ShutDown),
            };
            let next = rest.map(|rest| read(rest, keys_only));
            Ok(Some((stream::iter(key_values).map(Ok::<_, Error>), next)))
        });
        Self {
            revision: snapshot.revision(),
            applied_index: snapshot.applied_index(),
            served_by: snapshot.served_by(),
            key_values: Box::pin(chunks.try_flatten()),
            runtime,
        }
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

    /// Returns the last entry of the log that the replica had applied when the stream was created.
    #[must_use]
    pub fn applied_index(&self) -> LogIndex {
        self.applied_index
    }

    /// Returns the replica that serves it.
    #[must_use]
    pub fn served_by(&self) -> NodeId {
        self.served_by
    }
}

/// Starts to read a chunk, before the stream is polled for it.
fn read(mut scan: Scan, keys_only: bool) -> JoinHandle<Result<StreamChunk, Error>> {
    runtime::spawn(runtime::blocking(move || {
        let capacity = Capacity { items: usize::MAX, bytes: usize::MAX };
        let mut collector = KeyValues { items: Vec::new(), capacity, keys_only };
        let step = scan.step(&mut collector, Budget::STEP)?;
        let rest = (step == StepEnd::More).then_some(scan);
        Ok((collector.items, rest))
    }))
}

impl Stream for KeyValueStream {
    type Item = Result<KeyValue, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Self { key_values, runtime, .. } = &mut *self;
        runtime.poll(|| key_values.as_mut().poll_next(context))
    }
}
