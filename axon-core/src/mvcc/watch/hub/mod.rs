//! The hub of a replica: reads what is applied, and wakes the feeds whose keys changed.
//!
//! The hub matches revisions against the watched ranges, a chunk at a time, and holds its lock only
//! while it works in memory:
//!
//! 1. [`begin`](Hub::begin) finds the first revision to match. The chunk is read without the lock.
//! 2. [`look_up`](Hub::look_up) finds the feeds that watch its keys. The watched changes are
//!    decoded without the lock.
//! 3. [`publish`](Hub::publish) marks the slots of these feeds, and wakes them.
//!
//! Feeds may come and go between these steps: see `late` and `epoch` in [`HubState`].

use super::index::{RangeIndex, WatcherId};
use super::read::{self, RevisionChunk};
use super::recent::{DecodedRevision, RECENT_BYTES_MAX, RecentRevisions};
use super::slot::Slot;
use crate::error::{Error, StorageError};
use crate::machine::rows::KeyChange;
use crate::mvcc::{StateReader, View};
use crate::runtime::{self, ScanPool};
use crate::types::{KeyRange, Revision};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Waker;
use std::time::Duration;
use tokio::sync::Notify;

/// The most watchers of a replica.
pub const WATCHERS_MAX: usize = 100_000;
/// The `retry_after` when there are too many watchers.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// Feeds that read from the state concurrently: each takes a thread that may wait for the disk.
const READS_MAX: usize = 4;
/// Slots that are marked under one lock, roughly.
const MATCHES_MAX: usize = 16 << 10;
/// The keys of a revision that has more are not looked up one by one, which would mark a feed once
/// for each key.
const LOOKED_UP_MAX: usize = 1_000;
/// Recent revisions that are searched under one lock.
const SEARCHED_MAX: usize = 256;

/// Counters since the start, and a gauge.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HubMetrics {
    /// Current watchers.
    pub watchers: u64,
    /// Changes of keys that were delivered.
    pub events: u64,
    /// `Resync` events that were delivered.
    pub resyncs: u64,
    /// Times that a watcher was woken.
    pub wakes: u64,
    /// Times that the hub checked the state for new revisions.
    pub looks: u64,
}

struct HubState {
    /// `None` once the hub is closed: a feed that is no longer polled must not keep the state open.
    reader: Option<StateReader>,
    /// Why the hub is closed.
    closed: Option<Error>,
    /// Why the replica does not learn of changes at present.
    stale: Option<Error>,
    slots: BTreeMap<WatcherId, Slot>,
    index: RangeIndex,
    last_id: u64,
    /// The number of watchers that want previous versions.
    with_previous: usize,
    recent: RecentRevisions,
    /// All revisions up to here are matched. Does not advance without watchers.
    position: Revision,
    /// The end of the chunk that is being matched; `position` when none is.
    matching: Revision,
    /// Feeds that registered while a chunk was being matched, and must read it by themselves.
    late: Vec<WatcherId>,
    /// Incremented when the first watcher registers. A chunk that was being matched for earlier
    /// watchers is then discarded.
    epoch: u64,
}

/// What a feed does next.
pub(super) enum NextAction {
    /// Deliver the feed's changes in this revision.
    Deliver(Arc<DecodedRevision>),
    /// Read the changes between these revisions from the state, both included.
    Read { from: Revision, upto: Revision },
    /// Ask again: there was no event up to here, but there may be one after it.
    Skipped(Revision),
    /// Wait to be woken; everything up to here is delivered.
    Wait(Revision),
    /// End with this error.
    Closed(Error),
}

/// Wakes the feeds of a replica when there is something to read.
pub struct Hub {
    shared: Mutex<HubState>,
    /// Notified when the first watcher registers.
    occupied: Notify,
    pub(super) reads: ScanPool,
    pub(super) events: AtomicU64,
    pub(super) resyncs: AtomicU64,
    wakes: AtomicU64,
    looks: AtomicU64,
}

impl Hub {
    /// Creates the hub for the state of `reader`. It does nothing until [`run`](Self::run).
    #[must_use]
    pub fn new(reader: StateReader) -> Arc<Self> {
        let shared = HubState {
            reader: Some(reader),
            closed: None,
            stale: None,
            slots: BTreeMap::new(),
            index: RangeIndex::default(),
            last_id: 0,
            with_previous: 0,
            recent: RecentRevisions::default(),
            position: Revision(0),
            matching: Revision(0),
            late: Vec::new(),
            epoch: 0,
        };
        Arc::new(Self {
            shared: Mutex::new(shared),
            occupied: Notify::new(),
            reads: ScanPool::new(READS_MAX),
            events: AtomicU64::new(0),
            resyncs: AtomicU64::new(0),
            wakes: AtomicU64::new(0),
            looks: AtomicU64::new(0),
        })
    }

    /// Follows the applied revisions while there are watchers. Ends all feeds when it ends or is
    /// dropped.
    pub async fn run(self: Arc<Self>) {
        let _close_on_drop = CloseOnDrop(&self);
        let Ok(reader) = self.reader() else { return };
        let mut applied = reader.applied();

        loop {
            while self.is_idle() {
                self.occupied.notified().await;
            }

            if let Err(error) = self.catch_up().await {
                return self.close(&read_error(&error));
            }

            // This returns at once if a batch was applied since the last `follow` took its view.
            if applied.changed().await.is_err() {
                return;
            }
        }
    }

    /// Matches chunks of revisions until none is left.
    async fn catch_up(self: &Arc<Self>) -> Result<(), StorageError> {
        loop {
            let hub = self.clone();
            let may_have_more = runtime::blocking(move || hub.follow()).await?;
            if !may_have_more {
                return Ok(());
            }
        }
    }

    /// Ends all feeds with `cause`. Later calls do not change the cause.
    pub fn close(&self, cause: &Error) {
        let mut shared = self.shared();
        shared.closed.get_or_insert_with(|| cause.clone());
        shared.reader = None;
        shared.recent = RecentRevisions::default();

        let wakers = shared.take_wakers();
        drop(shared);
        self.wake(wakers);
    }

    /// While there is a `cause`, rejects new feeds, and ends the others once they have delivered
    /// their changes.
    pub fn set_stale(&self, cause: Option<Error>) {
        let mut shared = self.shared();
        let becomes_stale = cause.is_some() && shared.stale.is_none();
        shared.stale = cause;

        if becomes_stale {
            let wakers = shared.take_wakers();
            drop(shared);
            self.wake(wakers);
        }
    }

    /// Returns the metrics.
    pub fn metrics(&self) -> HubMetrics {
        HubMetrics {
            watchers: self.shared().slots.len() as u64,
            events: self.events.load(Ordering::Relaxed),
            resyncs: self.resyncs.load(Ordering::Relaxed),
            wakes: self.wakes.load(Ordering::Relaxed),
            looks: self.looks.load(Ordering::Relaxed),
        }
    }

    /// Registers a feed that starts with the changes of `next`.
    pub(super) fn register(
        &self,
        range: &Arc<KeyRange>,
        next: Revision,
        with_previous: bool,
    ) -> Result<WatcherId, Error> {
        let mut shared = self.shared();
        let reader = shared.reader()?;
        if let Some(cause) = &shared.stale {
            return Err(cause.clone());
        }
        if shared.slots.len() >= WATCHERS_MAX {
            return Err(Error::overloaded(RETRY_AFTER));
        }

        // The hub has followed nothing while it had no watcher. The feed reads by itself what was
        // applied so far.
        if shared.slots.is_empty() {
            shared.restart_at(reader.view().revision());
            self.occupied.notify_one();
        }

        shared.last_id += 1;
        let id = WatcherId(shared.last_id);
        let slot = Slot::new(next, shared.matching);
        shared.slots.insert(id, slot);
        shared.index.add(id, range);
        shared.with_previous += usize::from(with_previous);

        // The chunk that is being matched was looked up without this feed.
        if shared.matching > shared.position {
            shared.late.push(id);
        }
        Ok(id)
    }

    /// Removes a feed.
    pub(super) fn unregister(&self, id: WatcherId, range: &KeyRange, with_previous: bool) {
        let mut shared = self.shared();
        let slot = shared.slots.remove(&id);
        shared.index.remove(id, range);
        shared.with_previous -= usize::from(with_previous);
        if shared.slots.is_empty() {
            shared.recent = RecentRevisions::starting_at(shared.position.next());
        }
        drop(shared);

        // Not under the lock: dropping a waker may drop its task, and with it another feed.
        drop(slot);
    }

    /// Decides what feed `id` does next, and advances its slot past what it returns or skips. If
    /// the feed must wait, `waker` wakes it.
    pub(super) fn next_action(&self, id: WatcherId, range: &KeyRange, waker: &Waker) -> NextAction {
        let mut shared = self.shared();
        let HubState { slots, recent, position, closed, stale, .. } = &mut *shared;
        if let Some(cause) = closed {
            return NextAction::Closed(cause.clone());
        }

        let slot = slots.get_mut(&id).expect("a feed has a slot until it is unregistered");
        if !slot.has_unread() {
            if let Some(cause) = stale {
                return NextAction::Closed(cause.clone());
            }

            // No revision up to the hub's position has marked this feed, so it can skip them all.
            slot.advance(*position);
            slot.park(waker);
            return NextAction::Wait(Revision(slot.next.0 - 1));
        }

        // The feed registered while a chunk was being matched, and reads that once it is published.
        let from = slot.first_unread;
        if from > *position {
            slot.park(waker);
            return NextAction::Wait(Revision(from.0 - 1));
        }

        // `recent` has only the changes that were watched when they were matched. Before
        // `matched_from`, it may lack those of this feed.
        let is_in_memory = from >= slot.matched_from && recent.covers(from);
        if !is_in_memory {
            return NextAction::Read { from, upto: *position };
        }

        // Search the recent revisions for an event, a bounded number at a time.
        let mut through = *position;
        for (searched, decoded) in recent.since(from).enumerate() {
            if searched == SEARCHED_MAX {
                through = Revision(decoded.revision.0 - 1);
                break;
            }
            if decoded.changes_in(range).next().is_some() {
                slot.advance(decoded.revision);
                return NextAction::Deliver(decoded.clone());
            }
        }

        slot.advance(through);
        NextAction::Skipped(through)
    }

    /// Records that feed `id` has read everything up to `through`.
    pub(super) fn advance(&self, id: WatcherId, through: Revision) {
        if let Some(slot) = self.shared().slots.get_mut(&id) {
            slot.advance(through);
        }
    }

    /// Returns a handle for reads, or the reason why the hub is closed.
    pub(super) fn reader(&self) -> Result<StateReader, Error> {
        self.shared().reader()
    }

    /// Matches the next chunk of revisions with the feeds. Returns whether there may be more. May
    /// block on the disk.
    fn follow(&self) -> Result<bool, StorageError> {
        self.looks.fetch_add(1, Ordering::Relaxed);
        let Ok(reader) = self.reader() else { return Ok(false) };
        let view = reader.view();

        let Some(ChunkStart { epoch, from }) = self.begin(&view) else { return Ok(false) };
        let chunk = RevisionChunk::read(&view, from)?;

        // If all feeds have left meanwhile, new ones may have come. So the caller must try again.
        let Some(matched) = self.look_up(chunk, epoch) else { return Ok(true) };

        let mut recent = RecentRevisions::starting_at(from);
        for (revision, changes) in &matched.watched {
            let with_previous = matched.with_previous;
            match read::decode(&view, *revision, changes, with_previous, RECENT_BYTES_MAX)? {
                Some(decoded) => recent.push(decoded),
                // It is too large to keep, so the feeds read everything up to here from the state.
                None => recent = RecentRevisions::starting_at(revision.next()),
            }
        }

        self.publish(recent, from, &matched);
        Ok(true)
    }

    /// Returns where the next chunk of `view` starts; `None` if there is nothing to match.
    fn begin(&self, view: &View) -> Option<ChunkStart> {
        let mut shared = self.shared();
        if shared.slots.is_empty() {
            return None;
        }

        let swept = view.swept_revision();
        let wakers = if shared.position < swept { shared.skip_to(swept) } else { Vec::new() };

        let start = ChunkStart { epoch: shared.epoch, from: shared.position.next() };
        drop(shared);
        self.wake(wakers);

        if start.from <= view.revision() { Some(start) } else { None }
    }

    /// Finds the feeds that watch keys of `chunk`; `None` when all feeds of this epoch are gone.
    fn look_up(&self, chunk: RevisionChunk, epoch: u64) -> Option<Matched> {
        let mut shared = self.shared();
        if shared.epoch != epoch || shared.slots.is_empty() {
            return None;
        }

        let mut matched = Matched {
            epoch,
            through: shared.position,
            with_previous: shared.with_previous > 0,
            watched: Vec::new(),
            matches: Vec::new(),
        };
        for (revision, changes) in chunk.revisions {
            matched.add(&shared.index, revision, changes);
            if matched.matches.len() >= MATCHES_MAX {
                break;
            }
        }

        shared.matching = matched.through;
        Some(matched)
    }

    /// Makes the matched revisions available to the feeds, and wakes them.
    fn publish(&self, recent: RecentRevisions, from: Revision, matched: &Matched) {
        let mut shared = self.shared();
        if shared.epoch != matched.epoch {
            return;
        }

        let HubState { slots, late, .. } = &mut *shared;
        let mut wakers = Vec::new();
        for &(id, revision) in &matched.matches {
            if let Some(slot) = slots.get_mut(&id) {
                wakers.extend(slot.mark_unread(revision, revision));
            }
        }

        // Late feeds have the chunk marked as unread already, and only wait for it.
        for id in late.drain(..) {
            if let Some(slot) = slots.get_mut(&id) {
                wakers.extend(slot.waker.take());
            }
        }

        shared.position = matched.through;
        shared.recent.append(recent, from);
        drop(shared);
        self.wake(wakers);
    }

    fn is_idle(&self) -> bool {
        self.shared().slots.is_empty()
    }

    fn wake(&self, wakers: Vec<Waker>) {
        self.wakes.fetch_add(wakers.len() as u64, Ordering::Relaxed);
        wakers.into_iter().for_each(Waker::wake);
    }

    fn shared(&self) -> MutexGuard<'_, HubState> {
        self.shared.lock().expect("no holder of the hub's lock panics")
    }
}

impl HubState {
    fn reader(&self) -> Result<StateReader, Error> {
        self.reader.clone().ok_or_else(|| self.closed.clone().unwrap_or(Error::ShutDown))
    }

    /// Starts again at `position`, without watchers.
    fn restart_at(&mut self, position: Revision) {
        self.epoch += 1;
        self.move_to(position);
        self.late.clear();
    }

    /// Skips the revisions that were swept before they could be matched, and marks all feeds to
    /// read them by themselves. Returns the wakers of those that wait.
    fn skip_to(&mut self, swept: Revision) -> Vec<Waker> {
        let missed = self.position.next();
        let wakers =
            self.slots.values_mut().filter_map(|slot| slot.mark_unread(missed, swept)).collect();
        self.move_to(swept);
        wakers
    }

    fn move_to(&mut self, position: Revision) {
        self.position = position;
        self.matching = position;
        self.recent = RecentRevisions::starting_at(position.next());
    }

    /// Takes the wakers of all feeds that wait.
    fn take_wakers(&mut self) -> Vec<Waker> {
        self.slots.values_mut().filter_map(|slot| slot.waker.take()).collect()
    }
}

/// Where a chunk starts.
struct ChunkStart {
    /// The epoch of the feeds for which it is matched.
    epoch: u64,
    from: Revision,
}

/// The watched changes of a chunk.
struct Matched {
    epoch: u64,
    /// The last revision that was looked up.
    through: Revision,
    /// Whether any feed wants previous versions.
    with_previous: bool,
    /// The revisions with watched changes, and those changes.
    watched: Vec<(Revision, Vec<KeyChange>)>,
    /// The feeds to mark, each with the revision.
    matches: Vec<(WatcherId, Revision)>,
}

impl Matched {
    /// Looks up the `changes` of the next revision in `index`.
    fn add(&mut self, index: &RangeIndex, revision: Revision, mut changes: Vec<KeyChange>) {
        let matches = &mut self.matches;
        let matches_before = matches.len();

        if changes.len() > LOOKED_UP_MAX {
            let keys = changes.iter().map(|change| &*change.key).collect();
            index.each_watcher_of_any(keys, |id| matches.push((id, revision)));
        } else {
            // Keep only the changes that somebody watches.
            changes.retain(|change| {
                let matches_before = matches.len();
                index.each_watcher(&change.key, |id| matches.push((id, revision)));
                matches.len() > matches_before
            });
        }

        if matches.len() > matches_before {
            self.watched.push((revision, changes));
        }
        self.through = revision;
    }
}

/// Closes the hub when its task ends or is dropped.
struct CloseOnDrop<'a>(&'a Hub);

impl Drop for CloseOnDrop<'_> {
    fn drop(&mut self) {
        self.0.close(&Error::ShutDown);
    }
}

/// Returns the error for a state that cannot be read: the replica halts.
pub(super) fn read_error(error: &StorageError) -> Error {
    if error.is_corrupt() {
        return error.clone().into();
    }
    Error::halted(error.to_string())
}

#[cfg(test)]
mod tests;
