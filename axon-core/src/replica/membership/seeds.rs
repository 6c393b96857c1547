//! Seed addresses, at which a replica looks for its cluster if no known member answers.
//!
//! A configured address may be a DNS name of all processes of a service. So a replica finds its
//! cluster even if all members were replaced or have moved while it was down.

use crate::replica::context::ReplicaContext;
use std::sync::Arc;
use std::time::Duration;

/// The pause between two lookups while somebody is missing.
const INTERVAL: Duration = Duration::from_secs(1);

/// Publishes what `addresses` resolve to: at once, and again while a leader or a member is
/// missing. That member may be the only one behind a name, and know no other address.
pub(crate) async fn run(context: Arc<ReplicaContext>, addresses: Vec<String>) {
    let mut ticks = context.ticks.clone();
    let is_alive = |id| context.peers.is_alive(id);

    loop {
        context.seeds.send_replace(context.peers.resolve_others(&addresses).await);

        ticks.after(INTERVAL).await;
        while context.peers.has_leader() && context.raft.member_ids().into_iter().all(is_alive) {
            ticks.next().await;
        }
    }
}
