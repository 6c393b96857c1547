//! Decides which requests are served.
//!
//! Any client of the control API can delete a node. There are three kinds of [`AccessPolicy`]:
//!
//! | | listens on | serves |
//! |---|---|---|
//! | `Loopback` | this machine only | its programs and the dashboard |
//! | `Token` | any address | clients that present the token |
//! | `Anyone` | any address, with `--insecure` | every client except pages of other sites |
//!
//! In all three, [`Hosts`] rejects requests that a page of another site sends through the browser
//! of a user who has access. With a token, any value of `Host` is accepted, so that a proxy can
//! stand in front: a page that uses DNS rebinding does not have the token.
//!
//! Once the cluster has [`users`](crate::auth::users), all three require a token of the launcher or
//! of a user. The permission `monitor` lets a user see the cluster, and `operator` allows every
//! action. The nodes authorize the requests that are forwarded to them. The dashboard's files are
//! public.
//!
//! * Every response carries the security headers, including rejections.
//! * A valid token is always accepted, so nobody can lock others out. Tokens are too long to guess.
//! * A stream ends when its client loses the right to it.

use super::users::{Principal, Rights, UserLookup, VALID_FOR};
use crate::args::{Args, TOKEN_VARIABLE};
use crate::supervisor::Supervisor;
use crate::supervisor::client::ClientIdentity;
use crate::supervisor::secret::AccessToken;
use axon_dashboard::Monitor;
use axon_server::auth::audit::{Audit, AuditEntry};
use axon_server::cli::args::access;
use axon_server::cli::input::is_stream;
use axon_server::cli::watched_file::WatchedFile;
use axon_server::dashboard::request::Actor;
use axon_server::net::{self, Attempts, Budget, Connection};
use axon_server::wire::access::{ClusterIdentity, Me};
use axon_server::wire::problem::{Code, Problem};
use axon_server::{BearerToken, Hosts, bearer, routes_at};
use axum::Json;
use axum::body::{Body, HttpBody};
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue, Method, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use futures_util::StreamExt;
use std::ffi::OsString;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// The memory for responses that clients have not read yet.
const RESPONSE_BYTES_MAX: usize = 256 << 20;

/// Who may use the launcher.
#[derive(Debug, Clone)]
pub enum AccessPolicy {
    /// Programs of this machine and the dashboard.
    Loopback,
    /// Clients that present the token.
    Token(AccessToken),
    /// Every client.
    Anyone,
}

impl AccessPolicy {
    /// Chooses by the command line, and by the value of the variable that may hold the token.
    ///
    /// # Errors
    /// If the token is invalid, or is missing although the listen address needs one.
    pub fn choose(args: &Args, variable: Option<OsString>) -> Result<Self, String> {
        // The file is watched before it is read, so that no change is missed.
        let file = args.token_file.clone().filter(|path| !is_stream(path)).map(WatchedFile::new);

        match access::token(args.token_file.as_deref(), TOKEN_VARIABLE, variable)? {
            Some((token, text)) => Ok(Self::Token(AccessToken::new(token, text).in_file(file))),
            None if args.listen.ip().is_loopback() => Ok(Self::Loopback),
            None if args.insecure => {
                tracing::warn!(listen = %args.listen, "--insecure: any client can delete nodes");
                Ok(Self::Anyone)
            }
            None => Err(format!(
                "listening on {} requires a token, or any client could delete nodes: write a token \
                 to a file (openssl rand -hex 32 > token; chmod 600 token) and pass --token-file \
                 token. Or listen on 127.0.0.1 and connect through an SSH tunnel (ssh -L \
                 8080:127.0.0.1:8080 HOST). To accept the risk, pass --insecure",
                args.listen
            )),
        }
    }

    pub fn token(&self) -> Option<&AccessToken> {
        match self {
            Self::Token(token) => Some(token),
            Self::Loopback | Self::Anyone => None,
        }
    }
}

/// The rules for requests.
#[derive(Debug)]
pub struct Guard {
    hosts: Hosts,
    /// The tokens that allow everything.
    tokens: Vec<BearerToken>,
    pub users: Arc<UserLookup>,
    /// Knows the id and the name of the cluster.
    monitor: Arc<Monitor>,
    audit: Audit,
    attempts: Attempts,
    /// Responses that clients have not read yet.
    responses: Budget,
}

impl Guard {
    /// Creates the rules for `access`. Its token, and `launcher_token`, allow everything.
    pub fn new(
        access: &AccessPolicy,
        launcher_token: &AccessToken,
        supervisor: Supervisor,
        monitor: Arc<Monitor>,
    ) -> Self {
        let tokens = access.token().into_iter().chain([launcher_token]);
        let tokens = tokens.map(|accepted| accepted.token.clone()).collect();
        let allows_anonymous = access.token().is_none();

        // The accepted values of `Host`. The empty lists add no host names to `localhost`.
        let hosts = match access {
            AccessPolicy::Loopback => Hosts::Loopback(Vec::new()),
            AccessPolicy::Token(_) => Hosts::Any,
            AccessPolicy::Anyone => Hosts::Addresses(Vec::new()),
        };

        Self {
            hosts,
            tokens,
            users: Arc::new(UserLookup::new(supervisor, allows_anonymous)),
            monitor,
            audit: Audit::default(),
            attempts: Attempts::default(),
            responses: Budget::new("response_bytes", RESPONSE_BYTES_MAX),
        }
    }

    /// Authenticates and authorizes a request, and passes it on if it is allowed.
    async fn serve(&self, mut request: Request, next: Next) -> Result<Response, Problem> {
        self.attempts.admit(request.headers())?;

        let client = self.identify(&request);
        let address = client_address(&request);
        request.extensions_mut().insert(client.clone());

        let path = request.uri().path();
        let Some(needed) = needed_rights(request.method(), path) else {
            return Ok(next.run(request).await);
        };

        // An action is never allowed from the cache, so that a revocation takes effect at once.
        let is_action = !request.method().is_safe() && needed > Rights::User;
        let age_max = if is_action { Duration::ZERO } else { VALID_FOR };
        let Principal { user, rights } =
            self.users.authenticate(&client, address, needed, age_max).await?;
        if rights < needed {
            return Err(self.refuse(user.as_deref(), address, rights, needed));
        }

        // The launcher answers this itself, so that the dashboard opens while no node runs.
        let is_unrestricted = rights == Rights::Operator && user.is_none();
        if path == "/v1/me" && is_unrestricted {
            return Ok(Json(self.unrestricted_client()).into_response());
        }

        let response = self.serve_within_limits(user, request, next).await;

        // The node ends a user's forwarded streams itself, and lets them outlast the login token.
        let is_left_to_node = matches!(client, ClientIdentity::User(_)) && needed == Rights::User;
        let is_stream = response.body().size_hint().exact().is_none();
        if is_left_to_node || !is_stream {
            return Ok(response);
        }

        // Any other stream is cut off here when its client loses the rights to it.
        let revoked = Box::pin(self.users.clone().until_revoked(client, address, needed));
        Ok(response.map(|body| Body::from_stream(body.into_data_stream().take_until(revoked))))
    }

    /// Returns the response to `GET /v1/me` for a client that may do everything.
    fn unrestricted_client(&self) -> Me<'static> {
        let cluster = self.monitor.state().cluster;
        Me {
            user: None,
            unrestricted: true,
            enforced: self.users.exist(),
            permissions: Vec::new(),
            cluster: ClusterIdentity::new(cluster.id, cluster.name),
        }
    }

    /// Records the refusal of a client that has `rights` in the audit log, and returns it.
    fn refuse(
        &self,
        user: Option<&str>,
        address: Option<IpAddr>,
        rights: Rights,
        needed: Rights,
    ) -> Problem {
        let problem = match (rights, needed) {
            (Rights::Nothing, _) => Problem::new(
                Code::Unauthorized,
                "a valid token is required: send `Authorization: Bearer TOKEN`",
            )
            .header(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer")),
            (_, Rights::Monitor) => {
                Problem::new(Code::Forbidden, "requires the `monitor` permission")
            }
            _ => Problem::new(Code::Forbidden, "requires the `operator` permission"),
        };

        if let Some(address) = address {
            self.audit.refused(AuditEntry { user, address, route: "launcher" }, problem.message());
        }
        problem
    }

    /// Serves a request of `user` within that user's share of the connections and the memory.
    async fn serve_within_limits(
        &self,
        user: Option<String>,
        mut request: Request,
        next: Next,
    ) -> Response {
        request.extensions_mut().insert(Actor::of(user.as_deref()));
        let Some(connection) = request.extensions().get::<Connection>().cloned() else {
            return next.run(request).await;
        };

        let client = match user {
            Some(name) => net::ClientId::User(name.into()),
            None => net::ClientId::at(client_address(&request).unwrap_or(connection.address())),
        };
        if let Err(problem) = connection.admit(&client) {
            return problem.into_response();
        }

        // Each chunk of the response counts against the budget until it is dropped.
        let budget = self.responses.clone();
        let account = connection.account(client);
        let charge = move |data| Ok(budget.permit(account.clone()).attach(data));
        next.run(request).await.map(|body| Body::new(net::map_data(body, charge)))
    }

    /// Identifies the sender by its bearer token. An `Authorization` header of another scheme is
    /// ignored: it is meant for a proxy in front.
    fn identify(&self, request: &Request) -> ClientIdentity {
        match bearer(request.headers()) {
            None => ClientIdentity::Anonymous,
            Some(presented) if self.tokens.iter().any(|token| token.is(presented)) => {
                ClientIdentity::Owner
            }
            Some(presented) => {
                ClientIdentity::User(AccessToken::header(&String::from_utf8_lossy(presented)))
            }
        }
    }
}

/// Returns whether `path` belongs to an API, and not to the dashboard's pages.
pub fn is_api(path: &str) -> bool {
    matches!(path.split('/').nth(1), Some("api" | "v1" | "openapi.json"))
}

/// Returns the rights that a request needs; `None` if anybody may send it.
fn needed_rights(method: &Method, path: &str) -> Option<Rights> {
    if !is_api(path) || path == "/v1/login" {
        return None;
    }

    // The cluster's own API is forwarded to a node, which authorizes the request.
    if !path.starts_with("/api") {
        return Some(Rights::User);
    }

    let is_monitoring = path == "/api/control/nodes"
        || path.starts_with("/api/v1/operations")
        || routes_at(path).iter().any(|route| route.access == axon_server::RouteAccess::Monitor);
    Some(if is_monitoring && method.is_safe() { Rights::Monitor } else { Rights::Operator })
}

/// The address of the client, even behind a trusted proxy. An extension of each request.
#[derive(Debug, Clone, Copy)]
pub struct ClientAddress(pub IpAddr);

/// Returns the address that a request comes from.
pub fn client_address(request: &Request) -> Option<IpAddr> {
    request.extensions().get().map(|ClientAddress(address)| *address)
}

/// Serves or rejects a request, and adds the security headers to the response.
pub async fn guard(State(guard): State<Arc<Guard>>, request: Request, next: Next) -> Response {
    let mut response = match guard.hosts.check(&request) {
        Ok(()) => guard.serve(request, next).await.into_response(),
        Err(problem) => problem.into_response(),
    };
    add_security_headers(response.headers_mut());
    response
}

fn add_security_headers(headers: &mut HeaderMap) {
    for (name, value) in [
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "same-origin"),
        (header::X_FRAME_OPTIONS, "DENY"),
        (header::HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
        (header::HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }

    // These are defaults: the dashboard's pages and files set their own.
    headers
        .entry(header::CONTENT_SECURITY_POLICY)
        .or_insert(HeaderValue::from_static("default-src 'none'; frame-ancestors 'none'"));
    headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
}
