//! Errors, with the codes and texts of etcd. Its clients recognize both.

use crate::wire::problem::{self, Problem};
use axon_core::wire::problem::subcode;
use axon_core::{Error, ErrorKind, ErrorOutcome, Rejection, Revision};
use axum::http::StatusCode;
use std::borrow::Cow;
use std::fmt::{self, Display};

/// A status code of gRPC.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum GrpcCode {
    Cancelled = 1,
    Unknown = 2,
    InvalidArgument = 3,
    DeadlineExceeded = 4,
    NotFound = 5,
    PermissionDenied = 7,
    ResourceExhausted = 8,
    FailedPrecondition = 9,
    OutOfRange = 11,
    Unimplemented = 12,
    Internal = 13,
    Unavailable = 14,
    Unauthenticated = 16,
}

impl GrpcCode {
    /// Returns the status of a response of the JSON gateway.
    pub(super) const fn http_status(self) -> StatusCode {
        match self {
            Self::Cancelled | Self::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
            Self::Unknown | Self::Internal => StatusCode::INTERNAL_SERVER_ERROR,
            Self::InvalidArgument | Self::FailedPrecondition | Self::OutOfRange => {
                StatusCode::BAD_REQUEST
            }
            Self::NotFound => StatusCode::NOT_FOUND,
            Self::PermissionDenied => StatusCode::FORBIDDEN,
            Self::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
            Self::Unimplemented => StatusCode::NOT_IMPLEMENTED,
            Self::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            Self::Unauthenticated => StatusCode::UNAUTHORIZED,
        }
    }
}

/// Why a call failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct GrpcStatus {
    pub(super) code: GrpcCode,
    pub(super) message: Cow<'static, str>,
}

impl GrpcStatus {
    pub(super) const EMPTY_KEY: Self =
        Self::known(GrpcCode::InvalidArgument, "etcdserver: key is not provided");
    pub(super) const KEY_NOT_FOUND: Self =
        Self::known(GrpcCode::InvalidArgument, "etcdserver: key not found");
    pub(super) const VALUE_PROVIDED: Self =
        Self::known(GrpcCode::InvalidArgument, "etcdserver: value is provided");
    pub(super) const LEASE_PROVIDED: Self =
        Self::known(GrpcCode::InvalidArgument, "etcdserver: lease is provided");
    pub(super) const INVALID_SORT: Self =
        Self::known(GrpcCode::InvalidArgument, "etcdserver: invalid sort option");
    pub(super) const TOO_MANY_OPERATIONS: Self =
        Self::known(GrpcCode::InvalidArgument, "etcdserver: too many operations in txn request");
    pub(super) const TOO_LARGE: Self =
        Self::known(GrpcCode::InvalidArgument, "etcdserver: request is too large");
    pub(super) const TOO_MANY_REQUESTS: Self =
        Self::known(GrpcCode::ResourceExhausted, "etcdserver: too many requests");
    pub(super) const COMPACTED: Self =
        Self::known(GrpcCode::OutOfRange, "etcdserver: mvcc: required revision has been compacted");
    pub(super) const LEASE_NOT_FOUND: Self =
        Self::known(GrpcCode::NotFound, "etcdserver: requested lease not found");
    pub(super) const LEASE_TOO_LONG: Self =
        Self::known(GrpcCode::OutOfRange, "etcdserver: too large lease TTL");
    pub(super) const BAD_TRANSFEREE: Self =
        Self::known(GrpcCode::FailedPrecondition, "etcdserver: bad leader transferee");
    pub(super) const AUTH_NOT_ENABLED: Self =
        Self::known(GrpcCode::FailedPrecondition, "etcdserver: authentication is not enabled");
    pub(super) const AUTH_FAILED: Self = Self::known(
        GrpcCode::InvalidArgument,
        "etcdserver: authentication failed, invalid user ID or password",
    );
    /// The call has no token. With `BAD_TOKEN` instead, a client without a user would repeat the
    /// call 100 times.
    pub(super) const NO_USER: Self =
        Self::known(GrpcCode::InvalidArgument, "etcdserver: user name is empty");
    /// The token is invalid. A client library then authenticates again.
    pub(super) const BAD_TOKEN: Self =
        Self::known(GrpcCode::Unauthenticated, "etcdserver: invalid auth token");
    const PERMISSION_DENIED: Self =
        Self::known(GrpcCode::PermissionDenied, "etcdserver: permission denied");
    pub(super) const CANCELED: Self =
        Self::known(GrpcCode::Cancelled, "etcdserver: request canceled");
    pub(super) const NO_LEADER: Self = Self::known(GrpcCode::Unavailable, "etcdserver: no leader");
    /// Ends a stream whose caller has lost a permission. Clients open a stream again only if it
    /// ends as unavailable, and then they learn what is still allowed.
    pub(super) const ACCESS_CHANGED: Self = Self::known(
        GrpcCode::Unavailable,
        "etcdserver: the credentials or permissions have changed",
    );
    const TIMED_OUT: Self = Self::known(GrpcCode::Unavailable, "etcdserver: request timed out");
    const NO_SPACE: Self =
        Self::known(GrpcCode::ResourceExhausted, "etcdserver: mvcc: database space exceeded");
    const STOPPED: Self = Self::known(GrpcCode::Unavailable, "etcdserver: server stopped");

    const fn known(code: GrpcCode, message: &'static str) -> Self {
        Self { code, message: Cow::Borrowed(message) }
    }

    pub(super) fn malformed(error: impl Display) -> Self {
        Self::new(GrpcCode::Internal, format!("grpc: error unmarshalling request: {error}"))
    }

    /// Returns this error for a write that was applied at `revision`. The code becomes `Unknown`:
    /// with the original one, the client could take the write for refused, and send it again.
    pub(super) fn after_write(self, revision: Revision) -> Self {
        let cause = self.message.trim_start_matches("etcdserver: ");
        let error = format!(
            "etcdserver: the write was applied at revision {revision}, but its result was lost: {cause}"
        );
        Self::new(GrpcCode::Unknown, error)
    }

    pub(super) fn new(code: GrpcCode, message: impl Into<Cow<'static, str>>) -> Self {
        Self { code, message: message.into() }
    }
}

/// As Go's gRPC library writes it, which etcd gives as the reason for a cancelled watch.
impl Display for GrpcStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "rpc error: code = {:?} desc = {}", self.code, self.message)
    }
}

pub(super) fn failed_precondition(text: &str) -> GrpcStatus {
    GrpcStatus::new(GrpcCode::FailedPrecondition, format!("etcdserver: {text}"))
}

pub(super) fn invalid_argument(text: &str) -> GrpcStatus {
    GrpcStatus::new(GrpcCode::InvalidArgument, format!("etcdserver: {text}"))
}

impl From<Rejection> for GrpcStatus {
    fn from(rejection: Rejection) -> Self {
        match rejection {
            Rejection::TooLarge { .. } => Self::TOO_LARGE,
            Rejection::TooMany { .. } => Self::TOO_MANY_OPERATIONS,
            Rejection::QuotaExceeded { .. } => Self::NO_SPACE,
            Rejection::KeyNotFound => Self::KEY_NOT_FOUND,
            Rejection::LeaseNotFound { .. } => Self::LEASE_NOT_FOUND,
            Rejection::DuplicateKey { .. } => {
                invalid_argument("duplicate key given in txn request")
            }
            Rejection::NoAdminLeft => invalid_argument("invalid auth management"),
            Rejection::LeaseExists { .. } => failed_precondition("lease already exists"),
            Rejection::UserNotFound => failed_precondition("user name not found"),
            Rejection::RoleNotFound => failed_precondition("role name not found"),
            Rejection::UserExists => failed_precondition("user name already exists"),
            Rejection::RoleExists => failed_precondition("role name already exists"),
            Rejection::RoleNotGranted => failed_precondition("role is not granted to the user"),
            Rejection::PermissionNotGranted => {
                failed_precondition("permission is not granted to the role")
            }
            // etcd has no such error, so the kind decides.
            _ => {
                let code = match rejection.kind() {
                    ErrorKind::Denied => return Self::PERMISSION_DENIED,
                    ErrorKind::Unavailable => GrpcCode::Unavailable,
                    ErrorKind::NotFound => GrpcCode::NotFound,
                    ErrorKind::Conflict => GrpcCode::FailedPrecondition,
                    _ => GrpcCode::InvalidArgument,
                };
                Self::new(code, format!("etcdserver: {rejection}"))
            }
        }
    }
}

impl From<Error> for GrpcStatus {
    fn from(error: Error) -> Self {
        match error {
            Error::EmptyKey => Self::EMPTY_KEY,
            Error::Rejected(rejection) => rejection.into(),
            Error::InvalidRequest { .. } => invalid_argument(&error.to_string()),
            Error::Compacted { .. } => Self::COMPACTED,
            Error::FutureRevision { .. } => Self::new(
                GrpcCode::OutOfRange,
                "etcdserver: mvcc: required revision is a future revision",
            ),
            Error::InvalidTtl => Self::LEASE_TOO_LONG,
            Error::NotHeld { .. } => Self::new(GrpcCode::Unknown, "election: not leader"),
            Error::UnknownMember { .. } => {
                Self::new(GrpcCode::NotFound, "etcdserver: member not found")
            }
            Error::WouldLoseQuorum { .. } => Self::new(
                GrpcCode::FailedPrecondition,
                "etcdserver: re-configuration failed due to not enough started members",
            ),
            Error::NoLeader { outcome: ErrorOutcome::NotApplied, .. } => Self::NO_LEADER,
            Error::NoLeader { .. } => Self::new(
                GrpcCode::Unavailable,
                "etcdserver: request timed out, possibly due to previous leader failure",
            ),
            Error::NoQuorum { .. } | Error::Timeout { .. } => Self::TIMED_OUT,
            Error::Overloaded { .. } => Self::TOO_MANY_REQUESTS,
            Error::DiskFull => Self::NO_SPACE,
            Error::Unauthenticated { .. } => Self::BAD_TOKEN,
            Error::Forbidden { .. } => Self::PERMISSION_DENIED,
            Error::ShutDown
            | Error::Halted { .. }
            | Error::Quarantined { .. }
            | Error::Removed { .. } => Self::STOPPED,
            Error::Conflict { .. } | Error::NotReady { .. } | Error::UpgradeNeeded { .. } => {
                Self::new(GrpcCode::Unavailable, format!("etcdserver: {error}"))
            }
            other => Self::new(GrpcCode::Unknown, format!("etcdserver: {other}")),
        }
    }
}

impl From<Problem> for GrpcStatus {
    fn from(problem: Problem) -> Self {
        if let Some(error) = problem.cause() {
            return error.clone().into();
        }

        // The server's own rejections.
        let code = match problem.code() {
            problem::Code::Unauthorized => match problem.subcode() {
                Some(subcode::CREDENTIALS_REQUIRED) => return Self::NO_USER,
                // Signing in again would not help.
                Some(subcode::CERTIFICATE_REQUIRED) => GrpcCode::PermissionDenied,
                _ => return Self::BAD_TOKEN,
            },
            problem::Code::Forbidden => return Self::PERMISSION_DENIED,
            problem::Code::Overloaded => return Self::TOO_MANY_REQUESTS,
            problem::Code::TooLarge => return Self::TOO_LARGE,
            problem::Code::RequestTimeout => GrpcCode::DeadlineExceeded,
            problem::Code::Internal => GrpcCode::Internal,
            code if code.status().is_server_error() => GrpcCode::Unavailable,
            _ => GrpcCode::InvalidArgument,
        };
        Self::new(code, format!("etcdserver: {}", problem.message()))
    }
}

/// The error for a response that does not match its request: a bug.
pub(super) fn mismatched() -> GrpcStatus {
    Error::halted("the response does not match the request").into()
}
