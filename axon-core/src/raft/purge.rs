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
//! (`peers/network/`).

use super::archiving::ArchivingState;
use super::disk_guard::DiskGuard;
use super::engine::apply::Raft;
use super::engine::log::Log;
use super::engine::types::{TypeConfig, without_log};
use super::health::Health;
use super::peers::Peers;
use super::peers::network::ReplicationMarks;
use super::reader::RaftReader;
use super::ticker::Ticks;
use super::unarchived::Unarchived;
use crate::config::Config;
use crate::deadlines::TICK;
use crate::mvcc::{Checkpointer, StateReader};
use crate::runtime;
use crate::storage::space::DiskPressure;
use crate::types::LogIndex;
use openraft::errors::Fatal;
use openraft::rt::WatchReceiver;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How often the size of the log is checked.
const PURGE_INTERVAL: Duration = Duration::from_secs(1);
/// An archive that has not advanced for this many of its intervals makes no progress.
const ARCHIVE_INTERVALS: u32 = 3;
/// How much log is spared for members under disk pressure, however low the retention is. Without
/// any, a member that has just installed a snapshot would need another one.
const SPARED_BYTES_MIN: u64 = 1 << 20;
/// How much log is retained for a small state, so that a member that restarts needs no snapshot.
const SMALL_STATE_RETENTION_BYTES: u64 = 4 << 20;

/// What the task reads, and the Raft core that it tells to purge.
pub(super) struct PurgeTask {
    pub(super) raft: Arc<RaftReader>,
    pub(super) health: Arc<Health>,
    pub(super) reader: StateReader,
    pub(super) checkpointer: Checkpointer,
    pub(super) peers: Arc<Peers>,
    pub(super) disk_guard: Arc<DiskGuard>,
    pub(super) config: Arc<Config>,
    pub(super) ticks: Ticks,
    pub(super) archiving: watch::Receiver<ArchivingState>,
    pub(super) unarchived: Arc<Unarchived>,
    pub(super) log: Log,
    pub(super) marks: Arc<ReplicationMarks>,
    pub(super) core: Raft,
}

/// Purges the log until the replica stops.
pub(super) async fn run(task: PurgeTask) {
    let mut ticks = task.ticks.clone();
    let mut last_needed = None;
    let mut archive_advanced = runtime::now();

    loop {
        let is_under_pressure = task.disk_guard.policy().own.level >= DiskPressure::Mild;
        ticks.after(if is_under_pressure { TICK } else { PURGE_INTERVAL }).await;

        // The archive makes progress as long as the first entry that it needs keeps changing.
        let needed = task.archiving.borrow().needed;
        if needed != last_needed {
            last_needed = needed;
            archive_advanced = runtime::now();
        }
        let is_archiving =
            archive_advanced.elapsed() < ARCHIVE_INTERVALS * task.config.archive_interval;

        let upto = if let Some(damage) = task.log.damage() {
            tracing::warn!(%damage, "purging the damaged log");
            let _ = tokio::time::timeout(PURGE_INTERVAL, task.checkpointer.checkpoint_now()).await;
            u64::MAX
        } else if is_under_pressure && is_archiving {
            spare_archive(&task, purgeable_under_pressure(&task))
        } else if is_under_pressure {
            task.unarchived.forget_before(LogIndex(u64::MAX)).await;
            purgeable_under_pressure(&task)
        } else {
            let beyond_retention = task.log.purgeable(retention_bytes(&task));
            spare_archive(&task, spare_followers(&task, beyond_retention))
        };

        if purge(&task, upto).await.is_err() {
            return;
        }
    }
}

/// Returns how much log is retained for members that may come back.
fn retention_bytes(task: &PurgeTask) -> u64 {
    let state_bytes = task.reader.view().totals().all_bytes();
    state_bytes.max(SMALL_STATE_RETENTION_BYTES).min(task.config.log_retention_bytes)
}

/// Asks openraft to purge the log up to `upto`, or up to the last checkpoint if that is lower.
async fn purge(task: &PurgeTask, upto: u64) -> Result<(), Fatal<TypeConfig>> {
    // Do not make a checkpoint for this. Each costs as much as many writes, and the next one is
    // soon enough.
    let upto = upto.min(task.reader.checkpoint_position().index.0);

    // openraft purges only what its last snapshot covers. Triggering a snapshot merely tells it
    // about the last checkpoint.
    let snapshot = task.core.metrics().borrow_watched().snapshot;
    let snapshot_index = snapshot.map_or(0, |log_id| log_id.index);
    let trigger = task.core.trigger();
    if upto > snapshot_index {
        without_log(trigger.snapshot()).await?;
    }

    if upto > task.log.purged_index().unwrap_or(0) {
        without_log(trigger.purge_log(upto)).await?;

        // Replication streams below this index are ended. openraft may not have the new snapshot
        // yet, and then purges only up to the old one, so streams above that can continue.
        task.marks.announce_purge(upto.min(snapshot_index));
    }
    Ok(())
}

/// Returns the index up to which neither a member nor the archive needs the log. It is raised if
/// more than the retention, or than a checkpoint's worth, would stay.
///
/// A follower spares the members, too: it may be the next leader, and on a full disk they have no
/// space for a snapshot.
fn purgeable_under_pressure(task: &PurgeTask) -> u64 {
    let applied = |id| task.health.report(id).map_or(0, |report| report.pong.applied_index);
    let members = task.raft.member_ids().into_iter().map(applied);
    let archived = task.archiving.borrow().needed.map(|needed| needed.0.saturating_sub(1));
    let unneeded = members.chain(archived).min().unwrap_or(0);

    let retention_bytes = task.config.log_retention_bytes.max(SPARED_BYTES_MIN);
    let checkpoint_bytes = task.config.memory().checkpoint_bytes as u64;
    unneeded.max(task.log.purgeable(retention_bytes.min(checkpoint_bytes)))
}

/// Lowers the index `upto` of a purge so that unarchived entries stay, up to the backlog limit.
fn spare_archive(task: &PurgeTask, upto: u64) -> u64 {
    let Some(needed) = task.archiving.borrow().needed else { return upto };
    let beyond_limit = task.log.purgeable(task.config.archive_backlog_bytes);
    upto.min(needed.0.saturating_sub(1).max(beyond_limit))
}

/// Lowers the index `upto` of a leader's purge so that its followers can continue with the log.
/// Otherwise a follower with a slow link would get one snapshot after the other.
fn spare_followers(task: &PurgeTask, upto: u64) -> u64 {
    if !task.raft.is_leader() {
        return upto;
    }

    let followers = task.raft.member_ids().into_iter().filter(|id| task.peers.has_space(*id));
    let needed = followers.map(|id| task.raft.matched_index(id).unwrap_or(0)).fold(upto, u64::min);

    // Beyond the size of the state, a snapshot is faster than the log.
    let state_bytes = task.reader.view().totals().all_bytes();
    let limit = task.config.log_retention_bytes.saturating_add(state_bytes);
    needed.max(task.log.purgeable(limit))
}
