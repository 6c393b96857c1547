//! One redb file: its tables, transactions and reads.
//!
//! A panic of redb, which damaged pages can cause, becomes [`StorageError::Corrupt`].

use super::backend::RedbBackend;
use super::deferred_row::{decode_deferred, encode_deferred};
use super::paced::Closed;
use crate::error::StorageError;
use crate::storage::disk::DiskFile;
use crate::storage::merge::{Layer, Merge};
use crate::storage::{
    Direction, Result, RowChange, RowVisitor, Rows, StateView, Table, is_inverted, visit_rows,
};
use bytes::Bytes;
use redb::{ReadOnlyTable, ReadableDatabase, ReadableTable, TableDefinition, WriteTransaction};
use std::io;
use std::ops::{Bound, ControlFlow, Deref, DerefMut};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The version of the file's layout: its tables. The rows have their own versions.
const FORMAT: u32 = 2;
const ABOUT: TableDefinition<'static, &str, u32> = TableDefinition::new("about");
const FORMAT_KEY: &str = "format";

type Definition = TableDefinition<'static, &'static [u8], &'static [u8]>;
type OpenTable = ReadOnlyTable<&'static [u8], &'static [u8]>;

const fn applied_table(table: Table) -> Definition {
    TableDefinition::new(match table {
        Table::Kv => "kv",
        Table::History => "history",
        Table::Changes => "changes",
        Table::System => "system",
        Table::Meta => "meta",
        Table::Values => "value_index",
    })
}

/// Returns the redb table with the [deferred](super::deferred) changes of `table`. It exists only
/// while there are any.
const fn deferred_table(table: Table) -> Definition {
    TableDefinition::new(match table {
        Table::Kv => "deferred_kv",
        Table::History => "deferred_history",
        Table::Changes => "deferred_changes",
        Table::System => "deferred_system",
        Table::Meta => "deferred_meta",
        Table::Values => "deferred_value_index",
    })
}

/// Holds a value of redb, and catches a panic while that value is dropped.
struct PanicGuard<T>(Option<T>);

impl<T> PanicGuard<T> {
    fn new(value: T) -> Self {
        Self(Some(value))
    }
}

impl<T> DerefMut for PanicGuard<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.0.as_mut().expect("the value is taken only on drop")
    }
}

impl<T> Deref for PanicGuard<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_ref().expect("the value is taken only on drop")
    }
}

impl<T> Drop for PanicGuard<T> {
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
    match catch_unwind(AssertUnwindSafe(work)) {
        Ok(result) => result.map_err(|error| storage_error(path, error)),
        Err(panic) => {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
            Err(StorageError::corrupt(path, format!("redb panicked: {}", text.unwrap_or_default())))
        }
    }
}

fn storage_error(path: &Path, error: redb::Error) -> StorageError {
    match error {
        redb::Error::Io(error) => match error.kind() {
            // The file is shorter than its pages require, or not a redb file.
            io::ErrorKind::UnexpectedEof | io::ErrorKind::InvalidData => {
                StorageError::corrupt(path, error.to_string())
            }
            _ => StorageError::io("cannot use", path, &error),
        },
        redb::Error::PreviousIo | redb::Error::DatabaseClosed => {
            StorageError::io("cannot use", path, &io::Error::other(error.to_string()))
        }
        error => StorageError::corrupt(path, error.to_string()),
    }
}

/// Whether a commit prepares redb's quick repair, with which a start after a crash need not read
/// the whole file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum QuickRepair {
    /// The commit pays for it, at a cost that grows with the file.
    Prepare,
    /// Cheaper. For a file that a crash discards anyway.
    Skip,
}

/// An open redb file.
pub(super) struct Database {
    redb: PanicGuard<redb::Database>,
    pub file: Arc<dyn DiskFile>,
    pub path: PathBuf,
    /// Whether opening had to read the whole file. Quick repair should prevent that.
    pub was_repaired: bool,
}

impl Database {
    /// Creates empty tables in an empty file.
    pub(super) fn create(
        file: Arc<dyn DiskFile>,
        path: PathBuf,
        cache_bytes: usize,
        closed: Closed,
    ) -> Result<Self> {
        let database = Self::on(file, path, cache_bytes, closed)?;
        guarded(&database.path, || {
            let transaction = database.redb.begin_write()?;
            transaction.open_table(ABOUT)?.insert(FORMAT_KEY, FORMAT)?;
            for table in Table::ALL {
                transaction.open_table(applied_table(table))?;
            }
            Ok(transaction.commit()?)
        })?;
        Ok(database)
    }

    /// Opens a file that has the tables.
    pub(super) fn open(
        file: Arc<dyn DiskFile>,
        path: PathBuf,
        cache_bytes: usize,
        closed: Closed,
    ) -> Result<Self> {
        // redb would initialize an empty file, and the loss of the state would go unnoticed.
        if file.is_empty().map_err(StorageError::wrap("cannot open", &path))? {
            return Err(StorageError::corrupt(path, "the file is empty"));
        }

        let database = Self::on(file, path, cache_bytes, closed)?;
        database.check_format()?;
        Ok(database)
    }

    /// Starts redb on `file`, without looking at its tables.
    fn on(
        file: Arc<dyn DiskFile>,
        path: PathBuf,
        cache_bytes: usize,
        closed: Closed,
    ) -> Result<Self> {
        let repaired = Arc::new(AtomicBool::new(false));
        let on_repair = repaired.clone();
        let redb = guarded(&path, || {
            Ok(redb::Database::builder()
                .set_cache_size(cache_bytes)
                .set_repair_callback(move |_| on_repair.store(true, Ordering::Relaxed))
                .create_with_backend(RedbBackend::new(file.clone(), closed))?)
        })?;

        let was_repaired = repaired.load(Ordering::Relaxed);
        Ok(Self { redb: PanicGuard::new(redb), file, path, was_repaired })
    }

    /// The identity file has already shown that the directory's format is supported. Unlike that
    /// file, this number has no checksum, so any other value means that it is damaged.
    fn check_format(&self) -> Result<()> {
        let found = guarded(&self.path, || {
            let about = self.redb.begin_read()?.open_table(ABOUT)?;
            Ok(about.get(FORMAT_KEY)?.map(|format| format.value()))
        })?;

        if found != Some(FORMAT) {
            return Err(StorageError::corrupt(
                &self.path,
                "the format version is missing or wrong",
            ));
        }
        Ok(())
    }

    /// Runs `write` in a transaction, and commits that unless `write` fails.
    pub(super) fn commit<T>(
        &self,
        quick_repair: QuickRepair,
        write: impl FnOnce(&RedbTransaction) -> Result<T>,
    ) -> Result<T> {
        // The outer result has the errors and panics of redb, and the inner one is that of `write`.
        guarded(&self.path, || {
            let mut redb = self.redb.begin_write()?;
            redb.set_quick_repair(quick_repair == QuickRepair::Prepare);

            let written = write(&RedbTransaction { redb: &redb, path: &self.path });
            if written.is_ok() {
                redb.commit()?;
            }
            Ok(written)
        })?
    }
}

/// The changes of a commit so far.
pub(super) struct RedbTransaction<'a> {
    redb: &'a WriteTransaction,
    path: &'a Path,
}

impl RedbTransaction<'_> {
    /// Applies changes in their order. That is fastest if they are sorted.
    pub(super) fn apply(&self, mut changes: impl Iterator<Item = RowChange>) -> Result<()> {
        guarded(self.path, || apply(self.redb, applied_table, &mut changes))
    }

    /// Stores `changes` as [deferred](super::deferred) ones.
    pub(super) fn defer(&self, changes: impl Iterator<Item = RowChange>) -> Result<()> {
        let mut encoded =
            changes.map(|change| RowChange { value: Some(encode_deferred(&change)), ..change });
        guarded(self.path, || apply(self.redb, deferred_table, &mut encoded))
    }

    /// Removes `changes` from the deferred ones.
    pub(super) fn forget_deferred(&self, changes: &[RowChange]) -> Result<()> {
        let mut removals = changes.iter().map(|change| RowChange { value: None, ..change.clone() });
        guarded(self.path, || {
            apply(self.redb, deferred_table, &mut removals)?;
            for table in Table::ALL.map(deferred_table) {
                let is_empty = self.redb.open_table(table)?.first()?.is_none();
                if is_empty {
                    self.redb.delete_table(table)?;
                }
            }
            Ok(())
        })
    }
}

/// Applies `changes` in rounds: first those among the rows of a table, then those after its end.
fn apply(
    transaction: &WriteTransaction,
    table_of: fn(Table) -> Definition,
    changes: &mut dyn Iterator<Item = RowChange>,
) -> std::result::Result<(), redb::Error> {
    let mut changes = changes.peekable();
    while let Some(table) = changes.peek().map(|change| change.table) {
        let mut opened = transaction.open_table(table_of(table))?;
        let mut last_key = opened.last()?.map(|(key, _)| Bytes::copy_from_slice(key.value()));
        let is_after = |change: &RowChange, last_key: &Option<Bytes>| {
            last_key.as_ref().is_none_or(|last_key| change.key > last_key)
        };

        // Changes up to the last row need a search each.
        while let Some(RowChange { key, value, .. }) =
            changes.next_if(|change| change.table == table && !is_after(change, &last_key))
        {
            match value {
                Some(row) => opened.insert(key.as_ref(), row.as_ref())?,
                None => opened.remove(key.as_ref())?,
            };
        }

        // Rows after the last one, such as those of new revisions, go through a cursor at the end:
        // they need no search and fill their pages. There is nothing to remove there.
        let mut cursor = opened.upper_bound_mut(Bound::<&[u8]>::Unbounded)?;
        while let Some(RowChange { key, value, .. }) =
            changes.next_if(|change| change.table == table && is_after(change, &last_key))
        {
            if let Some(row) = value {
                cursor.insert_before(key.as_ref(), row.as_ref())?;
                last_key = Some(key);
            }
        }
        cursor.close()?;
    }
    Ok(())
}

/// The tables after a commit. The redb table of [`Table::Values`] has only the index of the values.
pub(crate) struct Tables {
    /// Indexed by [`Table::index`]. Dropped before the database that they read.
    by_table: PanicGuard<Vec<OpenTables>>,
    pub(super) database: Arc<Database>,
}

struct OpenTables {
    applied: OpenTable,
    deferred: Option<OpenTable>,
}

impl Tables {
    /// Opens the tables of the last commit.
    pub(super) fn open(database: Arc<Database>) -> Result<Self> {
        let by_table = guarded(&database.path, || {
            let transaction = database.redb.begin_read()?;
            let mut tables = Vec::with_capacity(Table::ALL.len());
            for table in Table::ALL {
                let applied = transaction.open_table(applied_table(table))?;
                let deferred = match transaction.open_table(deferred_table(table)) {
                    Err(redb::TableError::TableDoesNotExist(_)) => None,
                    opened => Some(opened?),
                };
                tables.push(OpenTables { applied, deferred });
            }
            Ok(tables)
        })?;
        Ok(Self { by_table: PanicGuard::new(by_table), database })
    }

    pub(super) fn has_deferred(&self) -> bool {
        self.by_table.iter().any(|tables| tables.deferred.is_some())
    }

    /// Reads the rows between two bounds without their deferred changes.
    pub(super) fn scan_applied(
        &self,
        table: Table,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        direction: Direction,
    ) -> Result<Rows<'_>> {
        self.scan_table(&self.by_table[table.index()].applied, start, end, direction)
    }

    /// Reads the deferred changes between two bounds.
    pub(super) fn scan_deferred(
        &self,
        table: Table,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        direction: Direction,
    ) -> Result<Layer<'_>> {
        let Some(deferred) = &self.by_table[table.index()].deferred else {
            return Ok(Box::new(std::iter::empty()));
        };
        let rows = self.scan_table(deferred, start, end, direction)?;
        Ok(Box::new(rows.map(move |found| {
            let (key, stored) = found?;
            decode_deferred(&self.database.path, &key, &stored).map(|row| (key, row))
        })))
    }

    /// Verifies the deferred changes on either side of `key`. A search that a flipped bit has
    /// misled would otherwise miss a change, and the outdated row would be read instead.
    fn verify_deferred_around(&self, table: Table, key: &[u8]) -> Result<()> {
        let first_key = |start, end, direction| -> Result<Option<Bytes>> {
            let first = self.scan_deferred(table, start, end, direction)?.next().transpose()?;
            Ok(first.map(|(key, _)| key))
        };
        let before = first_key(Bound::Unbounded, Bound::Excluded(key), Direction::Reverse)?;
        let after = first_key(Bound::Included(key), Bound::Unbounded, Direction::Forward)?;

        if before.is_some_and(|found| found >= key) || after.is_some_and(|found| found < key) {
            let reason = "a search has ended at the wrong deferred change";
            return Err(StorageError::corrupt(&self.database.path, reason));
        }
        Ok(())
    }

    fn get_from(&self, table: &OpenTable, key: &[u8]) -> Result<Option<Bytes>> {
        guarded(&self.database.path, || {
            Ok(table.get(key)?.map(|row| Bytes::copy_from_slice(row.value())))
        })
    }

    fn scan_table<'a>(
        &'a self,
        table: &'a OpenTable,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        direction: Direction,
    ) -> Result<Rows<'a>> {
        if is_inverted(start, end) {
            return Ok(Box::new(std::iter::empty()));
        }

        let path = &self.database.path;
        let range = guarded(path, || Ok(table.range::<&[u8]>((start, end))?))?;

        // `None` after the last row or the first error.
        let mut range = Some(PanicGuard::new(range));
        Ok(Box::new(std::iter::from_fn(move || {
            let rows = range.as_deref_mut()?;
            let row = guarded(path, || {
                let next =
                    if direction == Direction::Reverse { rows.next_back() } else { rows.next() };
                let Some((key, row)) = next.transpose()? else { return Ok(None) };
                Ok(Some((Bytes::copy_from_slice(key.value()), Bytes::copy_from_slice(row.value()))))
            });
            if !matches!(row, Ok(Some(_))) {
                range = None;
            }
            row.transpose()
        })))
    }
}

impl StateView for Tables {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>> {
        let OpenTables { applied, deferred } = &self.by_table[table.index()];
        if let Some(deferred) = deferred {
            if let Some(stored) = self.get_from(deferred, key)? {
                return decode_deferred(&self.database.path, key, &stored);
            }
            self.verify_deferred_around(table, key)?;
        }
        self.get_from(applied, key)
    }

    fn scan(
        &self,
        table: Table,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        direction: Direction,
    ) -> Result<Rows<'_>> {
        let applied = self.scan_applied(table, start, end, direction)?;
        if self.by_table[table.index()].deferred.is_none() {
            return Ok(applied);
        }

        for bound in [start, end] {
            if let Bound::Included(key) | Bound::Excluded(key) = bound {
                self.verify_deferred_around(table, key)?;
            }
        }

        let applied = Box::new(applied.map(|row| row.map(|(key, row)| (key, Some(row)))));
        let deferred = self.scan_deferred(table, start, end, direction)?;
        Ok(Box::new(Merge::new(vec![deferred, applied], direction).present()))
    }

    fn visit(
        &self,
        table: Table,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        direction: Direction,
        visitor: &mut RowVisitor<'_>,
    ) -> Result<ControlFlow<()>> {
        let OpenTables { applied, deferred } = &self.by_table[table.index()];
        if deferred.is_some() || is_inverted(start, end) {
            return visit_rows(self.scan(table, start, end, direction)?, visitor);
        }

        let path = &self.database.path;
        let mut rows =
            PanicGuard::new(guarded(path, || Ok(applied.range::<&[u8]>((start, end))?))?);
        loop {
            let next = guarded(path, || {
                let is_reverse = direction == Direction::Reverse;
                Ok(if is_reverse { rows.next_back() } else { rows.next() }.transpose()?)
            })?;
            let Some((key, row)) = next else { return Ok(ControlFlow::Continue(())) };

            // The visitor is not guarded, because its panic would be no sign of damage.
            let (key, row) = guarded(path, || Ok((key.value(), row.value())))?;
            if visitor(key, row)?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
    }
}

#[cfg(all(test, feature = "testing"))]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::storage::StateStore;
    use crate::storage::disk::{Disk, IfMissing};
    use crate::storage::redb::FILE_NAME;
    use crate::storage::redb::tests::{DIRECTORY, created};
    use crate::testing::FaultyDisk;
    use redb::TableHandle;

    fn open(disk: &FaultyDisk) -> Result<Database> {
        let path = Path::new(DIRECTORY).join(FILE_NAME);
        Database::open(disk.open(&path, IfMissing::Fail).unwrap(), path, 1 << 20, Closed::default())
    }

    fn row(key: &'static str) -> impl Iterator<Item = RowChange> {
        std::iter::once(RowChange { table: Table::Kv, key: key.into(), value: Some("v".into()) })
    }

    #[test]
    fn a_start_after_a_crash_does_not_read_the_whole_file() {
        let (disk, store) = created();
        store.commit(&mut row("a")).unwrap();
        let disk = disk.crash(1);
        let database = open(&disk).unwrap();
        assert!(!database.was_repaired);

        // Without quick repair, the whole file is read: the test detects it.
        database.commit(QuickRepair::Skip, |transaction| transaction.apply(row("b"))).unwrap();
        assert!(open(&disk.crash(1)).unwrap().was_repaired);
    }

    /// The release fixtures have no deferred changes. Never change these bytes or names.
    #[test]
    fn deferred_changes_keep_the_format_of_version_0_1_0() {
        let cases: [(Option<&str>, &[u8]); 3] = [
            (Some("row"), b"row\0\xcd\x48\x56\x07"),
            (Some(""), b"\0\x95\x28\xd3\x8c"),
            (None, b"\x6d\x75\xa4\x40"),
        ];
        for (row, stored) in cases {
            let stored = Bytes::from_static(stored);
            let change =
                RowChange { table: Table::Kv, key: "key".into(), value: row.map(Bytes::from) };
            assert_eq!(encode_deferred(&change), stored);
            let decoded = decode_deferred(Path::new(FILE_NAME), b"key", &stored).unwrap();
            assert_eq!(decoded, change.value);
        }

        for (table, name) in [
            (Table::Kv, "deferred_kv"),
            (Table::History, "deferred_history"),
            (Table::Changes, "deferred_changes"),
            (Table::System, "deferred_system"),
            (Table::Meta, "deferred_meta"),
            (Table::Values, "deferred_value_index"),
        ] {
            assert_eq!(deferred_table(table).name(), name);
        }
    }

    #[test]
    fn a_deferred_removal_with_a_damaged_key_is_corrupt() {
        let (disk, store) = created();
        drop(store);

        let removal = RowChange { table: Table::Kv, key: "a".into(), value: None };
        let stored = encode_deferred(&removal);
        let database = open(&disk).unwrap();
        let transaction = database.redb.begin_write().unwrap();
        let mut deferred = transaction.open_table(deferred_table(Table::Kv)).unwrap();
        deferred.insert(&b"c"[..], &stored[..]).unwrap();
        drop(deferred);
        transaction.commit().unwrap();

        let tables = Tables::open(Arc::new(database)).unwrap();
        for key in [b"a", b"c"] {
            assert!(tables.get(Table::Kv, key).unwrap_err().is_corrupt());
        }
        let all = Bound::Unbounded;
        let mut changes = tables.scan_deferred(Table::Kv, all, all, Direction::Forward).unwrap();
        assert!(changes.next().unwrap().unwrap_err().is_corrupt());
    }

    #[test]
    fn a_flipped_bit_in_the_format_is_corruption() {
        let (disk, store) = created();
        drop(store);

        let database = open(&disk).unwrap();
        let transaction = database.redb.begin_write().unwrap();
        transaction.open_table(ABOUT).unwrap().insert(FORMAT_KEY, FORMAT ^ 1).unwrap();
        transaction.commit().unwrap();
        drop(database);

        let error = open(&disk).err().unwrap();
        assert!(error.is_corrupt(), "{error}");
    }
}
