//! Seed addresses, at which a replica looks for its cluster if no known member answers.
//!
//! A configured address may be a DNS name of all processes of a service. So a replica finds its
//! cluster even if all members were replaced or have moved while it was down.

use crate::replica::context::ReplicaContext;
use std::sync::Arc;
use std::time::Duration;

/// The pause between two lookups while no leader is heard.
const INTERVAL: Duration = Duration::from_secs(1);

/// Publishes what `addresses` resolve to: at once, and again whenever no leader is heard.
pub(crate) async fn run(context: Arc<ReplicaContext>, addresses: Vec<String>) {
    let mut ticks = context.ticks.clone();
    loop {
        context.seeds.send_replace(context.peers.resolve_others(&addresses).await);

        ticks.after(INTERVAL).await;
        while context.peers.has_leader() {
            ticks.next().await;
        }
    }
}
