//! A rolling restart: all nodes that should run, one at a time, the leader last.

use super::Actions;
use super::steps::{
    POLL_EVERY, READY_TIMEOUT, bring_up, cluster_state, is_ready, take_down, until_shown,
};
use crate::data_dir::manifest::{Desired, RollingRestart};
use crate::error::ControlError;
use crate::operations::{Cancel, Run};
use crate::supervisor::Supervisor;
use axon_dashboard::plan::{Action, rolling_order};
use axon_dashboard::wire::{Event, Severity};
use tokio::time::Instant;

/// Restarts the nodes in `order`.
pub async fn run(
    actions: &Actions,
    order: &[String],
    actor: &str,
    run: &Run,
) -> Result<(), ControlError> {
    let supervisor = &actions.supervisor;
    let rolling = RollingRestart { actor: actor.to_owned() };
    supervisor.manifest.update(|manifest| manifest.rolling_restart = Some(rolling)).await?;
    let mut done = Ok(());
    for name in order {
        done = restart(actions, name, run).await;
        if done.is_err() {
            break;
        }
    }
    supervisor.manifest.update(|manifest| manifest.rolling_restart = None).await?;
    done
}

async fn restart(actions: &Actions, name: &str, run: &Run) -> Result<(), ControlError> {
    let supervisor = &actions.supervisor;
    run.next(Cancel::AfterStep)?;
    let (true, Ok(node)) = (should_run(supervisor, name), supervisor.nodes.find(name)) else {
        run.note("skipped: the node was stopped");
        return Ok(());
    };
    run.wait(until_others_are_ready(actions, name)).await??;
    run.note("stopping");
    let order = take_down(actions, &node, Action::Restart, false).await?;
    run.note("starting");
    bring_up(&node, order).await?;
    run.wait(until_shown(actions, &node, run, READY_TIMEOUT, is_ready)).await?
}

fn should_run(supervisor: &Supervisor, name: &str) -> bool {
    let nodes = supervisor.manifest.get().nodes;
    nodes.iter().any(|node| {
        node.name.as_str() == name
            && node.desired == Desired::Running
            && node.decommission.is_none()
    })
}

/// Waits until every other node that should run is ready.
async fn until_others_are_ready(actions: &Actions, name: &str) -> Result<(), ControlError> {
    let deadline = Instant::now() + READY_TIMEOUT;
    loop {
        let cluster = cluster_state(actions).await;
        let others = rolling_order(&cluster).into_iter().filter(|other| other.name != name);
        let absent: Vec<&str> =
            others.filter(|other| !other.ready).map(|other| other.name.as_str()).collect();
        if absent.is_empty() {
            return Ok(());
        }
        if Instant::now() > deadline {
            return Err(ControlError::Rejected(format!(
                "restart of {name} aborted: {} is not ready",
                absent.join(", ")
            )));
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
}

/// Ends a rolling restart that an earlier launcher did not finish.
pub async fn end_interrupted(supervisor: &Supervisor) -> Result<(), ControlError> {
    let Some(left) = supervisor.manifest.get().rolling_restart else { return Ok(()) };
    supervisor.manifest.update(|manifest| manifest.rolling_restart = None).await?;
    let text = format!(
        "the rolling restart requested by {} was interrupted by a launcher shutdown; stopped nodes are started \
         again, and the remaining nodes were not restarted",
        left.actor
    );
    supervisor.events.record(Event::new(Severity::Warning, "rolling_restart", text));
    Ok(())
}
