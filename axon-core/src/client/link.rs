//! What all requests of a client have in common: its credentials, and the cluster that it expects.

use super::endpoint::invalid;
use super::http::{Body, ConnectionPool, HttpRequest, TlsSettings};
use crate::error::{Error, Stage};
use crate::input::secret::SecretFile;
use crate::runtime::lock;
use crate::runtime::silence::{SILENCE_MIN, SilenceDetector};
use crate::types::{ClusterId, Revision};
use crate::wire::problem::ProblemDocument;
use crate::wire::{CLUSTER_ID, Endpoints, SERVICE_VERSION};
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
    pub(super) login: Option<Login>,
}

/// What a client signs in with, to get a token.
#[derive(Clone)]
pub(super) struct Login {
    pub(super) user: String,
    pub(super) password: String,
}

/// The link of a client to its cluster, through any node.
pub(super) struct Link {
    pub(super) tls: TlsSettings,
    /// The header with the current token.
    authorization: Mutex<Option<HeaderValue>>,
    /// The request that signs in. Locked while it is sent.
    login: Option<tokio::sync::Mutex<HttpRequest>>,
    /// The cluster that requests name; `None` until the first answer, unless the user has set it.
    cluster_id: Mutex<Option<ClusterId>>,
    /// The first cluster that this one descends from. A restored cluster has the same ancestor.
    ancestor_id: Mutex<Option<String>>,
    /// The version of the service that requests state.
    pub(super) service_version: Option<u32>,
    follows_restores: bool,
    /// Notified when the client has switched to a restored cluster.
    pub(super) restore_followed: Notify,
    /// The highest revision that this client has read or written.
    highest_seen: AtomicU64,
    /// Knows the round trips to all nodes.
    pub(super) silence: SilenceDetector,
}

opaque_debug!(Link);

impl Link {
    pub(super) fn new(
        tls: TlsSettings,
        credentials: &Credentials,
        cluster_id: Option<ClusterId>,
        follows_restores: bool,
    ) -> Result<Self, Error> {
        let login = credentials.login.as_ref().map(|Login { user, password }| {
            let body = serde_json::json!({ "user": user, "password": password }).to_string();
            tokio::sync::Mutex::new(HttpRequest::to(Method::POST, "/v1/login", body.into()))
        });

        let token = credentials.token.as_deref().filter(|token| !token.trim().is_empty());
        Ok(Self {
            tls,
            authorization: Mutex::new(token.map(bearer).transpose()?),
            login,
            cluster_id: Mutex::new(cluster_id),
            ancestor_id: Mutex::new(cluster_id.map(|id| id.to_string())),
            service_version: None,
            follows_restores,
            restore_followed: Notify::new(),
            highest_seen: AtomicU64::new(0),
            silence: SilenceDetector::new(SILENCE_MIN),
        })
    }

    pub(super) fn cluster_id(&self) -> Option<ClusterId> {
        *lock(&self.cluster_id)
    }

    /// Makes all later requests name the cluster that has answered with `found`.
    pub(super) fn pin(&self, to: &ConnectionPool, found: &Endpoints) -> Result<(), Error> {
        let id = found.cluster_id.parse().map_err(|reason| to.endpoint.malformed(reason))?;
        *lock(&self.cluster_id) = Some(id);
        *lock(&self.ancestor_id) = Some(found.ancestor_id.clone());
        self.observe(Revision(found.revision));
        Ok(())
    }

    /// Returns the highest revision that this client has read or written.
    pub(super) fn highest_seen(&self) -> Revision {
        Revision(self.highest_seen.load(Ordering::Relaxed))
    }

    /// Records that the client has seen `revision`, and returns it.
    pub(super) fn observe(&self, revision: Revision) -> Revision {
        self.highest_seen.fetch_max(revision.0, Ordering::Relaxed);
        revision
    }

    /// Sends `request` to one node, and returns the body of a successful response.
    ///
    /// The request is repeated only after the node has rejected its token or its cluster id. So it
    /// takes effect at most once.
    pub(super) async fn send(
        &self,
        to: &ConnectionPool,
        request: &HttpRequest,
    ) -> Result<Body, Error> {
        let expected = self.cluster_id();
        match self.send_signed_in(to, request, expected).await {
            Err(Error::OtherCluster { .. }) if self.follows_restores => {
                Box::pin(self.follow_restore(to)).await?;
                Box::pin(self.send_signed_in(to, request, self.cluster_id())).await
            }
            sent => sent,
        }
    }

    /// Pins the cluster behind `to`, if it was restored from this one. Otherwise changes nothing,
    /// so that a repeated request is rejected again.
    async fn follow_restore(&self, to: &ConnectionPool) -> Result<(), Error> {
        let request = HttpRequest::to(Method::GET, "/v1/endpoints", Bytes::new());
        let found: Endpoints = self.send_signed_in(to, &request, None).await?.json().await?;

        // A restored cluster starts above all revisions of the old one. A related cluster that does
        // not is the old one, to which the client must not go back.
        let is_related = lock(&self.ancestor_id).as_ref() == Some(&found.ancestor_id);
        let is_later = Revision(found.compacted_revision) > self.highest_seen();

        if is_related && is_later {
            self.pin(to, &found)?;
            self.restore_followed.notify_waiters();
            tracing::warn!(
                "following {} to the restored cluster {}",
                to.endpoint,
                found.cluster_id
            );
        }
        Ok(())
    }

    /// Sends `request`. If its token is rejected and there is a password, signs in and repeats it.
    async fn send_signed_in(
        &self,
        to: &ConnectionPool,
        request: &HttpRequest,
        cluster_id: Option<ClusterId>,
    ) -> Result<Body, Error> {
        let first_token = lock(&self.authorization).clone();
        let sent = self.send_as(to, request, cluster_id, first_token.clone()).await;
        let (Err(Error::Unauthenticated { .. }), Some(login)) = (&sent, &self.login) else {
            return sent;
        };

        // Sign in, unless another request has done so while this one was waiting for the lock.
        let login = login.lock().await;
        if *lock(&self.authorization) == first_token {
            let token = Box::pin(self.sign_in(to, &login, cluster_id)).await?;
            *lock(&self.authorization) = Some(token);
        }
        drop(login);

        let new_token = lock(&self.authorization).clone();
        Box::pin(self.send_as(to, request, cluster_id, new_token)).await
    }

    /// Sends `login`, and returns the header with the new token.
    async fn sign_in(
        &self,
        to: &ConnectionPool,
        login: &HttpRequest,
        cluster_id: Option<ClusterId>,
    ) -> Result<HeaderValue, Error> {
        #[derive(Deserialize)]
        struct SignedIn {
            token: String,
        }

        let SignedIn { token } = self.send_as(to, login, cluster_id, None).await?.json().await?;
        bearer(&token)
    }

    /// Sends `request` once with these headers, and converts an unsuccessful response to an error.
    async fn send_as(
        &self,
        to: &ConnectionPool,
        request: &HttpRequest,
        cluster_id: Option<ClusterId>,
        authorization: Option<HeaderValue>,
    ) -> Result<Body, Error> {
        let mut headers = HeaderMap::new();
        if let Some(token) = authorization {
            headers.insert(AUTHORIZATION, token);
        }
        if let Some(id) = cluster_id {
            headers.insert(CLUSTER_ID, id.to_string().parse().expect("digits are a valid header"));
        }
        if let Some(version) = self.service_version {
            headers.insert(SERVICE_VERSION, version.into());
        }

        let (status, body) = to.send(request, &headers).await?;
        if status.is_success() {
            return Ok(body);
        }

        Err(match body.json::<ProblemDocument>().await {
            Ok(problem) if problem.code == "other_cluster" => {
                Error::other_cluster(to.endpoint.to_string())
            }
            Ok(problem) => problem.into_error(),
            Err(_) => {
                to.endpoint.failed(Stage::Http, format_args!("{status}, not from an Axon node"))
            }
        })
    }
}

/// Returns the `Authorization` header for `token`.
fn bearer(token: &str) -> Result<HeaderValue, Error> {
    // The file of a node's token may be in the middle of a rotation.
    let file =
        SecretFile::parse(token.trim().as_bytes()).map_err(|reason| invalid("token", reason))?;
    let header = HeaderValue::from_bytes(&[b"Bearer ", file.current].concat());
    let mut header = header.map_err(|_| invalid("token", "must be printable ASCII characters"))?;
    header.set_sensitive(true);
    Ok(header)
}
