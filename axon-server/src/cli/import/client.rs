//! A client of etcd's API, for etcd and for Axon.
//!
//! It repeats calls that fail because a member is lost, on the next member. So callers send only what may be applied
//! twice.

use crate::api::etcd::messages::{WatchCreateRequest, WatchRequest, WatchResponse};
use axum::http::header::AUTHORIZATION;
use axum::http::uri::PathAndQuery;
use axum::http::{Extensions, HeaderMap, HeaderValue, Uri};
use futures_util::{StreamExt, stream};
use hyper_util::rt::TokioIo;
use prost::Message;
use rustls::pki_types::ServerName;
use std::error::Error;
use std::io;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::sleep;
use tokio_rustls::TlsConnector;
use tonic::client::Grpc;
use tonic::metadata::MetadataMap;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Response, Status, Streaming};
use tonic_prost::ProstCodec;

/// The largest response that is accepted.
const MESSAGE_BYTES_MAX: usize = 64 << 20;
/// The pause after all members have failed.
const PAUSE: Duration = Duration::from_secs(1);
/// How often an idle connection is checked, and how long the check may take. etcd allows one in 5 s.
const KEEP_ALIVE: Duration = Duration::from_secs(10);

/// Why a call failed.
#[derive(Debug)]
pub(super) enum Failure {
    /// The requested revision is compacted.
    Compacted,
    /// The response is too large.
    TooLarge(String),
    Other(String),
}

impl From<Failure> for String {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Compacted => "the revision is compacted".into(),
            Failure::TooLarge(text) | Failure::Other(text) => text,
        }
    }
}

/// A client of a cluster.
pub(super) struct Client {
    /// The cluster, for messages.
    name: &'static str,
    members: Vec<Grpc<Channel>>,
    current: usize,
    headers: HeaderMap,
    /// Whether a call has succeeded. Before, a failure of all members is final: the addresses may be wrong.
    was_reached: bool,
    /// Calls that failed since one succeeded.
    failures: usize,
}

impl Client {
    pub(super) fn new(
        name: &'static str,
        endpoints: &[String],
        tls: Option<&TlsConnector>,
        authorization: Option<HeaderValue>,
    ) -> Result<Self, String> {
        let mut headers = HeaderMap::new();
        // A member without a leader returns an error.
        headers.insert("hasleader", HeaderValue::from_static("true"));
        headers.extend(authorization.map(|token| (AUTHORIZATION, token)));
        let members = endpoints.iter().map(|endpoint| connect(endpoint, tls));
        let members = members.collect::<Result<_, _>>()?;
        Ok(Self { name, members, current: 0, headers, was_reached: false, failures: 0 })
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let metadata = MetadataMap::from_headers(self.headers.clone());
        Request::from_parts(metadata, Extensions::new(), message)
    }

    /// Calls `method` until a member answers.
    pub(super) async fn call<Q, A>(
        &mut self,
        method: &'static str,
        message: Q,
    ) -> Result<A, Failure>
    where
        Q: Message + Clone + 'static,
        A: Message + Default + 'static,
    {
        loop {
            let request = self.request(message.clone());
            let member = &mut self.members[self.current];
            let answer = async {
                member.ready().await.map_err(|error| Status::from_error(error.into()))?;
                let path = PathAndQuery::from_static(method);
                member.unary(request, path, ProstCodec::<Q, A>::default()).await
            };
            match answer.await {
                Ok(answer) => {
                    self.succeeded();
                    return Ok(answer.into_inner());
                }
                Err(status) => self.failed(&status).await?,
            }
        }
    }

    /// Opens a stream with one watch.
    pub(super) async fn watch(
        &mut self,
        create: WatchCreateRequest,
    ) -> Result<Streaming<WatchResponse>, Status> {
        let create = WatchRequest { create_request: Some(create), ..WatchRequest::default() };
        // The stream of requests stays open: its end would end the watch.
        let request = self.request(stream::iter([create]).chain(stream::pending()));
        let member = &mut self.members[self.current];
        member.ready().await.map_err(|error| Status::from_error(error.into()))?;
        let path = PathAndQuery::from_static("/etcdserverpb.Watch/Watch");
        member.streaming(request, path, ProstCodec::default()).await.map(Response::into_inner)
    }

    /// Records that a member has answered.
    pub(super) fn succeeded(&mut self) {
        if self.failures >= self.members.len() {
            eprintln!("{} is reachable again", self.name);
        }
        self.was_reached = true;
        self.failures = 0;
    }

    /// Changes to the next member, after a pause if all have failed. Fails if another attempt is pointless.
    pub(super) async fn failed(&mut self, status: &Status) -> Result<(), Failure> {
        let text = format!("{}: {}", self.name, cause(status));
        if text.contains("required revision has been compacted") {
            return Err(Failure::Compacted);
        }
        match status.code() {
            Code::ResourceExhausted | Code::OutOfRange => return Err(Failure::TooLarge(text)),
            Code::Unavailable
            | Code::Unknown
            | Code::Internal
            | Code::Cancelled
            | Code::DeadlineExceeded => {}
            _ => return Err(Failure::Other(text)),
        }
        self.failures += 1;
        self.current = (self.current + 1) % self.members.len();
        if self.failures.is_multiple_of(self.members.len()) {
            if !self.was_reached {
                return Err(Failure::Other(text));
            }
            if self.failures == self.members.len() {
                eprintln!("{text}; retrying");
            }
            sleep(PAUSE).await;
        }
        Ok(())
    }
}

/// Returns the text of an error: that of the server, or of the system.
fn cause(status: &Status) -> String {
    let Some(mut cause) = status.source() else { return status.message().to_owned() };
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause.to_string()
}

/// Prepares a connection, which is opened when it is needed.
fn connect(endpoint: &str, tls: Option<&TlsConnector>) -> Result<Grpc<Channel>, String> {
    let invalid = || format!("{endpoint:?} is not an endpoint: use HOST:PORT or https://HOST:PORT");
    let with_scheme =
        if endpoint.contains("://") { endpoint.to_owned() } else { format!("http://{endpoint}") };
    let uri: Uri = with_scheme.parse().map_err(|_| invalid())?;
    let (Some(host), Some(port)) = (uri.host(), uri.port_u16()) else { return Err(invalid()) };
    let address = format!("{host}:{port}");
    let host = host.trim_matches(['[', ']']).to_owned();
    let settings = Endpoint::from(uri.clone())
        .tcp_nodelay(true)
        .connect_timeout(KEEP_ALIVE)
        .http2_keep_alive_interval(KEEP_ALIVE)
        .keep_alive_timeout(KEEP_ALIVE);
    let channel = match uri.scheme_str() {
        Some("http") => settings.connect_lazy(),
        Some("https") => {
            let tls = tls.ok_or_else(|| format!("{endpoint} needs --cacert"))?.clone();
            let name = ServerName::try_from(host).map_err(|_| invalid())?;
            settings.connect_with_connector_lazy(tower::service_fn(move |_: Uri| {
                let (tls, name, address) = (tls.clone(), name.clone(), address.clone());
                async move {
                    let stream = TcpStream::connect(address).await?;
                    stream.set_nodelay(true)?;
                    Ok::<_, io::Error>(TokioIo::new(tls.connect(name, stream).await?))
                }
            }))
        }
        _ => return Err(invalid()),
    };
    Ok(Grpc::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX))
}
