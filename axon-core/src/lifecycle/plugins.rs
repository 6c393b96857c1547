//! The plug-ins of a replica, and whether a new cluster starts empty.
//!
//! After the loss of all disks, the replicas cannot tell that there was a cluster, but its archive
//! can. So a new cluster waits until the archive can be read, and by default is not created beside
//! an archived one. A member of an existing cluster never waits for the archive: the bucket must
//! not decide whether the store is available.

use crate::config::Config;
use crate::error::Error;
use crate::storage::StorageEngine;
use crate::transport::Transport;
use crate::types::ClusterId;
use std::sync::Arc;

/// Components that replace the built-in ones.
#[derive(Clone, Default)]
pub(crate) struct Plugins {
    pub(crate) transport: Option<Arc<dyn Transport>>,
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
}

/// How a cluster is created.
#[derive(Debug, Clone, Copy)]
pub(super) enum Creation {
    Empty,
    /// From the latest moment of this cluster in the archive.
    #[cfg_attr(not(feature = "archive"), allow(dead_code, reason = "for the archive"))]
    Restore(ClusterId),
}

#[cfg(feature = "archive")]
impl Plugins {
    /// Decides how to create a cluster, or returns why none may be created now.
    pub(super) async fn creation(&self, config: &Config) -> Result<Creation, String> {
        use crate::config::ExistingArchive;

        let Some(archive) = &self.archive else { return Ok(Creation::Empty) };

        // A replica in memory cannot have lost a disk.
        if config.data_dir.is_none() || config.existing_archive == ExistingArchive::Ignore {
            return Ok(Creation::Empty);
        }

        let ignore = "--existing-archive ignore creates an empty one";
        let unreadable = |error| {
            format!("no cluster is created until the archive can be read ({ignore}): {error}")
        };

        let clusters = archive.clusters().await.map_err(unreadable)?;
        let Some(archived) = clusters.first() else { return Ok(Creation::Empty) };

        if config.existing_archive == ExistingArchive::Restore {
            let latest = archive.latest_cluster().await.map_err(unreadable)?;
            return latest.map(Creation::Restore).ok_or_else(|| {
                format!(
                    "no cluster is created, because the archive has none that can be restored, or \
                     several that ran at the same time: restore one with `axon-server restore \
                     --from-cluster`; {ignore}"
                )
            });
        }

        Err(format!(
            "no cluster is created, because the archive already has the cluster {archived}: restore \
             it on one node with `axon-server restore`, or start with --existing-archive restore; \
             {ignore}"
        ))
    }

    /// Restores the latest moment of the archived cluster into the data directory.
    pub(super) async fn restore(&self, config: &Config, archived: ClusterId) -> Result<(), Error> {
        use crate::archive::{RestorePoint, Selection};
        use crate::backup::RestoreOptions;

        let Some(archive) = &self.archive else { return Ok(()) };
        let Some(data_dir) = config.data_dir.clone() else { return Ok(()) };

        tracing::warn!("no replica has any data: restoring cluster {archived} from the archive");

        let selection = Selection { cluster_id: Some(archived), at: RestorePoint::Latest };
        let name = config.name.clone();
        let options = RestoreOptions { data_dir, name, cluster_id: None, drop_tokens: false };

        // At the latest moment there are no later users to choose from.
        let users = None;
        let ignore_progress = drop;
        match archive.restore(selection, users, &options, ignore_progress).await {
            Ok(_) => Ok(()),
            Err(error) => {
                Err(Error::Halted { cause: format!("cannot restore the archive: {error}") })
            }
        }
    }
}

#[cfg(not(feature = "archive"))]
#[allow(clippy::unused_async, clippy::unused_self, reason = "as with the feature")]
impl Plugins {
    pub(super) async fn creation(&self, _: &Config) -> Result<Creation, String> {
        Ok(Creation::Empty)
    }

    pub(super) async fn restore(&self, _: &Config, _: ClusterId) -> Result<(), Error> {
        Ok(())
    }
}
