//! What a client of the launcher may do: the users and roles of the cluster, as its nodes know them.
//!
//! The launcher stores no users. It asks a node what a token allows (`GET /v1/me`).
//!
//! * A response is cached for [`VALID_FOR`], but not to allow an action.
//! * While no node is available, clients are served only if they need no token, and the cluster had no users when a
//!   ready node last responded. The launcher's own tokens always work.

use crate::supervisor::Supervisor;
use crate::supervisor::client::{Client, ForwardError};
use crate::supervisor::secret::AccessToken;
use axon_server::Access;
use axon_server::wire::access::{Allowed, Me, NewToken};
use axon_server::wire::problem::{Code, Problem};
use axum::body::Body;
use axum::http::{HeaderValue, Method, Request, StatusCode, header};
use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use parking_lot::{Mutex, MutexGuard};
use std::borrow::Cow;
use std::collections::HashMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long a node's response is cached.
pub const VALID_FOR: Duration = Duration::from_secs(1);

/// The capacity of the cache.
const CACHED_MAX: usize = 1_000;
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// The timeout of a permission lookup.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns whether the launcher forwards requests for `path` to a node, which then decides about them.
///
/// It has routes of its own to sign in, to change the members, and for the events of all nodes.
pub fn is_forwarded(path: &str) -> bool {
    let Some(path) = path.strip_prefix("/api") else { return false };
    let is_api = path.starts_with("/v1/") && path != "/v1/events" || path == "/openapi.json";
    let mut routes = axon_server::routes_at(path).iter();
    is_api && routes.any(|route| !matches!(route.access, Access::Public | Access::Operator))
}

/// What a client may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rights {
    /// See and change the nodes.
    Operator,
    /// Only what the nodes allow.
    User,
    /// Nothing: the token is missing or wrong.
    Nothing,
}

/// The cached permissions of a client.
#[derive(Debug, Clone)]
struct Cached {
    at: Instant,
    rights: Rights,
    /// The name of the user, if it is one.
    user: Option<String>,
}

/// Looks up the permissions of clients.
#[derive(Debug)]
pub struct Users {
    supervisor: Supervisor,
    /// Whether clients need no token as long as the cluster has no users.
    open: bool,
    cache: Mutex<HashMap<Client, Cached>>,
    /// Exists if the cluster has users.
    marker: PathBuf,
}

impl Users {
    /// Asks the nodes of `supervisor`. `open`: whether clients need no token as long as the cluster has no users.
    pub fn new(supervisor: Supervisor, open: bool) -> Self {
        let marker = supervisor.data.has_users();
        Self { supervisor, open, cache: Mutex::default(), marker }
    }

    /// Returns what `client` may do, whose address is `peer`, from a lookup at most `age_max` old. Fails if no node is
    /// available.
    pub async fn rights(
        &self,
        client: &Client,
        peer: Option<IpAddr>,
        age_max: Duration,
    ) -> Result<Rights, Problem> {
        if *client == Client::Owner {
            return Ok(Rights::Operator);
        }
        if *client == Client::Anonymous && !self.open {
            return Ok(Rights::Nothing);
        }
        let known = self.cache().get(client).map(|cached| (cached.at, cached.rights));
        if let Some((at, rights)) = known
            && at.elapsed() < age_max
        {
            return Ok(rights);
        }
        let (rights, user) = match self.ask(client, peer).await {
            Some(Ok(me)) => {
                let operates = me.permissions.iter().any(|one| one.allow == Allowed::Operator);
                let rights =
                    if me.unrestricted || operates { Rights::Operator } else { Rights::User };
                (rights, me.user.map(Cow::into_owned))
            }
            Some(Err(_)) => (Rights::Nothing, None),
            None => (self.without_nodes()?, None),
        };
        let mut cache = self.cache();
        cache.retain(|_, cached| cached.at.elapsed() < VALID_FOR);
        if cache.len() < CACHED_MAX {
            cache.insert(client.clone(), Cached { at: Instant::now(), rights, user });
        }
        Ok(rights)
    }

    /// Returns the name of a client that is a user, if it is cached.
    pub fn name(&self, client: &Client) -> Option<String> {
        self.cache().get(client)?.user.clone()
    }

    /// Asks a node who `client` is. Returns `None` if no node is available, and the status if the node rejects the
    /// client.
    async fn ask(
        &self,
        client: &Client,
        peer: Option<IpAddr>,
    ) -> Option<Result<Me<'static>, StatusCode>> {
        // A node that is behind may not know of the first user yet.
        let nodes = self.supervisor.nodes.all();
        let is_current = nodes.iter().any(|node| node.view().observed.ready());
        let asked = self.send(client, peer, Method::GET, "/v1/me", Bytes::new());
        let (status, body) = tokio::time::timeout(RESPONSE_TIMEOUT, asked).await.ok()?.ok()?;
        if status.is_client_error() && status != StatusCode::TOO_MANY_REQUESTS {
            return Some(Err(status));
        }
        let me: Me<'static> = serde_json::from_slice(&body).ok()?;
        if me.enforced || is_current {
            self.remember(me.enforced);
        }
        (me.enforced || is_current).then_some(Ok(me))
    }

    /// Keeps track of whether the cluster has users, for when no node is available. They may be created through any
    /// node.
    pub async fn track(self: Arc<Self>) {
        loop {
            self.ask(&Client::Owner, None).await;
            tokio::time::sleep(VALID_FOR).await;
        }
    }

    /// Decides while no node is available.
    fn without_nodes(&self) -> Result<Rights, Problem> {
        if self.open && !self.marker.exists() {
            return Ok(Rights::Operator);
        }
        let text = "no node is available to authenticate users; the token in launcher.token in the data directory \
                    always works";
        Err(Problem::new(Code::NotReady, text).retryable())
    }

    fn remember(&self, has_users: bool) {
        if has_users == self.marker.exists() {
            return;
        }
        let written = if has_users {
            std::fs::write(&self.marker, "")
        } else {
            std::fs::remove_file(&self.marker)
        };
        if let Err(error) = written {
            tracing::warn!(%error, "cannot record whether the cluster has users");
        }
    }

    /// Signs in with a password. Returns the client, or `None` if it is wrong. Fails if no node is available.
    pub async fn sign_in(
        &self,
        user: &str,
        password: &str,
        peer: Option<IpAddr>,
    ) -> Result<Option<Client>, Problem> {
        let login = serde_json::json!({ "user": user, "password": password }).to_string();
        let sent = self.send(&Client::Anonymous, peer, Method::POST, "/v1/login", login.into());
        let unavailable = |reason: String| Problem::new(Code::NotReady, reason).retryable();
        let (status, body) = sent.await.map_err(unavailable)?;
        match status {
            StatusCode::OK => {
                let token: NewToken = serde_json::from_slice(&body)
                    .map_err(|error| Problem::new(Code::Internal, format!("/v1/login: {error}")))?;
                Ok(Some(Client::User(AccessToken::header(&token.token))))
            }
            StatusCode::UNAUTHORIZED | StatusCode::BAD_REQUEST => Ok(None),
            StatusCode::TOO_MANY_REQUESTS => {
                Err(Problem::overloaded("too many sign-in attempts; retry shortly"))
            }
            status => Err(unavailable(format!("the node returned {status}; retry shortly"))),
        }
    }

    /// Revokes the token of a client that has signed in.
    pub async fn sign_out(&self, client: &Client) {
        self.cache().remove(client);
        if let Client::User(_) = client {
            // Without a node, the token is valid until it expires.
            let _ = self.send(client, None, Method::POST, "/v1/logout", Bytes::new()).await;
        }
    }

    async fn send(
        &self,
        client: &Client,
        peer: Option<IpAddr>,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<(StatusCode, Bytes), String> {
        let nodes = self.supervisor.nodes.all().into_iter();
        let online = nodes.filter(|node| node.view().online());
        let node =
            online.max_by_key(|node| node.view().observed.ready()).ok_or("no node responds")?;
        let mut request = Request::new(Body::from(body));
        *request.method_mut() = method;
        *request.uri_mut() = path.parse().map_err(|_| "invalid path")?;
        let json = HeaderValue::from_static("application/json");
        request.headers_mut().insert(header::CONTENT_TYPE, json);
        let response =
            self.supervisor.client.forward(node.location.api_port, client, peer, request);
        let response = response.await.map_err(|error| match error {
            ForwardError::Unreachable(reason) | ForwardError::Broken(reason) => reason,
            ForwardError::TimedOut => "the request to the node timed out".to_owned(),
        })?;
        let status = response.status();
        let body = Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect().await;
        Ok((status, body.map_err(|error| error.to_string())?.to_bytes()))
    }

    fn cache(&self) -> MutexGuard<'_, HashMap<Client, Cached>> {
        self.cache.lock()
    }
}
