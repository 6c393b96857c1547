//! Compaction on request. The history is also compacted by age and size: see `config::History`.

use super::Store;
use crate::error::Error;
use crate::types::Revision;

impl Store {
    /// Compacts the history before `revision`. Afterwards `revision` is the oldest one that can be
    /// read, or at which a watch can start. Disk space is freed in the background.
    ///
    /// Not cancel safe: if the future is dropped, the history may still be compacted.
    ///
    /// # Errors
    /// [`Error::Compacted`] unless `revision` is later than that of the last call;
    /// [`Error::FutureRevision`]; and as [`put`](Self::put).
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// use axon_core::Error;
    ///
    /// let first = store.put("color", "red").await?.revision;
    /// let second = store.put("color", "blue").await?.revision;
    /// store.compact(second).await?;
    /// assert!(matches!(store.snapshot_at(first).await, Err(Error::Compacted { .. })));
    /// assert!(store.snapshot_at(second).await.is_ok());
    /// # Ok(()) }
    /// ```
    pub async fn compact(&self, revision: Revision) -> Result<(), Error> {
        self.runtime().run(self.backend.compact(self.read_options(None), revision)).await
    }
}
