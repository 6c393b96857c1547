//! Errors of actions and of the start, and the HTTP status of each.

use crate::wire::Effect;
use axon_server::wire::problem::{Code, Problem};
use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};
use tokio::task::JoinError;

/// Why the cluster cannot be started, in a sentence for the user.
pub type StartError = Box<dyn Error + Send + Sync>;

/// Why a file or directory of the launcher cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FileError {
    /// It cannot be read or written.
    #[error("{}: {source}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// What went wrong.
        source: io::Error,
    },
    /// Another launcher holds the data directory.
    #[error("{} is in use by another axon-launcher ({holder})", root.display())]
    InUse {
        /// The data directory.
        root: PathBuf,
        /// The holder, as it describes itself.
        holder: String,
    },
    /// The launcher did not create the directory.
    #[error("{} is not this node's directory: {reason}. Nothing was changed", path.display())]
    Foreign {
        /// The directory.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// A launcher did not write the manifest.
    #[error(
        "{} is not a valid manifest: {reason}. Nothing was changed. Restore the file from a backup; the nodes' \
         data is untouched",
        path.display()
    )]
    Malformed {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// A later launcher wrote the manifest.
    #[error(
        "{} has format {found}, and this axon-launcher reads formats up to {supported}. Nothing was \
         changed. Use the launcher that wrote it, or a later one", path.display()
    )]
    Newer {
        /// The file.
        path: PathBuf,
        /// Its format.
        found: u64,
        supported: u64,
    },
}

/// Adds the path to an error of the system.
pub fn at(path: &Path) -> impl FnOnce(io::Error) -> FileError + '_ {
    |source| FileError::Io { path: path.to_path_buf(), source }
}

/// Why an action was not carried out.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ControlError {
    /// There is no such node.
    #[error("unknown node {0:?}")]
    UnknownNode(String),
    /// There is no operation with that number.
    #[error("unknown operation {0}; only running and recent operations are kept")]
    UnknownOperation(u64),
    /// It contradicts the state of the node or what is under way. A retry alone does not help.
    #[error("{0}")]
    Rejected(String),
    /// It would cost the cluster its quorum, or does not apply to the node as it is.
    #[error("{reason}")]
    Unsafe {
        /// Why, with the arithmetic.
        reason: String,
        /// Its effect on the quorum, as far as that is known.
        effect: Option<Effect>,
    },
    /// Another operation is under way.
    #[error(
        "operation {id} ({kind}) is running on {}; wait for the operation to finish, or cancel it",
        .node.as_deref().unwrap_or("the whole cluster")
    )]
    Busy {
        /// Its number.
        id: u64,
        /// Its kind.
        kind: String,
        /// The node that it concerns.
        node: Option<String>,
    },
    /// It was cancelled before it was done.
    #[error("the operation was cancelled")]
    Cancelled,
    /// It was not done; a retry may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// It may have been done; the launcher keeps trying.
    #[error("{0}")]
    OutcomeUnknown(String),
    /// The node does not start.
    #[error("{name} failed to start: {reason}")]
    StartFailed {
        /// The node.
        name: String,
        /// What is wrong.
        reason: String,
    },
    /// The launcher cannot use its own files.
    #[error(transparent)]
    File(#[from] FileError),
    /// A task panicked.
    #[error(transparent)]
    Task(#[from] JoinError),
    /// It failed otherwise.
    #[error("{0}")]
    Internal(String),
}

impl From<ControlError> for Problem {
    fn from(error: ControlError) -> Self {
        let text = error.to_string();
        let new = |code| Self::new(code, text);
        match error {
            ControlError::UnknownNode(_) | ControlError::UnknownOperation(_) => new(Code::NotFound),
            ControlError::Rejected(_) => new(Code::Conflict),
            ControlError::Unsafe { effect, .. } => {
                let effect = serde_json::to_value(effect).unwrap_or_default();
                let fields = effect.as_object().into_iter().flatten();
                fields.fold(new(Code::Conflict), |problem, (name, value)| {
                    problem.detail(name, value.clone())
                })
            }
            ControlError::Busy { id, .. } => new(Code::Conflict).detail("operation", id),
            ControlError::Cancelled => new(Code::Conflict).outcome_unknown(),
            ControlError::Unavailable(_) => new(Code::NotReady).retryable(),
            ControlError::OutcomeUnknown(_) => new(Code::Timeout).retryable().outcome_unknown(),
            ControlError::StartFailed { name, .. } => {
                new(Code::StartFailed).detail("node", name).outcome_unknown()
            }
            ControlError::File(_) | ControlError::Task(_) | ControlError::Internal(_) => {
                new(Code::Internal).outcome_unknown()
            }
        }
    }
}

/// Returns the message of the innermost source of `error`, which names the problem.
pub fn root_cause(error: &dyn Error) -> String {
    error.source().map_or_else(|| error.to_string(), root_cause)
}
