//! Decides which requests are served.
//!
//! Any client of the control API can delete a node. There are three kinds of [`Access`]:
//!
//! | | listens on | serves |
//! |---|---|---|
//! | `Loopback` | this machine only | its programs and the dashboard |
//! | `Token` | any address | clients that present the token, or the cookie of a session that began with it |
//! | `Anyone` | any address, with `--insecure` | every client except pages of other sites |
//!
//! In all three, [`Hosts`] rejects requests that a page of another site sends through the browser of a user who has
//! access. With a token, any value of `Host` is accepted, so that a proxy can stand in front: a page that uses DNS
//! rebinding has neither token nor cookie.
//!
//! Once the cluster has users ([`users`](crate::auth::users)), a client needs a token of the launcher or of a user in
//! each of them. A user with the permission `operator` may do everything here; others only what the nodes allow.
//!
//! * Every response carries the security headers, also that of a rejection.
//! * A client that needs a token and has not presented one gets the sign-in page and nothing else; it cannot learn what
//!   exists.
//! * A stream ends when its client signs out or loses the right to it.
//!
//! Browsers share cookies between ports, so another server on the same host sees the
//! session.

use super::session::Credentials;
use super::sign_in;
use super::users::{Rights, Users, VALID_FOR, is_forwarded};
use crate::args::{Args, TOKEN_VARIABLE};
use crate::supervisor::Supervisor;
use crate::supervisor::client::Client;
use crate::supervisor::secret::AccessToken;
use axon_server::auth::audit::{Audit, Entry};
use axon_server::cli::args::{ArgsError, access};
use axon_server::net::{self, Budget, Connection};
use axon_server::wire::problem::{Code, Problem};
use axon_server::{Hosts, bearer};
use axum::body::{Body, HttpBody};
use axum::extract::{Request, State};
use axum::http::{HeaderValue, Method, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Redirect, Response};
use futures_util::StreamExt;
use std::ffi::OsString;
use std::sync::Arc;
use std::time::Duration;

/// The header that names who requests an action.
const ACTOR: header::HeaderName = header::HeaderName::from_static("x-axon-actor");

/// The memory for responses that clients have not read yet.
const RESPONSE_BYTES_MAX: usize = 256 << 20;

/// Who may use the launcher.
#[derive(Debug, Clone)]
pub enum Access {
    /// Programs of this machine and the dashboard.
    Loopback,
    /// Clients that present the token.
    Token(AccessToken),
    /// Every client.
    Anyone,
}

impl Access {
    /// Decides by the command line and the variable that may hold the token.
    /// Fails if the token is bad, or missing where one is needed.
    pub fn choose(args: &Args, variable: Option<OsString>) -> Result<Self, String> {
        let token = access::token(args.token_file.as_deref(), TOKEN_VARIABLE, variable)
            .map_err(|(ArgsError::Usage(line) | ArgsError::Text(line))| line)?;
        match token {
            Some(token) => Ok(Self::Token(AccessToken::new(token))),
            None if args.listen.ip().is_loopback() => Ok(Self::Loopback),
            None if args.insecure => {
                tracing::warn!(listen = %args.listen, "--insecure: any client can delete nodes");
                Ok(Self::Anyone)
            }
            None => Err(format!(
                "listening on {} requires a token, or any client could delete nodes: write a token to a file \
                 (openssl rand -hex 32 > token; chmod 600 token) and pass --token-file token. Or listen on \
                 127.0.0.1 and connect through an SSH tunnel (ssh -L 8080:127.0.0.1:8080 HOST). \
                 --insecure accepts the risk",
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
    credentials: Credentials,
    pub users: Arc<Users>,
    audit: Audit,
    /// Responses that clients have not read yet.
    responses: Budget,
}

impl Guard {
    /// Creates the rules for `access`. Its token, and the launcher's `own`, allow everything.
    pub fn new(access: &Access, own: &AccessToken, supervisor: Supervisor) -> Self {
        let accepted = access.token().into_iter().chain([own]).map(|it| it.token.clone()).collect();
        let hosts = match access {
            Access::Loopback => Hosts::Loopback(Vec::new()),
            Access::Token(_) => Hosts::Any,
            Access::Anyone => Hosts::Addresses(Vec::new()),
        };
        Self {
            hosts,
            credentials: Credentials::new(accepted, supervisor.events.clone()),
            users: Arc::new(Users::new(supervisor, access.token().is_none())),
            audit: Audit::default(),
            responses: Budget::new(RESPONSE_BYTES_MAX),
        }
    }

    async fn serve(self: &Arc<Self>, mut request: Request, next: Next) -> Response {
        let ((client, session), peer) = (self.identify(&request), sign_in::peer(&request));
        let path = request.uri().path();
        let is_action = !request.method().is_safe() && !is_forwarded(path);
        let age_max = if is_action { Duration::ZERO } else { VALID_FOR };
        let rights = self.users.rights(&client, peer, age_max).await;
        if matches!(path, sign_in::PATH | sign_in::OUT_PATH) {
            let is_open = client == Client::Anonymous && matches!(rights, Ok(Rights::Operator));
            return if is_open {
                Redirect::to("/").into_response()
            } else {
                sign_in::respond(&self.credentials, &self.users, request).await
            };
        }
        let rights = match rights {
            Ok(rights) => rights,
            Err(problem) => return problem.into_response(),
        };
        match rights {
            Rights::Operator => {}
            Rights::User if !path.starts_with("/api") || is_forwarded(path) => {}
            Rights::User => {
                let error = "permission denied: requires the permission `operator`";
                if let Some(address) = peer {
                    let user = self.users.name(&client);
                    self.audit.refused(
                        Entry { user: user.as_deref(), address, route: "launcher" },
                        error,
                    );
                }
                return Problem::new(Code::Forbidden, error).into_response();
            }
            Rights::Nothing if wants_page(&request) => return sign_in::redirect(request.uri()),
            Rights::Nothing => {
                if client != Client::Anonymous {
                    self.credentials.refuse(peer);
                }
                let error = "send `Authorization: Bearer TOKEN`; in a browser, sign in at /sign-in";
                return Problem::new(Code::Unauthorized, error)
                    .header(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"))
                    .into_response();
            }
        }
        // The node ends the streams of a user, and lets them outlast the session.
        let is_left_to_node = matches!(client, Client::User(_)) && is_forwarded(path);
        request.extensions_mut().insert(client.clone());
        let response = self.run(self.users.name(&client), request, next).await;
        if is_left_to_node || response.body().size_hint().exact().is_some() {
            return response;
        }
        // A stream ends when its client loses the right to it.
        let guard = self.clone();
        let revoked = async move {
            loop {
                tokio::time::sleep(VALID_FOR).await;
                let signed_in = |id| guard.credentials.session(id).is_some();
                let signed_in = session.as_deref().is_none_or(signed_in);
                if !signed_in
                    || guard
                        .users
                        .rights(&client, peer, VALID_FOR)
                        .await
                        .is_ok_and(|now| now != rights)
                {
                    break;
                }
            }
        };
        response
            .map(|body| Body::from_stream(body.into_data_stream().take_until(Box::pin(revoked))))
    }

    /// Serves a request of `user` within that user's share of the connections and the memory.
    async fn run(&self, user: Option<String>, mut request: Request, next: Next) -> Response {
        // Events name the user, whatever the client claims.
        let actor = user.as_ref().and_then(|name| HeaderValue::from_str(name).ok());
        request.headers_mut().extend(actor.map(|name| (ACTOR, name)));
        let Some(connection) = request.extensions().get::<Connection>().cloned() else {
            return next.run(request).await;
        };
        let anonymous = || net::Client::at(connection.address());
        let client = user.map_or_else(anonymous, |name| net::Client::User(name.into()));
        if let Err(problem) = connection.admit(&client) {
            return problem.into_response();
        }
        let (budget, account) = (self.responses.clone(), connection.account(client));
        let charge = move |data| Ok(budget.permit(account.clone()).attach(data));
        next.run(request).await.map(|body| Body::new(net::map_data(body, charge)))
    }

    /// Identifies the sender by its token, or else by its session, whose id it returns as well.
    /// `Authorization` of another scheme is meant for a proxy in front.
    fn identify(&self, request: &Request) -> (Client, Option<String>) {
        if let Some(presented) = bearer(request.headers()) {
            let client = if self.credentials.is_own(presented) {
                Client::Owner
            } else {
                Client::User(AccessToken::header(&String::from_utf8_lossy(presented)))
            };
            return (client, None);
        }
        let session = sign_in::session(request);
        let client = session.and_then(|id| self.credentials.session(id));
        client.map_or((Client::Anonymous, None), |client| (client, session.map(str::to_owned)))
    }
}

/// Returns whether a browser requests a page, as opposed to a script that requests data.
fn wants_page(request: &Request) -> bool {
    let accepts = request.headers().get_all(header::ACCEPT).iter();
    let mut accepts = accepts.filter_map(|value| value.to_str().ok());
    matches!(*request.method(), Method::GET | Method::HEAD)
        && accepts.any(|accept| accept.contains("text/html"))
}

/// Serves or rejects a request, and adds the security headers to the response.
pub async fn guard(State(guard): State<Arc<Guard>>, request: Request, next: Next) -> Response {
    let mut response = match guard.hosts.check(&request) {
        Ok(()) => guard.serve(request, next).await,
        Err(problem) => problem.into_response(),
    };
    let headers = response.headers_mut();
    for (name, value) in [
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        // Not `no-referrer`: with that, browsers send `Origin: null` with our own form.
        (header::REFERRER_POLICY, "same-origin"),
        (header::X_FRAME_OPTIONS, "DENY"),
        (header::HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
        (header::HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    headers
        .entry(header::CONTENT_SECURITY_POLICY)
        .or_insert(HeaderValue::from_static("default-src 'none'; frame-ancestors 'none'"));
    headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    response
}
