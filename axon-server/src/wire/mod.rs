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
pub mod problem;
pub mod settings;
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
pub use simple::{Pair, PutRequest, Success};

use bytes::Bytes;
use problem::{Code, Problem};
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

/// Estimates the number of values in a JSON document, without parsing it. Once parsed, a small
/// value takes a hundred times its size.
pub(crate) fn count_values(document: &[u8]) -> usize {
    let mut values = 0;
    let mut is_in_string = false;

    let mut bytes = document.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            // Skip the escaped byte, which may be a quote.
            b'\\' => _ = bytes.next(),
            b'"' => is_in_string = !is_in_string,
            b',' | b'[' | b'{' if !is_in_string => values += 1,
            _ => {}
        }
    }
    values
}

/// Rejects a JSON document with more values than any request has.
pub(crate) fn check_complexity(document: &[u8]) -> Result<(), Problem> {
    const VALUES_MAX: usize = 20_000;
    if count_values(document) <= VALUES_MAX {
        return Ok(());
    }

    let error = format!("more than {VALUES_MAX} JSON values in a request");
    let problem = Problem::new(Code::TooLarge, error);
    Err(problem.detail("what", "json_values").detail("limit", VALUES_MAX))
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
