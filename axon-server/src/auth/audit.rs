//! The audit log: sign-ins, refusals and administrative actions, under the tracing target `axon_audit`.
//!
//! With `--log-format json` each entry is a line of JSON. An entry has the user, the client's address and the
//! route, never a secret, a key or a value. Refusals, which anybody can cause, are limited for each user and route; the
//! next entry counts the omitted ones.

use crate::net::Throttle;
use std::net::IpAddr;

/// The target of all entries.
const TARGET: &str = "axon_audit";

/// Who has sent which request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Entry<'a> {
    /// The user, who must exist; `None` for everybody else.
    pub(crate) user: Option<&'a str>,
    pub(crate) address: IpAddr,
    /// The method and the path of the route.
    pub(crate) route: &'static str,
}

/// The audit log of a node.
#[derive(Debug, Default)]
pub(crate) struct Audit {
    refusals: Throttle<(Option<String>, &'static str)>,
}

impl Entry<'_> {
    /// Records that an administrative action or a sign-in has ended with the HTTP `status`.
    pub(crate) fn record(self, action: &str, object: &str, status: u16) {
        let Self { user, address, route } = self;
        let outcome = if status < 400 { "done" } else { "failed" };
        tracing::info!(target: TARGET, user, %address, route, action, object, status, "{outcome}");
    }
}

impl Audit {
    /// Records that a request was refused for its credentials or its permissions.
    pub(crate) fn refused(&self, Entry { user, address, route }: Entry<'_>, reason: &str) {
        let Some(omitted) = self.refusals.admit((user.map(str::to_owned), route)) else { return };
        tracing::warn!(target: TARGET, user, %address, route, reason, omitted, "refused");
    }
}
