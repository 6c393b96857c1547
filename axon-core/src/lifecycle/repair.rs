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
use crate::names::renamed;
use crate::raft::engine::offline;
use crate::replica::integrity::repair::plan;
use crate::runtime;
use crate::storage::Storage;
use crate::storage::identity::DataDir;
use crate::storage::identity::quarantine::{Cause, Quarantine, Resolution};
use std::sync::Arc;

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
    let cause = renamed(format!(
        "{}. This may be the only copy of the data, so keep the directory. `axon-server recover` \
         (or `axon_core::recovery`) saves all readable keys and lists the unreadable ones",
        quarantine.reason
    ));
    Error::halted(cause)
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
