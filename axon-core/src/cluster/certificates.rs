//! Replaces a replica's secret, and signs the keys of nodes that do not have it.

use super::{Cluster, RETRY_INTERVAL};
use crate::error::{Error, Rejection};
use crate::machine::commands::{AllocateNode, LoggedCommand, Outcome};
use crate::replica::Replica;
use crate::runtime;
use crate::transport::Lane;
use crate::transport::certificate::{Certificate, Subject};
use crate::transport::secret::{Secret, signer};
use crate::types::{Member, NodeId};
use std::time::Duration;

impl Cluster {
    /// Replaces the secret of this replica, without interrupting it.
    ///
    /// To replace the secret of a cluster, update all members three times: to accept the new secret
    /// (see [`Secret::new`]), to use it and accept the old one, and to use it alone.
    /// Connections that were made with the old secret end at the last step.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let cluster = axon_core::Cluster::open(dir.path()).await?;
    /// use axon_core::config::Secret;
    ///
    /// cluster.set_secret(&Secret::new("86a3f7d0c1e95b24\naccept: d1e0937ab5c2f846")?);
    /// # Ok(()) }
    /// ```
    pub fn set_secret(&self, secret: &Secret) {
        if let Some(transport) = self.inner.transport.get() {
            transport.set_secret(secret);
        }
        self.inner.new_secret.send_replace(Some(secret.clone()));
    }

    /// Returns a channel with the latest argument of [`set_secret`](Self::set_secret).
    #[cfg(feature = "serve")]
    #[must_use]
    #[cfg_attr(not(any(clippy, doc)), deprecated = "unstable: only for Axon's programs")]
    pub fn new_secrets(&self) -> tokio::sync::watch::Receiver<Option<Secret>> {
        self.inner.new_secret.subscribe()
    }

    /// Allocates a node id, and signs `public_key` for it with the cluster's `secret`. The
    /// signature also covers `host`: see [`Certificate::host`].
    ///
    /// A new node joins with its key and this certificate ([`Secret::certified`]), once, and never
    /// learns the secret. [`remove`](Self::remove) revokes the key, even before the node has
    /// joined.
    ///
    /// Cancel safe: at most an id stays unused.
    ///
    /// # Errors
    /// As for a write; [`Error::Conflict`] if `secret` is a certified key itself.
    #[cfg(feature = "serve")]
    #[cfg_attr(not(any(clippy, doc)), deprecated = "unstable: only for Axon's programs")]
    pub async fn issue_certificate(
        &self,
        secret: &Secret,
        public_key: &[u8],
        host: &str,
    ) -> Result<Certificate, Error> {
        let replica = self.inner.joined_replica().await?;
        let timeout = self.request_timeout();
        let public_key = public_key.to_vec();
        let host = host.to_owned();

        let allocating = async move {
            let cluster_id = replica.context.identity.cluster_id;
            let nonce = runtime::random_u128();
            let allocated = allocate_node_id(&replica, nonce, timeout).await;
            allocated.map(|node_id| Subject { cluster_id, node_id, nonce, public_key, host })
        };
        let subject = self.inner.run(allocating).await?;
        sign(secret, subject)
    }

    /// Signs a member's certificate again. While the secret is being replaced, the holder needs a
    /// renewed certificate after each step.
    ///
    /// If another secret signs than before, the new certificate is for `next_key`, so that a leaked
    /// key ends with the old secret. The caller must know that the holder of `old` has chosen it.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// [`Error::Conflict`] if the certificate is not valid; [`Error::UnknownMember`] if its holder
    /// is not a member.
    #[cfg(feature = "serve")]
    #[cfg_attr(not(any(clippy, doc)), deprecated = "unstable: only for Axon's programs")]
    pub async fn renew_certificate(
        &self,
        secret: &Secret,
        old: &Certificate,
        next_key: Option<&[u8]>,
    ) -> Result<Certificate, Error> {
        let replica = self.inner.joined_replica().await?;
        let timeout = self.request_timeout();
        let id = old.node_id();

        // The authorities are the public keys of the accepted secrets. Any of them may have
        // signed the old certificate, and the first one signs the new one.
        let authorities = secret.authorities();
        let signer = signer(old).filter(|signer| authorities.contains(signer));
        if signer.is_none() || !old.is_for(replica.context.identity.cluster_id, id) {
            return Err(Error::conflict(
                "the certificate was not issued by this cluster, or the cluster secret was rotated",
            ));
        }

        let keeps_signer = signer == Some(authorities[0]);
        let subject = old.subject.clone();
        let checking = async move {
            replica.client.linearize(timeout).await?;
            let unknown = || Error::unknown_member(id.to_string());
            let member = replica.context.raft.member(id).ok_or_else(unknown)?.member;
            if keeps_signer {
                return Ok(());
            }

            // The old secret may have leaked, and a certificate that was forged with it must not
            // outlive it. So the member has to prove that the key is its own.
            let channel = replica.context.peers.dial(id, &member.peer_address, Lane::Control).await;
            match channel.ok().and_then(|channel| channel.certificate) {
                Some(shown) if shown.subject == subject => Ok(()),
                _ => Err(Error::conflict(
                    "the member at the registered address did not present this key",
                )),
            }
        };

        self.inner.run(checking).await?;

        let public_key = match next_key {
            Some(next_key) if !keeps_signer => next_key,
            _ => old.public_key(),
        };
        sign(secret, Subject { public_key: public_key.to_vec(), ..old.subject.clone() })
    }
}

/// Allocates the id for the node that will join with `nonce`. The same nonce gets the same id, so
/// the command can be repeated.
async fn allocate_node_id(
    replica: &Replica,
    nonce: u128,
    timeout: Duration,
) -> Result<NodeId, Error> {
    let command = LoggedCommand::repeatable(AllocateNode { nonce, member: Member::default() });

    let begun = runtime::now();
    loop {
        match replica.client.propose(&command, timeout).await? {
            Outcome::NodeAllocated(node_id) => return Ok(node_id),
            // A new cluster serves writes a moment before it allocates ids.
            Outcome::Rejected(Rejection::NotBootstrapped) if begun.elapsed() < timeout => {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            other => return Err(Error::conflict(format!("no id was allocated: {other:?}"))),
        }
    }
}

fn sign(secret: &Secret, subject: Subject) -> Result<Certificate, Error> {
    secret
        .sign(subject)
        .ok_or_else(|| Error::conflict("signing a certificate requires the cluster secret"))
}
