//! Why a command has failed, what to do next, and the exit code.

use axon_core::{Error, ErrorKind, ErrorOutcome, Stage};
use std::io;
use std::path::Path;

pub type Result<T = (), E = Failure> = std::result::Result<T, E>;

/// The exit code of a command that has not run to its end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    Failed,
    Usage,
    Absent,
    Condition,
    Denied,
    NotApplied,
    Unknown,
    Interrupted,
    /// Nobody reads the output any more.
    ClosedPipe,
    /// That of a child process.
    Child(u8),
}

impl Exit {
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

#[derive(Debug, Clone)]
pub struct Failure {
    pub exit: Exit,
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
    pub const fn may_pass(&self) -> bool {
        matches!(self.exit, Exit::NotApplied | Exit::Unknown)
    }

    /// For a write whose outcome does not matter.
    pub fn not_applied(self) -> Self {
        Self { exit: if self.exit == Exit::Unknown { Exit::NotApplied } else { self.exit }, ..self }
    }

    /// Returns the conversion of an error with the file at `path`.
    pub fn of_file(path: &Path) -> impl Fn(io::Error) -> Self {
        move |error| Exit::Failed.because(format!("{}: {error}", path.display()))
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Exit::ClosedPipe.because(""),
            _ => Exit::Failed.because(error.to_string()),
        }
    }
}

/// The conversions of `wire` describe what is malformed.
pub fn malformed(reason: impl std::fmt::Display) -> Failure {
    Exit::Failed.because(format!("malformed response: {reason}"))
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let exit = match (&error, error.kind()) {
            _ if error.outcome() == ErrorOutcome::Unknown => Exit::Unknown,
            (Error::Config(_) | Error::EmptyKey | Error::InvalidTtl, _) => Exit::Usage,
            (Error::OtherCluster { .. }, _) | (_, ErrorKind::Unavailable) => Exit::NotApplied,
            (_, ErrorKind::NotFound) => Exit::Absent,
            (_, ErrorKind::Conflict) => Exit::Condition,
            (_, ErrorKind::Denied) => Exit::Denied,
            _ => Exit::Failed,
        };
        Self { exit, message: error.to_string(), hint: hint(&error).map(Into::into) }
    }
}

fn hint(error: &Error) -> Option<&'static str> {
    Some(match error {
        Error::Unreachable { stage, reason, .. } => match stage {
            Stage::Dns => "check the host name in --endpoints, AXON_ENDPOINTS or `axon context ls`",
            Stage::Tcp => {
                "start a node at that address, or name another one with --endpoints HOST:PORT"
            }
            Stage::Tls if reason.contains("not valid for name") => {
                "connect with a name that the certificate has"
            }
            Stage::Tls if reason.contains("certificate") => {
                "pass the cluster's CA with --ca FILE; `axon-server ca --secret-file FILE` prints it"
            }
            Stage::Tls => "if the node has no TLS, use http://HOST:PORT",
            Stage::Http => {
                "check that the node runs, that this is the port of its API, and whether it needs https:// or --cert"
            }
        },
        Error::OtherCluster { .. } => {
            "check the address; if the cluster was replaced on purpose, `axon context rm NAME` forgets the old one"
        }
        Error::Unauthenticated { .. } => {
            "sign in with `axon login --user NAME`, or pass a token with --token-file or AXON_TOKEN"
        }
        Error::Forbidden { .. } => "`axon whoami` shows your permissions",
        Error::NoQuorum { .. } | Error::NoLeader { .. } | Error::NotReady { .. } => {
            "`axon doctor` shows what is wrong with the cluster"
        }
        Error::DiskFull => {
            "`axon du` shows what takes the space; `axon rm` works unless another program has filled the disks"
        }
        Error::Migrating => "`axon migrate status` shows how far the migration has come",
        Error::QuotaExceeded { .. } => "`axon quota ls` shows the usage, and `axon rm` still works",
        Error::Timeout { .. } => "`axon doctor` looks for the cause; --timeout allows more time",
        Error::Compacted { .. } => {
            "the history does not reach back that far; `axon backup restore` reads the archive"
        }
        Error::Indeterminate { cause } | Error::PartlyApplied { cause, .. } => return hint(cause),
        _ => return None,
    })
}
