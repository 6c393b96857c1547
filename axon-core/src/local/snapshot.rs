//! Snapshots of this replica, with reads that block.
//!
//! A snapshot is a view of the state, and the revision at which it is read: the view's own, or an
//! older one that is not compacted. Writes never affect a snapshot. Compaction does only if the
//! snapshot is held for so long that it loses its view ([`HeldView`]).

use super::scan::{Flow, PageEnd, SCAN_PAGE_ROWS, Scan, ScanOptions};
use crate::error::{Error, Rejection};
use crate::machine::metadata::VERSION_4;
use crate::machine::rows::RevisionHeader;
use crate::machine::{deadlines, leases, lock_keys};
use crate::migration::MigrationState;
use crate::mvcc::watch::{Feed, Hub, InitialState};
use crate::mvcc::{HeldView, KeyCounter, KeyValueRef, NONE_EXPIRED, View};
use crate::storage::{self, Table};
use crate::store::cursor::CursorPosition;
use crate::store::{KeyVersion, Page, QueuePart, history_end};
use crate::types::{KeyRange, KeyValue, LeaseId, LogIndex, Revision, key_bytes};
use crate::watch::Interest;
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::ops::Bound;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

/// What [`LocalSnapshot::page`] reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PageOptions {
    /// The most key-values.
    pub items_max: usize,
    /// Whether the keys are in descending order.
    pub reverse: bool,
    /// Whether the values are left empty. Large ones are then not read from the disk.
    pub keys_only: bool,
    /// Whether [lock keys](KeyValue::is_lock_key) are skipped.
    pub skip_locks: bool,
}

impl Default for PageOptions {
    /// As many key-values as fit into a page, in ascending order.
    fn default() -> Self {
        Self { items_max: usize::MAX, reverse: false, keys_only: false, skip_locks: false }
    }
}

/// The result of [`LocalSnapshot::page`].
#[derive(Debug)]
pub struct ScanPage {
    /// The key-values. There may be none although the range continues.
    pub items: Vec<KeyValue>,
    /// The part of the range after the last key that was read, or `None` at the end of the range.
    pub rest: Option<KeyRange>,
}

/// This replica's store at one revision. Created by [`Cluster::snapshot`](crate::Cluster::snapshot)
/// and [`Cluster::snapshot_at`](crate::Cluster::snapshot_at).
///
/// It holds memory and disk space until it is dropped, but all snapshots together hold only about a
/// third of [`Config::memory_bytes`](crate::Config::memory_bytes). Beyond that, or while the disk
/// is nearly full, they read the history instead, and their reads fail with [`Error::Compacted`]
/// once their revision is compacted.
///
/// Its reads may block on the disk: run short ones in [`Cluster::lookup`](crate::Cluster::lookup),
/// and longer ones in [`Cluster::scan`](crate::Cluster::scan).
#[derive(Clone)]
pub struct LocalSnapshot {
    view: HeldView,
    at: Revision,
    applied_index: LogIndex,
    /// A lower bound for the deadlines of its keys, if it is the newest state and has any.
    pub(super) next_due_millis: Option<u64>,
    /// Keys that are due at this time are hidden: see [`expiry`](super::expiry).
    pub(super) expired_upto: u64,
}

impl fmt::Debug for LocalSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LocalSnapshot").field("revision", &self.at).finish_non_exhaustive()
    }
}

impl LocalSnapshot {
    /// Reads `view` at its newest revision.
    pub(super) fn new(view: HeldView) -> Self {
        let current = view.get();
        Self {
            view,
            at: current.revision(),
            applied_index: current.position().index,
            next_due_millis: deadlines::next_due_millis(current.metadata()),
            expired_upto: NONE_EXPIRED,
        }
    }

    /// Reads `view` at `at`, which must be neither in the future nor compacted.
    pub(super) fn of(view: impl Into<HeldView>, at: Revision) -> Result<Self, Error> {
        let view = view.into();
        let applied_index = view.readable_at(at)?.position().index;
        Ok(Self { view, at, applied_index, next_due_millis: None, expired_upto: NONE_EXPIRED })
    }

    /// Also hides the keys that are due at `millis`.
    #[must_use]
    pub fn hiding(self, millis: u64) -> Self {
        Self { expired_upto: self.expired_upto.max(millis), ..self }
    }

    /// Returns what a later request passes to [`hiding`](Self::hiding) to see the same keys, if the
    /// snapshot hides any. Nodes and clients before cluster version 4 would reject that request.
    #[must_use]
    pub fn expired_upto(&self) -> Option<u64> {
        let hides_keys = self.expired_upto != NONE_EXPIRED;
        let is_shared = hides_keys && self.view.get().metadata().cluster_version >= VERSION_4;
        is_shared.then_some(self.expired_upto)
    }

    /// Returns the minimum version of the service, as of the newest state of the snapshot.
    #[must_use]
    pub fn minimum_version(&self) -> u32 {
        self.view.get().metadata().service_versions.minimum
    }

    /// Starts a feed with the key-values of this snapshot.
    pub(super) fn into_feed(
        self,
        hub: &Arc<Hub>,
        interest: Interest,
        after: Option<Bytes>,
    ) -> Result<Feed, Error> {
        let Self { view, at, expired_upto, .. } = self;
        let mut rest = interest.range.clone();
        if let Some(after) = after.filter(|after| rest.contains(after)) {
            rest.start = Bound::Excluded(after);
        }
        Feed::with_state(hub, interest, InitialState { view, at, expired_upto, rest })
    }

    /// Returns a view that has the snapshot's revision. The next call may return a newer view.
    pub(super) fn view(&self) -> Result<View, Error> {
        self.view.readable_at(self.at)
    }

    /// Returns a snapshot that keeps its view, for several reads that depend on each other.
    pub(super) fn pinned(&self) -> Result<Self, Error> {
        Ok(Self { view: self.view()?.into(), ..*self })
    }

    /// Returns the revision of the snapshot.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.at
    }

    /// Returns the last entry of the log that the replica had applied when it was taken.
    #[must_use]
    pub fn applied_index(&self) -> LogIndex {
        self.applied_index
    }

    /// Reports whether `lease` belongs to the [user](crate::Store::as_user) `name`: either the user
    /// has created it, or a migration or an anonymous client has and it has no keys. Leases have no
    /// history: this reads the newest state of the snapshot.
    ///
    /// # Errors
    /// [`Rejection::LeaseNotFound`].
    pub fn owns_lease(&self, name: &str, lease: LeaseId) -> Result<bool, Error> {
        let view = self.view()?;
        let row = view.row(Table::System, &leases::row_key(lease))?;
        let row = row.ok_or(Rejection::LeaseNotFound { lease })?;
        let owner = leases::LeaseRow::decode(&row)?.owner;
        if owner != leases::SHARED {
            return Ok(owner == name.as_bytes());
        }

        // Any user owns a shared lease while it has no keys.
        let (start, end) = leases::key_rows_after(lease, None);
        let first_key = view.rows(Table::System, slice(&start), slice(&end))?.next().transpose()?;
        Ok(first_key.is_none())
    }

    /// Returns the first `limit` keys of `lease` that lie in `ranges` and follow `after`. The
    /// ranges must be in order, without overlaps. Leases have no history: this reads the newest
    /// state of the snapshot.
    ///
    /// Keys outside the ranges are not read, so they don't affect how long the call takes.
    ///
    /// # Errors
    /// [`Error::Storage`].
    pub fn leased_keys(
        &self,
        lease: LeaseId,
        ranges: Vec<KeyRange>,
        after: Option<Bytes>,
        limit: usize,
    ) -> Result<Vec<Bytes>, Error> {
        let view = self.view()?;
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let rest = KeyRange { start, end: Bound::Unbounded };

        let mut keys = Vec::new();
        for mut range in ranges.into_iter().filter(|range| range.overlaps(&rest)) {
            if matches!(&rest.start, Bound::Excluded(after) if range.contains(after)) {
                range.start = rest.start.clone();
            }

            let (start, end) = leases::key_rows(lease, slice(&range.start), slice(&range.end));
            let rows = view.rows(Table::System, slice(&start), slice(&end))?;
            for row in rows.take(limit - keys.len()) {
                let (row_key, _) = row?;
                keys.push(leases::leased_key(row_key)?);
            }

            if keys.len() == limit {
                break;
            }
        }
        Ok(keys)
    }

    /// Returns those of the `keys` of `lease` that are lock keys, each with the name of its queue.
    /// May block on the disk.
    ///
    /// # Errors
    /// [`Error::Storage`].
    pub fn queues_of(
        &self,
        lease: LeaseId,
        keys: &[Bytes],
    ) -> Result<BTreeMap<Bytes, Bytes>, Error> {
        let view = self.view()?;
        let mut queues = BTreeMap::new();
        for key in keys {
            if let Some(name) = lease.queue_of(key)
                && view.version_at(key, self.at)?.is_some_and(|found| found.is_lock_key(key))
            {
                queues.insert(key.clone(), key.slice_ref(name));
            }
        }
        Ok(queues)
    }

    /// Returns the last migration, as of the newest state of the snapshot.
    ///
    /// # Errors
    /// [`Error::Compacted`] if the snapshot was kept for too long.
    pub fn migration(&self) -> Result<Option<MigrationState>, Error> {
        Ok(self.view()?.metadata().migration)
    }

    /// Reads `part` of the queue of the lock or the election `name`, oldest first and without
    /// values. The index of lock keys has no history: this reads the newest state of the snapshot,
    /// or a later one.
    ///
    /// # Errors
    /// [`Rejection::TooLarge`] if the queue is larger than a page; [`Error::Storage`].
    pub fn lock_keys(&self, name: &[u8], part: QueuePart) -> Result<Page, Error> {
        self.view()?.queue(name, part)
    }

    /// Reads `key`. May block on the disk.
    ///
    /// # Errors
    /// If the state cannot be read from the disk.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<KeyValue>, Error> {
        let view = self.view()?;
        let key = Bytes::copy_from_slice(key.as_ref());
        let version = view.version_at(&key, self.at)?;
        let live = version.filter(|version| !version.is_due(self.expired_upto));
        Ok(live.map(|version| view.key_value(key, &version)).transpose()?)
    }

    /// Like [`get`](Self::get), but returns `None` if the read could block on the disk.
    ///
    /// # Errors
    /// If the row is corrupt.
    pub fn cached(&self, key: impl AsRef<[u8]>) -> Option<Result<Option<KeyValue>, Error>> {
        let view = self.view.get();
        if self.at < view.revision() {
            return None;
        }

        let key = key.as_ref();
        let version = match view.cached_version(key)? {
            Ok(Some(version)) if !version.is_due(self.expired_upto) => version,
            Ok(_) => return Some(Ok(None)),
            Err(error) => return Some(Err(error.into())),
        };
        let value = view.cached_value(&version)?.map_err(Error::from);
        Some(value.map(|value| Some(version.key_value(Bytes::copy_from_slice(key), value))))
    }

    /// Reads the length of the value of `key`, or 0 if there is none. May block on the disk.
    pub(crate) fn value_size(&self, key: &Bytes) -> Result<usize, Error> {
        let version = self.view()?.version_at(key, self.at)?;
        Ok(version.map_or(0, |version| version.value.size()))
    }

    /// Reads the first key-values of `range`. May block on the disk.
    ///
    /// A page takes a few milliseconds, whatever the range holds. It ends after 1,000 keys,
    /// including those that don't exist at this revision, or once it has 256 KiB. Read further
    /// pages in [`Cluster::bulk_scan`](crate::Cluster::bulk_scan).
    ///
    /// # Errors
    /// If the state cannot be read from the disk.
    pub fn page(&self, range: &KeyRange, options: PageOptions) -> Result<ScanPage, Error> {
        let mut items = Vec::new();
        let rest = self.visit_page(range, options, |found| {
            items.push(found.read()?);
            Ok(())
        })?;
        Ok(ScanPage { items, rest })
    }

    /// Like [`page`](Self::page), but lends each key-value to `visitor` instead of copying it.
    /// Returns [the rest](ScanPage::rest) of the range.
    ///
    /// # Errors
    /// If the state cannot be read from the disk.
    pub fn visit_page(
        &self,
        range: &KeyRange,
        options: PageOptions,
        mut visitor: impl FnMut(&KeyValueRef<'_>) -> storage::Result<()>,
    ) -> Result<Option<KeyRange>, Error> {
        let PageOptions { items_max, reverse, keys_only, skip_locks } = options;
        let mut scan = self.scan(range.clone(), ScanOptions { reverse, skip_locks, keys_only })?;

        let mut items = 0;
        let mut last_key = None;
        let end = scan.read_page(&mut |found: &KeyValueRef<'_>| {
            if items == items_max {
                return Ok(Flow::Full);
            }
            items += 1;
            if items == items_max {
                last_key = Some(Bytes::copy_from_slice(found.key));
            }

            visitor(found)?;
            Ok(Flow::Continue)
        })?;

        Ok(match (end, last_key) {
            (PageEnd::EndOfRange, _) => None,
            (PageEnd::CollectorFull, Some(key)) => CursorPosition::Key(key).rest(range, reverse),
            (PageEnd::CollectorFull | PageEnd::BudgetUsed, _) => Some(scan.rest),
        })
    }

    /// Reads the keys of `range` in order, each with the length of its value in bytes. Large values
    /// are not read. May block on the disk.
    ///
    /// # Errors
    /// If the state cannot be read from the disk.
    pub fn value_sizes(
        &self,
        range: &KeyRange,
    ) -> Result<impl Iterator<Item = Result<(Bytes, usize), Error>> + use<>, Error> {
        let mut scan = self.scan(range.clone(), ScanOptions::default())?;
        let mut sizes = VecDeque::new();
        let mut has_more = true;

        // Refill the buffer when it is empty. One page may find nothing, if its keys are all absent
        // at this revision.
        Ok(std::iter::from_fn(move || {
            while sizes.is_empty() && has_more {
                let page_end = scan.read_page(&mut |found: &KeyValueRef<'_>| {
                    sizes.push_back((Bytes::copy_from_slice(found.key), found.value.size()));
                    Ok(Flow::Continue)
                });
                has_more = matches!(page_end, Ok(PageEnd::BudgetUsed));
                if let Err(error) = page_end {
                    return Some(Err(error.into()));
                }
            }
            sizes.pop_front().map(Ok)
        }))
    }

    /// Counts the keys of `range`. May block on the disk.
    ///
    /// # Errors
    /// If the state cannot be read from the disk.
    pub fn count(&self, range: &KeyRange) -> Result<u64, Error> {
        let mut counter = self.counter(range)?;
        loop {
            if let Some(count) = counter.advance()? {
                return Ok(count);
            }
        }
    }

    /// Like [`count`](Self::count), but in chunks, between which other scans can run. Reads nothing
    /// yet.
    ///
    /// # Errors
    /// [`Error::Compacted`] if the snapshot was held for too long.
    pub fn counter(&self, range: &KeyRange) -> Result<KeyCounter, Error> {
        Ok(KeyCounter::new(self.view()?, range, self.at, self.expired_upto))
    }

    /// Reads up to `versions_max` versions of `key`, newest first. With `below`, reads only the
    /// versions that are older than that revision. May block on the disk.
    ///
    /// The history has the versions since the compacted revision, and the one that was current at
    /// that revision. A snapshot never returns versions that are newer than itself.
    ///
    /// # Errors
    /// If the state cannot be read from the disk.
    pub fn history(
        &self,
        key: impl AsRef<[u8]>,
        below: Option<Revision>,
        versions_max: usize,
    ) -> Result<Vec<KeyVersion>, Error> {
        let below = history_end(self.at, below);
        let key = key_bytes(key.as_ref());
        let view = self.view()?;

        let mut versions = Vec::new();
        for found in view.history(&key, Some(below))?.take(versions_max) {
            let (revision, version) = found?;
            let key_value = match version {
                Some(version) => Some(view.key_value(key.clone(), &version)?),
                None => None,
            };

            let header = view.header(revision)?;
            let time = header.as_ref().map(RevisionHeader::time);
            let user = header.and_then(|header| header.author);
            versions.push(KeyVersion { revision, key_value, user, time });
        }
        Ok(versions)
    }

    /// Returns [when](crate::Store::revision_at) `revision` was made, or `None` if it is not in the
    /// history. May block on the disk.
    ///
    /// # Errors
    /// If the state cannot be read from the disk.
    pub fn time_of(&self, revision: Revision) -> Result<Option<SystemTime>, Error> {
        let header = self.view()?.header(revision)?;
        if revision > self.at {
            return Ok(None);
        }
        Ok(header.as_ref().map(RevisionHeader::time))
    }

    /// Returns the last revision of this snapshot that was made at or before `time`. May block on
    /// the disk.
    ///
    /// # Errors
    /// [`Error::Compacted`] if that revision is compacted.
    pub fn revision_at(&self, time: SystemTime) -> Result<Revision, Error> {
        let millis = time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        let view = self.view()?;
        let found = view.revision_at(millis.try_into().unwrap_or(u64::MAX))?;

        let oldest = view.compacted_revision();
        match found {
            Some(revision) if revision >= oldest => Ok(revision.min(self.at)),
            // If the history is too short to find the revision, name the last one that is gone.
            _ => {
                let requested = found.unwrap_or(Revision(oldest.0 - 1));
                Err(Error::compacted(requested, oldest))
            }
        }
    }

    /// Counts the lock keys in `range` without scanning the range. Returns `None` if that would
    /// read more rows than a scan page. May block on the disk.
    pub(super) fn count_lock_keys(&self, range: &KeyRange) -> Result<Option<u64>, Error> {
        let view = self.view()?;
        if view.metadata().lock_keys > SCAN_PAGE_ROWS as u64 {
            return Ok(None);
        }

        // The index has no history, but a lock key of this revision is either still in the index
        // or has changed since.
        let indexed = view.indexed_lock_keys(&[lock_keys::PREFIX])?;
        let mut candidates = indexed.collect::<storage::Result<Vec<_>>>()?;
        for found in view.changes(self.at.next())? {
            let (_, changes) = found?;
            candidates.extend(changes.into_iter().map(|change| change.key));
            if candidates.len() > SCAN_PAGE_ROWS {
                return Ok(None);
            }
        }

        candidates.retain(|key| range.contains(key));
        candidates.sort();
        candidates.dedup();

        let mut count = 0;
        for key in &candidates {
            let version = view.version_at(key, self.at)?;
            count += u64::from(version.is_some_and(|version| version.is_lock_key(key)));
        }
        Ok(Some(count))
    }

    /// Returns a scan of `range`.
    pub(super) fn scan(&self, range: KeyRange, options: ScanOptions) -> Result<Scan, Error> {
        let Self { at, expired_upto, .. } = *self;
        Ok(Scan { view: self.view()?, at, expired_upto, rest: range, options })
    }
}

#[cfg(feature = "testing")]
impl View {
    /// Returns a snapshot at `at`, which must be neither compacted nor in the future.
    pub fn snapshot_at(&self, at: Revision) -> LocalSnapshot {
        LocalSnapshot { at, ..LocalSnapshot::new(self.clone().into()) }
    }
}

fn slice(bound: &Bound<Bytes>) -> Bound<&[u8]> {
    bound.as_ref().map(AsRef::as_ref)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::config::Config;
    use crate::mvcc::State;
    use crate::storage::memory::MemState;
    use tokio::sync::watch;

    #[tokio::test]
    async fn a_snapshot_can_be_taken_from_the_compacted_revision_to_the_newest() {
        let (_, durable) = watch::channel(LogIndex(0));
        let state = State::open(Arc::new(MemState::new()), durable, Config::default()).unwrap();
        let view = state.reader().view().with_revisions(Revision(3), Revision(7));
        let at = |revision| {
            let snapshot = LocalSnapshot::of(view.clone(), Revision(revision));
            snapshot.map(|snapshot| snapshot.revision().0)
        };

        let requested = Revision(2);
        let oldest = Revision(3);
        assert_eq!(at(2), Err(Error::compacted(requested, oldest)));
        assert_eq!(at(3), Ok(3));
        assert_eq!(at(7), Ok(7));

        let requested = Revision(8);
        let newest = Revision(7);
        assert_eq!(at(8), Err(Error::future_revision(requested, newest)));
    }
}
