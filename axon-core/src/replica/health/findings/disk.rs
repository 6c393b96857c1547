//! The findings about this replica's disk.

use super::ReplicaFacts;
use crate::replica::health;
use std::time::Duration;

/// The free space that is ample on a disk of any size, beside that for a copy of the state.
const AMPLE_BYTES: u64 = 1 << 30;

pub(super) fn too_small(facts: &ReplicaFacts<'_>) -> Option<String> {
    let context = facts.context;

    if let Some(bytes) = health::refused_snapshot_bytes(context) {
        Some(format!("is behind, and has no space for a snapshot of {} MiB", bytes >> 20))
    } else if context.checkpointer.is_postponed() {
        Some("has no space for its next checkpoint".into())
    } else if let Some(unused_bytes) = health::unreclaimed_bytes(context) {
        let unused_mib = unused_bytes >> 20;
        Some(format!(
            "has no space for a copy of its state file, of which {unused_mib} MiB are unused"
        ))
    } else {
        None
    }
}

pub(super) fn nearly_full(facts: &ReplicaFacts<'_>) -> Option<String> {
    let disk = health::disk_status(facts.context)?;

    // A small store may share a large disk, of which a tenth is far more than it needs.
    let state_bytes = facts.context.state.view().totals().all_bytes();
    let wanted = (state_bytes + AMPLE_BYTES).min(disk.total / 10);

    // A disk that is low has the finding `disk_full` instead.
    let is_nearly_full = !disk.low && disk.free < wanted;
    is_nearly_full.then(|| format!("has {} of {} MiB free", disk.free >> 20, disk.total >> 20))
}

pub(super) fn slow(facts: &ReplicaFacts<'_>) -> Option<String> {
    let p99 = Duration::from_micros(facts.context.raft.log_metrics().sync_p99_micros);

    // A stalled disk has the finding `disk_stalled` instead.
    let is_slow = p99 > facts.context.config.sync_p99_max && !facts.context.disk_guard.is_stalled();
    is_slow.then(|| format!("takes up to {} ms to sync its log", p99.as_millis()))
}
