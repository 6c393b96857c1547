//! Seed addresses, at which a replica looks for its cluster if no known member answers.
//!
//! A configured address may be a DNS name of all processes of a service. So a replica finds its
//! cluster even if all members were replaced or have moved while it was down.

use super::Peers;
use crate::raft::ticker::Ticks;
use crate::runtime::lock;
use crate::transport;
use std::sync::Arc;
use std::time::Duration;

/// The pause between two lookups while no leader is heard.
const INTERVAL: Duration = Duration::from_secs(1);

impl Peers {
    pub(crate) fn seeds(&self) -> Vec<String> {
        lock(&self.seeds).clone()
    }

    /// Returns what `addresses` resolve to, without the address of this replica.
    pub(crate) async fn resolve_others(&self, addresses: &[String]) -> Vec<String> {
        transport::resolve_others(&*self.transport, addresses, &self.myself.peer_address).await
    }

    /// Resolves `addresses` to the seeds: at once, and again whenever no leader is heard.
    pub(crate) async fn resolve_seeds(self: Arc<Self>, addresses: Vec<String>, mut ticks: Ticks) {
        loop {
            let seeds = self.resolve_others(&addresses).await;
            *lock(&self.seeds) = seeds;

            ticks.after(INTERVAL).await;
            while self.has_leader() {
                ticks.next().await;
            }
        }
    }
}
