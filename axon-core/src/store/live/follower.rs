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
use futures_util::StreamExt;
use std::sync::Arc;
use std::time::Duration;

/// How long a barrier waits for a revision that changed nothing in the view.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// The pause before the range is read again after an error. It doubles with each one.
const RETRY_INTERVAL_MIN: Duration = Duration::from_millis(50);
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(1);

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

            if let Err(cause) = followed {
                self.interrupt(&cause);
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

    fn interrupt(&self, cause: &Error) {
        let was_following = self.view.progress.borrow().interrupted.is_none();
        if was_following && *cause != Error::ShutDown {
            let prefix = &self.typed.prefix;
            tracing::warn!("the live view of {prefix:?} may be stale: {cause}");
        }
        self.view.progress.send_modify(|progress| progress.interrupted = Some(cause.clone()));
    }

    fn decode(&self, change: &WatchChange) -> LiveChange<T, K> {
        let stored_key = change.key().clone();
        let panicked = |panic| Error::Value { key: stored_key.clone(), reason: format!("{panic}") };

        let key = catch_panic("the decoder", || Ok(self.typed.key_of(&stored_key)));
        let key = key.unwrap_or_else(|panic| Err(panicked(panic)));

        let value = match change {
            WatchChange::Put { key_value, .. } if !key_value.is_place() => {
                let value =
                    catch_panic("the decoder", || Ok(Typed::<T, K, C>::value_of(key_value)));
                let value = value.unwrap_or_else(|panic| Err(panicked(panic)));
                Some(key.as_ref().map_err(Error::clone).and(value).map(Arc::new))
            }
            _ => None,
        };

        if let Some(Err(error)) = &value {
            tracing::warn!("{error}; the live view leaves the key out");
        }
        LiveChange { stored_key, key: key.ok(), value }
    }
}
