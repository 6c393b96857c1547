//! The JSON types of the HTTP API.
//!
//! The names and the order of the fields are part of the API; `tests/fixtures` has the documented
//! form of each type, and `/openapi.json` is generated from the types and their doc
//! comments. Types borrow their data, so that a response is encoded once, into the buffer that is
//! sent.
//!
//! The types of keys are in [`axon_core::wire`], which the client shares. [`simple`] has those of
//! `/kv`; [`lease`] those of leases, locks and elections; [`access`], [`cluster`], [`events`],
//! [`import`], [`migration`], [`settings`], [`usage`] and [`counters`] the others. [`problem`] has
//! the errors.

pub mod access;
mod address;
pub(crate) mod change_cache;
pub mod cluster;
mod code;
pub mod event_source;
pub mod events;
pub mod import;
pub mod join;
pub mod key;
pub mod lease;
pub mod migration;
mod path;
pub mod problem;
pub mod settings;
pub(crate) mod shape;
pub mod simple;
pub mod usage;

pub use address::{Advertise, HostPort, parse_host};
pub use axon_core::wire::problem::{NOT_APPLIED, ProblemDocument};
pub use axon_core::wire::{batch, counters, json, kv, text, txn, undo, watch};
pub use cluster::{
    Check, ClientCertificates, EtcdHealth, Health, Members, NodeStatus, TransferRequest, Upgrade,
    Version, cluster_id,
};
pub use events::Events;
pub use join::{
    Base64, InvitationRequest, Invitations, JoinRequest, ListedInvitation, NewInvitation,
    NodeCertificates, RenewRequest,
};
pub use path::describe_path;
pub use simple::{Pair, PutRequest, Success};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The version that this server reports.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The version of etcd whose API is served. Clients use features according to it.
pub const ETCD_VERSION: &str = "3.6.0";

/// Encodes `value` as JSON.
#[must_use]
pub fn encode(value: &impl Serialize) -> Bytes {
    let mut buffer = Vec::with_capacity(128);
    append(&mut buffer, value);
    Bytes::from(buffer)
}

/// Appends `value` to `buffer` as JSON.
pub fn append(buffer: &mut Vec<u8>, value: &impl Serialize) {
    serde_json::to_writer(buffer, value).expect("the types of this module are valid JSON");
}

/// Returns the entity tag of a revision or a fingerprint, as `If-Match` takes it.
pub(crate) fn etag(number: u64) -> String {
    format!("\"{number}\"")
}

/// Parses a body, which must be a JSON object. `expected` shows its shape in the error message.
pub(crate) fn parse_object<'a, T: Deserialize<'a>>(
    body: &'a [u8],
    expected: &str,
) -> Result<T, String> {
    json::parse_object(body).map_err(|error| format!("the body must be {expected}: {error}"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    /// Checks that `value` is encoded exactly as `expected`.
    #[track_caller]
    pub(super) fn assert_json(value: &impl Serialize, expected: &str) {
        assert_eq!(String::from_utf8(encode(value).to_vec()).unwrap(), expected.trim_end());
    }
}
