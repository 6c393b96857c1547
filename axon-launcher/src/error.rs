//! Errors of actions and of the start, and the HTTP status of each.

use axon_dashboard::plan::PlanRejection;
use axon_dashboard::wire::Effect;
use axon_server::wire::problem::{Code, Problem};
use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};
use tokio::task::JoinError;

/// A startup failure, as a message for the user.
pub type StartError = Box<dyn Error + Send + Sync>;

/// Why a file or directory of the launcher cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FileError {
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    /// Another launcher holds the data directory.
    #[error("{} is in use by another axon-launcher ({holder})", root.display())]
    InUse {
        root: PathBuf,
        /// The holder, as it describes itself.
        holder: String,
    },
    /// The launcher did not create the directory.
    #[error("{} is not this node's directory: {reason}. Nothing was changed", path.display())]
    Foreign { path: PathBuf, reason: String },
    /// The manifest is corrupt or inconsistent.
    #[error(
        "{} is not a valid manifest: {reason}. Nothing was changed. Restore the file from a backup; the nodes' \
         data is untouched",
        path.display()
    )]
    Malformed { path: PathBuf, reason: String },
    /// A newer launcher wrote the manifest.
    #[error(
        "{} has format {found}, but this axon-launcher only reads formats up to {supported}. \
         Nothing was changed. Use the launcher that wrote it, or a newer version", path.display()
    )]
    Newer { path: PathBuf, found: u64, supported: u64 },
    #[error(
        "an earlier build of Axon wrote {} in a format that is not supported. Nothing was changed. Use \
         that build, or choose another --data-dir", path.display()
    )]
    EarlierBuild { path: PathBuf },
    /// A node would refuse its data directory.
    #[error(
        "{0}. For a new cluster, choose another --data-dir; `axon export` and `axon import` copy keys into it"
    )]
    Replica(#[from] axon_core::Error),
}

/// Adds the path to an I/O error.
pub fn at(path: &Path) -> impl FnOnce(io::Error) -> FileError + '_ {
    |source| FileError::Io { path: path.to_path_buf(), source }
}

/// Why an action failed or was rejected.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ControlError {
    #[error("unknown node {0:?}")]
    UnknownNode(String),
    #[error("unknown operation {0}; only running and recent operations are kept")]
    UnknownOperation(u64),
    /// The action conflicts with the state of the node. Not retryable.
    #[error("{0}")]
    Rejected(String),
    /// The action would lose the quorum, or does not apply to the node.
    #[error("{reason}")]
    Unsafe {
        /// The reason, with the numbers of voters.
        reason: String,
        /// Its effect on the quorum, as far as that is known.
        effect: Option<Effect>,
    },
    #[error(
        "operation {id} ({kind}) is running on {}; wait for the operation to finish, or cancel it",
        .node.as_deref().unwrap_or("the whole cluster")
    )]
    Busy { id: u64, kind: String, node: Option<String> },
    #[error("the operation was cancelled")]
    Cancelled,
    /// Nothing was changed; a retry may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// The action may have taken effect; the launcher keeps retrying.
    #[error("{0}")]
    OutcomeUnknown(String),
    #[error("{name} failed to start: {reason}")]
    StartFailed { name: String, reason: String },
    /// The launcher cannot use its own files.
    #[error(transparent)]
    File(#[from] FileError),
    /// A task panicked.
    #[error(transparent)]
    Task(#[from] JoinError),
    #[error("{0}")]
    Internal(String),
}

impl From<PlanRejection> for ControlError {
    fn from(rejection: PlanRejection) -> Self {
        match rejection {
            PlanRejection::Unsafe { reason, effect } => Self::Unsafe { reason, effect },
            PlanRejection::Unavailable(reason) => Self::Unavailable(reason),
        }
    }
}

impl From<ControlError> for Problem {
    fn from(error: ControlError) -> Self {
        let text = error.to_string();
        let new = |code| Self::new(code, text);

        match error {
            ControlError::UnknownNode(_) | ControlError::UnknownOperation(_) => new(Code::NotFound),
            ControlError::Rejected(_) => new(Code::Conflict),
            ControlError::Unsafe { effect, .. } => {
                // Each field of the effect becomes a detail.
                let effect = serde_json::to_value(effect).unwrap_or_default();
                let mut problem = new(Code::Conflict);
                for (name, value) in effect.as_object().into_iter().flatten() {
                    problem = problem.detail(name, value.clone());
                }
                problem
            }
            ControlError::Busy { id, .. } => new(Code::Conflict).detail("operation", id),
            ControlError::Cancelled => new(Code::Conflict).outcome_unknown(),
            ControlError::Unavailable(_) => new(Code::NotReady).retryable(),
            ControlError::OutcomeUnknown(_) => new(Code::Timeout).outcome_unknown(),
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
    match error.source() {
        Some(source) => root_cause(source),
        None => error.to_string(),
    }
}
