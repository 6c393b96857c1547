//! A rolling restart: all nodes that should run, one at a time, the leader last.

use super::Actions;
use super::steps::{
    POLL_EVERY, QuorumLoss, READY_TIMEOUT, bring_up, cluster_state, take_down, wait_until_ready,
};
use crate::data_dir::manifest::RollingRestart;
use crate::error::ControlError;
use crate::operations::{Cancel, OperationHandle};
use crate::supervisor::Supervisor;
use crate::supervisor::node::NodeHandle;
use axon_dashboard::plan::{NodeAction, rolling_order};
use axon_dashboard::wire::{Event, Severity};
use tokio::time::Instant;

/// Restarts the nodes in `order`.
pub async fn run(
    actions: &Actions,
    order: &[String],
    actor: &str,
    run: &OperationHandle,
) -> Result<(), ControlError> {
    // The flag in the manifest lets the next launcher report an interrupted restart.
    let supervisor = &actions.supervisor;
    let rolling = RollingRestart { actor: actor.to_owned() };
    supervisor.manifest.update(|manifest| manifest.rolling_restart = Some(rolling)).await?;

    let outcome = restart_all(actions, order, run).await;
    supervisor.manifest.update(|manifest| manifest.rolling_restart = None).await?;
    outcome
}

async fn restart_all(
    actions: &Actions,
    order: &[String],
    run: &OperationHandle,
) -> Result<(), ControlError> {
    for name in order {
        restart(actions, name, run).await?;
    }
    Ok(())
}

/// Restarts one node, as one step of the operation.
async fn restart(actions: &Actions, name: &str, run: &OperationHandle) -> Result<(), ControlError> {
    run.begin_step(Cancel::AfterStep)?;
    let Some(node) = find_if_wanted(&actions.supervisor, name) else {
        run.note("skipped: the node was stopped");
        return Ok(());
    };
    run.unless_cancelled(until_others_are_ready(actions, name)).await??;

    run.note("stopping");
    let taken_down = take_down(actions, &node, NodeAction::Restart, QuorumLoss::Forbidden).await?;

    run.note("starting");
    bring_up(&node, taken_down).await?;
    wait_until_ready(actions, &node, run).await
}

/// Returns the node `name`, if it should still run.
fn find_if_wanted(supervisor: &Supervisor, name: &str) -> Option<NodeHandle> {
    let node = supervisor.nodes.find(name).ok()?;
    let should_run = supervisor.manifest.get().node(node.name())?.should_run();
    should_run.then_some(node)
}

/// Waits until every other node that should run is ready.
async fn until_others_are_ready(actions: &Actions, name: &str) -> Result<(), ControlError> {
    let deadline = Instant::now() + READY_TIMEOUT;
    loop {
        let cluster = cluster_state(actions).await;
        let others = rolling_order(&cluster).into_iter().filter(|other| other.name != name);
        let unready: Vec<&str> =
            others.filter(|other| !other.ready).map(|other| other.name.as_str()).collect();
        if unready.is_empty() {
            return Ok(());
        }

        if Instant::now() > deadline {
            return Err(ControlError::Rejected(format!(
                "restart of {name} aborted: timed out waiting for {} to be ready",
                unready.join(", ")
            )));
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
}

/// Ends a rolling restart that an earlier launcher did not finish.
pub async fn end_interrupted(supervisor: &Supervisor) -> Result<(), ControlError> {
    let Some(interrupted) = supervisor.manifest.get().rolling_restart else { return Ok(()) };
    supervisor.manifest.update(|manifest| manifest.rolling_restart = None).await?;

    let text = format!(
        "the rolling restart requested by {} was interrupted by a launcher shutdown; stopped nodes \
         will be started again, and the remaining nodes were not restarted",
        interrupted.actor
    );
    supervisor.events.record(Event::new(Severity::Warning, "rolling_restart", text));
    Ok(())
}
