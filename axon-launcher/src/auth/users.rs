//! What a client of the launcher may do, according to the users and roles of the cluster.
//!
//! The launcher stores no users. It asks a node what a token allows (`GET /v1/me`).
//!
//! * A response is cached for [`VALID_FOR`], but the cache never allows an action, and never
//!   refuses a request.
//! * While no node is available, clients are served only if they need no token, and the cluster had
//!   no users when a ready node last responded. The launcher's own tokens always work.

use crate::supervisor::Supervisor;
use crate::supervisor::client::ClientIdentity;
use axon_server::wire::access::{Allowed, Me};
use axon_server::wire::problem::{Code, Problem};
use axum::body::Body;
use axum::http::{Request, StatusCode};
use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use parking_lot::Mutex;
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

/// What a client may do, least first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rights {
    /// Nothing: the token is missing or wrong.
    Nothing,
    /// Only what the nodes allow.
    User,
    /// See the nodes.
    Monitor,
    /// See and change the nodes.
    Operator,
}

impl Rights {
    /// Returns the highest rights that a node's description of a client grants.
    fn of(me: &Me<'_>) -> Self {
        if me.unrestricted {
            return Self::Operator;
        }

        let granted = me.permissions.iter().map(|permission| match permission.allow {
            Allowed::Operator => Self::Operator,
            Allowed::Monitor => Self::Monitor,
            _ => Self::User,
        });
        granted.max().unwrap_or(Self::User)
    }
}

/// The result of asking a node about a client.
enum Lookup {
    Known(Me<'static>),
    /// The node does not accept the client's token, or requires one.
    Rejected,
    /// No node gave an answer that can be trusted.
    Unavailable,
}

/// Who a client is, and what it may do.
#[derive(Debug, Clone)]
pub struct Principal {
    /// The name of the user, if the client is one.
    pub user: Option<String>,
    pub rights: Rights,
}

impl Principal {
    fn without_user(rights: Rights) -> Self {
        Self { user: None, rights }
    }
}

/// The result of a recent lookup.
#[derive(Debug)]
struct Cached {
    at: Instant,
    identity: Principal,
}

/// Looks up the permissions of clients.
#[derive(Debug)]
pub struct UserLookup {
    supervisor: Supervisor,
    /// Whether clients need no token as long as the cluster has no users.
    allows_anonymous: bool,
    cache: Mutex<HashMap<ClientIdentity, Cached>>,
    /// A file that exists if the cluster has users.
    marker: PathBuf,
}

impl UserLookup {
    /// Creates a lookup that asks the nodes of `supervisor`.
    pub fn new(supervisor: Supervisor, allows_anonymous: bool) -> Self {
        let marker = supervisor.data.users_marker();
        Self { supervisor, allows_anonymous, cache: Mutex::default(), marker }
    }

    /// Returns who `client`, connected from `address`, is. Uses a cached result if it is younger
    /// than `age_max`, and has the `needed` rights.
    ///
    /// # Errors
    /// If only a node can decide, and none is available.
    pub async fn authenticate(
        &self,
        client: &ClientIdentity,
        address: Option<IpAddr>,
        needed: Rights,
        age_max: Duration,
    ) -> Result<Principal, Problem> {
        match client {
            ClientIdentity::Owner => return Ok(Principal::without_user(Rights::Operator)),
            ClientIdentity::Anonymous if !self.allows_anonymous => {
                return Ok(Principal::without_user(Rights::Nothing));
            }
            ClientIdentity::Anonymous | ClientIdentity::User(_) => {}
        }
        if let Some(identity) = self.cached(client, age_max)
            && identity.rights >= needed
        {
            return Ok(identity);
        }

        let identity = match self.look_up(client, address).await {
            Lookup::Known(me) => {
                let rights = Rights::of(&me);
                Principal { user: me.user.map(Cow::into_owned), rights }
            }
            Lookup::Rejected => Principal::without_user(Rights::Nothing),
            Lookup::Unavailable => Principal::without_user(self.rights_without_nodes()?),
        };

        let mut cache = self.cache.lock();
        cache.retain(|_, cached| cached.at.elapsed() < VALID_FOR);
        if cache.len() < CACHED_MAX {
            cache.insert(client.clone(), Cached { at: Instant::now(), identity: identity.clone() });
        }
        Ok(identity)
    }

    fn cached(&self, client: &ClientIdentity, age_max: Duration) -> Option<Principal> {
        let cache = self.cache.lock();
        let cached = cache.get(client)?;
        (cached.at.elapsed() < age_max).then(|| cached.identity.clone())
    }

    /// Waits until `client` is known to have less than the `needed` rights. A failed lookup does
    /// not count as a revocation.
    pub async fn until_revoked(
        self: Arc<Self>,
        client: ClientIdentity,
        address: Option<IpAddr>,
        needed: Rights,
    ) {
        loop {
            let identity = self.authenticate(&client, address, needed, VALID_FOR).await;
            if identity.is_ok_and(|identity| identity.rights < needed) {
                return;
            }
            tokio::time::sleep(VALID_FOR).await;
        }
    }

    /// Keeps track of whether the cluster has users, for times when no node is available. This
    /// needs polling, because users may be created directly at any node.
    pub async fn poll_for_users(self: Arc<Self>) {
        loop {
            // The lookup is made only because it updates the marker file.
            self.look_up(&ClientIdentity::Owner, None).await;
            tokio::time::sleep(VALID_FOR).await;
        }
    }

    /// Asks a node who `client` is, and records whether the cluster has users.
    async fn look_up(&self, client: &ClientIdentity, address: Option<IpAddr>) -> Lookup {
        let nodes = self.supervisor.nodes.all();
        let any_is_ready = nodes.iter().any(|node| node.view().observed.ready());

        let response =
            tokio::time::timeout(RESPONSE_TIMEOUT, self.request_me(client, address)).await;
        let Ok(Some((status, body))) = response else { return Lookup::Unavailable };
        if status.is_client_error() && status != StatusCode::TOO_MANY_REQUESTS {
            return Lookup::Rejected;
        }
        let Ok(me) = serde_json::from_slice::<Me<'static>>(&body) else {
            return Lookup::Unavailable;
        };

        // `enforced` means that the cluster has users. A node that is behind may not know of the
        // first user yet, so the answer that there are none only counts while a node is ready.
        if !me.enforced && !any_is_ready {
            return Lookup::Unavailable;
        }
        self.update_marker(me.enforced);
        Lookup::Known(me)
    }

    /// Requests `/v1/me` from the best node, on behalf of `client`.
    async fn request_me(
        &self,
        client: &ClientIdentity,
        address: Option<IpAddr>,
    ) -> Option<(StatusCode, Bytes)> {
        let port = self.supervisor.nodes.best()?.location.api_port;
        let request = Request::get("/v1/me").body(Body::empty()).ok()?;
        let response = self.supervisor.client.forward(port, client, address, request).await.ok()?;

        let status = response.status();
        let body = Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect().await.ok()?;
        Some((status, body.to_bytes()))
    }

    /// Returns what a client may do while no node is available.
    fn rights_without_nodes(&self) -> Result<Rights, Problem> {
        if self.allows_anonymous && !self.exist() {
            return Ok(Rights::Operator);
        }

        let text = "no node is available to authenticate users; the token in launcher.token in the \
                    data directory always works";
        Err(Problem::new(Code::NotReady, text).retryable())
    }

    /// Returns whether the cluster had users when a node last responded.
    pub fn exist(&self) -> bool {
        self.marker.exists()
    }

    fn update_marker(&self, has_users: bool) {
        if has_users == self.exist() {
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
}
