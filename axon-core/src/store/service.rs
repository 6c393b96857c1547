//! How a [`Store`] follows the life of its service: it may start before the cluster, it may
//! hang, and it has versions.

use super::{Deadline, ReadConsistency, Store};
use crate::error::{Error, ErrorKind};
use crate::runtime::{Backoff, HostGone, HostRuntime, TIMEOUT_MAX};
use std::time::Duration;
use tokio::time::Instant;

/// The delay before a cluster that is unavailable is asked again.
const BACKOFF: Backoff =
    Backoff { min: Duration::from_millis(50), max: Duration::from_millis(500) };
/// How often a wait for the minimum version reads it.
const MINIMUM_INTERVAL: Duration = Duration::from_millis(250);

impl Store {
    /// Reads the cluster's minimum version of your service: 0 until
    /// `Cluster::raise_minimum_version` is called.
    ///
    /// The minimum is never lowered, and no older member or client is served. So once it has reached
    /// a version, you can write what only that version can read. If a write must happen only *below*
    /// a version, use [`Transaction::minimum_version`](super::Transaction::minimum_version).
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub async fn minimum_version(&self) -> Result<u32, Error> {
        Ok(self.snapshot().await?.minimum_version)
    }

    /// Waits until the [minimum](Self::minimum_version) is at least `version`, through any outage.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// Those of [`get`](Self::get) that do not pass, such as [`Error::ServiceTooOld`].
    pub async fn wait_for_minimum_version(&self, version: u32) -> Result<(), Error> {
        // A stale minimum only ends the wait later, so the leader is not asked.
        let store = self.with_consistency(ReadConsistency::Local);
        let waiting = async {
            loop {
                match store.minimum_version().await {
                    Ok(minimum) if minimum >= version => return Ok(()),
                    Err(error) if !error.is_transient() => return Err(error),
                    _ => tokio::time::sleep(MINIMUM_INTERVAL).await,
                }
            }
        };
        self.runtime().run(waiting).await
    }

    /// Returns a handle for a client that has stated this `version` of the service. Its writes are
    /// rejected once the minimum is higher. The caller must check its reads.
    #[cfg(any(feature = "serve", feature = "testing"))]
    #[doc(hidden)]
    #[cfg_attr(not(any(clippy, doc)), deprecated = "unstable: only for Axon's programs")]
    pub fn for_service_version(&self, version: u32) -> Self {
        Self { service_version: Some(version), ..self.clone() }
    }

    /// Returns a handle whose [`lease`](Self::lease), [`register`](Self::register) and
    /// [`live`](super::Typed::live) try again for up to `limit` while the cluster is
    /// [unavailable](ErrorKind::Unavailable): it does not exist yet, or has no quorum. With
    /// `Duration::MAX` they wait for as long as it takes. Other errors are returned at once.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// use std::time::Duration;
    ///
    /// let starting = store.wait_for_cluster(Duration::MAX);
    /// let registration = starting.register("workers/1", "", Duration::from_secs(10)).await?;
    /// let limits = starting.typed::<u32>("limits/").live().await?;
    /// # drop((registration, limits));
    /// # Ok(()) }
    /// ```
    pub fn wait_for_cluster(&self, limit: Duration) -> Self {
        Self { cluster_wait: limit.min(TIMEOUT_MAX), ..self.clone() }
    }

    /// Returns a handle whose leases, locks, campaigns and registrations are renewed for as long as
    /// this process runs, even while the runtime that took them is [blocked](super::Lease).
    ///
    /// Use it if you block that runtime on purpose, for example because it runs only inside its
    /// `block_on`. A service that hangs then keeps its locks.
    pub fn ignoring_stalls(&self) -> Self {
        Self { host: Some(HostRuntime::default()), ..self.clone() }
    }

    /// Returns a handle whose leases need the progress of the caller's runtime. Call it before
    /// entering the backend's runtime.
    pub(super) fn for_caller(&self) -> Self {
        let host = self.host.clone().unwrap_or_else(HostRuntime::current);
        Self { host: Some(host), ..self.clone() }
    }

    /// Waits until the runtime that has taken this handle's leases makes progress.
    pub(super) async fn probe_host(&self) -> Result<(), HostGone> {
        match &self.host {
            Some(host) => host.probe(&self.backend.pending_probes()).await,
            None => Ok(()),
        }
    }

    /// Records that this runtime has made no progress `since` then, which has cost a lease.
    pub(super) fn record_stall(&self, since: Instant) {
        if let Some(host) = &self.host {
            host.record_stall(&self.backend.pending_probes(), since);
        }
    }

    /// Repeats `call` while the cluster is unavailable, for as long as this handle waits. Must be
    /// polled in the backend's runtime.
    pub(super) async fn until_available<T, F>(&self, call: impl Fn() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let deadline = Deadline::after(self.cluster_wait);
        let mut failures = 0;
        loop {
            match call().await {
                Err(error)
                    if error.kind() == ErrorKind::Unavailable && deadline.check().is_ok() =>
                {
                    if failures == 0 {
                        tracing::info!("waiting for the cluster: {error}");
                    }
                    failures += 1;
                }
                result => return result,
            }
            tokio::time::sleep(BACKOFF.jittered_delay(failures).min(deadline.left())).await;
        }
    }
}
