//! Continuous backup to a directory or an S3 bucket, from which any moment can be restored. Feature
//! `archive`.
//!
//! Replicas upload their applied log entries as segments, and now and then a base backup. A
//! restore loads a base backup and replays the log after it. The unit is the applied entry because
//! the change feed lacks users, leases and sessions, and the log's files have uncommitted tails.
//!
//! * No call on the store waits for the archive. If all replicas are lost, so are the writes of the
//!   last [`archive_interval`](crate::Config::archive_interval) and of one upload.
//! * A follower restores each base backup, replays the log after it, and compares the state hash
//!   with the cluster's. [`Status::archive`](crate::status::Status::archive) and the findings
//!   report the result.
//! * Retention deletes only what precedes a verified base backup.
//! * A restore reaches exactly the requested moment, or fails.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let (dir, bucket) = (tempfile::tempdir()?, tempfile::tempdir()?);
//! # let url = bucket.path().to_str().expect("UTF-8");
//! # let digits = "5e1b09c4d7a2f386".repeat(4);
//! use axon_core::Cluster;
//! use axon_core::archive::{Archive, Key};
//!
//! // `url` is "s3://bucket/path" or a directory on another volume. `digits` are from
//! // `openssl rand -hex 32`.
//! let archive = Archive::open(url, Key::new(digits)?)?;
//! let cluster = Cluster::builder().data_dir(dir.path()).init().archive(archive).start().await?;
//! # Ok(cluster.shutdown().await?) }
//! ```
//!
//! From the bottom up: [`bucket`] and [`object_bucket`] store bytes, [`encryption`] encrypts them,
//! [`objects`], [`folder`] and [`heads`] give them their layout, [`catalog`] decides what is
//! restorable and what is due, [`replay`] and [`restore`] read the archive, and [`archiver`] writes
//! it.

pub(crate) mod archiver;
mod bucket;
mod catalog;
mod encrypted_backup;
mod encryption;
mod error;
mod folder;
mod heads;
mod object_bucket;
mod objects;
mod patience;
mod replay;
mod restore;
mod users;

pub use bucket::Bucket;
pub use encrypted_backup::{Decryptor, Encryptor};
pub use encryption::{Encryption, Key};
pub use error::ArchiveError;
pub use replay::{Progress, RestorePoint};
pub use restore::{ArchivedStore, Selection};
pub use users::RestoredUsers;

use crate::error::ConfigError;
use patience::Patience;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

/// The location and the key of an archive. Cheap to clone.
///
/// Each cluster has a folder of its own, so a restored cluster can keep the location. A replica
/// does not create an empty cluster if the location already has one.
#[derive(Clone)]
pub struct Archive {
    bucket: Arc<dyn Bucket>,
    encryption: Encryption,
    /// The directory, if the bucket is one.
    directory: Option<PathBuf>,
    /// Whether reads wait out a failure.
    patience: Patience,
}

impl fmt::Debug for Archive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Archive").field("url", &self.bucket.url()).finish_non_exhaustive()
    }
}

impl Archive {
    /// Describes the archive at `url`: `s3://BUCKET/PATH`, or the path of a directory. Sends no
    /// request.
    ///
    /// Credentials, region and endpoint of S3 come from the `AWS_` variables, the profile in
    /// `~/.aws`, or the role of the pod, task or instance. If the process has no default crypto
    /// provider for rustls, `ring` is installed.
    ///
    /// # Errors
    /// If the URL or an `AWS_` variable is invalid.
    pub fn open(url: &str, encryption: impl Into<Encryption>) -> Result<Self, ConfigError> {
        let encryption = encryption.into();
        let bucket = object_bucket::ObjectBucket::open(url, &encryption);
        let bucket = bucket.map_err(|reason| ConfigError::new("archive", reason))?;
        let directory = bucket.directory();
        Ok(Self { directory, ..Self::new(Arc::new(bucket), encryption) })
    }

    /// Describes an archive in another kind of object store.
    pub fn new(bucket: Arc<dyn Bucket>, encryption: impl Into<Encryption>) -> Self {
        Self {
            bucket,
            encryption: encryption.into(),
            directory: None,
            patience: Patience::default(),
        }
    }
}
