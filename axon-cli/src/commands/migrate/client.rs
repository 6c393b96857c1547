//! Connections to etcd. A call that fails because a member is lost is repeated on the next one, so
//! every call must be safe to repeat.

use crate::failure::{Failure, FailureCode, Result};
use crate::interrupt::lock;
use axon_core::serve::CaBundle;
use axon_server::etcd::{AuthenticateRequest, AuthenticateResponse};
use axon_server::wire::HostPort;
use futures_util::{StreamExt, stream};
use prost::Message;
use std::error::Error;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::metadata::{AsciiMetadataValue, MetadataMap};
use tonic::transport::{Channel, ClientTlsConfig, Endpoint};
use tonic::{Code, Extensions, Request, Status, Streaming};
use tonic_prost::ProstCodec;

/// The largest response that is accepted.
const MESSAGE_BYTES_MAX: usize = 32 << 20;
/// How long a member may take to answer, at least. It is short, so that no lease expires while one
/// hangs. The time grows if the whole cluster is slow.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
/// The same for a call whose work grows with the data.
const LONG_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(30);
/// For how long new attempts begin. It outlasts an election.
const RETRY_TIME: Duration = Duration::from_secs(10);
/// The pause after all members have failed.
const PAUSE: Duration = Duration::from_millis(200);
/// How often an idle connection is checked, and how long the check may take. etcd allows one in 5 s.
const KEEP_ALIVE: Duration = Duration::from_secs(10);

/// A client of a cluster. Its clones share the connections and the token.
#[derive(Clone)]
pub struct GrpcClient {
    members: Vec<Grpc<Channel>>,
    login: Option<AuthenticateRequest>,
    /// A client of the same members without any credentials, if this one has a certificate.
    pub without_certificate: Option<Arc<Self>>,
    /// Whether its calls may take long even on a healthy member.
    has_long_timeout: bool,
    state: Arc<Mutex<GrpcClientState>>,
}

/// The TLS settings for etcd.
pub struct EtcdTls {
    /// Verifies the members' certificates.
    pub ca: Arc<CaBundle>,
    /// Contains the client certificate, if there is one.
    pub config: ClientTlsConfig,
}

#[derive(Default)]
struct GrpcClientState {
    /// The position of the member that gets the next call.
    current: usize,
    token: Option<AsciiMetadataValue>,
    /// Whether a call has succeeded. Until then, a failure of all members is final: the addresses
    /// may be wrong.
    was_reached: bool,
    /// How long the last short call has taken.
    latency: Duration,
}

impl GrpcClient {
    pub fn new(
        endpoints: &[String],
        tls: Option<&EtcdTls>,
        login: Option<AuthenticateRequest>,
    ) -> Result<Self> {
        if endpoints.iter().any(|endpoint| endpoint.contains('@')) {
            let message = "--etcd must not contain a user name or a password";
            return Err(FailureCode::Usage.because(message).hint("use --etcd-user"));
        }
        if login.is_some() && tls.is_none() {
            for endpoint in endpoints {
                check_plain_text(endpoint)?;
            }
        }

        let members =
            endpoints.iter().map(|endpoint| connect(endpoint, tls)).collect::<Result<_>>()?;
        Ok(Self {
            members,
            login,
            without_certificate: None,
            has_long_timeout: false,
            state: Arc::default(),
        })
    }

    /// Returns a client for calls that may take long.
    pub fn with_long_timeout(&self) -> Self {
        Self { has_long_timeout: true, ..self.clone() }
    }

    /// Returns a client that does not sign in.
    pub fn without_login(&self) -> Self {
        Self { login: None, state: Arc::default(), ..self.clone() }
    }

    /// Calls a method of `etcdserverpb`, such as `KV/Range`.
    pub async fn call<Q, A>(&self, method: &str, message: Q) -> Result<A, Status>
    where
        Q: Message + Clone + 'static,
        A: Message + Default + 'static,
    {
        self.retry(async |member, metadata| unary(member, metadata, method, message.clone()).await)
            .await
    }

    /// Opens a stream and sends `messages`. Returns the first response, and the stream of the rest.
    pub async fn open_stream<Q, A>(
        &self,
        method: &str,
        messages: Vec<Q>,
        requests: StreamEnd,
    ) -> Result<(A, Responses<A>), Status>
    where
        Q: Message + Clone + 'static,
        A: Message + Default + 'static,
    {
        let attempt = async |mut member: Grpc<Channel>, metadata| {
            // `take(1)` of a pending stream never ends, and `take(0)` ends at once.
            let rest = stream::pending().take(usize::from(requests == StreamEnd::StayOpen));
            let messages = stream::iter(messages.clone()).chain(rest);
            let request = Request::from_parts(metadata, Extensions::new(), messages);

            member.ready().await.map_err(|error| Status::from_error(error.into()))?;
            let stream = member.streaming(request, path(method), ProstCodec::default()).await?;

            let mut responses = Responses(stream.into_inner());
            Ok((responses.next_or_fail().await?, responses))
        };
        self.retry(attempt).await
    }

    /// Runs `attempt` on one member after the other, in rounds, until it succeeds, fails with an
    /// error that is not transient, or [`RETRY_TIME`] has passed.
    async fn retry<T>(
        &self,
        attempt: impl AsyncFn(Grpc<Channel>, MetadataMap) -> Result<T, Status>,
    ) -> Result<T, Status> {
        let deadline = Instant::now() + RETRY_TIME;
        let mut attempt_timeout = self.attempt_timeout();
        let mut failures = 0;
        let mut round_had_timeout = false;

        loop {
            let current = lock(&self.state).current;
            let member = &self.members[current];
            let signed_in = async { attempt(member.clone(), self.metadata(member).await?).await };

            let start = Instant::now();
            let status = match timeout(attempt_timeout, signed_in).await {
                Ok(Ok(response)) => {
                    self.record_success(start.elapsed());
                    return Ok(response);
                }
                Ok(Err(status)) => status,
                Err(_) => {
                    round_had_timeout = true;
                    Status::deadline_exceeded("request timed out")
                }
            };

            if is_token_stale(&status) {
                lock(&self.state).token = None;
            } else if !is_transient(&status) {
                return Err(status);
            }
            lock(&self.state).current = (current + 1) % self.members.len();

            failures += 1;
            let is_end_of_round = failures % self.members.len() == 0;
            if is_end_of_round {
                // If every member has failed at once, and none has ever answered, the addresses are
                // probably wrong.
                let cluster_may_exist = round_had_timeout || lock(&self.state).was_reached;
                if !cluster_may_exist || Instant::now() >= deadline {
                    return Err(status);
                }

                // The whole cluster may be slow, so the next round gets more time.
                if round_had_timeout {
                    round_had_timeout = false;
                    attempt_timeout *= 2;
                }
                sleep(PAUSE).await;
            }
        }
    }

    fn attempt_timeout(&self) -> Duration {
        if self.has_long_timeout {
            return LONG_ATTEMPT_TIMEOUT;
        }
        ATTEMPT_TIMEOUT.max(2 * lock(&self.state).latency)
    }

    fn record_success(&self, latency: Duration) {
        let mut state = lock(&self.state);
        state.was_reached = true;
        if !self.has_long_timeout {
            state.latency = latency;
        }
    }

    /// Returns the metadata of a call. Signs in first, if there is a user without a token.
    async fn metadata(&self, member: &Grpc<Channel>) -> Result<MetadataMap, Status> {
        let mut metadata = MetadataMap::new();
        // This makes a member without a leader fail the call, so that the next one is tried.
        metadata.insert("hasleader", AsciiMetadataValue::from_static("true"));

        let Some(login) = &self.login else { return Ok(metadata) };
        let known = lock(&self.state).token.clone();
        let token = if let Some(token) = known {
            token
        } else {
            let method = "Auth/Authenticate";
            let response: AuthenticateResponse =
                unary(member.clone(), metadata.clone(), method, login.clone()).await?;
            response.token.parse().map_err(|_| Status::data_loss("invalid token"))?
        };

        lock(&self.state).token = Some(token.clone());
        metadata.insert("token", token);
        Ok(metadata)
    }
}

/// What becomes of the stream of requests after its messages.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum StreamEnd {
    End,
    /// The stream stays open, because its end would end the responses as well.
    StayOpen,
}

/// The responses of a stream.
pub struct Responses<A>(Streaming<A>);

impl<A> Responses<A> {
    /// Returns the next response; `None` after the last. Cancel safe.
    pub async fn next(&mut self) -> Result<Option<A>, Status> {
        self.0.message().await
    }

    /// Returns the next response of a stream that should go on. Cancel safe.
    pub async fn next_or_fail(&mut self) -> Result<A, Status> {
        self.next().await?.ok_or_else(|| Status::unavailable("stream closed"))
    }
}

async fn unary<Q, A>(
    mut member: Grpc<Channel>,
    metadata: MetadataMap,
    method: &str,
    message: Q,
) -> Result<A, Status>
where
    Q: Message + 'static,
    A: Message + Default + 'static,
{
    let request = Request::from_parts(metadata, Extensions::new(), message);

    member.ready().await.map_err(|error| Status::from_error(error.into()))?;
    Ok(member.unary(request, path(method), ProstCodec::default()).await?.into_inner())
}

fn path(method: &str) -> PathAndQuery {
    format!("/etcdserverpb.{method}").parse().expect("the name of a method is a valid path")
}

/// Reports whether the text of `status` has `part`. etcd's codes do not tell its errors apart.
pub fn message_contains(status: &Status, part: &str) -> bool {
    status.message().contains(part)
}

fn is_token_stale(status: &Status) -> bool {
    status.code() == Code::Unauthenticated
        || message_contains(status, "revision of auth store is old")
}

pub fn is_transient(status: &Status) -> bool {
    use Code::{Cancelled, DeadlineExceeded, Internal, Unavailable, Unknown};

    matches!(status.code(), Unavailable | Unknown | Internal | Cancelled | DeadlineExceeded)
        || message_contains(status, "too many requests")
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        let text = format!("etcd: {}", cause(&status).trim_start_matches("etcdserver: "));
        let is_denied = ["authentication failed", "user name is empty", "permission denied"]
            .iter()
            .any(|part| message_contains(&status, part));

        if is_denied || is_token_stale(&status) {
            FailureCode::Denied
                .because(text)
                .hint("pass --etcd-user or --etcd-cert for a user with the root role")
        } else if message_contains(&status, "database space exceeded") {
            let hint = "compact and defragment etcd, and run `etcdctl alarm disarm`";
            FailureCode::NotApplied.because(text).hint(hint)
        } else if is_transient(&status) {
            let hint = "check --etcd, and whether etcd needs https://, --etcd-ca and --etcd-cert";
            FailureCode::NotApplied.because(text).hint(hint)
        } else {
            FailureCode::Failed.because(text)
        }
    }
}

/// Returns the text of the root cause of `status`, or the server's message if it has no cause.
fn cause(status: &Status) -> String {
    let root = std::iter::successors(status.source(), |cause| (*cause).source()).last();
    match root {
        Some(root) => root.to_string(),
        None => status.message().to_owned(),
    }
}

/// Fails if a password would cross the network in plain text, although `endpoint` does not say so.
fn check_plain_text(endpoint: &str) -> Result {
    let is_local = endpoint.parse::<HostPort>().is_ok_and(|address| address.is_loopback());
    if is_local || endpoint.contains("://") {
        return Ok(());
    }

    let message = format!("--etcd {endpoint}: the password would be sent in plain text");
    Err(FailureCode::Usage
        .because(message)
        .hint("pass --etcd-ca, or write http://HOST:PORT to allow it"))
}

/// Prepares a connection, which is opened when it is needed.
fn connect(endpoint: &str, tls: Option<&EtcdTls>) -> Result<Grpc<Channel>> {
    let invalid = |reason: &str| FailureCode::Usage.because(format!("--etcd {endpoint}: {reason}"));
    let scheme = if endpoint.contains("://") {
        ""
    } else if tls.is_some() {
        "https://"
    } else {
        "http://"
    };
    let settings = match Endpoint::from_shared(format!("{scheme}{endpoint}")) {
        Ok(settings) if settings.uri().port().is_some() => settings,
        _ => return Err(invalid("expected HOST:PORT or https://HOST:PORT")),
    };

    let settings = match (settings.uri().scheme_str(), tls) {
        (Some("http"), _) => settings,
        (Some("https"), Some(tls)) => settings
            .tls_config_with_verifier(tls.config.clone(), tls.ca.clone())
            .map_err(|error| invalid(&cause(&Status::from_error(error.into()))))?,
        (Some("https"), None) => return Err(invalid("https:// requires --etcd-ca")),
        _ => return Err(invalid("unknown scheme")),
    };

    let settings = (settings.tcp_nodelay(true).connect_timeout(KEEP_ALIVE))
        .http2_keep_alive_interval(KEEP_ALIVE)
        .keep_alive_timeout(KEEP_ALIVE);
    Ok(Grpc::new(settings.connect_lazy()).max_decoding_message_size(MESSAGE_BYTES_MAX))
}
