//! An HTTP client for nodes and launchers: connections are kept alive, and every call has a deadline.

use super::Check;
use crate::{ensure, try_until};
use axon_core::config::Secret;
use axon_server::net::tls::client_config;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::{HeaderMap, Method, Request, Response, StatusCode};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

/// Longer than a server lets any call wait, so that the server gives up first.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// For calls that transfer all data.
const LONG_WAIT_MAX: Duration = Duration::from_mins(2);

/// Everything but RFC 3986's unreserved characters; slashes too.
const KEY: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Why a call has no answer: no connection, a broken one, or the deadline.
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

/// A complete answer.
#[derive(Debug)]
pub struct Answer {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Bytes,
}

impl Answer {
    /// Parses the body as JSON.
    pub fn json(&self) -> Check<Value> {
        serde_json::from_slice(&self.body)
            .map_err(|error| format!("{} with a body that is not JSON: {error}", self.status))
    }

    /// Returns the `code` of a problem document; empty if there is none.
    pub fn code(&self) -> String {
        let body = self.json().unwrap_or_default();
        body["code"].as_str().unwrap_or_default().to_owned()
    }

    /// Returns a sample without labels in the body of `/metrics`.
    pub fn metric(&self, name: &str) -> Option<f64> {
        let mut lines = std::str::from_utf8(&self.body).ok()?.lines();
        lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))?.trim().parse().ok()
    }

    /// Formats status and body for an error message.
    pub fn brief(&self) -> String {
        let text = String::from_utf8_lossy(&self.body);
        format!("{} {}", self.status.as_u16(), text.chars().take(200).collect::<String>())
    }
}

/// A request, to be sent to any node.
#[derive(Debug, Clone)]
pub struct Call {
    pub method: Method,
    /// Path and query.
    pub path: String,
    pub headers: Vec<(&'static str, String)>,
    pub body: Bytes,
    pub wait_max: Duration,
}

impl Call {
    pub fn new(method: Method, path: impl Into<String>) -> Self {
        let (headers, body) = (Vec::new(), Bytes::new());
        Self { method, path: path.into(), headers, body, wait_max: WAIT_MAX }
    }

    pub fn header(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.headers.push((name, value.into()));
        self
    }

    pub fn body(mut self, body: impl Into<Bytes>) -> Self {
        self.body = body.into();
        self
    }
}

/// The secret of clusters whose nodes listen on a network.
pub const SECRET: &str = "86a3f7d0c1e95b24d1e0937ab5c2f846";

/// A client. Clones share their connections.
#[derive(Clone)]
pub struct Http {
    client: Client<HttpsConnector<HttpConnector>, Full<Bytes>>,
    /// Sent with every request.
    pub token: Option<String>,
}

/// Returns the address of `path` at a node. Nodes on a network serve only HTTPS.
fn url(node: SocketAddr, path: &str) -> String {
    let scheme = if node.ip().is_loopback() { "http" } else { "https" };
    format!("{scheme}://{node}{path}")
}

impl Default for Http {
    fn default() -> Self {
        let mut connector = HttpConnector::new();
        connector.set_nodelay(true);
        connector.enforce_http(false);
        let secret = Secret::new(SECRET).expect("it is random");
        let connector = HttpsConnectorBuilder::new()
            .with_tls_config(client_config(&secret))
            .https_or_http()
            .enable_http1()
            .wrap_connector(connector);
        Self { client: Client::builder(TokioExecutor::new()).build(connector), token: None }
    }
}

impl Http {
    /// Sends a request and returns the answer with its body unread.
    pub async fn open(&self, node: SocketAddr, call: Call) -> Result<Response<Incoming>, NoAnswer> {
        let what = format!("{} http://{node}{}", call.method, call.path);
        let failed = |reason: String, sent| NoAnswer { reason: format!("{what}: {reason}"), sent };
        let mut request = Request::builder().method(call.method);
        request = request.uri(url(node, &call.path));
        if let Some(token) = &self.token {
            request = request.header("authorization", format!("Bearer {token}"));
        }
        for (name, value) in call.headers {
            request = request.header(name, value);
        }
        let request = request.body(Full::new(call.body));
        let request = request.map_err(|error| failed(error.to_string(), false))?;
        match tokio::time::timeout(call.wait_max, self.client.request(request)).await {
            Ok(answer) => answer.map_err(|error| failed(error.to_string(), !error.is_connect())),
            Err(_) => Err(failed(format!("no answer within {} s", call.wait_max.as_secs()), true)),
        }
    }

    /// Sends a request and reads the whole answer.
    pub async fn send(&self, node: SocketAddr, call: Call) -> Result<Answer, NoAnswer> {
        let what = format!("{} http://{node}{}", call.method, call.path);
        let failed = |reason: String| NoAnswer { reason: format!("{what}: {reason}"), sent: true };
        let wait_max = call.wait_max;
        let exchange = async {
            let (head, body) = self.open(node, call).await?.into_parts();
            let body = body.collect().await.map_err(|error| failed(error.to_string()))?;
            Ok(Answer { status: head.status, headers: head.headers, body: body.to_bytes() })
        };
        let late = |_| Err(failed(format!("no complete answer within {} s", wait_max.as_secs())));
        tokio::time::timeout(wait_max, exchange).await.unwrap_or_else(late)
    }

    /// `GET path`, which must be answered with 200.
    pub async fn get(&self, node: SocketAddr, path: &str) -> Check<Answer> {
        let answer = self.send(node, Call::new(Method::GET, path)).await?;
        ensure!(answer.status == StatusCode::OK, "GET {path}: {}", answer.brief());
        Ok(answer)
    }

    /// `GET path`, which must be answered with 200 and JSON.
    pub async fn get_json(&self, node: SocketAddr, path: &str) -> Check<Value> {
        self.get(node, path).await?.json()
    }

    /// Waits until `node` is ready.
    pub async fn until_ready(&self, node: SocketAddr) -> Check {
        let is_ready = async || self.get(node, "/readyz").await.map(|_| Some(()));
        try_until(&format!("{node} is ready"), super::WAIT_MAX, is_ready).await
    }

    /// `GET /kv`: all pairs as this node has them, without asking the others.
    pub async fn dump(&self, node: SocketAddr) -> Check<BTreeMap<String, String>> {
        let call = Call { wait_max: LONG_WAIT_MAX, ..Call::new(Method::GET, "/kv") };
        let answer = self.send(node, call).await?;
        ensure!(answer.status == StatusCode::OK, "GET /kv: {}", answer.brief());
        serde_json::from_slice(&answer.body)
            .map_err(|error| format!("GET /kv is not a JSON object of strings: {error}"))
    }
}

/// Percent-encodes a key for a path.
pub fn encoded(key: &str) -> String {
    utf8_percent_encode(key, KEY).to_string()
}
