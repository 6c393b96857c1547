//! What ends a running replica, other than a request to stop.

use super::repair;
use crate::config::Config;
use crate::error::{ConfigError, Error, StorageError};
use crate::fencing::{self, Evidence, Verdict};
use crate::mvcc::{Checkpointer, StateReader};
use crate::raft::admin::RaftAdmin;
use crate::raft::health::Health;
use crate::raft::health::files::FileHealth;
use crate::raft::reader::RaftReader;
use crate::raft::ticker::Ticks;
use crate::runtime;
use crate::storage::StorageEngine;
use crate::storage::identity::quarantine::{Cause, Quarantine};
use crate::storage::identity::{DataDir, Identity};
use crate::tasks::announce::Departure;
use crate::tasks::fencing::FencingTask;
use crate::tasks::integrity::{self, IntegrityTask};
use crate::tasks::repair::RepairTask;
use futures_util::future::BoxFuture;
use std::future::pending;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// How often a replica checks that its files still exist. The log checks with each write.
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

/// The conditions that end a replica, other than those of its files.
pub(super) struct Conditions {
    pub(super) repair: RepairTask,
    pub(super) integrity: IntegrityTask,
    pub(super) departure: BoxFuture<'static, Departure>,
    pub(super) fencing: FencingTask,
}

/// What tells that a replica has ended, and the parts with which it is taken out of its cluster.
pub(super) struct EndTask {
    pub(super) raft: Arc<RaftReader>,
    pub(super) health: Arc<Health>,
    pub(super) admin: Arc<RaftAdmin>,
    pub(super) reader: StateReader,
    pub(super) checkpointer: Checkpointer,
    pub(super) files: Arc<FileHealth>,
    pub(super) engine: Arc<dyn StorageEngine>,
    pub(super) config: Arc<Config>,
    pub(super) ticks: Ticks,
}

/// Waits until the replica has halted, was removed, or needs a repair.
pub(super) async fn wait(
    task: EndTask,
    conditions: Conditions,
    directory: Option<Arc<DataDir>>,
    identity: Identity,
) -> StopReason {
    let config = task.config.clone();
    let repair =
        |reason| StopReason::Repair(repair::plan(&identity, task.raft.rejoin_addresses(), reason));

    tokio::select! {
        fault = task.health.faulted(task.ticks.clone()) => match task.health.storage_fault() {
            Some(damage) if damage.is_corrupt() => repair(damage.to_string()),
            Some(StorageError::Io { kind: io::ErrorKind::NotFound, .. }) => {
                keep_last_copy(&task).await
            }
            _ => StopReason::Halt(fault),
        },
        () = wait_until_deleted(&task) => keep_last_copy(&task).await,
        reason = conditions.repair.wait_until_due() => repair(reason),
        halt_order = integrity::must_halt(&conditions.integrity) => {
            let quarantine = integrity::quarantine(&conditions.integrity, directory, halt_order).await;
            match fencing::decide(&config, Evidence::Quarantined(&quarantine)) {
                Verdict::Fail(error) => StopReason::Halt(error),
                _ => StopReason::Repair(quarantine),
            }
        }
        departure = conditions.departure => match departure {
            Departure::Removed => StopReason::Halt(Error::Removed { id: task.raft.id() }),
            Departure::Duplicate(original) => {
                let Identity { cluster_id, node_id, .. } = identity;
                StopReason::Fenced(fencing::copy_quarantine(cluster_id, node_id, &original))
            }
            Departure::Forgotten(leader) => {
                let peers = [vec![leader], task.raft.rejoin_addresses()].concat();
                let reason = "the cluster has removed this replica while it was gone".into();
                let rejoin = repair::plan(&identity, peers, reason);
                StopReason::Repair(Quarantine { cause: Cause::Forgotten, ..rejoin })
            }
        },
        cause = users_without_secret(&task), if config.admits_any_peer() => {
            task.admin.stop_core().await;
            StopReason::Halt(cause)
        }
        quarantine = conditions.fencing.run() => StopReason::Fenced(quarantine),
    }
}

async fn wait_until_deleted(task: &EndTask) {
    let Some(path) = &task.config.data_dir else { return pending().await };
    let mut ticks = task.ticks.clone();

    loop {
        ticks.after(DIRECTORY_INTERVAL).await;
        let path = path.clone();
        let engine = task.engine.clone();
        let is_deleted = move || DataDir::is_deleted(&path) || engine.is_deleted(&path);
        if runtime::blocking(is_deleted).await {
            return;
        }
    }
}

/// Takes a replica whose files were deleted out of its cluster, and never returns. It must not
/// halt, because its process would exit, and the open files may be the last copy of the data.
async fn keep_last_copy(task: &EndTask) -> StopReason {
    task.files.mark_deleted();
    task.admin.stop_core().await;
    task.checkpointer.close().await;
    pending().await
}

/// Waits until a replica without a secret learns of users, and returns why it must not run.
async fn users_without_secret(task: &EndTask) -> Error {
    let mut updates = task.reader.access_updates();
    // This cannot fail: the replica owns the sender.
    let _ = updates.wait_for(|access| !access.users.is_empty()).await;
    let reason = format!("is required, because the cluster has users: {WITHOUT_SECRET}");
    ConfigError { setting: "secret", reason }.into()
}
