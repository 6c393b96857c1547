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

// rustdoc lists the methods in the order of these modules, and blank lines keep rustfmt from
// sorting them.
mod basics;
mod builder;
mod observe;
mod offline;
mod service_version;
mod settings;

mod administer;
#[cfg(feature = "tcp")]
mod certificates;

cfg_if::cfg_if! {
    if #[cfg(feature = "serve")] {
        #[cfg_attr(not(any(clippy, doc)), deprecated = "unstable: only for Axon's programs")]
        mod access;
        #[cfg_attr(not(any(clippy, doc)), deprecated = "unstable: only for Axon's programs")]
        mod hosts;
        #[cfg_attr(not(any(clippy, doc)), deprecated = "unstable: only for Axon's programs")]
        mod lease_access;
        #[cfg_attr(not(any(clippy, doc)), deprecated = "unstable: only for Axon's programs")]
        mod migrate;
        #[cfg_attr(not(any(clippy, doc)), deprecated = "unstable: only for Axon's programs")]
        mod serve;
    }
}

pub use builder::Builder;

use crate::error::Error;
use crate::lifecycle::handle::Handle;
use crate::local::Local;
use crate::storage::identity::DataDir;
use crate::store::{ReadConsistency, ReadOptions};
use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The pause between two attempts of a call.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// A replica of a cluster, running in this process. Cheap to clone.
///
/// When the last clone and the last [`Store`](crate::Store) are dropped, the replica stops as after
/// a crash: nothing acknowledged is lost. Prefer [`shutdown`](Self::shutdown).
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

    /// Checks that the data directory `path` has a supported format. Every start does so;
    /// call this before you store files of your own there.
    ///
    /// # Errors
    /// [`Error::Storage`] if the format is too old or too new. The directory is never changed.
    #[cfg(feature = "serve")]
    #[cfg_attr(not(any(clippy, doc)), deprecated = "unstable: only for Axon's programs")]
    pub fn check_data_dir(path: &Path) -> Result<(), Error> {
        Ok(DataDir::check_format(path)?)
    }

    /// Reports whether the stopped replica in the data directory `path` knows of other voters.
    ///
    /// # Errors
    /// [`Error::Storage`] if the directory is in use or cannot be opened.
    #[cfg(feature = "serve")]
    #[cfg_attr(not(any(clippy, doc)), deprecated = "unstable: only for Axon's programs")]
    pub fn data_dir_has_peers(path: &Path) -> Result<bool, Error> {
        if !DataDir::holds_replica(path) {
            return Ok(false);
        }
        let peers = DataDir::lock(path)?.peers();
        Ok(peers.is_some_and(|peers| !peers.is_empty()))
    }

    /// Waits until this replica has applied a change that the leader has just acknowledged.
    async fn wait_until_visible(&self) {
        // The change has succeeded, even if this replica cannot reach the leader now.
        let _ = self.catch_up().await;
    }

    async fn catch_up(&self) -> Result<(), Error> {
        let consistency = ReadConsistency::Linearizable;
        let options = ReadOptions::current(consistency, self.config().request_timeout);
        self.inner.runtime.run(self.local.own_snapshot(options)).await.map(drop)
    }

    #[cfg(feature = "testing")]
    pub(crate) fn backend(&self) -> Arc<dyn crate::store::Backend> {
        self.local.clone()
    }
}

#[cfg(feature = "testing")]
impl Cluster {
    /// Advances the replica's clocks of cluster time, expiry and leases. The cluster follows if
    /// this replica is the leader.
    pub(crate) fn skip_time(&self, time: Duration) {
        if let Ok(replica) = self.inner.running() {
            replica.context.clocks.cluster.skip(time);

            let clock = &replica.context.clocks.expiry;
            clock.advance_to(clock.now_millis() + time.as_millis() as u64);
        }
    }

    /// Deletes the expired keys now, if this replica is the leader.
    pub(crate) async fn delete_expired_keys(&self) {
        if let Ok(replica) = self.inner.replica() {
            self.inner.runtime.run(replica.delete_expired_keys()).await;
        }
    }

    /// Removes `key` from the row cache, for a test that changes it in the engine.
    #[doc(hidden)]
    #[cfg_attr(not(any(clippy, doc)), deprecated = "unstable: only for Axon's programs")]
    pub fn evict(&self, key: &[u8]) {
        if let Ok(replica) = self.inner.running() {
            let view = replica.context.state.view();
            view.state_version.checkpoint.cache.remove(crate::storage::Table::Kv, key);
        }
    }

    /// Returns a reference to the checkpoint of the current state. It is dead once a newer
    /// checkpoint has replaced it, and nothing pins its memory and its pages.
    #[doc(hidden)]
    #[cfg_attr(not(any(clippy, doc)), deprecated = "unstable: only for Axon's programs")]
    pub fn weak_checkpoint(&self) -> Option<std::sync::Weak<dyn Send + Sync>> {
        let view = self.inner.running().ok()?.context.state.view();
        Some(Arc::downgrade(&view.state_version.checkpoint) as _)
    }

    /// Stops the replica without handing anything over, and waits until its directory is free.
    ///
    /// Cancel safe.
    #[doc(hidden)]
    #[cfg_attr(not(any(clippy, doc)), deprecated = "unstable: only for Axon's programs")]
    pub async fn kill(&self) {
        self.inner.request_stop(crate::replica::StopMode::Immediate);
        // Only the first request to stop counts, so this merely waits.
        let _ = self.shutdown().await;
    }
}

#[cfg(test)]
mod tests;
