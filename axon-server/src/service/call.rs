//! The context that a handler gets: the caller, and a store that writes in the caller's name.
//!
//! A [`Call`] also checks permissions (`permissions.rs`), charges memory to its client
//! (`budgets.rs`), and collects what the audit log and the usage record about the request.

use super::{Class, Node, Route};
use crate::auth::audit::AuditEntry;
use crate::auth::caller::Caller;
use crate::net::stream_permits::StreamPermit;
use crate::net::{ClientId, Connection, Permit};
use crate::wire::problem::{Code, Problem};
use crate::wire::usage::Load;
use axon_core::access::Permission;
use axon_core::{KeyRange, Store};
use axum::http::{StatusCode, Uri};
use parking_lot::{Mutex, MutexGuard};
use std::net::IpAddr;
use std::ops::{Bound, Deref};
use std::sync::Arc;
use std::time::Duration;

/// The longest prefix in the usage and in logs.
const PREFIX_BYTES_MAX: usize = 64;

/// A request on its way through the server. Lives until its response has ended.
///
/// It dereferences to the [`Node`], which has what all requests share, such as `cluster`.
pub(crate) struct Call {
    pub(super) node: Arc<Node>,
    pub(crate) route: &'static Route,
    pub(crate) caller: Arc<Caller>,
    /// The address of the client, even if the launcher or a proxy has forwarded the request.
    pub(crate) address: IpAddr,
    /// Whether the request is a gRPC call.
    pub(crate) is_grpc: bool,
    /// Whether the connection uses TLS.
    pub(crate) is_encrypted: bool,
    /// The target of a call of etcd's API, on a replica that does not know its own address.
    pub(crate) target: Option<Box<Uri>>,
    /// The version of the client's service, if it has stated one.
    pub(crate) service_version: Option<u32>,
    /// Reads are linearizable. Writes name the caller, and are applied only if the caller still has
    /// the permissions that the request has used.
    pub(crate) store: Store,
    pub(super) connection: Connection,
    pub(super) client: ClientId,
    state: Mutex<CallState>,
}

/// How a request has reached the node. See the fields of [`Call`].
pub(super) struct CallOrigin {
    pub(super) address: IpAddr,
    pub(super) is_grpc: bool,
    pub(super) is_encrypted: bool,
    pub(super) target: Option<Box<Uri>>,
    pub(super) service_version: Option<u32>,
    pub(super) connection: Connection,
}

/// The part of a [`Call`] that changes while the request runs.
#[derive(Default)]
pub(super) struct CallState {
    /// The memory of the request itself, without its body.
    pub(super) head: Option<Permit>,
    /// The memory of what was decoded from the body.
    pub(super) body: Option<Permit>,
    /// The memory that is reserved for the response.
    pub(super) reserved: Option<Permit>,
    /// Set once the response is a [download](Call::start_download).
    pub(super) download: Option<StreamPermit>,
    /// The prefix under which the usage counts the request: see [`usage_prefix`].
    pub(super) prefix: Option<Box<[u8]>>,
    /// What the request acts on, for the audit log.
    pub(super) object: String,
    /// Whether the audit log has the request as refused.
    pub(super) is_refused: bool,
    pub(super) received_bytes: u64,
    /// Whether the usage has counted the request. A stream is counted when it opens, and its later
    /// bytes as they pass.
    pub(super) is_recorded: bool,
    /// Whether the request is a batch, whose calls are counted instead of the request.
    pub(super) is_batch: bool,
}

/// A finished call of a batch, which counts like a request of its own.
#[derive(Clone, Copy)]
pub(crate) struct BatchedCall<'a> {
    pub(crate) class: Class,
    /// The permissions that the call needed.
    pub(crate) needed: &'a [Permission],
    pub(crate) status: StatusCode,
    pub(crate) elapsed: Duration,
    pub(crate) received_bytes: u64,
    pub(crate) sent_bytes: u64,
}

impl Deref for Call {
    type Target = Node;

    fn deref(&self) -> &Node {
        &self.node
    }
}

impl Call {
    pub(super) fn new(
        node: Arc<Node>,
        route: &'static Route,
        caller: Caller,
        arrival: CallOrigin,
    ) -> Self {
        let CallOrigin { address, is_grpc, is_encrypted, target, service_version, connection } =
            arrival;
        let client = caller.client(address);
        let caller = Arc::new(caller);

        // Evaluated for each write, so that it carries all permissions that were used before it.
        let authorize = {
            let caller = caller.clone();
            let cluster = node.cluster.clone();
            move || caller.authorization(&cluster, caller.used())
        };
        let store = node.cluster.store_authorized_by(authorize);
        let store = match &client {
            ClientId::User(name) => store.as_user(name.clone()),
            ClientId::Address(network) => store.for_address(*network),
        };
        let store = match service_version {
            Some(version) => store.for_service_version(version),
            None => store,
        };

        Self {
            node,
            route,
            caller,
            address,
            is_grpc,
            is_encrypted,
            target,
            service_version,
            store,
            connection,
            client,
            state: Mutex::default(),
        }
    }

    /// Returns a call for the same request, from `caller`.
    pub(super) fn with_caller(&self, caller: Caller) -> Self {
        let arrival = CallOrigin {
            address: self.address,
            is_grpc: self.is_grpc,
            is_encrypted: self.is_encrypted,
            target: self.target.clone(),
            service_version: self.service_version,
            connection: self.connection.clone(),
        };

        let call = Self::new(self.node.clone(), self.route, caller, arrival);
        call.set_audit_object(std::mem::take(&mut self.state().object));
        call
    }

    pub(super) fn state(&self) -> MutexGuard<'_, CallState> {
        self.state.lock()
    }

    /// Returns the name of the caller, if the caller is a user.
    pub(crate) fn user(&self) -> Option<&str> {
        self.caller.name().map(|name| &**name)
    }
}

/// The audit log.
impl Call {
    /// Names what the request acts on. By default, that is the parameters in its path.
    pub(crate) fn set_audit_object(&self, object: impl Into<String>) {
        self.state().object = object.into();
    }

    /// Returns `problem`, after recording it in the audit log if it is about credentials or
    /// permissions.
    pub(crate) fn audit_refusal(&self, problem: Problem) -> Problem {
        self.audit_refusal_as(self.user(), problem)
    }

    /// Like [`audit_refusal`](Self::audit_refusal), for a caller who claims to be `user`.
    pub(super) fn audit_refusal_as(&self, user: Option<&str>, problem: Problem) -> Problem {
        if matches!(problem.code(), Code::Unauthorized | Code::Forbidden) {
            self.state().is_refused = true;
            self.audit.refused(AuditEntry { user, ..self.audit_entry() }, problem.message());
        }
        problem
    }

    pub(super) fn audit_entry(&self) -> AuditEntry<'_> {
        AuditEntry { user: self.user(), address: self.address, route: &self.route.name }
    }
}

/// Metrics and usage.
impl Call {
    /// Counts bytes of the request body.
    pub(crate) fn count_received(&self, bytes: usize) {
        if self.is_grpc {
            self.metrics.count_grpc_received(bytes);
        }

        let mut state = self.state();
        state.received_bytes += bytes as u64;
        if state.is_recorded {
            let load = Load { received_bytes: bytes as u64, ..Load::default() };
            self.usage.add(self, state.prefix.as_deref(), load);
        }
    }

    /// Marks the request as a batch: its calls are counted instead of the request itself.
    pub(crate) fn begin_batch(&self) {
        self.state().is_batch = true;
    }

    /// Counts one call of a batch as a request.
    pub(crate) fn count_batched(&self, call: BatchedCall<'_>) {
        let load = Load::of_request(call.status.as_u16(), call.received_bytes, call.sent_bytes);
        self.usage.add(self, usage_prefix(call.needed), load);
        self.metrics.observe_keys(call.class, call.status, call.elapsed);
    }
}

/// Returns the prefix under which the usage counts a request with the permissions `needed`: the
/// first segment of its first key.
pub(super) fn usage_prefix(needed: &[Permission]) -> Option<&[u8]> {
    match needed.first()? {
        Permission::Read(keys) | Permission::Write(keys) => Some(first_segment(keys)),
        _ => None,
    }
}

/// Returns the first key of `keys`, up to and including its first `/` or `:` after the first byte.
/// Returns nothing if there is none: a whole key, such as a session's id, may be a secret.
fn first_segment(keys: &KeyRange) -> &[u8] {
    let (Bound::Included(key) | Bound::Excluded(key)) = &keys.start else { return &[] };
    let key = &key[..key.len().min(PREFIX_BYTES_MAX)];

    match (1..key.len()).find(|&at| matches!(key[at], b'/' | b':')) {
        Some(separator) => &key[..=separator],
        None => &[],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_is_the_first_segment_of_a_key() {
        for (key, prefix) in [
            ("a/b/c", "a/"),
            ("/registry/pods", "/registry/"),
            ("session:SEC/RET", "session:"),
            ("SECRET", ""),
        ] {
            assert_eq!(first_segment(&KeyRange::key(key)), prefix.as_bytes());
        }
        assert_eq!(first_segment(&KeyRange::all()), b"");
        assert_eq!(first_segment(&KeyRange::key("x".repeat(PREFIX_BYTES_MAX) + "/")), b"");
    }
}
