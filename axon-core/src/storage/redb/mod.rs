//! A [`StateStore`] in redb, with one table for each space, in the file `state.redb` on a [`Disk`].
//!
//! * Commits use redb's quick repair, so that a start after a crash need not read the whole file. Its cost
//!   is acceptable because commits are rare and large.
//! * A panic of redb, which damaged pages can cause, becomes [`StorageError::Corrupt`].
//! * A new state is written to `state.redb.new`, synced and renamed. A crash leaves the old state or the
//!   new one; the next open removes a leftover file.
//! * `overflow` stores large rows; `reclaim` returns free space to the disk.
//!
//! redb does not verify the pages that it reads: the caller must verify the rows, and does.

mod backend;
mod overflow;
mod reclaim;

use super::disk::{self, Disk, DiskFile};
use super::{Replacement, Result, RowChange, Rows, Space, StateStore, StateView, is_inverted};
use crate::error::StorageError;
use crate::runtime::{self, lock};
use backend::Backend;
use bytes::Bytes;
use overflow::{OverflowReader, OverflowWriter};
use reclaim::Reclaim;
use redb::{
    Database, ReadOnlyTable, ReadableDatabase, ReadableTable, TableDefinition, WriteTransaction,
};
use std::io;
use std::ops::{Bound, Deref};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

/// The file's name in the data directory.
pub const FILE_NAME: &str = "state.redb";
pub(super) const NEW_FILE_NAME: &str = "state.redb.new";

/// The version of the file's layout: its tables. The rows have their own versions.
const FORMAT: u32 = 1;
const ABOUT: TableDefinition<'static, &str, u32> = TableDefinition::new("about");
const FORMAT_KEY: &str = "format";

/// Bytes of rows that a replacement buffers before it commits them.
const LOAD_BYTES: usize = 1 << 20;

type Table = TableDefinition<'static, &'static [u8], &'static [u8]>;

const fn table(space: Space) -> Table {
    TableDefinition::new(match space {
        Space::Kv => "kv",
        Space::History => "history",
        Space::Changes => "changes",
        Space::Sessions => "sessions",
        Space::Meta => "meta",
    })
}

/// A value of redb. Catches a panic while it is dropped.
struct Guarded<T>(Option<T>);

impl<T> Deref for Guarded<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_ref().expect("the value is taken only on drop")
    }
}

impl<T> Drop for Guarded<T> {
    fn drop(&mut self) {
        let value = self.0.take();
        if catch_unwind(AssertUnwindSafe(|| drop(value))).is_err() {
            tracing::error!("redb panicked while closing the state");
        }
    }
}

/// Calls redb, and converts its errors and panics.
fn guarded<T>(
    path: &Path,
    work: impl FnOnce() -> std::result::Result<T, redb::Error>,
) -> Result<T> {
    let corrupt = |reason: String| StorageError::corrupt(path, reason);
    match catch_unwind(AssertUnwindSafe(work)) {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(redb::Error::Io(error))) => match error.kind() {
            // The file is shorter than its pages require, or not a redb file.
            io::ErrorKind::UnexpectedEof | io::ErrorKind::InvalidData => {
                Err(corrupt(error.to_string()))
            }
            _ => Err(StorageError::io("cannot use", path, &error)),
        },
        Ok(Err(error @ (redb::Error::PreviousIo | redb::Error::DatabaseClosed))) => {
            Err(StorageError::io("cannot use", path, &io::Error::other(error.to_string())))
        }
        Ok(Err(error)) => Err(corrupt(error.to_string())),
        Err(panic) => {
            let text = panic.downcast_ref::<String>().cloned();
            let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
            Err(corrupt(format!("redb panicked: {}", text.unwrap_or_default())))
        }
    }
}

/// An open redb file.
struct Engine {
    database: Guarded<Database>,
    /// Whether its file must not be changed any more.
    closed: Arc<AtomicBool>,
    file: Arc<dyn DiskFile>,
    path: PathBuf,
    /// Whether the whole file had to be read when it was opened. Quick repair should prevent that.
    repaired: bool,
}

impl Engine {
    /// Opens a file; an empty one becomes an empty database.
    fn open(file: Arc<dyn DiskFile>, path: PathBuf, cache_bytes: usize) -> Result<Self> {
        let closed = Arc::new(AtomicBool::new(false));
        let backend = Backend::new(file.clone(), closed.clone());
        let repaired = Arc::new(AtomicBool::new(false));
        let on_repair = repaired.clone();
        let database = guarded(&path, || {
            Ok(Database::builder()
                .set_cache_size(cache_bytes)
                .set_repair_callback(move |_| on_repair.store(true, Ordering::Relaxed))
                .create_with_backend(backend)?)
        })?;
        let repaired = repaired.load(Ordering::Relaxed);
        Ok(Self { database: Guarded(Some(database)), closed, file, path, repaired })
    }

    fn check_format(&self) -> Result<()> {
        let found = guarded(&self.path, || {
            let about = self.database.begin_read()?.open_table(ABOUT)?;
            Ok(about.get(FORMAT_KEY)?.map(|format| format.value()))
        })?;
        match found {
            Some(FORMAT) => Ok(()),
            Some(found) if found > FORMAT => Err(StorageError::NewerFormat {
                path: self.path.display().to_string(),
                found,
                supported: FORMAT,
            }),
            _ => Err(StorageError::corrupt(&self.path, "the format version is missing")),
        }
    }

    fn commit(&self, changes: &mut dyn Iterator<Item = RowChange>) -> Result<()> {
        guarded(&self.path, || {
            let mut transaction = self.database.begin_write()?;
            transaction.set_quick_repair(true);
            apply(&transaction, changes)?;
            Ok(transaction.commit()?)
        })
    }
}

/// Applies changes in their order, which should be that of their spaces.
fn apply(
    transaction: &WriteTransaction,
    changes: impl Iterator<Item = RowChange>,
) -> std::result::Result<(), redb::Error> {
    let mut changes = changes.peekable();
    let mut overflow = OverflowWriter::open(transaction)?;
    while let Some(space) = changes.peek().map(|change| change.space) {
        let mut table = transaction.open_table(table(space))?;
        let mut last = table.last()?.map(|(key, _)| Bytes::copy_from_slice(key.value()));
        let appends = |change: &RowChange, last: &Option<Bytes>| {
            change.space == space && last.as_ref().is_none_or(|last| change.key > last)
        };
        while let Some(RowChange { key, value, .. }) =
            changes.next_if(|change| change.space == space && !appends(change, &last))
        {
            let old = match &value {
                Some(row) => table.insert(key.as_ref(), OverflowWriter::inline(row))?,
                None => table.remove(key.as_ref())?,
            };
            if old.is_some_and(|old| old.value().is_empty()) {
                overflow.remove(space, &key)?;
            }
            if let Some(row) = value {
                overflow.insert(space, &key, &row)?;
            }
        }
        // Rows after the last one, such as those of new revisions, need no search and fill their pages.
        let mut end = table.upper_bound_mut(Bound::<&[u8]>::Unbounded)?;
        while let Some(RowChange { key, value, .. }) =
            changes.next_if(|change| appends(change, &last))
        {
            if let Some(row) = value {
                end.insert_before(key.as_ref(), OverflowWriter::inline(&row))?;
                overflow.insert(space, &key, &row)?;
                last = Some(key);
            }
        }
        end.close()?;
    }
    overflow.finish()
}

struct RedbShared {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    cache_bytes: usize,
    current: Mutex<Arc<Engine>>,
}

/// A [`StateStore`] in redb.
pub struct RedbState {
    shared: Arc<RedbShared>,
    /// Locked during a commit, and to start a new file.
    reclaim: Mutex<Reclaim>,
}

opaque_debug!(RedbState);

impl RedbState {
    /// Creates an empty state in `directory`, which must not have one.
    pub fn create(disk: Arc<dyn Disk>, directory: &Path, cache_bytes: usize) -> Result<Self> {
        let path = directory.join(FILE_NAME);
        if disk.exists(&path).map_err(StorageError::wrap("cannot check", &path))? {
            return Err(StorageError::mismatch(path, "a state already exists"));
        }
        Load::begin(&disk, directory, cache_bytes)?.finish(&disk, directory)?;
        Self::open(disk, directory, cache_bytes)
    }

    /// Opens the state in `directory`, and removes the file of an interrupted replacement. Caches up to
    /// `cache_bytes` in memory.
    pub fn open(disk: Arc<dyn Disk>, directory: &Path, cache_bytes: usize) -> Result<Self> {
        remove_leftover(&*disk, directory)?;
        let engine = open_engine(&*disk, directory, cache_bytes)?;
        let (directory, current) = (directory.to_owned(), Mutex::new(Arc::new(engine)));
        let shared = Arc::new(RedbShared { disk, directory, cache_bytes, current });
        Ok(Self { shared, reclaim: Mutex::default() })
    }

    fn engine(&self) -> Arc<Engine> {
        lock(&self.shared.current).clone()
    }
}

fn remove_leftover(disk: &dyn Disk, directory: &Path) -> Result<()> {
    let path = directory.join(NEW_FILE_NAME);
    let removed =
        disk.exists(&path).and_then(|exists| if exists { disk.remove(&path) } else { Ok(()) });
    removed.map_err(StorageError::wrap("cannot remove", &path))
}

fn open_engine(disk: &dyn Disk, directory: &Path, cache_bytes: usize) -> Result<Engine> {
    let path = directory.join(FILE_NAME);
    let file = disk.open(&path, false).map_err(StorageError::wrap("cannot open", &path))?;
    if file.is_empty().map_err(StorageError::wrap("cannot open", &path))? {
        // redb would create an empty state in it: the old one would be lost silently.
        return Err(StorageError::corrupt(path, "the file is empty"));
    }
    let engine = Engine::open(file, path, cache_bytes)?;
    if engine.repaired {
        tracing::warn!(path = %engine.path.display(), "repaired the state file after an unclean shutdown");
    }
    engine.check_format()?;
    Ok(engine)
}

impl StateStore for RedbState {
    fn view(&self) -> Result<Arc<dyn StateView>> {
        let engine = self.engine();
        let (tables, overflow) = guarded(&engine.path, || {
            let transaction = engine.database.begin_read()?;
            let mut tables = Vec::with_capacity(Space::ALL.len());
            for space in Space::ALL {
                tables.push(transaction.open_table(table(space))?);
            }
            Ok((tables, OverflowReader::open(&transaction)?))
        })?;
        Ok(Arc::new(RedbView {
            tables: Guarded(Some(tables)),
            overflow: Guarded(Some(overflow)),
            engine,
        }))
    }

    fn commit(&self, changes: &mut dyn Iterator<Item = RowChange>) -> Result<()> {
        let copying = &mut lock(&self.reclaim).copying;
        self.engine().commit(&mut changes.inspect(|change| {
            if let Some(copying) = copying {
                copying.apply(change);
            }
        }))
    }

    fn reclaim(&self, live_bytes: u64) -> Result<()> {
        self.reclaim_step(live_bytes, reclaim::FILE_BYTES_MIN, reclaim::STEP_BYTES)
    }

    fn replace(&self) -> Result<Box<dyn Replacement>> {
        let RedbShared { disk, directory, cache_bytes, .. } = &*self.shared;
        let mut reclaim = lock(&self.reclaim);
        reclaim.copying = None;
        let load = Load::begin(disk, directory, *cache_bytes)?;
        Ok(Box::new(RedbReplacement { shared: self.shared.clone(), load: Some(load) }))
    }

    fn disk_bytes(&self) -> u64 {
        self.engine().file.len().unwrap_or_default()
    }

    fn close(&self) {
        lock(&self.reclaim).copying = None;
        self.engine().closed.store(true, Ordering::SeqCst);
    }

    fn free_bytes(&self) -> Option<u64> {
        let RedbShared { disk, directory, .. } = &*self.shared;
        disk.space(directory).ok().map(|space| space.free)
    }
}

struct RedbView {
    /// Indexed by [`Space::place`]. Dropped before the engine that they read.
    tables: Guarded<Vec<ReadOnlyTable<&'static [u8], &'static [u8]>>>,
    overflow: Guarded<OverflowReader>,
    engine: Arc<Engine>,
}

impl RedbView {
    /// Returns the row that `value` of its table represents.
    fn row(
        &self,
        space: Space,
        key: &[u8],
        value: &[u8],
    ) -> std::result::Result<Bytes, redb::Error> {
        if value.is_empty() {
            self.overflow.get(space, key)
        } else {
            Ok(Bytes::copy_from_slice(value))
        }
    }
}

impl StateView for RedbView {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>> {
        guarded(&self.engine.path, || {
            let found = self.tables[space.place()].get(key)?;
            found.map(|value| self.row(space, key, value.value())).transpose()
        })
    }

    fn scan(
        &self,
        space: Space,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        reverse: bool,
    ) -> Result<Rows<'_>> {
        if is_inverted(start, end) {
            return Ok(Box::new(std::iter::empty()));
        }
        let path = &self.engine.path;
        let range = guarded(path, || Ok(self.tables[space.place()].range::<&[u8]>((start, end))?))?;
        let mut range = Some(Guarded(Some(range)));
        Ok(Box::new(std::iter::from_fn(move || {
            let rows = range.as_mut()?.0.as_mut()?;
            let row = guarded(path, || {
                let row = if reverse { rows.next_back() } else { rows.next() };
                let Some(row) = row else { return Ok(None) };
                let (key, value) = row?;
                let row = self.row(space, key.value(), value.value())?;
                Ok(Some((Bytes::copy_from_slice(key.value()), row)))
            });
            if !matches!(row, Ok(Some(_))) {
                range = None;
            }
            row.transpose()
        })))
    }
}

/// A new state that is being written to its own file.
///
/// It commits in small steps: redb computes checksums at the commit, and would read and write all pages of a large
/// transaction a second time.
struct Load {
    engine: Engine,
    changes: Vec<RowChange>,
    bytes: usize,
}

impl Load {
    fn begin(disk: &Arc<dyn Disk>, directory: &Path, cache_bytes: usize) -> Result<Self> {
        remove_leftover(&**disk, directory)?;
        let path = directory.join(NEW_FILE_NAME);
        let file = disk.open(&path, true).map_err(StorageError::wrap("cannot create", &path))?;
        let engine = Engine::open(file, path, cache_bytes)?;
        guarded(&engine.path, || {
            let transaction = engine.database.begin_write()?;
            transaction.open_table(ABOUT)?.insert(FORMAT_KEY, FORMAT)?;
            for space in Space::ALL {
                transaction.open_table(table(space))?;
            }
            Ok(transaction.commit()?)
        })?;
        Ok(Self { engine, changes: Vec::new(), bytes: 0 })
    }

    fn change(&mut self, change: RowChange) -> Result<()> {
        self.bytes += change.key.len() + change.value.as_ref().map_or(0, Bytes::len);
        self.changes.push(change);
        if self.bytes >= LOAD_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<()> {
        self.bytes = 0;
        let changes = self.changes.drain(..).inspect(|_| _ = runtime::throttle());
        // Without quick repair, whose cost grows with the file: a crash discards it anyway.
        guarded(&self.engine.path, || {
            let transaction = self.engine.database.begin_write()?;
            apply(&transaction, changes)?;
            Ok(transaction.commit()?)
        })
    }

    /// Makes the new state durable, and renames it over the current one. Closes the file first, so that it is
    /// then opened in the same condition as after a restart.
    fn finish(self, disk: &Arc<dyn Disk>, directory: &Path) -> Result<()> {
        self.engine.commit(&mut self.changes.into_iter())?;
        let Engine { database, file, path, .. } = self.engine;
        drop(database);
        file.sync().map_err(StorageError::wrap("cannot sync", &path))?;
        let renamed = disk.rename(&path, &directory.join(FILE_NAME));
        renamed.map_err(StorageError::wrap("cannot rename", &path))?;
        disk.sync_dir(directory).map_err(StorageError::wrap("cannot sync", directory))
    }
}

struct RedbReplacement {
    shared: Arc<RedbShared>,
    /// `None` once the replacement is finished.
    load: Option<Load>,
}

impl Replacement for RedbReplacement {
    fn put(&mut self, space: Space, key: &[u8], value: &[u8]) -> Result<()> {
        let (key, value) = (Bytes::copy_from_slice(key), Some(Bytes::copy_from_slice(value)));
        self.load.as_mut().map_or(Ok(()), |load| load.change(RowChange { space, key, value }))
    }

    fn finish(mut self: Box<Self>) -> Result<()> {
        self.load.take().map_or(Ok(()), |load| install(&self.shared, load))
    }
}

/// Replaces the current state by the loaded one.
fn install(shared: &RedbShared, load: Load) -> Result<()> {
    let RedbShared { disk, directory, cache_bytes, current } = shared;
    load.finish(disk, directory)?;
    // The old state is gone: opening the new one must succeed eventually.
    let never = AtomicBool::new(false);
    let engine = disk::retry_on_shortage(&never, || open_engine(&**disk, directory, *cache_bytes))?;
    // Views of the old state keep its deleted file open.
    *lock(current) = Arc::new(engine);
    Ok(())
}

impl Drop for RedbReplacement {
    fn drop(&mut self) {
        if self.load.take().is_some()
            && let Err(error) = remove_leftover(&*self.shared.disk, &self.shared.directory)
        {
            tracing::warn!(%error, "the file of an aborted snapshot remains until the next start");
        }
    }
}

#[cfg(all(test, feature = "testing"))]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::testing::FaultyDisk;
    use std::time::Duration;

    const CACHE_BYTES: usize = 1 << 20;

    fn row(key: &'static str) -> RowChange {
        let (key, value) = (Bytes::from_static(key.as_bytes()), Some(Bytes::from(vec![7; 900])));
        RowChange { space: Space::Kv, key, value }
    }

    #[test]
    fn a_start_after_a_crash_does_not_read_the_whole_file() {
        let (disk, directory) = (FaultyDisk::new(), Path::new("/data"));
        disk.create_dir(directory).unwrap();
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        let store = RedbState::create(shared, directory, CACHE_BYTES).unwrap();
        store.commit(&mut [row("a"), row("b")].into_iter()).unwrap();
        // A crash: nothing is closed.
        let after_crash = disk.crash(1);
        let engine = open_engine(&after_crash, directory, CACHE_BYTES).unwrap();
        assert!(!engine.repaired);

        // Without quick repair, the whole file is read: the test detects it.
        let slow = guarded(&engine.path, || {
            let transaction = engine.database.begin_write()?;
            transaction.open_table(table(Space::Kv))?.insert(&b"c"[..], &b"c"[..])?;
            Ok(transaction.commit()?)
        });
        slow.unwrap();
        let after_crash = after_crash.crash(1);
        assert!(open_engine(&after_crash, directory, CACHE_BYTES).unwrap().repaired);
    }

    #[test]
    fn finishing_a_replacement_does_not_write_it_again() {
        let (disk, directory) = (FaultyDisk::new(), Path::new("/data"));
        disk.create_dir(directory).unwrap();
        let store = RedbState::create(Arc::new(disk.clone()), directory, CACHE_BYTES).unwrap();
        let mut replacement = store.replace().unwrap();
        for key in 0..20_000_u32 {
            replacement.put(Space::Kv, &key.to_be_bytes(), &[7; 900]).unwrap();
        }
        let loading = disk.operations();
        replacement.finish().unwrap();
        let finishing = disk.operations() - loading;
        assert!(finishing < loading / 4, "{loading} operations, and {finishing} to finish");
    }

    #[test]
    fn a_replacement_waits_for_a_free_file_descriptor() {
        let (disk, directory) = (FaultyDisk::new(), Path::new("/data"));
        disk.create_dir(directory).unwrap();
        let store = RedbState::create(Arc::new(disk.clone()), directory, CACHE_BYTES).unwrap();
        let mut replacement = store.replace().unwrap();
        replacement.put(Space::Kv, b"new", b"state").unwrap();
        disk.exhaust_descriptors(true);
        std::thread::scope(|scope| {
            let finished = scope.spawn(|| replacement.finish());
            std::thread::sleep(Duration::from_millis(300));
            assert!(!finished.is_finished(), "it waits");
            disk.exhaust_descriptors(false);
            finished.join().unwrap().unwrap();
        });
        assert_eq!(store.view().unwrap().get(Space::Kv, b"new").unwrap().unwrap(), "state");
    }

    #[test]
    fn rejects_a_file_of_a_newer_format() {
        let directory = tempfile::tempdir().unwrap();
        let disk: Arc<dyn Disk> = Arc::new(super::super::disk::RealDisk);
        let store = RedbState::create(disk.clone(), directory.path(), CACHE_BYTES).unwrap();
        let engine = store.engine();
        let newer = guarded(&engine.path, || {
            let transaction = engine.database.begin_write()?;
            transaction.open_table(ABOUT)?.insert(FORMAT_KEY, FORMAT + 1)?;
            Ok(transaction.commit()?)
        });
        newer.unwrap();
        drop((store, engine));
        let error = RedbState::open(disk, directory.path(), CACHE_BYTES).err().unwrap();
        assert!(matches!(error, StorageError::NewerFormat { found: 2, supported: 1, .. }));
    }
}
