//! Returns free space in `state.redb` to the disk.
//!
//! redb reuses the pages of removed rows, but its file hardly shrinks. When more than about half of
//! the file is free, the rows are copied into a new file, which then replaces the old one. (redb's
//! own compaction requires that there are no readers, and after a crash during it the whole file
//! must be read.)
//!
//! * The copy is made in batches of up to [`BATCH_BYTES`], each after a commit, so that checkpoints
//!   hardly wait.
//! * A commit also changes the rows that are already copied.
//! * The copy has the index of the values, and shares their files.
//! * Until the complete copy is renamed, an error or a crash loses only the copy.
//! * The copy has the same file name as a snapshot that is being received. So a snapshot aborts
//!   it, and no copy starts during one.

use super::load::{BulkLoad, has_new_file, remove_leftover};
use super::{COMMIT_BYTES, RedbState, RedbView};
use crate::error::StorageError;
use crate::runtime::{self, lock};
use crate::storage::space;
use crate::storage::{Result, RowChange, StateStore, StateView, Table, break_if, visit_all};
use bytes::Bytes;
use std::sync::{Arc, Weak};

/// Bytes of rows copied in a batch.
pub(super) const BATCH_BYTES: u64 = 32 << 20;
/// A file below this size is left alone.
pub(super) const FILE_BYTES_MIN: u64 = 64 << 20;
/// The same while disk space is short.
pub(super) const URGENT_FILE_BYTES_MIN: u64 = 8 << 20;
/// Bytes that must be free for the checkpoints during a long copy.
const MARGIN_BYTES_MAX: u64 = 12 << 20;
/// The cache of the copy while it is being made.
const CACHE_BYTES: usize = 8 << 20;

/// The current and the last copy of the file.
#[derive(Default)]
pub(super) struct Shrinker {
    /// The unfinished copy.
    copying: Option<FileCopy>,
    /// The size of the last finished copy.
    last_bytes: u64,
    /// The estimated size of the rows when that copy began.
    last_live_bytes: u64,
    /// The same estimate for the unfinished copy, which may yet be aborted.
    live_bytes: u64,
}

impl Shrinker {
    /// Applies a change that is being committed to the unfinished copy, if the copy has passed its
    /// row.
    pub(super) fn mirror(&mut self, change: &RowChange) {
        let Some(copy) = &mut self.copying else { return };

        let row = (&change.table, &change.key);
        let is_copied = copy.upto.as_ref().is_some_and(|(table, key)| row <= (table, key));
        if is_copied && copy.failed.is_none() {
            copy.failed = space::impatiently(|| copy.load.change(change.clone())).err();
        }
    }

    /// Drops the unfinished copy.
    pub(super) fn abort(&mut self) {
        self.copying = None;
    }

    /// Returns the expected size of a copy: the estimate `live_bytes`, corrected by the size of the
    /// last copy. Otherwise, with too low an estimate, a fresh copy would look half free and be
    /// copied again, without end.
    fn expected_bytes(&self, live_bytes: u64) -> u64 {
        // The last copy, scaled down if the rows have shrunk since, and never scaled up.
        let share = (live_bytes as f64 / self.last_live_bytes.max(1) as f64).min(1.0);
        live_bytes.max((self.last_bytes as f64 * share) as u64)
    }
}

/// An estimate of the free pages in the file. redb can count them only by reading the whole file.
#[derive(Default)]
pub(super) struct FreePages {
    bytes: u64,
    /// The size of the file, and of its rows, after the last commit.
    allocated_bytes: u64,
    live_bytes: u64,
    /// The views after the latest commits that may still be open, oldest first.
    views: Vec<TrackedView>,
}

/// A view that limits the reuse of pages: redb reuses no page that was freed after its oldest open
/// view.
struct TrackedView {
    view: Weak<RedbView>,
    /// The bytes that can be reused while the view is open.
    reusable_bytes: u64,
}

impl TrackedView {
    fn is_open(&self) -> bool {
        self.view.strong_count() > 0
    }
}

impl FreePages {
    /// Returns the bytes that the next commit can reuse.
    pub(super) fn reusable_bytes(&self) -> u64 {
        let open = self.views.iter().filter(|view| view.is_open());
        open.map(|view| view.reusable_bytes).min().unwrap_or(self.bytes)
    }

    /// Records the `view` after a commit, and the size of the file and of its rows.
    pub(super) fn update(&mut self, view: &Arc<RedbView>, allocated_bytes: u64, live_bytes: u64) {
        self.update_estimate(allocated_bytes, live_bytes);

        // The view of the previous commit is about to be closed, so it keeps its figure. While an
        // older one is open, the commits since may have used up all pages that were free before it.
        let previous = self.views.pop();
        self.views.retain(TrackedView::is_open);
        for older in &mut self.views {
            older.reusable_bytes = 0;
        }
        self.views.extend(previous);
        self.views.push(TrackedView { view: Arc::downgrade(view), reusable_bytes: self.bytes });
    }

    /// Updates the estimate by the growth of the file and of its rows since the last commit.
    fn update_estimate(&mut self, allocated_bytes: u64, live_bytes: u64) {
        if live_bytes <= self.live_bytes {
            self.bytes += self.live_bytes - live_bytes;
        } else {
            // If the file has grown for the new rows, the estimate was too high.
            let added = live_bytes - self.live_bytes;
            let grown = allocated_bytes.saturating_sub(self.allocated_bytes);
            self.bytes = self.bytes.saturating_sub(added.max(grown));
        }

        // Rows take at least `live_bytes`, and at most twice as much. After a restart there is no
        // earlier estimate, and these bounds are all that is known.
        let least = (allocated_bytes / 2).saturating_sub(live_bytes);
        let most = allocated_bytes.saturating_sub(live_bytes);
        self.bytes = self.bytes.clamp(least, most);

        self.allocated_bytes = allocated_bytes;
        self.live_bytes = live_bytes;
    }
}

/// An unfinished copy of the file.
struct FileCopy {
    load: BulkLoad,
    /// The last row that was copied.
    upto: Option<(Table, Bytes)>,
    /// The error of mirroring a commit. It must not fail that commit, so the next batch reports it.
    failed: Option<StorageError>,
}

/// How far a copy is after a batch.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CopyProgress {
    Unfinished,
    Finished,
}

impl FileCopy {
    /// Copies the next rows, until they reach `bytes_max`.
    fn copy_batch(&mut self, view: &dyn StateView, bytes_max: u64) -> Result<CopyProgress> {
        if let Some(error) = self.failed.take() {
            return Err(error);
        }

        let mut bytes = 0;
        let visited = visit_all(view, self.upto.clone().as_ref(), |table, key, value| {
            runtime::pause_if_paced();
            bytes += (key.len() + value.len()) as u64;

            let key = Bytes::copy_from_slice(key);
            let value = Some(Bytes::copy_from_slice(value));
            self.load.change(RowChange { table, key: key.clone(), value })?;
            self.upto = Some((table, key));
            Ok(break_if(bytes >= bytes_max))
        })?;
        Ok(if visited.is_break() { CopyProgress::Unfinished } else { CopyProgress::Finished })
    }
}

impl RedbState {
    /// Copies the next batch, and returns `true` if the copy is unfinished. Starts a copy
    /// only if the file has at least `file_min` bytes, and there is enough free space.
    pub(super) fn shrink(&self, live_bytes: u64, file_min: u64, step_bytes: u64) -> Result<bool> {
        let mut shrinker = lock(&self.shrinker);
        let mut copy = if let Some(copy) = shrinker.copying.take() {
            copy
        } else {
            if !self.should_copy(shrinker.expected_bytes(live_bytes), file_min) {
                return Ok(false);
            }
            shrinker.live_bytes = live_bytes;

            match BulkLoad::begin(&self.shared.directory, CACHE_BYTES) {
                Ok(load) => FileCopy { load, upto: None, failed: None },
                Err(error) => return self.abandon_copy(&error),
            }
        };

        match copy.copy_batch(&self.shared.current().tables, step_bytes) {
            Ok(CopyProgress::Finished) => {}
            Ok(CopyProgress::Unfinished) => {
                shrinker.copying = Some(copy);
                return Ok(true);
            }
            Err(error) => {
                drop(copy);
                return self.abandon_copy(&error);
            }
        }

        let before = self.allocated_bytes();
        if let Err(error) = copy.load.install(&self.shared) {
            // If the new file is renamed already, it is the state: the error is fatal.
            let is_renamed = !has_new_file(&self.shared.directory).unwrap_or(false);
            return if is_renamed { Err(error) } else { self.abandon_copy(&error) };
        }

        shrinker.last_bytes = self.allocated_bytes();
        shrinker.last_live_bytes = shrinker.live_bytes;
        tracing::info!(before, after = shrinker.last_bytes, "shrank the state file");
        Ok(false)
    }

    /// Removes the file of a copy that has failed. Returns `false`, since no copy is unfinished.
    fn abandon_copy(&self, error: &StorageError) -> Result<bool> {
        tracing::warn!(%error, "cannot shrink the state file now");
        remove_leftover(&self.shared.directory)?;
        Ok(false)
    }

    /// Returns the disk space of the file. Its length says less: redb doubles the length when the
    /// file is full, and the new half takes no space yet.
    pub(super) fn allocated_bytes(&self) -> u64 {
        self.shared.current().tables.database.file.allocated().unwrap_or_default()
    }

    /// Reports whether a copy of about `needed` bytes is worthwhile and possible now.
    fn should_copy(&self, needed: u64, file_min: u64) -> bool {
        let file_bytes = self.shared.current().tables.database.file.len().unwrap_or_default();
        let is_half_free = file_bytes >= file_min && self.allocated_bytes() / 2 > needed;

        // `needed` is an estimate, and rows may take twice as much.
        let copy_bytes = 2 * needed + needed.min(MARGIN_BYTES_MAX) + COMMIT_BYTES;
        let has_space = || self.free_bytes().is_none_or(|free| free > copy_bytes);
        let is_receiving = || has_new_file(&self.shared.directory).unwrap_or(true);
        is_half_free && has_space() && !is_receiving()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::storage::disk::RealDisk;
    use crate::storage::redb::{FILE_NAME, NEW_FILE_NAME};
    use crate::storage::{Direction, Reclaim};
    use bytes::Buf;
    use proptest::prelude::*;
    use std::collections::BTreeMap;
    use std::ops::Bound;
    use std::path::Path;

    type Model = BTreeMap<(Table, Bytes), Bytes>;

    fn open(directory: &Path) -> RedbState {
        RedbState::open(Arc::new(RealDisk), directory, 1 << 20).unwrap()
    }

    fn created(directory: &Path) -> RedbState {
        RedbState::create(Arc::new(RealDisk), directory, 1 << 20).unwrap()
    }

    /// Sets the rows of `numbers` in some tables to values of `len` bytes, or removes them.
    fn commit(
        store: &RedbState,
        model: &mut Model,
        numbers: std::ops::Range<u16>,
        len: Option<usize>,
    ) {
        let mut changes = BTreeMap::new();
        for number in numbers {
            for table in [Table::Kv, Table::Changes, Table::Meta] {
                let key = Bytes::copy_from_slice(&number.to_be_bytes());
                changes.insert((table, key), len.map(|len| Bytes::from(vec![number as u8; len])));
            }
        }

        // Each commit also replaces the last value.
        let last_value = model.keys().next_back().filter(|(table, _)| *table == Table::Values);
        let id = last_value.map_or(0, |(_, key)| key.clone().get_u64() + 1);
        changes.extend(last_value.map(|place| (place.clone(), None)));
        changes.insert((Table::Values, id.to_be_bytes().to_vec().into()), Some("value".into()));

        for (place, value) in &changes {
            match value {
                Some(value) => model.insert(place.clone(), value.clone()),
                None => model.remove(place),
            };
        }
        let changes = changes.into_iter();
        let mut changes = changes.map(|((table, key), value)| RowChange { table, key, value });
        store.commit(&mut changes).unwrap();
    }

    fn rows(store: &RedbState) -> Model {
        let view = store.view().unwrap();
        let rows = Table::ALL.into_iter().flat_map(|table| {
            let rows =
                view.scan(table, Bound::Unbounded, Bound::Unbounded, Direction::Forward).unwrap();
            rows.map(move |row| row.map(|(key, value)| ((table, key), value)).unwrap())
                .collect::<Vec<_>>()
        });
        rows.collect()
    }

    /// Returns a store with a large file and few rows.
    fn mostly_empty(directory: &Path, model: &mut Model) -> RedbState {
        let store = created(directory);
        commit(&store, model, 0..2_000, Some(2_000));
        commit(&store, model, 100..2_000, None);
        store
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 8, failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn commits_continue_during_a_copy_and_no_row_is_lost(
            commits in prop::collection::vec((0..200_u16, 1..60_u16, prop::option::of(0..900_usize)), 0..20),
            batch_bytes in 5_000..60_000_u64,
        ) {
            let directory = tempfile::tempdir().unwrap();
            let mut model = Model::new();
            let store = mostly_empty(directory.path(), &mut model);

            for (first, count, len) in commits {
                store.shrink(1, 1, batch_bytes).unwrap();
                commit(&store, &mut model, first..first + count, len);
            }
            store.shrink(1, 1, batch_bytes).unwrap();
            while lock(&store.shrinker).copying.is_some() {
                store.shrink(1, 1, batch_bytes).unwrap();
            }

            prop_assert!(lock(&store.shrinker).last_bytes > 0, "it was copied");
            prop_assert!(rows(&store) == model);
            drop(store);
            prop_assert!(rows(&open(directory.path())) == model);
        }
    }

    #[test]
    #[cfg(unix)]
    fn a_file_that_only_grows_is_not_copied() {
        let directory = tempfile::tempdir().unwrap();
        let mut model = Model::new();
        let store = created(directory.path());
        for first in (0..1_500).step_by(50) {
            commit(&store, &mut model, first..first + 50, Some(1_000));
            let live_bytes = model.len() as u64 * 1_000;
            store.shrink(live_bytes, 1 << 20, u64::MAX).unwrap();
            assert_eq!(lock(&store.shrinker).last_bytes, 0, "copied at {live_bytes} bytes");
        }
    }

    #[test]
    #[cfg(unix)]
    fn a_copy_is_copied_again_only_after_more_rows_are_removed() {
        let directory = tempfile::tempdir().unwrap();
        let mut model = Model::new();
        let store = created(directory.path());
        commit(&store, &mut model, 0..2_000, Some(2_000));

        for (kept, before) in [(600, 2_000), (60, 600)] {
            commit(&store, &mut model, kept..before, None);
            // An estimate that is far too low.
            let live_bytes = model.len() as u64 * 200;
            let allocated = store.allocated_bytes();

            // A snapshot aborts the first attempt.
            store.shrink(live_bytes, 1, 1).unwrap();
            drop(store.replace().unwrap());
            store.shrink(live_bytes, 1, u64::MAX).unwrap();
            assert!(store.allocated_bytes() < allocated / 2, "not copied with {kept} rows");
            store.shrink(live_bytes, 1, 1).unwrap();
            assert!(lock(&store.shrinker).copying.is_none(), "copied twice with {kept} rows");
        }
    }

    #[test]
    #[cfg(unix)]
    fn pages_that_an_open_view_keeps_are_not_reusable() {
        let directory = tempfile::tempdir().unwrap();
        let store = created(directory.path());
        let mut model = Model::new();
        let mut checkpoint = |len| {
            commit(&store, &mut model, 0..1_000, len);
            let live_bytes = model.values().map(|row| row.len() as u64).sum();
            store.reclaim(Reclaim { live_bytes, is_urgent: false }).unwrap();
        };

        checkpoint(Some(1_000));
        let reader = store.view().unwrap();
        checkpoint(None);
        checkpoint(None);
        assert_eq!(store.reusable_bytes(), 0);

        drop(reader);
        assert!(store.reusable_bytes() > 2_000_000);
    }

    #[test]
    fn an_interrupted_copy_leaves_the_old_file_and_a_snapshot_aborts_a_copy() {
        let directory = tempfile::tempdir().unwrap();
        let mut model = Model::new();
        let store = mostly_empty(directory.path(), &mut model);
        let copy_batch = |store: &RedbState, bytes| _ = store.shrink(1, 1, bytes).unwrap();

        copy_batch(&store, 1);
        assert!(directory.path().join(NEW_FILE_NAME).exists());
        drop(store);
        let store = open(directory.path());
        assert!(rows(&store) == model && !directory.path().join(NEW_FILE_NAME).exists());

        copy_batch(&store, 1);
        let mut snapshot = store.replace().unwrap();
        copy_batch(&store, u64::MAX);
        commit(&store, &mut model, 0..10, Some(1));
        assert!(rows(&store) == model, "nothing is copied while a snapshot is received");

        snapshot.put(Table::Kv, b"k", b"v").unwrap();
        snapshot.finish().unwrap();
        assert_eq!(rows(&store).len(), 1);
        let file = std::fs::File::open(directory.path().join(FILE_NAME)).unwrap();
        assert_eq!(runtime::system::allocated(&file).unwrap(), store.disk_bytes());
    }
}
