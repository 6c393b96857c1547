//! Builds the path and the query of a request.

use super::http::HttpRequest;
use crate::error::Error;
use crate::types::KeyRange;
use crate::wire::kv;
use crate::wire::range::bounds;
use bytes::Bytes;
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use std::fmt::{Display, Write};
use std::time::SystemTime;

/// A path with its query. Values are inserted as they are: pass keys through [`encoded`].
#[derive(Clone)]
pub(super) struct RequestTarget(String);

impl RequestTarget {
    pub(super) fn new(path: impl Display) -> Self {
        Self(format!("{path}?"))
    }

    pub(super) fn with(mut self, name: &str, value: impl Display) -> Self {
        write!(self.0, "{name}={value}&").expect("writing to a string succeeds");
        self
    }

    /// Adds the parameter if it has a value.
    pub(super) fn with_some(self, name: &str, value: Option<impl Display>) -> Self {
        match value {
            Some(value) => self.with(name, value),
            None => self,
        }
    }

    /// Adds `range`, as a `prefix` if it is one, and otherwise as `start` and `end`.
    pub(super) fn with_range(self, range: &KeyRange) -> Self {
        if let Some(prefix) = range.as_prefix() {
            return self.with("prefix", encoded(&prefix));
        }

        let (start, end) = bounds(range);
        self.with("start", encoded(&start)).with("end", encoded(&end))
    }

    pub(super) fn request(&self, method: &str) -> Result<HttpRequest, Error> {
        HttpRequest::new(method, &self.0, Bytes::new())
    }
}

/// Percent-encodes `bytes` for a path or a query.
pub(super) fn encoded(bytes: &[u8]) -> impl Display {
    percent_encode(bytes, NON_ALPHANUMERIC)
}

/// Converts `time` to milliseconds for a query.
///
/// A node rejects a small number other than 0, because it is probably in seconds by mistake. No
/// revision is that old, so 0 selects the same.
pub(super) fn time_parameter(time: SystemTime) -> u64 {
    const MILLIS_MIN: u64 = 100_000_000_000;

    let millis = kv::millis(time);
    if millis >= MILLIS_MIN { millis } else { 0 }
}
