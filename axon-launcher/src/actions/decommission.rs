//! Decommissioning: removes a node from the membership, stops it and deletes its directory.
//!
//! The removal intent ([`Decommission`]) is saved in the manifest, so a restart can resume it.
//!
//! ```text
//!   step                                             if killed after it, the next start ...
//! 1 save the intent `removing`                       continues with 2
//! 2 remove the node from the membership              repeats it; no such member counts as done
//! 3 stop its process                                 repeats 2 and 3
//! 4 repeat 2: it may just have joined again          repeats 2, 3 and 4
//! 5 save the intent `removed`                        continues with 6; this cannot be undone
//! 6 rename its directory into the trash              finds it there, continues with 7
//! 7 delete it                                        deletes the rest
//! 8 delete its entry in the manifest                 knows nothing of it
//! ```
//!
//! Data is deleted only after the cluster has confirmed the removal. If the cluster rejects the
//! removal, because it would lose its quorum, the removal intent is cleared and the node stays. If
//! there is no response, the removal may have happened: the removal intent stays, and the launcher
//! repeats the request.

use crate::data_dir::manifest::{Decommission, Desired, NodeName, NodeSpec};
use crate::error::ControlError;
use crate::supervisor::Supervisor;
use crate::supervisor::node::NodeHandle;
use axon_core::NodeId;
use axon_dashboard::wire::{Event, Severity};
use axon_server::wire::Members;
use hyper::Method;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// How long the cluster may take to decide on a removal.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(20);

const RETRY_EVERY: Duration = Duration::from_millis(300);

/// Step 1. The caller holds the node's request lock.
pub async fn mark_removing(supervisor: &Supervisor, name: &NodeName) -> Result<(), ControlError> {
    // Check again: another decommission may have ended since the decision.
    let manifest = supervisor.manifest.get();
    if !manifest.formed || manifest.nodes.len() == 1 {
        let reason = format!("{name} is the last node, or the cluster does not exist yet");
        return Err(ControlError::Rejected(reason));
    }

    // An earlier attempt may already have got further.
    let set_intent = |spec: &mut NodeSpec| {
        spec.decommission.get_or_insert(Decommission::Removing);
    };
    supervisor.manifest.update_node(name, set_intent).await
}

/// Continues the interrupted decommission of the node `name`, unless an operation is in the way.
pub async fn resume(supervisor: &Supervisor, name: &NodeName) -> Result<(), ControlError> {
    let node = supervisor.nodes.find(name.as_str())?;
    let Ok(_taking_down) = supervisor.taking_down.try_lock() else { return Ok(()) };
    let Ok(_request) = node.request_lock.try_lock() else { return Ok(()) };

    let on_removed = || {};
    decommission(supervisor, &node, on_removed).await
}

/// Steps 2 to 8. Calls `on_removed` after step 5.
///
/// The caller holds the node's request lock and [`Supervisor::taking_down`].
pub async fn decommission(
    supervisor: &Supervisor,
    node: &NodeHandle,
    on_removed: impl FnOnce() + Send,
) -> Result<(), ControlError> {
    let name = node.name();
    let manifest = supervisor.manifest.get();
    match manifest.node(name).and_then(|node| node.decommission) {
        None => return Err(ControlError::UnknownNode(name.to_string())),
        Some(Decommission::Removing) => {
            remove_and_stop(supervisor, node).await?;
            let intent = Some(Decommission::Removed);
            supervisor.manifest.update_node(name, |node| node.decommission = intent).await?;
        }
        Some(Decommission::Removed) => {
            // An earlier attempt has stopped the process in step 3. Make sure again, because the
            // directory of a running process must never be deleted.
            node.stop().await;
            node.until_stopped().await?;
        }
    }
    on_removed();

    delete_directory(supervisor, name).await?;
    supervisor.forget(name).await?;

    tracing::info!(node = %name, "deleted");
    let text = format!("{name} was removed from the cluster, and its data was deleted");
    supervisor.events.record(Event::new(Severity::Info, "decommissioned", text).node(name));
    Ok(())
}

/// Steps 6 and 7. The node must not run.
pub async fn delete_directory(
    supervisor: &Supervisor,
    name: &NodeName,
) -> Result<(), ControlError> {
    let data = supervisor.data.clone();
    let name = name.clone();
    let cluster = supervisor.manifest.get().cluster_id;

    tokio::task::spawn_blocking(move || {
        data.move_to_trash(&name, cluster)?;
        data.empty_trash(&name)
    })
    .await??;
    Ok(())
}

/// Steps 2 to 4.
async fn remove_and_stop(supervisor: &Supervisor, node: &NodeHandle) -> Result<(), ControlError> {
    // A node without data never joined.
    if node.view().pid.is_none() && !supervisor.data.holds_replica(node.name()) {
        return Ok(());
    }

    if let Err(error) = remove(supervisor, node).await {
        // Give up only if the node is certainly still a member. An exception is a launcher that is
        // stopping its nodes: the removal has then failed because none of them responds, and the
        // next launcher continues it.
        let is_not_removed =
            matches!(error, ControlError::Rejected(_) | ControlError::Unavailable(_));
        if is_not_removed && !supervisor.nodes.is_stopping() {
            abandon(supervisor, node).await?;
        }
        return Err(error);
    }

    node.stop().await;
    node.until_stopped().await?;

    // The node may have joined again before it stopped, so remove it once more. The first removal
    // has succeeded, so no error here may say that nothing was changed, and the removal intent
    // stays.
    remove(supervisor, node).await.map_err(|error| {
        ControlError::OutcomeUnknown(format!("{error}. The launcher keeps retrying"))
    })
}

/// Clears the removal intent of a node that stays a member, and makes sure that it runs if it
/// should.
async fn abandon(supervisor: &Supervisor, node: &NodeHandle) -> Result<(), ControlError> {
    supervisor.manifest.update_node(node.name(), |spec| spec.decommission = None).await?;

    // If a restart of the launcher interrupted the decommission, the node may not be started yet.
    let manifest = supervisor.manifest.get();
    if manifest.node(node.name()).is_some_and(|spec| spec.desired == Desired::Running) {
        node.start().await;
    }
    Ok(())
}

/// Removes `node` from the membership, retrying for up to [`REMOVE_TIMEOUT`].
async fn remove(supervisor: &Supervisor, node: &NodeHandle) -> Result<(), ControlError> {
    let deadline = Instant::now() + REMOVE_TIMEOUT;

    // Once an attempt may have succeeded, a later rejection no longer proves that nothing changed.
    let mut may_be_removed = false;
    let reason = loop {
        let mut reason = "no other node of the cluster is online and ready".to_owned();

        // Ask each other node in turn, the leader first.
        for other in supervisor.nodes.ready().iter().filter(|other| other.name() != node.name()) {
            let error = match remove_through(supervisor, node, other.location.api_port).await {
                Ok(()) => return Ok(()),
                Err(error @ ControlError::Rejected(_)) if !may_be_removed => return Err(error),
                Err(error) => error,
            };
            may_be_removed |= matches!(error, ControlError::OutcomeUnknown(_));
            reason = error.to_string();
        }

        if Instant::now() >= deadline {
            break reason;
        }
        tokio::time::sleep(RETRY_EVERY).await;
    };

    let name = node.name();
    if may_be_removed {
        Err(ControlError::OutcomeUnknown(format!(
            "the outcome of removing {name} is unknown: {reason}. The launcher keeps retrying"
        )))
    } else {
        Err(ControlError::Unavailable(format!(
            "{name} cannot be removed now: {reason}. Nothing was changed"
        )))
    }
}

/// Asks the node at `port` to remove every member that has the name or a known id of `node`.
async fn remove_through(
    supervisor: &Supervisor,
    node: &NodeHandle,
    port: u16,
) -> Result<(), ControlError> {
    let listed = supervisor.client.get::<Members>(port, "/v1/members").await;
    let listed = listed.map_err(ControlError::Unavailable)?;
    let named = listed.members.iter().filter(|member| member.name == node.name().as_str());
    let mut ids: BTreeSet<NodeId> = named.map(|member| member.id).collect();

    // The list may lag, so the ids that the launcher knows are removed in any case.
    ids.extend(supervisor.manifest.get().node(node.name()).and_then(|spec| spec.node_id));
    ids.extend(node.view().node_id);

    for id in ids {
        let path = format!("/v1/members/{id}");
        supervisor.client.change(Method::DELETE, port, &path, String::new()).await?;
    }
    Ok(())
}
