//! The positions in the log that the replication streams share with the rest of the replica.

use crate::raft::engine::types::LogId;
use std::sync::atomic::{AtomicU64, Ordering};

/// Both positions only rise.
#[derive(Default)]
pub(crate) struct ReplicationMarks {
    announced_commit: AtomicU64,
    purge_index: AtomicU64,
}

impl ReplicationMarks {
    /// Records the commit index of an append, before it is sent.
    pub(super) fn announce_commit(&self, commit: Option<LogId>) {
        self.announced_commit.fetch_max(commit.map_or(0, |id| id.index), Ordering::SeqCst);
    }

    /// Returns the highest commit index that this replica has sent to a follower.
    pub(crate) fn announced_commit(&self) -> u64 {
        self.announced_commit.load(Ordering::SeqCst)
    }

    /// Ends the streams that have yet to send an entry up to `index`, which is about to be purged.
    /// openraft would postpone the purge until a slow follower has received them.
    pub(crate) fn announce_purge(&self, index: u64) {
        self.purge_index.fetch_max(index, Ordering::Relaxed);
    }

    /// Reports whether the entry after `previous` is being purged.
    pub(super) fn is_purging_after(&self, previous: Option<LogId>) -> bool {
        previous.map_or(0, |id| id.index) < self.purge_index.load(Ordering::Relaxed)
    }
}
