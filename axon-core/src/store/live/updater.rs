//! The task that keeps a live view up to date.
//!
//! After a resync or an error it reads the whole range again. It ends only with its replica.
//!
//! Decoders and index functions are the service's code, and may be slow. So they run on threads
//! that may block, never on those that send Raft's heartbeats.

use super::entries::StoredBytes;
use super::state::{LiveProgress, LiveState, Update};
use super::{LiveStatus, catch_panic_for, is_final};
use crate::error::{Error, ErrorKind};
use crate::key::Key;
use crate::runtime::{self, Backoff, lock};
use crate::store::{Codec, ReadConsistency, Typed, Watcher};
use crate::types::{KeyRange, KeyValue, Revision, millis};
use crate::watch::{ProgressPrompt, WatchChange, WatchEvent};
use bytes::Bytes;
use futures_util::future::{join, join_all};
use futures_util::{FutureExt, StreamExt, TryStreamExt};
use std::convert::Infallible;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::sync::Notify;
use tokio::task::JoinHandle;

/// How often the view hears of revisions that changed nothing in it, without asking. A barrier
/// waits that long if its request does not reach the watch, as behind a load balancer.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// The delay before the range is read again after an error.
const BACKOFF: Backoff = Backoff { min: Duration::from_millis(50), max: Duration::from_secs(1) };
/// The most events, or keys of a stream, that are handed to a blocking thread at once.
const CHUNK_MAX: usize = 64;
/// How often the view looks for keys whose deadlines have passed.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(50);
/// How long the store may take to confirm that they have expired.
const EXPIRY_TIMEOUT: Duration = Duration::from_millis(250);

/// Is told how much of the range has been read.
pub(super) type OnProgress<'a> = &'a (dyn Fn(LiveStatus) + Sync);

/// Watches `range`, and applies its changes to `view`.
pub(super) struct LiveUpdater<T, K, C> {
    pub(super) typed: Typed<T, K, C>,
    pub(super) range: KeyRange,
    pub(super) view: Arc<LiveState<T, K>>,
    /// Notified when the view may lack keys that the store has.
    pub(super) reload: Notify,
}

impl<T: Send + Sync + 'static, K: Key, C: Codec<T>> LiveUpdater<T, K, C> {
    /// Fills the view, and spawns the task that keeps it up to date.
    pub(super) async fn start(
        self: Arc<Self>,
        on_progress: OnProgress<'_>,
    ) -> Result<JoinHandle<()>, Error> {
        let store = self.typed.store.clone();
        let mut loaded = self.load(on_progress).await;

        while let Err(cause) = &loaded {
            if store.consistency != ReadConsistency::Local || cause.kind() != ErrorKind::Unavailable
            {
                return Err(cause.clone());
            }

            // A replica without a leader rejects watches, but still serves local reads. One that
            // joins has no keys yet, and an empty view would claim that there are none.
            match self.load_without_watch(cause.clone(), on_progress).await {
                Ok(()) => break,
                Err(Error::NotReady { .. }) => tokio::time::sleep(BACKOFF.min).await,
                Err(error) => return Err(error),
            }
            loaded = self.load(on_progress).await;
        }
        Ok(store.runtime().spawn(join(self.clone().run(loaded), self.drop_expired()).map(drop)))
    }

    /// Reads the whole range into the view, and returns the watcher of what follows.
    async fn load(self: &Arc<Self>, on_progress: OnProgress<'_>) -> Result<Watcher, Error> {
        let current_at = runtime::wall_clock_millis();
        let watch = self.typed.store.range(self.range.clone()).watch().with_initial_state();
        let mut watcher = watch.progress_interval(PROGRESS_INTERVAL).start().await?;

        // The initial state comes in batches, and ends with the first `Progress`.
        let mut update = Update::of(Vec::new());
        loop {
            match watcher.next().await.unwrap_or(Err(Error::ShutDown))? {
                WatchEvent::Batch { revision, changes, .. } => {
                    update = self.blocking(move |this| this.decode(update, changes)).await;
                    on_progress(loading_status(&update, revision, current_at));
                }
                WatchEvent::Progress { revision, .. } => {
                    let progress = LiveProgress { revision, current_at, interrupted: None };
                    self.replace_content(update, progress).await;
                    return Ok(watcher);
                }
                WatchEvent::Resync { .. } => update = Update::of(Vec::new()),
            }
        }
    }

    async fn load_without_watch(
        self: &Arc<Self>,
        cause: Error,
        on_progress: OnProgress<'_>,
    ) -> Result<(), Error> {
        let snapshot = self.typed.store.snapshot().await?;
        let revision = snapshot.revision();

        // Nobody knows what was written after the last revision of this replica.
        let current_at = snapshot.time().await?.map_or_else(runtime::wall_clock_millis, millis);

        let keys = snapshot.range(self.range.clone()).stream().await?;
        let mut parts =
            keys.map_ok(|key_value| WatchChange::put(key_value, None)).try_chunks(CHUNK_MAX);

        let mut update = Update::of(Vec::new());
        while let Some(changes) = parts.try_next().await.map_err(|error| error.1)? {
            update = self.blocking(move |this| this.decode(update, changes)).await;
            on_progress(loading_status(&update, revision, current_at));
        }

        let progress = LiveProgress { revision, current_at, interrupted: Some(cause) };
        self.replace_content(update, progress).await;
        Ok(())
    }

    async fn replace_content(self: &Arc<Self>, update: Update<T, K>, progress: LiveProgress) {
        let update = Update { is_complete: true, ..update };
        self.blocking(move |this| this.view.apply(&mut lock(&this.view.indexes), update)).await;
        self.view.progress.send_replace(progress);
    }

    async fn blocking<R: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> R + Send + 'static,
    ) -> R {
        let this = self.clone();
        runtime::blocking(move || work(&this)).await
    }

    /// Applies all changes to the view until the replica stops.
    ///
    /// `loaded` is the result of the latest `load`. Its error is handled like one of the watch.
    async fn run(self: Arc<Self>, mut loaded: Result<Watcher, Error>) {
        let mut failures = 0;

        loop {
            let followed = match loaded {
                Ok(watcher) => {
                    failures = 0;
                    let prompt = watcher.prompt.clone();
                    tokio::select! {
                        biased;
                        never = self.prompt_for_barriers(prompt) => match never {},
                        followed = self.follow(watcher) => followed,
                    }
                }
                Err(cause) => Err(cause),
            };

            // After a resync the range is read again at once, and after an error with a backoff.
            if let Err(cause) = followed {
                self.record_interruption(&cause);
                if is_final(&cause) {
                    return;
                }

                failures += 1;
                tokio::time::sleep(BACKOFF.jittered_delay(failures)).await;
            }
            loaded = self.load(&drop).await;
        }
    }

    /// Asks for the revisions that barriers wait for, one at a time.
    async fn prompt_for_barriers(&self, prompt: ProgressPrompt) -> Infallible {
        let mut awaited = self.view.awaited.subscribe();
        loop {
            awaited.changed().await.expect("the view has the sender");
            let revision = *awaited.borrow_and_update();
            prompt.at(revision).await;
        }
    }

    /// Applies changes until the watcher has missed some, or the view must be reloaded.
    async fn follow(self: &Arc<Self>, watcher: Watcher) -> Result<(), Error> {
        let mut chunks = watcher.ready_chunks(CHUNK_MAX);
        loop {
            // A reload must not begin during an `apply`, which would then change the new content.
            let events = tokio::select! {
                biased;
                () = self.reload.notified() => return Ok(()),
                events = chunks.next() => events.ok_or(Error::ShutDown)?,
            };
            if self.blocking(move |this| this.apply(events)).await?.is_break() {
                return Ok(());
            }
        }
    }

    /// Applies `events` to the view. Breaks if the watcher has missed changes.
    fn apply(&self, events: Vec<Result<WatchEvent, Error>>) -> Result<ControlFlow<()>, Error> {
        for event in events {
            let (revision, time) = match event? {
                WatchEvent::Batch { revision, changes, time, .. } => {
                    let update = self.decode(Update::of(Vec::new()), changes);
                    self.view.apply(&mut lock(&self.view.indexes), update);
                    (revision, time)
                }
                WatchEvent::Progress { revision, .. } => (revision, None),
                WatchEvent::Resync { .. } => return Ok(ControlFlow::Break(())),
            };

            // A `Progress` has no time, because it says that there are no further changes now.
            let current_at = time.map_or_else(runtime::wall_clock_millis, millis);
            self.view.progress.send_modify(|progress| {
                progress.revision = revision;
                progress.current_at = current_at;
            });
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Publishes why the view is stale. Logs only the first of consecutive errors.
    fn record_interruption(&self, cause: &Error) {
        let was_following = self.view.progress.borrow().interrupted.is_none();
        if was_following && *cause != Error::ShutDown {
            let prefix = &self.typed.prefix;
            tracing::warn!("the live view of {prefix:?} may be stale: {cause}");
        }

        self.view.progress.send_modify(|progress| progress.interrupted = Some(cause.clone()));
    }

    /// Adds `changes` to `update`. The put of a lock's key counts as a removal.
    fn decode(&self, mut update: Update<T, K>, changes: Vec<WatchChange>) -> Update<T, K> {
        for change in changes {
            let (stored_key, stored): (Bytes, Option<KeyValue>) = match change {
                WatchChange::Put { key_value, .. } => {
                    (key_value.key.clone(), Some(key_value).filter(|stored| !stored.is_lock_key()))
                }
                WatchChange::Delete { key, .. } => (key, None),
            };

            let named = || stored_key.clone();
            let entry = stored.map(|stored| {
                let value = catch_panic_for(named, "the decoder", || self.typed.value_of(&stored));
                stored
                    .with(StoredBytes(stored.size() as u64), value.map(Arc::new).map_err(Box::new))
            });
            match catch_panic_for(named, "the decoder", || self.typed.key_of(&stored_key)) {
                Ok(key) => {
                    if let Some(entry) = &entry {
                        update.stored_keys += 1;
                        update.stored_bytes += entry.key.0;
                    }
                    update.changes.push((key, entry));
                }
                Err(error) => update.foreign.push((stored_key, entry.map(|_| error))),
            }
        }
        update
    }

    /// Removes the expired keys whose deletes do not arrive, as on a replica that is cut off.
    ///
    /// This machine's wall clock may be ahead, so it only chooses the keys to ask for. The store's
    /// own clock decides, in a local read. If the store is silent, the wall clock has to do.
    async fn drop_expired(self: Arc<Self>) -> Infallible {
        let store =
            self.typed.store.with_consistency(ReadConsistency::Local).with_timeout(EXPIRY_TIMEOUT);
        loop {
            let progress = self.view.progress.subscribe();
            let mut overdue = self.overdue(CHUNK_MAX);
            let reads = overdue.iter().map(|(_, key)| store.get(self.typed.stored_key(key)));
            let mut reads = join_all(reads).await;

            let is_following =
                progress.has_changed().unwrap_or(false) && progress.borrow().interrupted.is_none();
            if !is_following && reads.iter().any(Result::is_err) {
                overdue = self.overdue(usize::MAX);
                self.reload.notify_one();
            } else {
                let mut reads = reads.drain(..);
                overdue.retain(|_| reads.next() == Some(Ok(None)));
            }

            if overdue.is_empty() {
                tokio::time::sleep(EXPIRY_INTERVAL).await;
            } else {
                self.blocking(move |this| this.remove(overdue)).await;
            }
        }
    }

    /// Returns the first `limit` keys whose deadlines have passed.
    fn overdue(&self, limit: usize) -> Vec<(SystemTime, K)> {
        let now = UNIX_EPOCH + Duration::from_millis(runtime::wall_clock_millis());
        let content = self.view.read();
        content
            .deadlines
            .iter()
            .take_while(|(deadline, _)| *deadline <= now)
            .take(limit)
            .cloned()
            .collect()
    }

    /// Removes those of the `expired` keys that have not got a new deadline meanwhile.
    fn remove(&self, mut expired: Vec<(SystemTime, K)>) {
        let mut indexes = lock(&self.view.indexes);
        expired.retain(|deadline| self.view.read().deadlines.contains(deadline));

        let removals = expired.into_iter().map(|(_, key)| (key, None));
        self.view.apply(&mut indexes, Update::of(removals.collect()));
        self.view.progress.send_modify(|_| {});
    }
}

/// Returns the status of a view that has read `update` so far.
fn loading_status<T, K>(update: &Update<T, K>, revision: Revision, current_at: u64) -> LiveStatus {
    LiveStatus::new(update.stored_keys, update.stored_bytes, revision, current_at)
}
