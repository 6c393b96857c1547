//! The task that keeps a live view up to date.
//!
//! After a resync or an error it reads the whole range again. It ends only with its replica.

use super::{LiveChange, LiveState, Update, is_final};
use crate::error::Error;
use crate::key::Key;
use crate::runtime::{self, catch_panic};
use crate::store::{Codec, Typed, Watcher};
use crate::types::KeyRange;
use crate::watch::{WatchChange, WatchEvent};
use bytes::Bytes;
use futures_util::StreamExt;
use std::sync::Arc;
use std::time::Duration;

/// How long a barrier waits for a revision that changed nothing in the view.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// The pause before the range is read again after an error. It doubles with each further error.
const RETRY_INTERVAL_MIN: Duration = Duration::from_millis(50);
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// Watches `range`, and applies its changes to `view`.
pub(super) struct Follower<T, K, C> {
    pub(super) typed: Typed<T, K, C>,
    pub(super) range: KeyRange,
    pub(super) view: Arc<LiveState<T, K>>,
}

impl<T: Send + Sync + 'static, K: Key, C: Codec<T>> Follower<T, K, C> {
    /// Reads the whole range into the view, and returns the watcher of what follows.
    pub(super) async fn load(&self) -> Result<Watcher, Error> {
        let watch = self.typed.store.range(self.range.clone()).watch().with_initial_state();
        let mut watcher = watch.progress_interval(PROGRESS_INTERVAL).start().await?;

        // The initial state comes in batches, and ends with the first `Progress`.
        let mut changes = Vec::new();
        loop {
            match watcher.next().await.unwrap_or(Err(Error::ShutDown))? {
                WatchEvent::Batch { changes: part, .. } => {
                    changes.extend(part.iter().map(|change| self.decode(change)));
                }
                WatchEvent::Progress(revision) => {
                    self.view.apply(&Update { revision, changes, is_complete: true });
                    return Ok(watcher);
                }
                WatchEvent::Resync { .. } => changes.clear(),
            }
        }
    }

    /// Applies all changes to the view until the replica stops.
    pub(super) async fn run(self, watcher: Watcher) {
        // The result of the latest `load`. Its error is handled like one of the watch.
        let mut loaded = Ok(watcher);
        let mut pause = RETRY_INTERVAL_MIN;

        loop {
            let followed = match loaded {
                Ok(watcher) => {
                    pause = RETRY_INTERVAL_MIN;
                    self.follow(watcher).await
                }
                Err(cause) => Err(cause),
            };

            // After a resync the range is read again at once, and after an error with a backoff.
            if let Err(cause) = followed {
                self.record_interruption(&cause);
                if is_final(&cause) {
                    return;
                }

                tokio::time::sleep(pause / 2 + runtime::jitter(pause)).await;
                pause = (pause * 2).min(RETRY_INTERVAL_MAX);
            }
            loaded = self.load().await;
        }
    }

    /// Applies changes until the watcher has missed some.
    async fn follow(&self, mut watcher: Watcher) -> Result<(), Error> {
        loop {
            match watcher.next().await.unwrap_or(Err(Error::ShutDown))? {
                WatchEvent::Batch { revision, changes, .. } => {
                    let changes = changes.iter().map(|change| self.decode(change)).collect();
                    self.view.apply(&Update { revision, changes, is_complete: false });
                }
                WatchEvent::Progress(revision) => {
                    self.view.progress.send_modify(|progress| progress.revision = revision);
                }
                WatchEvent::Resync { .. } => return Ok(()),
            }
        }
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

    /// Decodes the key and the value of `change`. The put of a lock's key counts as a removal.
    fn decode(&self, change: &WatchChange) -> LiveChange<T, K> {
        let stored_key = change.key().clone();
        let key = catch_decoder_panic(&stored_key, || self.typed.key_of(&stored_key));

        let value = match change {
            WatchChange::Put { key_value, .. } if !key_value.is_place() => {
                let value =
                    catch_decoder_panic(&stored_key, || Typed::<T, K, C>::value_of(key_value));
                match &key {
                    Ok(_) => Some(value.map(Arc::new)),
                    Err(invalid_key) => Some(Err(invalid_key.clone())),
                }
            }
            _ => None,
        };

        if let Some(Err(error)) = &value {
            tracing::warn!("{error}; the live view leaves the key out");
        }
        LiveChange { stored_key, key: key.ok(), value }
    }
}

/// Runs `decode`, which calls the service's code, and turns a panic into an invalid value.
fn catch_decoder_panic<V>(
    stored_key: &Bytes,
    decode: impl FnOnce() -> Result<V, Error>,
) -> Result<V, Error> {
    match catch_panic("the decoder", || Ok(decode())) {
        Ok(decoded) => decoded,
        Err(panic) => Err(Error::Value { key: stored_key.clone(), reason: panic.to_string() }),
    }
}
