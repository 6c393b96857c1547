//! The calls on single keys, and the entry points to ranges, watches, transactions and snapshots.

use super::{
    Applied, Deleted, PutRequest, Query, Selection, Snapshot, Store, TxnRequest, Watch, WholeRange,
    Write, WriteResult, unexpected,
};
use crate::error::Error;
use crate::txn::Txn;
use crate::types::{KeyRange, KeyValue, Revision, key_bytes};
use bytes::Bytes;
use std::time::SystemTime;

impl Store {
    /// Stores `value` under `key`. Await the returned request, which completes once a majority has
    /// the write on disk.
    ///
    /// Every put replaces the key's expiry, so the key is permanent unless you set a
    /// [`lease`](PutRequest::lease), a [`ttl`](PutRequest::ttl) or another
    /// [`expiry`](PutRequest::expiry).
    ///
    /// Not cancel safe: if the future is dropped, the write may still be applied, but only once.
    ///
    /// # Errors
    /// [`Error::EmptyKey`], [`Rejection::TooLarge`](crate::Rejection::TooLarge). After other errors
    /// the write may have been applied: check [`Error::outcome`].
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// let first = store.put("color", "red").await?;
    /// let second = store.put("color", "blue").await?;
    /// assert_eq!(second.previous, Some(first.revision));
    /// # Ok(()) }
    /// ```
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> PutRequest {
        PutRequest::unconditional(self.clone(), key_bytes(key), value.into())
    }

    /// Reads `key`.
    ///
    /// Cancel safe. May read from the disk.
    ///
    /// # Errors
    /// [`Error::NoLeader`], [`Error::NoQuorum`], [`Error::NotReady`] or [`Error::Timeout`] if the
    /// [`ReadConsistency`](super::ReadConsistency) cannot be met in time. If the replica has
    /// stopped, the cause of that.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// store.put("color", "red").await?;
    /// let found = store.get("color").await?.expect("just stored");
    /// assert_eq!((found.value.as_ref(), found.version), (b"red".as_slice(), 1));
    /// assert_eq!(store.get("shape").await?, None);
    /// # Ok(()) }
    /// ```
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<KeyValue>, Error> {
        let key = key.as_ref();
        self.check_key(key)?;
        self.runtime().run(self.backend.get(self.read_options(None), key)).await
    }

    /// Removes `key`, if it exists. Returns once a majority has that on disk.
    ///
    /// Not cancel safe: if the future is dropped, the delete may still be applied.
    ///
    /// # Errors
    /// [`Rejection::LockKeyDeleted`](crate::Rejection::LockKeyDeleted) for a
    /// [lock key](KeyValue::is_lock_key); and as [`put`](Self::put).
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// store.put("color", "red").await?;
    /// assert!(store.delete("color").await?.existed);
    /// assert!(!store.delete("color").await?.existed);
    /// # Ok(()) }
    /// ```
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<Deleted, Error> {
        let delete = Write::Delete { key: key_bytes(key) };
        match self.runtime().run(self.write(delete)).await? {
            WriteResult::Deleted(deleted) => Ok(deleted),
            other => Err(unexpected(&other)),
        }
    }

    /// Creates a query of the keys that start with `prefix`.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// store.put("user/1", "ada").await?;
    /// store.put("visits", "7").await?;
    /// let users = store.prefix("user/").page().await?;
    /// assert_eq!((users.items.len(), users.next), (1, None));
    /// # Ok(()) }
    /// ```
    pub fn prefix(&self, prefix: impl AsRef<[u8]>) -> Query<WholeRange> {
        self.range(KeyRange::prefix(prefix))
    }

    /// Creates a query of the keys in `range`; `..` selects every key.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// store.put("a", "1").await?;
    /// store.put("b", "2").await?;
    /// assert_eq!(store.range("a".."b").count().await?.count, 1);
    /// # Ok(()) }
    /// ```
    pub fn range(&self, range: impl Into<Selection>) -> Query<WholeRange> {
        Query::new(self.clone(), range.into())
    }

    /// Creates a watch of one key. [`Query::watch`] watches prefixes and ranges.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// use axon_core::{WatchChange, WatchEvent};
    /// use futures_util::StreamExt;
    ///
    /// let mut changes = store.watch("color").start().await?;
    /// let written = store.put("color", "red").await?;
    /// match changes.next().await.expect("it does not end by itself")? {
    ///     WatchEvent::Batch { revision, changes, .. } => {
    ///         assert_eq!(revision, written.revision);
    ///         let WatchChange::Put { key_value, .. } = &changes[0] else { panic!("it was a put") };
    ///         assert_eq!(key_value.value.as_ref(), b"red");
    ///     }
    ///     other => panic!("{other:?}"),
    /// }
    /// # Ok(()) }
    /// ```
    pub fn watch(&self, key: impl AsRef<[u8]>) -> Watch {
        Watch::new(self.clone(), KeyRange::key(key).into())
    }

    /// Creates a transaction of compares and operations, which takes one round trip. To compute the
    /// writes from what was read, use [`transact`](Self::transact).
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// use axon_core::Op;
    ///
    /// let done = store.txn().then([Op::put("a", "1"), Op::put("b", "2")]).commit().await?;
    /// assert_eq!(store.get("b").await?.expect("just stored").mod_revision, done.revision);
    /// # Ok(()) }
    /// ```
    pub fn txn(&self) -> TxnRequest<Applied> {
        TxnRequest::new(self.clone(), Txn::default())
    }

    /// Returns a snapshot of the store, for reads that must be consistent with each other.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// store.put("a", "1").await?;
    /// let snapshot = store.snapshot().await?;
    /// store.put("b", "2").await?;
    /// assert_eq!(snapshot.prefix("").count().await?.count, 1);
    /// # Ok(()) }
    /// ```
    pub async fn snapshot(&self) -> Result<Snapshot, Error> {
        Snapshot::take(self, None).await
    }

    /// Returns a snapshot of the store at `revision`. Waits for the revision on a replica that is
    /// behind.
    ///
    /// A replica that has applied the revision answers without the leader, whatever the read
    /// consistency. The content never changes, except that keys overdue for deletion are hidden.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// [`Error::Compacted`]; [`Error::FutureRevision`] when the revision does not exist yet.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// let first = store.put("a", "1").await?;
    /// store.delete("a").await?;
    /// let then = store.snapshot_at(first.revision).await?;
    /// assert!(then.get("a").await?.is_some());
    /// # Ok(()) }
    /// ```
    pub async fn snapshot_at(&self, revision: Revision) -> Result<Snapshot, Error> {
        Snapshot::take(self, Some(revision)).await
    }

    /// Returns the revision that the store had at `time`.
    ///
    /// The time of a revision is the leader's wall clock when it was proposed, in milliseconds. It
    /// is the same on every replica, and never decreases. Times are informational: no guarantee
    /// depends on them.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// [`Error::Compacted`] if that revision is compacted; and as [`get`](Self::get).
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// use std::time::{Duration, SystemTime};
    ///
    /// store.put("a", "1").await?;
    /// let then = store.revision_at(SystemTime::now() - Duration::from_secs(600)).await?;
    /// assert_eq!(store.snapshot_at(then).await?.get("a").await?, None);
    /// # Ok(()) }
    /// ```
    pub async fn revision_at(&self, time: SystemTime) -> Result<Revision, Error> {
        self.runtime().run(self.backend.revision_at(self.read_options(None), time)).await
    }
}
