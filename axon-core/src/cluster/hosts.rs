//! Requests between the processes that host the replicas of a cluster.

use super::Cluster;
use crate::error::Error;
use crate::raft::peers::message::{PeerReply, PeerRequest};
use crate::types::NodeId;
use bytes::Bytes;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// How long another host may take to respond, on a fast network.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(800);

impl Cluster {
    /// Sets the function that responds to [`ask_host`](Self::ask_host) of other members, in place
    /// of an earlier one. `axon-server` sets its own.
    ///
    /// The function runs in the replica's runtime, so it must not block. The replica keeps it, so
    /// it must not own a [`Cluster`].
    ///
    /// # Errors
    /// An error of `respond` reaches the other host as the reason of [`Error::NotReady`].
    pub fn respond_to_hosts(
        &self,
        respond: impl Fn(&[u8]) -> Result<Bytes, String> + Send + Sync + 'static,
    ) {
        self.inner.host.set_responder(Arc::new(respond));
    }

    /// Tells the replica when the certificate of its host's API expires; `None` if there is none,
    /// or it renews itself. Two weeks before, that becomes a finding of [`health`](Self::health).
    pub fn set_certificate_expiry(&self, expires: Option<SystemTime>) {
        let since_epoch = expires.map(|time| time.duration_since(UNIX_EPOCH).unwrap_or_default());
        self.inner.host.set_certificate_expiry(since_epoch);
    }

    /// Tells the replica why its host cannot reload files such as a token or a certificate. Until
    /// the `reasons` are empty again, they are a critical finding of [`health`](Self::health).
    pub fn set_refused_files(&self, reasons: Vec<String>) {
        self.inner.host.set_refused_files(reasons);
    }

    /// Sends `request` to the process that hosts the member `id`, and returns its response. Uses
    /// the connection between the replicas, so both ends are authenticated. Needs no quorum. Meant
    /// for small messages, such as a status. Returns `None` if that process has set no responder.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// [`Error::UnknownMember`]; [`Error::NotReady`] with the reason if there is no response within
    /// about a second.
    pub async fn ask_host(&self, id: NodeId, request: Bytes) -> Result<Option<Bytes>, Error> {
        let replica = self.inner.running()?;
        let unknown = || Error::unknown_member(id.to_string());
        let member = replica.context.raft.member(id).ok_or_else(unknown)?.member;

        let reply = if id == replica.context.raft.id() {
            Ok(self.inner.host.reply(&request))
        } else {
            let request = PeerRequest::Host(request);
            let asking =
                replica.context.peers.ask(id, &member.peer_address, &request, RESPONSE_TIMEOUT);
            self.inner.runtime.run(asking).await
        };

        let reason = match reply {
            Ok(PeerReply::Host(response)) => return Ok(Some(response)),
            Ok(PeerReply::Unsupported(_)) => return Ok(None),
            Ok(PeerReply::Unavailable(reason)) => reason,
            Ok(_) => "it rejected this replica".into(),
            Err(error) => error.to_string(),
        };
        Err(Error::not_ready(format!("{} is not responding: {reason}", member.name)))
    }
}
