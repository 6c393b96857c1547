//! Errors, one type for each boundary.
//!
//! * [`Error`] is returned by `Store` and `Cluster`. Its [`kind`](Error::kind) says what to do, and
//!   its [`outcome`](Error::outcome) whether a failed write may have been applied.
//! * [`Rejection`] is the part of those errors that replicas store and must agree on.
//! * [`StorageError`] and [`TransportError`] are returned by plug-ins.
//! * [`ConfigError`] names the invalid setting.

pub(crate) mod abridge;
mod constructors;
mod rejection;
mod storage;

pub use constructors::ValueSource;
pub use rejection::{Limit, Rejection};
pub use storage::StorageError;
pub(crate) use storage::lacks_descriptor;

use crate::types::{LeaseId, NodeId, Revision};
use bytes::Bytes;
use std::fmt::{self, Display};
use std::path::PathBuf;
use std::time::Duration;

/// Whether a failed write may have been applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(clippy::exhaustive_enums, reason = "a failure is either certain or not")]
pub enum ErrorOutcome {
    /// The write was not applied, and never will be.
    NotApplied,
    /// The write may have been applied, completely or in part, or may still be.
    Unknown,
}

/// The kind of an [`Error`], by what the caller can do about it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The cluster cannot serve the call now. Retry later or on another replica, if
    /// [`Error::is_retryable`] says that this is safe.
    Unavailable,
    /// An argument or a setting is invalid. The same call fails again.
    InvalidInput,
    /// The lease, key or member does not exist.
    NotFound,
    /// The current state does not allow the call, for example because somebody else holds the lock.
    Conflict,
    /// The history or the session that the call needs is gone. Read the current state.
    Expired,
    /// This replica has stopped or cannot start. Use another one.
    Stopped,
    /// The client's credentials are missing or wrong, or its user lacks a permission.
    Denied,
    /// A stored key or value cannot be decoded as the type that the call expects. The caller's
    /// arguments are not at fault.
    InvalidData,
}

/// The stage at which a request to a node has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Stage {
    /// Resolving its host name.
    Dns,
    /// Connecting.
    Tcp,
    /// The TLS handshake.
    Tls,
    /// Sending the request, or receiving a valid response.
    Http,
}

impl Display for Stage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Dns => "DNS lookup",
            Self::Tcp => "TCP connection",
            Self::Tls => "TLS handshake",
            Self::Http => "HTTP request",
        })
    }
}

/// Why a call on [`Store`](crate::Store) or [`Cluster`](crate::Cluster) failed.
///
/// A variant with fields may gain more, so end its pattern with `..`. To create one, for example in
/// a test, call the function with the same name:
///
/// ```
/// use axon_core::{Error, ErrorOutcome};
///
/// let error = Error::no_leader(ErrorOutcome::NotApplied);
/// assert!(matches!(error, Error::NoLeader { .. }) && error.is_retryable());
/// ```
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// No leader is known: an election is in progress.
    #[error("no leader: an election is in progress; retry shortly")]
    #[non_exhaustive]
    NoLeader {
        /// Whether the write may have been applied.
        outcome: ErrorOutcome,
        /// Whether the call can be repeated even so.
        is_idempotent: bool,
    },
    /// Too few voters are reachable for a decision.
    #[error("{alive} of {voters} voters {} reachable, but {needed} are needed", if *alive == 1 { "is" } else { "are" })]
    #[non_exhaustive]
    NoQuorum {
        /// Reachable voters, including this replica.
        alive: usize,
        /// Voters needed for a decision.
        needed: usize,
        /// All voters.
        voters: usize,
        /// Whether the write may have been applied.
        outcome: ErrorOutcome,
        /// Whether the call can be repeated even so.
        is_idempotent: bool,
    },
    /// The deadline passed. A write may still be applied.
    #[error("timed out after {}", humanized(*waited))]
    #[non_exhaustive]
    Timeout {
        /// How long the call waited.
        waited: Duration,
        /// Whether the write may have been applied.
        outcome: ErrorOutcome,
        /// Whether the call can be repeated even so.
        is_idempotent: bool,
    },
    /// A transaction has conflicted with other writes until its deadline. It was not applied.
    #[error("timed out after {}: other writes kept changing {key:?}", humanized(*waited))]
    #[non_exhaustive]
    Contended {
        /// The key of the last conflict, or the start of its range.
        key: Bytes,
        /// How long the call waited.
        waited: Duration,
    },
    /// The requested revision is compacted.
    #[error("revision {requested} is compacted: the oldest readable revision is {oldest}")]
    #[non_exhaustive]
    Compacted {
        /// The requested revision.
        requested: Revision,
        /// The oldest readable revision.
        oldest: Revision,
    },
    /// The write was applied, but what it has read cannot be returned. Do not repeat it.
    ///
    /// The values had to be read from the history, which no longer has them; or a repeated call
    /// expects another type of result than the first one.
    #[error("the write was applied at revision {revision}, but its result was lost: {cause}")]
    #[non_exhaustive]
    ResultLost {
        /// The store's revision after the write.
        revision: Revision,
        /// Why the values cannot be read.
        cause: Box<Self>,
    },
    /// A batched write has failed after its first batch. The `cause` says whether the next batch may
    /// have been applied too.
    #[error("the write was partially applied, up to revision {revision}: {cause}")]
    #[non_exhaustive]
    PartlyApplied {
        /// The store's revision after the last batch that is known to be applied.
        revision: Revision,
        /// How many keys those batches had. After [`put_many`](crate::Store::put_many) or
        /// [`delete_many`](crate::Store::delete_many), skip so many items to continue.
        applied: u64,
        /// Why the next batch has failed.
        cause: Box<Self>,
        /// Whether the whole call can be repeated to apply the rest.
        is_idempotent: bool,
    },
    /// The requested revision does not exist yet.
    #[error("revision {requested} is in the future: the newest is {newest}")]
    #[non_exhaustive]
    FutureRevision {
        /// The requested revision.
        requested: Revision,
        /// The newest revision.
        newest: Revision,
    },
    /// The cursor is damaged, or belongs to another query or store.
    #[error("invalid cursor: {reason}; start again without a cursor")]
    #[non_exhaustive]
    BadCursor {
        /// What is wrong with it.
        reason: String,
    },
    /// Somebody else holds the lock.
    #[error("the lock is held by lease {lease} with token {token}")]
    #[non_exhaustive]
    Held {
        /// The holder's lease.
        lease: LeaseId,
        /// The holder's token.
        token: Revision,
    },
    /// Nobody holds the lock, or waits for it, with this token.
    #[error("no client with token {token} is holding or waiting for the lock")]
    #[non_exhaustive]
    NotHeld {
        /// The token.
        token: Revision,
    },
    /// The time to live of a key or a lease is out of range.
    #[error("the TTL must be between 1 and 9,000,000,000 seconds; a key's may be as short as 1 ms")]
    InvalidTtl,
    /// The call exceeds a limit, or the current data does not allow it.
    #[error(transparent)]
    Rejected(Rejection),
    /// The call is invalid, whatever the store contains.
    #[error("{reason}")]
    #[non_exhaustive]
    InvalidRequest {
        /// What is wrong with it.
        reason: String,
    },
    /// The call needs a newer cluster version.
    #[error(
        "this operation requires cluster version {version}: upgrade all members, then run `axon \
         upgrade finish`"
    )]
    #[non_exhaustive]
    UpgradeNeeded {
        /// The version that it needs.
        version: u16,
    },
    /// This build of the service is older than the cluster's
    /// [minimum](crate::Store::minimum_version).
    #[error(
        "this is version {version} of the service, but the cluster requires at least version \
         {minimum}: deploy a newer build"
    )]
    #[non_exhaustive]
    ServiceTooOld {
        /// The cluster's minimum.
        minimum: u32,
        /// The version that this build has stated.
        version: u32,
        /// Whether a replica has stopped or cannot start. Otherwise a call was refused.
        is_replica: bool,
    },
    /// The key is empty.
    #[error("a key must not be empty")]
    EmptyKey,
    /// A typed value cannot be encoded or decoded.
    #[error("invalid value{}: {reason}", if key.is_empty() { String::new() } else { format!(" of {key:?}") })]
    #[non_exhaustive]
    Value {
        /// Its key; empty if it is not known.
        key: Bytes,
        /// The message of `source`.
        reason: String,
        /// The error of the codec, which [`source`](std::error::Error::source) returns too.
        source: ValueSource,
        /// Whether the value is in the store, and not an argument of the call.
        is_stored: bool,
    },
    /// Too many requests are in flight on this replica.
    #[error("too many requests in flight; retry after {}", humanized(*retry_after))]
    #[non_exhaustive]
    Overloaded {
        /// How long to wait before a retry.
        retry_after: Duration,
    },
    /// No majority has disk space for this write. Reads and deletes still work.
    #[error("not enough disk space for this write: delete keys or expand the disks, then retry")]
    DiskFull,
    /// The request's session is unknown or expired, so the write may or may not have been applied.
    #[error(
        "the request's session has expired: read the key to find out whether the write was applied"
    )]
    RequestExpired,
    /// This replica has stopped after a fault.
    #[error("this replica has halted: {cause}")]
    #[non_exhaustive]
    Halted {
        /// The first fault.
        cause: String,
    },
    /// This replica has halted for good, for example because its data directory is a copy of
    /// another replica's. The directory records that, so a restart fails in the same way.
    #[error("this replica is quarantined: {reason}")]
    #[non_exhaustive]
    Quarantined {
        /// What was found, and what an operator can do.
        reason: String,
    },
    /// The replica has shut down, but no standby took its vote in time.
    #[error(
        "this replica has stopped, but is still a voter because no standby took over in time: keep \
         its data directory until the cluster has replaced it"
    )]
    VoteKept,
    /// This replica was removed from the cluster.
    #[error("this replica (id {id}) was removed from the cluster")]
    #[non_exhaustive]
    Removed {
        /// Its id, which is never reused.
        id: NodeId,
    },
    /// The replica is shut down, or shutting down.
    #[error("this replica is shut down")]
    ShutDown,
    /// The replica is not a member yet: it is joining or catching up.
    #[error("this replica is not ready: {reason}")]
    #[non_exhaustive]
    NotReady {
        /// What it waits for.
        reason: String,
    },
    /// No member has the requested id or name.
    #[error("member {member} not found")]
    #[non_exhaustive]
    UnknownMember {
        /// The requested id or name.
        member: String,
    },
    /// The membership change would leave the cluster without a quorum.
    #[error("rejected: {reason}")]
    #[non_exhaustive]
    WouldLoseQuorum {
        /// How many voters would be left, and how many are needed.
        reason: String,
        /// Reachable voters that would be left. Full disks do not count where they cause the
        /// rejection.
        alive: usize,
        /// Voters that would be needed for a decision.
        needed: usize,
        /// All voters that would be left.
        voters: usize,
    },
    /// The membership change, or the creation of a cluster, is not possible now.
    #[error("rejected: {reason}")]
    #[non_exhaustive]
    Conflict {
        /// Why.
        reason: String,
    },
    /// A client cannot reach a node.
    #[error("{endpoint}: {stage} failed: {reason}")]
    #[non_exhaustive]
    Unreachable {
        /// The node's URL.
        endpoint: String,
        /// How far the request got.
        stage: Stage,
        /// What went wrong.
        reason: String,
    },
    /// The node belongs to another cluster than the one that the client expects.
    #[error("{endpoint} belongs to another cluster, or its cluster was restored or recovered")]
    #[non_exhaustive]
    OtherCluster {
        /// The node's URL.
        endpoint: String,
    },
    /// The client's token or password is missing or wrong.
    #[error("authentication failed: {reason}")]
    #[non_exhaustive]
    Unauthenticated {
        /// What the node reports.
        reason: String,
    },
    /// The node accepts only clients that present a TLS certificate.
    #[error("authentication failed: a client certificate is required")]
    CertificateRequired,
    /// The client's user lacks a permission.
    #[error("permission denied: {reason}")]
    #[non_exhaustive]
    Forbidden {
        /// What the node reports.
        reason: String,
    },
    /// A node has answered a client with an error that has no variant of its own.
    #[error("{message}")]
    #[non_exhaustive]
    Server {
        /// The `code` of the problem document.
        code: String,
        /// Its description.
        message: String,
        /// What the caller can do about it.
        kind: ErrorKind,
    },
    /// A client has sent a write, and could not find out whether it was applied.
    #[error("the write may have been applied: {cause}")]
    #[non_exhaustive]
    Indeterminate {
        /// Why its attempts have failed.
        cause: Box<Self>,
        /// Whether the call can be repeated even so.
        is_idempotent: bool,
    },
    /// The data directory cannot be used.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The transport cannot be used.
    #[error(transparent)]
    Transport(#[from] TransportError),
    /// A setting is wrong.
    #[error(transparent)]
    Config(#[from] ConfigError),
}

impl Error {
    /// Returns the error for a call that has found a queue full, or has waited in it for too long.
    pub(crate) const fn queue_full() -> Self {
        Self::Overloaded { retry_after: Duration::from_millis(100) }
    }

    /// Returns the error for a data directory that cannot be used, with the reason.
    #[cfg(feature = "replica")]
    pub(crate) fn mismatch(path: impl Into<PathBuf>, reason: impl Into<String>) -> Self {
        StorageError::mismatch(path, reason).into()
    }

    /// Returns the error of a replica that has not received the state of its cluster yet.
    #[cfg(feature = "replica")]
    pub(crate) fn catching_up() -> Self {
        Self::not_ready("still catching up with the cluster")
    }

    /// Wraps this error for a write that was applied at `revision`, but whose result is lost.
    pub(crate) fn after_write(self, revision: Revision) -> Self {
        Self::result_lost(revision, self)
    }

    /// Wraps this error for a write whose batches up to `revision`, with `applied` keys, are done,
    /// and whose repetition applies the rest.
    pub(crate) fn after_batch(self, revision: Revision, applied: u64) -> Self {
        Self::PartlyApplied { revision, applied, cause: Box::new(self), is_idempotent: true }
    }

    /// Returns the error of a replica whose service is below the cluster's `minimum`.
    #[cfg(feature = "replica")]
    pub(crate) const fn replica_too_old(minimum: u32, version: u32) -> Self {
        Self::ServiceTooOld { minimum, version, is_replica: true }
    }

    /// Makes the [outcome](Self::outcome) unknown, because an attempt may have been applied.
    #[cfg(feature = "client")]
    pub(crate) fn after_attempt(mut self) -> Self {
        match &mut self {
            Self::NoLeader { outcome, .. }
            | Self::NoQuorum { outcome, .. }
            | Self::Timeout { outcome, .. } => *outcome = ErrorOutcome::Unknown,
            error if error.outcome() == ErrorOutcome::Unknown => {}
            _ => return Self::indeterminate(self),
        }
        self
    }

    /// Returns the kind of the error.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            // After corruption, other replicas can answer, and this one repairs itself.
            Self::Storage(StorageError::Corrupt { .. })
            | Self::NoLeader { .. }
            | Self::NoQuorum { .. }
            | Self::Timeout { .. }
            | Self::Contended { .. }
            | Self::Overloaded { .. }
            | Self::DiskFull
            | Self::NotReady { .. }
            | Self::Unreachable { .. }
            | Self::UpgradeNeeded { .. } => ErrorKind::Unavailable,
            Self::Value { is_stored: true, .. } => ErrorKind::InvalidData,
            Self::InvalidRequest { .. }
            | Self::FutureRevision { .. }
            | Self::BadCursor { .. }
            | Self::InvalidTtl
            | Self::EmptyKey
            | Self::Value { .. }
            | Self::OtherCluster { .. }
            | Self::Config(_) => ErrorKind::InvalidInput,
            Self::UnknownMember { .. } => ErrorKind::NotFound,
            Self::Held { .. }
            | Self::NotHeld { .. }
            | Self::WouldLoseQuorum { .. }
            | Self::Conflict { .. } => ErrorKind::Conflict,
            Self::Compacted { .. } | Self::ResultLost { .. } | Self::RequestExpired => {
                ErrorKind::Expired
            }
            Self::Unauthenticated { .. } | Self::CertificateRequired | Self::Forbidden { .. } => {
                ErrorKind::Denied
            }
            Self::Rejected(rejection) => rejection.kind(),
            Self::Server { kind, .. } => *kind,
            Self::PartlyApplied { cause, .. } | Self::Indeterminate { cause, .. } => cause.kind(),
            Self::Halted { .. }
            | Self::Quarantined { .. }
            | Self::Removed { .. }
            | Self::ServiceTooOld { .. }
            | Self::ShutDown
            | Self::VoteKept
            | Self::Storage(_)
            | Self::Transport(_) => ErrorKind::Stopped,
        }
    }

    /// Returns whether a failed write may have been applied.
    #[must_use]
    pub fn outcome(&self) -> ErrorOutcome {
        match self {
            Self::NoLeader { outcome, .. }
            | Self::NoQuorum { outcome, .. }
            | Self::Timeout { outcome, .. } => *outcome,
            Self::RequestExpired
            | Self::ResultLost { .. }
            | Self::PartlyApplied { .. }
            | Self::Indeterminate { .. }
            | Self::Halted { .. }
            | Self::Quarantined { .. }
            | Self::ShutDown => ErrorOutcome::Unknown,
            _ => ErrorOutcome::NotApplied,
        }
    }

    /// Reports whether the same call may succeed later, and can safely be repeated.
    ///
    /// That is false for a write that [may have been applied](ErrorOutcome::Unknown), unless the
    /// write has an [idempotency key](crate::Store::with_idempotency_key). It is true for calls that
    /// take a lease, a lock or a registration, and for a batched delete of a range or an undo, whose
    /// repetition applies the rest.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        let is_safe = match self {
            Self::NoLeader { is_idempotent: true, .. }
            | Self::NoQuorum { is_idempotent: true, .. }
            | Self::Timeout { is_idempotent: true, .. }
            | Self::Indeterminate { is_idempotent: true, .. }
            | Self::PartlyApplied { is_idempotent: true, .. } => true,
            _ => self.outcome() == ErrorOutcome::NotApplied,
        };
        is_safe && self.is_transient()
    }

    /// Reports whether the cause may pass without any other change.
    pub(crate) fn is_transient(&self) -> bool {
        self.kind() == ErrorKind::Unavailable
            || matches!(self, Self::Conflict { .. } | Self::Held { .. })
    }

    /// Records that the call can be repeated even if it may have been applied.
    pub(crate) fn of_idempotent_call(mut self) -> Self {
        let is_unknown = self.outcome() == ErrorOutcome::Unknown;
        if let Self::NoLeader { is_idempotent, .. }
        | Self::NoQuorum { is_idempotent, .. }
        | Self::Timeout { is_idempotent, .. }
        | Self::Indeterminate { is_idempotent, .. } = &mut self
        {
            *is_idempotent = is_unknown;
        }
        self
    }
}

impl From<Rejection> for Error {
    fn from(rejection: Rejection) -> Self {
        // A server checks access first, and the state machine checks it again. The caller gets the
        // same error from both.
        match rejection {
            Rejection::Unauthenticated => Self::unauthenticated(rejection.to_string()),
            Rejection::Forbidden => Self::forbidden(rejection.to_string()),
            Rejection::ServiceTooOld { minimum, version } => {
                Self::service_too_old(minimum, version)
            }
            _ => Self::Rejected(rejection),
        }
    }
}

/// Fails with [`Rejection::TooLarge`] if `what` has more than `limit` bytes.
pub(crate) fn check_len(what: Limit, got: usize, limit: usize) -> Result<(), Error> {
    if got > limit {
        Err(Error::Rejected(Rejection::TooLarge { what, limit, got }))
    } else {
        Ok(())
    }
}

/// Describes what the quota with `prefix` covers, for messages.
pub(crate) fn quota_name(prefix: &[u8]) -> String {
    if prefix.is_empty() {
        return "the store".into();
    }
    match str::from_utf8(prefix) {
        Ok(text) => format!("the prefix {text:?}"),
        Err(_) => format!("the prefix \"{}\"", prefix.escape_ascii()),
    }
}

/// Formats a duration for messages.
fn humanized(duration: Duration) -> String {
    format!("{} ms", duration.as_millis())
}

/// Why a transport failed.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum TransportError {
    /// The peer cannot be reached.
    #[error("cannot reach {address}: {message}")]
    Unreachable {
        /// The peer's address.
        address: String,
        /// What went wrong.
        message: String,
    },
    /// The transport cannot listen on the address.
    #[error("cannot listen on {address}: {message}")]
    CannotListen {
        /// The address.
        address: String,
        /// What went wrong, and what to do.
        message: String,
    },
    /// The channel broke or was closed.
    #[error("channel closed: {message}")]
    Closed {
        /// The reason, as far as known.
        message: String,
    },
    /// A frame exceeds the limit.
    #[error("a frame of {got} bytes exceeds the limit of {limit}")]
    FrameTooLarge {
        /// The limit in bytes.
        limit: usize,
        /// The frame's size in bytes.
        got: usize,
    },
    /// The peer rejected the connection. Only the handshake was sent.
    #[error("rejected: {reason}")]
    Refused {
        /// The reason, for programs.
        code: RefusalCode,
        /// The reason, for people.
        reason: String,
    },
    /// The peer did not answer in time.
    #[error("request to the peer timed out after {}", humanized(*.waited))]
    Timeout {
        /// How long the request waited.
        waited: Duration,
    },
    /// The peer sent an invalid message.
    #[error("malformed message: {reason}")]
    Malformed {
        /// What is wrong with it.
        reason: String,
    },
}

impl TransportError {
    /// Returns the error for a channel that broke or was closed.
    pub fn closed(message: impl Display) -> Self {
        Self::Closed { message: message.to_string() }
    }

    /// Returns the error for a peer that cannot be reached.
    pub fn unreachable(address: &str, message: impl Display) -> Self {
        Self::Unreachable { address: address.to_owned(), message: message.to_string() }
    }
}

/// Why a connection between two replicas is rejected. Variants are sent by their position, so add
/// new ones only at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub enum RefusalCode {
    /// The replicas belong to different clusters.
    WrongCluster,
    /// The dialer was removed from the cluster: its id is never reused.
    Removed,
    /// The dialer uses a newer protocol than its peer, which must be upgraded.
    NewerProtocol,
    /// The dialer uses an older protocol than its peer, and must be upgraded.
    OlderProtocol,
    /// The dialer is not a member, and this lane is for members.
    NotMember,
    /// The peer is shutting down: try another one.
    ShuttingDown,
    /// Another reason, given in the text.
    Other,
    /// The replicas' secrets differ, or only one of them has a secret.
    SecretsDiffer,
    /// The certificate of a replica is for another id than it claims.
    WrongKey,
    /// The files of the peer are quarantined, and it waits to rejoin.
    Quarantined,
    /// The peer has committed other entries than its cluster, and waits for an operator.
    Diverged,
}

/// An invalid setting.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{setting}: {reason}")]
#[non_exhaustive]
pub struct ConfigError {
    /// The setting's name.
    pub setting: &'static str,
    /// What is wrong with it.
    pub reason: String,
}

impl ConfigError {
    /// Creates the error for `setting`.
    pub fn new(setting: &'static str, reason: impl Into<String>) -> Self {
        Self { setting, reason: reason.into() }
    }
}
