//! What is known about the files of this replica: whether they are quarantined or deleted, and
//! when they were last scrubbed.

use crate::error::Error;
use crate::types::LogIndex;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::time::Instant;

/// Why the files no longer serve requests, if they don't. None of these conditions ever ends.
#[derive(Debug, Default)]
pub(crate) struct FileHealth {
    /// Why the state is suspected corrupt.
    pub(crate) corrupt: OnceLock<String>,
    is_deleted: AtomicBool,
    is_replaced: AtomicBool,
}

impl FileHealth {
    /// Marks the state as suspected corrupt, so that the replica serves no more requests. Keeps the
    /// first reason.
    pub(crate) fn mark_corrupt(&self, reason: impl Into<String>) {
        let _ = self.corrupt.set(reason.into());
    }

    /// Returns the error for all requests once the state is suspected corrupt.
    pub(crate) fn corrupt_error(&self) -> Option<Error> {
        self.corrupt.get().map(Error::not_ready)
    }

    /// Records that the replica stops only to start again with new files.
    pub(crate) fn mark_replaced(&self) {
        self.is_replaced.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_replaced(&self) -> bool {
        self.is_replaced.load(Ordering::Relaxed)
    }

    pub(crate) fn mark_deleted(&self) {
        self.is_deleted.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_deleted(&self) -> bool {
        self.is_deleted.load(Ordering::Relaxed)
    }

    /// Fails once the files were deleted. Only local reads and backups work then.
    pub(crate) fn check_not_deleted(&self) -> Result<(), Error> {
        if self.is_deleted() {
            let reason =
                "its data files were deleted: save a local backup before you restart the node";
            return Err(Error::not_ready(reason));
        }
        Ok(())
    }
}

/// A scrub that has read a whole checkpoint, and found it intact.
#[derive(Clone, Copy)]
pub(crate) struct Scrubbed {
    /// The last entry of the checkpoint.
    pub(crate) index: LogIndex,
    pub(crate) ended: Instant,
}
