//! Purges the log. This module alone decides how much of the log stays.
//!
//! * A purge never goes beyond the last checkpoint.
//! * Normally as much log is retained as the state has bytes, up to `log_retention_bytes`. A member
//!   that lacks more is faster with a snapshot. What the archive still needs is retained too, up to
//!   its backlog limit. So is what a live follower needs, up to both of those sizes together.
//! * Under disk pressure, only entries that somebody needs stay, and at most a checkpoint's
//!   worth. An archive that makes progress keeps its full backlog limit. Writes may then have to
//!   wait for an upload, but entries that are purged before it could never be restored.
//! * If applied entries are damaged, none of them stays. Members get a snapshot instead, and the
//!   archive a new base backup.
//!
//! openraft would postpone a purge for any replication stream that lags, so such a stream is ended
//! (`raft/peers/network/`).

use crate::deadlines::TICK;
use crate::raft::admin::RaftAdmin;
use crate::replica::backups::unarchived::Unarchived;
use crate::replica::context::ReplicaContext;
use crate::replica::health;
use crate::runtime;
use crate::storage::space::DiskPressure;
use crate::types::LogIndex;
use std::sync::Arc;
use std::time::Duration;

/// How often the size of the log is checked.
const PURGE_INTERVAL: Duration = Duration::from_secs(1);
/// An archive that has not advanced for this many of its intervals makes no progress.
const ARCHIVE_INTERVALS: u32 = 3;
/// How much log is spared for members under disk pressure, however low the retention is. Without
/// any, a member that has just installed a snapshot would need another one.
const SPARED_BYTES_MIN: u64 = 1 << 20;
/// How much log is retained for a small state, so that a member that restarts needs no snapshot.
const SMALL_STATE_RETENTION_BYTES: u64 = 4 << 20;

/// Purges the log until the replica stops.
pub(crate) async fn run(
    context: Arc<ReplicaContext>,
    admin: Arc<RaftAdmin>,
    unarchived: Arc<Unarchived>,
) {
    let mut ticks = context.ticks.clone();
    let mut last_needed = None;
    let mut archive_advanced = runtime::now();

    loop {
        let is_under_pressure = context.disk_guard.policy().own.level >= DiskPressure::Mild;
        ticks.after(if is_under_pressure { TICK } else { PURGE_INTERVAL }).await;

        // The archive makes progress as long as the first entry that it needs keeps changing.
        let needed = context.archiving.borrow().needed;
        if needed != last_needed {
            last_needed = needed;
            archive_advanced = runtime::now();
        }
        let is_archiving =
            archive_advanced.elapsed() < ARCHIVE_INTERVALS * context.config.archive_interval;

        let upto = if let Some(damage) = context.raft.log.damage() {
            tracing::warn!(%damage, "purging the damaged log");
            let _ =
                tokio::time::timeout(PURGE_INTERVAL, context.checkpointer.checkpoint_now()).await;
            u64::MAX
        } else if is_under_pressure && is_archiving {
            spare_archive(&context, purgeable_under_pressure(&context))
        } else if is_under_pressure {
            unarchived.forget_before(LogIndex(u64::MAX)).await;
            purgeable_under_pressure(&context)
        } else {
            let beyond_retention = context.raft.log.purgeable(retention_bytes(&context));
            spare_archive(&context, spare_followers(&context, beyond_retention))
        };

        // Do not make a checkpoint for this. Each costs as much as many writes, and the next one is
        // soon enough.
        let checkpointed = context.state.checkpoint_position().index.0;
        if admin.purge_log(upto.min(checkpointed)).await.is_err() {
            return;
        }
    }
}

/// Returns how much log is retained for members that may come back.
fn retention_bytes(context: &ReplicaContext) -> u64 {
    let state_bytes = context.state.view().totals().all_bytes();
    state_bytes.max(SMALL_STATE_RETENTION_BYTES).min(context.config.log_retention_bytes)
}

/// Returns the index up to which neither a member nor the archive needs the log. It is raised if
/// more than the retention, or than a checkpoint's worth, would stay.
///
/// A follower spares the members, too: it may be the next leader, and on a full disk they have no
/// space for a snapshot.
fn purgeable_under_pressure(context: &ReplicaContext) -> u64 {
    let applied = |id| health::report(context, id).map_or(0, |report| report.pong.applied_index);
    let members = context.raft.member_ids().into_iter().map(applied);
    let archived = context.archiving.borrow().needed.map(|needed| needed.0.saturating_sub(1));
    let unneeded = members.chain(archived).min().unwrap_or(0);

    let retention_bytes = context.config.log_retention_bytes.max(SPARED_BYTES_MIN);
    let checkpoint_bytes = context.config.memory().checkpoint_bytes as u64;
    unneeded.max(context.raft.log.purgeable(retention_bytes.min(checkpoint_bytes)))
}

/// Lowers the index `upto` of a purge so that unarchived entries stay, up to the backlog limit.
fn spare_archive(context: &ReplicaContext, upto: u64) -> u64 {
    let Some(needed) = context.archiving.borrow().needed else { return upto };
    let beyond_limit = context.raft.log.purgeable(context.config.archive_backlog_bytes);
    upto.min(needed.0.saturating_sub(1).max(beyond_limit))
}

/// Lowers the index `upto` of a leader's purge so that its followers can continue with the log.
/// Otherwise a follower with a slow link would get one snapshot after the other.
fn spare_followers(context: &ReplicaContext, upto: u64) -> u64 {
    if !context.raft.is_leader() {
        return upto;
    }

    let followers = context.raft.member_ids().into_iter().filter(|id| context.peers.has_space(*id));
    let needed =
        followers.map(|id| context.raft.matched_index(id).unwrap_or(0)).fold(upto, u64::min);

    // Beyond the size of the state, a snapshot is faster than the log.
    let state_bytes = context.state.view().totals().all_bytes();
    let limit = context.config.log_retention_bytes.saturating_add(state_bytes);
    needed.max(context.raft.log.purgeable(limit))
}
