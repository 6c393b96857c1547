//! Errors, with the codes and texts of etcd. Its clients recognise both.

use crate::wire::problem::Problem;
use axon_core::Error;
use axum::http::StatusCode;
use std::borrow::Cow;

/// A status code of gRPC.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Code {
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

impl Code {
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
pub(super) struct Status {
    pub(super) code: Code,
    pub(super) message: Cow<'static, str>,
}

impl Status {
    pub(super) const EMPTY_KEY: Self =
        Self::known(Code::InvalidArgument, "etcdserver: key is not provided");
    pub(super) const KEY_NOT_FOUND: Self =
        Self::known(Code::InvalidArgument, "etcdserver: key not found");
    pub(super) const VALUE_PROVIDED: Self =
        Self::known(Code::InvalidArgument, "etcdserver: value is provided");
    pub(super) const LEASE_PROVIDED: Self =
        Self::known(Code::InvalidArgument, "etcdserver: lease is provided");
    pub(super) const INVALID_SORT: Self =
        Self::known(Code::InvalidArgument, "etcdserver: invalid sort option");
    pub(super) const TOO_MANY_OPERATIONS: Self =
        Self::known(Code::InvalidArgument, "etcdserver: too many operations in txn request");
    pub(super) const TOO_LARGE: Self =
        Self::known(Code::InvalidArgument, "etcdserver: request is too large");
    pub(super) const TOO_MANY_REQUESTS: Self =
        Self::known(Code::ResourceExhausted, "etcdserver: too many requests");
    pub(super) const COMPACTED: Self =
        Self::known(Code::OutOfRange, "etcdserver: mvcc: required revision has been compacted");
    pub(super) const LEASE_NOT_FOUND: Self =
        Self::known(Code::NotFound, "etcdserver: requested lease not found");
    pub(super) const LEASE_TOO_LONG: Self =
        Self::known(Code::OutOfRange, "etcdserver: too large lease TTL");
    pub(super) const BAD_TRANSFEREE: Self =
        Self::known(Code::FailedPrecondition, "etcdserver: bad leader transferee");
    pub(super) const AUTH_NOT_ENABLED: Self =
        Self::known(Code::FailedPrecondition, "etcdserver: authentication is not enabled");
    pub(super) const AUTH_FAILED: Self = Self::known(
        Code::InvalidArgument,
        "etcdserver: authentication failed, invalid user ID or password",
    );
    /// The call has no token.
    pub(super) const NO_USER: Self =
        Self::known(Code::InvalidArgument, "etcdserver: user name is empty");
    /// A client library then authenticates again.
    const BAD_TOKEN: Self = Self::known(Code::Unauthenticated, "etcdserver: invalid auth token");
    const PERMISSION_DENIED: Self =
        Self::known(Code::PermissionDenied, "etcdserver: permission denied");
    pub(super) const CANCELED: Self = Self::known(Code::Cancelled, "etcdserver: request canceled");
    pub(super) const NO_LEADER: Self = Self::known(Code::Unavailable, "etcdserver: no leader");
    pub(super) const STOPPED: Self = Self::known(Code::Unavailable, "etcdserver: server stopped");

    const fn known(code: Code, message: &'static str) -> Self {
        Self { code, message: Cow::Borrowed(message) }
    }

    pub(super) fn new(code: Code, message: impl Into<Cow<'static, str>>) -> Self {
        Self { code, message: message.into() }
    }
}

impl From<Error> for Status {
    fn from(error: Error) -> Self {
        const TIMED_OUT: &str = "etcdserver: request timed out";
        match error {
            Error::EmptyKey => Self::EMPTY_KEY,
            Error::TooLarge { .. } => Self::TOO_LARGE,
            Error::TooMany { .. } => Self::TOO_MANY_OPERATIONS,
            Error::DuplicateKey { .. } => {
                Self::new(Code::InvalidArgument, "etcdserver: duplicate key given in txn request")
            }
            Error::KeyNotFound => Self::KEY_NOT_FOUND,
            Error::Compacted { .. } | Error::ReadsCompacted { .. } => Self::COMPACTED,
            Error::FutureRevision { .. } => Self::new(
                Code::OutOfRange,
                "etcdserver: mvcc: required revision is a future revision",
            ),
            Error::LeaseNotFound { .. } => Self::LEASE_NOT_FOUND,
            Error::LeaseExists { .. } => {
                Self::new(Code::FailedPrecondition, "etcdserver: lease already exists")
            }
            Error::InvalidTtl => Self::LEASE_TOO_LONG,
            Error::NotHeld { .. } => Self::new(Code::Unknown, "election: not leader"),
            Error::UnknownMember { .. } => {
                Self::new(Code::NotFound, "etcdserver: member not found")
            }
            Error::WouldLoseQuorum { .. } => Self::new(
                Code::FailedPrecondition,
                "etcdserver: re-configuration failed due to not enough started members",
            ),
            Error::NoLeader { .. } => Self::NO_LEADER,
            Error::NoQuorum { .. } | Error::Timeout { .. } => {
                Self::new(Code::Unavailable, TIMED_OUT)
            }
            Error::Overloaded { .. } => Self::TOO_MANY_REQUESTS,
            Error::DiskFull => {
                Self::new(Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded")
            }
            Error::ShutDown | Error::Halted { .. } | Error::Removed { .. } => Self::STOPPED,
            Error::Conflict { .. } | Error::NotReady { .. } | Error::UpgradeNeeded { .. } => {
                Self::new(Code::Unavailable, format!("etcdserver: {error}"))
            }
            other => Self::new(Code::Unknown, format!("etcdserver: {other}")),
        }
    }
}

impl From<Problem> for Status {
    /// Converts a rejection that precedes every call.
    fn from(problem: Problem) -> Self {
        let code = match problem.code().status() {
            StatusCode::UNAUTHORIZED => return Self::BAD_TOKEN,
            StatusCode::FORBIDDEN => return Self::PERMISSION_DENIED,
            StatusCode::TOO_MANY_REQUESTS => return Self::TOO_MANY_REQUESTS,
            StatusCode::SERVICE_UNAVAILABLE => Code::Unavailable,
            _ => Code::InvalidArgument,
        };
        Self::new(code, format!("etcdserver: {}", problem.code().title()))
    }
}
