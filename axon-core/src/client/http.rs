//! One request to one node: its connection, and its response.

use super::endpoint::{Endpoint, invalid};
use super::tcp::TcpConnector;
use crate::error::{Error, Stage};
use crate::runtime::{self, lock};
use crate::wire::{NDJSON, WATCH_ID};
use bytes::{Bytes, BytesMut};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::header::{ACCEPT, CONTENT_TYPE, HeaderValue, USER_AGENT};
use hyper::http::uri::PathAndQuery;
use hyper::{HeaderMap, Method, Response, StatusCode};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use rustls::client::WebPkiServerVerifier;
use rustls::{ClientConfig, RootCertStore};
use serde::de::DeserializeOwned;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tokio::time::Instant;

/// Shorter than a server keeps an idle connection, so that a request rarely races with its close.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);
const IDLE_CONNECTIONS_MAX: usize = 32;
/// What a watch that is not polled may buffer. The window of the connection is the largest that
/// HTTP/2 allows, so that thousands of those do not hold up the others.
const STREAM_WINDOW_BYTES: u32 = 256 << 10;
const CONNECTION_WINDOW_BYTES: u32 = (1 << 31) - 1;
/// The slowest upload that counts as progress, in bytes a second. Socket buffers hide the real
/// rate.
const UPLOAD_RATE_MIN: f64 = 65_536.0;
/// The longest body or line: more than the largest revision takes as JSON.
const DOCUMENT_BYTES_MAX: usize = 2 << 30;
/// The `User-Agent` header. It lets a newer server avoid responses that this client cannot decode.
const AGENT: &str = concat!("axon/", env!("CARGO_PKG_VERSION"));

type Connector = HttpsConnector<TcpConnector>;
type Pool = legacy::Client<Connector, Full<Bytes>>;

/// A request that can be sent to any node, and more than once.
#[derive(Debug, Clone)]
pub(super) struct HttpRequest {
    pub(super) method: Method,
    target: PathAndQuery,
    body: Bytes,
    /// Further headers, which replace the default ones.
    pub(super) headers: HeaderMap,
    /// The media type of the body, or of the expected response if there is no body.
    media_type: &'static str,
    /// Whether this is a watch, whose response does not end.
    is_watch: bool,
}

impl HttpRequest {
    pub(super) fn new(method: &str, target: &str, body: Bytes) -> Result<Self, Error> {
        let method = method.parse().map_err(|_| invalid("method", "is not an HTTP method"))?;
        let target = target.parse().map_err(|error| invalid("target", format!("{error}")))?;
        Ok(Self::json(method, target, body))
    }

    /// Creates a request with a constant `path`.
    pub(super) fn to(method: Method, path: &'static str, body: Bytes) -> Self {
        Self::json(method, PathAndQuery::from_static(path), body)
    }

    fn json(method: Method, target: PathAndQuery, body: Bytes) -> Self {
        let headers = HeaderMap::new();
        Self { method, target, body, headers, media_type: "application/json", is_watch: false }
    }

    pub(super) fn ndjson(self) -> Self {
        Self { media_type: NDJSON, ..self }
    }

    pub(super) fn watch(self) -> Self {
        Self { is_watch: true, ..self.ndjson() }
    }
}

/// Returns how long it may take to send `bytes`.
pub(super) fn upload_time(bytes: usize) -> Duration {
    Duration::from_secs_f64(bytes as f64 / UPLOAD_RATE_MIN)
}

/// The time until which a call is known to transfer data. It keeps a slow transfer from being
/// mistaken for a silent node. Clones share that time.
#[derive(Debug, Clone, Default)]
pub(super) struct TransferActivity(Arc<Mutex<Option<Instant>>>);

impl TransferActivity {
    /// Records an upload that begins now, and may take `time`.
    pub(super) fn record_upload(&self, time: Duration) {
        *lock(&self.0) = Some(runtime::now() + time);
    }

    /// Records that data has just arrived.
    pub(super) fn record_download(&self) {
        *lock(&self.0) = Some(runtime::now());
    }

    pub(super) fn clear(&self) {
        *lock(&self.0) = None;
    }

    /// Returns the end of the last activity, which is in the future during an upload.
    pub(super) fn last(&self) -> Option<Instant> {
        *lock(&self.0)
    }
}

/// The TLS settings of a client.
pub(super) struct TlsSettings {
    config: ClientConfig,
    /// `config` with the roots of the system, if it has no CA of its own. Reading them takes longer
    /// than a whole command of `axon`, so it waits until an endpoint has TLS.
    with_system_roots: Option<OnceLock<ClientConfig>>,
}

impl TlsSettings {
    pub(super) fn new(config: ClientConfig, has_ca: bool) -> Self {
        Self { config, with_system_roots: (!has_ca).then(OnceLock::new) }
    }

    fn for_endpoint(&self, endpoint: &Endpoint) -> &ClientConfig {
        match &self.with_system_roots {
            Some(config) if endpoint.is_https() => config.get_or_init(|| self.add_system_roots()),
            _ => &self.config,
        }
    }

    fn add_system_roots(&self) -> ClientConfig {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);

        // This fails if the system has no roots. `config` has none either, and trusts no server.
        let mut config = self.config.clone();
        let provider = config.crypto_provider().clone();
        let verifier = WebPkiServerVerifier::builder_with_provider(roots.into(), provider).build();
        if let Ok(verifier) = verifier {
            config.dangerous().set_certificate_verifier(verifier);
        }
        config
    }
}

/// The connections to one endpoint. Dropping this closes those that are idle.
pub(super) struct ConnectionPool {
    pub(super) endpoint: Arc<Endpoint>,
    /// HTTP/1.1, which costs a node least: a connection for each request in flight.
    requests: Pool,
    /// HTTP/2: one connection for all watches.
    watches: Pool,
    /// Whether watches use `requests` instead, as behind some proxies.
    lacks_http2: AtomicBool,
}

opaque_debug!(ConnectionPool);

impl ConnectionPool {
    pub(super) fn new(tls: &TlsSettings, endpoint: Arc<Endpoint>) -> Self {
        let tls = tls.for_endpoint(&endpoint);
        let connector =
            || HttpsConnectorBuilder::new().with_tls_config(tls.clone()).https_or_http();

        let requests = legacy::Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_TIMEOUT)
            .pool_max_idle_per_host(IDLE_CONNECTIONS_MAX)
            .build(connector().enable_http1().wrap_connector(TcpConnector));

        // No idle timeout: to the pool a connection is idle while no new watch begins on it, even
        // if others are running.
        let watches = legacy::Client::builder(TokioExecutor::new())
            .pool_idle_timeout(None)
            .http2_only(true)
            .http2_initial_stream_window_size(STREAM_WINDOW_BYTES)
            .http2_initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .build(connector().enable_http2().wrap_connector(TcpConnector));

        Self { endpoint, requests, watches, lacks_http2: AtomicBool::new(false) }
    }

    /// Sends `request` with `headers`, and returns the status and the body of the response.
    pub(super) async fn send(
        &self,
        request: &HttpRequest,
        headers: &HeaderMap,
    ) -> Result<(StatusCode, Body), Error> {
        let response = if request.is_watch && !self.lacks_http2.load(Ordering::Relaxed) {
            Box::pin(self.send_watch(request, headers)).await?
        } else {
            self.send_on(&self.requests, request, headers).await?
        };

        let status = response.status();
        let body = Body {
            endpoint: self.endpoint.clone(),
            watch_id: response.headers().get(WATCH_ID).cloned(),
            incoming: response.into_body(),
            buffer: BytesMut::new(),
            searched: 0,
            activity: TransferActivity::default(),
        };
        Ok((status, body))
    }

    /// Tries HTTP/2, and falls back to HTTP/1.1. If only that works, later watches use it at once.
    async fn send_watch(
        &self,
        request: &HttpRequest,
        headers: &HeaderMap,
    ) -> Result<Response<Incoming>, Error> {
        match self.send_on(&self.watches, request, headers).await {
            Err(Error::Unreachable { stage: Stage::Tls | Stage::Http, .. }) => {}
            sent => return sent,
        }

        let response = self.send_on(&self.requests, request, headers).await?;
        self.lacks_http2.store(true, Ordering::Relaxed);
        Ok(response)
    }

    async fn send_on(
        &self,
        pool: &Pool,
        request: &HttpRequest,
        headers: &HeaderMap,
    ) -> Result<Response<Incoming>, Error> {
        let mut sent = hyper::Request::new(Full::new(request.body.clone()));
        *sent.method_mut() = request.method.clone();
        *sent.uri_mut() = self.endpoint.uri(request.target.clone());
        *sent.headers_mut() = headers.clone();

        let header = if request.body.is_empty() { ACCEPT } else { CONTENT_TYPE };
        sent.headers_mut().insert(header, HeaderValue::from_static(request.media_type));
        sent.headers_mut().insert(USER_AGENT, HeaderValue::from_static(AGENT));
        sent.headers_mut().extend(request.headers.clone());

        pool.request(sent).await.map_err(|error| self.endpoint.unanswered(&error))
    }
}

/// The body of a response. Its reads are cancel safe.
pub(super) struct Body {
    endpoint: Arc<Endpoint>,
    /// The id of the watch that this is the stream of, if its node has given it one.
    pub(super) watch_id: Option<HeaderValue>,
    incoming: Incoming,
    buffer: BytesMut,
    /// The bytes at the start of `buffer` that are known to have no newline.
    searched: usize,
    /// Records when parts arrive.
    pub(super) activity: TransferActivity,
}

impl Body {
    /// Returns the next part; `None` at the end.
    async fn part(&mut self) -> Result<Option<Bytes>, Error> {
        while let Some(frame) = self.incoming.frame().await {
            let frame = frame.map_err(|error| self.endpoint.failed(Stage::Http, error))?;
            if let Ok(data) = frame.into_data() {
                self.activity.record_download();
                return Ok(Some(data));
            }
        }
        Ok(None)
    }

    /// Like [`part`](Self::part), but fails after `limit`.
    pub(super) async fn part_within(&mut self, limit: Duration) -> Result<Option<Bytes>, Error> {
        let part = tokio::time::timeout(limit, self.part()).await;
        part.map_err(|_| self.endpoint.failed(Stage::Http, "the response has stalled"))?
    }

    /// Adds `part` to the buffer, unless that would grow too large.
    fn append(&mut self, part: &[u8]) -> Result<(), Error> {
        if self.buffer.len() + part.len() > DOCUMENT_BYTES_MAX {
            return Err(self.endpoint.malformed("too long"));
        }
        self.buffer.extend_from_slice(part);
        Ok(())
    }

    /// Reads the rest of the body.
    pub(super) async fn bytes(&mut self) -> Result<Bytes, Error> {
        while let Some(part) = self.part().await? {
            self.append(&part)?;
        }
        Ok(self.buffer.split().freeze())
    }

    /// Reads the whole body as one JSON document.
    pub(super) async fn json<T: DeserializeOwned>(mut self) -> Result<T, Error> {
        let bytes = self.bytes().await?;
        serde_json::from_slice(&bytes).map_err(|error| self.endpoint.malformed(error))
    }

    /// Returns the next document of NDJSON; `None` at the end. With `silence_max`, fails if nothing
    /// arrives for that long.
    pub(super) async fn line<T: DeserializeOwned>(
        &mut self,
        silence_max: Option<Duration>,
    ) -> Result<Option<T>, Error> {
        loop {
            if let Some(line) = self.take_line() {
                let parsed = serde_json::from_slice(&line);
                return parsed.map(Some).map_err(|error| self.endpoint.malformed(error));
            }

            let part = match silence_max {
                Some(limit) => self.part_within(limit).await?,
                None => self.part().await?,
            };
            let Some(part) = part else { return Ok(None) };
            self.append(&part)?;
        }
    }

    /// Takes the first line out of the buffer, if it is complete.
    fn take_line(&mut self) -> Option<BytesMut> {
        let Some(offset) = memchr::memchr(b'\n', &self.buffer[self.searched..]) else {
            self.searched = self.buffer.len();
            return None;
        };

        let line = self.buffer.split_to(self.searched + offset + 1);
        self.searched = 0;
        Some(line)
    }
}
