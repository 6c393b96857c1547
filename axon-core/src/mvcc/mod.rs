//! The state of a replica: recent changes in memory (the memtable) on top of a checkpoint in an
//! engine.
//!
//! Apply changes only memory, because a majority has the entries in its logs. Now and then a
//! checkpoint writes the changes into the engine, in one commit that also records the last entry.
//!
//! * The checkpoint at entry X and the log after X make up the whole state, at any moment and after
//!   any crash.
//! * A [`View`] shows the state after a complete apply batch, and never changes. Views never hold
//!   up apply for long.
//! * The state hash is updated with every change. A checkpoint has the hash of exactly its rows.
//! * After the first fault nothing is applied any more: the replica halts.
//!
//! The owner of the [`State`] must pass entries in order, each once, and report how far the log is
//! durable. The state needs a runtime around it ([`runtime::spawn`]).
//!
//! Reads below the compacted revision fail. A background sweep deletes the rows that only those
//! reads needed.
//!
//! To follow a write, read [`apply`], [`memtable`] and [`checkpointer`]. To follow a read, read
//! [`reader`], [`view`] and [`merge`].

mod advisory_locks;
mod applied_rows;
mod apply;
mod checkpoint;
mod checkpoint_timer;
mod checkpointer;
mod count;
mod count_cache;
mod footprint;
mod held;
mod history_reads;
mod key_value_ref;
mod memtable;
mod merge;
mod pins;
mod prefetch;
mod queue_cache;
mod queues;
mod reader;
mod renumber;
mod row_cache;
mod row_checksums;
pub(crate) mod salvage;
mod scan_cache;
mod scrub;
mod scrub_progress;
mod throttle;
pub mod transfer;
mod verify;
mod view;
pub mod watch;

pub use advisory_locks::AdvisoryLocks;
pub use checkpoint::Position;
pub(crate) use checkpoint::Summary;
pub use checkpointer::Checkpointer;
pub use count::KeyCounter;
pub(crate) use footprint::COMMIT_BYTES;
pub(crate) use held::HeldView;
pub use key_value_ref::{KeyValueRef, StoredValue};
pub(crate) use pins::Pinned;
pub use reader::StateReader;
#[cfg(feature = "testing")]
pub use row_checksums::Totals;
#[cfg(any(test, feature = "testing"))]
pub(crate) use row_checksums::edit_with_checksum;
pub use scrub::Scrub;
#[cfg(feature = "testing")]
pub use verify::scrub;
pub(crate) use view::NONE_EXPIRED;
pub use view::{HashRecord, View};

use crate::access::Access;
use crate::config::{Config, MemoryBudget};
use crate::error::StorageError;
use crate::machine::clock::Stamp;
use crate::machine::commands::{HashComparison, Outcome};
use crate::machine::deadlines::next_due_millis;
use crate::runtime::histogram::Histogram;
use crate::runtime::{self, AbortOnDrop, FaultLatch, Pacer, WorkerQueue, lock};
use crate::storage::{Result, StateStore, Table};
use crate::types::{LeaseId, LogIndex, Revision};
use apply::{ApplyState, CheckpointPhase};
use bytes::Bytes;
use checkpointer::CheckpointJob;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use throttle::Throttle;
use tokio::sync::Notify;
use tokio::sync::watch::{Receiver, Sender};
use transfer::VerifiedSnapshot;
use view::StateVersion;

/// An entry of the log, as the state needs it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateEntry {
    /// Its log index.
    pub index: LogIndex,
    /// When the leader proposed it.
    pub stamp: Stamp,
    /// Its [packed](crate::machine::commands::packed) commands; `None` for a blank or membership
    /// entry.
    pub command: Option<Bytes>,
}

/// Counters since the state was opened, and gauges.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StateMetrics {
    /// Entries applied.
    pub applied_entries: u64,
    /// The duration of each checkpoint, in microseconds.
    pub checkpoint_micros: Histogram,
    /// Current bytes of the memtables.
    pub memtable_bytes: u64,
    /// Current bytes of the checkpoint on disk.
    pub disk_bytes: u64,
}

/// The time of a scrub also depends on the number of rows, so each counts as at least this many
/// bytes.
const SCRUB_ROW_BYTES: u64 = 1 << 10;
/// The most changes of leases that wait for the lessor. Beyond that, it must read all leases again.
const LEASE_CHANGES_MAX: usize = 1_000_000;

/// A lease whose row changed, with the new row; `None`: it has ended.
pub(crate) type LeaseChange = (LeaseId, Option<Bytes>);

/// The data that all handles on the state share.
pub(crate) struct SharedState {
    store: Arc<dyn StateStore>,
    config: Arc<Config>,
    apply: Mutex<ApplyState>,
    faults: FaultLatch,
    scrubbed_at_open: bool,

    /// The view that new readers get.
    published: RwLock<HeldView>,
    /// The earlier views that slow readers still hold.
    held: Mutex<held::HeldViews>,
    pins: Mutex<pins::Pins>,
    /// The index of the last entry that can be read.
    applied: Sender<LogIndex>,
    applied_entries: AtomicU64,
    access: Sender<Arc<Access>>,
    /// The last comparison of state hashes that found a difference.
    compared: Sender<Option<HashComparison>>,
    advisory_locks: AdvisoryLocks,
    /// The published changes of leases; `None` if nobody follows them. They are not in `core`,
    /// because a long command holds that lock.
    lease_changes: Mutex<Option<Vec<LeaseChange>>>,
    leases_changed: Notify,
    /// Signals that the next deadline of a key has become earlier.
    deadline_advanced: Notify,

    /// The index up to which this node's own log is durable.
    durable: Receiver<LogIndex>,
    /// The queue of the thread that writes checkpoints.
    queue: WorkerQueue<CheckpointJob>,
    /// Fires when a checkpoint ends, is postponed or is cancelled, or a snapshot is installed.
    checkpoint_changed: Sender<()>,
    /// Sets the speed of the running checkpoint.
    pacer: Pacer,
    /// Delays writes while a checkpoint runs.
    throttle: Mutex<Throttle>,
    /// Whether a checkpoint waits for disk space.
    postponed: AtomicBool,
    /// The free disk space, as of the last checkpoint or [`Checkpointer::hurry`].
    free_bytes: AtomicU64,
    /// Whether disk space is short: see [`Checkpointer::hurry`].
    is_urgent: AtomicBool,
    /// See [`Checkpointer::fail_on_shortage`].
    is_offline: AtomicBool,
    checkpoint_micros: Mutex<Histogram>,
}

impl SharedState {
    fn lock_apply(&self) -> MutexGuard<'_, ApplyState> {
        self.apply.lock().unwrap_or_else(|poisoned| {
            // The thread that panicked may have applied half a batch.
            self.faults.latch(&StorageError::mismatch("the state", "a panic interrupted a batch"));
            poisoned.into_inner()
        })
    }

    /// Returns the limits of the memtables.
    fn budget(&self, apply: &ApplyState) -> MemoryBudget {
        self.config.memory_for(apply.state_version.totals.rows[Table::Kv.index()])
    }

    /// Makes the current state of `core` visible to readers.
    fn publish(&self, apply: &mut ApplyState) {
        // Users come first. Otherwise a reader could see data that was written after the first user
        // was added, and still believe that there are no users.
        self.publish_access(&apply.machine.access);

        let view = View {
            state_version: Arc::new(apply.state_version.clone()),
            faults: self.faults.clone(),
        };

        // The changes of leases and the view are published under one lock, so that
        // `StateReader::follow_leases` gets exactly the changes after its view.
        let mut lease_changes = lock(&self.lease_changes);
        self.queue_lease_changes(&mut lease_changes, std::mem::take(&mut apply.lease_changes));

        let next_due = |state: &StateVersion| next_due_millis(&state.metadata).unwrap_or(u64::MAX);
        let mut published = self.published.write().unwrap_or_else(PoisonError::into_inner);
        let former = std::mem::replace(&mut *published, view.into());
        drop(published);
        drop(lease_changes);

        if next_due(&apply.state_version) < next_due(&former.state_version()) {
            self.deadline_advanced.notify_one();
        }
        lock(&self.held).track(&former);
    }

    fn publish_access(&self, access: &Arc<Access>) {
        self.access.send_if_modified(|known| {
            let is_new = !Arc::ptr_eq(known, access);
            if is_new {
                *known = access.clone();
            }
            is_new
        });
    }

    /// Appends `changes` to the lessor's `queue`, if it follows them. Drops a queue that overflows.
    fn queue_lease_changes(&self, queue: &mut Option<Vec<LeaseChange>>, changes: Vec<LeaseChange>) {
        let Some(queued) = queue else { return };

        if !changes.is_empty() {
            queued.extend(changes);
            self.leases_changed.notify_one();
        }
        if queued.len() > LEASE_CHANGES_MAX {
            *queue = None;
        }
    }

    /// Returns the state that was published last.
    fn state_version(&self) -> Arc<StateVersion> {
        runtime::read_lock(&self.published).state_version()
    }

    fn measure_free_space(&self) {
        self.free_bytes.store(self.store.free_bytes().unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    fn sample_space(&self) -> pins::SpaceSample {
        let checkpoint = &self.state_version().checkpoint;
        pins::SpaceSample {
            checkpoint: checkpoint.position.index,
            state_bytes: checkpoint.totals.all_bytes(),
            free_bytes: self.free_bytes.load(Ordering::Relaxed),
        }
    }

    fn release_costly_pins(&self) {
        self.measure_free_space();
        let now = self.sample_space();
        lock(&self.pins).release_costly(now);
    }

    /// Bounds the memory and the disk space that only slow readers keep, by giving them the newest
    /// view. While disk space is short, all of them get it.
    fn refresh_held_views(&self) {
        let is_urgent = self.is_urgent.load(Ordering::Relaxed);
        let bytes_max = if is_urgent { 0 } else { self.config.memory().memtable_bytes_max };

        // Lock before taking `newest`. Otherwise a newer view could be tracked in between, and
        // refreshing it would take its readers back to an older state.
        let mut tracked = lock(&self.held);
        let newest = View { state_version: self.state_version(), faults: self.faults.clone() };
        let over_limit = tracked.over_limit(&newest.state_version, bytes_max);
        drop(tracked);

        for view in &over_limit {
            held::refresh(view, &newest);
        }
    }

    /// Calls `check` until it returns a value: at once, whenever a checkpoint changes its state,
    /// and at the first fault.
    async fn wait_until<T>(&self, mut check: impl FnMut(&mut ApplyState) -> Option<T>) -> T {
        let mut checkpoint_changed = self.checkpoint_changed.subscribe();
        let mut faults = self.faults.subscribe();

        loop {
            let found = check(&mut self.lock_apply());
            if let Some(found) = found {
                return found;
            }

            tokio::select! {
                _ = checkpoint_changed.changed() => {}
                _ = faults.changed() => {}
            }
        }
    }

    /// Prevents new checkpoints, cancels one that still waits, and waits for one that commits.
    async fn stop_checkpoints(&self) {
        self.wait_until(|apply| {
            apply.checkpoints_stopped = true;
            if apply.checkpoint_phase == Some(CheckpointPhase::Waiting) {
                apply.checkpoint_phase = None;
            }
            apply.checkpoint_phase.is_none().then_some(())
        })
        .await;
    }
}

/// The state of one replica. Its owner applies entries; everyone else reads through a
/// [`StateReader`].
pub struct State {
    shared: Arc<SharedState>,
    /// See [`serve_version`](Self::serve_version).
    service_version: Option<u32>,
    _checkpoint_timer: AbortOnDrop,
}

impl State {
    /// Opens the state in `store`. May block on the disk; must be called inside a runtime.
    ///
    /// `durable` has the last entry up to which this node's own log is durable.
    pub fn open(
        store: Arc<dyn StateStore>,
        durable: Receiver<LogIndex>,
        config: impl Into<Arc<Config>>,
    ) -> Result<Self> {
        let config = config.into();
        let view = store.view()?;

        // A small state is verified at once. A larger one is scrubbed in the background.
        let totals = Summary::read(&*view)?.unwrap_or_default().totals;
        let rows: u64 = totals.rows.iter().sum();
        let is_small = store.disk_bytes().max(rows * SCRUB_ROW_BYTES) < config.scrub_bytes_max;
        let faults = FaultLatch::default();
        if is_small && let Some(damage) = salvage::assess(&*view)? {
            if !damage.spares_current_data() {
                return Err(damage.cause);
            }
            faults.report_failed_read(&damage.cause);
        }

        let apply = ApplyState::load(view, &config)?;
        let pacer = Pacer::default();
        let view =
            View { state_version: Arc::new(apply.state_version.clone()), faults: faults.clone() };

        let shared = Arc::new(SharedState {
            store,
            config,
            published: RwLock::new(view.into()),
            held: Mutex::default(),
            pins: Mutex::default(),
            lease_changes: Mutex::default(),
            leases_changed: Notify::new(),
            deadline_advanced: Notify::new(),
            faults,
            applied: Sender::new(apply.state_version.position.index),
            access: Sender::new(apply.machine.access.clone()),
            compared: Sender::default(),
            advisory_locks: AdvisoryLocks::default(),
            checkpoint_changed: Sender::default(),
            durable,
            queue: runtime::background_worker(
                "axon-checkpoint",
                pacer.clone(),
                checkpointer::run_all,
            ),
            pacer,
            throttle: Mutex::default(),
            applied_entries: AtomicU64::new(0),
            scrubbed_at_open: is_small,
            postponed: AtomicBool::new(false),
            free_bytes: AtomicU64::new(u64::MAX),
            is_urgent: AtomicBool::new(false),
            is_offline: AtomicBool::new(false),
            checkpoint_micros: Mutex::default(),
            apply: Mutex::new(apply),
        });
        shared.measure_free_space();

        let supervisor = runtime::Supervisor::new("checkpoint timer", shared.faults.clone());
        let timer = supervisor.spawn(Box::pin(checkpoint_timer::run(Arc::downgrade(&shared))));
        Ok(Self { shared, service_version: None, _checkpoint_timer: AbortOnDrop::new(timer) })
    }

    /// From now on, makes it a fault to show readers a state whose minimum is above this `version`
    /// of the service. Such a state may have values that the service cannot read.
    pub(crate) fn serve_version(&mut self, version: Option<u32>) -> Result<()> {
        self.service_version = version;
        self.check_service_version(&self.shared.lock_apply())
    }

    fn check_service_version(&self, apply: &ApplyState) -> Result<()> {
        let minimum = apply.state_version.metadata.service_versions.minimum;
        let Some(version) = self.service_version.filter(|version| *version < minimum) else {
            return Ok(());
        };

        let fault = StorageError::ServiceTooOld { minimum, version };
        self.shared.faults.latch(&fault);
        Err(fault)
    }

    /// Applies a batch of entries, the last of which is at `position`. Returns an outcome for each
    /// command, and for each entry without one.
    ///
    /// Changes only memory. Readers see all of the batch once this has returned.
    ///
    /// # Errors
    /// The first fault, also on all later calls: the replica must halt.
    pub fn apply(&mut self, entries: &[StateEntry], position: Position) -> Result<Vec<Outcome>> {
        let shared = &self.shared;
        shared.faults.check()?;

        let mut apply = shared.lock_apply();
        let outcomes =
            runtime::catch_panic("the state machine", || apply.apply_batch(entries, position))
                .inspect_err(|error| shared.faults.latch(error))?;
        self.check_service_version(&apply)?;
        apply.dirty_since.get_or_insert_with(runtime::now);

        shared.publish(&mut apply);
        if let Some(comparison) = apply.comparison.take() {
            shared.compared.send_replace(Some(comparison));
        }
        for announced in apply.advisory_locks.drain(..) {
            shared.advisory_locks.record(announced);
        }

        // The index is announced last, so that whoever waits for it sees all of the above.
        shared.applied_entries.fetch_add(entries.len() as u64, Ordering::Relaxed);
        shared.applied.send_replace(apply.state_version.position.index);

        checkpointer::schedule(shared, &mut apply);
        Ok(outcomes)
    }

    /// Makes `revision` the last one: later commands have no effect. Only for a restore.
    pub(crate) fn stop_at(&mut self, revision: Revision) {
        self.shared.lock_apply().batch.last_revision = Some(revision);
    }

    /// Waits until the memtable can take another batch.
    ///
    /// It waits only while a checkpoint is running, and the active memtable is full or might
    /// outgrow the free disk space.
    pub async fn wait_for_capacity(&mut self) {
        let shared = &self.shared;
        let has_capacity = |apply: &mut ApplyState| {
            let is_full =
                apply.state_version.active.bytes() >= shared.budget(apply).memtable_bytes_max;

            // `make_room` starts a checkpoint if disk space is short. A full memtable has started
            // one already, unless the previous one still runs.
            let needs_room = is_full || checkpointer::make_room(shared, apply);

            // Only a running checkpoint can make room, and after a fault none will.
            let must_wait =
                needs_room && apply.checkpoint_phase.is_some() && shared.faults.check().is_ok();
            if must_wait { None } else { Some(()) }
        };
        shared.wait_until(has_capacity).await;
    }

    /// Replaces the state by a snapshot, atomically for readers.
    ///
    /// Not cancel safe: if the future is dropped, no more checkpoints are written.
    ///
    /// # Errors
    /// A snapshot that is older than the applied state is rejected, and changes nothing.
    pub async fn install(&mut self, snapshot: VerifiedSnapshot) -> Result<()> {
        let shared = &self.shared;
        shared.faults.check()?;

        let applied = self.position();
        if !snapshot.position().covers(&applied) {
            let reason = format!(
                "stale: ends at entry {}, but this replica has applied {}",
                snapshot.position().index,
                applied.index
            );
            return Err(StorageError::mismatch("the snapshot", reason));
        }

        // The rows of a checkpoint would be mixed with the snapshot's.
        shared.stop_checkpoints().await;

        let store = shared.store.clone();
        let config = shared.config.clone();
        let loaded = runtime::paced(move || {
            snapshot.install()?;
            ApplyState::load(store.view()?, &config)
        })
        .await
        .inspect_err(|error| shared.faults.latch(error))?;

        // The new core allows checkpoints again.
        let mut apply = shared.lock_apply();
        *apply = loaded;
        self.check_service_version(&apply)?;
        shared.publish(&mut apply);

        // A snapshot has no changes of leases, so whoever follows them must start over.
        *lock(&shared.lease_changes) = None;
        shared.applied.send_replace(apply.state_version.position.index);
        drop(apply);

        shared.checkpoint_changed.send_replace(());
        Ok(())
    }

    /// Returns the position of the last applied entry.
    pub fn position(&self) -> Position {
        self.shared.state_version().position.clone()
    }

    /// Returns a handle for reads.
    pub fn reader(&self) -> StateReader {
        StateReader { shared: self.shared.clone() }
    }

    /// Returns a handle for checkpoints.
    pub fn checkpointer(&self) -> Checkpointer {
        Checkpointer { shared: self.shared.clone() }
    }
}

#[cfg(test)]
mod tests;
