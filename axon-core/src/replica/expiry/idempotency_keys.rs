//! Frees the space of expired idempotency keys.
//!
//! A write removes some expired keys of its own user. This task removes those of users who have
//! stopped writing, or write less than they did. Only the leader's task does anything.

use crate::error::Error;
use crate::machine::commands::ExpireIdempotencyKeys;
use crate::machine::metadata::VERSION_3;
use crate::raft::leader_writer::LeaderWriter;
use crate::replica::context::ReplicaContext;
use crate::store::RETRY_KEY_LIFETIME;
use std::sync::Arc;

/// Runs until the replica stops.
pub(crate) async fn run(context: Arc<ReplicaContext>, writer: Arc<LeaderWriter>) {
    loop {
        tokio::time::sleep(RETRY_KEY_LIFETIME).await;
        if let Err(error) = remove_expired(&context, &writer).await {
            tracing::debug!("the removal of expired idempotency keys is postponed: {error}");
        }
    }
}

async fn remove_expired(context: &ReplicaContext, writer: &LeaderWriter) -> Result<(), Error> {
    if context.state.cluster_version() < VERSION_3 {
        return Ok(());
    }

    // Writes remove keys too, so only a batch that has shrunk the table is followed by another.
    let count = || context.state.view().metadata().idempotency_keys();
    let mut previous = u64::MAX;
    while context.raft.is_leader() && (1..previous).contains(&count()) {
        previous = count();
        writer.write_housekeeping(ExpireIdempotencyKeys.into()).await?;
    }
    Ok(())
}
