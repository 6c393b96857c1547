//! The headroom of a disk, and the reserve: space that is allocated early, and released when the
//! disk is full.
//!
//! The reserve is the file `reserve` in the data directory. Its release makes room for the deletes
//! that empty the store, and for their checkpoints.
//!
//! * Its blocks are really allocated. The length of the file proves that, because a file whose
//!   blocks could not be allocated is removed immediately.
//! * Nothing is ever read from it: deleting it loses no data.

use super::Result;
use super::disk::{Disk, DiskSpace, IfMissing};
use crate::error::StorageError;
use serde::{Deserialize, Serialize};
use std::cell::RefCell;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;

/// The file's name in the data directory.
pub(crate) const RESERVE_NAME: &str = "reserve";
/// With less free space, a starting replica releases its reserve before it opens anything.
const START_BYTES: u64 = 16 << 20;

/// How full a disk is. Each level begins at a watermark of free space.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum DiskPressure {
    /// There is enough space, or the disk is not monitored.
    #[default]
    Normal,
    /// The log is purged as far as possible.
    Mild,
    /// The history is compacted early, and garbage is collected eagerly.
    Moderate,
    /// The disk is low on space, and accepts no more data.
    High,
    /// What is left is only for commands that store nothing.
    Critical,
}

/// The space on the disk of a replica, or the least that a majority of the voters has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Headroom {
    pub(crate) level: DiskPressure,
    /// The bytes that a checkpoint could write.
    pub(crate) capacity: u64,
    /// What is left of them after the checkpoints of the entries that are applied.
    pub(crate) room: u64,
    /// The bytes that must be freed for writes to resume.
    pub(crate) shortfall: u64,
}

impl Default for Headroom {
    /// Returns the headroom of a disk that is not monitored.
    fn default() -> Self {
        Self { level: DiskPressure::Normal, capacity: u64::MAX, room: u64::MAX, shortfall: 0 }
    }
}

impl Headroom {
    pub(crate) fn is_low(&self) -> bool {
        self.level >= DiskPressure::High
    }
}

/// Returns the error for work that needs more disk space than is free, and does not wait for it.
pub(crate) fn shortage(needed_bytes: u64, free_bytes: u64) -> StorageError {
    let needed_mib = needed_bytes.max(free_bytes + 1).div_ceil(1 << 20);
    let reason = format!(
        "not enough disk space: at least {needed_mib} MiB are needed, and {} MiB are free",
        free_bytes >> 20
    );
    StorageError::io(
        "cannot write",
        "the state",
        &io::Error::new(io::ErrorKind::StorageFull, reason),
    )
}

/// Decides whether a write that has found the disk full goes on waiting for space.
type Patience = Rc<dyn Fn() -> bool>;

thread_local! {
    /// That of the work on this thread. The engine's writes are too far below it for an argument.
    static PATIENCE: RefCell<Option<Patience>> = const { RefCell::new(None) };
}

/// Runs `work`, whose writes wait on a full disk for as long as `keeps_waiting` says.
pub(crate) fn patiently<T>(
    keeps_waiting: impl Fn() -> bool + 'static,
    work: impl FnOnce() -> T,
) -> T {
    /// Restores the outer patience, even if `work` panics.
    struct Restore(Option<Patience>);
    impl Drop for Restore {
        fn drop(&mut self) {
            PATIENCE.set(self.0.take());
        }
    }

    let _restore = Restore(PATIENCE.replace(Some(Rc::new(keeps_waiting))));
    work()
}

/// Runs optional `work`, which gives up on a full disk. That frees the space that it has taken.
pub(crate) fn impatiently<T>(work: impl FnOnce() -> T) -> T {
    patiently(|| false, work)
}

/// Reports whether the work on this thread goes on waiting for space.
pub(crate) fn keeps_waiting() -> bool {
    PATIENCE.with_borrow(Option::clone).is_some_and(|keeps_waiting| keeps_waiting())
}

/// The reserve of one data directory.
#[derive(Clone)]
pub(crate) struct Reserve {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    path: PathBuf,
}

impl Reserve {
    pub(crate) fn new(disk: Arc<dyn Disk>, directory: &Path) -> Self {
        Self { disk, directory: directory.to_owned(), path: directory.join(RESERVE_NAME) }
    }

    /// Returns the space of the disk.
    pub(crate) fn space(&self) -> Result<DiskSpace> {
        let failed = StorageError::wrap("cannot read the free space of", &self.directory);
        self.disk.space(&self.directory).map_err(failed)
    }

    /// Returns the current size of the reserve.
    pub(crate) fn bytes(&self) -> Result<u64> {
        match self.disk.open(&self.path, IfMissing::Fail).and_then(|file| file.len()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
            len => len.map_err(StorageError::wrap("cannot check", &self.path)),
        }
    }

    /// Allocates a reserve of `bytes`, which replaces the previous one.
    pub(crate) fn allocate(&self, bytes: u64) -> Result<()> {
        self.release()?;

        let allocated =
            self.disk.open(&self.path, IfMissing::Create).and_then(|file| file.allocate(bytes));
        if let Err(error) = allocated {
            // The length of the file would not prove that its blocks are allocated.
            let _ = self.disk.remove(&self.path);
            return Err(StorageError::io("cannot allocate", &self.path, &error));
        }
        Ok(())
    }

    /// Releases the reserve, if there is one.
    pub(crate) fn release(&self) -> Result<()> {
        match self.disk.remove(&self.path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(StorageError::io("cannot remove", &self.path, &error))
            }
            _ => Ok(()),
        }
    }

    /// Releases the reserve if the disk is too full to start, because opening a log and a state may
    /// write.
    pub(crate) fn release_for_start(&self) {
        let is_too_full = self.space().is_ok_and(|space| space.free < START_BYTES);
        let has_reserve = || self.bytes().is_ok_and(|bytes| bytes > 0);
        if !is_too_full || !has_reserve() {
            return;
        }

        match self.release() {
            Ok(()) => {
                tracing::warn!("the disk is full: released the reserved space in order to start");
            }
            Err(error) => {
                tracing::warn!(
                    "the disk is full, and the disk reserve cannot be released: {error}"
                );
            }
        }
    }
}
