//! Purges the log down to its retention.
//!
//! * A purge never goes beyond the last checkpoint.
//! * It spares what the archive and the followers that are alive still need, each up to a limit.
//! * When disk space is scarce, nothing else stays, and that limit is low. It stays high for an
//!   archive that makes progress: a gap is worse than writes that wait for an upload.

use super::Replica;
use crate::raft::engine::types::without_log;
use crate::raft::ticker::TICK;
use crate::runtime;
use crate::storage::space::SpaceLevel;
use openraft::rt::WatchReceiver;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How often the size of the log is checked.
const PURGE_INTERVAL: Duration = Duration::from_secs(1);
/// An archive that has not advanced for this many of its intervals makes no progress.
const ARCHIVE_INTERVALS: u32 = 3;
/// How much log is spared for members on a scarce disk, however low the retention is. Without any,
/// a member that has just installed a snapshot would need another one.
const SPARED_BYTES_MIN: u64 = 1 << 20;

/// Purges the log until the replica stops.
pub(super) async fn run(replica: Arc<Replica>) {
    let mut ticks = replica.ticks();
    let mut last_needed = None;
    let mut advanced = runtime::now();

    loop {
        let is_scarce = replica.admission().policy().own.level >= SpaceLevel::Scarce;
        ticks.after(if is_scarce { TICK } else { PURGE_INTERVAL }).await;

        let needed = replica.archiving.state().needed;
        if needed != last_needed {
            last_needed = needed;
            advanced = runtime::now();
        }
        let is_archiving = advanced.elapsed() < ARCHIVE_INTERVALS * replica.config.archive_interval;

        let upto = if is_scarce && is_archiving {
            spare_archive(&replica, unneeded(&replica))
        } else if is_scarce {
            unneeded(&replica)
        } else {
            let beyond_retention = replica.log.purgeable(replica.config.log_retention_bytes);
            spare_archive(&replica, spare_followers(&replica, beyond_retention))
        };

        // Does not make a checkpoint for this: the next one is soon enough, and each costs as much as many
        // writes.
        let upto = upto.min(replica.reader.checkpoint_position().index.0);
        let known =
            replica.raft.metrics().borrow_watched().snapshot.as_ref().map_or(0, |id| id.index);
        let raft = replica.raft.trigger();
        // openraft purges only what a snapshot that it knows covers; this reports the last checkpoint to it.
        if upto > known && without_log(raft.snapshot()).await.is_err() {
            return;
        }
        if upto > replica.log.purged_index().unwrap_or(0) {
            let Ok(()) = without_log(raft.purge_log(upto)).await else { return };
            replica.peers.purge_index.fetch_max(upto.min(known), Ordering::Relaxed);
        }
    }
}

/// Returns the index up to which neither a member nor the archive needs the log, or up to which it
/// must go to leave one checkpoint's worth.
///
/// A follower spares the members, too: it may be the next leader, and on a full disk they have no
/// space for a snapshot.
fn unneeded(replica: &Replica) -> u64 {
    let applied = |id| replica.report(id).map_or(0, |report| report.pong.applied_index);
    let members = replica.members().into_iter().map(|(id, ..)| applied(id));
    let archived = replica.archiving.state().needed.map(|needed| needed.0.saturating_sub(1));
    let unneeded = members.chain(archived).min().unwrap_or(0);

    let retention_bytes = replica.config.log_retention_bytes.max(SPARED_BYTES_MIN);
    let checkpoint_bytes = replica.config.memory().checkpoint_bytes as u64;
    unneeded.max(replica.log.purgeable(retention_bytes.min(checkpoint_bytes)))
}

/// Lowers the index `upto` of a purge so that the entries that are not archived yet stay, within their limit.
fn spare_archive(replica: &Replica, upto: u64) -> u64 {
    let Some(needed) = replica.archiving.state().needed else { return upto };
    let beyond_limit = replica.log.purgeable(replica.config.archive_backlog_bytes);
    upto.min(needed.0.saturating_sub(1).max(beyond_limit))
}

/// Lowers the index `upto` of a leader's purge so that its followers can continue with the log. Otherwise one with a slow
/// link would get one snapshot after the other. The size of the state limits that: beyond it, a snapshot is faster.
fn spare_followers(replica: &Replica, upto: u64) -> u64 {
    if !replica.is_leader() {
        return upto;
    }
    let is_receiving = |id: &_| replica.peers.has_space(*id);
    let followers = replica.members().into_iter().map(|(id, ..)| id).filter(is_receiving);
    let needed = followers.map(|id| replica.matched_index(id).unwrap_or(0)).fold(upto, u64::min);
    let limit = replica
        .config
        .log_retention_bytes
        .saturating_add(replica.reader.view().totals().all_bytes());
    needed.max(replica.log.purgeable(limit))
}
