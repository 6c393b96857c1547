//! Frees the space of expired idempotency keys.
//!
//! A write removes some expired keys of its own user. This task removes those of users who have
//! stopped writing, or write less than they did. Only the leader's task does anything.

use crate::error::Error;
use crate::machine::commands::ExpireIdempotencyKeys;
use crate::machine::metadata::VERSION_3;
use crate::mvcc::StateReader;
use crate::raft::client::RaftClient;
use crate::raft::reader::RaftReader;
use crate::store::RETRY_KEY_LIFETIME;
use std::sync::Arc;

/// What the task reads, and the client with which it removes keys.
pub(crate) struct IdempotencyKeysTask {
    pub(crate) raft: Arc<RaftReader>,
    pub(crate) client: Arc<RaftClient>,
    pub(crate) reader: StateReader,
}

/// Runs until the replica stops.
pub(crate) async fn run(task: IdempotencyKeysTask) {
    loop {
        tokio::time::sleep(RETRY_KEY_LIFETIME).await;
        if let Err(error) = remove_expired(&task).await {
            tracing::debug!("the removal of expired idempotency keys is postponed: {error}");
        }
    }
}

async fn remove_expired(task: &IdempotencyKeysTask) -> Result<(), Error> {
    if task.reader.cluster_version() < VERSION_3 {
        return Ok(());
    }

    // Writes remove keys too, so only a batch that has shrunk the table is followed by another.
    let count = || task.reader.view().metadata().idempotency_keys();
    let mut previous = u64::MAX;
    while task.raft.is_leader() && (1..previous).contains(&count()) {
        previous = count();
        task.client.write_housekeeping(ExpireIdempotencyKeys).await?;
    }
    Ok(())
}
