//! A request with its deadline.

use bytes::Bytes;
use hyper::Method;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use std::fmt::Display;
use std::time::Duration;

/// How long a test waits for a server that is expected to respond. It allows for a busy machine.
pub const WAIT_MAX: Duration = Duration::from_secs(20);

/// The default deadline. It is longer than a server's request timeout, so that the server gives up
/// first.
const DEFAULT_WAIT_MAX: Duration = Duration::from_secs(10);

/// The characters that are escaped in a key: all but the unreserved ones of RFC 3986.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// The header of a request with a JSON body.
pub(super) const JSON: (&str, &str) = ("content-type", "application/json");

/// A request that can be sent to any node.
#[derive(Debug, Clone)]
pub struct Call {
    pub method: Method,
    /// The path and the query.
    pub path: String,
    pub headers: Vec<(String, String)>,
    pub body: Bytes,
    /// How long to wait for the response.
    pub wait_max: Duration,
}

impl Call {
    /// Creates a request without headers or a body.
    pub fn new(method: Method, path: impl Into<String>) -> Self {
        Self {
            method,
            path: path.into(),
            headers: Vec::new(),
            body: Bytes::new(),
            wait_max: DEFAULT_WAIT_MAX,
        }
    }

    /// Creates a request with a JSON body, which can be a value or text.
    pub fn json(method: Method, path: &str, body: &(impl Display + ?Sized)) -> Self {
        Self::new(method, path).headers(&[JSON]).body(body.to_string())
    }

    /// Creates a request to a server on this machine, with the deadline [`WAIT_MAX`].
    ///
    /// Its host is `localhost`, whichever address the server listens on. It states its length even
    /// if its body is empty.
    pub fn local(method: &str, path: &str, headers: &[(&str, &str)], body: &[u8]) -> Self {
        let method = Method::from_bytes(method.as_bytes()).expect("a valid method");
        Self::new(method, path)
            .header("host", "localhost")
            .headers(headers)
            .header("content-length", body.len().to_string())
            .body(Bytes::copy_from_slice(body))
            .wait_max(WAIT_MAX)
    }

    /// Adds a header.
    pub fn header(mut self, name: &str, value: impl Into<String>) -> Self {
        self.headers.push((name.to_owned(), value.into()));
        self
    }

    /// Adds several headers.
    pub fn headers(mut self, headers: &[(&str, &str)]) -> Self {
        for &(name, value) in headers {
            self = self.header(name, value);
        }
        self
    }

    /// Sets the body.
    pub fn body(mut self, body: impl Into<Bytes>) -> Self {
        self.body = body.into();
        self
    }

    /// Sets how long to wait for the response.
    pub fn wait_max(mut self, wait_max: Duration) -> Self {
        self.wait_max = wait_max;
        self
    }
}

/// Percent-encodes a key for a path, including its slashes.
pub fn encoded(key: &str) -> String {
    utf8_percent_encode(key, ESCAPED).to_string()
}
