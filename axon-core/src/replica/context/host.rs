//! What the process that hosts a replica contributes: responses to other hosts, and facts for the
//! replica's findings. Requests between hosts share the control lane, and are opaque to Axon.

use crate::raft::peers::message::PeerReply;
use crate::runtime::{HostRuntime, PendingProbes, lock};
use bytes::Bytes;
use std::sync::{Arc, Mutex};
use std::time::Duration;

type Respond = dyn Fn(&[u8]) -> Result<Bytes, String> + Send + Sync;

/// What the host has set. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct HostHooks {
    state: Arc<Mutex<HostState>>,
    /// The runtime that has started the replica.
    pub(crate) runtime: HostRuntime,
    /// The probes of that runtime, and of those that have taken leases.
    pub(crate) probes: PendingProbes,
}

#[derive(Default)]
struct HostState {
    respond: Option<Arc<Respond>>,
    /// When the certificate of its API expires, as a time since 1970.
    certificate_expiry: Option<Duration>,
    /// Why it cannot use the present content of its files.
    refused_files: Vec<String>,
}

impl HostHooks {
    /// Returns the hooks of a replica that is started from this thread.
    pub(crate) fn for_caller() -> Self {
        Self { runtime: HostRuntime::current_with_workers(), ..Self::default() }
    }

    pub(crate) fn set_responder(&self, respond: Arc<Respond>) {
        lock(&self.state).respond = Some(respond);
    }

    pub(crate) fn reply(&self, request: &[u8]) -> PeerReply {
        let Some(respond) = lock(&self.state).respond.clone() else {
            return PeerReply::Unsupported(
                "its process does not serve requests from other members".into(),
            );
        };
        match respond(request) {
            Ok(response) => PeerReply::Host(response),
            Err(reason) => PeerReply::Unavailable(reason),
        }
    }

    pub(crate) fn set_certificate_expiry(&self, since_epoch: Option<Duration>) {
        lock(&self.state).certificate_expiry = since_epoch;
    }

    pub(crate) fn certificate_expiry(&self) -> Option<Duration> {
        lock(&self.state).certificate_expiry
    }

    pub(crate) fn set_refused_files(&self, reasons: Vec<String>) {
        lock(&self.state).refused_files = reasons;
    }

    pub(crate) fn refused_files(&self) -> Vec<String> {
        lock(&self.state).refused_files.clone()
    }
}
