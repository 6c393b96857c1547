//! Restores and recoveries. They work on the directories of replicas that do not run, and begin at
//! the [`Builder`] because that knows the storage engine.

use super::builder::Builder;
#[cfg(feature = "archive")]
use crate::archive::{Archive, ArchiveError, Progress, RestoredUsers, Selection};
use crate::backup::{self, RestoreOptions, RestoreTarget, Restored};
use crate::error::{ConfigError, Error};
use crate::lifecycle::recovery::{self, Survey};
use crate::lifecycle::startup;
use crate::migration::SourceChange;
use std::io::Read;
use std::path::PathBuf;

impl Builder {
    /// Creates a new cluster from a backup, with this builder's name, data directory and storage
    /// engine. The directory must be missing or empty. Then [`start`](Self::start) the replica, and
    /// let the others join it.
    ///
    /// Blocks on the disk. If interrupted, call it again.
    ///
    /// # Errors
    /// The directory is not empty, the name is invalid, or the backup is truncated, damaged or not
    /// a backup. The directory is left unchanged.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (one, two) = (tempfile::tempdir()?, tempfile::tempdir()?);
    /// use axon_core::Cluster;
    /// use axon_core::backup::RestoreOptions;
    ///
    /// let cluster = Cluster::open(one.path()).await?;
    /// cluster.store().put("greeting", "hello").await?;
    ///
    /// let mut parts = cluster.backup().await?;
    /// let mut file = Vec::new();
    /// while let Some(part) = parts.next().await? {
    ///     file.extend_from_slice(&part);
    /// }
    ///
    /// let builder = Cluster::builder().data_dir(two.path());
    /// let restored = builder.restore(&file[..], RestoreOptions::default())?;
    /// assert_ne!(restored.cluster_id, cluster.status()?.cluster_id);
    /// let again = builder.start().await?;
    /// assert!(again.store().get("greeting").await?.is_some());
    /// # Ok(()) }
    /// ```
    pub fn restore(&self, backup: impl Read, options: RestoreOptions) -> Result<Restored, Error> {
        backup::restore(backup, self.restore_target(options)?)
    }

    /// Creates a new cluster from a moment of `archive`, as [`restore`](Self::restore) does from a
    /// file. Leases and idempotency keys are those of that moment. Must be called inside a tokio
    /// runtime.
    ///
    /// If users changed after that moment, `users` must choose between the old and the new ones.
    /// Unless it is [`RestoredUsers::Then`], the newest state is then restored as well, which takes
    /// as much time and space again.
    ///
    /// Not cancel safe: if the future is dropped during its last step, the cluster is still
    /// created.
    ///
    /// # Errors
    /// If the directory is not empty, or exactly that moment cannot be restored. The directory is
    /// left unchanged.
    #[cfg(feature = "archive")]
    pub async fn restore_archive(
        &self,
        archive: &Archive,
        selection: Selection,
        users: Option<RestoredUsers>,
        options: RestoreOptions,
        progress: impl Fn(Progress) + Sync,
    ) -> Result<Restored, ArchiveError> {
        archive.restore(selection, users, self.restore_target(options)?, progress).await
    }

    /// Creates a new cluster from the contents of another store, as [`restore`](Self::restore)
    /// does from a backup. The limits for keys and values are raised as far as they need.
    ///
    /// Must be called inside a tokio runtime, and blocks on the changes and on the disk.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// The directory is not empty, a change cannot be read, or a cluster cannot have one of the
    /// keys or users. The directory is left unchanged.
    #[cfg(feature = "serve")]
    #[cfg_attr(not(any(clippy, doc)), deprecated = "unstable: only for Axon's programs")]
    pub async fn restore_foreign(
        &self,
        store: backup::ForeignStore<impl Iterator<Item = Result<SourceChange, Error>>>,
        options: RestoreOptions,
    ) -> Result<Restored, Error> {
        backup::restore_foreign(store, self.restore_target(options)?).await
    }

    /// Inspects the directories of a cluster's surviving replicas. Reads and verifies all of their
    /// data, and changes nothing. This is the first step of a [`recovery`]. It uses only this
    /// builder's storage engine, and blocks on the disk.
    ///
    /// # Errors
    /// If there is no directory, or one is missing, in use, written by a newer Axon, or of another
    /// cluster than the others. A damaged replica is not an error, but part of the survey.
    pub fn survey(&self, directories: &[PathBuf]) -> Result<Survey, Error> {
        recovery::survey(directories, self.plugins.storage.clone())
    }

    fn restore_target(&self, options: RestoreOptions) -> Result<RestoreTarget, Error> {
        let missing = || ConfigError::new("data_dir", "is required for a restore");
        Ok(RestoreTarget {
            data_dir: self.config.data_dir.clone().ok_or_else(missing)?,
            name: self.config.name.clone(),
            engine: startup::storage_engine(&self.config, self.plugins.storage.clone()),
            options,
        })
    }
}
