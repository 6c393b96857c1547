//! The directory of the value files. Each is named by a number.

use crate::error::StorageError;
use crate::storage::Result;
use crate::storage::disk::{self, Disk, DiskFile, IfMissing};
use crate::storage::redb::paced::{Closed, PacedFile};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The directory's name in the data directory.
pub const VALUES_NAME: &str = "values";

/// A value file that stays readable after it is deleted.
pub(super) struct OpenFile {
    pub file: Arc<dyn DiskFile>,
    pub path: PathBuf,
}

/// Creates, opens and deletes value files.
pub(crate) struct ValueDirectory {
    disk: Arc<dyn Disk>,
    pub(super) path: PathBuf,
    /// Higher than the number of every file. Atomic, because a replacement creates files
    /// concurrently with commits.
    next_number: AtomicU64,
    closed: Closed,
}

impl ValueDirectory {
    pub(crate) fn new(disk: Arc<dyn Disk>, data_directory: &Path, closed: Closed) -> Self {
        Self {
            disk,
            path: data_directory.join(VALUES_NAME),
            next_number: AtomicU64::new(1),
            closed,
        }
    }

    /// Creates the directory.
    pub(crate) fn create(&self) -> Result<()> {
        self.disk.create_dir(&self.path).map_err(StorageError::wrap("cannot create", &self.path))
    }

    fn path_of(&self, number: u64) -> PathBuf {
        self.path.join(format!("{number:010}"))
    }

    /// Opens a file that must have at least `bytes`.
    pub(super) fn open(&self, number: u64, bytes: u64) -> Result<Arc<OpenFile>> {
        let path = self.path_of(number);
        let file = self.disk.open(&path, IfMissing::Fail).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => StorageError::corrupt(&path, "the file is missing"),
            _ => StorageError::io("cannot open", &path, &error),
        })?;

        if file.len().map_err(StorageError::wrap("cannot open", &path))? < bytes {
            return Err(StorageError::corrupt(&path, "the file is truncated"));
        }
        Ok(Arc::new(OpenFile { file, path }))
    }

    /// Creates an empty file, and returns it with its number. Its name is durable after
    /// [`sync`](Self::sync).
    pub(super) fn create_file(&self) -> Result<(u64, Arc<OpenFile>)> {
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        let path = self.path_of(number);

        let file = disk::retry_on_shortage(self.closed.flag(), || {
            let created =
                self.closed.check().and_then(|()| self.disk.open(&path, IfMissing::Create));
            created.map_err(StorageError::wrap("cannot create", &path))
        })?;
        Ok((number, Arc::new(OpenFile { file, path })))
    }

    /// Returns the writing side of `open`.
    pub(super) fn writer(&self, open: &OpenFile) -> PacedFile {
        PacedFile::new(open.file.clone(), self.closed.clone())
    }

    /// Makes the names of the files durable.
    pub(super) fn sync(&self) -> Result<()> {
        self.disk.sync_dir(&self.path).map_err(StorageError::wrap("cannot sync", &self.path))
    }

    /// Deletes a file. After a crash it may be back, but no manifest lists it.
    pub(crate) fn remove(&self, number: u64) -> Result<()> {
        let path = self.path_of(number);
        let removed = self.closed.check().and_then(|()| self.disk.remove(&path));
        removed.map_err(StorageError::wrap("cannot remove", &path))
    }

    /// Deletes the files whose numbers are not `listed`. Nothing else may write files meanwhile.
    pub(super) fn remove_unlisted(&self, listed: &[u64]) -> Result<()> {
        let names =
            self.disk.list(&self.path).map_err(StorageError::wrap("cannot read", &self.path))?;

        for name in names {
            let Ok(number) = name.parse::<u64>() else { continue };
            self.next_number.fetch_max(number.saturating_add(1), Ordering::Relaxed);

            if !listed.contains(&number) {
                self.remove(number)?;
            }
        }
        Ok(())
    }
}
