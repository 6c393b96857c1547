//! Errors as HTTP responses. Only this file maps errors to their codes.
//!
//! * Every error response to a request that parses as HTTP is a [`Problem`]: JSON, never empty.
//! * `outcome` is `unknown` if core reports that a write may have entered the log. The status is
//!   then never 4xx.
//! * A request that the server itself rejects never reached the log: `not_applied`.

use crate::wire;
use axon_core::serve::renamed;
use axon_core::wire::problem::{encode_rejection, subcode};
use axon_core::{Error, ErrorKind, ErrorOutcome, Rejection};
use axum::body::Body;
use axum::http::header::{ALLOW, CONNECTION, CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Response};
use axum::response::IntoResponse;
use bytes::Bytes;
use serde_json::{Map, Value, json};
use std::borrow::Cow;

pub use super::code::Code;

/// The media type of every error.
pub const MEDIA_TYPE: &str = "application/problem+json";

/// An error, ready to be sent.
// Boxed: errors are rare, but their size is part of every `Result` of the hot path.
#[derive(Debug)]
pub struct Problem(Box<Fields>);

#[derive(Debug)]
struct Fields {
    code: Code,
    subcode: Option<Cow<'static, str>>,
    error: Cow<'static, str>,
    retryable: bool,
    outcome: ErrorOutcome,
    details: Map<String, Value>,
    headers: HeaderMap,
    cause: Option<Error>,
}

impl Problem {
    /// Creates a problem with `code` and the description `error`. It reports that no write
    /// happened.
    pub fn new(code: Code, error: impl Into<Cow<'static, str>>) -> Self {
        Self(Box::new(Fields {
            code,
            subcode: None,
            error: error.into(),
            retryable: false,
            outcome: ErrorOutcome::NotApplied,
            details: Map::new(),
            headers: HeaderMap::new(),
            cause: None,
        }))
    }

    /// The request is invalid; `error` describes why.
    pub fn bad_request(error: impl Into<Cow<'static, str>>) -> Self {
        Self::new(Code::BadRequest, error)
    }

    /// The path supports only the methods in `allow`.
    pub fn method_not_allowed(allow: &str) -> Self {
        let sentence = format!("method not allowed; this path supports {allow}");
        let allow = HeaderValue::from_str(allow).expect("names of methods are a valid header");
        Self::new(Code::MethodNotAllowed, sentence).header(ALLOW, allow)
    }

    /// The body is larger than `limit` bytes.
    pub fn body_too_large(limit: usize) -> Self {
        Self::new(Code::TooLarge, format!("the body exceeds the limit of {limit} bytes"))
            .detail("what", "body")
            .detail("limit", limit)
    }

    /// Too many requests are in flight.
    pub fn overloaded(error: &'static str) -> Self {
        let problem = Self::new(Code::Overloaded, error).retryable();
        problem.header(RETRY_AFTER, HeaderValue::from_static("1"))
    }

    /// The maximum number of connections, `limit`, is open.
    pub fn too_many_connections(limit: usize) -> Self {
        Self::new(Code::TooManyConnections, "connection limit reached")
            .retryable()
            .detail("limit", limit)
            .header(CONNECTION, HeaderValue::from_static("close"))
    }

    /// The handler panicked. The outcome is unknown.
    pub fn panicked() -> Self {
        let sentence = "internal error; see the server's log for this request id";
        Self::new(Code::Internal, sentence).outcome_unknown()
    }

    /// Reports that the same request may succeed later, unless a write may have happened.
    #[must_use]
    pub fn retryable(mut self) -> Self {
        self.0.retryable = self.0.outcome == ErrorOutcome::NotApplied;
        self
    }

    /// Reports that a write may have happened, so that it is not safe to repeat the request.
    #[must_use]
    pub fn outcome_unknown(mut self) -> Self {
        self.0.retryable = false;
        self.0.outcome = ErrorOutcome::Unknown;
        self
    }

    /// Reports that the cause is in the line `number` of the body.
    #[must_use]
    pub(crate) fn in_line(mut self, number: u64) -> Self {
        self.0.error = format!("line {number}: {}", self.0.error).into();

        // A client would rebuild the message from the subcode, without the line.
        self.0.subcode = None;
        self.detail("line", number)
    }

    /// Adds a field to `details`.
    #[must_use]
    pub fn detail(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.0.details.insert(name.to_owned(), value.into());
        self
    }

    /// Sets the subcode.
    #[must_use]
    pub(crate) fn with_subcode(mut self, subcode: impl Into<Cow<'static, str>>) -> Self {
        self.0.subcode = Some(subcode.into());
        self
    }

    /// Adds a header to the response.
    #[must_use]
    pub fn header(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.0.headers.insert(name, value);
        self
    }

    /// Returns the code.
    #[must_use]
    pub fn code(&self) -> Code {
        self.0.code
    }

    /// Returns the subcode, if the problem has one.
    pub(crate) fn subcode(&self) -> Option<&str> {
        self.0.subcode.as_deref()
    }

    /// Returns the description.
    #[must_use]
    pub fn message(&self) -> &str {
        &self.0.error
    }

    /// Returns the library's error, if the problem was made from one.
    pub(crate) fn cause(&self) -> Option<&Error> {
        self.0.cause.as_ref()
    }

    /// Encodes the JSON document.
    #[must_use]
    pub fn document(&self) -> Bytes {
        wire::encode(&self.to_document())
    }

    /// Returns the JSON document.
    pub(crate) fn to_document(&self) -> wire::ProblemDocument<'static> {
        let Fields { code, subcode, error, retryable, outcome, details, .. } = self.0.as_ref();
        let outcome = match outcome {
            ErrorOutcome::NotApplied => wire::NOT_APPLIED,
            ErrorOutcome::Unknown => "unknown",
        };

        wire::ProblemDocument {
            r#type: "about:blank".into(),
            title: code.title().into(),
            status: code.status().as_u16(),
            error: renamed(error).into(),
            code: code.as_str().into(),
            subcode: subcode.clone(),
            retryable: *retryable,
            outcome: outcome.into(),
            details: Cow::Owned(details.clone()),
        }
    }

    /// Encodes a complete response that closes the connection, for places without an HTTP library.
    #[must_use]
    pub(crate) fn raw_response(&self) -> Vec<u8> {
        let status = self.0.code.status();
        let document = self.document();

        let mut response = format!(
            "HTTP/1.1 {} {}\r\ncontent-type: {MEDIA_TYPE}\r\ncontent-length: {}\r\n\
             x-content-type-options: nosniff\r\nconnection: close\r\n\r\n",
            status.as_u16(),
            status.canonical_reason().unwrap_or_default(),
            document.len(),
        )
        .into_bytes();
        response.extend_from_slice(&document);
        response
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response<Body> {
        let mut response = Response::new(Body::from(self.document()));
        *response.status_mut() = self.0.code.status();
        *response.headers_mut() = self.0.headers;
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(MEDIA_TYPE));
        response
    }
}

/// Returns the code of an error and its `details`. Each line is `Variant => Code field...;`, and
/// the listed fields of the variant become the details.
macro_rules! describe {
    ($error:expr; $($kind:ident => $code:ident $($field:ident)*;)*) => {
        match $error {
            $(Error::$kind { $($field,)* .. } => {
                (Code::$code, Map::from_iter([$((stringify!($field).to_owned(), json!($field))),*]))
            })*
            // The client is not to blame if the replica's own service is too old.
            Error::ServiceTooOld { is_replica: true, .. } => (Code::Halted, Map::new()),
            Error::ServiceTooOld { .. } => (Code::ServiceTooOld, Map::new()),
            Error::Rejected(rejection) => (code_of(rejection), Map::new()),
            // Another node can answer, and this one repairs itself.
            Error::Storage(error) if error.is_corrupt() => (Code::NotReady, Map::new()),
            // Other errors of storage, transport and configuration, and those that a newer core may add,
            // are not caused by the client.
            _ => (Code::Internal, Map::new()),
        }
    };
}

/// Returns the code of a rejection. Its kind decides, unless there is a more specific code.
fn code_of(rejection: &Rejection) -> Code {
    match rejection {
        Rejection::TooLarge { .. } | Rejection::TooMany { .. } | Rejection::TooCostly { .. } => {
            Code::TooLarge
        }
        Rejection::UserExists
        | Rejection::RoleExists
        | Rejection::TokenExists
        | Rejection::QuotaExists => Code::AlreadyExists,
        Rejection::QuotaExceeded { .. } => Code::QuotaExceeded,
        Rejection::DuplicateKey { .. } => Code::DuplicateKey,
        Rejection::LeaseNotFound { .. } => Code::LeaseNotFound,
        Rejection::LeaseExists { .. } => Code::LeaseExists,
        Rejection::NotANumber => Code::NotANumber,
        Rejection::Overflow => Code::Overflow,
        Rejection::IdempotencyMismatch => Code::IdempotencyMismatch,
        Rejection::PreconditionFailed => Code::PreconditionFailed,
        Rejection::Migrating => Code::Migrating,
        Rejection::InvitationUsed => Code::Conflict,
        _ => match rejection.kind() {
            ErrorKind::NotFound => Code::NotFound,
            ErrorKind::Denied => Code::Forbidden,
            ErrorKind::Unavailable => Code::NotReady,
            _ => Code::BadRequest,
        },
    }
}

impl From<Rejection> for Problem {
    fn from(rejection: Rejection) -> Self {
        Error::from(rejection).into()
    }
}

impl From<Error> for Problem {
    fn from(error: Error) -> Self {
        let (code, details) = describe! { &error;
            NoLeader => NoLeader;
            NoQuorum => NoQuorum alive needed voters;
            Timeout => Timeout;
            Contended => Timeout;
            Compacted => Compacted requested oldest;
            ResultLost => ResultLost revision;
            PartlyApplied => PartlyApplied revision;
            FutureRevision => FutureRevision requested newest;
            BadCursor => BadCursor reason;
            UpgradeNeeded => UpgradeNeeded version;
            EmptyKey => BadRequest;
            InvalidRequest => BadRequest reason;
            Unauthenticated => Unauthorized;
            Forbidden => Forbidden;
            InvalidTtl => BadRequest;
            Held => Held token;
            NotHeld => NotHeld token;
            Overloaded => Overloaded;
            DiskFull => DiskFull;
            RequestExpired => RequestExpired;
            Halted => Halted;
            Quarantined => Halted;
            Removed => Removed id;
            ShutDown => NotReady;
            NotReady => NotReady reason;
            UnknownMember => NotFound member;
            WouldLoseQuorum => Conflict alive needed voters;
            Conflict => Conflict;
        };

        let mut problem = Self::new(code, error.to_string());
        problem.0.retryable = error.is_retryable();
        problem.0.outcome = error.outcome();
        problem.0.details = details;

        problem = problem.with_converted_details(&error);
        problem.0.cause = Some(error);
        problem
    }
}

impl Problem {
    /// Adds the subcode and the headers of `error`, and the details that are not plain copies of
    /// its fields.
    fn with_converted_details(mut self, error: &Error) -> Self {
        match error {
            Error::Timeout { waited, .. } | Error::Contended { waited, .. } => {
                self.detail("waited_ms", waited.as_millis() as u64)
            }
            Error::Unauthenticated { .. } => {
                self.header(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"))
            }
            Error::Rejected(rejection) => {
                let (subcode, details) = encode_rejection(rejection);
                self.0.details = details;
                self.with_subcode(subcode)
            }
            Error::EmptyKey => self.with_subcode(subcode::EMPTY_KEY),
            Error::InvalidTtl => self.with_subcode(subcode::INVALID_TTL),
            Error::Overloaded { retry_after, .. } => {
                // The header has whole seconds. 0 would make all clients retry immediately.
                let seconds = retry_after.as_millis().div_ceil(1000).max(1) as u64;
                self.header(RETRY_AFTER, HeaderValue::from(seconds))
                    .detail("retry_after_ms", retry_after.as_millis() as u64)
            }
            Error::ServiceTooOld { minimum, version, .. } => {
                self.detail("minimum", *minimum).detail("version", *version)
            }
            Error::Held { lease, .. } => self.detail("lease", lease.to_string()),
            _ => self,
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use axon_core::config::ConfigError;
    use axon_core::storage::StorageError;
    use axon_core::transport::TransportError;
    use axon_core::{LeaseId, Limit, NodeId, Revision};
    use std::io;
    use std::time::Duration;

    fn parsed(problem: &Problem) -> Value {
        serde_json::from_slice(&problem.document()).unwrap()
    }

    type Expected = (u16, &'static str, bool, &'static str);

    /// Checks the status, code, `retryable` and `outcome` of each error.
    fn check(cases: impl IntoIterator<Item = (Error, Expected)>) {
        for (error, (status, code, retryable, outcome)) in cases {
            let sentence = error.to_string();
            let problem = Problem::from(error.clone());
            let reworded = wire::ProblemDocument { error: "?".into(), ..problem.to_document() };
            let back = reworded.into_error();
            assert_eq!(back.outcome(), error.outcome(), "{sentence}");

            let is_for_client = !matches!(
                code,
                "internal"
                    | "halted"
                    | "removed"
                    | "conflict"
                    | "held"
                    | "not_held"
                    | "partly_applied"
                    | "result_lost"
            );
            assert!(back == error || !is_for_client || error == Error::ShutDown, "{back:?}");

            let document = parsed(&problem);
            assert_eq!(document["status"], status, "{sentence}");
            assert_eq!(document["code"], code, "{sentence}");
            assert_eq!(document["retryable"], retryable, "{sentence}");
            assert_eq!(document["outcome"], outcome, "{sentence}");
            assert_eq!(document["error"], sentence.as_str());
            assert_eq!(problem.into_response().status().as_u16(), status, "{sentence}");
        }
    }

    #[test]
    fn an_unknown_code_stays_retryable() {
        let problem = Problem::from(Error::overloaded(Duration::ZERO));
        let newer = wire::ProblemDocument { code: "new_code".into(), ..problem.to_document() };
        assert!(newer.into_error().is_retryable());
    }

    #[test]
    fn cluster_errors_have_their_documented_status_and_code() {
        let unknown = ErrorOutcome::Unknown;
        let reason = String::from("r");
        let second = Duration::from_secs(1);
        let storage = StorageError::io("cannot sync", "x", &io::Error::other("y"));
        let transport = TransportError::Timeout { waited: second };
        let config = ConfigError::new("s", reason.clone());
        let internal = (500, "internal", false, "not_applied");

        check([
            (Error::no_leader(unknown), (503, "no_leader", false, "unknown")),
            (Error::timeout(second, unknown), (504, "timeout", false, "unknown")),
            (Error::overloaded(second), (429, "overloaded", true, "not_applied")),
            (Error::DiskFull, (507, "disk_full", true, "not_applied")),
            (
                Error::Rejected(Rejection::QuotaExceeded {
                    prefix: vec![0xff].into(),
                    what: Limit::Keys,
                    limit: 3,
                }),
                (507, "quota_exceeded", false, "not_applied"),
            ),
            (Error::RequestExpired, (504, "request_expired", false, "unknown")),
            (Error::halted(reason.clone()), (503, "halted", false, "unknown")),
            (Error::removed(NodeId(4)), (503, "removed", false, "not_applied")),
            (Error::ShutDown, (503, "not_ready", false, "unknown")),
            (Error::not_ready(reason.clone()), (503, "not_ready", true, "not_applied")),
            (Error::Rejected(Rejection::Migrating), (503, "migrating", true, "not_applied")),
            (Error::upgrade_needed(2), (503, "upgrade_needed", true, "not_applied")),
            (Error::unknown_member("9"), (404, "not_found", false, "not_applied")),
            (
                Error::would_lose_quorum(reason.clone(), 1, 2, 2),
                (409, "conflict", false, "not_applied"),
            ),
            (Error::conflict(reason), (409, "conflict", true, "not_applied")),
            (Error::Storage(storage), internal),
            (Error::Transport(transport), internal),
            (Error::Config(config), internal),
        ]);
    }

    #[test]
    fn data_errors_have_their_documented_status_and_code() {
        let reason = String::from("r");
        let rejected = |status, code| (status, code, false, "not_applied");
        let requested = Revision(7);
        let oldest = Revision(8);
        let newest = Revision(6);

        check([
            (
                Error::Rejected(Rejection::TooLarge { what: Limit::Key, limit: 1, got: 2 }),
                rejected(413, "too_large"),
            ),
            (
                Error::Rejected(Rejection::TooMany { what: Limit::Operations, limit: 1 }),
                rejected(413, "too_large"),
            ),
            (Rejection::RoleNotFound.into(), rejected(404, "not_found")),
            (
                Rejection::LeaseExists { lease: LeaseId(u64::MAX) }.into(),
                rejected(409, "lease_exists"),
            ),
            (Error::EmptyKey, rejected(400, "bad_request")),
            (Error::invalid_request(reason.clone()), rejected(400, "bad_request")),
            (Error::compacted(requested, oldest), rejected(410, "compacted")),
            (
                Error::result_lost(requested, Error::DiskFull),
                (500, "result_lost", false, "unknown"),
            ),
            (
                Error::partly_applied(requested, Error::DiskFull),
                (500, "partly_applied", true, "unknown"),
            ),
            (Error::future_revision(requested, newest), rejected(400, "future_revision")),
            (Error::bad_cursor(reason), rejected(400, "bad_cursor")),
            (
                Error::Rejected(Rejection::DuplicateKey { key: "k".into() }),
                rejected(400, "duplicate_key"),
            ),
            (
                Error::Rejected(Rejection::IdempotencyMismatch),
                rejected(422, "idempotency_mismatch"),
            ),
        ]);

        let alone = Error::would_lose_quorum("why", 1, 2, 2);
        let alone = parsed(&Problem::from(alone));
        assert_eq!(alone["details"], json!({ "alive": 1, "needed": 2, "voters": 2 }));
        let gone = parsed(&Problem::from(Error::compacted(requested, oldest)));
        assert_eq!(gone["details"], json!({ "requested": 7, "oldest": 8 }));
        let binary = parsed(&Problem::from(Error::Rejected(Rejection::DuplicateKey {
            key: (&b"\xff"[..]).into(),
        })));
        assert_eq!(binary["details"], json!({ "key": "/w==", "key_encoding": "base64" }));
    }

    #[test]
    fn no_quorum_is_encoded_as_documented() {
        let outcome = ErrorOutcome::NotApplied;
        let problem = Problem::from(Error::no_quorum(1, 2, 3, outcome));
        let fixture = include_str!("../../tests/fixtures/problem.json");
        assert_eq!(String::from_utf8(problem.document().to_vec()).unwrap(), fixture.trim_end());
    }

    #[test]
    fn retry_after_is_in_whole_seconds_and_at_least_one() {
        for (millis, header) in [(0, "1"), (1, "1"), (1000, "1"), (1001, "2")] {
            let retry_after = Duration::from_millis(millis);
            let response = Problem::from(Error::overloaded(retry_after)).into_response();
            assert_eq!(response.headers()["retry-after"], header);
        }
    }

    #[test]
    fn every_code_has_an_error_status_and_reports_it_in_the_body() {
        for code in Code::ALL {
            let document = parsed(&Problem::new(*code, "why"));
            assert!(code.status().is_client_error() || code.status().is_server_error());
            assert_eq!(document["status"], code.status().as_u16());
            assert_eq!(document["details"], json!({}));
        }
    }

    #[test]
    fn a_raw_response_is_complete() {
        let response = Problem::new(Code::RequestTimeout, "too slow").raw_response();
        let text = String::from_utf8(response).unwrap();
        let (head, body) = text.split_once("\r\n\r\n").unwrap();
        assert!(head.starts_with("HTTP/1.1 408 Request Timeout\r\n"), "{head}");
        assert!(head.contains(&format!("content-length: {}\r\n", body.len())), "{head}");
        assert!(head.ends_with("connection: close"), "{head}");
    }
}
