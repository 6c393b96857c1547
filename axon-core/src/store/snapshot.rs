//! Snapshots: consistent reads of the current or an earlier revision.

use super::{Fetched, PinnedState, Query, ReadOptions, Selection, Store, check_limit};
use crate::error::Error;
use crate::types::{KeyRange, KeyValue, Revision, key_bytes};
use futures_util::future::BoxFuture;
use std::sync::Arc;
use std::time::SystemTime;

/// The store at one revision. Created by [`Store::snapshot`] and [`Store::snapshot_at`].
///
/// A replica's snapshot holds memory and disk space until it is dropped, and compaction does not
/// affect it. A client's snapshot holds nothing: its reads fail with [`Error::Compacted`] once the
/// revision has left the history. So do those of a replica's snapshot whose space a nearly full disk
/// has needed.
#[derive(Debug, Clone)]
pub struct Snapshot {
    /// A handle whose backend is pinned to `revision`.
    store: Store,
    revision: Revision,
    /// See [`PinnedState::minimum_version`].
    pub(super) minimum_version: u32,
}

/// A current or past version of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyVersion {
    /// The revision that made it.
    pub revision: Revision,
    /// The key-value after that revision; `None` when it removed the key.
    pub key_value: Option<KeyValue>,
    /// The user who made it; `None` if that is unknown, or no longer stored.
    pub user: Option<Arc<str>>,
    /// [When](super::Store::revision_at) it was made; `None` if that is no longer stored.
    pub time: Option<SystemTime>,
}

impl KeyVersion {
    /// Creates a version without a user and a time, for example in a test.
    #[must_use]
    pub fn new(revision: Revision, key_value: Option<KeyValue>) -> Self {
        Self { revision, key_value, user: None, time: None }
    }
}

impl Snapshot {
    pub(super) async fn take(store: &Store, at: Option<Revision>) -> Result<Self, Error> {
        let pinning = store.backend.clone().pin(store.read_options(at));
        let PinnedState { revision, expired_upto, minimum_version, backend } =
            store.runtime().run(pinning).await?;
        let store = Store { backend, ..store.hiding(revision, expired_upto) };
        Ok(Self { store, revision, minimum_version })
    }

    pub(super) fn store(&self) -> &Store {
        &self.store
    }

    /// Returns the revision of the snapshot.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Reads `key`.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// As [`Store::get`].
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<KeyValue>, Error> {
        let key = key.as_ref();
        self.store.check_key(key)?;
        self.store.runtime().run(self.store.backend.get(self.read_options(), key)).await
    }

    /// Reads several keys, like [`Store::get_many`].
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// As [`Store::get`].
    pub fn get_many(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> BoxFuture<'_, Result<Fetched, Error>> {
        Box::pin(self.store.fetch(Some(self.revision), keys.into_iter().map(key_bytes).collect()))
    }

    /// Creates a query that reads the keys of the snapshot that start with `prefix`.
    pub fn prefix(&self, prefix: impl AsRef<[u8]>) -> Query {
        self.range(KeyRange::prefix(prefix))
    }

    /// Creates a query that reads the keys of the snapshot in `range`.
    pub fn range(&self, range: impl Into<Selection>) -> Query {
        self.store.range(range).at(self.revision)
    }

    /// Reads up to `limit` versions of `key`, newest first. With `below`, reads only the versions
    /// that are older than that revision.
    ///
    /// The history has the versions since the compacted revision, and the one that was current at
    /// that revision. A snapshot never returns versions that are newer than itself.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// [`Error::Config`] for a `limit` of 0; and as [`Store::get`].
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// store.put("a", "1").await?;
    /// store.delete("a").await?;
    /// let versions = store.snapshot().await?.history("a", None, 10).await?;
    /// assert_eq!(versions[0].key_value, None, "the delete");
    /// assert_eq!(versions[1].key_value.as_ref().expect("the put").value, "1");
    /// # Ok(()) }
    /// ```
    pub async fn history(
        &self,
        key: impl AsRef<[u8]>,
        below: Option<Revision>,
        limit: usize,
    ) -> Result<Vec<KeyVersion>, Error> {
        let key = key_bytes(key);
        self.store.check_key(&key)?;
        check_limit(limit)?;

        let below = history_end(self.revision, below);
        let history = self.store.backend.history(self.read_options(), key, below, limit);
        self.store.runtime().run(history).await
    }

    /// Returns [when](Store::revision_at) the snapshot's revision was made, or `None` for the first
    /// revision of a new store.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// As [`Store::get`].
    pub async fn time(&self) -> Result<Option<SystemTime>, Error> {
        self.store.runtime().run(self.store.backend.time(self.read_options())).await
    }

    fn read_options(&self) -> ReadOptions {
        self.store.read_options(Some(self.revision))
    }
}

/// Returns the revision before which a key's history is read: `below`, unless that would include
/// versions that are newer than the `snapshot`.
pub(crate) fn history_end(snapshot: Revision, below: Option<Revision>) -> Revision {
    let end = snapshot.next();
    below.map_or(end, |below| below.min(end))
}
