//! Decommissioning: removes a node from the membership, stops it and deletes its directory.
//!
//! ```text
//!   step                                             if killed after it, the next start ...
//! 1 save the mark `removing`                         continues with 2
//! 2 remove the node from the membership              repeats it; no such member counts as done
//! 3 stop its process                                 repeats 2 and 3
//! 4 repeat 2: it may just have joined again          repeats 2, 3 and 4
//! 5 save the mark `removed`                          continues with 6; this cannot be undone
//! 6 rename its directory into the trash              finds it there, continues with 7
//! 7 delete it                                        deletes the rest
//! 8 delete its entry in the manifest                 knows nothing of it
//! ```
//!
//! Data is deleted only after the cluster has confirmed the removal. If the cluster rejects it, because it would lose
//! its quorum, the mark is cleared and the node stays. If there is no response, the removal may have happened: the mark
//! stays, and the launcher repeats the request.

use crate::data_dir::manifest::{Decommission, Desired, NodeName};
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

/// Step 1. The caller holds the node's order lock.
pub async fn mark_removing(supervisor: &Supervisor, name: &NodeName) -> Result<(), ControlError> {
    // Again: another decommission may have ended since the decision.
    let manifest = supervisor.manifest.get();
    if !manifest.formed || manifest.nodes.len() == 1 {
        let reason = format!("{name} is the last node, or the cluster does not exist yet");
        return Err(ControlError::Rejected(reason));
    }
    let mark = Some(Decommission::Removing);
    supervisor
        .manifest
        .update_node(name, |node| node.decommission = node.decommission.or(mark))
        .await
}

/// Steps 2 to 8; calls `removed` after step 5. The caller holds the node's order lock, and no other node is being
/// taken down.
pub async fn decommission(
    supervisor: &Supervisor,
    node: &NodeHandle,
    removed: impl FnOnce() + Send,
) -> Result<(), ControlError> {
    let name = node.name();
    let manifest = supervisor.manifest.get();
    match manifest.node(name).and_then(|node| node.decommission) {
        None => return Err(ControlError::UnknownNode(name.to_string())),
        Some(Decommission::Removing) => {
            remove_and_stop(supervisor, node).await?;
            let mark = Some(Decommission::Removed);
            supervisor.manifest.update_node(name, |node| node.decommission = mark).await?;
        }
        Some(Decommission::Removed) => {
            // A launcher was killed after step 5, and may have left a process that was adopted.
            node.stop().await;
            node.until_stopped().await?;
        }
    }
    removed();
    delete_directory(supervisor, name).await?;
    supervisor.manifest.update(|manifest| manifest.nodes.retain(|node| node.name != *name)).await?;
    supervisor.nodes.remove(name.as_str());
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
    let (data, name) = (supervisor.data.clone(), name.clone());
    let cluster = supervisor.manifest.get().cluster_id;
    tokio::task::spawn_blocking(move || {
        data.retire(&name, cluster)?;
        data.empty_trash(&name)
    })
    .await??;
    Ok(())
}

/// Steps 2 to 4.
async fn remove_and_stop(supervisor: &Supervisor, node: &NodeHandle) -> Result<(), ControlError> {
    let name = node.name();
    // A node without data never joined.
    if node.view().pid.is_none() && !supervisor.data.holds_replica(name) {
        return Ok(());
    }
    if let Err(error) = remove(supervisor, node).await {
        // While the launcher stops its nodes, they do not respond: that is no decision.
        let decided = matches!(error, ControlError::Rejected(_) | ControlError::Unavailable(_));
        if decided && supervisor.nodes.check_open().is_ok() {
            supervisor.manifest.update_node(name, |node| node.decommission = None).await?;
            // When a restart of the launcher interrupted the decommission, the node is not started yet.
            let manifest = supervisor.manifest.get();
            if manifest.node(name).is_some_and(|node| node.desired == Desired::Running) {
                node.start().await;
            }
        }
        return Err(error);
    }
    node.stop().await;
    node.until_stopped().await?;
    // It was removed once, so the mark stays, whatever the response.
    remove(supervisor, node).await.map_err(|error| {
        ControlError::OutcomeUnknown(format!("{error}. The launcher keeps retrying"))
    })
}

/// Removes every member that is this node: by its known ids, and by its name.
async fn remove(supervisor: &Supervisor, node: &NodeHandle) -> Result<(), ControlError> {
    let name = node.name();
    let deadline = Instant::now() + REMOVE_TIMEOUT;
    let mut sent = false;
    loop {
        let reason = match try_remove(supervisor, node).await {
            Ok(()) => return Ok(()),
            Err(rejected @ ControlError::Rejected(_)) if !sent => return Err(rejected),
            Err(reason) => reason,
        };
        sent |= matches!(reason, ControlError::OutcomeUnknown(_));
        if Instant::now() < deadline {
            tokio::time::sleep(RETRY_EVERY).await;
        } else if sent {
            return Err(ControlError::OutcomeUnknown(format!(
                "the outcome of removing {name} is unknown: {reason}. The launcher keeps retrying"
            )));
        } else {
            return Err(ControlError::Unavailable(format!(
                "{name} cannot be removed now: {reason}. Nothing was changed"
            )));
        }
    }
}

/// Requests the removal from one node after the other, until one decides.
async fn try_remove(supervisor: &Supervisor, node: &NodeHandle) -> Result<(), ControlError> {
    let reason = "no other node of the cluster is online and ready".to_owned();
    let mut outcome = Err(ControlError::Unavailable(reason));
    // The leader first, and never the node itself.
    for other in supervisor.nodes.ready().iter().filter(|other| other.name() != node.name()) {
        outcome = remove_through(supervisor, node, other.location.api_port).await;
        if matches!(outcome, Ok(()) | Err(ControlError::Rejected(_))) {
            break;
        }
    }
    outcome
}

async fn remove_through(
    supervisor: &Supervisor,
    node: &NodeHandle,
    port: u16,
) -> Result<(), ControlError> {
    let found = supervisor.client.get::<Members>(port, "/v1/members").await;
    let found = found.map_err(ControlError::Unavailable)?;
    let named = found.members.iter().filter(|member| member.name == node.name().as_str());
    // The list may lag; the known ids do not depend on it.
    let saved = supervisor.manifest.get().node(node.name()).and_then(|node| node.node_id);
    let known = saved.into_iter().chain(node.view().node_id);
    for id in known.chain(named.map(|member| member.id)).collect::<BTreeSet<NodeId>>() {
        let path = format!("/v1/members/{id}");
        supervisor.client.change(Method::DELETE, port, &path, String::new()).await?;
    }
    Ok(())
}
