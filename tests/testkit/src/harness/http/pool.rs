//! Sends requests over a pool of connections.

use super::answer::{Answer, NoAnswer};
use super::call::Call;
use crate::harness::{Check, WAIT_MAX};
use crate::{ensure, try_until};
use axon_core::config::Secret;
use axon_server::net::tls::client_config;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::{Method, Request, Response};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use rustls::ClientConfig;
use serde_json::Value;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::LazyLock;
use std::time::Duration;
use tokio::time::timeout;

/// The deadline of a call that transfers all data.
const DUMP_WAIT_MAX: Duration = Duration::from_mins(2);

/// The secret of clusters whose nodes listen on a network.
pub const SECRET: &str = "86a3f7d0c1e95b24d1e0937ab5c2f846";

/// Trusts the CA of [`SECRET`]. All clients share it, so that the CA is derived only once.
static TLS: LazyLock<ClientConfig> =
    LazyLock::new(|| client_config(&Secret::new(SECRET).expect("the secret is random enough")));

/// An HTTP/1.1 client that keeps its connections alive. Clones share their connections.
#[derive(Clone)]
pub struct HttpPool {
    client: Client<HttpsConnector<HttpConnector>, Full<Bytes>>,
    /// The bearer token that is sent with every request.
    pub token: Option<String>,
}

impl Default for HttpPool {
    fn default() -> Self {
        Self::bound_to(None)
    }
}

impl HttpPool {
    /// Returns a client that connects from `source`. A node tells clients apart by that address.
    pub fn bound_to(source: Option<IpAddr>) -> Self {
        let mut tcp = HttpConnector::new();
        tcp.set_nodelay(true);
        tcp.enforce_http(false);
        tcp.set_local_address(source);

        let connector = HttpsConnectorBuilder::new()
            .with_tls_config(TLS.clone())
            .https_or_http()
            .enable_http1()
            .wrap_connector(tcp);
        Self { client: Client::builder(TokioExecutor::new()).build(connector), token: None }
    }

    /// Sends a request and returns the response with its body unread.
    pub async fn open(&self, node: SocketAddr, call: Call) -> Result<Response<Incoming>, NoAnswer> {
        let what = describe(node, &call);
        let unsent = |reason: String| NoAnswer { reason: format!("{what}: {reason}"), sent: false };
        let failed = |reason: String| NoAnswer { reason: format!("{what}: {reason}"), sent: true };

        let mut request = Request::builder().method(call.method).uri(url(node, &call.path));
        if let Some(token) = &self.token {
            request = request.header("authorization", format!("Bearer {token}"));
        }
        for (name, value) in call.headers {
            request = request.header(name, value);
        }
        let request = request.body(Full::new(call.body));
        let request = request.map_err(|error| unsent(error.to_string()))?;

        match timeout(call.wait_max, self.client.request(request)).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(error)) if error.is_connect() => Err(unsent(error.to_string())),
            Ok(Err(error)) => Err(failed(error.to_string())),
            Err(_) => Err(failed(format!("no answer within {} s", call.wait_max.as_secs()))),
        }
    }

    /// Sends a request and reads the whole response.
    pub async fn send(&self, node: SocketAddr, call: Call) -> Result<Answer, NoAnswer> {
        let what = describe(node, &call);
        let failed = |reason: String| NoAnswer { reason: format!("{what}: {reason}"), sent: true };
        let wait_max = call.wait_max;

        let exchange = async {
            let (mut head, body) = self.open(node, call).await?.into_parts();
            let body = body.collect().await.map_err(|error| failed(error.to_string()))?;
            if let Some(trailers) = body.trailers() {
                head.headers.extend(trailers.clone());
            }
            Ok(Answer::new(head, body.to_bytes()))
        };
        match timeout(wait_max, exchange).await {
            Ok(outcome) => outcome,
            Err(_) => Err(failed(format!("no complete answer within {} s", wait_max.as_secs()))),
        }
    }

    /// Sends `GET path`. Any status but 200 is an error.
    pub async fn get(&self, node: SocketAddr, path: &str) -> Check<Answer> {
        let answer = self.send(node, Call::new(Method::GET, path)).await?;
        ensure!(answer.status == 200, "GET {path}: {}", answer.brief());
        Ok(answer)
    }

    /// Like [`get`](Self::get), and parses the body as JSON.
    pub async fn get_json(&self, node: SocketAddr, path: &str) -> Check<Value> {
        self.get(node, path).await?.try_json()
    }

    /// Waits until `node` is ready.
    pub async fn until_ready(&self, node: SocketAddr) -> Check {
        let is_ready = async || self.get(node, "/readyz").await.map(|_| Some(()));
        try_until(&format!("{node} is ready"), WAIT_MAX, is_ready).await
    }

    /// Returns all keys and values of `node`. The read is local, so it may be stale.
    pub async fn dump(&self, node: SocketAddr) -> Check<BTreeMap<String, String>> {
        let call = Call::new(Method::GET, "/kv").wait_max(DUMP_WAIT_MAX);
        let answer = self.send(node, call).await?;
        ensure!(answer.status == 200, "GET /kv: {}", answer.brief());

        serde_json::from_slice(&answer.body)
            .map_err(|error| format!("GET /kv is not a JSON object of strings: {error}"))
    }
}

/// Sends a request on a new connection, and blocks until the whole response has arrived.
///
/// The request runs on a thread and a runtime of its own, so this works inside a runtime as well as
/// outside one. The server must not run on the thread that is blocked.
pub fn send_blocking(node: SocketAddr, call: Call) -> Result<Answer, NoAnswer> {
    let call = call.header("connection", "close");
    let exchange = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let http = HttpPool::default();
        runtime.block_on(http.send(node, call))
    });
    exchange.join().expect("a request does not panic")
}

/// Returns the URL of `path` at a node. A node serves other machines with HTTPS only.
fn url(node: SocketAddr, path: &str) -> String {
    // A connection to 0.0.0.0 goes over the loopback interface.
    let is_local = node.ip().is_loopback() || node.ip().is_unspecified();
    let scheme = if is_local { "http" } else { "https" };
    format!("{scheme}://{node}{path}")
}

/// Names a call in an error message.
fn describe(node: SocketAddr, call: &Call) -> String {
    format!("{} {}", call.method, url(node, &call.path))
}
