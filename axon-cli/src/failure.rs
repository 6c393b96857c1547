//! Why a command has failed, what to do next, and the exit code.

use axon_core::{Error, ErrorKind, ErrorOutcome, Rejection, Stage};
use axon_server::wire::describe_path;
use std::io;
use std::path::Path;

pub type Result<T = (), E = Failure> = std::result::Result<T, E>;

/// The exit code of a command that has not run to its end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureCode {
    /// Any failure without a code of its own.
    Failed,
    /// The command line is invalid.
    Usage,
    /// The key, or whatever else is named, does not exist.
    Absent,
    /// A condition of the command does not hold.
    Condition,
    /// Credentials or a permission are missing.
    Denied,
    /// The cluster is unavailable, and the write was not applied.
    NotApplied,
    /// The write may or may not have been applied.
    Unknown,
    /// A signal has ended the command.
    Interrupted,
    /// Nobody reads the output any more.
    ClosedPipe,
    /// The exit code of a child process.
    Child(u8),
}

impl FailureCode {
    pub fn code(self) -> u8 {
        match self {
            Self::ClosedPipe => 0,
            Self::Failed => 1,
            Self::Usage => 2,
            Self::Absent => 3,
            Self::Condition => 4,
            Self::Denied => 5,
            Self::NotApplied => 6,
            Self::Unknown => 7,
            Self::Interrupted => 130,
            Self::Child(code) => code,
        }
    }

    pub fn because(self, message: impl Into<String>) -> Failure {
        Failure { exit: self, message: message.into(), hint: None }
    }
}

/// Why a command has not run to its end.
#[derive(Debug, Clone)]
pub struct Failure {
    pub exit: FailureCode,
    /// Empty if there is nothing to say.
    pub message: String,
    /// The next step.
    pub hint: Option<String>,
}

impl Failure {
    pub fn hint(self, hint: impl Into<String>) -> Self {
        Self { hint: Some(hint.into()), ..self }
    }

    /// Reports whether the cause is a cluster that is unavailable now.
    pub const fn is_transient(&self) -> bool {
        matches!(self.exit, FailureCode::NotApplied | FailureCode::Unknown)
    }

    /// Reports an unknown outcome as "not applied", for a write whose effect does not matter.
    pub fn not_applied(mut self) -> Self {
        if self.exit == FailureCode::Unknown {
            self.exit = FailureCode::NotApplied;
        }
        self
    }

    /// Returns a function that turns an I/O error into a failure that names `path`.
    pub fn of_file(path: &Path) -> impl Fn(io::Error) -> Self {
        move |error| FailureCode::Failed.because(format!("{}: {error}", describe_path(path)))
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::BrokenPipe => FailureCode::ClosedPipe.because(""),
            _ => FailureCode::Failed.because(error.to_string()),
        }
    }
}

/// Returns the failure for a response that cannot be decoded.
pub fn malformed(reason: impl std::fmt::Display) -> Failure {
    FailureCode::Failed.because(format!("malformed response: {reason}"))
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let exit = match (&error, error.kind()) {
            _ if error.outcome() == ErrorOutcome::Unknown => FailureCode::Unknown,
            (Error::Config(_) | Error::EmptyKey | Error::InvalidTtl, _) => FailureCode::Usage,
            (Error::OtherCluster { .. }, _) | (_, ErrorKind::Unavailable) => {
                FailureCode::NotApplied
            }
            (_, ErrorKind::NotFound) => FailureCode::Absent,
            (_, ErrorKind::Conflict) => FailureCode::Condition,
            (_, ErrorKind::Denied) => FailureCode::Denied,
            _ => FailureCode::Failed,
        };
        Self { exit, message: error.to_string(), hint: hint(&error).map(Into::into) }
    }
}

/// Returns what the user can do about `error`.
fn hint(error: &Error) -> Option<&'static str> {
    Some(match error {
        Error::Unreachable { stage, reason, .. } => connection_hint(*stage, reason),
        Error::OtherCluster { .. } => {
            "check the address; if the cluster was recreated, restored or recovered, find the old \
             context with `axon context ls` and remove it with `axon context rm`"
        }
        Error::CertificateRequired => {
            "pass --cert and --cert-key, and --ca to verify the node's certificate"
        }
        Error::Unauthenticated { .. } => {
            "sign in with `axon login --user NAME`, or pass a token with --token-file or AXON_TOKEN"
        }
        Error::Forbidden { .. } | Error::Rejected(Rejection::NotAuthorized) => {
            "run `axon whoami` to see your permissions"
        }
        Error::NoQuorum { .. } | Error::NoLeader { .. } => {
            "run `axon doctor` to diagnose the cluster; to read without a quorum, pass --local to \
             `get`, `ls`, `export` or `backup save`"
        }
        Error::NotReady { .. } => "run `axon doctor` to diagnose the cluster",
        Error::DiskFull => {
            "run `axon du` to see what is using the space; `axon rm` still works unless another \
             program has filled the disks"
        }
        Error::Rejected(Rejection::LockKeyDeleted) => {
            "to break the lock, run `axon unlock NAME`; `axon rm --prefix` skips such keys"
        }
        Error::Rejected(Rejection::NoAdminLeft) => {
            "add an administrator first; to turn authentication off, run `axon auth disable`"
        }
        Error::Rejected(Rejection::Migrating) => {
            "keep using etcd until you run `axon migrate switch`, or read Axon's copy with `axon \
             get --local` once `axon migrate status` shows that it is complete"
        }
        Error::Rejected(Rejection::QuotaExceeded { .. }) => {
            "run `axon quota ls` to see the usage; you can still free space with `axon rm`"
        }
        Error::Timeout { .. } => "run `axon doctor` to find the cause, or increase --timeout",
        Error::Compacted { .. } => {
            "use `axon backup restore` to get older revisions from the archive"
        }
        Error::Indeterminate { cause, .. } | Error::PartlyApplied { cause, .. } => {
            return hint(cause);
        }
        _ => return None,
    })
}

/// Returns what the user can do about a connection that has failed at `stage`.
fn connection_hint(stage: Stage, reason: &str) -> &'static str {
    match stage {
        Stage::Dns => "check the host name in --endpoints, AXON_ENDPOINTS or `axon context ls`",
        Stage::Tcp => {
            "start a node at that address, or choose another node with --endpoints HOST:PORT"
        }
        Stage::Tls if reason.contains("not valid for name") => {
            "connect with a host name that is listed in the certificate"
        }
        Stage::Tls if reason.contains("certificate") => {
            "pass the cluster's CA with --ca FILE; `axon-server ca --secret-file FILE` prints it"
        }
        Stage::Tls => "if the node does not use TLS, use http://HOST:PORT",
        _ => {
            "check that the node is running, that this is its API port, and whether it requires \
             https:// or --cert"
        }
    }
}
