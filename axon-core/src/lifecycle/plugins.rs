//! The plug-ins of a replica, and whether its archive allows a new cluster.
//!
//! Replicas with empty directories cannot tell that there was a cluster, but its archive can. So a
//! new cluster waits until the archive can be read, and is not created beside an archived one. Nor
//! is that one restored: its volumes may only be unmounted, which only an operator knows.
//!
//! A member of an existing cluster never waits for the archive: the bucket must not decide whether
//! the store is available.

use crate::config::Config;
#[cfg(feature = "archive")]
use crate::names::renamed;
use crate::storage::StorageEngine;
use crate::transport::Transport;
use std::sync::Arc;

type WrapTransport = dyn Fn(Arc<dyn Transport>) -> Arc<dyn Transport> + Send + Sync;

/// Why no cluster may be created now.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{0}")]
pub(super) enum Obstacle {
    /// A request to create the cluster waits for it to pass.
    #[cfg_attr(not(feature = "archive"), allow(dead_code, reason = "for the archive"))]
    Passing(String),
    Lasting(String),
}

/// Components that replace the built-in ones.
#[derive(Clone, Default)]
pub(crate) struct Plugins {
    pub(crate) transport: Option<Arc<dyn Transport>>,
    pub(crate) wrap_transport: Option<Arc<WrapTransport>>,
    pub(crate) storage: Option<Arc<dyn StorageEngine>>,
    #[cfg(feature = "archive")]
    pub(crate) archive: Option<crate::archive::Archive>,
}

impl Plugins {
    #[cfg_attr(
        not(feature = "archive"),
        allow(clippy::unused_self, reason = "as with the feature")
    )]
    pub(crate) fn has_archive(&self) -> bool {
        #[cfg(feature = "archive")]
        if self.archive.is_some() {
            return true;
        }
        false
    }

    /// Returns why no cluster may be created now, if there is a reason.
    #[cfg(feature = "archive")]
    pub(super) async fn check_creation(&self, config: &Config) -> Result<(), Obstacle> {
        let Some(archive) = &self.archive else { return Ok(()) };

        // A replica in memory cannot have lost a disk.
        if config.data_dir.is_none() {
            return Ok(());
        }

        let clusters = archive.clusters().await.map_err(|error| {
            let reason = format!("cannot create a cluster until the archive can be read: {error}");
            match error {
                crate::archive::ArchiveError::Unavailable(_) => Obstacle::Passing(reason),
                _ => Obstacle::Lasting(reason),
            }
        })?;
        let Some(archived) = clusters.first() else { return Ok(()) };

        Err(Obstacle::Lasting(renamed(format!(
            "refusing to create a cluster, because the archive already contains cluster \
             {archived}: check that the data directory is mounted. If every node has lost its \
             data, restore the data on one node with `axon-server restore` \
             (`Builder::restore_archive` in the library). To start an empty cluster, use a \
             different archive path"
        ))))
    }

    #[cfg(not(feature = "archive"))]
    #[allow(clippy::unused_async, clippy::unused_self, reason = "as with the feature")]
    pub(super) async fn check_creation(&self, _: &Config) -> Result<(), Obstacle> {
        Ok(())
    }
}
