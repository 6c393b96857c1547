//! What all requests of a client have in common: its credentials, and the cluster that it expects.

use super::endpoint::invalid;
use super::http::{Body, Connections, Connectors, Request};
use crate::error::{Error, Stage};
use crate::runtime::lock;
use crate::types::{ClusterId, Revision};
use crate::wire::problem::ProblemDocument;
use crate::wire::{CLUSTER_ID, Endpoints};
use bytes::Bytes;
use hyper::header::{AUTHORIZATION, HeaderValue};
use hyper::{HeaderMap, Method};
use serde::Deserialize;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::Notify;

/// How a client authenticates, besides a certificate.
#[derive(Clone, Default)]
pub(super) struct Credentials {
    pub(super) token: Option<String>,
    /// A user and its password.
    pub(super) password: Option<(String, String)>,
}

/// The link of a client to its cluster, through any node.
pub(super) struct Link {
    pub(super) connectors: Connectors,
    authorization: Mutex<Option<HeaderValue>>,
    /// The request that signs in. Locked while it is sent.
    login: Option<tokio::sync::Mutex<Request>>,
    cluster_id: Mutex<Option<ClusterId>>,
    /// What a restored cluster has in common with that one.
    ancestor_id: Mutex<Option<String>>,
    follows_restores: bool,
    /// Notified when it has followed one.
    pub(super) followed: Notify,
    /// The highest revision that this client has read or written.
    seen: AtomicU64,
}

opaque_debug!(Link);

impl Link {
    pub(super) fn new(
        connectors: Connectors,
        credentials: &Credentials,
        cluster_id: Option<ClusterId>,
        follows_restores: bool,
    ) -> Result<Self, Error> {
        let login = credentials.password.as_ref().map(|(user, password)| {
            let body = serde_json::json!({ "user": user, "password": password }).to_string();
            Request::to(Method::POST, "/v1/login", body.into()).into()
        });

        Ok(Self {
            connectors,
            authorization: Mutex::new(credentials.token.as_deref().map(bearer).transpose()?),
            login,
            cluster_id: Mutex::new(cluster_id),
            ancestor_id: Mutex::new(cluster_id.map(|id| id.to_string())),
            follows_restores,
            followed: Notify::new(),
            seen: AtomicU64::new(0),
        })
    }

    pub(super) fn cluster_id(&self) -> Option<ClusterId> {
        *lock(&self.cluster_id)
    }

    /// Makes all later requests name the cluster that has answered with `found`.
    pub(super) fn pin(&self, to: &Connections, found: &Endpoints) -> Result<(), Error> {
        let id = found.cluster_id.parse().map_err(|reason| to.endpoint.malformed(reason))?;
        *lock(&self.cluster_id) = Some(id);
        *lock(&self.ancestor_id) = Some(found.ancestor_id.clone());
        self.saw(Revision(found.revision));
        Ok(())
    }

    pub(super) fn seen(&self) -> Revision {
        Revision(self.seen.load(Ordering::Relaxed))
    }

    /// Records a revision of the cluster, and returns it.
    pub(super) fn saw(&self, revision: Revision) -> Revision {
        self.seen.fetch_max(revision.0, Ordering::Relaxed);
        revision
    }

    /// Sends `request` so that it takes effect at most once. Returns the body of a successful
    /// response.
    pub(super) async fn send(&self, to: &Connections, request: &Request) -> Result<Body, Error> {
        let expected = self.cluster_id();
        match self.send_signed_in(to, request, expected).await {
            Err(Error::OtherCluster { .. }) if self.follows_restores => {
                Box::pin(self.follow_restore(to)).await?;
                Box::pin(self.send_signed_in(to, request, self.cluster_id())).await
            }
            sent => sent,
        }
    }

    /// Pins the cluster behind `to`, if it was restored from this one.
    async fn follow_restore(&self, to: &Connections) -> Result<(), Error> {
        let request = Request::to(Method::GET, "/v1/endpoints", Bytes::new());
        let found: Endpoints = self.send_signed_in(to, &request, None).await?.json().await?;

        let is_related = lock(&self.ancestor_id).as_ref() == Some(&found.ancestor_id);
        // Otherwise it is a node of the cluster before the restore.
        let is_later = Revision(found.compacted_revision) > self.seen();

        if is_related && is_later {
            self.pin(to, &found)?;
            self.followed.notify_waiters();
            tracing::warn!(
                "following {} to the restored cluster {}",
                to.endpoint,
                found.cluster_id
            );
        }
        Ok(())
    }

    /// Sends `request`, after signing in if that is needed.
    async fn send_signed_in(
        &self,
        to: &Connections,
        request: &Request,
        cluster_id: Option<ClusterId>,
    ) -> Result<Body, Error> {
        let shown = lock(&self.authorization).clone();
        let sent = send_as(to, request, cluster_id, shown.clone()).await;
        let (Err(Error::Unauthenticated { .. }), Some(login)) = (&sent, &self.login) else {
            return sent;
        };

        // Another request may sign in while this one waits.
        let login = login.lock().await;
        if *lock(&self.authorization) == shown {
            let token = Box::pin(sign_in(to, &login, cluster_id)).await?;
            *lock(&self.authorization) = Some(token);
        }
        drop(login);

        let shown = lock(&self.authorization).clone();
        Box::pin(send_as(to, request, cluster_id, shown)).await
    }
}

async fn sign_in(
    to: &Connections,
    login: &Request,
    cluster_id: Option<ClusterId>,
) -> Result<HeaderValue, Error> {
    #[derive(Deserialize)]
    struct SignedIn {
        token: String,
    }

    let SignedIn { token } = send_as(to, login, cluster_id, None).await?.json().await?;
    bearer(&token)
}

async fn send_as(
    to: &Connections,
    request: &Request,
    cluster_id: Option<ClusterId>,
    authorization: Option<HeaderValue>,
) -> Result<Body, Error> {
    let mut headers = HeaderMap::new();
    headers.extend(authorization.map(|token| (AUTHORIZATION, token)));
    if let Some(id) = cluster_id {
        headers.insert(CLUSTER_ID, id.to_string().parse().expect("digits are a valid header"));
    }

    let (status, body) = to.send(request, &headers).await?;
    if status.is_success() {
        return Ok(body);
    }

    Err(match body.json::<ProblemDocument>().await {
        Ok(problem) if problem.code == "other_cluster" => {
            Error::OtherCluster { endpoint: to.endpoint.to_string() }
        }
        Ok(problem) => problem.into_error(),
        Err(_) => to.endpoint.failed(Stage::Http, format_args!("{status}, not from an Axon node")),
    })
}

fn bearer(token: &str) -> Result<HeaderValue, Error> {
    let header = HeaderValue::try_from(format!("Bearer {}", token.trim()));
    let mut header = header.map_err(|_| invalid("token", "must be printable ASCII characters"))?;
    header.set_sensitive(true);
    Ok(header)
}
