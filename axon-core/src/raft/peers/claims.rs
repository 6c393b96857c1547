//! Resolves the case that two clusters consider the same replica their member.
//!
//! It occurs when the node that created a cluster loses its disk and is told to create a cluster again. The
//! members of the old cluster still dial it. The new cluster rejects them, and they send it a [`Claim`]
//! that names the member they look for. A replica of the new cluster that finds its own name in a claim
//! halts if it is the only member of the new cluster, and
//!
//! * has not served requests yet: it waits for claims for [`CLAIMED_WITHIN`] before its cluster starts; or
//! * the old cluster has a majority without it: its data is in use.
//!
//! Otherwise it continues: the remains of an abandoned cluster must not stop its successor. For the same
//! reason, a cluster that an operator has restored or recovered ignores claims.

use super::Peers;
use super::message::{Claim, Request};
use crate::error::Error;
use crate::transport::Lane;
use crate::transport::rpc::{DIAL_TIMEOUT, Hello};
use std::time::Duration;
use tokio::sync::watch;

/// How long the first node waits for claims before its cluster starts: longer than members take to dial
/// again.
pub(crate) const CLAIMED_WITHIN: Duration = Duration::from_millis(750);

/// The latest claim, with the name of its sender.
pub(crate) type Claims = watch::Sender<Option<(Claim, String)>>;

impl Peers {
    /// Notifies the replica of another cluster at `address` that this cluster expects its member `name`
    /// there.
    pub(crate) async fn send_claim(&self, address: &str, name: String) {
        let (myself, quorum) = (self.myself(), self.quorum());
        let quorum = quorum.voters > 1 && quorum.alive >= quorum.needed;
        let request = Request::Claim(Claim { cluster_id: myself.cluster_id, name, quorum });
        // The other cluster rejects members of this one, so the hello names neither cluster nor id.
        let hello = Hello::new(None, None, myself.name.clone(), Lane::Control);
        let delivery = super::ask_address(&self.transport, address, hello, &request, DIAL_TIMEOUT);
        // An undelivered claim is sent again at the next ping.
        let _ = delivery.await;
    }
}

/// Returns an error with the reason once this replica has to halt because of a claim. `members` returns the
/// number of members of its cluster.
pub(crate) async fn claimed_elsewhere(
    claims: &Claims,
    peers: &Peers,
    members: impl Fn() -> usize,
) -> Error {
    let mut claims = claims.subscribe();
    loop {
        let claim = claims.borrow_and_update().clone();
        let (myself, members) = (peers.myself(), members());
        let is_valid = |claim: &Claim| {
            claim.name == myself.name
                && claim.cluster_id != myself.cluster_id
                && (members == 0 || members == 1 && claim.quorum)
        };
        if let Some((claim, sender)) = claim.filter(|(claim, _)| is_valid(claim)) {
            let cause = format!(
                "{sender} reports that {} is a member of cluster {}, so this replica must not \
                 create another one ({}). If the disk was lost, empty the data directory and join \
                 the existing cluster",
                myself.name, claim.cluster_id, myself.cluster_id
            );
            tracing::error!("this replica halts: {cause}");
            return Error::Halted { cause };
        }
        if claims.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}
