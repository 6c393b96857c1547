//! A client for the HTTP API of the nodes.
//!
//! Requests carry the access token, so the other end must prove first that it is a node of this cluster: with a
//! certificate of the cluster's authority ([`NodeClient::trust`]).
//!
//! Every request has a deadline, and every answer a size limit. A node that does not answer is an
//! [`Observation`], not an error.

use crate::error::ControlError;
use crate::manifest::NodeName;
use crate::secret::AccessToken;
use axon_core::ClusterId;
use axon_core::config::Secret;
use axon_server::FORWARDED_FOR;
use axon_server::net::Arrival;
use axon_server::net::tls::{client_config, trusting};
use axon_server::wire::{self, NOT_APPLIED, Status};
use axum::body::Body;
use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::header::HeaderValue;
use hyper::{Method, Request, Response, StatusCode, Uri, header};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::{self, ResponseFuture, connect::HttpConnector};
use hyper_util::rt::TokioExecutor;
use serde::de::DeserializeOwned;
use std::error::Error;
use std::iter;
use std::net::IpAddr;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::{Duration, Instant};

/// The longest answer that is read.
const ANSWER_BYTES_MAX: usize = 1 << 20;

/// How long a node may take to report its status.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a node may take to begin its answer, once it has the whole request.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a node may take to answer a request to change the cluster.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(15);

/// Time between two checks whether a request has been sent completely.
const CHECK_EVERY: Duration = Duration::from_millis(100);

/// Why a node did not answer.
#[derive(Debug)]
pub enum NoAnswer {
    /// It could not be reached: the request was not sent.
    Unreachable(String),
    /// The connection broke: the node may have the request.
    Broken(String),
    /// It has the request, and did not answer in time.
    Late,
}

/// Who sends a request to the launcher.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Client {
    /// Has a token of the launcher.
    Owner,
    /// Has a token of the cluster, in this header. It is marked as sensitive: `Debug` does not show it.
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

/// The connections to nodes, and the scheme of their addresses.
type Http = (&'static str, legacy::Client<HttpsConnector<HttpConnector>, Body>);

/// A complete answer.
#[derive(Debug, Clone)]
pub struct Answer {
    /// Its status.
    pub status: StatusCode,
    /// Its body.
    pub body: Bytes,
}

impl Answer {
    fn problem(&self) -> Option<wire::ProblemDocument<'static>> {
        serde_json::from_slice(&self.body).ok()
    }

    /// Returns the error in a sentence.
    pub fn error(&self) -> String {
        self.problem()
            .map_or_else(|| format!("it returned {}", self.status), |problem| problem.error.into())
    }

    /// Reports whether the request certainly changed nothing.
    fn is_not_applied(&self) -> bool {
        self.problem().is_some_and(|problem| problem.outcome == NOT_APPLIED)
    }
}

/// The state of a node when it was last probed.
#[derive(Debug, Clone, Default, PartialEq)]
pub enum Observation {
    /// It answers as itself.
    Answers {
        /// What it reports.
        status: Box<Status>,
        /// Whether it can serve.
        ready: bool,
        /// How long it took to answer.
        rtt: Duration,
    },
    /// It answers, and is no member yet.
    Joining,
    /// Another server answers at its address.
    Foreign(String),
    /// A server with another token answers at its address, so its identity is unknown.
    Locked,
    /// Nothing answers.
    #[default]
    Silent,
}

impl Observation {
    /// Returns the node's status, if it answers as itself.
    pub fn status(&self) -> Option<&Status> {
        match self {
            Self::Answers { status, .. } => Some(status),
            _ => None,
        }
    }

    /// Returns how long the node took to answer, if it answers as itself.
    pub fn rtt(&self) -> Option<Duration> {
        match self {
            Self::Answers { rtt, .. } => Some(*rtt),
            _ => None,
        }
    }

    /// Reports whether the node can serve.
    pub fn ready(&self) -> bool {
        matches!(self, Self::Answers { ready: true, .. })
    }
}

/// Makes the connections of a client with these settings.
fn connections(tls: rustls::ClientConfig) -> legacy::Client<HttpsConnector<HttpConnector>, Body> {
    let mut connector = HttpConnector::new();
    connector.set_connect_timeout(Some(PROBE_TIMEOUT));
    connector.set_nodelay(true);
    connector.enforce_http(false);
    let connector = HttpsConnectorBuilder::new()
        .with_tls_config(tls)
        .https_or_http()
        .enable_http1()
        .wrap_connector(connector);
    legacy::Client::builder(TokioExecutor::new())
        .pool_idle_timeout(Duration::from_secs(10))
        .pool_max_idle_per_host(2)
        .build(connector)
}

impl NodeClient {
    /// Makes a client that sends requests with `token`. Its clones share its connections. It speaks plain HTTP, until it
    /// knows whom to [`trust`](Self::trust).
    pub fn new(token: AccessToken) -> Self {
        let http = ("http", connections(trusting(iter::empty())));
        Self { http: Arc::new(RwLock::new(http)), token }
    }

    /// Connects only to nodes of the cluster with this secret from now on, with HTTPS.
    pub fn trust(&self, secret: &Secret) {
        let http = ("https", connections(client_config(secret)));
        *self.http.write().unwrap_or_else(PoisonError::into_inner) = http;
    }

    fn http(&self) -> Http {
        self.http.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Sends a request of `client`.
    fn begin(
        &self,
        (_, http): &Http,
        client: &Client,
        mut request: Request<Body>,
    ) -> ResponseFuture {
        let authorization = match client {
            Client::Owner => Some(self.token.bearer()),
            Client::User(header) => Some(header.clone()),
            Client::Anonymous => None,
        };
        request.headers_mut().extend(authorization.map(|it| (header::AUTHORIZATION, it)));
        http.request(request)
    }

    /// Sends a request to a port of this machine and reads the whole answer.
    ///
    /// # Errors
    /// A sentence, when there is no answer, not in time, or too large a one.
    pub async fn send(
        &self,
        method: Method,
        port: u16,
        path: &str,
        body: impl Into<Bytes>,
        deadline: Duration,
    ) -> Result<Answer, String> {
        let http = self.http();
        let request = Request::builder()
            .method(method)
            .uri(format!("{}://127.0.0.1:{port}{path}", http.0))
            .header(header::ACCEPT, "application/json")
            .header(header::CONTENT_TYPE, "application/json")
            .body(Body::from(body.into()))
            .map_err(|error| error.to_string())?;
        let exchange = async {
            let answer = self.begin(&http, &Client::Owner, request).await;
            let answer = answer.map_err(|error| cause(&error))?;
            let status = answer.status();
            let body = Limited::new(answer.into_body(), ANSWER_BYTES_MAX).collect().await;
            Ok(Answer { status, body: body.map_err(|error| error.to_string())?.to_bytes() })
        };
        tokio::time::timeout(deadline, exchange)
            .await
            .unwrap_or_else(|_| Err(format!("no response within {deadline:?}")))
    }

    /// Forwards a request of `client`, who connects from `peer`, to a port of this machine. Both bodies are streamed; dropping the answer closes the
    /// connection.
    ///
    /// # Errors
    /// When there is no answer; the request is never sent a second time.
    pub async fn forward(
        &self,
        port: u16,
        client: &Client,
        peer: Option<IpAddr>,
        request: Request<Body>,
    ) -> Result<Response<Incoming>, NoAnswer> {
        let (mut head, body) = request.into_parts();
        head.headers.extend(peer.map(|peer| (FORWARDED_FOR, self.token.vouch_for(peer))));
        let path = head.uri.path_and_query().map_or("/", |path| path.as_str());
        let http = self.http();
        let uri = format!("{}://127.0.0.1:{port}{path}", http.0).parse::<Uri>();
        head.uri = uri.map_err(|error| NoAnswer::Unreachable(error.to_string()))?;
        let (body, arrival) = Arrival::of(body);
        let late = async {
            // The time that the request takes to arrive is not the node's. A client that never sends all of it is
            // disconnected elsewhere.
            while !arrival.is_over() {
                tokio::time::sleep(CHECK_EVERY).await;
            }
            tokio::time::sleep(HEAD_TIMEOUT).await;
        };
        // The client repeats a request only if none of it was written.
        let answer = self.begin(&http, client, Request::from_parts(head, Body::new(body)));
        let answer = tokio::select! {
            answer = answer => answer,
            () = late => return Err(NoAnswer::Late),
        };
        answer.map_err(|error| {
            let failure = if error.is_connect() { NoAnswer::Unreachable } else { NoAnswer::Broken };
            failure(cause(&error))
        })
    }

    /// Probes the node at `port`.
    pub async fn observe(&self, port: u16, name: &NodeName, cluster: ClusterId) -> Observation {
        let get = |path| self.send(Method::GET, port, path, Bytes::new(), PROBE_TIMEOUT);
        let begun = Instant::now();
        let status = async { (get("/v1/status").await, begun.elapsed()) };
        let ((status, rtt), ready) = futures_util::future::join(status, get("/readyz")).await;
        let Ok(answer) = status else { return Observation::Silent };
        if answer.status == StatusCode::UNAUTHORIZED {
            return Observation::Locked;
        }
        if answer.status != StatusCode::OK {
            // A node that is no member yet has no status; `/livez` tells it from other servers.
            return match get("/livez").await {
                Ok(live) if live.status.is_success() => Observation::Joining,
                Ok(_) => Observation::Foreign(format!("another server ({})", answer.error())),
                Err(_) => Observation::Silent,
            };
        }
        let Ok(status) = serde_json::from_slice::<Status>(&answer.body) else {
            return Observation::Foreign("a server that is not axon-server".to_owned());
        };
        if status.name != name.as_str() {
            return Observation::Foreign(format!("another node, {:?}", status.name));
        }
        if status.cluster_id != cluster {
            return Observation::Foreign(format!("a node of cluster {}", status.cluster_id));
        }
        let ready = ready.is_ok_and(|answer| answer.status.is_success());
        Observation::Answers { status: Box::new(status), ready, rtt }
    }

    /// Requests a change of the cluster from the node at `port`. What is deleted may be missing.
    ///
    /// # Errors
    /// [`ControlError::Rejected`], [`ControlError::Unavailable`] if nothing was changed, or
    /// [`ControlError::OutcomeUnknown`].
    pub async fn change(
        &self,
        method: Method,
        port: u16,
        path: &str,
        body: String,
    ) -> Result<(), ControlError> {
        let may_be_missing = method == Method::DELETE;
        let sent = self.send(method, port, path, body, CHANGE_TIMEOUT).await;
        let answer = sent.map_err(ControlError::OutcomeUnknown)?;
        Err(match answer.status {
            StatusCode::NOT_FOUND if may_be_missing => return Ok(()),
            status if status.is_success() => return Ok(()),
            StatusCode::TOO_MANY_REQUESTS => ControlError::Unavailable(answer.error()),
            status if status.is_client_error() => ControlError::Rejected(answer.error()),
            _ if answer.is_not_applied() => ControlError::Unavailable(answer.error()),
            _ => ControlError::OutcomeUnknown(answer.error()),
        })
    }

    /// Requests a JSON document from the node at `port`.
    pub async fn get<T: DeserializeOwned>(&self, port: u16, path: &str) -> Result<T, String> {
        let answer = self.send(Method::GET, port, path, Bytes::new(), PROBE_TIMEOUT * 2).await?;
        if !answer.status.is_success() {
            return Err(answer.error());
        }
        serde_json::from_slice(&answer.body).map_err(|error| format!("{path} is garbled ({error})"))
    }
}

/// Returns the cause of an error, which names the problem, or else the error itself.
fn cause(error: &dyn Error) -> String {
    error.source().map_or_else(|| error.to_string(), ToString::to_string)
}

#[cfg(test)]
mod tests;
