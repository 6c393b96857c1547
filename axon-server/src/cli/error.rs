//! The errors that end a node or a command, with their exit codes.

use crate::exit_code;
use axon_core::Error;
use axon_core::storage::StorageError;
use std::fmt;
use std::io::{self, ErrorKind};

/// Why a node cannot start or go on: one line with the remedy.
pub struct NodeError {
    pub(super) code: u8,
    pub(super) line: String,
}

impl fmt::Display for NodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.line)
    }
}

/// The same as `Display`, because `main` prints an error this way.
impl fmt::Debug for NodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.line)
    }
}

impl std::error::Error for NodeError {}

impl NodeError {
    /// Returns the exit code with which `axon-server` reports this error. It tells a supervisor
    /// whether a restart can help.
    #[must_use]
    pub fn exit_code(&self) -> u8 {
        self.code
    }

    pub(super) fn new(line: impl Into<String>) -> Self {
        Self { code: exit_code::FAILED, line: line.into() }
    }

    pub(super) fn usage(line: String) -> Self {
        Self { code: exit_code::USAGE, line }
    }

    pub(super) fn io(error: &io::Error, line: String) -> Self {
        Self { code: exit_code::of(error), line }
    }
}

impl From<Error> for NodeError {
    fn from(error: Error) -> Self {
        let code = match &error {
            Error::Halted { .. } | Error::Storage(StorageError::Corrupt { .. }) => {
                exit_code::HALTED
            }
            Error::Removed { .. } => exit_code::REMOVED,
            Error::Quarantined { .. } => exit_code::QUARANTINED,
            Error::Config(_) => exit_code::USAGE,
            Error::DiskFull
            | Error::Storage(StorageError::Io {
                kind: ErrorKind::StorageFull | ErrorKind::QuotaExceeded,
                ..
            }) => exit_code::DISK_FULL,
            Error::Storage(error) if error.is_shortage() => exit_code::SHORTAGE,
            _ => exit_code::FAILED,
        };

        let line = match &error {
            Error::Removed { id, .. } => {
                format!("{error}; id {id} cannot be reused: rejoin with an empty directory")
            }
            _ => error.to_string(),
        };
        Self { code, line }
    }
}
