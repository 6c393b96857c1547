//! The audit log: sign-ins, refusals and administrative actions, under the tracing target
//! `axon_audit`.
//!
//! With `--log-format json` each entry is a line of JSON. An entry has the user, the client's
//! address and the route, but never a secret, a key or a value. Anybody can cause refusals and
//! failures, so they are throttled for each user and route; the next entry counts the omitted ones.

use axon_core::serve::LogRateLimiter;
use std::net::IpAddr;

/// The target of all entries.
const TARGET: &str = "axon_audit";
/// The length at which the object of an action is truncated. Valid names are shorter.
const OBJECT_BYTES_MAX: usize = 320;

/// Who has sent which request.
#[derive(Debug, Clone, Copy)]
pub struct AuditEntry<'a> {
    /// The user, who must exist; `None` for everybody else.
    pub user: Option<&'a str>,
    /// The address of the client.
    pub address: IpAddr,
    /// The method and the path of the route.
    pub route: &'static str,
}

/// The audit log of a node.
#[derive(Debug, Default)]
pub struct Audit {
    /// By user and route.
    refusals: LogRateLimiter<(Option<String>, &'static str)>,
}

impl Audit {
    /// Records that an administrative action or a sign-in has ended with the HTTP `status`.
    pub fn record(&self, entry: AuditEntry<'_>, action: &str, object: &str, status: u16) {
        let AuditEntry { user, address, route } = entry;
        let object = &object[..object.floor_char_boundary(OBJECT_BYTES_MAX)];

        if status < 400 {
            tracing::info!(target: TARGET, user, %address, route, action, object, status, "done");
        } else if let Some(omitted) = self.refusals.allow((user.map(str::to_owned), route)) {
            tracing::info!(target: TARGET, user, %address, route, action, object, status, omitted, "failed");
        }
    }

    /// Records that a request was refused for its credentials or its permissions.
    pub fn refused(&self, entry: AuditEntry<'_>, reason: &str) {
        let AuditEntry { user, address, route } = entry;
        let Some(omitted) = self.refusals.allow((user.map(str::to_owned), route)) else { return };
        tracing::warn!(target: TARGET, user, %address, route, reason, omitted, "refused");
    }
}
