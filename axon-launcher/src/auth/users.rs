//! What a client of the launcher may do: the users and roles of the cluster, as its nodes know them.
//!
//! The launcher stores no users. It asks a node what a token allows (`GET /v1/me`).
//!
//! * A response is cached for [`VALID_FOR`], but not to allow an action.
//! * While no node is available, clients are served only if they need no token, and the cluster had no users when a
//!   ready node last responded. The launcher's own tokens always work.

use crate::supervisor::Supervisor;
use crate::supervisor::client::Client;
use axon_server::wire::access::{Allowed, Me};
use axon_server::wire::problem::{Code, Problem};
use axum::body::Body;
use axum::http::{Request, StatusCode};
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
                let granted = me.permissions.iter().map(|permission| match permission.allow {
                    Allowed::Operator => Rights::Operator,
                    Allowed::Monitor => Rights::Monitor,
                    _ => Rights::User,
                });
                let least = if me.unrestricted { Rights::Operator } else { Rights::User };
                let rights = granted.fold(least, Rights::max);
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
        let (status, body) =
            tokio::time::timeout(RESPONSE_TIMEOUT, self.me(client, peer)).await.ok()??;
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
        if self.open && !self.exist() {
            return Ok(Rights::Operator);
        }
        let text = "no node is available to authenticate users; the token in launcher.token in the data directory \
                    always works";
        Err(Problem::new(Code::NotReady, text).retryable())
    }

    fn remember(&self, has_users: bool) {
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

    /// Returns whether the cluster had users when a node last responded.
    pub fn exist(&self) -> bool {
        self.marker.exists()
    }

    /// Requests `/v1/me` for `client`.
    async fn me(&self, client: &Client, peer: Option<IpAddr>) -> Option<(StatusCode, Bytes)> {
        let Supervisor { nodes, client: http, .. } = &self.supervisor;
        let request = Request::get("/v1/me").body(Body::empty()).ok()?;
        let response =
            http.forward(nodes.best()?.location.api_port, client, peer, request).await.ok()?;
        let status = response.status();
        let body = Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect().await;
        Some((status, body.ok()?.to_bytes()))
    }

    fn cache(&self) -> MutexGuard<'_, HashMap<Client, Cached>> {
        self.cache.lock()
    }
}
