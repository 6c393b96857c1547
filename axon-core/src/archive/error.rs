//! The errors of the archive.

use crate::error::{Error, StorageError};
use crate::names::run_flag;
use crate::status::{ArchivePoint, ArchiveWindow};
use crate::types::{ClusterId, LogIndex, Revision};
use std::fmt::{self, Display};

pub(super) type Result<T, E = ArchiveError> = std::result::Result<T, E>;

/// Why an archive cannot be read or written.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum ArchiveError {
    /// A request to the bucket has failed. It may succeed later.
    #[error("the archive is unavailable: {0}")]
    Unavailable(String),
    /// Credentials for the bucket are missing or wrong, or lack a permission.
    #[error("no access to the archive: {0}")]
    Denied(String),
    /// The bucket has overwritten an object that it should have kept.
    #[error(
        "the bucket ignores conditional writes (If-None-Match), so replicas would overwrite each \
         other's objects: use a different object store"
    )]
    UnconditionalWrites,
    /// The data is encrypted with another key.
    #[error("wrong key: the data is encrypted with a different key")]
    WrongKey,
    /// The data is encrypted, and no key was given.
    #[error("the data is encrypted: provide the encryption key")]
    KeyRequired,
    /// A key was given, and the data is not encrypted. Anybody may have written it.
    #[error("a key was given, but the data is not encrypted")]
    NotEncrypted,
    /// The object at this path does not exist.
    #[error("{0} is missing")]
    Missing(String),
    /// An object is not what was written.
    #[error("{path} is damaged: {reason}")]
    Damaged {
        /// The object.
        path: String,
        /// What is wrong with it.
        reason: String,
    },
    /// An object is in the place of another one.
    #[error("{path} was swapped: the object there was written as {found}")]
    Swapped {
        /// Where it is.
        path: String,
        /// Where it belongs.
        found: String,
    },
    /// A replay does not reproduce the state that the cluster had at this revision.
    #[error("the replayed state hash differs from the cluster's at revision {0}")]
    HashMismatch(Revision),
    /// The log cannot be replayed up to the requested moment.
    #[error("{cause}; the last revision that can be restored before that is {reached}")]
    Incomplete {
        /// A revision that can be restored instead.
        reached: Revision,
        /// What has stopped the replay.
        cause: Box<Self>,
    },
    /// The requested moment is in none of these windows.
    #[error("the archive does not cover that point in time: it has {}", describe_windows(.0))]
    OutsideWindow(Vec<ArchiveWindow>),
    /// The time cannot be mapped to a revision, because the cluster's clock has jumped over it, or
    /// is in the future.
    #[error(
        "the cluster's clock jumped or was wrong after revision {0}: restore to a revision instead of a time"
    )]
    WrongClock(Revision),
    /// A migration has made the requested revision in one batch with later ones, up to this one.
    #[error(
        "that revision was copied from etcd in a batch with later revisions: the next revision \
         that can be restored is {0}"
    )]
    Migrated(Revision),
    /// There is no archive at this location.
    #[error("there is no archive at {0}")]
    NotFound(String),
    /// The archive has several clusters. Each comes with a description of what it covers.
    #[error("the archive contains several clusters: {}", joined(.0.iter().map(|(id, text)| format!("{id} ({text})"))))]
    SeveralClusters(Vec<(ClusterId, String)>),
    /// Users, roles or tokens changed after the requested moment, and no choice was made. Describes
    /// each change.
    #[error("access control changed after the restore point: {}", .0.join(", "))]
    UsersChanged(Vec<String>),
    /// The archive has another log than this replica, at or before this index.
    #[error(
        "the archive differs from this replica's log at entry {0}: either a copy of this cluster \
         has written to the archive, or this replica is running on an old copy of its disk. This \
         replica has stopped archiving; configure a different archive for its cluster"
    )]
    Diverged(LogIndex),
    /// Two copies of the cluster have written to the archive, and the requested moment may be after
    /// they began to differ. Has the last moment that they are known to share, if any.
    #[error(
        "two copies of the cluster have written to this archive, and {} it has the data of only \
         the one that wrote first",
        .0.map_or("from an unknown point on".into(), |shared| format!("after {shared},"))
    )]
    Forked(Option<ArchivePoint>),
    /// The archive that the cluster has begun at this location is not there.
    #[error(
        "the cluster's archive is missing or was replaced: mount the same directory on every node. \
         If archiving started before the directory was mounted, copy the cluster's folder to the \
         mounted directory. To start a new archive, use a different path"
    )]
    Vanished,
    /// The directory is on a disk of this machine, and the configuration does not allow that.
    #[error(
        "the archive directory is on the file system of the data, on the root file system or in \
         memory, so it would be lost with this machine: mount its volume, or pass {} \
         (`Config::archive_local`)",
        run_flag("archive-local")
    )]
    NotMounted,
    /// An error of the replica, or of a local disk.
    #[error(transparent)]
    Local(#[from] Error),
}

impl ArchiveError {
    pub(super) fn damaged(path: &str, reason: impl Display) -> Self {
        Self::Damaged { path: path.into(), reason: reason.to_string() }
    }

    /// Reports whether the contents of the archive are at fault, so that a retry would fail, too.
    pub(super) fn is_damage(&self) -> bool {
        !matches!(self, Self::Unavailable(_) | Self::Denied(_) | Self::Local(_))
    }
}

impl From<StorageError> for ArchiveError {
    fn from(error: StorageError) -> Self {
        Self::Local(error.into())
    }
}

fn joined(items: impl Iterator<Item = String>) -> String {
    items.collect::<Vec<_>>().join(", and ")
}

/// Describes what can be restored.
pub(super) fn describe_windows(windows: &[ArchiveWindow]) -> String {
    if windows.is_empty() {
        return "no base backup yet".into();
    }
    joined(windows.iter().map(|window| format!("{} to {}", window.from, window.to)))
}

impl Display for ArchivePoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "revision {} at {}", self.revision, humantime::format_rfc3339_millis(self.time))
    }
}
