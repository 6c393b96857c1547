//! How a command ends early.

use crate::error::StorageError;
use crate::types::LeaseId;
use bytes::Bytes;

/// The result of a part of a command.
pub(crate) type Result<T> = std::result::Result<T, Abort>;

/// Why a command ends early.
#[derive(Debug)]
pub(crate) enum Abort {
    /// The command is rejected, and its changes are rolled back.
    Rejected(Rejection),
    /// A row cannot be read: the replica halts.
    Failed(StorageError),
}

/// Why a command is rejected after it may have made changes. Each variant has an outcome of the
/// same name.
#[derive(Debug)]
pub(crate) enum Rejection {
    OverBudget { allowance: u64 },
    Forbidden,
    KeyNotFound,
    LeaseNotFound(LeaseId),
    Migrating,
    NotANumber,
    Overflow,
    Refused(String),
    TooLarge { what: &'static str, limit: usize, got: usize },
    QuotaExceeded { prefix: Bytes, what: &'static str, limit: u64 },
}

impl From<StorageError> for Abort {
    fn from(error: StorageError) -> Self {
        Self::Failed(error)
    }
}

impl From<Rejection> for Abort {
    fn from(rejection: Rejection) -> Self {
        Self::Rejected(rejection)
    }
}
