//! Snapshots: consistent reads of the current or an earlier revision.
//!
//! A snapshot is a view of the state, and the revision at which it is read: the view's own, or an older
//! one that is not compacted. A view never changes, so that neither writes nor compaction affect a
//! snapshot.

use super::query::is_everything;
use super::scan::{Budget, Count, Scan, StepEnd};
use crate::error::Error;
use crate::machine::leases;
use crate::machine::rows::Header;
use crate::mvcc::View;
use crate::storage::Space;
use crate::types::{KeyRange, KeyValue, LeaseId, LogIndex, NodeId, Revision};
use std::fmt;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

/// The store at one revision. Created by [`Store::snapshot`](super::Store::snapshot) and
/// [`Store::snapshot_at`](super::Store::snapshot_at).
///
/// It holds memory and disk space until it is dropped. Its reads may block on the disk: read a few keys
/// in async code, and move longer reads to a thread that may block.
#[derive(Clone)]
pub struct Snapshot {
    view: View,
    at: Revision,
    node_id: NodeId,
}

/// A current or past version of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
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

impl fmt::Debug for Snapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Snapshot").field("revision", &self.at).finish_non_exhaustive()
    }
}

impl Snapshot {
    pub(super) fn new(view: View, node_id: NodeId) -> Self {
        Self { at: view.revision(), view, node_id }
    }

    /// Reads `view` at `at`, which must be neither in the future nor compacted.
    pub(super) fn of(view: View, at: Revision, node_id: NodeId) -> Result<Self, Error> {
        let (newest, oldest) = (view.revision(), view.compacted_revision());
        if at > newest {
            return Err(Error::FutureRevision { requested: at, newest });
        }
        if at < oldest {
            return Err(Error::Compacted { requested: at, oldest });
        }
        Ok(Self { view, at, node_id })
    }

    pub(super) fn view(&self) -> &View {
        &self.view
    }

    pub(super) fn into_view(self) -> View {
        self.view
    }

    /// Returns the revision of the snapshot.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.at
    }

    /// Returns the last entry of the log that the replica had applied when it was taken.
    #[must_use]
    pub fn applied_index(&self) -> LogIndex {
        self.view.position().index
    }

    /// Returns the replica that serves it.
    #[must_use]
    pub fn served_by(&self) -> NodeId {
        self.node_id
    }

    /// Returns the [user](super::Store::as_user) who has created `lease`; `None` if it was no user. Leases have no
    /// history: this is the newest state of the snapshot.
    ///
    /// # Errors
    /// [`Error::LeaseNotFound`].
    pub fn lease_owner(&self, lease: LeaseId) -> Result<Option<String>, Error> {
        let row = self.view.row(Space::Sessions, &leases::row_key(lease))?;
        let owner = leases::LeaseRow::decode(&row.ok_or(Error::LeaseNotFound { lease })?)?.owner;
        Ok((!owner.is_empty()).then(|| String::from_utf8_lossy(&owner).into_owned()))
    }

    /// Reads `key`. May block on the disk.
    ///
    /// # Errors
    /// If the state cannot be read from the disk.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// let first = store.put("a", "1").await?;
    /// store.put("a", "2").await?;
    /// let then = store.snapshot_at(first.revision).await?;
    /// assert_eq!(then.get(b"a")?.expect("it was there").value, "1");
    /// # Ok(()) }
    /// ```
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<KeyValue>, Error> {
        self.view.get_at(key.as_ref(), self.at).map_err(Error::from)
    }

    /// Reads the key-values of `range` in key order, at most `items_max` of them and, after the first, none
    /// that would exceed `bytes_max`. May block on the disk. For the next page, start after the last
    /// key (`Bound::Excluded`); an empty page is the end.
    ///
    /// # Errors
    /// If the state cannot be read from the disk.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// use axon_core::KeyRange;
    ///
    /// store.put("a", "1").await?;
    /// store.put("b", "2").await?;
    /// let page = store.snapshot().await?.page(&KeyRange::all(), 10, 1 << 20)?;
    /// assert_eq!(page[1].key, "b");
    /// # Ok(()) }
    /// ```
    pub fn page(
        &self,
        range: &KeyRange,
        items_max: usize,
        bytes_max: usize,
    ) -> Result<Vec<KeyValue>, Error> {
        self.view.page_at(range, self.at, false, items_max, bytes_max).map_err(Error::from)
    }

    /// Reads like [`page`](Self::page), but in descending order. For the next page, end before the last
    /// key.
    ///
    /// # Errors
    /// If the state cannot be read from the disk.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// use axon_core::KeyRange;
    ///
    /// store.put("a", "1").await?;
    /// store.put("b", "2").await?;
    /// let page = store.snapshot().await?.page_back(&KeyRange::all(), 1, 1 << 20)?;
    /// assert_eq!(page[0].key, "b");
    /// # Ok(()) }
    /// ```
    pub fn page_back(
        &self,
        range: &KeyRange,
        items_max: usize,
        bytes_max: usize,
    ) -> Result<Vec<KeyValue>, Error> {
        self.view.page_at(range, self.at, true, items_max, bytes_max).map_err(Error::from)
    }

    /// Counts the keys of `range`. May block on the disk.
    ///
    /// # Errors
    /// If the state cannot be read from the disk.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// use axon_core::KeyRange;
    ///
    /// store.put("a/1", "x").await?;
    /// store.put("b/1", "y").await?;
    /// assert_eq!(store.snapshot().await?.count(&KeyRange::prefix("a/"))?, 1);
    /// # Ok(()) }
    /// ```
    pub fn count(&self, range: &KeyRange) -> Result<u64, Error> {
        if let Some(count) = self.total().filter(|_| is_everything(range)) {
            return Ok(count);
        }
        let (mut scan, mut count) = (self.scan(range.clone(), false), Count(0));
        while scan.step(&mut count, Budget::STEP)? == StepEnd::More {}
        Ok(count.0)
    }

    /// Reads the versions of `key` that are older than `below` (all of them when `None`), newest first,
    /// at most `versions_max` of them. May block on the disk.
    ///
    /// The history has the versions since the compacted revision, and the one that was current there. A
    /// snapshot of an earlier revision has no later versions.
    ///
    /// # Errors
    /// If the state cannot be read from the disk.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// store.put("a", "1").await?;
    /// store.delete("a").await?;
    /// let versions = store.snapshot().await?.history(b"a", None, 10)?;
    /// assert_eq!(versions[0].key_value, None, "the delete");
    /// assert_eq!(versions[1].key_value.as_ref().expect("the put").value, "1");
    /// # Ok(()) }
    /// ```
    pub fn history(
        &self,
        key: impl AsRef<[u8]>,
        below: Option<Revision>,
        versions_max: usize,
    ) -> Result<Vec<KeyVersion>, Error> {
        let later = self.at.next();
        let below = below.map_or(later, |below| below.min(later));
        let versions = self.view.history(key.as_ref(), Some(below))?.take(versions_max);
        versions
            .map(|version| {
                let (revision, key_value) = version?;
                let header = self.view.header(revision)?;
                let time = header.as_ref().map(Header::time);
                let user = header.and_then(|header| header.author);
                Ok(KeyVersion { revision, key_value, user, time })
            })
            .collect()
    }

    /// Returns [when](super::Store::revision_at) `revision` was made; `None` if it is not in the history. May block on
    /// the disk.
    ///
    /// # Errors
    /// If the state cannot be read from the disk.
    pub fn time_of(&self, revision: Revision) -> Result<Option<SystemTime>, Error> {
        let header = self.view.header(revision)?.filter(|_| revision <= self.at);
        Ok(header.as_ref().map(Header::time))
    }

    /// Returns the last revision of this snapshot that was made at or before `time`. May block on the disk.
    ///
    /// # Errors
    /// [`Error::Compacted`] if that revision is compacted.
    pub fn revision_at(&self, time: SystemTime) -> Result<Revision, Error> {
        let millis = time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        let found = self.view.revision_at(millis.try_into().unwrap_or(u64::MAX))?;
        let oldest = self.view.compacted_revision();
        match found {
            Some(revision) if revision >= oldest => Ok(revision.min(self.at)),
            _ => {
                Err(Error::Compacted { requested: found.unwrap_or(Revision(oldest.0 - 1)), oldest })
            }
        }
    }

    /// Returns the number of all keys, if it is known without reading them.
    pub(super) fn total(&self) -> Option<u64> {
        (self.at == self.view.revision()).then(|| self.view.totals().rows[0])
    }

    /// Returns a scan of `range`.
    pub(super) fn scan(&self, range: KeyRange, reverse: bool) -> Scan {
        Scan { view: self.view.clone(), at: self.at, rest: range, reverse }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::config::Config;
    use crate::mvcc::State;
    use crate::storage::memory::MemState;
    use std::sync::Arc;
    use tokio::sync::watch;

    #[tokio::test]
    async fn a_snapshot_can_be_taken_from_the_compacted_revision_to_the_newest() {
        let (_, durable) = watch::channel(LogIndex(0));
        let state = State::open(Arc::new(MemState::new()), durable, Config::default()).unwrap();
        let view = state.reader().view().with_revisions(Revision(3), Revision(7));
        let at = |revision| {
            let snapshot = Snapshot::of(view.clone(), Revision(revision), NodeId(1));
            snapshot.map(|snapshot| snapshot.revision().0)
        };
        let (requested, oldest) = (Revision(2), Revision(3));
        assert_eq!(at(2), Err(Error::Compacted { requested, oldest }));
        assert_eq!(at(3), Ok(3));
        assert_eq!(at(7), Ok(7));
        let (requested, newest) = (Revision(8), Revision(7));
        assert_eq!(at(8), Err(Error::FutureRevision { requested, newest }));
    }
}
