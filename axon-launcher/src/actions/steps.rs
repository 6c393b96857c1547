//! Executes actions on the nodes, step by step.
//!
//! * A node that should run is never left stopped: between its stop and its start nothing can fail or cancel the
//!   start, and no other request reaches the node.
//! * One node at a time is taken down, temporarily or permanently ([`Supervisor::taking_down`] is held from the
//!   decision until the node is down): two actions that are harmless alone could lose the quorum together.
//! * Leadership is transferred before its node stops, so that writes do not wait for an election.
//! * Waiting can be cancelled, and has a deadline.

use super::{Actions, decommission};
use crate::data_dir::manifest::{Desired, NodeName};
use crate::error::ControlError;
use crate::operations::{Cancel, Run};
use crate::supervisor::Supervisor;
use crate::supervisor::lifecycle::Phase;
use crate::supervisor::node::NodeHandle;
use crate::supervisor::view::View;
use axon_core::NodeId;
use axon_core::status::{ClusterView, Membership};
use axon_dashboard::plan::{Action, ClusterState, Decision, decide};
use axon_dashboard::wire::{DryRun, Node, State};
use hyper::Method;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;

/// How long a node may take to respond after its start.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a node may take to be ready again.
pub const READY_TIMEOUT: Duration = Duration::from_mins(1);

/// How long a new node may take to join, to catch up, and to be promoted: each.
const JOIN_TIMEOUT: Duration = Duration::from_mins(10);

/// How long a transfer of leadership may take, with all attempts.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(10);

/// Interval between checks of a condition.
pub const POLL_EVERY: Duration = Duration::from_millis(50);
/// How long the members may take to agree on which of them are reachable.
const AGREEMENT_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Interval between attempts to finish interrupted work.
const RESUME_EVERY: Duration = Duration::from_secs(1);

/// Executes the steps that [`decide`] has returned for an action.
pub async fn execute(
    actions: &Actions,
    action: Action,
    node: &NodeHandle,
    decision: &DryRun,
    run: &Run,
) -> Result<(), ControlError> {
    if decision.moves_leadership() && action != Action::Transfer {
        run.next(Cancel::AfterStep)?;
        match run.wait(move_leadership(actions, node)).await? {
            Err(error) if matches!(action, Action::Restart | Action::Replace) => return Err(error),
            // It continues anyway: the node tries again as it stops, and the cluster before it removes a leader.
            Err(error) => run.note(&error.to_string()),
            Ok(()) => {}
        }
    }
    match action {
        Action::Start => start(actions, node, run).await,
        Action::Stop => stop(&actions.supervisor, node, run).await,
        Action::Restart => {
            run.next(Cancel::No)?;
            let order = take_down(actions, node, action, decision.loses_quorum()).await?;
            run.advance(Cancel::No);
            bring_up(node, order).await?;
            run.advance(Cancel::Now);
            run.wait(until_shown(actions, node, run, READY_TIMEOUT, is_ready)).await?
        }
        Action::Replace => replace(actions, node, run).await,
        Action::Kill => kill(node, run).await,
        Action::Promote => promote(&actions.supervisor, node, run).await,
        Action::Transfer => transfer(actions, node, run).await,
        Action::Decommission => {
            run.next(Cancel::No)?;
            let _taking_down = actions.supervisor.taking_down.lock().await;
            let _order = node.order.lock().await;
            decommission::mark_removing(&actions.supervisor, node.name()).await?;
            decommission::decommission(&actions.supervisor, node, || run.advance(Cancel::No)).await
        }
    }
}

async fn start(actions: &Actions, node: &NodeHandle, run: &Run) -> Result<(), ControlError> {
    run.next(Cancel::AfterStep)?;
    {
        let _order = node.order.lock().await;
        actions.supervisor.manifest.desire(node.name(), Desired::Running).await?;
        node.start().await;
    }
    run.wait(until_started(node)).await??;
    run.next(Cancel::Now)?;
    run.wait(until_shown(actions, node, run, READY_TIMEOUT, is_ready)).await?
}

async fn stop(supervisor: &Supervisor, node: &NodeHandle, run: &Run) -> Result<(), ControlError> {
    run.next(Cancel::No)?;
    let _order = node.order.lock().await;
    supervisor.manifest.desire(node.name(), Desired::Stopped).await?;
    node.stop().await;
    node.until_stopped().await
}

/// Stops a node that is about to be started again. `may_lose_quorum`: the client was warned that the quorum is
/// lost meanwhile. Returns the node's order lock: no other request may reach it until it is started.
pub async fn take_down(
    actions: &Actions,
    node: &NodeHandle,
    action: Action,
    may_lose_quorum: bool,
) -> Result<OwnedMutexGuard<()>, ControlError> {
    let _taking_down = actions.supervisor.taking_down.lock().await;
    let (decision, checked) = decide_now(actions, action, node.name()).await?;
    checked?;
    // Another voter may have failed since the first decision.
    if decision.loses_quorum() && !may_lose_quorum {
        return Err(ControlError::Unsafe {
            reason: decision.warnings.join("; "),
            effect: decision.effect,
        });
    }
    // It may have been elected since the first decision.
    if decision.moves_leadership() {
        move_leadership(actions, node).await?;
    }
    let order = Arc::clone(&node.order).lock_owned().await;
    actions.supervisor.manifest.desire(node.name(), Desired::Running).await?;
    node.stop().await;
    Ok(order)
}

/// Deletes the data of a node. It joins again with an empty directory, and the cluster replaces the former
/// member. If the launcher is killed in between, the next one starts the node, which continues the same way.
async fn replace(actions: &Actions, node: &NodeHandle, run: &Run) -> Result<(), ControlError> {
    run.next(Cancel::No)?;
    let order = take_down(actions, node, Action::Replace, false).await?;
    let mut deleted = node.until_stopped().await;
    run.advance(Cancel::No);
    if deleted.is_ok() {
        deleted = decommission::delete_directory(&actions.supervisor, node.name()).await;
    }
    run.advance(Cancel::No);
    // It should run, whether or not its data could be deleted.
    let started = bring_up(node, order).await;
    deleted.and(started)?;
    let stays_learner =
        actions.supervisor.manifest.get().node(node.name()).is_some_and(|spec| spec.learner);
    let steps: [fn(&Node) -> bool; 2] = [is_ready, is_voter];
    for wanted in &steps[..if stays_learner { 1 } else { 2 }] {
        run.next(Cancel::Now)?;
        run.wait(until_shown(actions, node, run, JOIN_TIMEOUT, wanted)).await??;
    }
    Ok(())
}

/// Saves the ids of new nodes and continues interrupted decommissions, until the launcher stops.
pub async fn resume(supervisor: Supervisor) {
    let mut clock = tokio::time::interval(RESUME_EVERY);
    loop {
        clock.tick().await;
        if supervisor.nodes.check_open().is_err() {
            return;
        }
        if let Err(error) = supervisor.save_ids().await {
            tracing::warn!(%error, "cannot save the node ids");
        }
        let nodes = supervisor.manifest.get().nodes;
        for node in nodes.into_iter().filter(|node| node.decommission.is_some()) {
            if let Err(error) = resume_decommission(&supervisor, &node.name).await {
                tracing::warn!(node = %node.name, %error, "decommissioning is incomplete; retrying");
            }
        }
    }
}

async fn resume_decommission(supervisor: &Supervisor, name: &NodeName) -> Result<(), ControlError> {
    let node = supervisor.nodes.find(name.as_str())?;
    // If a lock is held, an operation is at work.
    let Ok(_taking_down) = supervisor.taking_down.try_lock() else { return Ok(()) };
    let Ok(_order) = node.order.try_lock() else { return Ok(()) };
    decommission::decommission(supervisor, &node, || {}).await
}

async fn promote(
    supervisor: &Supervisor,
    node: &NodeHandle,
    run: &Run,
) -> Result<(), ControlError> {
    run.next(Cancel::No)?;
    let path = format!("/v1/members/{}/promote", id_of(supervisor, node)?);
    change(supervisor, &path, String::new()).await?;
    // From now on it joins as a voter, also with an empty directory.
    supervisor.manifest.update_node(node.name(), |spec| spec.learner = false).await
}

async fn transfer(actions: &Actions, node: &NodeHandle, run: &Run) -> Result<(), ControlError> {
    run.next(Cancel::No)?;
    let id = id_of(&actions.supervisor, node)?;
    change(&actions.supervisor, "/v1/leader/transfer", json!({ "to": id }).to_string()).await?;

    // The verdict names a leader only once that has committed an entry.
    let leader = async || cluster_state(actions).await.view?.health().leader;
    let deadline = Instant::now() + TRANSFER_TIMEOUT;
    while leader().await != Some(id) {
        if Instant::now() > deadline {
            let name = node.name();
            return Err(ControlError::Unavailable(format!("{name} has not become the leader")));
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
    Ok(())
}

/// Starts a new node and waits until it has joined.
pub async fn add(
    actions: &Actions,
    node: &NodeHandle,
    learner: bool,
    run: &Run,
) -> Result<(), ControlError> {
    run.next(Cancel::AfterStep)?;
    {
        let _order = node.order.lock().await;
        node.start().await;
    }
    run.wait(until_started(node)).await??;
    let steps: [fn(&Node) -> bool; 3] = [is_member, is_ready, is_voter];
    for wanted in &steps[..if learner { 2 } else { 3 }] {
        run.next(Cancel::Now)?;
        run.wait(until_shown(actions, node, run, JOIN_TIMEOUT, wanted)).await??;
    }
    Ok(())
}

fn is_member(shown: &Node) -> bool {
    is_voter(shown) || shown.is(Membership::Learner)
}

/// Returns whether a node can serve. Then it has caught up with the leader.
pub fn is_ready(shown: &Node) -> bool {
    shown.ready && is_member(shown)
}

fn is_voter(shown: &Node) -> bool {
    shown.is(Membership::Voter)
}

/// Waits until a node is as `wanted`; notes what is missing.
pub async fn until_shown(
    actions: &Actions,
    node: &NodeHandle,
    run: &Run,
    timeout: Duration,
    wanted: impl Fn(&Node) -> bool,
) -> Result<(), ControlError> {
    let name = node.name().as_str();
    let deadline = Instant::now() + timeout;
    loop {
        actions.monitor.refresh().await;
        let shown = actions.monitor.state().1.into_iter().find(|shown| shown.id == name);
        let shown = shown.ok_or_else(|| ControlError::UnknownNode(name.to_owned()))?;
        if wanted(&shown) {
            run.note("");
            return Ok(());
        }
        let lag = shown.lag.map(|lag| format!("{lag} entries behind"));
        let missing = shown.error.or(lag).unwrap_or_else(|| "not ready yet".to_owned());
        run.note(&missing);
        let stays_down = match shown.state {
            State::Crashed => shown.next_start.is_none(),
            state => matches!(state, State::Stopped | State::Removed),
        };
        if stays_down || Instant::now() > deadline {
            return Err(ControlError::OutcomeUnknown(format!(
                "{name} did not finish this step within {timeout:?}, or has exited: {missing}"
            )));
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
}

/// Transfers leadership away from a node, if it is the leader.
async fn move_leadership(actions: &Actions, node: &NodeHandle) -> Result<(), ControlError> {
    let (name, port) = (node.name(), node.location.api_port);
    let deadline = Instant::now() + TRANSFER_TIMEOUT;
    let mut reason = "there is no other leader".to_owned();
    loop {
        let cluster = cluster_state(actions).await;
        match cluster.leader() {
            Some(leader) if leader.name == name.as_str() => {
                let (path, body) = ("/v1/leader/transfer", "{}".to_owned());
                let sent = actions.supervisor.client.change(Method::POST, port, path, body).await;
                reason = sent.err().map_or(reason, |error| error.to_string());
            }
            Some(_) => return Ok(()),
            None => {}
        }
        if Instant::now() > deadline {
            return Err(ControlError::Unavailable(format!(
                "leadership was not transferred away from {name}: {reason}. {name} was left running"
            )));
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
}

fn id_of(supervisor: &Supervisor, node: &NodeHandle) -> Result<NodeId, ControlError> {
    let name = node.name();
    let manifest = supervisor.manifest.get();
    let id = manifest.node(name).and_then(|spec| node.view().id(spec));
    id.ok_or_else(|| ControlError::Rejected(format!("{name} has not joined the cluster yet")))
}

/// Requests a change of the cluster from the leader, or else from a node that is ready.
async fn change(supervisor: &Supervisor, path: &str, body: String) -> Result<(), ControlError> {
    let Some(node) = supervisor.nodes.ready().into_iter().next() else {
        let reason = "no node is online and ready, so the cluster cannot be changed".to_owned();
        return Err(ControlError::Unavailable(reason));
    };
    supervisor.client.change(Method::POST, node.location.api_port, path, body).await
}

/// Decides on an action by the current state of the cluster.
pub async fn decide_now(
    actions: &Actions,
    action: Action,
    name: &NodeName,
) -> Result<Decision, ControlError> {
    actions.supervisor.nodes.find(name.as_str())?;
    let decision = decide(&cluster_state(actions).await, action, name.as_str());
    decision.ok_or_else(|| ControlError::UnknownNode(name.to_string()))
}

/// Returns the state of the cluster, after asking all nodes.
pub async fn cluster_state(Actions { supervisor, monitor, .. }: &Actions) -> ClusterState {
    let is_blank =
        |name: &str| name.parse().is_ok_and(|name| !supervisor.data.holds_replica(&name));
    let deadline = Instant::now() + AGREEMENT_TIMEOUT;

    loop {
        monitor.refresh().await;
        let cluster = monitor.cluster_state(supervisor.manifest.get().formed, is_blank);

        // The members notice one after the other that a node has started or stopped.
        let health = cluster.view.as_ref().map(ClusterView::health);
        let disagree = health.is_some_and(|health| health.finding("partial_partition").is_some());
        if !disagree || Instant::now() >= deadline {
            return cluster;
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
}

async fn kill(node: &NodeHandle, run: &Run) -> Result<(), ControlError> {
    run.next(Cancel::No)?;
    let Some(pid) = node.view().pid else {
        run.note("no process is running");
        return Ok(());
    };
    node.kill().await;
    if node.until(START_TIMEOUT, |view| view.pid != Some(pid)).await {
        return Ok(());
    }
    Err(ControlError::Internal(format!("process {pid} was killed and has not exited")))
}

/// Starts a node again that was taken down, even if it did not stop in time.
pub async fn bring_up(node: &NodeHandle, order: OwnedMutexGuard<()>) -> Result<(), ControlError> {
    let stopped = node.until_stopped().await;
    node.start().await;
    drop(order);
    stopped?;
    until_started(node).await
}

/// Waits until a node responds, joined or not, or has failed to start.
async fn until_started(node: &NodeHandle) -> Result<(), ControlError> {
    let is_decided = |view: &View| {
        matches!(view.phase, Phase::Running { .. } | Phase::Crashed { .. } | Phase::Removed)
    };
    node.until(START_TIMEOUT, is_decided).await;
    let (name, view) = (node.name(), node.view());
    match view.phase {
        Phase::Crashed { .. } => {
            let reason = view.error.unwrap_or_else(|| "the process exited immediately".to_owned());
            Err(ControlError::StartFailed { name: name.to_string(), reason })
        }
        Phase::Removed => Err(ControlError::Rejected(format!(
            "{name} was removed from the cluster, permanently; delete it, then add a new node"
        ))),
        _ => Ok(()),
    }
}
