//! One request to one node: its URL, its credentials, and the stage at which it fails.

use crate::error::{ConfigError, Error, Stage};
use crate::runtime::lock;
use crate::types::ClusterId;
use crate::wire::problem::ProblemDocument;
use crate::wire::{CLUSTER_ID, NDJSON};
use bytes::{Bytes, BytesMut};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use hyper::http::uri::{Authority, PathAndQuery, Scheme};
use hyper::{Method, Uri};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::{self, connect::HttpConnector};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::error::Error as _;
use std::fmt::{self, Display};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

const PORT_DEFAULT: u16 = 9000;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Shorter than a server keeps an idle connection, so that a request rarely meets its end.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);
const IDLE_CONNECTIONS_MAX: usize = 32;
/// The longest body or line: more than the largest revision takes as JSON.
const DOCUMENT_BYTES_MAX: usize = 2 << 30;

pub(super) fn invalid(setting: &'static str, reason: impl Into<String>) -> Error {
    ConfigError { setting, reason: reason.into() }.into()
}

/// The URL of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Endpoint {
    scheme: Scheme,
    authority: Authority,
}

impl Endpoint {
    /// Parses an endpoint. Without a scheme, one on this machine has no TLS unless that is wanted.
    pub(super) fn parse(text: &str, wants_tls: bool) -> Result<Self, Error> {
        let parse = || {
            let uri: Uri = text.trim().trim_end_matches('/').parse().ok()?;
            let (authority, host) = (uri.authority()?, uri.host()?);
            let port = if authority == host { PORT_DEFAULT } else { uri.port_u16()? };
            let address = host.trim_matches(['[', ']']).parse();
            let is_local = host == "localhost" || address.is_ok_and(|it: IpAddr| it.is_loopback());
            let scheme = match uri.scheme_str() {
                Some("http") => Scheme::HTTP,
                None if is_local && !wants_tls => Scheme::HTTP,
                Some("https") | None => Scheme::HTTPS,
                Some(_) => return None,
            };
            let is_plain = uri.path().len() <= 1 && uri.query().is_none() && !text.contains('@');
            let authority = format!("{host}:{port}").parse().ok().filter(|_| is_plain)?;
            Some(Self { scheme, authority })
        };
        let expected = "HOST:PORT, http://HOST:PORT or https://HOST:PORT";
        parse().ok_or_else(|| invalid("endpoint", format!("{text:?} is not {expected}")))
    }

    /// Returns the endpoint of the member that advertises `address`.
    ///
    /// It has TLS if this one has, or if it is on another machine: credentials cross the network in
    /// plain text only to an endpoint that the user has `given` with `http://`.
    pub(super) fn sibling(&self, address: &str, given: &[Self]) -> Result<Self, Error> {
        if address.contains('/') {
            return Err(invalid("endpoint", format!("{address:?} is not HOST:PORT")));
        }

        let sibling = Self::parse(address, self.is_https())?;
        let named = given.iter().find(|given| given.authority == sibling.authority);
        Ok(named.cloned().unwrap_or(sibling))
    }

    fn is_https(&self) -> bool {
        self.scheme == Scheme::HTTPS
    }

    pub(super) fn failed(&self, stage: Stage, reason: impl Display) -> Error {
        Error::Unreachable { endpoint: self.to_string(), stage, reason: reason.to_string() }
    }

    pub(super) fn malformed(&self, reason: impl Display) -> Error {
        self.failed(Stage::Http, format_args!("malformed response: {reason}"))
    }

    /// Returns the error for a request without a response.
    fn unanswered(&self, error: &legacy::Error) -> Error {
        let causes: Vec<_> = std::iter::successors(error.source(), |cause| (*cause).source())
            .map(ToString::to_string)
            .collect();
        // The connector tells its stages apart only in words.
        let stage = match causes.first() {
            _ if !error.is_connect() => Stage::Http,
            Some(first) if first.starts_with("dns") => Stage::Dns,
            Some(first) if first.starts_with("tcp") || !self.is_https() => Stage::Tcp,
            _ => Stage::Tls,
        };
        self.failed(stage, causes.last().cloned().unwrap_or_else(|| error.to_string()))
    }
}

impl Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", self.scheme, self.authority)
    }
}

/// A request that can be sent to any node, and more than once.
#[derive(Debug, Clone)]
pub(super) struct Request {
    pub(super) method: Method,
    target: PathAndQuery,
    body: Bytes,
    /// That of the body, and the one that is expected.
    media_type: &'static str,
}

impl Request {
    pub(super) fn new(method: &str, target: &str, body: Bytes) -> Result<Self, Error> {
        let method = method.parse().map_err(|_| invalid("method", "is not an HTTP method"))?;
        let target = target.parse().map_err(|error| invalid("target", format!("{error}")))?;
        Ok(Self { method, target, body, media_type: "application/json" })
    }

    /// Creates a request with a constant `path`.
    pub(super) fn to(method: Method, path: &'static str, body: Bytes) -> Self {
        let target = PathAndQuery::from_static(path);
        Self { method, target, body, media_type: "application/json" }
    }

    pub(super) fn ndjson(self) -> Self {
        Self { media_type: NDJSON, ..self }
    }
}

/// The connections and the credentials of a client.
pub(super) struct Http {
    pool: legacy::Client<HttpsConnector<HttpConnector>, Full<Bytes>>,
    authorization: Mutex<Option<HeaderValue>>,
    /// The request that signs in. Locked while it is sent.
    login: Option<tokio::sync::Mutex<Request>>,
    cluster_id: OnceLock<HeaderValue>,
}

opaque_debug!(Http);

impl Http {
    pub(super) fn new(
        tls: rustls::ClientConfig,
        token: Option<&str>,
        password: Option<(String, String)>,
    ) -> Result<Self, Error> {
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
        let connector = HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http();
        let pool = legacy::Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_TIMEOUT)
            .pool_max_idle_per_host(IDLE_CONNECTIONS_MAX)
            .build(connector.enable_http1().wrap_connector(tcp));
        let login = password.map(|(user, password)| {
            let body = serde_json::json!({ "user": user, "password": password }).to_string();
            Request::to(Method::POST, "/v1/login", body.into()).into()
        });
        let authorization = Mutex::new(token.map(bearer).transpose()?);
        Ok(Self { pool, authorization, login, cluster_id: OnceLock::new() })
    }

    /// Makes all later requests name the cluster `id`, unless they name one already.
    pub(super) fn pin(&self, id: ClusterId) {
        self.cluster_id.get_or_init(|| id.to_string().parse().expect("digits are a valid header"));
    }

    /// Sends `request` once, after signing in if that is needed. Returns the body of a successful response.
    pub(super) async fn send(&self, to: &Arc<Endpoint>, request: &Request) -> Result<Body, Error> {
        let shown = lock(&self.authorization).clone();
        match (self.send_as(to, request, shown.clone()).await, &self.login) {
            (Err(Error::Unauthenticated { .. }), Some(login)) => {
                let login = login.lock().await;
                // Another request may have signed in meanwhile.
                if *lock(&self.authorization) == shown {
                    Box::pin(self.sign_in(to, &login)).await?;
                }
                drop(login);
                let shown = lock(&self.authorization).clone();
                Box::pin(self.send_as(to, request, shown)).await
            }
            (sent, _) => sent,
        }
    }

    async fn sign_in(&self, to: &Arc<Endpoint>, login: &Request) -> Result<(), Error> {
        #[derive(Deserialize)]
        struct SignedIn {
            token: String,
        }
        let SignedIn { token } = self.send_as(to, login, None).await?.json().await?;
        *lock(&self.authorization) = Some(bearer(&token)?);
        Ok(())
    }

    async fn send_as(
        &self,
        to: &Arc<Endpoint>,
        request: &Request,
        authorization: Option<HeaderValue>,
    ) -> Result<Body, Error> {
        let uri = Uri::builder().scheme(to.scheme.clone()).authority(to.authority.clone());
        let uri = uri.path_and_query(request.target.clone()).build().expect("its parts are valid");
        let mut sent = hyper::Request::new(Full::new(request.body.clone()));
        (*sent.method_mut(), *sent.uri_mut()) = (request.method.clone(), uri);
        let headers = sent.headers_mut();
        let name = if request.body.is_empty() { ACCEPT } else { CONTENT_TYPE };
        headers.insert(name, HeaderValue::from_static(request.media_type));
        headers.extend(authorization.map(|token| (AUTHORIZATION, token)));
        if let Some(id) = self.cluster_id.get() {
            headers.insert(CLUSTER_ID, id.clone());
        }
        let response = self.pool.request(sent).await.map_err(|error| to.unanswered(&error))?;
        let (status, incoming) = (response.status(), response.into_body());
        let body = Body { endpoint: to.clone(), incoming, buffer: BytesMut::new(), searched: 0 };
        if status.is_success() {
            return Ok(body);
        }
        Err(match body.json::<ProblemDocument>().await {
            Ok(problem) if problem.code == "other_cluster" => {
                Error::OtherCluster { endpoint: to.to_string() }
            }
            Ok(problem) => problem.into_error(),
            Err(_) => to.failed(Stage::Http, format_args!("{status}, not from an Axon node")),
        })
    }
}

fn bearer(token: &str) -> Result<HeaderValue, Error> {
    let header = HeaderValue::try_from(format!("Bearer {}", token.trim()));
    let mut header = header.map_err(|_| invalid("token", "must be printable ASCII characters"))?;
    header.set_sensitive(true);
    Ok(header)
}

/// The body of a response. Its reads are cancel safe.
pub(super) struct Body {
    endpoint: Arc<Endpoint>,
    incoming: Incoming,
    buffer: BytesMut,
    /// The bytes at the start of `buffer` that are known to have no newline.
    searched: usize,
}

impl Body {
    async fn part(&mut self) -> Result<Option<Bytes>, Error> {
        while let Some(frame) = self.incoming.frame().await {
            let frame = frame.map_err(|error| self.endpoint.failed(Stage::Http, error))?;
            if let Ok(data) = frame.into_data() {
                return Ok(Some(data));
            }
        }
        Ok(None)
    }

    /// Returns the next part; `None` at the end.
    pub(super) async fn part_within(&mut self, limit: Duration) -> Result<Option<Bytes>, Error> {
        let part = tokio::time::timeout(limit, self.part()).await;
        part.map_err(|_| self.endpoint.failed(Stage::Http, "the response has stalled"))?
    }

    /// Adds `part` to the buffer, and reports whether there was one.
    fn append(&mut self, part: Option<Bytes>) -> Result<bool, Error> {
        let Some(part) = part else { return Ok(false) };
        if self.buffer.len() + part.len() > DOCUMENT_BYTES_MAX {
            return Err(self.endpoint.malformed("too long"));
        }
        self.buffer.extend_from_slice(&part);
        Ok(true)
    }

    pub(super) async fn bytes(&mut self) -> Result<Bytes, Error> {
        loop {
            let part = self.part().await?;
            if !self.append(part)? {
                return Ok(self.buffer.split().freeze());
            }
        }
    }

    pub(super) async fn json<T: DeserializeOwned>(mut self) -> Result<T, Error> {
        serde_json::from_slice(&self.bytes().await?).map_err(|error| self.endpoint.malformed(error))
    }

    /// Returns the next document of NDJSON; `None` at the end. The node may be silent for `silence`, if that is given.
    pub(super) async fn line<T: DeserializeOwned>(
        &mut self,
        silence: Option<Duration>,
    ) -> Result<Option<T>, Error> {
        loop {
            if let Some(at) = memchr::memchr(b'\n', &self.buffer[self.searched..]) {
                let line = self.buffer.split_to(std::mem::take(&mut self.searched) + at + 1);
                let parsed = serde_json::from_slice(&line);
                return parsed.map(Some).map_err(|error| self.endpoint.malformed(error));
            }
            self.searched = self.buffer.len();
            let part = match silence {
                Some(silence) => self.part_within(silence).await?,
                None => self.part().await?,
            };
            if !self.append(part)? {
                return Ok(None);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_has_tls_unless_it_is_on_this_machine() {
        for (text, wants_tls, url) in [
            ("127.0.0.1:9010", false, Some("http://127.0.0.1:9010")),
            ("localhost", false, Some("http://localhost:9000")),
            ("[::1]", true, Some("https://[::1]:9000")),
            ("db.example:1", false, Some("https://db.example:1")),
            ("http://db.example/", true, Some("http://db.example:9000")),
            ("db.example:99999", false, None),
            ("ftp://db.example", false, None),
            ("https://db.example/v1", false, None),
            ("https://ada:secret@db.example:1", false, None),
            ("", false, None),
        ] {
            let parsed = Endpoint::parse(text, wants_tls).ok().map(|it| it.to_string());
            assert_eq!(parsed.as_deref(), url, "{text}");
        }
    }

    #[test]
    fn a_discovered_member_has_tls_unless_it_is_on_this_machine() {
        for (given, advertised, url) in [
            ("127.0.0.1:1", "127.0.0.1:2", Some("http://127.0.0.1:2")),
            ("127.0.0.1:1", "db.example:2", Some("https://db.example:2")),
            ("127.0.0.1:1", "http://db.example:2", None),
            ("https://127.0.0.1:1", "127.0.0.1:2", Some("https://127.0.0.1:2")),
            ("http://proxy.example:1", "db.example:2", Some("https://db.example:2")),
            ("http://db.example:1", "db.example:1", Some("http://db.example:1")),
        ] {
            let sibling = Endpoint::parse(given, false)
                .and_then(|given| given.sibling(advertised, std::slice::from_ref(&given)));
            let found = sibling.ok().map(|endpoint| endpoint.to_string());
            assert_eq!(found.as_deref(), url, "{advertised} through {given}");
        }
    }
}
