//! The JSON types of `/v1` that both a server and a [`client`](crate::client) use. Their schemas
//! and doc comments become a part of `/openapi.json`.
//!
//! The names and the order of the fields are part of the API. Responses borrow their data, so that
//! it is not copied before it is encoded. A conversion that fails returns a description of what is
//! malformed.

pub mod batch;
pub mod counters;
pub mod json;
pub mod kv;
pub mod lease;
pub mod problem;
pub mod range;
mod strict;
pub mod text;
pub mod txn;
pub mod undo;
pub mod watch;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The request header with the id of the cluster that the client expects. A node of another cluster
/// rejects the request.
pub const CLUSTER_ID: &str = "x-axon-cluster-id";
/// The request header with the version of the client's service. A node rejects the request if the
/// cluster's minimum is higher.
pub const SERVICE_VERSION: &str = "x-axon-service-version";
/// The header with the id of a watch on its node.
pub const WATCH_ID: &str = "x-axon-watch-id";
/// The media type of JSON documents that are separated by newlines.
pub const NDJSON: &str = "application/x-ndjson";

/// The response to `GET /v1/endpoints`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Endpoints {
    /// The id of the cluster, for `X-Axon-Cluster-Id`.
    pub cluster_id: String,
    /// The id of the first cluster that it descends from, through restores; its own if there is
    /// none.
    pub ancestor_id: String,
    /// The address of the node that answers.
    pub address: String,
    /// The address of the leader; null if it is unknown or has no API.
    #[schema(required = true)]
    pub leader: Option<String>,
    /// The addresses of all members that have an API.
    pub members: Vec<String>,
    /// The revision that the node has applied.
    pub revision: u64,
    /// The oldest revision that it can read. After a restore, that is above all revisions of the
    /// old cluster.
    pub compacted_revision: u64,
}
