//! The ids of requests: the client's own, or generated ones.

use axon_core::serve::Trace;
use axum::http::{HeaderMap, HeaderName, HeaderValue};
use bytes::Bytes;
use std::fmt::Write;
use std::sync::atomic::{AtomicU64, Ordering};

pub(super) const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");

/// Generates unique ids for requests without a valid one.
pub(super) struct RequestIds {
    /// Random, so that ids of two processes, or of one before and after a restart, differ.
    prefix: u64,
    next: AtomicU64,
}

impl RequestIds {
    pub(super) fn new() -> Self {
        Self { prefix: rand::random(), next: AtomicU64::new(1) }
    }

    pub(super) fn generate(&self) -> HeaderValue {
        let number = self.next.fetch_add(1, Ordering::Relaxed);

        // Two numbers of up to 16 digits, and a dash.
        let mut text = String::with_capacity(33);
        write!(text, "{:016x}-{number:x}", self.prefix).expect("writing to a string succeeds");

        let id = HeaderValue::from_maybe_shared(Bytes::from(text));
        id.expect("hexadecimal digits are a valid header")
    }
}

/// Returns the id that the client chose, if it is short and safe to write to logs.
pub(super) fn chosen_id(headers: &HeaderMap) -> Option<Trace> {
    let id = headers.get(REQUEST_ID)?.to_str().ok()?;

    let is_safe = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:/+=@".contains(&byte);
    if id.bytes().all(is_safe) { Trace::new(id) } else { None }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn chosen(id: &[u8]) -> Option<Trace> {
        chosen_id(&HeaderMap::from_iter([(REQUEST_ID, HeaderValue::from_bytes(id).unwrap())]))
    }

    #[test]
    fn only_a_valid_request_id_is_kept() {
        assert_eq!(chosen(b"trace-1:a/b").unwrap().as_str(), "trace-1:a/b");
        let long = [b'a'; Trace::BYTES_MAX + 1];
        for bad in [&b"two words"[..], b"", b"\xff", b"<script>", &long] {
            assert_eq!(chosen(bad), None);
        }
    }

    #[test]
    fn generated_request_ids_are_valid_and_unique() {
        let ids = RequestIds::new();
        assert!(chosen(ids.generate().as_bytes()).is_some());
        assert_ne!(ids.generate(), ids.generate());
    }
}
