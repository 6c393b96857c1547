//! What ends a running replica, other than a request to stop.

use super::Replica;
use super::context::ReplicaContext;
use super::integrity::quarantine::{self, HaltOrder};
use super::integrity::repair;
use super::membership::announce::Departure;
use crate::error::{ConfigError, Error, StorageError};
use crate::fencing::{self, Evidence, Verdict};
use crate::names::run_flag;
use crate::raft::admin::RaftAdmin;
use crate::replica::health;
use crate::runtime;
use crate::storage::StorageEngine;
use crate::storage::identity::quarantine::{Cause, Quarantine};
use crate::storage::identity::{DataDir, Identity};
use futures_util::future::BoxFuture;
use std::future::pending;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// How often a replica checks that its files still exist. The log checks with each write.
const DIRECTORY_INTERVAL: Duration = Duration::from_secs(2);

/// Returns why users need a secret.
pub(crate) fn without_secret() -> String {
    format!(
        "without a secret, any process on this machine can join the cluster and read all data; \
         restart every member with the same secret ({})",
        run_flag("secret-file")
    )
}

/// Why a replica cannot go on as it is.
pub(crate) enum StopReason {
    Halt(Error),
    Repair(Quarantine),
    /// It must never run again.
    Fenced(Quarantine),
}

/// The conditions that end a replica, other than those of its files.
pub(super) struct Conditions {
    /// Returns the reason once a repair is due.
    pub(super) repair: BoxFuture<'static, String>,
    pub(super) halt_order: BoxFuture<'static, HaltOrder>,
    pub(super) departure: BoxFuture<'static, Departure>,
    pub(super) fenced: BoxFuture<'static, Quarantine>,
}

/// Waits until the replica has halted, was removed, or needs a repair.
pub(super) async fn wait(
    replica: Arc<Replica>,
    conditions: Conditions,
    directory: Option<Arc<DataDir>>,
    engine: Arc<dyn StorageEngine>,
) -> StopReason {
    let Replica { context, admin, changes, .. } = &*replica;
    let ReplicaContext { config, identity, .. } = &**context;
    let repair = |reason| {
        StopReason::Repair(repair::plan(identity, repair::rejoin_addresses(context), reason))
    };

    tokio::select! {
        fault = health::faulted(context) => match health::storage_fault(context) {
            Some(damage) if damage.is_corrupt() => repair(damage.to_string()),
            Some(StorageError::Io { kind: io::ErrorKind::NotFound, .. }) => {
                keep_last_copy(context, admin).await
            }
            _ => StopReason::Halt(fault),
        },
        () = wait_until_deleted(context, &engine) => keep_last_copy(context, admin).await,
        reason = conditions.repair => repair(reason),
        halt_order = conditions.halt_order => {
            let quarantine = quarantine::enter(context, admin, changes, directory, halt_order).await;
            match fencing::decide(config, Evidence::Quarantined(&quarantine)) {
                Verdict::Fail(error) => StopReason::Halt(error),
                _ => StopReason::Repair(quarantine),
            }
        }
        departure = conditions.departure => match departure {
            Departure::Removed => StopReason::Halt(Error::removed(context.raft.id())),
            Departure::Duplicate(original) => {
                let Identity { cluster_id, node_id, .. } = *identity;
                StopReason::Fenced(fencing::copy_quarantine(cluster_id, node_id, &original))
            }
            Departure::Forgotten(leader) => {
                let peers = [vec![leader], repair::rejoin_addresses(context)].concat();
                let reason = "the cluster has removed this replica while it was gone".into();
                let rejoin = repair::plan(identity, peers, reason);
                StopReason::Repair(Quarantine { cause: Cause::Forgotten, ..rejoin })
            }
        },
        cause = users_without_secret(context), if config.admits_any_peer() => {
            admin.stop_core().await;
            StopReason::Halt(cause)
        }
        quarantine = conditions.fenced => StopReason::Fenced(quarantine),
    }
}

async fn wait_until_deleted(context: &ReplicaContext, engine: &Arc<dyn StorageEngine>) {
    let Some(path) = &context.config.data_dir else { return pending().await };
    let mut ticks = context.ticks.clone();

    loop {
        ticks.after(DIRECTORY_INTERVAL).await;
        let path = path.clone();
        let engine = engine.clone();
        let is_deleted = move || DataDir::is_deleted(&path) || engine.is_deleted(&path);
        if runtime::blocking(is_deleted).await {
            return;
        }
    }
}

/// Takes a replica whose files were deleted out of its cluster, and never returns. It must not
/// halt, because its process would exit, and the open files may be the last copy of the data.
async fn keep_last_copy(context: &ReplicaContext, admin: &RaftAdmin) -> StopReason {
    context.files.mark_deleted();
    admin.stop_core().await;
    context.checkpointer.close().await;
    pending().await
}

/// Waits until a replica without a secret learns of users, and returns why it must not run.
async fn users_without_secret(context: &ReplicaContext) -> Error {
    let mut updates = context.state.access_updates();
    // This cannot fail: the replica owns the sender.
    let _ = updates.wait_for(|access| !access.users.is_empty()).await;
    let reason = format!("is required, because the cluster has users: {}", without_secret());
    ConfigError::new("secret", reason).into()
}
