//! Errors: the problem document, and what a client makes of it.

use super::text::{Encoding, Text};
use crate::error::{Error, ErrorKind, ErrorOutcome};
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::time::Duration;
use utoipa::ToSchema;

/// The `outcome` of a request that changed nothing.
pub const NOT_APPLIED: &str = "not_applied";

/// An error (RFC 9457, with additional members).
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Problem)]
pub struct ProblemDocument<'a> {
    /// Always `about:blank`; programs should use `code`.
    pub r#type: Cow<'a, str>,
    /// The meaning of `code` in words.
    pub title: Cow<'a, str>,
    /// The HTTP status code.
    pub status: u16,
    /// A description of the error.
    pub error: Cow<'a, str>,
    /// The kind of error.
    pub code: Cow<'a, str>,
    /// Whether the same request may succeed later.
    pub retryable: bool,
    /// Whether a write may have happened: `not_applied` or `unknown`.
    pub outcome: Cow<'a, str>,
    /// Further information, depending on `code`.
    pub details: Cow<'a, serde_json::Map<String, serde_json::Value>>,
}

impl ProblemDocument<'_> {
    /// Reconstructs the node's error, as far as the document allows. The error has the document's
    /// outcome.
    #[must_use]
    pub fn into_error(self) -> Error {
        let error = self.known_error().unwrap_or_else(|| self.generic_error());
        if self.outcome == NOT_APPLIED { error } else { error.after_attempt() }
    }

    /// Returns the variant of [`Error`] for the code, or `None` if there is none or a detail is
    /// missing.
    fn known_error(&self) -> Option<Error> {
        // `into_error` changes the outcome if it is unknown.
        let outcome = ErrorOutcome::NotApplied;
        let reason = || self.detail("reason").unwrap_or_else(|| self.error.to_string());
        let lease = || self.detail::<String>("lease")?.parse().ok();
        let millis = |name| self.detail(name).map(Duration::from_millis);
        let cause = || Box::new(self.generic_error());

        Some(match &*self.code {
            "no_leader" => Error::NoLeader { outcome },
            "no_quorum" => Error::NoQuorum {
                alive: self.detail("alive")?,
                needed: self.detail("needed")?,
                voters: self.detail("voters")?,
                outcome,
            },
            "timeout" => Error::Timeout { waited: millis("waited_ms")?, outcome },
            "compacted" => Error::Compacted {
                requested: self.detail("requested")?,
                oldest: self.detail("oldest")?,
            },
            "future_revision" => Error::FutureRevision {
                requested: self.detail("requested")?,
                newest: self.detail("newest")?,
            },
            "result_lost" => {
                Error::ResultLost { revision: self.detail("revision")?, cause: cause() }
            }
            "bad_cursor" => Error::BadCursor { reason: reason() },
            "duplicate_key" => Error::DuplicateKey { key: self.key("key")? },
            "quota_exceeded" => Error::QuotaExceeded {
                prefix: self.key("prefix")?,
                what: self.detail("what")?,
                limit: self.detail("limit")?,
            },
            "idempotency_mismatch" => Error::IdempotencyMismatch,
            "lease_not_found" => Error::LeaseNotFound { lease: lease()? },
            "lease_exists" => Error::LeaseExists { lease: lease()? },
            "not_a_number" => Error::NotANumber,
            "overflow" => Error::Overflow,
            "upgrade_needed" => Error::UpgradeNeeded { version: self.detail("version")? },
            "overloaded" => {
                let retry_after = millis("retry_after_ms").unwrap_or(Duration::from_millis(50));
                Error::Overloaded { retry_after }
            }
            "migrating" => Error::Migrating,
            "disk_full" => Error::DiskFull,
            "request_expired" => Error::RequestExpired,
            // A node that has stopped is no reason for a client to stop.
            "not_ready" | "halted" | "removed" => Error::NotReady { reason: reason() },
            "unauthorized" => Error::Unauthenticated { reason: reason() },
            "forbidden" => Error::Forbidden { reason: reason() },
            _ => return self.error_with_shared_code(),
        })
    }

    /// Identifies an error that shares its code with others: builds each candidate that the details
    /// allow, and returns the one whose message is that of the document.
    fn error_with_shared_code(&self) -> Option<Error> {
        let mut candidates = vec![Error::EmptyKey, Error::InvalidTtl, Error::KeyNotFound];
        candidates.extend(self.detail("reason").map(|reason| Error::Refused { reason }));
        candidates.extend(self.detail("member").map(|member| Error::UnknownMember { member }));
        candidates.extend(self.detail("limit").map(|limit| Error::TooCostly { limit }));

        if let Some(what) = self.detail::<Cow<str>>("what")
            && let Some(limit) = self.detail("limit")
        {
            candidates.push(match self.detail("got") {
                Some(got) => Error::TooLarge { what, limit: limit as usize, got },
                None => Error::TooMany { what, limit },
            });
        }

        candidates.into_iter().find(|candidate| candidate.to_string() == self.error)
    }

    /// Returns the error for a code without a variant of its own. The status decides its kind.
    fn generic_error(&self) -> Error {
        let kind = match self.status {
            404 => ErrorKind::NotFound,
            409 | 412 => ErrorKind::Conflict,
            408 | 500.. => ErrorKind::Unavailable,
            _ => ErrorKind::InvalidInput,
        };
        Error::Server { code: self.code.to_string(), message: self.error.to_string(), kind }
    }

    /// Returns a detail that is a key, or a prefix of keys.
    fn key(&self, name: &str) -> Option<Bytes> {
        let encoding = self.detail::<Encoding>("key_encoding");
        self.detail::<Text>(name)?.decode(name, encoding).ok()
    }

    /// Returns a detail, or `None` if it is missing or not a `T`.
    fn detail<T: DeserializeOwned>(&self, name: &str) -> Option<T> {
        T::deserialize(self.details.get(name)?).ok()
    }
}
