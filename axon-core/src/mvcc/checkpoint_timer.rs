//! Starts the checkpoints of memtables that are not full.
//!
//! * A checkpoint is due when the oldest change is [old](crate::Config::checkpoint_interval).
//! * In a large store, it waits as long as the memtable grows quickly. A checkpoint copies a page
//!   for nearly every scattered change, unless it has so many changes that they share pages.
//! * It starts early if scans spend much time skipping deleted rows, as the consumers of a queue
//!   do. Compare `memtable_op_scan_flush_trigger` in `RocksDB`.
//!
//! After a burst of writes, the timer returns the memory of the dropped memtables to the operating
//! system. glibc would keep it, and Axon cannot choose the allocator of its host.

use super::apply::ApplyState;
use super::{SharedState, checkpointer};
use crate::runtime;
use crate::storage::Table;
use std::sync::{Arc, Weak};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

/// Memory is returned to the operating system once checkpoints have freed this much, and the
/// replica is quiet.
const TRIM_BYTES: usize = 8 << 20;
/// A replica is quiet if its memtable is smaller than this after a checkpoint interval.
const QUIET_BYTES: usize = 256 << 10;
/// How often in each interval the growth of the memtable is checked, once a checkpoint is due.
const CHECKS_PER_INTERVAL: u32 = 5;
/// A memtable grows quickly if it would be full after this many checks.
const CHECKS_MAX: usize = 64;

/// Why the timer has fired.
#[derive(Clone, Copy)]
enum Trigger {
    /// Time has passed, or a batch was applied. The memtable had `bytes_before` at the last check.
    Time { bytes_before: usize },
    /// Scans have skipped many deleted rows.
    SlowScans,
}

/// What the timer does next.
struct TimerAction {
    /// When it fires again; `None` if everything is written, so that it waits for the next batch.
    due: Option<Instant>,
    /// Makes it fire earlier.
    slow_scans: Arc<Notify>,
    memtable_bytes: usize,
    /// Whether to return free memory to the operating system first.
    should_trim: bool,
}

/// Runs the timer until the state is dropped.
pub(super) async fn run(shared: Weak<SharedState>) {
    let mut trigger = Trigger::Time { bytes_before: 0 };

    while let Some(shared) = shared.upgrade() {
        // Subscribe first, so that a batch after the check below is not missed.
        let mut applied = shared.applied.subscribe();

        // A long command holds the lock for seconds, and heartbeats must go on meanwhile.
        let action = runtime::blocking(move || on_timer(&shared, trigger)).await;
        if action.should_trim {
            runtime::blocking(runtime::memory::trim).await;
        }

        trigger = Trigger::Time { bytes_before: action.memtable_bytes };
        let Some(due) = action.due else {
            let _ = applied.changed().await;
            continue;
        };
        if timeout_at(due, action.slow_scans.notified()).await.is_ok() {
            trigger = Trigger::SlowScans;
        }
    }
}

/// Starts a checkpoint if one is due, and decides what the timer does next.
fn on_timer(shared: &Arc<SharedState>, trigger: Trigger) -> TimerAction {
    let mut apply = shared.lock_apply();
    let slow_scans = apply.state_version.active.slow_scans.clone();
    let memtable_bytes = apply.state_version.active.bytes();

    if let Trigger::Time { bytes_before } = trigger
        && let due @ Some(_) = next_check(shared, &apply, bytes_before)
    {
        return TimerAction { due, slow_scans, memtable_bytes, should_trim: false };
    }

    let is_quiet = apply.checkpoint_phase.is_none() && memtable_bytes < QUIET_BYTES;
    let should_trim = is_quiet && apply.freed_bytes >= TRIM_BYTES;
    if should_trim {
        apply.freed_bytes = 0;
        apply.state_version.active.shrink();
    }

    checkpointer::begin(shared, &mut apply);

    let is_written = apply.checkpoint_phase.is_none() && apply.dirty_since.is_none();
    let due = (!is_written).then(|| runtime::now() + shared.config.checkpoint_interval);
    TimerAction { due, slow_scans, memtable_bytes: apply.state_version.active.bytes(), should_trim }
}

/// Returns until when the changes in the memtable may wait; `None` if there is no reason to wait.
fn next_check(shared: &SharedState, apply: &ApplyState, bytes_before: usize) -> Option<Instant> {
    let interval = shared.config.checkpoint_interval;
    let since = apply.dirty_since?;
    if since.elapsed() < interval {
        return Some(since + interval);
    }

    let full_bytes = shared.budget(apply).checkpoint_bytes;
    let is_large = apply.state_version.totals.table_bytes_of(Table::Kv) > full_bytes as u64;
    let grows_quickly = apply.state_version.active.bytes() > bytes_before + full_bytes / CHECKS_MAX;
    (is_large && grows_quickly).then(|| runtime::now() + interval / CHECKS_PER_INTERVAL)
}
