//! Writes a new state next to the current one, and then replaces the current one.
//!
//! The new state is written to `state.redb.new` and to value files of its own, synced and renamed.
//! A crash leaves the old state or the new one, and the next open removes the files of the other.
//!
//! The rename is what makes the replacement atomic, so the rows can be committed in small batches.
//! One large transaction would not do: redb computes checksums at the commit, and would read and
//! write every page a second time. With 10 GB that takes longer than the leader waits for a
//! snapshot to be installed.

use super::database::{Database, QuickRepair};
use super::values::{Appender, ValuesManifest};
use super::{Directory, FILE_NAME, NEW_FILE_NAME, RedbShared};
use crate::error::StorageError;
use crate::runtime;
use crate::storage::disk::IfMissing;
use crate::storage::{Replacement, Result, RowChange, Table, disk};
use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

/// Bytes of rows that are buffered before they are committed.
const LOAD_BYTES: usize = 1 << 20;

/// The tables of a new state while they are written.
pub(super) struct BulkLoad {
    database: Database,
    /// The changes for the next commit, and their size.
    changes: Vec<RowChange>,
    bytes: usize,
}

impl BulkLoad {
    pub(super) fn begin(directory: &Directory, cache_bytes: usize) -> Result<Self> {
        remove_leftover(directory)?;

        let path = directory.path.join(NEW_FILE_NAME);
        let file = directory.disk.open(&path, IfMissing::Create);
        let file = file.map_err(StorageError::wrap("cannot create", &path))?;
        let database = Database::create(file, path, cache_bytes, directory.closed.clone())?;
        Ok(Self { database, changes: Vec::new(), bytes: 0 })
    }

    /// Buffers `change`, and commits the buffer when it is full.
    pub(super) fn change(&mut self, change: RowChange) -> Result<()> {
        self.bytes += change.key.len() + change.value.as_ref().map_or(0, Bytes::len);
        self.changes.push(change);

        if self.bytes >= LOAD_BYTES {
            // A crash discards the unfinished file, so only its last commit pays for quick repair.
            self.commit(QuickRepair::Skip)?;
        }
        Ok(())
    }

    fn commit(&mut self, quick_repair: QuickRepair) -> Result<()> {
        self.bytes = 0;
        let changes = self.changes.drain(..).inspect(|_| {
            runtime::pause_if_paced();
        });
        self.database.commit(quick_repair, |transaction| transaction.apply(changes))
    }

    /// Makes the new tables durable, and renames them over the current ones.
    fn finish(mut self, directory: &Directory) -> Result<()> {
        self.commit(QuickRepair::Prepare)?;

        // Close the database first, so that it is opened in the same condition as after a restart.
        let file = self.database.file.clone();
        let path = self.database.path.clone();
        drop(self);
        file.sync().map_err(StorageError::wrap("cannot sync", &path))?;

        let renamed = directory.disk.rename(&path, &directory.path.join(FILE_NAME));
        renamed.map_err(StorageError::wrap("cannot rename", &path))?;
        let synced = directory.disk.sync_dir(&directory.path);
        synced.map_err(StorageError::wrap("cannot sync", &directory.path))
    }

    /// Replaces the current state by this one.
    pub(super) fn install(self, shared: &RedbShared) -> Result<()> {
        self.finish(&shared.directory)?;

        // The old state is gone, so opening the new one must not give up. Views of the old state
        // keep its deleted files open.
        let never_cancelled = AtomicBool::new(false);
        let view = disk::retry_on_shortage(&never_cancelled, || shared.directory.open())?;
        shared.publish(view);
        Ok(())
    }
}

/// Creates the files of a state without rows.
pub(super) fn create_empty(directory: &Directory) -> Result<()> {
    directory.values.create()?;

    let mut load = BulkLoad::begin(directory, directory.cache_bytes)?;
    load.change(ValuesManifest::default().row())?;
    load.finish(directory)
}

/// Reports whether the tables of an unfinished state exist: of a snapshot, or of a copy.
pub(super) fn has_new_file(directory: &Directory) -> Result<bool> {
    let path = directory.path.join(NEW_FILE_NAME);
    directory.disk.exists(&path).map_err(StorageError::wrap("cannot open", &path))
}

/// Removes the tables of an unfinished state, if there are any.
pub(super) fn remove_leftover(directory: &Directory) -> Result<()> {
    if has_new_file(directory)? {
        let path = directory.path.join(NEW_FILE_NAME);
        directory.disk.remove(&path).map_err(StorageError::wrap("cannot remove", &path))?;
    }
    Ok(())
}

/// A [`Replacement`] of a state in redb. If it fails or is dropped, it removes its files.
pub(super) struct RedbReplacement {
    shared: Arc<RedbShared>,
    /// `None` once the replacement is finished.
    writers: Option<(BulkLoad, Appender)>,
}

impl RedbReplacement {
    pub(super) fn begin(shared: Arc<RedbShared>) -> Result<Self> {
        let directory = &shared.directory;
        let load = BulkLoad::begin(directory, directory.cache_bytes)?;
        let appender = Appender::new(directory.values.clone(), ValuesManifest::default());
        Ok(Self { shared, writers: Some((load, appender)) })
    }

    fn install(&self, mut load: BulkLoad, appender: &mut Appender) -> Result<()> {
        let edit = appender.sync()?;
        for row in edit.index {
            load.change(row)?;
        }
        load.change(edit.manifest.row())?;
        load.install(&self.shared)
    }

    fn remove_tables(&self) {
        if let Err(error) = remove_leftover(&self.shared.directory) {
            tracing::warn!(%error, "the file of an aborted snapshot remains until the next start");
        }
    }
}

impl Replacement for RedbReplacement {
    fn put(&mut self, table: Table, key: &[u8], value: &[u8]) -> Result<()> {
        let (load, appender) = self.writers.as_mut().expect("finishing consumes a replacement");

        // A large value goes into a value file. The tables get only the rows that locate it.
        if table == Table::Values {
            appender.append(key, value)?;
            for row in appender.take_index_rows() {
                load.change(row)?;
            }
            return Ok(());
        }

        let key = Bytes::copy_from_slice(key);
        load.change(RowChange { table, key, value: Some(Bytes::copy_from_slice(value)) })
    }

    fn finish(mut self: Box<Self>) -> Result<()> {
        let (load, mut appender) = self.writers.take().expect("finishing consumes a replacement");
        let installed = self.install(load, &mut appender);

        // Once the new tables are renamed they are the state, even if a later step has failed.
        let is_renamed =
            installed.is_ok() || !has_new_file(&self.shared.directory).unwrap_or(false);
        if is_renamed {
            appender.keep();
        } else {
            self.remove_tables();
        }
        installed
    }
}

impl Drop for RedbReplacement {
    fn drop(&mut self) {
        if self.writers.take().is_some() {
            self.remove_tables();
        }
    }
}
