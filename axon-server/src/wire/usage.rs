//! The load on a node by consumer, and the space of the keys by prefix.

use super::text::{Encoding, Text};
use serde::{Deserialize, Serialize};
use std::ops::AddAssign;
use utoipa::ToSchema;

/// The response to `GET /v1/usage`. Each list contains the top 100 entries by load, highest first.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Usage {
    /// The period that the report covers, in seconds.
    pub seconds: u64,
    /// Usage by user. Requests without a user are not listed.
    pub users: Vec<Consumer>,
    /// Usage by client address.
    pub addresses: Vec<Consumer>,
    /// Usage by each request's first key, up to its first `/` or `:`. Only prefixes that the caller
    /// may read are listed.
    pub prefixes: Vec<Consumer>,
}

/// A user, an address or a prefix with its requests.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Consumer {
    /// The user name, address or prefix. Bytes of a prefix that are not printable ASCII are
    /// escaped.
    pub name: String,
    /// The load that it accounts for.
    #[serde(flatten)]
    pub load: Load,
}

/// Request and byte counts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Load {
    /// Requests that were answered or cancelled. Each call in a batch counts as one request.
    pub requests: u64,
    /// Requests with a status of 400 or higher, except 404.
    pub errors: u64,
    /// Bytes of request bodies.
    pub received_bytes: u64,
    /// Bytes of response bodies.
    pub sent_bytes: u64,
}

impl Load {
    /// Returns the load of one request that was answered with `status`.
    pub(crate) fn of_request(status: u16, received_bytes: u64, sent_bytes: u64) -> Self {
        let errors = u64::from(status >= 400 && status != 404);
        Self { requests: 1, errors, received_bytes, sent_bytes }
    }

    /// Returns how heavy it is: a request weighs as much as 1 KiB.
    pub(crate) fn weight(&self) -> u64 {
        (self.requests << 10) + self.received_bytes + self.sent_bytes
    }
}

impl AddAssign for Load {
    fn add_assign(&mut self, other: Self) {
        self.requests += other.requests;
        self.errors += other.errors;
        self.received_bytes += other.received_bytes;
        self.sent_bytes += other.sent_bytes;
    }
}

/// The response to `GET /v1/space`.
#[derive(Debug, Serialize, ToSchema)]
pub struct Space<'a> {
    /// The folders with keys in this page.
    pub folders: Vec<FolderSpace<'a>>,
    /// The `cursor` for the next page; null on the last page.
    #[schema(required = true)]
    pub next: Option<String>,
}

/// The keys with a common prefix.
#[derive(Debug, Serialize, ToSchema)]
pub struct FolderSpace<'a> {
    /// The prefix.
    #[schema(value_type = String)]
    pub prefix: Text<'a>,
    /// The encoding of `prefix` if it is not text.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub key_encoding: Option<Encoding>,
    /// The number of keys.
    pub keys: u64,
    /// Bytes of the keys and their current values.
    pub bytes: u64,
}
