//! Whether this replica's state is suspected corrupt.
//!
//! Such a replica rejects reads and writes. But it continues to take part in Raft, since its peers
//! learn of the corruption through the log. `tasks/integrity.rs` decides what happens next.

use crate::error::Error;
use crate::runtime::{self, lock};
use crate::types::LogIndex;
use std::sync::{Mutex, OnceLock};
use tokio::time::Instant;

/// The results of the checks so far.
#[derive(Debug, Default)]
pub(crate) struct StateHealth {
    /// Why the state is suspected corrupt.
    pub(crate) corrupt: OnceLock<String>,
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

    /// Records that the whole base as of `index` was read and is intact.
    pub(crate) fn record_scrub(&self, index: LogIndex) {
        *lock(&self.scrubbed) = Some((index, runtime::now()));
    }

    /// Returns the log index of the last scrubbed base, and when that scrub ended.
    pub(crate) fn last_scrub(&self) -> Option<(LogIndex, Instant)> {
        *lock(&self.scrubbed)
    }
}
