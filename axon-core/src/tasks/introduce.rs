//! Tells empty nodes at the configured addresses that their cluster exists already.
//!
//! Listed nodes ask only each other before they create a cluster (`lifecycle/bootstrap.rs`). If all
//! of them have lost their directories, only a member outside of the list still has the data.

use crate::config::{Config, Origin};
use crate::raft::peers::message::PeerRequest;
use crate::raft::replica::Replica;
use crate::raft::ticker::TICK;
use std::sync::Arc;
use std::time::Duration;

/// How long an empty node may run before a member has introduced itself.
pub(crate) const INTRODUCED_WITHIN: Duration = TICK.saturating_mul(3);

/// Runs until the replica stops.
pub(crate) async fn run(replica: Arc<Replica>, config: Arc<Config>) {
    let mut ticks = replica.ticks();

    loop {
        if !is_needed(&replica, &config.origin) {
            ticks.next().await;
            continue;
        }

        for address in config.origin.addresses() {
            let address = address.clone();
            let peers = replica.peers().clone();
            let request = PeerRequest::Introduce(peers.myself().peer_address.clone());
            replica.spawn(async move { peers.notify(&address, &request).await });
        }

        // The ticks of a replica without peers are too rare for this.
        tokio::time::sleep(TICK).await;
    }
}

/// Reports whether the nodes at the addresses of `origin` could overlook this cluster.
fn is_needed(replica: &Replica, origin: &Origin) -> bool {
    let may_be_overlooked = match origin {
        Origin::Members(_) => replica.has_joined(),
        // A replica that once joined, and is now alone, was recovered or restored.
        Origin::Join(_) => replica.member_ids() == [replica.id()],
        Origin::Resume | Origin::Init(_) => false,
    };

    may_be_overlooked
        && !replica.members().iter().any(|entry| {
            replica.peers().is_alive(entry.id)
                && origin.addresses().contains(&entry.member.peer_address)
        })
}
