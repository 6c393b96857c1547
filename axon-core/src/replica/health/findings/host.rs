//! The finding about a service whose runtime hangs, while its replica goes on.

use super::{INTERVAL, ReplicaFacts};
use crate::replica::context::ReplicaContext;
use std::sync::Arc;
use std::time::Duration;

/// How long a task must wait for the service's runtime before that counts as stalled.
const STALLED_AFTER: Duration = Duration::from_secs(1);

/// Probes the runtime that has started the replica, until either of them stops. So a stall is also
/// found in a service that has no leases.
pub(crate) async fn probe_host(context: Arc<ReplicaContext>) {
    let mut ticks = context.ticks.clone();
    while context.host.runtime.probe(&context.host.probes).await.is_ok() {
        ticks.after(INTERVAL).await;
    }
}

pub(super) fn stalled(facts: &ReplicaFacts<'_>) -> Option<String> {
    let waited = facts.context.host.probes.longest_wait();
    (waited >= STALLED_AFTER).then(|| {
        format!("is in a service whose runtime has run no task for {} s", waited.as_secs())
    })
}
