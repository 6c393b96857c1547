//! A client of etcd that only reads. It repeats calls that fail because a member is lost, on the next member.

use crate::failure::{Exit, Failure, Result};
use crate::terminal;
use axon_server::etcd::{
    AuthenticateRequest, AuthenticateResponse, RangeRequest, RangeResponse, WatchCreateRequest,
    WatchRequest, WatchResponse,
};
use axon_server::wire::HostPort;
use futures_util::{StreamExt, stream};
use prost::Message;
use std::error::Error;
use std::time::Duration;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::transport::{Channel, ClientTlsConfig, Endpoint};
use tonic::{Code, Extensions, Request, Response, Status, Streaming};
use tonic_prost::ProstCodec;

/// The largest response that is accepted.
const MESSAGE_BYTES_MAX: usize = 64 << 20;
/// The pause after all members have failed.
const PAUSE: Duration = Duration::from_secs(1);
/// How often an idle connection is checked, and how long the check may take. etcd allows one in 5 s.
const KEEP_ALIVE: Duration = Duration::from_secs(10);

/// Why a call failed.
pub enum Stop {
    /// The requested revision is compacted.
    Compacted,
    /// The response is too large.
    TooLarge,
    Other(Failure),
}

impl<E: Into<Failure>> From<E> for Stop {
    fn from(error: E) -> Self {
        Self::Other(error.into())
    }
}

impl Stop {
    pub fn failure(self) -> Failure {
        match self {
            Self::Compacted => Exit::Failed.because("etcd: the revision is compacted"),
            Self::TooLarge => Exit::Failed.because("etcd: the response is too large"),
            Self::Other(failure) => failure,
        }
    }
}

/// A client of a cluster.
pub struct Client {
    members: Vec<Grpc<Channel>>,
    current: usize,
    login: Option<AuthenticateRequest>,
    metadata: MetadataMap,
    /// Whether a call has succeeded. Before, a failure of all members is final: the addresses may be wrong.
    was_reached: bool,
    /// Calls that failed since one succeeded.
    failures: usize,
}

impl Client {
    pub fn new(
        endpoints: &[String],
        tls: Option<&ClientTlsConfig>,
        login: Option<AuthenticateRequest>,
    ) -> Result<Self> {
        if login.is_some() && tls.is_none() {
            for endpoint in endpoints {
                check_plain_text(endpoint)?;
            }
        }

        let mut metadata = MetadataMap::new();
        // A member without a leader returns an error.
        metadata.insert("hasleader", MetadataValue::from_static("true"));
        let members =
            endpoints.iter().map(|endpoint| connect(endpoint, tls)).collect::<Result<_>>()?;
        Ok(Self { members, current: 0, login, metadata, was_reached: false, failures: 0 })
    }

    async fn member(&mut self) -> Result<&mut Grpc<Channel>, Status> {
        let member = &mut self.members[self.current];
        member.ready().await.map_err(|error| Status::from_error(error.into()))?;
        Ok(member)
    }

    fn request<T>(&self, message: T) -> Request<T> {
        Request::from_parts(self.metadata.clone(), Extensions::new(), message)
    }

    async fn unary<Q, A>(&mut self, method: &'static str, message: Q) -> Result<A, Status>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        let (request, path) = (self.request(message), PathAndQuery::from_static(method));
        self.member()
            .await?
            .unary(request, path, ProstCodec::<Q, A>::default())
            .await
            .map(Response::into_inner)
    }

    /// Gets a token, if there is a user without one.
    async fn sign_in(&mut self) -> Result<(), Status> {
        let Some(login) = self.login.clone().filter(|_| !self.metadata.contains_key("token"))
        else {
            return Ok(());
        };
        let answer: AuthenticateResponse =
            self.unary("/etcdserverpb.Auth/Authenticate", login).await?;
        self.metadata
            .insert("token", answer.token.parse().map_err(|_| Status::data_loss("invalid token"))?);
        Ok(())
    }

    /// Reads a range from the first member that answers.
    pub async fn range(&mut self, request: &RangeRequest) -> Result<RangeResponse, Stop> {
        loop {
            let read = async {
                self.sign_in().await?;
                self.unary("/etcdserverpb.KV/Range", request.clone()).await
            };
            match read.await {
                Ok(answer) => {
                    self.succeeded();
                    return Ok(answer);
                }
                Err(status) => self.failed(&status).await?,
            }
        }
    }

    /// Opens a stream with one watch.
    pub async fn watch(
        &mut self,
        create: WatchCreateRequest,
    ) -> Result<Streaming<WatchResponse>, Status> {
        // etcd cancels a watch with an expired token as if a permission were missing.
        self.metadata.remove("token");
        self.sign_in().await?;
        let create = WatchRequest { create_request: Some(create), ..WatchRequest::default() };
        // The stream of requests stays open: its end would end the watch.
        let request = self.request(stream::iter([create]).chain(stream::pending()));
        let path = PathAndQuery::from_static("/etcdserverpb.Watch/Watch");
        self.member()
            .await?
            .streaming(request, path, ProstCodec::default())
            .await
            .map(Response::into_inner)
    }

    /// Records that a member has answered.
    pub fn succeeded(&mut self) {
        if self.failures >= self.members.len() {
            terminal::say("etcd is reachable again");
        }
        self.was_reached = true;
        self.failures = 0;
    }

    /// Changes to the next member, after a pause if all have failed. Fails if another attempt is pointless.
    pub async fn failed(&mut self, status: &Status) -> Result<(), Stop> {
        let text = format!("etcd: {}", cause(status));
        let had_token = self.metadata.remove("token").is_some();
        let is_denied =
            ["authentication failed", "user name is empty"].iter().any(|it| text.contains(it));
        match status.code() {
            _ if text.contains("required revision has been compacted") => {
                return Err(Stop::Compacted);
            }
            Code::ResourceExhausted | Code::OutOfRange => return Err(Stop::TooLarge),
            Code::Unauthenticated if had_token => {}
            code if is_denied || matches!(code, Code::Unauthenticated | Code::PermissionDenied) => {
                return Err(Exit::Denied
                    .because(text)
                    .hint("check --etcd-user, its password, and that it may read --prefix")
                    .into());
            }
            Code::Unavailable
            | Code::Unknown
            | Code::Internal
            | Code::Cancelled
            | Code::DeadlineExceeded => {}
            _ => return Err(Exit::Failed.because(text).into()),
        }
        self.failures += 1;
        self.current = (self.current + 1) % self.members.len();
        if self.failures.is_multiple_of(self.members.len()) {
            if !self.was_reached {
                return Err(Exit::NotApplied
                    .because(text)
                    .hint("check --from, and whether etcd needs https:// and --etcd-ca")
                    .into());
            }
            if self.failures == self.members.len() {
                terminal::say(format_args!("{text}; retrying"));
            }
            tokio::time::sleep(PAUSE).await;
        }
        Ok(())
    }
}

/// Returns the text of an error: that of the server, or of the system.
fn cause(status: &Status) -> String {
    let last = std::iter::successors(status.source(), |cause| (*cause).source()).last();
    last.map_or_else(|| status.message().to_owned(), ToString::to_string)
}

/// Fails if a password would cross the network in plain text, although `endpoint` does not say so.
fn check_plain_text(endpoint: &str) -> Result {
    let is_local = endpoint.parse::<HostPort>().is_ok_and(|address| address.is_loopback());
    if is_local || endpoint.contains("://") {
        return Ok(());
    }

    let message = format!("--from {endpoint}: the password would be sent in plain text");
    Err(Exit::Usage.because(message).hint("pass --etcd-ca, or write http://HOST:PORT to allow it"))
}

/// Prepares a connection, which is opened when it is needed.
fn connect(endpoint: &str, tls: Option<&ClientTlsConfig>) -> Result<Grpc<Channel>> {
    let invalid = |reason: &str| Exit::Usage.because(format!("--from {endpoint}: {reason}"));
    let scheme = if endpoint.contains("://") {
        ""
    } else if tls.is_some() {
        "https://"
    } else {
        "http://"
    };
    let settings = Endpoint::from_shared(format!("{scheme}{endpoint}"))
        .ok()
        .filter(|it| it.uri().port().is_some());
    let settings = settings.ok_or_else(|| invalid("expected HOST:PORT or https://HOST:PORT"))?;
    let settings = match (settings.uri().scheme_str(), tls) {
        (Some("http"), _) => settings,
        (Some("https"), Some(tls)) => settings
            .tls_config(tls.clone())
            .map_err(|error| invalid(&cause(&Status::from_error(error.into()))))?,
        (Some("https"), None) => return Err(invalid("needs --etcd-ca")),
        _ => return Err(invalid("unknown scheme")),
    };
    let settings = (settings.tcp_nodelay(true).connect_timeout(KEEP_ALIVE))
        .http2_keep_alive_interval(KEEP_ALIVE)
        .keep_alive_timeout(KEEP_ALIVE);
    Ok(Grpc::new(settings.connect_lazy()).max_decoding_message_size(MESSAGE_BYTES_MAX))
}
