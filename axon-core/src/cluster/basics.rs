//! The calls that every service makes: open a replica, get its store, and stop it.

use super::Cluster;
use crate::config::Config;
use crate::error::{Error, ErrorOutcome};
use crate::lifecycle::life::ReplicaPhase;
use crate::replica::StopMode;
use crate::replica::expiry::keys;
use crate::store::Store;
use std::path::Path;
use std::time::Duration;

impl Cluster {
    /// Opens a durable single replica without a network. The first call creates its cluster.
    ///
    /// Cancel safe, like [`start`](super::Builder::start).
    ///
    /// # Errors
    /// As [`start`](super::Builder::start) and [`wait_ready`](Self::wait_ready).
    pub async fn open(data_dir: impl AsRef<Path>) -> Result<Self, Error> {
        let cluster = Self::builder().data_dir(data_dir.as_ref()).init().start().await?;

        // Deleting the keys that expired while the store was closed may take several timeouts, and
        // so may the wait for a clock that is behind.
        let mut expiring_keys = cluster.metrics().expiring_keys;
        let mut is_waiting = false;
        while let Err(error) = cluster.wait_ready(cluster.inner.config.request_timeout).await {
            let had_keys = std::mem::replace(&mut expiring_keys, cluster.metrics().expiring_keys);
            let was_waiting = is_waiting;
            let context = &cluster.inner.replica()?.context;
            is_waiting = context.raft.is_leader() && keys::is_waiting_for_clock(context);

            if expiring_keys == had_keys && !was_waiting && !is_waiting {
                return Err(error);
            }
        }
        Ok(cluster)
    }

    /// Returns the store.
    pub fn store(&self) -> Store {
        Store::new(self.local.clone(), self.inner.config.request_timeout)
    }

    /// Hands over locks, elections, leadership and the vote, finishes the requests in flight,
    /// writes a checkpoint and stops. Use it both for a restart and for a scale-down.
    ///
    /// This usually takes less than a second. A voter waits up to 20 s for a standby to take its
    /// vote, for example during a network outage. If there is no standby, or all are shutting down
    /// too, it stays a voter and does not wait.
    ///
    /// Every [`Lease`](crate::Lease) of this replica, and every guard that has one, is reported as
    /// lost first. A lease is revoked if you drop it within a second, and otherwise expires. Calls
    /// that wait for a lock fail with [`Error::ShutDown`]. Detached leases, locks that were taken
    /// with an idempotency key, and the leases of remote clients are not affected.
    ///
    /// Cancel safe: the replica stops even if the future is dropped, and another call waits until
    /// it has.
    ///
    /// # Errors
    /// [`Error::VoteKept`] if there is a standby, but it could not take the vote in time. Also
    /// fails if the last checkpoint could not be written. In both cases the replica has stopped,
    /// and nothing acknowledged is lost.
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
        let has_stopped = |phase: &ReplicaPhase| matches!(phase, ReplicaPhase::Stopped { .. });
        match phase.wait_for(has_stopped).await.as_deref() {
            Ok(ReplicaPhase::Stopped { result, .. }) => result.clone(),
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
        let timed_out = Error::timeout(limit, ErrorOutcome::Unknown);
        // The block delays creating the timer until it is in the replica's runtime.
        let stopping = async { tokio::time::timeout(limit, self.shutdown()).await };
        self.inner.runtime.run(stopping).await.unwrap_or(Err(timed_out))
    }

    /// Waits until the replica has stopped, and returns why: halted by a fault ([`Error::Halted`]),
    /// halted for good ([`Error::Quarantined`]), removed ([`Error::Removed`]) or shut down
    /// ([`Error::ShutDown`]).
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
        let has_ended = |phase: &ReplicaPhase| {
            matches!(phase, ReplicaPhase::Halted(_) | ReplicaPhase::Stopped { .. })
        };
        match phase.wait_for(has_ended).await.as_deref() {
            Ok(ReplicaPhase::Halted(cause) | ReplicaPhase::Stopped { cause, .. }) => cause.clone(),
            _ => Error::ShutDown,
        }
    }

    /// Returns the settings that the replica was started with.
    pub fn config(&self) -> &Config {
        &self.inner.config
    }
}
