//! How a command ends early.

use crate::error::{Rejection, StorageError};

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
