//! The errors of the log, the state and the data directory.

use std::io;
use std::path::{Path, PathBuf};

/// Why a storage engine failed. Each of these errors halts the replica.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum StorageError {
    /// The operating system returned an error.
    #[error("{what} {path}: {message}")]
    Io {
        /// The failed operation, such as `cannot sync`.
        what: &'static str,
        /// The file or directory.
        path: String,
        /// The operating system's message.
        message: String,
        /// Its kind; `WouldBlock` if no file descriptors were left, which has no kind of its own.
        kind: io::ErrorKind,
    },
    /// The data on disk is not what was written.
    #[error("{path} is corrupt at offset {offset}: {reason}")]
    Corrupt {
        /// The file.
        path: String,
        /// The position of the damage; 0 if the engine does not know it.
        offset: u64,
        /// What does not match.
        reason: String,
    },
    /// Another process uses the data directory.
    #[error("{path} is in use by {holder}; stop it, or choose another data directory")]
    Locked {
        /// The data directory.
        path: String,
        /// The process that uses it.
        holder: String,
    },
    /// A newer version of Axon wrote this.
    #[error(
        "{path} has format {found}, but this version of Axon only reads formats up to {supported}: \
         use a newer version"
    )]
    NewerFormat {
        /// The file.
        path: String,
        /// Its format.
        found: u32,
        /// The newest supported format.
        supported: u32,
    },
    /// An earlier build of Axon wrote this data directory or archive. It was left unchanged.
    #[error(
        "an earlier build of Axon wrote {path} in a format that is not supported; nothing was changed. \
         To keep the data, run or restore it with that build, take a backup (`axon backup save FILE`), \
         and restore the backup with this build (`axon-server restore`)"
    )]
    OlderFormat {
        /// The directory, or the object in the archive.
        path: String,
    },
    /// The state may have values that this build of the service cannot read. Calls return this as
    /// [`Error::ServiceTooOld`](super::Error::ServiceTooOld).
    #[error("the state requires version {minimum} of the service, not {version}")]
    #[doc(hidden)]
    ServiceTooOld {
        /// The cluster's minimum.
        minimum: u32,
        /// The version of this build.
        version: u32,
    },
    /// The parts of a data directory do not belong together, or it is not what was requested.
    #[error("{path}: {reason}")]
    Mismatch {
        /// The file or directory.
        path: String,
        /// What is wrong, and what to do.
        reason: String,
    },
    /// An invariant is broken: a bug in Axon or in a plug-in.
    #[error("{what} panicked: {message}")]
    Panicked {
        /// The part of the replica, such as `the log writer`.
        what: &'static str,
        /// The message of the panic.
        message: String,
    },
}

impl StorageError {
    /// Returns the error for files that cannot be used, with the reason.
    pub fn mismatch(path: impl Into<PathBuf>, reason: impl Into<String>) -> Self {
        Self::Mismatch { path: path.into().display().to_string(), reason: reason.into() }
    }

    /// Returns the error for damage at an unknown position.
    pub fn corrupt(path: impl Into<PathBuf>, reason: impl Into<String>) -> Self {
        let path = path.into().display().to_string();
        Self::Corrupt { path, offset: 0, reason: reason.into() }
    }

    /// Wraps an error of the operating system, with the operation and the path.
    pub fn io(what: &'static str, path: impl Into<PathBuf>, error: &io::Error) -> Self {
        let path = path.into().display().to_string();
        let kind = if lacks_descriptor(error) { io::ErrorKind::WouldBlock } else { error.kind() };
        Self::Io { what, path, message: error.to_string(), kind }
    }

    /// Returns [`io`](Self::io) for `map_err`.
    pub fn wrap(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |error| Self::io(what, path, &error)
    }

    /// Reports whether the system lacked a resource that may become available again: disk space,
    /// file descriptors or memory. The same call may succeed later.
    #[must_use]
    pub fn is_shortage(&self) -> bool {
        use io::ErrorKind::{OutOfMemory, QuotaExceeded, StorageFull, WouldBlock};
        matches!(
            self,
            Self::Io { kind: OutOfMemory | QuotaExceeded | StorageFull | WouldBlock, .. }
        )
    }

    /// Reports whether the disk, or this user's quota on it, is full.
    #[must_use]
    pub fn is_disk_full(&self) -> bool {
        use io::ErrorKind::{QuotaExceeded, StorageFull};
        matches!(self, Self::Io { kind: QuotaExceeded | StorageFull, .. })
    }

    /// Returns the error of a replica that this fault has halted.
    #[cfg(feature = "replica")]
    pub(crate) fn halt_cause(&self) -> super::Error {
        match *self {
            Self::ServiceTooOld { minimum, version } => {
                super::Error::replica_too_old(minimum, version)
            }
            _ => super::Error::halted(self.to_string()),
        }
    }

    /// Reports whether stored data is damaged.
    #[must_use]
    pub fn is_corrupt(&self) -> bool {
        matches!(self, Self::Corrupt { .. })
    }
}

/// Reports whether the system or the process has too many open files.
pub(crate) fn lacks_descriptor(error: &io::Error) -> bool {
    const ENFILE: i32 = 23;
    const EMFILE: i32 = 24;

    cfg!(unix) && matches!(error.raw_os_error(), Some(ENFILE | EMFILE))
}

impl From<StorageError> for io::Error {
    fn from(error: StorageError) -> Self {
        let kind = match &error {
            StorageError::Io { kind, .. } => *kind,
            _ => io::ErrorKind::InvalidData,
        };
        Self::new(kind, error)
    }
}
