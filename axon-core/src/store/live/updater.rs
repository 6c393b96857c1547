//! The task that keeps a live view up to date.
//!
//! After a resync or an error it reads the whole range again. It ends only with its replica.
//!
//! Decoders and index functions are the service's code, and may be slow. So they run on threads
//! that may block, never on those that send Raft's heartbeats.

use super::{InvalidValues, LiveChange, LiveState, Update, is_final};
use crate::error::{Error, ErrorKind};
use crate::key::Key;
use crate::runtime::{self, Backoff, catch_panic};
use crate::store::{Codec, ReadConsistency, Typed, Watcher};
use crate::types::{KeyRange, KeyValue, Revision};
use crate::watch::{ProgressPrompt, WatchChange, WatchEvent};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};
use std::convert::Infallible;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;

/// How often the view hears of revisions that changed nothing in it, without asking. A barrier
/// waits that long if its request does not reach the watch, as behind a load balancer.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// The delay before the range is read again after an error.
const BACKOFF: Backoff = Backoff { min: Duration::from_millis(50), max: Duration::from_secs(1) };
/// The most events, or keys of a stream, that are handed to a blocking thread at once.
const CHUNK_MAX: usize = 64;

/// Watches `range`, and applies its changes to `view`.
pub(super) struct LiveUpdater<T, K, C> {
    pub(super) typed: Typed<T, K, C>,
    pub(super) range: KeyRange,
    pub(super) invalid_values: InvalidValues,
    pub(super) view: Arc<LiveState<T, K>>,
}

impl<T: Send + Sync + 'static, K: Key, C: Codec<T>> LiveUpdater<T, K, C> {
    /// Fills the view, and spawns the task that keeps it up to date.
    pub(super) async fn start(self: Arc<Self>) -> Result<JoinHandle<()>, Error> {
        let store = self.typed.store.clone();
        let loaded = self.load().await;

        if let Err(cause) = &loaded {
            // A replica without a leader rejects watches, but still serves local reads.
            if store.consistency != ReadConsistency::Local || cause.kind() != ErrorKind::Unavailable
            {
                return Err(cause.clone());
            }
            self.load_without_watch().await?;
            self.record_interruption(cause);
        }
        Ok(store.runtime().spawn(self.run(loaded)))
    }

    /// Reads the whole range into the view, and returns the watcher of what follows.
    async fn load(self: &Arc<Self>) -> Result<Watcher, Error> {
        let watch = self.typed.store.range(self.range.clone()).watch().with_initial_state();
        let mut watcher = watch.progress_interval(PROGRESS_INTERVAL).start().await?;

        // The initial state comes in batches, and ends with the first `Progress`.
        let mut changes = Vec::new();
        loop {
            match watcher.next().await.unwrap_or(Err(Error::ShutDown))? {
                WatchEvent::Batch { changes: part, .. } => {
                    changes.extend(self.blocking(move |this| this.decode_all(&part)).await?);
                }
                WatchEvent::Progress { revision, .. } => {
                    self.replace_content(revision, changes).await;
                    return Ok(watcher);
                }
                WatchEvent::Resync { .. } => changes.clear(),
            }
        }
    }

    async fn load_without_watch(self: &Arc<Self>) -> Result<(), Error> {
        let snapshot = self.typed.store.snapshot().await?;
        let mut parts = snapshot.range(self.range.clone()).stream().await?.try_chunks(CHUNK_MAX);

        let mut changes = Vec::new();
        while let Some(part) = parts.try_next().await.map_err(|error| error.1)? {
            let decode = move |this: &Self| -> Result<Vec<_>, Error> {
                part.iter().map(|stored| this.decode(&stored.key, Some(stored))).collect()
            };
            changes.extend(self.blocking(decode).await?);
        }
        self.replace_content(snapshot.revision(), changes).await;
        Ok(())
    }

    async fn replace_content(self: &Arc<Self>, revision: Revision, changes: Vec<LiveChange<T, K>>) {
        let update = Update { revision, changes, is_complete: true };
        self.blocking(move |this| this.view.apply(&update)).await;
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
            loaded = self.load().await;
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

    /// Applies changes until the watcher has missed some.
    async fn follow(self: &Arc<Self>, watcher: Watcher) -> Result<(), Error> {
        let mut chunks = watcher.ready_chunks(CHUNK_MAX);
        while let Some(events) = chunks.next().await {
            if self.blocking(move |this| this.apply(events)).await?.is_break() {
                return Ok(());
            }
        }
        Err(Error::ShutDown)
    }

    /// Applies `events` to the view. Breaks if the watcher has missed changes.
    fn apply(&self, events: Vec<Result<WatchEvent, Error>>) -> Result<ControlFlow<()>, Error> {
        for event in events {
            match event? {
                WatchEvent::Batch { revision, changes, .. } => {
                    let changes = self.decode_all(&changes)?;
                    self.view.apply(&Update { revision, changes, is_complete: false });
                }
                WatchEvent::Progress { revision, .. } => {
                    self.view.progress.send_modify(|progress| progress.revision = revision);
                }
                WatchEvent::Resync { .. } => return Ok(ControlFlow::Break(())),
            }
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

    fn decode_all(&self, changes: &[WatchChange]) -> Result<Vec<LiveChange<T, K>>, Error> {
        let decode = |change: &WatchChange| match change {
            WatchChange::Put { key_value, .. } => self.decode(&key_value.key, Some(key_value)),
            WatchChange::Delete { key, .. } => self.decode(key, None),
        };
        changes.iter().map(decode).collect()
    }

    /// Decodes a key and its new version, if any. The put of a lock's key counts as a removal.
    fn decode(
        &self,
        stored_key: &Bytes,
        stored: Option<&KeyValue>,
    ) -> Result<LiveChange<T, K>, Error> {
        let stored_key = stored_key.clone();
        let key = catch_decoder_panic(&stored_key, || self.typed.key_of(&stored_key));

        let value = match stored {
            Some(key_value) if !key_value.is_lock_key() => {
                let value = catch_decoder_panic(&stored_key, || self.typed.value_of(key_value));
                let value = value.map(|value| key_value.with((), Arc::new(value)));
                match &key {
                    Ok(_) if self.invalid_values == InvalidValues::Skip => Some(value),
                    Ok(_) => Some(Ok(value?)),
                    Err(invalid_key) => Some(Err(invalid_key.clone())),
                }
            }
            _ => None,
        };

        if let Some(Err(error)) = &value {
            tracing::warn!("{error}; the key is omitted from the live view");
        }
        Ok(LiveChange { stored_key, key: key.ok(), value })
    }
}

/// Runs `decode`, which calls the service's code, and turns a panic into an invalid value.
fn catch_decoder_panic<V>(
    stored_key: &Bytes,
    decode: impl FnOnce() -> Result<V, Error>,
) -> Result<V, Error> {
    match catch_panic("the decoder", || Ok(decode())) {
        Ok(decoded) => decoded,
        Err(panic) => Err(Error::stored_value(stored_key.clone(), panic.to_string())),
    }
}
