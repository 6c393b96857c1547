//! Opens snapshots of a replica, for backups and for the archive.

use super::client::RaftClient;
use super::health::Health;
use super::reader::RaftReader;
use crate::error::Error;
use crate::mvcc::transfer::SnapshotSource;
use crate::mvcc::{Checkpointer, StateReader};
use crate::runtime;
use std::sync::Arc;
use std::time::Duration;

/// Opens snapshots.
pub(crate) struct Exporter {
    pub(super) raft: Arc<RaftReader>,
    pub(super) client: Arc<RaftClient>,
    pub(super) health: Arc<Health>,
    pub(super) reader: StateReader,
    pub(super) checkpointer: Checkpointer,
}

impl Exporter {
    /// Opens a snapshot with every write that was acknowledged before the call.
    pub(crate) async fn snapshot(&self, timeout: Duration) -> Result<SnapshotSource, Error> {
        // This is the read barrier. It also gives a new cluster its id and settings.
        self.client.bootstrap(timeout).await?;
        self.local_snapshot(timeout).await
    }

    /// Opens a snapshot with what this replica has applied. Needs no quorum.
    pub(crate) async fn local_snapshot(&self, timeout: Duration) -> Result<SnapshotSource, Error> {
        // An empty state must not pass for that of the cluster.
        self.raft.wait_until_joined(timeout).await?;

        // Failing before the first byte lets a client try another replica.
        if let Some(damage) = self.health.damage() {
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
        while self.health.paused().is_none() && !self.checkpointer.is_postponed() {
            if let Ok(written) = tokio::time::timeout(interval, &mut checkpoint).await {
                return written.is_ok();
            }
        }
        false
    }
}
