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
//!   postponed until there is space, and can be cancelled meanwhile.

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
    inner: Arc<SharedState>,
    memtable: Arc<Memtable>,
    summary: Summary,
    scrub_progress: RowChange,
}

/// A handle that requests checkpoints. Cheap to clone.
#[derive(Clone)]
pub struct Checkpointer {
    pub(crate) inner: Arc<SharedState>,
}

impl Checkpointer {
    /// Writes a checkpoint of everything applied so far, and returns its position.
    ///
    /// Waits until this node's log is durable up to there. Cancel safe: the checkpoint continues by
    /// itself.
    pub async fn checkpoint_now(&self) -> Result<Position> {
        let target = self.inner.core().state_version.position.clone();
        self.inner.wait_until(|core| self.advance_to(&target, core)).await
    }

    /// Returns the position of the last checkpoint if it covers `target`, or the fault that
    /// prevents that. Otherwise starts a checkpoint, unless one is running, and returns `None`.
    fn advance_to(&self, target: &Position, core: &mut ApplyState) -> Option<Result<Position>> {
        if let Err(fault) = self.inner.faults.check() {
            return Some(Err(fault));
        }
        if core.state_version.checkpoint.position.covers(target) {
            return Some(Ok(core.state_version.checkpoint.position.clone()));
        }

        begin(&self.inner, core);
        None
    }

    /// Returns the position of the last checkpoint.
    pub(crate) fn position(&self) -> Position {
        self.inner.state_version().checkpoint.position.clone()
    }

    /// Reports whether the disk has space for a checkpoint now.
    pub fn has_disk_space(&self) -> bool {
        let state_version = self.inner.state_version();
        let memtable = state_version.frozen.as_ref().unwrap_or(&state_version.active);
        memtable.footprint().fits(&*self.inner.store)
    }

    /// Returns the free disk space that the checkpoints of everything applied may need.
    pub(crate) fn needed_bytes(&self) -> u64 {
        self.inner.state_version().footprint().needed_bytes()
    }

    /// Returns the size of the engine's files. Blocks on the disk.
    pub(crate) fn file_bytes(&self) -> u64 {
        self.inner.store.disk_bytes()
    }

    /// Returns the unused space inside of the engine's files.
    pub(crate) fn reusable_bytes(&self) -> u64 {
        self.inner.store.reusable_bytes()
    }

    /// Starts a checkpoint because disk space is short: only then can the log be purged, and the
    /// space of removed rows be returned. Until [`relax`](Self::relax) is called, checkpoints run
    /// at full speed and return all the space that they can. May block while a command is applied.
    pub(crate) fn hurry(&self) {
        let inner = &self.inner;
        inner.measure_free_space();
        let mut core = inner.core();

        // Earlier checkpoints may have left garbage, even if nothing has changed since.
        let was_urgent = inner.is_urgent.swap(true, Ordering::Relaxed);
        if !was_urgent && !core.state_version.position.is_start() {
            core.dirty_since.get_or_insert_with(runtime::now);
        }

        begin(inner, &mut core);
        inner.pacer.set(Pace::Full);
    }

    /// Ends the long reads whose old checkpoints take too much disk space. Blocks on the disk.
    pub(crate) fn release_costly_pins(&self) {
        self.inner.release_costly_pins();
    }

    /// Makes a checkpoint that does not fit a fault. Offline, nobody would free space for it.
    pub(crate) fn fail_on_shortage(&self) {
        self.inner.is_offline.store(true, Ordering::Relaxed);
    }

    /// Undoes [`hurry`](Self::hurry).
    pub(crate) fn relax(&self) {
        self.inner.is_urgent.store(false, Ordering::Relaxed);
    }

    /// Reports whether a checkpoint waits for disk space.
    pub fn is_postponed(&self) -> bool {
        self.inner.postponed.load(Ordering::Relaxed)
    }

    /// Cancels a waiting checkpoint and prevents new ones, because the replica stops. Returns when
    /// nothing writes to the state any more.
    pub async fn close(&self) {
        self.inner.stop_checkpoints().await;
        self.inner.checkpoint_changed.send_replace(());
    }
}

/// Starts a checkpoint if the memtable is large enough, and paces the running one and the writes.
/// Called after each batch.
pub(super) fn schedule(inner: &Arc<SharedState>, core: &mut ApplyState) {
    let budget = inner.budget(core);
    if core.state_version.active.bytes() >= budget.checkpoint_bytes {
        begin(inner, core);
    }

    lock(&inner.throttle).record(core.state_version.active.bytes(), &budget);
    inner.pacer.set(choose_pace(inner, core, budget.checkpoint_bytes));
}

/// Returns the pace for the running checkpoint. The next one is due when the active memtable has
/// `due_bytes`, and this one should end well before: until it does, both memtables take memory.
fn choose_pace(inner: &SharedState, core: &ApplyState, due_bytes: usize) -> Pace {
    let interval = inner.config.checkpoint_interval;
    let has_time = core.dirty_since.is_none_or(|since| since.elapsed() < interval);
    let bytes = core.state_version.active.bytes();

    if inner.is_urgent.load(Ordering::Relaxed) {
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
pub(super) fn make_room(inner: &Arc<SharedState>, core: &mut ApplyState) -> bool {
    let free_bytes = inner.free_bytes.load(Ordering::Relaxed);
    if !core.state_version.footprint().takes_half_of(free_bytes) {
        return false;
    }

    begin(inner, core);
    inner.pacer.set(Pace::Full);

    // A postponed checkpoint may wait indefinitely. Apply must not wait for it, or reads and
    // changes of membership would stall too.
    !inner.postponed.load(Ordering::Relaxed)
}

/// Starts a checkpoint, unless one is running, checkpoints are stopped, or there is nothing to
/// write.
pub(super) fn begin(inner: &Arc<SharedState>, core: &mut ApplyState) {
    let may_begin = core.checkpoint_phase.is_none() && !core.checkpoints_stopped;
    let is_dirty = core.dirty_since.is_some();
    if !may_begin || !is_dirty || inner.faults.check().is_err() {
        return;
    }

    let state_version = &mut core.state_version;
    assert!(state_version.frozen.is_none(), "an unwritten memtable is dropped");
    assert!(
        state_version.position.covers(&state_version.checkpoint.position),
        "a checkpoint goes back"
    );

    // Freeze the active memtable, with the counters that describe exactly its last change.
    let next = Arc::new(state_version.active.successor());
    let memtable = std::mem::replace(&mut state_version.active, next);
    state_version.frozen = Some(memtable.clone());
    let summary = core.summary();
    let scrub_progress = core.scrub.row(summary.totals.hash);

    core.checkpoint_phase = Some(CheckpointPhase::Waiting);
    core.dirty_since = None;

    // The cached spans share memory with the frozen memtable, which they must not keep alive.
    core.scan_cache = ScanCache::default();

    inner.pacer.set(Pace::Normal);
    inner.publish(core);

    let job = CheckpointJob { inner: inner.clone(), memtable, summary, scrub_progress };
    runtime::spawn(queue_when_ready(job));
}

/// Hands `job` to the checkpoint thread once the log is durable up to its position, and the disk
/// has space for it.
async fn queue_when_ready(job: CheckpointJob) {
    let index = job.summary.position.index;
    let mut durable = job.inner.durable.clone();
    if durable.wait_for(|durable| *durable >= index).await.is_err() {
        let reason = format!("the log was closed before entry {index} was durable");
        job.inner.faults.latch(&StorageError::mismatch("the state", reason));
        return;
    }

    if !job.wait_for_space().await {
        return;
    }

    let queue = job.inner.queue.clone();
    if queue.push(job).is_err() {
        // Unreachable: the worker lives as long as a handle on its queue, and this is one.
        tracing::error!("the checkpoint worker has stopped");
    }
}

/// The work of the checkpoint thread.
pub(super) fn run_all(jobs: Vec<CheckpointJob>) {
    for job in jobs {
        job.run();
    }
}

impl CheckpointJob {
    /// Reports whether this is still the running checkpoint, and was not cancelled.
    fn is_wanted(&self, core: &ApplyState) -> bool {
        let frozen = core.state_version.frozen.as_ref();
        core.checkpoint_phase.is_some()
            && frozen.is_some_and(|frozen| Arc::ptr_eq(frozen, &self.memtable))
    }

    /// Waits for disk space. Returns `false` when the checkpoint was cancelled meanwhile.
    async fn wait_for_space(&self) -> bool {
        let inner = &self.inner;
        let footprint = self.memtable.footprint();

        while !footprint.fits(&*inner.store) {
            let is_wanted = self.is_wanted(&inner.core());
            if !is_wanted {
                inner.postponed.store(false, Ordering::Relaxed);
                return false;
            }

            if inner.is_offline.load(Ordering::Relaxed) {
                // The error is about the whole state, which is deleted after the failure.
                let written_bytes = inner.core().state_version.checkpoint.totals.disk_bytes();
                let needed_bytes = written_bytes + footprint.needed_bytes();
                let free_bytes = written_bytes + inner.store.free_bytes().unwrap_or_default();
                inner.faults.latch(&space::shortage(needed_bytes, free_bytes));
                return false;
            }

            let was_postponed = inner.postponed.swap(true, Ordering::Relaxed);
            if !was_postponed {
                tracing::warn!("checkpoint postponed: not enough disk space");

                // Apply may be waiting for this checkpoint, and can stop now: see `make_room`.
                inner.checkpoint_changed.send_replace(());
            }
            tokio::time::sleep(SPACE_INTERVAL).await;
        }

        inner.postponed.store(false, Ordering::Relaxed);
        true
    }

    /// Writes the checkpoint, unless it was cancelled. Blocks on the disk.
    fn run(self) {
        let inner = &self.inner;

        let mut core = inner.core();
        if !self.is_wanted(&core) {
            return;
        }
        core.checkpoint_phase = Some(CheckpointPhase::Committing);
        lock(&inner.throttle).begin(core.state_version.active.bytes());
        drop(core);

        let began = runtime::now();
        match runtime::catch_panic("a checkpoint", || self.write()) {
            Ok(()) => lock(&inner.checkpoint_micros).record(began.elapsed().as_micros() as u64),
            // A frozen memtable that is not committed stays, so reads remain correct.
            Err(error) => inner.faults.latch(&error),
        }

        let mut core = inner.core();
        lock(&inner.throttle).end();
        core.checkpoint_phase = None;
        drop(core);

        inner.measure_free_space();
        inner.checkpoint_changed.send_replace(());
    }

    /// Publishes the engine's last commit in place of the old checkpoint and the frozen memtable.
    fn switch_checkpoint(&self) -> Result<()> {
        let Self { inner, memtable, summary, .. } = self;
        let view = inner.store.view()?;
        let cache =
            inner.state_version().checkpoint.cache.successor(memtable.newest_unsorted(Table::Kv));
        let latency = inner.state_version().checkpoint.latency.clone();
        let position = summary.position.clone();
        let checkpoint = Checkpoint { view, cache, latency, position, totals: summary.totals };

        let mut core = inner.core();
        let old_checkpoint =
            std::mem::replace(&mut core.state_version.checkpoint, Arc::new(checkpoint));
        if let Some(frozen) = core.state_version.frozen.take() {
            core.freed_bytes += frozen.bytes();
        }
        inner.publish(&mut core);
        drop(core);

        // Not under the lock: apply must not wait while the engine closes a view.
        drop(old_checkpoint);
        inner.refresh_held_views();
        Ok(())
    }

    /// Commits the frozen memtable to the engine, and opens the result as a new checkpoint.
    fn write(&self) -> Result<()> {
        let Self { inner, summary, .. } = self;
        let Summary { position, totals, .. } = summary;

        // `queue_when_ready` has waited for this already. But a faulty leader can make the log go
        // back since then, so it is an error and not an assertion.
        let durable = *inner.durable.borrow();
        if durable < position.index {
            let index = position.index;
            let reason = format!("checkpoint at entry {index} is ahead of the log at {durable}");
            return Err(StorageError::mismatch("the state", reason));
        }

        let mut changes = Table::ALL.into_iter().flat_map(|table| self.changes(table));
        inner.store.commit(&mut changes)?;

        // Reclaim space before the new checkpoint is opened, which would keep the old files.
        let is_urgent = inner.is_urgent.load(Ordering::Relaxed);
        let has_garbage =
            inner.store.reclaim(Reclaim { live_bytes: totals.table_bytes(), is_urgent })?;

        // Only a checkpoint reclaims space. Without this, the remaining garbage would stay on the
        // disk until the next entry is applied.
        if has_garbage {
            inner.core().dirty_since.get_or_insert_with(runtime::now);
        }
        self.switch_checkpoint()?;

        // Each batch can reuse the pages of the earlier ones only if no view keeps them.
        while !inner.core().checkpoints_stopped && inner.store.merge_deferred()? {
            self.switch_checkpoint()?;
            inner.release_costly_pins();
        }
        Ok(())
    }

    /// Returns the checksummed rows of `table` in key order.
    fn changes(&self, table: Table) -> Box<dyn Iterator<Item = RowChange> + '_> {
        if table == Table::Meta {
            return Box::new(self.summary.rows().into_iter().chain([self.scrub_progress.clone()]));
        }

        let mut arena = BytesMut::with_capacity(ARENA_BYTES);
        let view = self.inner.state_version().checkpoint.view.clone();
        Box::new(read_ahead(view, table, self.memtable.newest(table)).map(move |(key, row)| {
            runtime::pause_if_paced();
            let value = row.map(|row| add_checksum(table, &key, &row, &mut arena));
            RowChange { table, key, value }
        }))
    }
}
