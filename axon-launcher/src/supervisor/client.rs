//! A client for the HTTP API of the nodes.
//!
//! Requests carry the access token, so the server must first authenticate with a certificate from
//! the cluster's CA ([`NodeClient::trust`]).
//!
//! Every request has a timeout, and every response that is read here has a size limit. A node that
//! does not respond to a probe is a [`ProbeResult`], not an error.

use super::secret::AccessToken;
use crate::data_dir::manifest::NodeName;
use crate::error::{ControlError, root_cause};
use axon_core::ClusterId;
use axon_core::config::Secret;
use axon_core::status::Status;
use axon_server::FORWARDED_FOR;
use axon_server::net::BodyHandle;
use axon_server::net::tls::{client_config, trusting};
use axon_server::wire::{self, NOT_APPLIED};
use axum::body::Body;
use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::header::HeaderValue;
use hyper::{Method, Request, Response, StatusCode, Uri, header};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::{self, ResponseFuture, connect::HttpConnector};
use hyper_util::rt::TokioExecutor;
use parking_lot::RwLock;
use serde::de::DeserializeOwned;
use std::iter;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// The longest response that is read.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// How long a node may take to report its status.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a node may take to begin its response, once it has the whole request.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a node may take to respond to a request to change the cluster.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(15);

/// Interval between checks whether a request has been sent completely.
const CHECK_EVERY: Duration = Duration::from_millis(100);

/// Why a forwarded request got no response.
#[derive(Debug)]
pub enum ForwardError {
    /// The node is unreachable: the request was not sent.
    Unreachable(String),
    /// The connection broke: the node may have the request.
    Broken(String),
    /// The request was sent, and timed out.
    TimedOut,
}

/// The identity of a client of the launcher.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum ClientIdentity {
    /// Has a token of the launcher.
    Owner,
    /// Has another token, which may be a user's. The header is marked as sensitive, so `Debug` does
    /// not show it.
    User(HeaderValue),
    /// Has no token.
    Anonymous,
}

/// Sends requests to nodes on this machine.
#[derive(Debug, Clone)]
pub struct NodeClient {
    http: Arc<RwLock<Http>>,
    /// The token that the nodes accept from the launcher.
    token: AccessToken,
}

/// The connections to the nodes.
#[derive(Debug, Clone)]
struct Http {
    /// `http` or `https`.
    scheme: &'static str,
    pool: legacy::Client<HttpsConnector<HttpConnector>, Body>,
}

/// A complete response.
#[derive(Debug, Clone)]
pub struct NodeResponse {
    /// Its status.
    pub status: StatusCode,
    /// Its body.
    pub body: Bytes,
}

impl NodeResponse {
    fn problem(&self) -> Option<wire::ProblemDocument<'static>> {
        serde_json::from_slice(&self.body).ok()
    }

    /// Returns the error message.
    pub fn error(&self) -> String {
        match self.problem() {
            Some(problem) => problem.error.into(),
            None => format!("the node returned {}", self.status),
        }
    }

    /// Returns whether the request certainly changed nothing.
    fn is_not_applied(&self) -> bool {
        self.problem().is_some_and(|problem| problem.outcome == NOT_APPLIED)
    }
}

/// The state of a node when it was last probed.
#[derive(Debug, Clone, Default, PartialEq)]
pub enum ProbeResult {
    /// The node responds with its own name and cluster id.
    Responding {
        status: Box<Status>,
        /// Whether it is ready to serve requests.
        ready: bool,
    },
    /// The node responds, but is not a member yet.
    Joining,
    /// Another server responds at its address.
    Foreign(String),
    /// The server at its address rejects the token, so its identity is unknown.
    Unauthorized,
    /// Nothing responds.
    #[default]
    Unresponsive,
}

impl ProbeResult {
    /// Returns the node's status, if it responds with its own identity.
    pub fn status(&self) -> Option<&Status> {
        match self {
            Self::Responding { status, .. } => Some(status),
            _ => None,
        }
    }

    /// Returns whether the node can serve.
    pub fn ready(&self) -> bool {
        matches!(self, Self::Responding { ready: true, .. })
    }
}

impl Http {
    fn new(scheme: &'static str, tls: rustls::ClientConfig) -> Self {
        let mut tcp = HttpConnector::new();
        tcp.set_connect_timeout(Some(PROBE_TIMEOUT));
        tcp.set_nodelay(true);
        // By default, this connector rejects `https` URLs. The one around it adds TLS.
        tcp.enforce_http(false);

        let connector = HttpsConnectorBuilder::new()
            .with_tls_config(tls)
            .https_or_http()
            .enable_http1()
            .wrap_connector(tcp);
        let pool = legacy::Client::builder(TokioExecutor::new())
            .pool_idle_timeout(Duration::from_secs(10))
            .pool_max_idle_per_host(2)
            .build(connector);
        Self { scheme, pool }
    }

    /// Returns the URL of `path` at a port of this machine.
    fn url(&self, port: u16, path: &str) -> String {
        format!("{}://127.0.0.1:{port}{path}", self.scheme)
    }
}

impl NodeClient {
    /// Creates a client that sends requests with `token`. Its clones share its connections.
    ///
    /// The client uses plain HTTP until [`trust`](Self::trust) is called.
    pub fn new(token: AccessToken) -> Self {
        let trusts_nobody = trusting(iter::empty());
        let http = Http::new("http", trusts_nobody);
        Self { http: Arc::new(RwLock::new(http)), token }
    }

    /// Connects only to nodes of the cluster with this secret from now on, with HTTPS.
    pub fn trust(&self, secret: &Secret) {
        let http = Http::new("https", client_config(secret));
        *self.http.write() = http;
    }

    fn http(&self) -> Http {
        self.http.read().clone()
    }

    /// Sends a request with the token of `client`.
    fn begin(
        &self,
        http: &Http,
        client: &ClientIdentity,
        mut request: Request<Body>,
    ) -> ResponseFuture {
        let authorization = match client {
            ClientIdentity::Owner => Some(self.token.bearer()),
            ClientIdentity::User(header) => Some(header.clone()),
            ClientIdentity::Anonymous => None,
        };
        if let Some(authorization) = authorization {
            request.headers_mut().append(header::AUTHORIZATION, authorization);
        }
        http.pool.request(request)
    }

    /// Sends a request to a port of this machine and reads the whole response.
    ///
    /// # Errors
    /// When the request fails or times out, or the response is too large.
    pub async fn send(
        &self,
        method: Method,
        port: u16,
        path: &str,
        body: impl Into<Bytes>,
        timeout: Duration,
    ) -> Result<NodeResponse, String> {
        let http = self.http();
        let request = Request::builder()
            .method(method)
            .uri(http.url(port, path))
            .header(header::ACCEPT, "application/json")
            .header(header::CONTENT_TYPE, "application/json")
            .body(Body::from(body.into()))
            .map_err(|error| error.to_string())?;

        let exchange = async {
            let response = self.begin(&http, &ClientIdentity::Owner, request).await;
            let response = response.map_err(|error| root_cause(&error))?;
            let status = response.status();
            let body = Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect().await;
            Ok(NodeResponse { status, body: body.map_err(|error| error.to_string())?.to_bytes() })
        };

        tokio::time::timeout(timeout, exchange)
            .await
            .unwrap_or_else(|_| Err(format!("no response within {timeout:?}")))
    }

    /// Forwards a request of `client`, who connects from `address`, to a port of this machine.
    ///
    /// Both bodies are streamed. Dropping the response closes the connection.
    ///
    /// # Errors
    /// When there is no response; the request is never sent a second time.
    pub async fn forward(
        &self,
        port: u16,
        client: &ClientIdentity,
        address: Option<IpAddr>,
        request: Request<Body>,
    ) -> Result<Response<Incoming>, ForwardError> {
        let (mut head, body) = request.into_parts();
        if let Some(address) = address {
            // A node trusts this header only if it also contains the launcher's token.
            head.headers.append(FORWARDED_FOR, self.token.forwarded_for(address));
        }

        let http = self.http();
        let path = head.uri.path_and_query().map_or("/", |path| path.as_str());
        let uri = http.url(port, path).parse::<Uri>();
        head.uri = uri.map_err(|error| ForwardError::Unreachable(error.to_string()))?;

        // The node's time only starts once the whole request has arrived. A client that never sends
        // all of it is disconnected by `http::serve`.
        let (body, arrival) = BodyHandle::of(body);
        let timed_out = async {
            while !arrival.is_over() {
                tokio::time::sleep(CHECK_EVERY).await;
            }
            tokio::time::sleep(HEAD_TIMEOUT).await;
        };

        // hyper repeats a request only if none of it was written.
        let response = self.begin(&http, client, Request::from_parts(head, Body::new(body)));
        let response = tokio::select! {
            response = response => response,
            () = timed_out => return Err(ForwardError::TimedOut),
        };

        match response {
            Ok(response) => Ok(response),
            Err(error) if error.is_connect() => Err(ForwardError::Unreachable(root_cause(&error))),
            Err(error) => Err(ForwardError::Broken(root_cause(&error))),
        }
    }

    /// Probes `port`, where the node `name` of `cluster` should respond.
    pub(crate) async fn observe(
        &self,
        port: u16,
        name: &NodeName,
        cluster: ClusterId,
    ) -> ProbeResult {
        let get = |path| self.send(Method::GET, port, path, Bytes::new(), PROBE_TIMEOUT);
        let (status, ready) = futures_util::future::join(get("/v1/status"), get("/readyz")).await;

        let Ok(response) = status else { return ProbeResult::Unresponsive };
        if response.status == StatusCode::UNAUTHORIZED {
            return ProbeResult::Unauthorized;
        }
        if response.status != StatusCode::OK {
            // A node that is not a member yet has no status; `/livez` tells it from other servers.
            return match get("/livez").await {
                Ok(live) if live.status.is_success() => ProbeResult::Joining,
                Ok(_) => ProbeResult::Foreign(format!("another server ({})", response.error())),
                Err(_) => ProbeResult::Unresponsive,
            };
        }

        let Ok(status) = serde_json::from_slice::<Status>(&response.body) else {
            return ProbeResult::Foreign("a server that is not axon-server".to_owned());
        };
        if status.name != name.as_str() {
            return ProbeResult::Foreign(format!("another node, {:?}", status.name));
        }
        if status.cluster_id != cluster {
            return ProbeResult::Foreign(format!("a node of cluster {}", status.cluster_id));
        }

        let ready = ready.is_ok_and(|response| response.status.is_success());
        ProbeResult::Responding { status: Box::new(status), ready }
    }

    /// Requests a change of the cluster from the node at `port`. A 404 for a `DELETE` counts as
    /// success.
    ///
    /// # Errors
    /// [`ControlError::Rejected`], [`ControlError::Unavailable`] if nothing was changed, or
    /// [`ControlError::OutcomeUnknown`].
    pub(crate) async fn change(
        &self,
        method: Method,
        port: u16,
        path: &str,
        body: String,
    ) -> Result<(), ControlError> {
        let may_be_missing = method == Method::DELETE;
        let sent = self.send(method, port, path, body, CHANGE_TIMEOUT).await;
        let response = sent.map_err(ControlError::OutcomeUnknown)?;

        match response.status {
            status if status.is_success() => Ok(()),
            StatusCode::NOT_FOUND if may_be_missing => Ok(()),
            StatusCode::TOO_MANY_REQUESTS => Err(ControlError::Unavailable(response.error())),
            status if status.is_client_error() => Err(ControlError::Rejected(response.error())),
            _ if response.is_not_applied() => Err(ControlError::Unavailable(response.error())),
            _ => Err(ControlError::OutcomeUnknown(response.error())),
        }
    }

    /// Requests a JSON document from the node at `port`.
    ///
    /// # Errors
    /// When the request fails, the status is not 2xx, or the body is malformed.
    pub async fn get<T: DeserializeOwned>(&self, port: u16, path: &str) -> Result<T, String> {
        let response = self.send(Method::GET, port, path, Bytes::new(), PROBE_TIMEOUT * 2).await?;
        if !response.status.is_success() {
            return Err(response.error());
        }
        serde_json::from_slice(&response.body)
            .map_err(|error| format!("malformed response to {path} ({error})"))
    }
}

#[cfg(test)]
mod tests;
