//! Keeps the data directory ready for a repair and for the next start, and clears up after the last
//! repair.

use super::repair::rejoin_addresses;
use crate::error::StorageError;
use crate::replica::context::ReplicaContext;
use crate::replica::health;
use crate::runtime;
use crate::storage::identity::DataDir;
use crate::storage::space::DiskPressure;
use std::sync::Arc;

/// Runs until the replica stops.
pub(crate) async fn run(context: Arc<ReplicaContext>, directory: Arc<DataDir>) {
    let mut ticks = context.ticks.clone();
    let mut recorded = None;
    let mut recorded_minimum = 0;
    let mut may_have_old_files = true;

    loop {
        // A joining replica does not know the members yet.
        let peers = rejoin_addresses(&context);
        if context.raft.member(context.raft.id()).is_some() && recorded.as_ref() != Some(&peers) {
            let identity = context.identity.clone();
            let addresses = peers.clone();
            let record = move |directory: &DataDir| directory.record_member(&identity, &addresses);
            if attempt(&directory, record).await {
                recorded = Some(peers);
            }
        }

        let minimum = context.state.service_versions().minimum;
        if minimum > recorded_minimum
            && attempt(&directory, move |directory| directory.record_minimum_version(minimum)).await
        {
            recorded_minimum = minimum;
        }

        let is_under_pressure = context.disk_guard.policy().own.level >= DiskPressure::Moderate;
        if may_have_old_files
            && (is_under_pressure || health::refused_snapshot_bytes(&context).is_some())
        {
            may_have_old_files = !attempt(&directory, DataDir::remove_quarantined_files).await;
        }
        ticks.next().await;
    }
}

/// Runs `step` on a thread that may block, and reports whether it has succeeded.
async fn attempt(
    directory: &Arc<DataDir>,
    step: impl FnOnce(&DataDir) -> Result<(), StorageError> + Send + 'static,
) -> bool {
    let directory = directory.clone();
    let result = runtime::blocking(move || step(&directory)).await;
    result.inspect_err(|error| tracing::debug!("{error}")).is_ok()
}
