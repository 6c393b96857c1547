//! Errors: the problem document, and what a client makes of it.

use super::text::{Encoding, Text};
use crate::error::{Error, ErrorKind, ErrorOutcome, Rejection};
use crate::types::LeaseId;
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use std::borrow::Cow;
use std::time::Duration;
use utoipa::ToSchema;

/// The `outcome` of a request that changed nothing.
pub const NOT_APPLIED: &str = "not_applied";

/// The subcodes that are not the name of a [`Rejection`].
pub mod subcode {
    /// The key is empty.
    pub const EMPTY_KEY: &str = "empty_key";
    /// The time to live is out of range.
    pub const INVALID_TTL: &str = "invalid_ttl";
    /// The request has neither a token nor a certificate.
    pub const CREDENTIALS_REQUIRED: &str = "credentials_required";
    /// The request needs a certificate, whatever other credentials it has.
    pub const CERTIFICATE_REQUIRED: &str = "certificate_required";
}

/// The fields of rejections that hold a key.
const KEY_FIELDS: [&str; 2] = ["key", "prefix"];

/// Returns the `subcode` and the `details` of a rejection, which are its name and its fields.
#[must_use]
pub fn encode_rejection(rejection: &Rejection) -> (String, Map<String, Value>) {
    let (name, fields) = match json!(rejection) {
        Value::String(name) => (name, Value::Null),
        Value::Object(variant) => variant.into_iter().next().unwrap_or_default(),
        other => unreachable!("{other} is not an enum"),
    };

    // Keys and lease ids have their own notation in JSON.
    let mut details = Map::new();
    for (field, mut value) in Map::deserialize(fields).unwrap_or_default() {
        if KEY_FIELDS.contains(&&*field)
            && let Ok(key) = Bytes::deserialize(&value)
        {
            let text = Text::new(&key);
            value = json!(text);
            if let Some(encoding) = text.encoding() {
                details.insert("key_encoding".into(), json!(encoding));
            }
        } else if field == "lease"
            && let Ok(lease) = LeaseId::deserialize(&value)
        {
            value = lease.to_string().into();
        }
        details.insert(field, value);
    }
    (name, details)
}

/// An error (RFC 9457, with additional fields).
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
    /// Tells errors with the same `code` apart, such as `user_not_found` and `role_not_found`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subcode: Option<Cow<'a, str>>,
    /// Whether the same request may succeed later, and can safely be repeated. False for a write
    /// that may have been applied, unless it has an idempotency key.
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
        let known = self.error_of_subcode().or_else(|| self.error_of_code());
        let error = known.unwrap_or_else(|| self.generic_error());
        if self.outcome == NOT_APPLIED { error } else { error.after_attempt() }
    }

    /// Returns the variant of [`Error`] for the code, or `None` if there is none or a detail is
    /// missing.
    fn error_of_code(&self) -> Option<Error> {
        // `into_error` changes the outcome if it is unknown.
        let outcome = ErrorOutcome::NotApplied;
        let reason = || self.detail("reason").unwrap_or_else(|| self.error.to_string());
        let millis = |name| self.detail(name).map(Duration::from_millis);

        Some(match &*self.code {
            "no_leader" => Error::no_leader(outcome),
            "no_quorum" => Error::no_quorum(
                self.detail("alive")?,
                self.detail("needed")?,
                self.detail("voters")?,
                outcome,
            ),
            "timeout" => Error::timeout(millis("waited_ms")?, outcome),
            "compacted" => Error::compacted(self.detail("requested")?, self.detail("oldest")?),
            "future_revision" => {
                Error::future_revision(self.detail("requested")?, self.detail("newest")?)
            }
            "result_lost" => Error::result_lost(self.detail("revision")?, self.generic_error()),
            "bad_cursor" => Error::bad_cursor(reason()),
            "bad_request" => Error::invalid_request(self.detail::<String>("reason")?),
            "not_found" => Error::unknown_member(self.detail::<String>("member")?),
            "upgrade_needed" => Error::upgrade_needed(self.detail("version")?),
            "service_too_old" => {
                Error::service_too_old(self.detail("minimum")?, self.detail("version")?)
            }
            "overloaded" => {
                let retry_after = millis("retry_after_ms").unwrap_or(Duration::from_millis(50));
                Error::overloaded(retry_after)
            }
            "disk_full" => Error::DiskFull,
            "request_expired" => Error::RequestExpired,
            // A node that has stopped is no reason for a client to stop.
            "not_ready" | "halted" | "removed" => Error::not_ready(reason()),
            "unauthorized" => Error::unauthenticated(reason()),
            "forbidden" => Error::forbidden(reason()),
            _ => return None,
        })
    }

    /// Returns the error that the subcode names, or `None` if this release does not know it.
    fn error_of_subcode(&self) -> Option<Error> {
        Some(match self.subcode.as_deref()? {
            subcode::EMPTY_KEY => Error::EmptyKey,
            subcode::INVALID_TTL => Error::InvalidTtl,
            subcode::CERTIFICATE_REQUIRED => Error::CertificateRequired,
            name => self.decode_rejection(name)?.into(),
        })
    }

    /// The inverse of [`encode_rejection`].
    fn decode_rejection(&self, name: &str) -> Option<Rejection> {
        if let Ok(without_fields) = Rejection::deserialize(json!(name)) {
            return Some(without_fields);
        }

        let mut fields = self.details.clone().into_owned();
        for (field, value) in &mut fields {
            if KEY_FIELDS.contains(&&**field) {
                *value = json!(self.key(field)?);
            } else if field == "lease" {
                *value = json!(value.as_str()?.parse::<LeaseId>().ok()?);
            }
        }
        Rejection::deserialize(json!({ name: fields })).ok()
    }

    /// Returns the error for a code without a variant of its own, such as one from a newer server.
    fn generic_error(&self) -> Error {
        let kind = match self.status {
            404 => ErrorKind::NotFound,
            409 | 412 => ErrorKind::Conflict,
            408 | 500.. => ErrorKind::Unavailable,
            _ if self.retryable => ErrorKind::Unavailable,
            _ => ErrorKind::InvalidInput,
        };
        Error::server(&*self.code, &*self.error, kind)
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
