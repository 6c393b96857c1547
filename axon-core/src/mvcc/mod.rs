//! The state of a replica: recent changes in memory (the overlay) over a checkpoint in an engine (the
//! base).
//!
//! Apply changes only memory, because a majority has the entries in its logs. Now and then a checkpoint
//! writes the changes into the engine, in one commit that also records the last entry.
//!
//! * The base at entry X and the log after X make up the whole state, at any moment and after any
//!   crash.
//! * A view shows the state after a complete batch, and never changes. Views never hold up apply for long.
//! * The hash of the state is updated with every change. A checkpoint has the hash of exactly its rows.
//! * After the first fault nothing is applied any more: the replica halts.
//!
//! The caller must pass entries in order, each once, and report how far the log is durable. The state
//! needs a runtime around it ([`runtime::spawn`]).

mod base;
mod checkpoint;
mod count;
mod count_cache;
mod footprint;
mod held;
mod history_reads;
mod key_turns;
mod merge;
mod overlay;
mod renumber;
mod row_cache;
mod row_checksums;
mod scan_cache;
mod scrub;
mod throttle;
pub mod transfer;
mod verify;
mod view;
pub mod watch;

pub use base::Position;
pub(crate) use base::Summary;
pub use checkpoint::Checkpointer;
pub use count::KeyCounter;
pub(crate) use footprint::COMMIT_BYTES;
pub(crate) use held::HeldView;
pub use key_turns::KeyTurns;
#[cfg(feature = "testing")]
pub use row_checksums::Totals;
#[cfg(any(test, feature = "testing"))]
pub(crate) use row_checksums::reseal;
pub use scrub::Scrub;
#[cfg(feature = "testing")]
pub use verify::scrub;
pub use view::{Note, StateReader, View};

use crate::access::Access;
use crate::config::Config;
use crate::error::StorageError;
use crate::machine::clock::Stamp;
use crate::machine::commands::{AnnouncedTurn, Comparison, Outcome, packed};
use crate::machine::values::ValueChange;
use crate::machine::{Batch, Change, HashRequest, StateMachine, corrupt, decode, leases, rows};
use crate::runtime::histogram::Histogram;
use crate::runtime::{self, AbortOnDrop, FaultLatch, Pacer, WorkerQueue, lock};
use crate::storage::{Result, Space, StateStore, StateView};
use crate::types::{LeaseId, LogIndex, Revision};
use bytes::Bytes;
use checkpoint::{CheckpointJob, CheckpointPhase};
use row_checksums::RowHasher;
use scan_cache::{CommandRows, ScanCache};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use throttle::Throttle;
use tokio::sync::Notify;
use tokio::sync::watch::{Receiver, Sender};
use tokio::time::Instant;
use transfer::VerifiedSnapshot;
use view::Moment;

/// An entry of the log, as the state needs it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateEntry {
    /// Its log index.
    pub index: LogIndex,
    /// When the leader proposed it.
    pub stamp: Stamp,
    /// Its [`packed`] commands; `None` for a blank or membership entry.
    pub command: Option<Bytes>,
}

/// Counters since the state was opened, and gauges.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StateMetrics {
    /// Entries applied.
    pub applied_entries: u64,
    /// The duration of each checkpoint, in microseconds.
    pub checkpoint_micros: Histogram,
    /// Current bytes of the overlays.
    pub overlay_bytes: u64,
    /// Current bytes of the base on disk.
    pub disk_bytes: u64,
}

/// The time of a scrub depends on the number of rows, too: each counts as at least so many bytes.
const SCRUB_ROW_BYTES: u64 = 1 << 10;
/// A command that may cost this much may take longer than a task should run without yielding.
const LONG_COST: u64 = 4 << 20;
/// Notes of hashes that are stored. The leader requests them soon after the entry.
const NOTES_MAX: usize = 16;
/// Changes of leases that wait for the lessor.
const LEASE_CHANGES_MAX: usize = 1_000_000;

/// A lease whose row changed, with the new row; `None`: it has ended.
pub(crate) type LeaseChange = (LeaseId, Option<Bytes>);

/// The state that apply and checkpoints share. Its lock is never held during a write to the disk.
struct Core {
    machine: StateMachine,
    batch: Batch,
    hasher: RowHasher,
    /// The spans that commands have scanned since the last checkpoint began.
    scan_cache: ScanCache,
    /// The layers and counters now. They are published after each batch.
    moment: Moment,
    /// The comparison of hashes in this batch.
    comparison: Option<Comparison>,
    /// The turns of the entries that are applied, but not published yet.
    turns: Vec<AnnouncedTurn>,
    /// The changes of leases in this batch.
    lease_changes: Vec<LeaseChange>,
    /// When the first entry after the last freeze was applied.
    dirty_since: Option<Instant>,
    running: Option<CheckpointPhase>,
    /// Bytes of the overlays that were written since memory was last returned to the operating system.
    freed_bytes: usize,
    /// No checkpoint may begin: a snapshot is being installed, or the replica stops.
    installing: bool,
}

impl Core {
    /// Reads the state from a view of the engine, and verifies every row if `scrub` is set.
    fn load(view: Arc<dyn StateView>, scrub: bool, config: &Config) -> Result<Self> {
        let (base, machine) = base::load(view, scrub, config.memory().row_cache_bytes)?;
        Ok(Self {
            moment: Moment {
                active: Arc::default(),
                sequence: 0,
                frozen: None,
                position: base.position.clone(),
                metadata: machine.metadata.clone(),
                totals: base.totals,
                settings: machine.settings.clone(),
                quotas: machine.quotas.clone(),
                base: Arc::new(base),
                notes: Arc::default(),
                counts: Arc::default(),
            },
            machine,
            batch: Batch::default(),
            hasher: RowHasher::default(),
            scan_cache: ScanCache::default(),
            comparison: None,
            turns: Vec::new(),
            lease_changes: Vec::new(),
            dirty_since: None,
            running: None,
            freed_bytes: 0,
            installing: false,
        })
    }

    fn apply(&mut self, entries: &[StateEntry], position: Position) -> Result<Vec<Outcome>> {
        self.check_order(entries, &position)?;
        let mut outcomes = Vec::with_capacity(entries.len());
        for entry in entries {
            self.apply_entry(entry, &mut outcomes)?;
        }
        self.finish()?;
        self.moment.position = position;
        self.moment.metadata = self.machine.metadata.clone();
        self.moment.settings.clone_from(&self.machine.settings);
        self.moment.quotas = self.machine.quotas.clone();
        Ok(outcomes)
    }

    fn apply_entry(&mut self, entry: &StateEntry, outcomes: &mut Vec<Outcome>) -> Result<()> {
        let StateEntry { index, stamp, command } = entry;
        let commands = command.iter().flat_map(|entry| packed::unpack(entry)).map(Some);
        let blank = command.is_none().then_some(None);
        let mut notes_hash = false;
        for (position, command) in commands.chain(blank).enumerate() {
            let command = command.map(|command| decode(*index, command)).transpose()?;
            let is_long = command.as_ref().is_some_and(|logged| logged.allowance >= LONG_COST);
            let apply = || {
                let Self { machine, batch, moment, scan_cache, .. } = self;
                let rows = CommandRows { layers: moment.layers(), cache: scan_cache };
                batch.position = position;
                let outcome = machine.apply_decoded(&rows, batch, *index, *stamp, command);
                self.take_changes();
                outcome
            };
            // Heartbeats must go on meanwhile.
            outcomes.push(if is_long { runtime::block_in_place(apply) } else { apply() }?);
            assert!(
                self.batch.author.is_none(),
                "the author of a command is kept for the next one"
            );
            match self.batch.hash_request.take() {
                Some(HashRequest::Note) => notes_hash = true,
                Some(HashRequest::Compare(comparison)) => self.comparison = Some(comparison),
                None => {}
            }
            self.turns.extend(self.batch.turn.take());
        }
        if notes_hash { self.note_hash(*index) } else { Ok(()) }
    }

    /// Writes the rows that the state machine writes once a batch. Calling it more often is harmless.
    fn finish(&mut self) -> Result<()> {
        let Self { machine, batch, moment, .. } = self;
        machine.finish(&moment.layers(), batch)?;
        self.take_changes();
        Ok(())
    }

    /// Notes the hash as of the entry at `index`. It must be a function of the log up to that entry. So the
    /// rows that are written once a batch are written first.
    fn note_hash(&mut self, index: LogIndex) -> Result<()> {
        self.finish()?;
        let (revision, hash) = (self.machine.metadata.revision, self.moment.totals.hash);
        let notes = Arc::make_mut(&mut self.moment.notes);
        notes.push_back(Note { index, revision, hash });
        notes.drain(..notes.len().saturating_sub(NOTES_MAX));
        Ok(())
    }

    /// Checks that no entry is applied twice or skipped: this replica would differ from its peers.
    fn check_order(&self, entries: &[StateEntry], position: &Position) -> Result<()> {
        let (applied, last) = (&self.moment.position, position.index.0);
        let first = (last + 1).saturating_sub(entries.len() as u64);
        let follows = applied.is_start() || first == applied.index.0 + 1;
        let in_order = entries.iter().map(|entry| entry.index.0).eq(first..=last);
        if follows && in_order && !position.is_start() {
            return Ok(());
        }
        let (at, count) = (applied.index, entries.len());
        let reason =
            format!("cannot apply {count} entries up to {last}: the applied index is {at}");
        Err(StorageError::mismatch("the state", reason))
    }

    /// Cancels a checkpoint that does not commit yet. Returns whether none is running any more.
    fn cancel_checkpoint(&mut self) -> bool {
        self.running.take_if(|phase| *phase == CheckpointPhase::Waits);
        self.running.is_none()
    }

    fn take_changes(&mut self) {
        let Self { batch, hasher, scan_cache, moment, lease_changes, .. } = self;
        for change in batch.changes.drain(..) {
            let Change { space, ref key, ref old, ref new } = change;
            let is_history = matches!(space, Space::History | Space::Changes);
            assert!(!is_history || old.is_none() || new.is_none(), "history is rewritten");
            if let Some(old) = old {
                moment.totals.remove(hasher, space, key, old);
            }
            if let Some(new) = new {
                moment.totals.add(hasher, space, key, new);
            }

            scan_cache.update(space, key, new.as_ref());
            if space == Space::Sessions
                && let Some(lease) = leases::lease_of(key)
            {
                lease_changes.push((lease, new.clone()));
            }
            moment.sequence += 1;
            moment.active.insert(change, moment.sequence);
        }

        for ValueChange { reference, bytes } in batch.values.drain(..) {
            match bytes {
                Some(_) => moment.totals.add_value(reference),
                None => moment.totals.remove_value(reference),
            }

            let key = rows::number_key(reference.id);
            let change = Change { space: Space::Values, key, old: None, new: bytes };
            moment.sequence += 1;
            moment.active.insert(change, moment.sequence);
        }
    }
}

/// The data that all handles on the state share.
pub(crate) struct SharedState {
    store: Arc<dyn StateStore>,
    config: Arc<Config>,
    core: Mutex<Core>,
    published: RwLock<HeldView>,
    held: Mutex<held::HeldViews>,
    /// The published changes of leases; `None` if nobody follows them. Not in `core`, which a long command holds.
    lease_changes: Mutex<Option<Vec<LeaseChange>>>,
    leases_changed: Notify,
    faults: FaultLatch,
    applied: Sender<LogIndex>,
    access: Sender<Arc<Access>>,
    compared: Sender<Option<Comparison>>,
    turns: KeyTurns,
    /// Changes when a checkpoint ends, is postponed or is cancelled, or a snapshot is installed.
    ticks: Sender<()>,
    durable: Receiver<LogIndex>,
    queue: WorkerQueue<CheckpointJob>,
    pacer: Pacer,
    throttle: Mutex<Throttle>,
    applied_entries: AtomicU64,
    scrubbed_at_open: bool,
    /// A checkpoint waits for disk space.
    postponed: AtomicBool,
    /// The free disk space, as of the last checkpoint or [`Checkpointer::hurry`].
    free_bytes: AtomicU64,
    /// Disk space is short: see [`Checkpointer::hurry`].
    is_urgent: AtomicBool,
    checkpoint_micros: Mutex<Histogram>,
}

impl StateReader {
    /// Like [`view`](Self::view), for a reader who may keep it for long.
    pub(crate) fn held_view(&self) -> HeldView {
        runtime::read_lock(&self.inner.published).clone()
    }
}

impl SharedState {
    fn core(&self) -> MutexGuard<'_, Core> {
        self.core.lock().unwrap_or_else(|poisoned| {
            // The thread that panicked may have applied half a batch.
            self.faults.latch(&corrupt("apply", "a panic interrupted a batch"));
            poisoned.into_inner()
        })
    }

    fn publish(&self, core: &mut Core) {
        // First, so that nobody reads data that came with a user, and still believes that there is none.
        let access = &core.machine.access;
        self.access.send_if_modified(|known| {
            let is_new = !Arc::ptr_eq(known, access);
            if is_new {
                *known = access.clone();
            }
            is_new
        });
        let view = View { moment: Arc::new(core.moment.clone()), faults: self.faults.clone() };
        let mut followed = lock(&self.lease_changes);
        let changes = std::mem::take(&mut core.lease_changes);
        if let Some(followed) = &mut *followed
            && !changes.is_empty()
        {
            followed.extend(changes);
            self.leases_changed.notify_one();
        }
        followed.take_if(|changes| changes.len() > LEASE_CHANGES_MAX);
        let mut published = self.published.write().unwrap_or_else(PoisonError::into_inner);
        let former = std::mem::replace(&mut *published, view.into());
        drop((published, followed));
        lock(&self.held).track(&former);
    }

    fn moment(&self) -> Arc<Moment> {
        runtime::read_lock(&self.published).moment()
    }

    fn measure_free_space(&self) {
        self.free_bytes.store(self.store.free_bytes().unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// Bounds the memory and the disk space that only slow readers keep.
    fn renew_held_views(&self) {
        let is_urgent = self.is_urgent.load(Ordering::Relaxed);
        let bytes_max = if is_urgent { 0 } else { self.config.memory().overlay_bytes_max };

        // In this order, so that no tracked view is newer.
        let mut tracked = lock(&self.held);
        let newest = View { moment: self.moment(), faults: self.faults.clone() };
        let over_limit = tracked.over_limit(&newest.moment, bytes_max);
        drop(tracked);

        for view in &over_limit {
            held::renew(view, &newest);
        }
    }

    /// Calls `check` until it returns something: now, and after each checkpoint and the first fault.
    async fn wait_until<T>(&self, mut check: impl FnMut(&mut Core) -> Option<T>) -> T {
        let mut ticks = self.ticks.subscribe();
        let mut faults = self.faults.0.subscribe();
        loop {
            let found = check(&mut self.core());
            if let Some(found) = found {
                return found;
            }
            tokio::select! {
                _ = ticks.changed() => {}
                _ = faults.changed() => {}
            }
        }
    }
}

/// The state of one replica. Its owner applies entries; everyone else reads through [`StateReader`].
pub struct State {
    inner: Arc<SharedState>,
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
        let rows: u64 = Summary::read(&*view)?.unwrap_or_default().totals.rows.iter().sum();
        let scrub = store.disk_bytes().max(rows * SCRUB_ROW_BYTES) < config.scrub_bytes_max;
        let core = Core::load(view, scrub, &config)?;
        let pacer = Pacer::default();
        let faults = FaultLatch::default();
        let view = View { moment: Arc::new(core.moment.clone()), faults: faults.clone() };

        let inner = Arc::new(SharedState {
            store,
            config,
            published: RwLock::new(view.into()),
            held: Mutex::default(),
            lease_changes: Mutex::default(),
            leases_changed: Notify::new(),
            faults,
            applied: Sender::new(core.moment.position.index),
            access: Sender::new(core.machine.access.clone()),
            compared: Sender::default(),
            turns: KeyTurns::default(),
            ticks: Sender::default(),
            durable,
            queue: runtime::background_worker(
                "axon-checkpoint",
                pacer.clone(),
                |jobs: Vec<CheckpointJob>| {
                    jobs.into_iter().for_each(CheckpointJob::run);
                },
            ),
            pacer,
            throttle: Mutex::default(),
            applied_entries: AtomicU64::new(0),
            scrubbed_at_open: scrub,
            postponed: AtomicBool::new(false),
            free_bytes: AtomicU64::new(u64::MAX),
            is_urgent: AtomicBool::new(false),
            checkpoint_micros: Mutex::default(),
            core: Mutex::new(core),
        });
        inner.measure_free_space();

        let timer = inner.faults.spawn(Box::pin(checkpoint::run_timer(Arc::downgrade(&inner))));
        Ok(Self { inner, _checkpoint_timer: AbortOnDrop(timer) })
    }

    /// Applies a batch of entries, the last of which is at `position`. Returns an outcome for each command,
    /// and for each entry without one.
    ///
    /// Changes only memory. Readers see all of the batch once this has returned.
    ///
    /// # Errors
    /// The first fault, also on all later calls: the replica must halt.
    pub fn apply(&mut self, entries: &[StateEntry], position: Position) -> Result<Vec<Outcome>> {
        let inner = &self.inner;
        inner.faults.check()?;
        let mut core = inner.core();
        let outcomes = runtime::catch_panic("the state machine", || core.apply(entries, position))
            .inspect_err(|error| inner.faults.latch(error))?;
        core.dirty_since.get_or_insert_with(runtime::now);
        inner.publish(&mut core);
        if let Some(comparison) = core.comparison.take() {
            inner.compared.send_replace(Some(comparison));
        }
        for turn in core.turns.drain(..) {
            inner.turns.record(turn);
        }
        inner.applied_entries.fetch_add(entries.len() as u64, Ordering::Relaxed);
        inner.applied.send_replace(core.moment.position.index);
        checkpoint::schedule(inner, &mut core);
        Ok(outcomes)
    }

    /// Makes `revision` the last one: later commands have no effect. Only for a restore.
    pub(crate) fn stop_at(&mut self, revision: Revision) {
        self.inner.core().batch.last_revision = Some(revision);
    }

    /// Waits until the overlay can take another batch. It cannot while the previous one is still
    /// being written, and it is full or its checkpoint might not fit on the disk.
    pub async fn wait_for_capacity(&mut self) {
        let inner = &self.inner;
        let has_capacity = |core: &mut Core| {
            let is_full = core.moment.active.bytes() >= inner.config.memory().overlay_bytes_max;
            let must_wait = is_full || checkpoint::make_room(inner, core);
            (!must_wait || core.running.is_none() || inner.faults.check().is_err()).then_some(())
        };
        inner.wait_until(has_capacity).await;
    }

    /// Replaces the state by a snapshot, atomically for readers.
    ///
    /// Not cancel safe: if the future is dropped, no more checkpoints are written.
    ///
    /// # Errors
    /// A snapshot that is older than the applied state is rejected, and changes nothing.
    pub async fn install(&mut self, snapshot: VerifiedSnapshot) -> Result<()> {
        let inner = &self.inner;
        inner.faults.check()?;
        let applied = self.position();
        if !snapshot.position().covers(&applied) {
            let (at, applied) = (snapshot.position().index, applied.index);
            let reason =
                format!("stale: ends at entry {at}, but this replica has applied {applied}");
            return Err(StorageError::mismatch("the snapshot", reason));
        }
        // The rows of a checkpoint would be mixed with the snapshot's.
        let hold_checkpoints = |core: &mut Core| {
            core.installing = true;
            core.cancel_checkpoint().then_some(())
        };
        inner.wait_until(hold_checkpoints).await;
        let (store, config) = (inner.store.clone(), inner.config.clone());
        let loaded = runtime::paced(move || {
            snapshot.install()?;
            Core::load(store.view()?, false, &config)
        })
        .await
        .inspect_err(|error| inner.faults.latch(error))?;
        let mut core = inner.core();
        *core = loaded;
        inner.publish(&mut core);
        *lock(&inner.lease_changes) = None;
        inner.applied.send_replace(core.moment.position.index);
        drop(core);
        inner.ticks.send_replace(());
        Ok(())
    }

    /// Returns the position of the last applied entry.
    pub fn position(&self) -> Position {
        self.inner.moment().position.clone()
    }

    /// Returns a handle for reads.
    pub fn reader(&self) -> StateReader {
        StateReader { inner: self.inner.clone() }
    }

    /// Returns a handle for checkpoints.
    pub fn checkpointer(&self) -> Checkpointer {
        Checkpointer { inner: self.inner.clone() }
    }
}

#[cfg(test)]
mod tests;
