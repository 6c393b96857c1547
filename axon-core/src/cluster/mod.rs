//! The API of a replica: start, observe, administer, stop.
//!
//! [`Cluster`] is a handle on a replica, which lives in a task of its own (`lifecycle/life.rs`). A
//! joining replica is returned before it is a member. [`Builder`] configures a replica and its
//! plug-ins, `observe` reports its status, and `administer` changes the cluster.
//!
//! Callers need no runtime, so each call enters that of the replica, in one of two ways:
//!
//! * `inner.runtime.run(future)` polls it in the caller's task, and drops it with the call.
//! * `inner.run(future)` spawns it, so it runs to its end even if the call is dropped.

mod access;
mod administer;
mod builder;
#[cfg(feature = "tcp")]
mod certificates;
mod hosts;
mod lease_access;
mod migrate;
mod observe;
mod offline;
mod seen_nodes;
mod serve;
mod settings;

pub use builder::Builder;

use crate::config::Config;
use crate::error::{Error, ErrorOutcome};
use crate::lifecycle::handle::Handle;
use crate::lifecycle::life::Phase;
use crate::local::Local;
use crate::raft::replica::StopMode;
use crate::storage::identity::DataDir;
use crate::store::Store;
use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The pause between two attempts of a call.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// A replica of a cluster, running in this process. Cheap to clone.
///
/// When the last clone and the last [`Store`] are dropped, the replica stops as after a crash:
/// nothing acknowledged is lost. Prefer [`shutdown`](Self::shutdown).
///
/// Its calls need no runtime: they also work on a plain thread ([`block_on`](crate::block_on)), and
/// when the caller's clock is paused. A future that is dropped leaves nothing half done: what it
/// has begun ends in the replica's own tasks.
#[derive(Clone)]
pub struct Cluster {
    inner: Arc<Handle>,
    local: Arc<Local>,
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = f.debug_struct("Cluster");
        text.field("name", &self.inner.config.name);
        match self.readiness() {
            Ok(()) => text.field("ready", &true),
            Err(reason) => text.field("not_ready", &reason.to_string()),
        };
        text.finish_non_exhaustive()
    }
}

impl Cluster {
    fn new(inner: Arc<Handle>) -> Self {
        Self { local: Arc::new(Local::new(inner.clone())), inner }
    }

    #[cfg(test)]
    pub(crate) fn handle(&self) -> &Handle {
        &self.inner
    }

    /// Opens a durable single replica without a network. The first call creates its cluster.
    ///
    /// Cancel safe, like [`Builder::start`].
    ///
    /// # Errors
    /// As [`Builder::start`] and [`wait_ready`](Self::wait_ready).
    pub async fn open(data_dir: impl AsRef<Path>) -> Result<Self, Error> {
        let cluster = Self::builder().data_dir(data_dir.as_ref()).init().start().await?;

        // Deleting the keys that expired while the store was closed may take several timeouts.
        let mut expiring_keys = cluster.metrics().expiring_keys;
        while let Err(error) = cluster.wait_ready(cluster.inner.config.request_timeout).await {
            let before = std::mem::replace(&mut expiring_keys, cluster.metrics().expiring_keys);
            if expiring_keys == before {
                return Err(error);
            }
        }
        Ok(cluster)
    }

    /// Checks that no earlier build of Axon wrote the data directory `path`. Every start does so;
    /// call this before you store files of your own there.
    ///
    /// # Errors
    /// [`Error::Storage`] if an earlier build wrote it. The directory is never changed.
    pub fn check_data_dir(path: &Path) -> Result<(), Error> {
        Ok(DataDir::check_format(path)?)
    }

    /// Returns the settings that the replica was started with.
    pub fn config(&self) -> &Config {
        &self.inner.config
    }

    /// Returns the store.
    pub fn store(&self) -> Store {
        Store::new(self.local.clone(), self.inner.config.request_timeout)
    }

    /// Waits until this replica has applied a change that the leader has just acknowledged.
    async fn wait_until_visible(&self) {
        // The change has succeeded, even if this replica cannot reach the leader now.
        let _ = self.read_barrier().await;
    }

    #[cfg(feature = "testing")]
    pub(crate) fn backend(&self) -> Arc<dyn crate::store::Backend> {
        self.local.clone()
    }

    /// Waits until the replica has stopped, and returns why: halted by a fault ([`Error::Halted`]),
    /// removed ([`Error::Removed`]) or shut down ([`Error::ShutDown`]).
    ///
    /// Cancel safe.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let cluster = axon_core::Cluster::open(dir.path()).await?;
    /// cluster.shutdown().await?;
    /// assert_eq!(cluster.stopped().await, axon_core::Error::ShutDown);
    /// # Ok(()) }
    /// ```
    pub async fn stopped(&self) -> Error {
        let mut phase = self.inner.phase.subscribe();
        let has_ended = |phase: &Phase| matches!(phase, Phase::Halted(_) | Phase::Stopped { .. });
        match phase.wait_for(has_ended).await.as_deref() {
            Ok(Phase::Halted(cause) | Phase::Stopped { cause, .. }) => cause.clone(),
            _ => Error::ShutDown,
        }
    }

    /// Hands over locks, elections, leadership and the vote, finishes the requests in flight,
    /// writes a checkpoint and stops. Use it both for a restart and for a scale-down.
    ///
    /// A voter waits up to 5 s for a standby to take its vote. Without one, it stays a voter.
    ///
    /// Every [`Lease`](crate::Lease) of this replica, and every guard that has one, is reported as
    /// lost first. The leases are revoked once you have dropped them, or after 250 ms. Calls that
    /// wait for a lock fail with [`Error::ShutDown`]. Detached leases, locks that were taken with an
    /// idempotency key, and the leases of remote clients are not affected.
    ///
    /// Cancel safe: the replica stops even if the future is dropped, and another call waits until
    /// it has.
    ///
    /// # Errors
    /// If the last checkpoint could not be written. Nothing acknowledged is lost then.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let cluster = axon_core::Cluster::open(dir.path()).await?;
    /// cluster.shutdown().await?;
    /// // The directory and the address are free again.
    /// let cluster = axon_core::Cluster::open(dir.path()).await?;
    /// # Ok(()) }
    /// ```
    pub async fn shutdown(&self) -> Result<(), Error> {
        self.inner.request_stop(StopMode::Orderly);
        let mut phase = self.inner.phase.subscribe();
        let has_stopped = |phase: &Phase| matches!(phase, Phase::Stopped { .. });
        match phase.wait_for(has_stopped).await.as_deref() {
            Ok(Phase::Stopped { result, .. }) => result.clone(),
            _ => Ok(()),
        }
    }

    /// Like [`shutdown`](Self::shutdown), but returns after `limit` at the latest: for a process
    /// that is killed soon after a signal to stop.
    ///
    /// Cancel safe: the replica stops even if the future is dropped.
    ///
    /// # Errors
    /// As [`shutdown`](Self::shutdown), and [`Error::Timeout`]. The replica then continues to stop
    /// in the background. Nothing acknowledged is lost if the process ends before it has.
    pub async fn shutdown_within(&self, limit: Duration) -> Result<(), Error> {
        let timed_out = Error::Timeout { waited: limit, outcome: ErrorOutcome::Unknown };
        // The block delays creating the timer until it is in the replica's runtime.
        let stopping = async { tokio::time::timeout(limit, self.shutdown()).await };
        self.inner.runtime.run(stopping).await.unwrap_or(Err(timed_out))
    }
}

#[cfg(feature = "testing")]
impl Cluster {
    /// Advances the replica's clocks of cluster time, expiry and leases. The cluster follows if
    /// this replica is the leader.
    pub(crate) fn skip_time(&self, time: Duration) {
        if let Ok(running) = self.inner.running() {
            running.replica.cluster_clock().skip(time);

            let clock = running.replica.expiry_clock();
            clock.advance_to(clock.now_millis() + time.as_millis() as u64);
        }
    }

    /// Deletes the expired keys now, if this replica is the leader.
    pub(crate) async fn delete_expired_keys(&self) {
        if let Ok(replica) = self.inner.replica() {
            self.inner.runtime().run(replica.delete_expired_keys()).await;
        }
    }

    /// Removes `key` from the row cache, for a test that changes it in the engine.
    #[doc(hidden)]
    pub fn evict(&self, key: &[u8]) {
        if let Ok(running) = self.inner.running() {
            let view = running.replica.reader().view();
            view.moment.base.cache.remove(crate::storage::Space::Kv, key);
        }
    }

    /// Returns a reference to the base of the current state. It is dead once a checkpoint has
    /// replaced that base, and nothing pins its memory and its pages.
    #[doc(hidden)]
    pub fn base(&self) -> Option<std::sync::Weak<dyn Send + Sync>> {
        let view = self.inner.running().ok()?.replica.reader().view();
        Some(Arc::downgrade(&view.moment.base) as _)
    }

    /// Stops the replica without handing anything over, and waits until its directory is free.
    ///
    /// Cancel safe.
    #[doc(hidden)]
    pub async fn kill(&self) {
        self.inner.request_stop(StopMode::Immediate);
        // Only the first request to stop counts, so this merely waits.
        let _ = self.shutdown().await;
    }
}

#[cfg(test)]
mod tests;
