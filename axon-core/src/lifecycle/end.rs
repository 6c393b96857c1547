//! What ends a running replica, other than a request to stop.

use super::repair;
use crate::config::Config;
use crate::error::{ConfigError, Error, StorageError};
use crate::fencing;
use crate::raft::replica::Replica;
use crate::runtime;
use crate::storage::identity::quarantine::{Cause, Quarantine, Resolution};
use crate::storage::identity::{DataDir, Identity};
use crate::tasks::announce::Departure;
use crate::tasks::{self, integrity};
use std::future::pending;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// How often a replica checks that its directory still exists. The log checks with each write.
const DIRECTORY_INTERVAL: Duration = Duration::from_secs(2);

/// Why users need a secret.
pub(crate) const WITHOUT_SECRET: &str = "without a secret, any process on this machine can join \
    the cluster and read all data; restart every member with the same secret (--secret-file)";

/// Why a replica cannot go on as it is.
pub(super) enum StopReason {
    Halt(Error),
    Repair(Quarantine),
    /// It must never run again.
    Fenced(Quarantine),
}

/// Waits until the replica has halted, was removed, or needs a repair.
pub(super) async fn wait(
    replica: Arc<Replica>,
    config: Arc<Config>,
    directory: Option<Arc<DataDir>>,
    identity: Identity,
    departure: impl Future<Output = Departure>,
    fenced: impl Future<Output = Quarantine>,
) -> StopReason {
    let repair =
        |reason| StopReason::Repair(repair::plan(&identity, replica.rejoin_addresses(), reason));

    tokio::select! {
        fault = replica.faulted() => match replica.storage_fault() {
            Some(damage) if damage.is_corrupt() => repair(damage.to_string()),
            Some(StorageError::Io { kind: io::ErrorKind::NotFound, .. }) => {
                keep_last_copy(&replica).await
            }
            _ => StopReason::Halt(fault),
        },
        () = wait_until_deleted(&replica, &config) => keep_last_copy(&replica).await,
        reason = tasks::repair::wait_until_due(&replica, &config) => {
            replica.step_down("the leader needs to be repaired").await;
            replica.finish_commands().await;
            repair(reason)
        }
        halt_order = integrity::must_halt(&replica) => {
            let quarantine = integrity::quarantine(&replica, directory, halt_order).await;
            match quarantine.resolution {
                Resolution::Manual => StopReason::Halt(fencing::quarantine_error(&config, &quarantine)),
                _ => StopReason::Repair(quarantine),
            }
        }
        departure = departure => match departure {
            Departure::Removed => StopReason::Halt(Error::Removed { id: replica.id() }),
            Departure::Duplicate(original) => {
                let Identity { cluster_id, node_id, .. } = identity;
                StopReason::Fenced(fencing::copy_quarantine(cluster_id, node_id, &original))
            }
            Departure::Forgotten(leader) => {
                let peers = [vec![leader], replica.rejoin_addresses()].concat();
                let reason = "the cluster has removed this replica while it was gone".into();
                let rejoin = repair::plan(&identity, peers, reason);
                StopReason::Repair(Quarantine { cause: Cause::Forgotten, ..rejoin })
            }
        },
        cause = users_without_secret(&replica), if config.admits_any_peer() => {
            replica.stop_core().await;
            StopReason::Halt(cause)
        }
        quarantine = fenced => StopReason::Fenced(quarantine),
    }
}

async fn wait_until_deleted(replica: &Replica, config: &Config) {
    let Some(path) = &config.data_dir else { return pending().await };
    let mut ticks = replica.ticks();

    loop {
        ticks.after(DIRECTORY_INTERVAL).await;
        let path = path.clone();
        if runtime::blocking(move || DataDir::is_deleted(&path)).await {
            return;
        }
    }
}

/// Takes a replica whose files were deleted out of its cluster, and never returns. It must not
/// halt, because its process would exit, and the open files may be the last copy of the data.
async fn keep_last_copy(replica: &Replica) -> StopReason {
    replica.state_health().mark_deleted();
    replica.stop_core().await;
    replica.checkpointer().close().await;
    pending().await
}

/// Waits until a replica without a secret learns of users, and returns why it must not run.
async fn users_without_secret(replica: &Replica) -> Error {
    let mut updates = replica.reader().access_updates();
    // This cannot fail: the replica owns the sender.
    let _ = updates.wait_for(|access| !access.users.is_empty()).await;
    let reason = format!("is required, because the cluster has users: {WITHOUT_SECRET}");
    ConfigError { setting: "secret", reason }.into()
}
