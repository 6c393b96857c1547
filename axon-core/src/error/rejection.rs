//! Why the state machine rejects a command.
//!
//! A rejection is stored in the session of its request, so it is part of the state hash. Only its
//! number and its fields are stored, which leaves each release free to reword the messages.
//!
//! * The number of a [`Rejection`] or a [`Limit`] is its position in its table, and its name is
//!   part of the HTTP API. Append to the tables, and never rename, reorder or remove a line.
//! * A field is a number, a [`Limit`], or a bounded part of the request. It is never a sentence.

use super::{ErrorKind, quota_name};
use crate::types::{LeaseId, Revision};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Declares [`Rejection`]. Each line is `Variant { fields } => Kind("message");`.
macro_rules! rejections {
    ($(
        $(#[$doc:meta])*
        $name:ident $({ $($field:ident: $type:ty),* })? => $kind:ident $message:tt;
    )*) => {
        /// Why the cluster has rejected a call. A rejected write has changed nothing.
        ///
        /// Match on the variant, or use [`kind`](Self::kind). The messages may change.
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
        #[serde(rename_all = "snake_case")]
        #[non_exhaustive]
        #[allow(missing_docs, reason = "each variant describes its fields")]
        pub enum Rejection {
            $($(#[$doc])* #[error $message] $name $({ $($field: $type),* })?,)*
        }

        impl Rejection {
            /// The names of all variants, in order.
            #[cfg(feature = "testing")]
            #[doc(hidden)]
            pub const NAMES: &[&str] = &[$(stringify!($name)),*];

            /// Returns what the caller can do about it.
            #[must_use]
            pub const fn kind(&self) -> ErrorKind {
                match self { $(Self::$name { .. } => ErrorKind::$kind,)* }
            }
        }
    };
}

rejections! {
    /// A key, a value or another argument has `got` bytes, which is more than `limit`.
    TooLarge { what: Limit, limit: usize, got: usize } =>
        InvalidInput("{what} is {got} bytes, but the limit is {limit}");
    /// The call has more than `limit` items.
    TooMany { what: Limit, limit: u64 } => InvalidInput("more than {limit} {what}");
    /// The write would read, change or return more than `limit` bytes: see
    /// [`COST_MAX`](crate::limits::COST_MAX).
    TooCostly { limit: u64 } => InvalidInput(
        "the write would read, change or return too much data (the cost limit is {limit} bytes), \
         so nothing was changed: split it into smaller writes"
    );
    /// The cluster would have more than `limit` leases, users, tokens or similar items.
    LimitReached { what: Limit, limit: u64 } =>
        InvalidInput("there can be at most {limit} {what}");
    /// The write would exceed the quota of `prefix`, which is empty for the whole store. Writes
    /// that do not raise its usage still work. If the write had to be resent, a long prefix is
    /// truncated.
    QuotaExceeded { prefix: Bytes, what: Limit, limit: u64 } =>
        Conflict("quota exceeded: {} is limited to {limit} {what}", quota_name(prefix));

    /// A transaction would change `key` twice. A long key may be truncated.
    DuplicateKey { key: Bytes } => InvalidInput(
        "a transaction can change each key at most once, but this one changes {key:?} twice"
    );
    /// The write keeps the value or the expiry of a key that does not exist.
    KeyNotFound => NotFound("key not found: there is no value, lease or deadline to keep");
    /// An add found a value that is not a decimal integer.
    NotANumber => Conflict("cannot add: the value is not a decimal integer, without spaces or a final newline");
    /// The result of an add would not fit into an `i64`.
    Overflow => Conflict("cannot add: the sum does not fit into a signed 64-bit integer");
    /// The idempotency key was used for another request.
    IdempotencyMismatch =>
        Conflict("this idempotency key was used for another request; use a new one");
    /// The idempotency key is empty or too long, or this kind of command does not take one.
    InvalidIdempotencyKey => InvalidInput("the idempotency key is not valid for this request");

    /// The `lease` has expired, was revoked, or never existed.
    LeaseNotFound { lease: LeaseId } => NotFound("lease {lease} not found: expired or revoked");
    /// The id of the new `lease` is in use.
    LeaseExists { lease: LeaseId } =>
        Conflict("lease {lease} already exists; choose another id, or omit the id");
    /// The id of the new lease is in the range from which the cluster chooses ids.
    LeaseIdReserved =>
        InvalidInput("this lease id is reserved: choose another, or let the cluster choose");

    /// The credentials were revoked while the write was in flight. Calls return this as
    /// [`Error::Unauthenticated`](super::Error::Unauthenticated).
    Unauthenticated => Denied("the credentials are no longer valid");
    /// The user lacks a permission. Calls return this as
    /// [`Error::Forbidden`](super::Error::Forbidden).
    Forbidden => Denied("the user has lost a permission or is not allowed to use the lease");
    /// The author of a change to users, roles or tokens has lost its token or its permission.
    NotAuthorized => Denied("the author of the change is no longer authorized");
    /// A named token or a client certificate would create a token for its own user, which could
    /// outlive it.
    SelfRenewal =>
        Denied("only a login token can create tokens for its own user: sign in with a password");

    /// The user does not exist.
    UserNotFound => NotFound("there is no such user");
    /// The role does not exist.
    RoleNotFound => NotFound("there is no such role");
    /// The token does not exist.
    TokenNotFound => NotFound("there is no such token");
    /// The quota does not exist.
    QuotaNotFound => NotFound("this prefix has no quota");
    /// The name of the new user is taken.
    UserExists => Conflict("the user already exists");
    /// The name of the new role is taken.
    RoleExists => Conflict("the role already exists");
    /// The user already has a token with this name.
    TokenExists => Conflict("the token already exists");
    /// The prefix already has a quota.
    QuotaExists => Conflict("this prefix already has a quota");
    /// The user, role or quota has changed since the caller read it.
    PreconditionFailed => Conflict("another change was made in the meantime");
    /// This kind of edit does not take a precondition.
    PreconditionUnsupported =>
        InvalidInput("only an edit of a user, a role or a named token can have a precondition");
    /// A name is empty, is longer than `limit` bytes, or has a character that is not allowed.
    InvalidName { what: Limit, limit: usize } => InvalidInput(
        "the {what} must be 1 to {limit} characters long and contain only letters, digits, '-', \
         '_', '.' and '@'"
    );
    /// A user would get a `role` that does not exist.
    UnknownRole { role: String } => InvalidInput("role {role} does not exist");
    /// The role to revoke was not granted.
    RoleNotGranted => InvalidInput("the user does not have the role");
    /// The permission to revoke was not granted.
    PermissionNotGranted => InvalidInput("the role does not have the permission");
    /// The first user would not be able to manage users.
    FirstUserNotAdmin =>
        InvalidInput("the first user must have a password and a role with the `admin` permission");
    /// Nobody would be able to manage users any more.
    NoAdminLeft => InvalidInput("this change would leave no administrator with a password");
    /// The invitation is no longer open.
    InvitationUsed => Conflict("the invitation was already used or revoked");

    /// With these size limits, the largest key and value would not fit into one command.
    LimitsExceedCommand =>
        InvalidInput("a key and a value together must fit into a command of 16MiB");
    /// A node asks to join before the first node has recorded the cluster's id.
    NotBootstrapped => Unavailable("the cluster is not bootstrapped yet; try again");
    /// The state already belongs to another cluster.
    AlreadyBootstrapped => Conflict("the cluster already has a different id");

    /// The cluster follows another store. Until that migration ends, it rejects writes, keepalives
    /// and linearizable reads. Until it has copied all keys, it rejects other reads too.
    Migrating => Unavailable(
        "the cluster is following etcd, so it rejects writes, keepalives and linearizable reads, \
         and other reads until it has copied all keys"
    );
    /// The step needs a migration that is in progress.
    NotMigrating => Conflict("no migration is in progress");
    /// A migration cannot begin in a store that has data of its own.
    StoreInUse => Conflict("the store has already been written to");
    /// A migration step `expected` another revision than the store's `current` one.
    RevisionMismatch { expected: Revision, current: Revision } =>
        Conflict("the store is at revision {current}, not at {expected}");
    /// A migration step skips `revision`.
    RevisionMissing { revision: Revision } => Conflict("revision {revision} is missing");
    /// The source has changed a key twice in `revision`, which Axon cannot represent.
    KeyChangedTwice { revision: Revision } => Conflict("revision {revision} changes a key twice");
    /// Replaying `revision` does not give the result that it had in the source.
    RevisionDiverged { revision: Revision } =>
        Conflict("revision {revision} does not follow from the earlier ones");

    /// A put would detach a [lock key](crate::KeyValue::is_lock_key) from its lease, or make an
    /// existing key a lock key.
    LockKeyChanged => InvalidInput(
        "a put cannot detach a lock key from its lease, or make an existing key a lock key: keep \
         the key's lease, release the lock, or use another key"
    );
    /// A transaction would create two lock keys of one lock or election, which would then have the
    /// same fencing token.
    QueueEnteredTwice =>
        InvalidInput("a transaction can create only one lock key for each lock or election");
    /// A delete names a [lock key](crate::KeyValue::is_lock_key). To break the lock, call
    /// [`Store::unlock`](crate::Store::unlock).
    LockKeyDeleted => InvalidInput(
        "this key belongs to a lock or an election, which a delete does not break: unlock it with \
         its token, or leave such keys out of a list with `skip_locks`"
    );
    /// A transaction has the form of a lock recipe, so it may mean to take a lock or to store data.
    LockKeyCreated => InvalidInput(
        "this transaction has the form of a lock recipe: use a lock call or a newer client, or, to \
         store data, compare the key's version"
    );
    /// A transaction reads a range in which one of its earlier operations has changed a key.
    RangeAfterWrite => InvalidInput(
        "a transaction cannot read a range after it has changed a key in it: read the range first"
    );

    /// The write was made for `version` of the service, but the cluster's `minimum` is higher. Calls
    /// return this as [`Error::ServiceTooOld`](super::Error::ServiceTooOld).
    ServiceTooOld { minimum: u32, version: u32 } =>
        Stopped("the cluster requires version {minimum} of the service, not {version}");
    /// The minimum cannot be raised, because a member runs an older version of the service.
    MemberTooOld => Conflict("a member runs an older version of the service");
}

/// Declares [`Limit`]. Each line is `Variant => "words in a message",`.
macro_rules! limits {
    ($($name:ident => $words:literal,)*) => {
        /// The limit that a [`Rejection`] refers to.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(rename_all = "snake_case")]
        #[non_exhaustive]
        pub enum Limit {
            $(#[doc = concat!("The limit on the ", $words, ".")] $name,)*
        }

        impl Limit {
            /// The names of all variants, in order.
            #[cfg(feature = "testing")]
            #[doc(hidden)]
            pub const NAMES: &[&str] = &[$(stringify!($name)),*];
        }

        impl fmt::Display for Limit {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(match self { $(Self::$name => $words,)* })
            }
        }
    };
}

limits! {
    Key => "key",
    Value => "value",
    Command => "command",
    Request => "request",
    Result => "result",
    Range => "range",
    RangeBound => "range bound",
    Queue => "queue",
    IdempotencyKey => "idempotency key",
    ClusterName => "name",
    Prefix => "prefix",
    UserName => "user name",
    RoleName => "role name",
    TokenName => "token name",
    Operations => "operations in a transaction",
    Compares => "compares in a transaction",
    Reads => "reads in a transaction",
    NestingLevels => "levels of nested transactions",
    LockedRanges => "ranges in an advisory lock",
    PageItems => "items in a page",
    BatchCalls => "calls in a batch",
    SettingChanges => "setting changes",
    UndoBytes => "bytes of keys to undo",
    Bytes => "bytes",
    Keys => "keys",
    Quotas => "quotas",
    Users => "users",
    Roles => "roles",
    Tokens => "tokens",
    Invitations => "invitations per day",
    LeasesPerUser => "leases per user",
    RolesPerUser => "roles per user",
    TokensPerUser => "tokens per user",
    PermissionsPerRole => "permissions per role",
    PermissionBytes => "bytes in the keys of a role's permissions",
    PasswordHashBytes => "bytes in a password hash",
    HostBytes => "bytes in a host name",
    IdempotencyBytes => "bytes of idempotency keys per user (the setting idempotency-bytes)",
}

impl Limit {
    /// Fails with [`Rejection::LimitReached`] if `count` is more than `limit`.
    #[cfg(feature = "replica")]
    pub(crate) fn check(self, count: usize, limit: usize) -> Result<(), Rejection> {
        if count > limit {
            return Err(Rejection::LimitReached { what: self, limit: limit as u64 });
        }
        Ok(())
    }
}
