//! What a replica shares with its archiver, which is in a higher layer.
#![cfg_attr(not(feature = "archive"), allow(dead_code, reason = "for the archive"))]

use super::Replica;
use crate::error::{Error, StorageError};
use crate::mvcc::transfer::SnapshotSource;
use crate::runtime::{self, lock};
use crate::status::ArchiveStatus;
use crate::storage::LogRecord;
use crate::types::LogIndex;
use std::ops::RangeInclusive;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::watch;

/// How long a replica that stops waits for its last upload.
const LAST_UPLOAD_DEADLINE: Duration = Duration::from_secs(2);

pub(crate) struct Archiving {
    state: Mutex<ArchivingState>,
    stopping: watch::Sender<bool>,
}

/// What the archiver reports. Empty without an archive.
#[derive(Default)]
pub(crate) struct ArchivingState {
    /// The first entry that the log should keep.
    pub(crate) needed: Option<LogIndex>,
    /// The id of the archive, while this replica can continue it.
    pub(crate) writable_id: Option<u128>,
    pub(crate) status: Option<ArchiveStatus>,
    pub(crate) problems: ArchiveProblems,
}

/// What is wrong with the archive. `tasks/findings.rs` has a kind of finding for each field.
#[derive(Default)]
pub(crate) struct ArchiveProblems {
    pub(crate) error: Option<String>,
    pub(crate) lag: Option<String>,
    pub(crate) gap: Option<String>,
    pub(crate) unverified: Option<String>,
}

impl Archiving {
    pub(super) fn new(has_archive: bool) -> Self {
        // Keep the whole log until the archive has been read.
        let needed = has_archive.then_some(LogIndex(0));
        let state = ArchivingState { needed, ..ArchivingState::default() };
        Self { state: Mutex::new(state), stopping: watch::Sender::new(false) }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, ArchivingState> {
        lock(&self.state)
    }

    /// Returns a receiver that turns `true` when the replica stops. The replica then waits a moment
    /// for the receiver to be dropped.
    pub(crate) fn stopping(&self) -> watch::Receiver<bool> {
        self.stopping.subscribe()
    }

    /// Lets the archiver upload the last entries.
    pub(crate) async fn finish(&self) {
        self.stopping.send_replace(true);
        let _ = tokio::time::timeout(LAST_UPLOAD_DEADLINE, self.stopping.closed()).await;
    }
}

impl Replica {
    pub(crate) fn archiving(&self) -> &Archiving {
        &self.archiving
    }

    /// Reports whether the applied entry `index` is still in the log.
    pub(crate) fn has_entry(&self, index: LogIndex) -> bool {
        self.log.purged_index() < Some(index.0)
    }

    /// Reads about `bytes_max` of the applied entries in `range`, or none if the first one is
    /// purged. Blocks on the disk.
    pub(crate) fn read_applied(
        &self,
        range: RangeInclusive<LogIndex>,
        bytes_max: usize,
    ) -> Result<Vec<LogRecord>, StorageError> {
        self.log.read_applied(range.start().0..range.end().0 + 1, bytes_max)
    }

    /// Opens a snapshot with every write that was acknowledged before the call.
    pub(crate) async fn snapshot(&self, timeout: Duration) -> Result<SnapshotSource, Error> {
        // This is the read barrier. It also gives a new cluster its id and settings.
        self.bootstrap(timeout).await?;
        self.local_snapshot(timeout).await
    }

    /// Opens a snapshot with what this replica has applied. Needs no quorum.
    pub(crate) async fn local_snapshot(&self, timeout: Duration) -> Result<SnapshotSource, Error> {
        // An empty state must not pass for that of the cluster.
        self.wait_until_joined(timeout).await?;

        // Failing before the first byte lets a client try another replica.
        if let Some(damage) = self.damage() {
            return Err(Error::NotReady { reason: damage.to_string() });
        }

        // A checkpoint keeps a slow reader from holding the memtables in memory. But a backup is
        // needed most when the disk takes no checkpoint.
        let reader = self.reader.clone();
        let snapshot = if self.try_checkpoint(timeout).await {
            runtime::blocking(move || reader.checkpointed_snapshot()).await
        } else {
            runtime::blocking(move || reader.applied_snapshot()).await
        };
        Ok(snapshot?)
    }

    /// Writes a checkpoint. Returns `false` if the disk does not take it, which is checked every
    /// `interval`: a large checkpoint may take long.
    async fn try_checkpoint(&self, interval: Duration) -> bool {
        let mut checkpoint = std::pin::pin!(self.checkpointer.checkpoint_now());
        while self.paused().is_none() && !self.checkpointer.is_postponed() {
            if let Ok(written) = tokio::time::timeout(interval, &mut checkpoint).await {
                return written.is_ok();
            }
        }
        false
    }
}
