//! A [`StateStore`] on a [`Disk`]: the tables in `state.redb`, and large values in
//! `values/`.
//!
//! * The commit of redb is the only commit point. Values are synced before it, and only the value
//!   files that it lists belong to the state.
//! * Commits use redb's quick repair, so that a start after a crash need not read the whole file.
//!   Its cost is acceptable because commits are rare and large.
//! * `deferred` bounds the pages that a commit copies on a nearly full disk.
//! * `load` writes a new state next to the current one; `shrink` returns free pages to the disk.
//!
//! Neither redb nor the value files verify what they read: the caller checks the rows' checksums.

mod backend;
mod database;
mod deferred;
mod deferred_row;
mod load;
mod paced;
mod shrink;
mod values;

pub use values::VALUES_NAME;

use super::disk::{Disk, IfMissing};
use super::{
    Direction, Reclaim, Replacement, Result, RowChange, RowVisitor, Rows, StateStore, StateView,
    Table, visit_rows,
};
use crate::error::StorageError;
use crate::runtime::lock;
use crate::sizes::Sizes;
use crate::storage::space;
use bytes::Bytes;
use database::{Database, QuickRepair, Tables};
use deferred::PageBudget;
use load::{RedbReplacement, remove_leftover};
use paced::Closed;
use shrink::{FreePages, Shrinker};
use std::ops::{Bound, ControlFlow};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use values::{RecentBlocks, Tolerance, ValueDirectory, ValueLog, ValuesEdit, ValuesManifest};

/// The file's name in the data directory.
pub const FILE_NAME: &str = "state.redb";
pub(super) const NEW_FILE_NAME: &str = "state.redb.new";

/// The most batches of values to move in one call of `reclaim`. The next checkpoint waits for them.
const MOVE_BATCHES_MAX: u64 = 8;
/// Bytes that must be free on the disk for the commit, besides the values that are moved.
const COMMIT_BYTES: u64 = 4 << 20;

/// Where a state is stored.
struct Directory {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    values: Arc<ValueDirectory>,
    cache_bytes: usize,
    closed: Closed,
}

impl Directory {
    fn new(disk: Arc<dyn Disk>, path: &Path, cache_bytes: usize) -> Self {
        let closed = Closed::default();
        let values = Arc::new(ValueDirectory::new(disk.clone(), path, closed.clone()));
        Self { disk, path: path.to_owned(), values, cache_bytes, closed }
    }

    /// Opens the state, and removes the values that it does not list.
    fn open(&self) -> Result<RedbView> {
        let path = self.path.join(FILE_NAME);
        let file = self
            .disk
            .open(&path, IfMissing::Fail)
            .map_err(StorageError::wrap("cannot open", &path))?;
        let database = Database::open(file, path, self.cache_bytes, self.closed.clone())?;
        if database.was_repaired {
            let path = database.path.display();
            tracing::warn!(%path, "repaired the state file after an unclean shutdown");
        }

        let tables = Tables::open(Arc::new(database))?;
        let manifest = ValuesManifest::open(&tables, &self.values)?;
        manifest.remove_uncommitted(&self.values)?;
        Ok(RedbView::new(tables, manifest))
    }
}

/// What a state shares with its replacement.
struct RedbShared {
    directory: Directory,
    /// The view of the last commit.
    current: Mutex<Arc<RedbView>>,
}

impl RedbShared {
    fn current(&self) -> Arc<RedbView> {
        lock(&self.current).clone()
    }

    fn publish(&self, view: RedbView) {
        let previous = std::mem::replace(&mut *lock(&self.current), Arc::new(view));

        // After the lock: this may close a replaced database, and readers must not wait for that.
        drop(previous);
    }
}

/// A [`StateStore`] in redb and value files.
pub struct RedbState {
    shared: Arc<RedbShared>,
    /// Locked during a commit, and to start a new file.
    shrinker: Mutex<Shrinker>,
    free_pages: Mutex<FreePages>,
}

opaque_debug!(RedbState);

impl RedbState {
    /// Creates an empty state in `directory`, which must not have one.
    pub fn create(disk: Arc<dyn Disk>, directory: &Path, cache_bytes: usize) -> Result<Self> {
        let path = directory.join(FILE_NAME);
        if disk.exists(&path).map_err(StorageError::wrap("cannot check", &path))? {
            return Err(StorageError::mismatch(path, "a state already exists"));
        }

        load::create_empty(&Directory::new(disk.clone(), directory, cache_bytes))?;
        Self::open(disk, directory, cache_bytes)
    }

    /// Opens the state in `directory`, and removes the files of an interrupted write. Caches up to
    /// `cache_bytes` in memory.
    pub fn open(disk: Arc<dyn Disk>, directory: &Path, cache_bytes: usize) -> Result<Self> {
        let directory = Directory::new(disk, directory, cache_bytes);
        remove_leftover(&directory)?;

        let current = Mutex::new(Arc::new(directory.open()?));
        let shared = Arc::new(RedbShared { directory, current });
        Ok(Self { shared, shrinker: Mutex::default(), free_pages: Mutex::default() })
    }

    /// Commits `changes` in one transaction. Those of [`Table::Values`], which come last, are
    /// passed to `edit_values`, and the edit that it returns is committed in their place. If
    /// `shrinker` is copying the file, the copy gets the same changes.
    fn write(
        &self,
        shrinker: &mut Shrinker,
        changes: &mut dyn Iterator<Item = RowChange>,
        edit_values: impl FnOnce(&mut dyn Iterator<Item = RowChange>) -> Result<ValuesEdit>,
    ) -> Result<()> {
        let before = self.shared.current();
        let database = before.tables.database.clone();
        let mut budget = PageBudget::new(&before.tables, self.free_bytes().unwrap_or(u64::MAX));
        let mut changes = changes.peekable();

        let manifest = database.commit(QuickRepair::Prepare, |transaction| {
            let rows = std::iter::from_fn(|| changes.next_if(|next| next.table != Table::Values));
            budget.write(transaction, &mut rows.inspect(|change| shrinker.mirror(change)))?;

            let ValuesEdit { manifest, index } = edit_values(&mut changes)?;
            budget.write(
                transaction,
                &mut index.into_iter().inspect(|change| shrinker.mirror(change)),
            )?;
            Ok(manifest)
        })?;

        self.shared.publish(RedbView::new(Tables::open(database)?, manifest));
        Ok(())
    }

    /// Moves values out of the files with the most garbage, and deletes the files that are then
    /// empty. Returns `true` if there may be more to move.
    ///
    /// Each iteration moves one batch out of the victim file, and commits it.
    fn collect_values(&self, tolerance: Tolerance) -> Result<bool> {
        let shrinker = &mut *lock(&self.shrinker);
        let directory = &self.shared.directory.values;
        let step_bytes = Sizes::current().move_bytes;

        let mut moved_bytes = 0;
        let mut has_deleted = false;
        // The position of a file that must be emptied before this call returns.
        let mut must_finish = None;

        loop {
            let view = self.shared.current();
            let room = self.free_bytes().map_or(u64::MAX, |free| free.saturating_sub(COMMIT_BYTES));

            // A deleted file frees its space only when the older views are dropped. A victim that
            // does not fit now may fit then, so after a deletion this asks to be called again.
            let chosen = must_finish.or_else(|| view.manifest.victim(room, tolerance));
            let Some(position) = chosen else { return Ok(has_deleted) };
            if must_finish.is_none() && moved_bytes >= MOVE_BATCHES_MAX * step_bytes {
                return Ok(true);
            }

            let move_out = || view.values().move_out(directory, position, step_bytes);
            let edit = match space::impatiently(move_out) {
                Err(error) if error.is_shortage() => {
                    tracing::warn!(%error, "cannot rewrite value files now");
                    return Ok(has_deleted);
                }
                edit => edit?,
            };

            // The edit still lists the victim if values remain in it.
            let victim = &view.manifest.files[position];
            let remainder = edit.manifest.position(victim.number);
            let remaining_bytes = remainder.map_or(0, |at| edit.manifest.files[at].live_bytes);
            self.write(shrinker, &mut std::iter::empty(), |_| Ok(edit))?;
            moved_bytes += victim.live_bytes - remaining_bytes;

            if remainder.is_none() {
                directory.remove(victim.number)?;
                has_deleted = true;
            }

            // A half-emptied file takes more space than before. If space is short, finish the file
            // now, before writes take the room that its rest needs.
            let is_space_short = must_finish.is_some() || room / 2 < victim.live_bytes;
            must_finish = if is_space_short { remainder } else { None };
        }
    }
}

impl StateStore for RedbState {
    fn view(&self) -> Result<Arc<dyn StateView>> {
        Ok(self.shared.current())
    }

    fn commit(&self, changes: &mut dyn Iterator<Item = RowChange>) -> Result<()> {
        let shrinker = &mut *lock(&self.shrinker);
        let view = self.shared.current();
        let directory = &self.shared.directory.values;
        self.write(shrinker, changes, |values| view.values().apply(directory, values))
    }

    fn merge_deferred(&self) -> Result<bool> {
        let _committing = lock(&self.shrinker);
        let RedbView { tables, manifest, .. } = &*self.shared.current();
        let free_bytes = self.free_bytes().unwrap_or(u64::MAX);
        if !tables.has_deferred() || free_bytes < COMMIT_BYTES {
            return Ok(false);
        }

        let budget = PageBudget::new(tables, free_bytes);
        let database = tables.database.clone();
        database.commit(QuickRepair::Prepare, |txn| deferred::merge_batch(txn, budget))?;

        self.shared.publish(RedbView::new(Tables::open(database)?, manifest.clone()));
        Ok(true)
    }

    fn reclaim(&self, request: Reclaim) -> Result<bool> {
        let Reclaim { live_bytes, is_urgent } = request;

        let tolerance = if is_urgent { Tolerance::URGENT } else { Tolerance::NORMAL };
        let has_garbage = self.collect_values(tolerance)?;

        let file_min =
            if is_urgent { shrink::URGENT_FILE_BYTES_MIN } else { shrink::FILE_BYTES_MIN };
        let is_shrinking =
            space::impatiently(|| self.shrink(live_bytes, file_min, shrink::BATCH_BYTES))?;

        let allocated_bytes = self.allocated_bytes();
        lock(&self.free_pages).update(&self.shared.current(), allocated_bytes, live_bytes);
        Ok(has_garbage || is_shrinking || self.shared.current().tables.has_deferred())
    }

    fn reusable_bytes(&self) -> u64 {
        lock(&self.free_pages).reusable_bytes()
    }

    fn replace(&self) -> Result<Box<dyn Replacement>> {
        // A copy for shrinking uses the same file name. The lock is held until the new file exists,
        // which keeps the next copy from starting.
        let mut shrinker = lock(&self.shrinker);
        shrinker.abort();
        Ok(Box::new(RedbReplacement::begin(self.shared.clone())?))
    }

    fn disk_bytes(&self) -> u64 {
        self.allocated_bytes() + self.shared.current().manifest.bytes()
    }

    fn close(&self) {
        // The flag is set first, because a commit may hold the lock while it waits out a shortage.
        self.shared.directory.closed.set();
        lock(&self.shrinker).abort();
    }

    fn free_bytes(&self) -> Option<u64> {
        let Directory { disk, path, .. } = &self.shared.directory;
        disk.space(path).ok().map(|space| space.free)
    }
}

/// The state after a commit.
struct RedbView {
    tables: Tables,
    manifest: ValuesManifest,
    recent_blocks: RecentBlocks,
}

impl RedbView {
    fn new(tables: Tables, manifest: ValuesManifest) -> Self {
        Self { tables, manifest, recent_blocks: RecentBlocks::default() }
    }

    fn values(&self) -> ValueLog<'_> {
        let Self { tables, manifest, recent_blocks } = self;
        ValueLog { tables, manifest, recent_blocks }
    }
}

impl StateView for RedbView {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>> {
        match table {
            Table::Values => self.values().get(key),
            _ => self.tables.get(table, key),
        }
    }

    fn scan(
        &self,
        table: Table,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        direction: Direction,
    ) -> Result<Rows<'_>> {
        match table {
            Table::Values => self.values().scan(start, end, direction),
            _ => self.tables.scan(table, start, end, direction),
        }
    }

    fn visit(
        &self,
        table: Table,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        direction: Direction,
        visitor: &mut RowVisitor<'_>,
    ) -> Result<ControlFlow<()>> {
        match table {
            Table::Values => visit_rows(self.values().scan(start, end, direction)?, visitor),
            _ => self.tables.visit(table, start, end, direction, visitor),
        }
    }
}

#[cfg(all(test, feature = "testing"))]
mod tests;
