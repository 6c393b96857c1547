//! What is known about the files of this replica: whether they are quarantined or deleted, and when
//! they were last scrubbed.

use crate::error::Error;
use crate::runtime::{self, lock};
use crate::types::LogIndex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, OnceLock};
use tokio::time::Instant;

/// The results of the checks so far.
#[derive(Debug, Default)]
pub(crate) struct StateHealth {
    /// Why the state is suspected corrupt.
    pub(crate) corrupt: OnceLock<String>,
    is_deleted: AtomicBool,
    scrubbed: Mutex<Option<(LogIndex, Instant)>>,
}

impl StateHealth {
    /// Marks the state as suspected corrupt, so that the replica serves no more requests. Keeps the
    /// first reason.
    pub(crate) fn mark_corrupt(&self, reason: impl Into<String>) {
        let _ = self.corrupt.set(reason.into());
    }

    /// Returns the error for all requests once the state is suspected corrupt.
    pub(crate) fn corrupt_error(&self) -> Option<Error> {
        self.corrupt.get().map(|reason| Error::NotReady { reason: reason.clone() })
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
                "its data directory was deleted: save a local backup before you restart the node";
            return Err(Error::NotReady { reason: reason.into() });
        }
        Ok(())
    }

    /// Records that the whole checkpoint as of `index` was read and is intact.
    pub(crate) fn record_scrub(&self, index: LogIndex) {
        *lock(&self.scrubbed) = Some((index, runtime::now()));
    }

    /// Returns the log index of the last scrubbed checkpoint, and when that scrub ended.
    pub(crate) fn last_scrub(&self) -> Option<(LogIndex, Instant)> {
        *lock(&self.scrubbed)
    }
}
