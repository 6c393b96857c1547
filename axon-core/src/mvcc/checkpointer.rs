//! Writes the memtable into the engine, one checkpoint at a time, while apply continues.
//!
//! A checkpoint starts when the memtable is large, by the [timer](super::checkpoint_timer), or on
//! request:
//!
//! 1. [`begin`] freezes the memtable together with the counters of that moment.
//! 2. A task waits until this node's own log is durable up to there, and the disk has space.
//! 3. A thread writes the sorted rows in one commit, opens the new checkpoint, and drops the frozen
//!    memtable.
//!
//! These rules hold:
//!
//! * **A checkpoint commits only once the log is durable up to its position.** Raft applies entries
//!   that a majority has synced, even if this node has not yet. A state that is ahead of its own
//!   log could not be opened again.
//! * At most one checkpoint runs, and reads see the frozen memtable until its rows are in the
//!   engine.
//! * After a failed checkpoint the replica halts. The log still has what was not written.
//! * Therefore a checkpoint does not start to write while the disk may be too full for it. It is
//!   postponed until there is space, and can be cancelled meanwhile. If another program fills the disk
//!   while it writes, it waits in that write, and counts as postponed too.

use super::SharedState;
use super::apply::{ApplyState, CheckpointPhase};
use super::checkpoint::{Checkpoint, Position, Summary};
use super::memtable::Memtable;
use super::prefetch::read_ahead;
use super::row_checksums::add_checksum;
use super::scan_cache::ScanCache;
use crate::error::StorageError;
use crate::runtime::{self, Pace, lock};
use crate::storage::{Reclaim, Result, RowChange, Table, space};
use bytes::BytesMut;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How often a postponed checkpoint checks the disk space.
const SPACE_INTERVAL: Duration = Duration::from_millis(250);
/// Rows with their checksums are allocated from blocks of this size.
const ARENA_BYTES: usize = 8 << 10;

/// A frozen memtable to be written, with the counters of its state version.
pub(crate) struct CheckpointJob {
    shared: Arc<SharedState>,
    memtable: Arc<Memtable>,
    summary: Summary,
    scrub_progress: RowChange,
}

/// A handle that requests checkpoints. Cheap to clone.
#[derive(Clone)]
pub struct Checkpointer {
    pub(crate) shared: Arc<SharedState>,
}

impl Checkpointer {
    /// Writes a checkpoint of everything applied so far, and returns its position.
    ///
    /// Waits until this node's log is durable up to there. Cancel safe: the checkpoint continues by
    /// itself.
    pub async fn checkpoint_now(&self) -> Result<Position> {
        let target = self.shared.lock_apply().state_version.position.clone();
        self.shared.wait_until(|apply| self.advance_to(&target, apply)).await
    }

    /// Returns the position of the last checkpoint if it covers `target`, or the fault that
    /// prevents that. Otherwise starts a checkpoint, unless one is running, and returns `None`.
    fn advance_to(&self, target: &Position, apply: &mut ApplyState) -> Option<Result<Position>> {
        if let Err(fault) = self.shared.faults.check() {
            return Some(Err(fault));
        }
        if apply.state_version.checkpoint.position.covers(target) {
            return Some(Ok(apply.state_version.checkpoint.position.clone()));
        }

        begin(&self.shared, apply);
        None
    }

    /// Returns the position of the last checkpoint.
    pub(crate) fn position(&self) -> Position {
        self.shared.state_version().checkpoint.position.clone()
    }

    /// Reports whether the disk has space for a checkpoint now.
    pub fn has_disk_space(&self) -> bool {
        let state_version = self.shared.state_version();
        let memtable = state_version.frozen.as_ref().unwrap_or(&state_version.active);
        memtable.footprint().fits(&*self.shared.store)
    }

    /// Returns the free disk space that the checkpoints of everything applied may need.
    pub(crate) fn needed_bytes(&self) -> u64 {
        self.shared.state_version().footprint().needed_bytes()
    }

    /// Returns the size of the engine's files. Blocks on the disk.
    pub(crate) fn file_bytes(&self) -> u64 {
        self.shared.store.disk_bytes()
    }

    /// Returns the unused space inside of the engine's files.
    pub(crate) fn reusable_bytes(&self) -> u64 {
        self.shared.store.reusable_bytes()
    }

    /// Starts a checkpoint because disk space is short: only then can the log be purged, and the
    /// space of removed rows be returned. Until [`relax`](Self::relax) is called, checkpoints run
    /// at full speed and return all the space that they can. May block while a command is applied.
    pub(crate) fn hurry(&self) {
        let shared = &self.shared;
        shared.measure_free_space();
        let mut apply = shared.lock_apply();

        // Earlier checkpoints may have left garbage, even if nothing has changed since.
        let was_urgent = shared.is_urgent.swap(true, Ordering::Relaxed);
        if !was_urgent && !apply.state_version.position.is_start() {
            apply.dirty_since.get_or_insert_with(runtime::now);
        }

        begin(shared, &mut apply);
        shared.pacer.set(Pace::Full);
    }

    /// Ends the long reads whose old checkpoints take too much disk space. Blocks on the disk.
    pub(crate) fn release_costly_pins(&self) {
        self.shared.release_costly_pins();
    }

    /// Makes a checkpoint that does not fit a fault. Offline, nobody would free space for it.
    pub(crate) fn fail_on_shortage(&self) {
        self.shared.is_offline.store(true, Ordering::Relaxed);
    }

    /// Undoes [`hurry`](Self::hurry).
    pub(crate) fn relax(&self) {
        self.shared.is_urgent.store(false, Ordering::Relaxed);
    }

    /// Reports whether a checkpoint waits for disk space.
    pub fn is_postponed(&self) -> bool {
        self.shared.postponed.load(Ordering::Relaxed)
    }

    /// Cancels a waiting checkpoint and prevents new ones, because the replica stops. Returns when
    /// nothing writes to the state any more.
    pub async fn close(&self) {
        self.shared.stop_checkpoints().await;
        self.shared.checkpoint_changed.send_replace(());
    }
}

/// Starts a checkpoint if the memtable is large enough, and paces the running one and the writes.
/// Called after each batch.
pub(super) fn schedule(shared: &Arc<SharedState>, apply: &mut ApplyState) {
    let budget = shared.budget(apply);
    if apply.state_version.active.bytes() >= budget.checkpoint_bytes {
        begin(shared, apply);
    }

    lock(&shared.throttle).record(apply.state_version.active.bytes(), &budget);
    shared.pacer.set(choose_pace(shared, apply, budget.checkpoint_bytes));
}

/// Returns the pace for the running checkpoint. The next one is due when the active memtable has
/// `due_bytes`, and this one should end well before: until it does, both memtables take memory.
fn choose_pace(shared: &SharedState, apply: &ApplyState, due_bytes: usize) -> Pace {
    let interval = shared.config.checkpoint_interval;
    let has_time = apply.dirty_since.is_none_or(|since| since.elapsed() < interval);
    let bytes = apply.state_version.active.bytes();

    if shared.is_urgent.load(Ordering::Relaxed) {
        Pace::Full
    } else if bytes < due_bytes / 5 && has_time {
        Pace::Slow
    } else if bytes < due_bytes / 3 {
        Pace::Normal
    } else {
        Pace::Full
    }
}

/// Starts a checkpoint if the memtables are about to outgrow the free disk space. Returns whether
/// apply should wait for it.
///
/// The leader admits only what a majority has room for. But this replica may be in the minority, or
/// apply a long backlog at once.
pub(super) fn make_room(shared: &Arc<SharedState>, apply: &mut ApplyState) -> bool {
    let free_bytes = shared.free_bytes.load(Ordering::Relaxed);
    if !apply.state_version.footprint().takes_half_of(free_bytes) {
        return false;
    }

    begin(shared, apply);
    shared.pacer.set(Pace::Full);

    // A postponed checkpoint may wait indefinitely. Apply must not wait for it, or reads and
    // changes of membership would stall too.
    !shared.postponed.load(Ordering::Relaxed)
}

/// Starts a checkpoint, unless one is running, checkpoints are stopped, or there is nothing to
/// write.
pub(super) fn begin(shared: &Arc<SharedState>, apply: &mut ApplyState) {
    let may_begin = apply.checkpoint_phase.is_none() && !apply.checkpoints_stopped;
    let is_dirty = apply.dirty_since.is_some();
    if !may_begin || !is_dirty || shared.faults.check().is_err() {
        return;
    }

    let state_version = &mut apply.state_version;
    assert!(state_version.frozen.is_none(), "an unwritten memtable is dropped");
    assert!(
        state_version.position.covers(&state_version.checkpoint.position),
        "a checkpoint goes back"
    );

    // Freeze the active memtable, with the counters that describe exactly its last change.
    let next = Arc::new(state_version.active.successor());
    let memtable = std::mem::replace(&mut state_version.active, next);
    state_version.frozen = Some(memtable.clone());
    let summary = apply.summary();
    let scrub_progress = apply.scrub.row(summary.totals.hash);

    apply.checkpoint_phase = Some(CheckpointPhase::Waiting);
    apply.dirty_since = None;

    // The cached spans share memory with the frozen memtable, which they must not keep alive.
    apply.scan_cache = ScanCache::default();

    shared.pacer.set(Pace::Normal);
    shared.publish(apply);

    let job = CheckpointJob { shared: shared.clone(), memtable, summary, scrub_progress };
    runtime::spawn(queue_when_ready(job));
}

/// Hands `job` to the checkpoint thread once the log is durable up to its position, and the disk
/// has space for it.
async fn queue_when_ready(job: CheckpointJob) {
    let index = job.summary.position.index;
    let mut durable = job.shared.durable.clone();
    if durable.wait_for(|durable| *durable >= index).await.is_err() {
        let reason = format!("the log was closed before entry {index} was durable");
        job.shared.faults.latch(&StorageError::mismatch("the state", reason));
        return;
    }

    if !job.wait_for_space().await {
        return;
    }

    let queue = job.shared.queue.clone();
    if queue.push(job).is_err() {
        // Unreachable: the worker lives as long as a handle on its queue, and this is one.
        tracing::error!("the checkpoint worker has stopped");
    }
}

/// Records that the running checkpoint waits for disk space.
fn postpone(shared: &SharedState) {
    let was_postponed = shared.postponed.swap(true, Ordering::Relaxed);
    if !was_postponed {
        tracing::warn!("checkpoint postponed: not enough disk space");

        // Apply may be waiting for this checkpoint, and can stop now: see `make_room`.
        shared.checkpoint_changed.send_replace(());
    }
}

/// Decides whether a checkpoint that has found the disk full in a write goes on waiting. Otherwise
/// it fails, because it cannot be taken back halfway.
fn waits_in_write(shared: &SharedState) -> bool {
    if shared.is_offline.load(Ordering::Relaxed) || shared.lock_apply().checkpoints_stopped {
        return false;
    }
    postpone(shared);
    true
}

/// The work of the checkpoint thread.
pub(super) fn run_all(jobs: Vec<CheckpointJob>) {
    for job in jobs {
        job.run();
    }
}

impl CheckpointJob {
    /// Reports whether this is still the running checkpoint, and was not cancelled.
    fn is_wanted(&self, apply: &ApplyState) -> bool {
        let frozen = apply.state_version.frozen.as_ref();
        apply.checkpoint_phase.is_some()
            && frozen.is_some_and(|frozen| Arc::ptr_eq(frozen, &self.memtable))
    }

    /// Waits for disk space. Returns `false` when the checkpoint was cancelled meanwhile.
    async fn wait_for_space(&self) -> bool {
        let shared = &self.shared;
        let footprint = self.memtable.footprint();

        while !footprint.fits(&*shared.store) {
            let is_wanted = self.is_wanted(&shared.lock_apply());
            if !is_wanted {
                shared.postponed.store(false, Ordering::Relaxed);
                return false;
            }

            if shared.is_offline.load(Ordering::Relaxed) {
                // The error is about the whole state, which is deleted after the failure.
                let written_bytes =
                    shared.lock_apply().state_version.checkpoint.totals.disk_bytes();
                let needed_bytes = written_bytes + footprint.needed_bytes();
                let free_bytes = written_bytes + shared.store.free_bytes().unwrap_or_default();
                shared.faults.latch(&space::shortage(needed_bytes, free_bytes));
                return false;
            }

            postpone(shared);
            tokio::time::sleep(SPACE_INTERVAL).await;
        }

        shared.postponed.store(false, Ordering::Relaxed);
        true
    }

    /// Writes the checkpoint, unless it was cancelled. Blocks on the disk.
    fn run(self) {
        let shared = &self.shared;

        let mut apply = shared.lock_apply();
        if !self.is_wanted(&apply) {
            return;
        }
        let phase = apply.checkpoint_phase.replace(CheckpointPhase::Committing);
        assert_eq!(phase, Some(CheckpointPhase::Waiting), "two checkpoints run at once");
        lock(&shared.throttle).begin(apply.state_version.active.bytes());
        drop(apply);

        let began = runtime::now();
        let waiting = shared.clone();
        let write = || space::patiently(move || waits_in_write(&waiting), || self.write());
        let written = runtime::catch_panic("a checkpoint", write);
        shared.postponed.store(false, Ordering::Relaxed);

        match written {
            Ok(()) => lock(&shared.checkpoint_micros).record(began.elapsed().as_micros() as u64),
            // A frozen memtable that is not committed stays, so reads remain correct.
            Err(error) => shared.faults.latch(&error),
        }

        let mut apply = shared.lock_apply();
        lock(&shared.throttle).end();
        apply.checkpoint_phase = None;
        drop(apply);

        shared.measure_free_space();
        shared.checkpoint_changed.send_replace(());
    }

    /// Publishes the engine's last commit in place of the old checkpoint and the frozen memtable.
    fn switch_checkpoint(&self) -> Result<()> {
        let Self { shared, memtable, summary, .. } = self;
        let view = shared.store.view()?;
        let cache =
            shared.state_version().checkpoint.cache.successor(memtable.newest_unsorted(Table::Kv));
        let latency = shared.state_version().checkpoint.latency.clone();
        let position = summary.position.clone();
        let checkpoint = Checkpoint { view, cache, latency, position, totals: summary.totals };

        let mut apply = shared.lock_apply();
        let old_checkpoint =
            std::mem::replace(&mut apply.state_version.checkpoint, Arc::new(checkpoint));
        assert!(summary.position.covers(&old_checkpoint.position), "a checkpoint goes back");

        if let Some(frozen) = apply.state_version.frozen.take() {
            assert!(Arc::ptr_eq(&frozen, memtable), "an unwritten memtable is dropped");
            apply.freed_bytes += frozen.bytes();
        }
        shared.publish(&mut apply);
        drop(apply);

        // Not under the lock: apply must not wait while the engine closes a view.
        drop(old_checkpoint);
        shared.refresh_held_views();
        Ok(())
    }

    /// Commits the frozen memtable to the engine, and opens the result as a new checkpoint.
    fn write(&self) -> Result<()> {
        let Self { shared, summary, .. } = self;
        let Summary { position, totals, .. } = summary;

        // `queue_when_ready` has waited for this already. But a faulty leader can make the log go
        // back since then, so it is an error and not an assertion.
        let durable = *shared.durable.borrow();
        if durable < position.index {
            let index = position.index;
            let reason = format!("checkpoint at entry {index} is ahead of the log at {durable}");
            return Err(StorageError::mismatch("the state", reason));
        }

        let mut changes = Table::ALL.into_iter().flat_map(|table| self.changes(table));
        shared.store.commit(&mut changes)?;

        // Reclaim space before the new checkpoint is opened, which would keep the old files.
        let is_urgent = shared.is_urgent.load(Ordering::Relaxed);
        let has_garbage =
            shared.store.reclaim(Reclaim { live_bytes: totals.table_bytes(), is_urgent })?;

        // Only a checkpoint reclaims space. Without this, the remaining garbage would stay on the
        // disk until the next entry is applied.
        if has_garbage {
            shared.lock_apply().dirty_since.get_or_insert_with(runtime::now);
        }
        self.switch_checkpoint()?;

        // Each batch can reuse the pages of the earlier ones only if no view keeps them.
        while !shared.lock_apply().checkpoints_stopped && shared.store.merge_deferred()? {
            self.switch_checkpoint()?;
            shared.release_costly_pins();
        }
        Ok(())
    }

    /// Returns the checksummed rows of `table` in key order.
    fn changes(&self, table: Table) -> Box<dyn Iterator<Item = RowChange> + '_> {
        if table == Table::Meta {
            return Box::new(self.summary.rows().into_iter().chain([self.scrub_progress.clone()]));
        }

        let mut arena = BytesMut::with_capacity(ARENA_BYTES);
        let view = self.shared.state_version().checkpoint.view.clone();
        Box::new(read_ahead(view, table, self.memtable.newest(table)).map(move |(key, row)| {
            runtime::pause_if_paced();
            let value = row.map(|row| add_checksum(table, &key, &row, &mut arena));
            RowChange { table, key, value }
        }))
    }
}
