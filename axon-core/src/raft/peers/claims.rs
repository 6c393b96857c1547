//! Resolves the case that two clusters consider the same replica their member.
//!
//! This happens when the node that created a cluster loses its disk and is told to create a cluster
//! again. The members of the old cluster still dial that node. The new cluster rejects them, and
//! they send it a [`Claim`] that names the member they look for. A replica halts when it finds its
//! own name in a claim, provided that it is the only member of the new cluster and
//!
//! * has not served requests yet (it waits [`CLAIMED_WITHIN`] before its cluster starts), or
//! * the old cluster has a majority without it, so the old data is in use.
//!
//! Otherwise it continues: the remains of an abandoned cluster must not stop its successor. For the
//! same reason, a cluster that an operator has restored or recovered ignores claims.

use super::message::{Claim, PeerRequest};
use super::{Myself, Peers};
use crate::error::Error;
use crate::status::Quorum;
use std::time::Duration;
use tokio::sync::watch;

/// How long the first node waits for claims before its cluster starts: longer than members take to
/// dial again.
pub(crate) const CLAIMED_WITHIN: Duration = Duration::from_millis(750);

/// The latest claim, with the name of its sender.
pub(crate) type Claims = watch::Sender<Option<(Claim, String)>>;

impl Peers {
    /// Tells the replica of another cluster at `address` that it should be our member `name`.
    pub(crate) async fn send_claim(&self, address: &str, name: String) {
        let Quorum { alive, needed, voters, .. } = self.quorum();

        // Before its first pings have ended, a replica reports the quorum of a single voter.
        let quorum = voters > 1 && alive >= needed;
        let request =
            PeerRequest::Claim(Claim { cluster_id: self.myself.cluster_id, name, quorum });

        // An undelivered claim is sent again at the next ping.
        self.notify(address, &request).await;
    }
}

/// Waits until this replica has to halt because of a claim, and returns the reason. `member_count`
/// returns the number of members of its own cluster.
pub(crate) async fn claimed_elsewhere(
    claims: &Claims,
    peers: &Peers,
    member_count: impl Fn() -> usize,
) -> Error {
    let myself = peers.myself();
    let mut claims = claims.subscribe();

    loop {
        let latest = claims.borrow_and_update().clone();
        if let Some((claim, sender)) = latest
            && must_yield(myself, member_count(), &claim)
        {
            let cause = format!(
                "{sender} reports that {} is a member of cluster {}, so this replica must not \
                 create another one ({}). If the disk was lost, empty the data directory and join \
                 the existing cluster",
                myself.name, claim.cluster_id, myself.cluster_id
            );
            tracing::error!("this replica is halting: {cause}");
            return Error::Halted { cause };
        }

        // The sender is borrowed for this call, so this cannot fail.
        let _ = claims.changed().await;
    }
}

/// Reports whether `claim` prevails over this replica's own cluster of `member_count` members.
fn must_yield(myself: &Myself, member_count: usize, claim: &Claim) -> bool {
    if claim.name != myself.name || claim.cluster_id == myself.cluster_id {
        return false;
    }
    match member_count {
        // This replica has not created its cluster yet, so it has served no request.
        0 => true,
        1 => claim.quorum,
        _ => false,
    }
}
