//! [`Registration`]: a key that exists while its process runs, also after an outage.
//!
//! A task keeps a lease, and watches the key. If the handle loses the lease, the task first tries
//! to renew the same one: time without a quorum does not count in the cluster, so the key has
//! usually never gone away.

use super::lease_keeper::keepalive_calls;
use super::{Expect, Lease, Store};
use crate::error::{Error, ErrorKind, Rejection};
use crate::runtime::{self, AbortOnDrop, Backoff, lock};
use crate::types::{KeyRange, key_bytes};
use crate::watch::{WatchChange, WatchEvent};
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use std::convert::Infallible;
use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::broadcast::{self, error::RecvError};
use tokio::time::{Instant, sleep};

/// The delay after an attempt that failed.
const BACKOFF: Backoff =
    Backoff { min: Duration::from_millis(50), max: Duration::from_millis(250) };
/// The most events that wait for a slow reader.
const EVENTS_MAX: usize = 64;

/// A key that exists for as long as this process holds it. Created by [`Store::register`].
///
/// * If the process dies, [hangs](Lease) or is cut off, the key is deleted after its time to live.
/// * If the key was deleted while the process still holds the registration, it is stored again as
///   soon as the cluster can be reached. [`events`](Self::events) reports each such gap.
/// * To change the value, keep the key's lease, as [`Typed::update`](super::Typed::update) and
///   [`Expiry::Keep`](super::Expiry::Keep) do. After a gap, the key comes back with that value.
///   While the key is absent, they store nothing.
/// * Any other put replaces the key, which then no longer belongs to the registration. The key is
///   stored again once it is deleted.
/// * Dropping the registration, or shutting its replica down, deletes the key.
///
/// A registration excludes nobody. For that, use [`Store::lock`] or [`Store::election`].
#[must_use = "dropping the registration deletes its key"]
pub struct Registration {
    key: Bytes,
    state: Arc<Mutex<RegistrationState>>,
    events: broadcast::Receiver<RegistrationEvent>,
    keeper: AbortOnDrop,
}

/// The start or the end of a gap in a [`Registration`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum RegistrationEvent {
    /// The key is gone, or may be. Others may take this process for dead.
    #[non_exhaustive]
    Lost {
        /// Why, for people. Its wording may change.
        reason: String,
    },
    /// The key exists again.
    #[non_exhaustive]
    Restored {
        /// The time since the loss was noticed.
        gap: Duration,
        /// Whether the key had to be stored again. If not, it has existed all the time.
        was_deleted: bool,
    },
}

struct RegistrationState {
    /// `None` once the registration has ended.
    lease: Option<Lease>,
    gap: Option<Gap>,
}

struct Gap {
    since: Instant,
    was_deleted: bool,
}

impl Store {
    /// Stores `value` under `key` for as long as this process holds the returned [`Registration`].
    /// If the process dies, the key is deleted after `ttl` (at least 1 s).
    ///
    /// Unlike a key with a [`lease`](Self::lease), it comes back after an outage. A client needs
    /// the permissions to read and to write the key.
    ///
    /// Not cancel safe: if the future is dropped, the key may exist until `ttl` has passed.
    ///
    /// # Errors
    /// As [`lease`](Self::lease), [`put`](Self::put) and [`get`](Self::get).
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// let ttl = std::time::Duration::from_secs(10);
    /// let registration = store.register("workers/1", "10.0.0.7", ttl).await?;
    /// assert!(store.get("workers/1").await?.is_some());
    ///
    /// registration.deregister().await?;
    /// assert!(store.get("workers/1").await?.is_none());
    /// # Ok(()) }
    /// ```
    pub async fn register(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
        ttl: Duration,
    ) -> Result<Registration, Error> {
        let store = self.for_caller().for_inner_calls();
        let key = key_bytes(key);
        let value = value.into();

        let attempt = || async {
            // Without the permission to read the key, a loss would go unnoticed.
            store.get(&key).await?;
            let lease = store.new_lease(ttl).await?;
            let put = store.put(&key, value.clone()).lease(&lease);
            put.await.map_err(Error::of_idempotent_call)?;
            Ok(lease)
        };
        let lease = self.runtime().run(store.until_available(attempt)).await?;

        let state = RegistrationState { lease: Some(lease.clone()), gap: None };
        let state = Arc::new(Mutex::new(state));
        let (sender, events) = broadcast::channel(EVENTS_MAX);
        let keeper =
            Keeper { store, key: key.clone(), value, state: state.clone(), events: sender };
        let keeper = AbortOnDrop::new(self.runtime().spawn(keeper.run(lease)));
        Ok(Registration { key, state, events, keeper })
    }
}

impl Registration {
    /// Returns the key.
    #[must_use]
    pub fn key(&self) -> &Bytes {
        &self.key
    }

    /// Reports whether the key is registered now, as far as this process knows.
    #[must_use]
    pub fn is_registered(&self) -> bool {
        let state = lock(&self.state);
        state.gap.is_none() && state.lease.as_ref().is_some_and(|lease| !lease.is_lost())
    }

    /// Returns a stream of the losses and restorations from now on. It ends with the registration
    /// or its replica. A reader that falls behind by more than 64 events misses the oldest.
    #[must_use]
    pub fn events(&self) -> BoxStream<'static, RegistrationEvent> {
        Box::pin(stream::unfold(self.events.resubscribe(), async |mut events| {
            loop {
                match events.recv().await {
                    Ok(event) => return Some((event, events)),
                    Err(RecvError::Lagged(_)) => {}
                    Err(RecvError::Closed) => return None,
                }
            }
        }))
    }

    /// Ends the registration, and returns once its key is deleted, unless it was replaced.
    ///
    /// Cancel safe: if the future is dropped, the key is deleted in the background.
    ///
    /// # Errors
    /// As [`Store::put`]. The key is then deleted in the background, or after its time to live.
    pub async fn deregister(self) -> Result<(), Error> {
        // Wait for the task to end, or it might store the key again with a new lease.
        let mut events = self.events();
        self.keeper.abort();
        while events.next().await.is_some() {}

        let lease = lock(&self.state).lease.take();
        match lease {
            Some(lease) => lease.revoke().await,
            None => Ok(()),
        }
    }
}

impl fmt::Debug for Registration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Registration")
            .field("key", &self.key)
            .field("is_registered", &self.is_registered())
            .finish_non_exhaustive()
    }
}

/// The task of a registration.
struct Keeper {
    store: Store,
    key: Bytes,
    value: Bytes,
    state: Arc<Mutex<RegistrationState>>,
    events: broadcast::Sender<RegistrationEvent>,
}

impl Keeper {
    /// Keeps the key registered until the replica stops.
    async fn run(mut self, mut lease: Lease) {
        loop {
            tokio::select! {
                biased;
                () = lease.lost() => {}
                never = self.hold_key(&lease) => match never {},
            }
            self.begin_gap(match lease.loss() {
                Some(loss) => format!("lost its lease {}: {loss}", lease.id()),
                None => Error::ShutDown.to_string(),
            });

            let next = self.regain(&lease).await;
            lock(&self.state).lease.clone_from(&next);
            let Some(next) = next else { return };

            // The old handle may be of the same lease, so it must not revoke it.
            let _ = std::mem::replace(&mut lease, next).detach();
        }
    }

    /// Returns a new handle of the `lost` lease, or else a new lease; `None` if the replica or
    /// the service's runtime stops.
    async fn regain(&self, lost: &Lease) -> Option<Lease> {
        let leases = keepalive_calls(&self.store, lost.ttl());
        let mut failures = 0;
        loop {
            // A service that hangs must stay away.
            self.store.check_not_shutting_down().ok()?;
            self.store.probe_host().await.ok()?;

            let regained = match self.store.resume_lease(&leases, lost.id(), lost.ttl()).await {
                Err(Error::Rejected(Rejection::LeaseNotFound { .. })) => {
                    self.store.new_lease(lost.ttl()).await
                }
                resumed => resumed,
            };

            match regained {
                Ok(lease) => return Some(lease),
                Err(error) if error.kind() == ErrorKind::Stopped => return None,
                Err(error) => self.back_off(&mut failures, &error).await,
            }
        }
    }

    /// Stores the key with `lease` whenever it is absent.
    async fn hold_key(&mut self, lease: &Lease) -> Infallible {
        let mut failures = 0;
        loop {
            match self.check_key(lease).await {
                Ok(()) => failures = 0,
                Err(Error::Rejected(Rejection::LeaseNotFound { .. })) => {
                    lease.mark_ended();
                    return std::future::pending().await;
                }
                Err(error) => self.back_off(&mut failures, &error).await,
            }
        }
    }

    /// Stores the key if it is absent. Otherwise waits until it may have changed.
    async fn check_key(&mut self, lease: &Lease) -> Result<(), Error> {
        let page = self.store.range(KeyRange::key(&self.key)).page().await?;

        match page.items.first() {
            Some(found) if found.lease == Some(lease.id()) => {
                self.value = found.value.clone();
                self.end_gap();
            }
            Some(_) => self.begin_gap("another writer has replaced the key".into()),
            None => {
                self.begin_gap("the key was deleted".into());
                if let Some(gap) = &mut lock(&self.state).gap {
                    gap.was_deleted = true;
                }
                let put = self.store.put_if(&self.key, Expect::Absent, self.value.clone());
                return put.lease(lease).await.map(drop);
            }
        }

        // A read could miss a new value that is deleted right afterwards.
        let mut watcher = self.store.watch(&self.key).from(page.revision.next()).start().await?;
        loop {
            match &watcher.next().await.ok_or(Error::ShutDown)?? {
                WatchEvent::Progress { .. } => {}
                WatchEvent::Batch { changes, .. }
                    if let [WatchChange::Put { key_value, .. }] = &changes[..]
                        && key_value.lease == Some(lease.id())
                        && lock(&self.state).gap.is_none() =>
                {
                    self.value = key_value.value.clone();
                }
                _ => return Ok(()),
            }
        }
    }

    /// Pauses after a failure. Logs the first of a series, unless it may pass by itself.
    async fn back_off(&self, failures: &mut u32, error: &Error) {
        let is_expected = error.is_transient() || error.kind() == ErrorKind::Stopped;
        if *failures == 0 && !is_expected {
            tracing::warn!("cannot maintain a registration: {error}");
        }

        *failures = failures.saturating_add(1);
        sleep(BACKOFF.jittered_delay(*failures)).await;
    }

    fn begin_gap(&self, reason: String) {
        let mut state = lock(&self.state);
        if state.gap.is_none() {
            state.gap = Some(Gap { since: runtime::now(), was_deleted: false });
            if self.store.check_not_shutting_down().is_ok() {
                tracing::warn!(key = ?self.key, "a registration is interrupted: {reason}");
            }

            // Nobody may be listening.
            let _ = self.events.send(RegistrationEvent::Lost { reason });
        }
    }

    fn end_gap(&self) {
        let Some(Gap { since, was_deleted }) = lock(&self.state).gap.take() else { return };

        let gap = since.elapsed();
        tracing::info!(key = ?self.key, ?gap, was_deleted, "a registration is restored");
        let _ = self.events.send(RegistrationEvent::Restored { gap, was_deleted });
    }
}
