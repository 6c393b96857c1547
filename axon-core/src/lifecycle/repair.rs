//! Repairs a replica whose files are [quarantined](Quarantine), without an operator or a restart.
//!
//! * A replica with peers joins again as a new member (`join.rs`), since it may have lost votes and
//!   entries. Its old files stay where they are until a leader has accepted it.
//! * The only member of a cluster drops its history, if that loses nothing else. Otherwise it
//!   halts: only an operator may give up keys (`recovery.rs`).
//!
//! Damage is not recorded in the directory before the repair begins. So if a repair cannot begin,
//! the next start tries the old files again.

use super::startup::{self, Environment, OpenedReplica};
use crate::config::Config;
use crate::error::{Error, StorageError};
use crate::fencing::Evidence;
use crate::mvcc::salvage;
use crate::raft::disk_guard::DiskGuard;
use crate::raft::engine::offline;
use crate::raft::health::Health;
use crate::raft::reader::RaftReader;
use crate::raft::ticker::Ticks;
use crate::runtime;
use crate::storage::Storage;
use crate::storage::identity::quarantine::{Cause, Quarantine, Resolution};
use crate::storage::identity::{DataDir, Identity};
use crate::storage::space::DiskPressure;
use std::sync::Arc;

/// Returns the quarantine of a replica whose other members are at the addresses `peers`.
pub(super) fn plan(identity: &Identity, peers: Vec<String>, reason: String) -> Quarantine {
    let resolution = if peers.is_empty() {
        Resolution::DropHistory
    } else {
        Resolution::Rejoin { addresses: peers, cleared: false }
    };
    Quarantine {
        cluster_id: identity.cluster_id,
        node_id: identity.node_id,
        cause: Cause::Damaged,
        reason,
        resolution,
    }
}

/// Like [`plan`], for a replica that `damage` keeps from starting.
pub(super) async fn plan_offline(
    environment: &Environment,
    config: &Config,
    damage: StorageError,
) -> Result<Quarantine, StorageError> {
    let mut configured = config.origin.addresses().to_vec();
    configured.retain(|address| *address != environment.member.peer_address);

    let planning = environment.on_disk(move |directory, _| {
        let Some(directory) = directory else { return Err(damage) };
        let Some(identity) = directory.identity()? else { return Err(damage) };
        Ok(plan(&identity, directory.peers().unwrap_or(configured), damage.to_string()))
    });
    planning.await
}

/// Opens the replica, after it has resolved its `quarantine` as far as it can alone. Returns `None`
/// if the replica has to join, or to wait for an operator.
pub(super) async fn open(
    environment: &Environment,
    config: &Arc<Config>,
    quarantine: Option<&Quarantine>,
) -> Result<Option<OpenedReplica>, Error> {
    let Some(quarantine) = quarantine else { return environment.open(config).await };
    startup::judge(config, Evidence::Quarantined(quarantine))?;

    let Quarantine { node_id, reason, .. } = quarantine;
    if quarantine.cause == Cause::Forgotten {
        tracing::info!("id {node_id} rejoins as a new member: {reason}");
    } else {
        tracing::warn!("the files of id {node_id} are quarantined: {reason}");
    }

    match quarantine.resolution {
        Resolution::Rejoin { cleared: true, .. } => environment.open(config).await,
        Resolution::Rejoin { cleared: false, .. } | Resolution::Manual => Ok(None),
        Resolution::DropHistory => match drop_history(environment, config, quarantine).await {
            Ok(()) => environment.open(config).await,
            Err(Error::Storage(error)) if !matches!(error, StorageError::Io { .. }) => {
                Err(needs_recovery(quarantine))
            }
            Err(error) => Err(error),
        },
    }
}

/// Returns the error of a replica that has no peer to repair itself from.
fn needs_recovery(quarantine: &Quarantine) -> Error {
    let cause = format!(
        "{}. This may be the only copy of the data, so keep the directory. `axon-server recover` \
         (or `axon_core::recovery`) saves all readable keys and lists the unreadable ones",
        quarantine.reason
    );
    Error::Halted { cause }
}

/// Drops the damaged history of the only member of a cluster. Changes nothing if current data is
/// damaged as well.
async fn drop_history(
    environment: &Environment,
    config: &Arc<Config>,
    quarantine: &Quarantine,
) -> Result<(), Error> {
    let directory = environment.directory.clone().ok_or_else(|| needs_recovery(quarantine))?;
    let opened = environment.open(config).await?.ok_or_else(|| needs_recovery(quarantine))?;

    let replace = {
        let directory = directory.clone();
        let storage = opened.storage.clone();
        let quarantine = quarantine.clone();
        move || replace_state(&directory, &storage, &quarantine)
    };
    let mut result = runtime::blocking(replace).await;
    if result.is_ok() {
        result = offline::replay_without_history(&opened.storage).await.map_err(Error::from);
    }

    opened.storage.close().await;
    result?;
    Ok(runtime::blocking(move || directory.end_quarantine()).await?)
}

fn replace_state(
    directory: &DataDir,
    storage: &Storage,
    quarantine: &Quarantine,
) -> Result<(), Error> {
    let status = offline::status(storage)?;

    // After an interruption, the state may have been replaced already.
    let is_repairable = match &status.damage {
        Some(damage) => damage.spares_current_data(),
        None => DataDir::is_quarantined(directory.path()),
    };
    if !is_repairable || status.members.len() > 1 {
        return Err(needs_recovery(quarantine));
    }

    directory.write_quarantine(quarantine)?;
    Ok(salvage::copy_current(&*storage.state.view()?, &*storage.state)?)
}

/// What the task reads that maintains the data directory.
pub(super) struct DirectoryTask {
    pub(super) raft: Arc<RaftReader>,
    pub(super) health: Arc<Health>,
    pub(super) disk_guard: Arc<DiskGuard>,
    pub(super) ticks: Ticks,
}

/// Keeps the directory ready for a repair while the replica runs, and clears up after the last one.
pub(super) async fn maintain(task: DirectoryTask, directory: Arc<DataDir>, identity: Identity) {
    let mut ticks = task.ticks.clone();
    let mut recorded = None;
    let mut may_have_old_files = true;

    loop {
        // A joining replica does not know the members yet.
        let peers = task.raft.rejoin_addresses();
        if task.raft.member(task.raft.id()).is_some() && recorded.as_ref() != Some(&peers) {
            let identity = identity.clone();
            let addresses = peers.clone();
            let record = move |directory: &DataDir| directory.record_member(&identity, &addresses);
            if attempt(&directory, record).await {
                recorded = Some(peers);
            }
        }

        let is_under_pressure = task.disk_guard.policy().own.level >= DiskPressure::Moderate;
        if may_have_old_files
            && (is_under_pressure || task.health.refused_snapshot_bytes().is_some())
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
