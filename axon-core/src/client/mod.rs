//! A client of a cluster of `axon-server`s: [`Store::connect`].
//!
//! The client speaks `/v1`, so permissions, budgets and the audit log apply as to any other client.
//!
//! * **Batches.** Gets, writes and keepalives that wait for the same node go out as one
//!   `POST /v1/batch` (`batch.rs`). Nothing waits to fill a batch. The server authorizes each call,
//!   and the gets of a batch share one read index.
//! * **Watches** share one HTTP/2 connection (`http.rs`). Behind a proxy without HTTP/2, each takes
//!   its own.
//! * **Failover.** A call that fails, or whose node is silent (`probe.rs`), is sent to another node
//!   until its timeout (`failover.rs`). The client learns the members, and sends writes to the
//!   leader.
//! * **Exactly once.** Writes are numbered in a replicated session that is bound to the client's
//!   user, so sending them again is safe. If the outcome of a write stays unknown, the error
//!   [says so](Error::outcome).
//! * **One cluster.** Each request names the cluster that the client has connected to. A node of
//!   another cluster rejects it (`link.rs`).
//!
//! # Design
//!
//! * Calls use `/v1` over HTTP/1.1. The peer port is for trusted processes only, and etcd's gRPC
//!   API cannot report the outcome of a failed write. Batches need few connections, so they do not
//!   need HTTP/2, and every proxy passes them.
//! * Writes use a session instead of an idempotency key each. Each such key is a row that every
//!   replica stores, and later deletes.
//! * The client is a feature of this crate instead of a crate below it, because [`Store`] and its
//!   errors would otherwise need public constructors for the replica.

mod attempts;
mod batch;
pub(crate) mod ca_bundle;
mod connect;
mod endpoint;
mod failover;
mod http;
mod link;
mod probe;
mod remote;
mod signatures;
mod target;
pub(crate) mod tcp;
mod watch;

pub use connect::Connect;

use crate::error::Error;
use crate::store::Store;
use crate::types::ClusterId;
use attempts::Idempotence;
use bytes::Bytes;
use endpoint::invalid;
use failover::NodePool;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use http::HttpRequest;
use hyper::header::HeaderName;
use remote::Remote;
use std::sync::Arc;
use std::time::Duration;

/// A connection to a cluster, for its [`Store`] and for the other routes of `/v1`. Created by
/// [`Connect::client`]. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Client {
    remote: Arc<Remote>,
    /// The nodes that get the requests of this handle: all of them, or one [member](Self::member).
    nodes: Arc<NodePool>,
    timeout: Duration,
}

impl Client {
    /// Returns the store of the cluster.
    pub fn store(&self) -> Store {
        Store::new(self.remote.clone(), self.timeout)
    }

    /// Returns the id of the cluster. It changes only if the client
    /// [follows a restore](Connect::follow_restores).
    #[must_use]
    pub fn cluster_id(&self) -> ClusterId {
        self.nodes.link.cluster_id().unwrap_or_default()
    }

    /// Returns the URL of the node that gets the next read.
    #[must_use]
    pub fn endpoint(&self) -> String {
        self.nodes.choose(Idempotence::None).endpoint.to_string()
    }

    /// Returns the URLs of the members, to connect to later. As for [`Store::connect`], they have
    /// HTTPS if the node that has reported them has, or if they are on another machine.
    ///
    /// The list is empty until a node that has a leader has answered, and
    /// [without discovery](Connect::without_discovery).
    #[must_use]
    pub fn members(&self) -> Vec<String> {
        self.remote.nodes.members().iter().map(ToString::to_string).collect()
    }

    /// Returns a handle whose calls fail after `timeout`.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout, ..self.clone() }
    }

    /// Returns a handle that sends each [request](Self::request) once, to the member with the API
    /// address `address`.
    ///
    /// # Errors
    /// [`Error::Config`] if that is not `HOST:PORT`.
    pub fn member(&self, address: &str) -> Result<Self, Error> {
        // A new node spawns the task that sends its batches, which needs the client's runtime.
        let nodes = self.remote.runtime.poll(|| self.remote.nodes.only(address))?;
        Ok(Self { nodes, ..self.clone() })
    }

    /// Sends a request to `target`, a path with its query, and returns the body of the response.
    ///
    /// A `GET` is retried like a read of the store. Any other request is retried only while it is
    /// known to have had no effect.
    ///
    /// Not cancel safe, except for a `GET`: if the future is dropped, the request may still take
    /// effect.
    ///
    /// # Errors
    /// What the node reports; [`Error::Unreachable`], [`Error::Timeout`].
    pub async fn request(
        &self,
        method: &str,
        target: &str,
        body: Option<&serde_json::Value>,
    ) -> Result<Bytes, Error> {
        let body = body.map(|body| Bytes::from(body.to_string())).unwrap_or_default();
        self.request_with(method, target, &[], body).await
    }

    /// Sends a [`request`](Self::request) with further `headers`, and any bytes as its body.
    ///
    /// A request with an `Idempotency-Key` is also retried if its outcome is unknown. So pass one
    /// only to a route that supports it.
    ///
    /// Not cancel safe, except for a `GET`: if the future is dropped, the request may still take
    /// effect.
    ///
    /// # Errors
    /// [`Error::Config`] for an invalid header; and as [`request`](Self::request).
    pub async fn request_with(
        &self,
        method: &str,
        target: &str,
        headers: &[(&str, &str)],
        body: Bytes,
    ) -> Result<Bytes, Error> {
        let mut request = HttpRequest::new(method, target, body)?;
        for (name, value) in headers {
            let malformed = || invalid("headers", format!("{name:?} is not a valid header"));
            let name: HeaderName = name.parse().map_err(|_| malformed())?;
            let value = value.parse().map_err(|_| malformed())?;
            request.headers.insert(name, value);
        }

        self.remote.runtime.run(self.nodes.fetch(&request, self.timeout)).await
    }

    /// Sends a `GET` to `target`, and returns the body as it arrives. The timeout applies to each
    /// of its parts.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// As [`request`](Self::request). The stream ends with an error if the body is truncated.
    pub async fn download(
        &self,
        target: &str,
    ) -> Result<BoxStream<'static, Result<Bytes, Error>>, Error> {
        let request = HttpRequest::new("GET", target, Bytes::new())?;
        let runtime = self.remote.runtime.clone();
        let timeout = self.timeout;
        let (_, body) = runtime.run(self.nodes.open(&request, timeout)).await?;

        let parts = stream::try_unfold((body, runtime), move |(mut body, runtime)| async move {
            let part = runtime.run(body.part_within(timeout)).await?;
            Ok(part.map(|part| (part, (body, runtime))))
        });
        Ok(parts.boxed())
    }
}
