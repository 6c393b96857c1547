//! The codes of errors, with their HTTP statuses.

use axum::http::StatusCode;

/// Declares [`Code`]. Each line is `Variant = HTTP_STATUS, "code in JSON", "title";`. Its doc
/// comment says what the code means and what to do, and is its entry in `docs/errors.md`.
macro_rules! codes {
    ($($(#[doc = $doc:literal])* $name:ident = $status:ident, $code:literal, $title:literal;)*) => {
        /// What went wrong, for programs.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Code {
            $($(#[doc = $doc])* $name,)*
        }

        impl Code {
            /// Every code.
            pub const ALL: &[Self] = &[$(Self::$name),*];

            /// Returns its HTTP status.
            #[must_use]
            pub const fn status(self) -> StatusCode {
                match self { $(Self::$name => StatusCode::$status,)* }
            }

            /// Returns the value of `code`.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$name => $code,)* }
            }

            /// Returns its meaning in words.
            #[must_use]
            pub const fn title(self) -> &'static str {
                match self { $(Self::$name => $title,)* }
            }

            /// Returns what it means, and what the client can do.
            #[must_use]
            pub const fn description(self) -> &'static str {
                match self { $(Self::$name => concat!($($doc),*).trim_ascii(),)* }
            }
        }
    };
}

codes! {
    /// The request is invalid. `error` says what to correct.
    BadRequest = BAD_REQUEST, "bad_request", "Bad request";
    /// The token or the password is missing or wrong. Sign in again, or replace an expired token.
    Unauthorized = UNAUTHORIZED, "unauthorized", "Unauthorized";
    /// The user lacks the required permission, or the request is cross-origin. `axon whoami` shows
    /// the user's permissions.
    Forbidden = FORBIDDEN, "forbidden", "Forbidden";
    /// The resource does not exist. It may be a key, a member or the path itself.
    NotFound = NOT_FOUND, "not_found", "Not found";
    /// The path does not support the method. The `Allow` header lists the supported methods.
    MethodNotAllowed = METHOD_NOT_ALLOWED, "method_not_allowed", "Method not allowed";
    /// The value cannot be represented in this format. Read its bytes from `/v1/kv`.
    NotAcceptable = NOT_ACCEPTABLE, "not_acceptable", "Not acceptable";
    /// The request took too long to arrive. Check the network, and send it again.
    RequestTimeout = REQUEST_TIMEOUT, "request_timeout", "Request timeout";
    /// The requested revision does not exist yet. `details.newest` is the latest one.
    FutureRevision = BAD_REQUEST, "future_revision", "Future revision";
    /// The cursor is malformed or belongs to another query. Use the same query as for the first
    /// page, and pass the returned `next` as the cursor.
    BadCursor = BAD_REQUEST, "bad_cursor", "Bad cursor";
    /// A comparison in the transaction is malformed. `error` says what to correct.
    BadCompare = BAD_REQUEST, "bad_compare", "Bad compare";
    /// A transaction would change a key twice. `details.key` identifies the key.
    DuplicateKey = BAD_REQUEST, "duplicate_key", "Duplicate key";
    /// The lease has expired, was revoked, or never existed. Create a new lease and write its keys
    /// again.
    LeaseNotFound = NOT_FOUND, "lease_not_found", "Lease not found";
    /// The requested lease id is already in use. Choose another id, or let the cluster choose.
    LeaseExists = CONFLICT, "lease_exists", "Lease exists";
    /// The user, role, token or quota already exists. Choose another name, or change the existing
    /// one.
    AlreadyExists = CONFLICT, "already_exists", "Already exists";
    /// Another client holds the lock or is the election's leader. Try again later, or pass a longer
    /// `wait`.
    Held = CONFLICT, "held", "Held by another client";
    /// This token does not belong to the current lock holder or election leader. Stop the work that
    /// the lock protects.
    NotHeld = CONFLICT, "not_held", "Not held";
    /// The request conflicts with the current state of the cluster. `error` says why.
    Conflict = CONFLICT, "conflict", "Conflict";
    /// The client has stated a version of its service that is below the cluster's
    /// `details.minimum`. Deploy a newer build of the client.
    ServiceTooOld = CONFLICT, "service_too_old", "Service too old";
    /// The value that you tried to add to is not a decimal integer. Store a number in the key, or
    /// delete it.
    NotANumber = CONFLICT, "not_a_number", "Not a number";
    /// The sum does not fit in a signed 64-bit integer. The counter is unchanged.
    Overflow = CONFLICT, "overflow", "Overflow";
    /// The requested history was compacted. Read the current state, and continue from its revision.
    Compacted = GONE, "compacted", "Compacted";
    /// The key, user, role or quota does not match the request's precondition. Read it again before
    /// you decide whether to retry.
    PreconditionFailed = PRECONDITION_FAILED, "precondition_failed", "Precondition failed";
    /// The body, a key, a value or a list is too large, or a write is too expensive. Split it into
    /// smaller requests.
    TooLarge = PAYLOAD_TOO_LARGE, "too_large", "Too large";
    /// The media type of the body is not supported. Send JSON as `application/json`.
    UnsupportedMediaType = UNSUPPORTED_MEDIA_TYPE, "unsupported_media_type", "Unsupported media type";
    /// The node is not a member of the cluster in `X-Axon-Cluster-Id`. Check the address, and
    /// whether the cluster was restored.
    OtherCluster = MISDIRECTED_REQUEST, "other_cluster", "Other cluster";
    /// The idempotency key was already used for a different request. Use a new key for each write.
    IdempotencyMismatch = UNPROCESSABLE_ENTITY, "idempotency_mismatch", "Idempotency mismatch";
    /// Too many requests are in flight. Wait for the number of seconds in `Retry-After`.
    Overloaded = TOO_MANY_REQUESTS, "overloaded", "Overloaded";
    /// The headers are too large. Send fewer or shorter ones.
    HeadersTooLarge = REQUEST_HEADER_FIELDS_TOO_LARGE, "headers_too_large", "Headers too large";
    /// A node failed to start. Only the launcher returns this error. Check the node's log.
    StartFailed = INTERNAL_SERVER_ERROR, "start_failed", "Start failed";
    /// An internal server error occurred. Check the node's log.
    Internal = INTERNAL_SERVER_ERROR, "internal", "Internal error";
    /// The write was applied, but the data that it read cannot be returned. Do not repeat the
    /// write.
    ResultLost = INTERNAL_SERVER_ERROR, "result_lost", "Result lost";
    /// A batched write failed after its first batch. Retry the request to apply the rest.
    PartlyApplied = INTERNAL_SERVER_ERROR, "partly_applied", "Partly applied";
    /// No leader is known. Retry: an election takes about a second.
    NoLeader = SERVICE_UNAVAILABLE, "no_leader", "No leader";
    /// Too few voters are reachable. Try another node. If every node returns this error, run `axon
    /// doctor`.
    NoQuorum = SERVICE_UNAVAILABLE, "no_quorum", "No quorum";
    /// The replica or the server is starting or stopping. Try another node.
    NotReady = SERVICE_UNAVAILABLE, "not_ready", "Not ready";
    /// The replica has halted after a fault. Try another node, and check this node's log.
    Halted = SERVICE_UNAVAILABLE, "halted", "Halted";
    /// The replica was removed from its cluster. Remove its address from your endpoints.
    Removed = SERVICE_UNAVAILABLE, "removed", "Removed";
    /// A member must be upgraded first. `axon upgrade status` shows what is blocking the upgrade.
    UpgradeNeeded = SERVICE_UNAVAILABLE, "upgrade_needed", "Upgrade needed";
    /// The cluster is migrating from etcd, and rejects writes, keepalives and linearizable reads.
    /// Until it has copied all keys, it rejects other reads too.
    /// Use etcd until you run `axon migrate switch`.
    Migrating = SERVICE_UNAVAILABLE, "migrating", "Migrating";
    /// The node has reached its connection limit. Reuse connections, or try another node.
    TooManyConnections = SERVICE_UNAVAILABLE, "too_many_connections", "Too many connections";
    /// The cluster did not respond in time. Check `outcome` before you repeat a write.
    Timeout = GATEWAY_TIMEOUT, "timeout", "Timeout";
    /// The request's session has expired, so it is unknown whether the request was applied. Read
    /// the key to find out.
    RequestExpired = GATEWAY_TIMEOUT, "request_expired", "Request expired";
    /// The disk is full. Delete keys, or add disk space.
    DiskFull = INSUFFICIENT_STORAGE, "disk_full", "Disk full";
    /// The write would exceed a quota. Delete keys under `details.prefix`, or have the quota
    /// raised.
    QuotaExceeded = INSUFFICIENT_STORAGE, "quota_exceeded", "Quota exceeded";
}
