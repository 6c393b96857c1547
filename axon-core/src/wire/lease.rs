//! Leases with their keys. Times are in whole seconds.

use super::text::{Encoding, Text};
use crate::store::LeaseStatus;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// A lease.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Lease<'a> {
    /// The id, in hexadecimal digits.
    pub(crate) id: String,
    /// The TTL in seconds.
    ttl: u64,
    /// The remaining TTL in seconds.
    remaining: u64,
    /// Its keys, or the first of them.
    pub(crate) keys: Vec<LeasedKey<'a>>,
    /// Whether there are more keys.
    pub(crate) more: bool,
}

/// A key of a lease.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[allow(clippy::struct_field_names, reason = "the names in JSON")]
pub struct LeasedKey<'a> {
    /// The key.
    #[schema(value_type = String)]
    key: Text<'a>,
    /// The encoding of `key` if it is not text.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    key_encoding: Option<Encoding>,
    /// For a key in the queue of a lock or an election: how many bytes of the key are its name.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    queue_bytes: Option<usize>,
}

impl LeasedKey<'_> {
    /// Decodes the key.
    pub(crate) fn into_bytes(self) -> Result<Bytes, String> {
        self.key.decode("key", self.key_encoding)
    }
}

impl<'a> Lease<'a> {
    /// Converts a lease with the first `keys_max` of `keys`. `queues` has the queue of each lock
    /// key among them.
    #[must_use]
    pub fn new(
        status: &LeaseStatus,
        keys: &'a [Bytes],
        queues: &BTreeMap<Bytes, Bytes>,
        keys_max: usize,
    ) -> Self {
        let shown = keys.iter().take(keys_max).map(|key| {
            let queue_bytes = queues.get(key).map(Bytes::len);
            let key = Text::new(key);
            LeasedKey { key_encoding: key.encoding(), key, queue_bytes }
        });

        Self {
            id: status.id.to_string(),
            ttl: status.ttl.as_secs(),
            remaining: status.remaining.as_secs(),
            keys: shown.collect(),
            more: keys.len() > keys_max,
        }
    }
}

/// The response to `GET /v1/leases`: a page.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Leases<'a> {
    /// The leases in order of their ids, each with its first keys.
    pub leases: Vec<Lease<'a>>,
    /// The value of `after` for the next page; null on the last page.
    #[schema(required = true)]
    pub next: Option<String>,
}
