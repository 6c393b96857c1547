//! The response to a request, or the reason why there is none.

use crate::harness::Check;
use bytes::Bytes;
use hyper::HeaderMap;
use hyper::http::response::Parts;
use serde_json::Value;

/// Characters of a body that are quoted in an error message.
const QUOTED_CHARS_MAX: usize = 200;

/// Why a call has no response: the connection failed or broke, or the deadline passed.
#[derive(Debug)]
pub struct NoAnswer {
    pub reason: String,
    /// Whether the server may have received the request.
    pub sent: bool,
}

impl From<NoAnswer> for String {
    fn from(error: NoAnswer) -> Self {
        error.reason
    }
}

/// An HTTP response.
#[derive(Debug)]
pub struct Answer {
    pub status: u16,
    /// The headers, and the trailers if there are any.
    pub headers: HeaderMap,
    pub body: Bytes,
}

impl Answer {
    pub(super) fn new(head: Parts, body: Bytes) -> Self {
        Self { status: head.status.as_u16(), headers: head.headers, body }
    }

    /// Returns whether the status is 2xx.
    pub fn is_success(&self) -> bool {
        (200..300).contains(&self.status)
    }

    /// Returns the first value of a header.
    pub fn header(&self, name: &str) -> Option<&str> {
        let value = self.headers.get(name)?;
        Some(std::str::from_utf8(value.as_bytes()).expect("a header is UTF-8"))
    }

    /// Returns the body as text. Panics if it is not UTF-8.
    #[track_caller]
    pub fn text(&self) -> &str {
        std::str::from_utf8(&self.body).unwrap()
    }

    /// Parses the body as JSON. Panics if it is something else.
    #[track_caller]
    pub fn json(&self) -> Value {
        match self.try_json() {
            Ok(document) => document,
            Err(error) => panic!("{error}: {self:?}"),
        }
    }

    /// Like [`json`](Self::json), for callers that report errors.
    pub fn try_json(&self) -> Check<Value> {
        serde_json::from_slice(&self.body)
            .map_err(|error| format!("{} with a body that is not JSON: {error}", self.status))
    }

    /// Returns the `code` of a problem document, or an empty string if the body has none.
    pub fn code(&self) -> String {
        let document = self.try_json().unwrap_or_default();
        document["code"].as_str().unwrap_or_default().to_owned()
    }

    /// Returns the value of a metric without labels from the body of `/metrics`.
    pub fn metric(&self, name: &str) -> Option<f64> {
        let mut lines = std::str::from_utf8(&self.body).ok()?.lines();
        let value = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))?;
        value.trim().parse().ok()
    }

    /// Formats the status and the start of the body for an error message.
    pub fn brief(&self) -> String {
        let text = String::from_utf8_lossy(&self.body);
        let start: String = text.chars().take(QUOTED_CHARS_MAX).collect();
        format!("{} {start}", self.status)
    }

    /// Asserts that this is a valid problem document with `status` and `code`.
    #[track_caller]
    pub fn assert_problem(&self, status: u16, code: &str) {
        let document = self.assert_any_problem();
        assert_eq!((self.status, document["code"].as_str()), (status, Some(code)), "{document}");
    }

    /// Asserts that this is an error with a valid problem document, and returns the document.
    #[track_caller]
    pub fn assert_any_problem(&self) -> Value {
        assert!(self.status >= 400, "not an error: {self:?}");
        assert_eq!(self.header("content-type"), Some("application/problem+json"), "{self:?}");

        let document = self.json();
        assert_eq!(document["status"], self.status);
        for field in ["type", "title", "error", "code"] {
            assert!(document[field].as_str().is_some_and(|text| !text.is_empty()), "{document}");
        }
        assert!(document["retryable"].is_boolean(), "{document}");
        assert!(["not_applied", "unknown"].contains(&document["outcome"].as_str().unwrap()));
        assert!(document["details"].is_object(), "{document}");
        document
    }
}
