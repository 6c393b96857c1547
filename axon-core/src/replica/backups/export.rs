//! Opens snapshots of a replica, for backups and for the archive.

use crate::error::Error;
use crate::mvcc::transfer::SnapshotSource;
use crate::replica::client::RaftClient;
use crate::replica::context::ReplicaContext;
use crate::replica::health;
use crate::runtime;
use std::time::Duration;

/// Opens a snapshot with every write that was acknowledged before the call.
pub(crate) async fn snapshot(
    context: &ReplicaContext,
    client: &RaftClient,
    timeout: Duration,
) -> Result<SnapshotSource, Error> {
    // This is the read barrier. It also gives a new cluster its id and settings.
    client.bootstrap(timeout).await?;
    local_snapshot(context, timeout).await
}

/// Opens a snapshot with what this replica has applied. Needs no quorum.
pub(crate) async fn local_snapshot(
    context: &ReplicaContext,
    timeout: Duration,
) -> Result<SnapshotSource, Error> {
    // An empty state must not pass for that of the cluster.
    context.raft.wait_until_joined(timeout).await?;

    // Failing before the first byte lets a client try another replica.
    if let Some(damage) = context.state.damage() {
        return Err(Error::not_ready(damage.to_string()));
    }

    // A checkpoint keeps a slow reader from holding the memtables in memory. But a backup is
    // needed most when the disk takes no checkpoint.
    let reader = context.state.clone();
    let snapshot = if try_checkpoint(context, timeout).await {
        runtime::blocking(move || reader.checkpointed_snapshot()).await
    } else {
        runtime::blocking(move || reader.applied_snapshot()).await
    };
    Ok(snapshot?)
}

/// Writes a checkpoint. Returns `false` if the disk does not take it, which is checked every
/// `interval`: a large checkpoint may take long.
async fn try_checkpoint(context: &ReplicaContext, interval: Duration) -> bool {
    let mut checkpoint = std::pin::pin!(context.checkpointer.checkpoint_now());
    while health::paused(context).is_none() && !context.checkpointer.is_postponed() {
        if let Ok(written) = tokio::time::timeout(interval, &mut checkpoint).await {
            return written.is_ok();
        }
    }
    false
}
