//! Executes actions on the nodes, step by step.
//!
//! * A node that should run is never left stopped: between its stop and its start, nothing can fail
//!   or cancel the start, and no other request reaches the node.
//! * Only one node at a time is taken down, because two actions that are harmless alone could lose
//!   the quorum together. [`Supervisor::taking_down`] is held from the decision to the stop.
//!   A plain stop or kill does not take it: those are allowed even if they lose the quorum.
//! * Leadership is transferred before the leader stops, so that writes do not wait for an election.
//! * Waiting can be cancelled, and has a deadline.
//!
//! The names of the steps come from [`decide`]. Each call of [`OperationHandle::begin_step`] or
//! [`OperationHandle::force_step`] here begins the next one of them. Its argument says whether a
//! client may cancel the operation during that step. `force_step` goes on even if the operation is
//! cancelled, as a stop or a kill may do at any time. It is used where ending would leave the work
//! half done.

use super::{Actions, NewMembership, decommission};
use crate::data_dir::manifest::{Desired, NodeName};
use crate::error::ControlError;
use crate::operations::{Cancel, OperationHandle};
use crate::supervisor::Supervisor;
use crate::supervisor::lifecycle::ProcessPhase;
use crate::supervisor::node::NodeHandle;
use crate::supervisor::view::NodeView;
use axon_core::NodeId;
use axon_core::status::{ClusterView, Membership};
use axon_dashboard::plan::{ClusterPhase, ClusterState, Decision, NodeAction, decide};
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

/// How long a new node may take for each of joining, catching up and being promoted.
const JOIN_TIMEOUT: Duration = Duration::from_mins(10);

/// How long a transfer of leadership may take, with all attempts.
const TRANSFER_TIMEOUT: Duration = Duration::from_mins(1);

/// Interval between checks of a condition.
pub const POLL_EVERY: Duration = Duration::from_millis(50);

/// How long the members may take to agree on which of them are reachable.
const AGREEMENT_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Whether taking a node down may lose the quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QuorumLoss {
    /// The client was warned of the loss.
    Accepted,
    Forbidden,
}

/// Executes the steps that [`decide`] has returned for an action.
pub async fn execute(
    actions: &Actions,
    action: NodeAction,
    node: &NodeHandle,
    dry_run: &DryRun,
    run: &OperationHandle,
) -> Result<(), ControlError> {
    // An action that takes the leader down has the transfer of leadership as an extra first step.
    if dry_run.moves_leadership() && action != NodeAction::Transfer {
        run.begin_step(Cancel::AfterStep)?;
        if let Err(error) = run.unless_cancelled(move_leadership(actions, node)).await? {
            if matches!(action, NodeAction::Restart | NodeAction::Replace) {
                return Err(error);
            }
            // A stop or a decommission continues anyway. The node tries the transfer again as it
            // stops, and so does the cluster before it removes its leader.
            run.note(&error.to_string());
        }
    }

    match action {
        NodeAction::Start => start(actions, node, run).await,
        NodeAction::Stop => stop(&actions.supervisor, node, run).await,
        NodeAction::Restart => restart(actions, node, dry_run, run).await,
        NodeAction::Replace => replace(actions, node, run).await,
        NodeAction::Kill => kill(node, run).await,
        NodeAction::Promote => promote(&actions.supervisor, node, run).await,
        NodeAction::Transfer => transfer(actions, node, run).await,
        NodeAction::Decommission => delete(&actions.supervisor, node, run).await,
    }
}

async fn start(
    actions: &Actions,
    node: &NodeHandle,
    run: &OperationHandle,
) -> Result<(), ControlError> {
    run.begin_step(Cancel::AfterStep)?;
    {
        let _request = node.request_lock.lock().await;
        actions.supervisor.manifest.set_desired(node.name(), Desired::Running).await?;
        node.start().await;
    }
    run.unless_cancelled(until_started(node)).await??;

    run.begin_step(Cancel::Now)?;
    wait_until_ready(actions, node, run).await
}

async fn stop(
    supervisor: &Supervisor,
    node: &NodeHandle,
    run: &OperationHandle,
) -> Result<(), ControlError> {
    run.begin_step(Cancel::No)?;
    let _request = node.request_lock.lock().await;
    supervisor.manifest.set_desired(node.name(), Desired::Stopped).await?;
    node.stop().await;
    node.until_stopped().await
}

async fn restart(
    actions: &Actions,
    node: &NodeHandle,
    dry_run: &DryRun,
    run: &OperationHandle,
) -> Result<(), ControlError> {
    run.begin_step(Cancel::No)?;
    let loss = if dry_run.loses_quorum() { QuorumLoss::Accepted } else { QuorumLoss::Forbidden };
    let taken_down = take_down(actions, node, NodeAction::Restart, loss).await?;

    run.force_step(Cancel::No);
    bring_up(node, taken_down).await?;

    run.force_step(Cancel::Now);
    wait_until_ready(actions, node, run).await
}

/// Deletes the data of a node. The node joins again with an empty directory, and the cluster
/// replaces the former member.
///
/// If the launcher is killed in between, the next one starts the node, which continues in the same
/// way.
async fn replace(
    actions: &Actions,
    node: &NodeHandle,
    run: &OperationHandle,
) -> Result<(), ControlError> {
    run.begin_step(Cancel::No)?;
    let taken_down = take_down(actions, node, NodeAction::Replace, QuorumLoss::Forbidden).await?;

    run.force_step(Cancel::No);
    let deleted = match taken_down.stopped {
        Ok(()) => decommission::delete_directory(&actions.supervisor, node.name()).await,
        Err(_) => Ok(()),
    };

    // Errors are returned only after the start. Otherwise a failed stop or deletion would leave the
    // node stopped, although it should run even with its old data.
    run.force_step(Cancel::No);
    let started = bring_up(node, taken_down).await;
    deleted?;
    started?;

    let stays_learner =
        actions.supervisor.manifest.get().node(node.name()).is_some_and(|spec| spec.learner);
    join_step(actions, node, run, is_ready).await?;
    if !stays_learner {
        join_step(actions, node, run, is_voter).await?;
    }
    Ok(())
}

async fn kill(node: &NodeHandle, run: &OperationHandle) -> Result<(), ControlError> {
    run.begin_step(Cancel::No)?;
    let Some(pid) = node.view().pid else {
        run.note("no process is running");
        return Ok(());
    };

    // A node that should run is restarted, so it may already have another process.
    node.kill().await;
    if node.until(START_TIMEOUT, |view| view.pid != Some(pid)).await {
        return Ok(());
    }
    Err(ControlError::Internal(format!("process {pid} was killed but has not exited")))
}

async fn promote(
    supervisor: &Supervisor,
    node: &NodeHandle,
    run: &OperationHandle,
) -> Result<(), ControlError> {
    run.begin_step(Cancel::No)?;
    let path = format!("/v1/members/{}/promote", id_of(supervisor, node)?);
    change_cluster(supervisor, &path, String::new()).await?;

    // From now on the node joins as a voter, also with an empty directory.
    supervisor.manifest.update_node(node.name(), |spec| spec.learner = false).await
}

/// Makes `node` the leader.
async fn transfer(
    actions: &Actions,
    node: &NodeHandle,
    run: &OperationHandle,
) -> Result<(), ControlError> {
    run.begin_step(Cancel::No)?;
    let id = id_of(&actions.supervisor, node)?;
    let body = json!({ "to": id }).to_string();
    change_cluster(&actions.supervisor, "/v1/leader/transfer", body).await?;

    // The cluster's health names a new leader only once it has committed an entry.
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

/// Decommissions a node. Deleting its directory is the second step of the operation.
async fn delete(
    supervisor: &Supervisor,
    node: &NodeHandle,
    run: &OperationHandle,
) -> Result<(), ControlError> {
    run.begin_step(Cancel::No)?;
    let _taking_down = supervisor.taking_down.lock().await;
    let _request = node.request_lock.lock().await;

    decommission::mark_removing(supervisor, node.name()).await?;
    decommission::decommission(supervisor, node, || run.force_step(Cancel::No)).await
}

/// Starts a new node and waits until it has reached `membership`.
pub async fn add(
    actions: &Actions,
    node: &NodeHandle,
    membership: NewMembership,
    run: &OperationHandle,
) -> Result<(), ControlError> {
    run.begin_step(Cancel::AfterStep)?;
    {
        let _request = node.request_lock.lock().await;
        node.start().await;
    }
    run.unless_cancelled(until_started(node)).await??;

    join_step(actions, node, run, is_member).await?;
    join_step(actions, node, run, is_ready).await?;
    if membership == NewMembership::Voter {
        // It has joined, so `Actions::cancel` would refuse.
        run.begin_step(Cancel::No)?;
        run.unless_cancelled(until_shown(actions, node, run, JOIN_TIMEOUT, is_voter)).await??;
    }
    Ok(())
}

/// A node between [`take_down`] and [`bring_up`].
pub struct TakenDown {
    /// No other request may reach the node until it is started.
    request_lock: OwnedMutexGuard<()>,
    /// Whether its process has ended in time.
    stopped: Result<(), ControlError>,
}

/// Stops a node that is about to be started again.
pub async fn take_down(
    actions: &Actions,
    node: &NodeHandle,
    action: NodeAction,
    loss: QuorumLoss,
) -> Result<TakenDown, ControlError> {
    // Decide again under the lock. Since the first decision, another voter may have failed, or this
    // node may have been elected.
    let taking_down = actions.supervisor.taking_down.lock().await;
    let Decision { dry_run, checked } = decide_now(actions, action, node.name()).await?;
    checked?;
    if dry_run.loses_quorum() && loss == QuorumLoss::Forbidden {
        return Err(ControlError::Unsafe {
            reason: dry_run.warnings.join("; "),
            effect: dry_run.effect,
        });
    }
    if dry_run.moves_leadership() {
        move_leadership(actions, node).await?;
    }

    // The desired state is `Running`, so that the next launcher starts the node if this one dies.
    let request_lock = Arc::clone(&node.request_lock).lock_owned().await;
    actions.supervisor.manifest.set_desired(node.name(), Desired::Running).await?;
    node.stop().await;
    drop(taking_down);

    Ok(TakenDown { request_lock, stopped: node.until_stopped().await })
}

/// Starts a node again after [`take_down`], even if it did not stop in time.
pub async fn bring_up(
    node: &NodeHandle,
    TakenDown { request_lock, stopped }: TakenDown,
) -> Result<(), ControlError> {
    node.start().await;
    drop(request_lock);

    stopped?;
    until_started(node).await
}

/// Transfers leadership away from a node, and waits until another node is the leader.
async fn move_leadership(actions: &Actions, node: &NodeHandle) -> Result<(), ControlError> {
    let name = node.name();
    let port = node.location.api_port;
    let deadline = Instant::now() + TRANSFER_TIMEOUT;
    let mut reason = "there is no other leader".to_owned();

    loop {
        let cluster = cluster_state(actions).await;
        match cluster.leader() {
            Some(leader) if leader.name == name.as_str() => {
                let client = &actions.supervisor.client;
                let transfer =
                    client.change(Method::POST, port, "/v1/leader/transfer", "{}".into());
                if let Err(error) = transfer.await {
                    reason = error.to_string();
                }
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

/// Waits until a node responds, joined or not, or has failed to start. A node that is still
/// starting after [`START_TIMEOUT`] is not an error.
async fn until_started(node: &NodeHandle) -> Result<(), ControlError> {
    let is_decided = |view: &NodeView| {
        matches!(
            view.phase,
            ProcessPhase::Running { .. } | ProcessPhase::Crashed { .. } | ProcessPhase::Removed
        )
    };
    node.until(START_TIMEOUT, is_decided).await;

    let name = node.name();
    let view = node.view();
    match view.phase {
        ProcessPhase::Crashed { .. } => {
            let reason = view.error.unwrap_or_else(|| "the process exited immediately".to_owned());
            Err(ControlError::StartFailed { name: name.to_string(), reason })
        }
        ProcessPhase::Removed => Err(ControlError::Rejected(format!(
            "{name} was permanently removed from the cluster; delete it, then add a new node"
        ))),
        _ => Ok(()),
    }
}

/// Waits until a started node can serve, unless the operation is cancelled.
pub async fn wait_until_ready(
    actions: &Actions,
    node: &NodeHandle,
    run: &OperationHandle,
) -> Result<(), ControlError> {
    run.unless_cancelled(until_shown(actions, node, run, READY_TIMEOUT, is_ready)).await?
}

/// Runs a step that waits until a joining node is as `wanted`, unless the operation is cancelled.
async fn join_step(
    actions: &Actions,
    node: &NodeHandle,
    run: &OperationHandle,
    wanted: fn(&Node) -> bool,
) -> Result<(), ControlError> {
    run.begin_step(Cancel::Now)?;
    run.unless_cancelled(until_shown(actions, node, run, JOIN_TIMEOUT, wanted)).await?
}

/// Waits until the dashboard's monitor shows a node as `wanted`. Meanwhile, the note of the running
/// step says what is missing.
async fn until_shown(
    actions: &Actions,
    node: &NodeHandle,
    run: &OperationHandle,
    timeout: Duration,
    wanted: fn(&Node) -> bool,
) -> Result<(), ControlError> {
    let name = node.name().as_str();
    let deadline = Instant::now() + timeout;

    loop {
        actions.monitor.refresh().await;
        let nodes = actions.monitor.state().nodes;
        let Some(shown) = nodes.into_iter().find(|shown| shown.id == name) else {
            return Err(ControlError::UnknownNode(name.to_owned()));
        };
        if wanted(&shown) {
            run.note("");
            return Ok(());
        }

        let missing = match (&shown.error, shown.lag) {
            (Some(error), _) => error.clone(),
            (None, Some(lag)) => format!("{lag} entries behind"),
            (None, None) => "not ready yet".to_owned(),
        };
        run.note(&missing);

        if stays_down(&shown) || Instant::now() > deadline {
            return Err(ControlError::OutcomeUnknown(format!(
                "{name} did not finish this step within {timeout:?}, or has exited: {missing}"
            )));
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
}

fn is_member(shown: &Node) -> bool {
    is_voter(shown) || shown.is(Membership::Standby) || shown.is(Membership::Learner)
}

/// Returns whether a node can serve, which implies that it has caught up with the leader.
fn is_ready(shown: &Node) -> bool {
    shown.ready && is_member(shown)
}

pub fn is_voter(shown: &Node) -> bool {
    shown.is(Membership::Voter)
}

/// Returns whether a node is down, and will not be restarted without a request.
fn stays_down(shown: &Node) -> bool {
    match shown.state {
        State::Crashed => shown.next_start.is_none(),
        State::Stopped | State::Removed => true,
        _ => false,
    }
}

fn id_of(supervisor: &Supervisor, node: &NodeHandle) -> Result<NodeId, ControlError> {
    let name = node.name();
    let manifest = supervisor.manifest.get();
    let id = manifest.node(name).and_then(|spec| node.view().id(spec));
    id.ok_or_else(|| ControlError::Rejected(format!("{name} has not joined the cluster yet")))
}

/// Posts a change of the cluster to the leader, or else to another node that is ready.
async fn change_cluster(
    supervisor: &Supervisor,
    path: &str,
    body: String,
) -> Result<(), ControlError> {
    let Some(node) = supervisor.nodes.ready().into_iter().next() else {
        let reason = "no node is online and ready, so the cluster cannot be changed".to_owned();
        return Err(ControlError::Unavailable(reason));
    };
    supervisor.client.change(Method::POST, node.location.api_port, path, body).await
}

/// Decides on an action by the current state of the cluster.
pub async fn decide_now(
    actions: &Actions,
    action: NodeAction,
    name: &NodeName,
) -> Result<Decision, ControlError> {
    // Reject a member that the launcher does not run, which `decide` would accept.
    actions.supervisor.nodes.find(name.as_str())?;

    let decision = decide(&cluster_state(actions).await, action, name.as_str());
    decision.ok_or_else(|| ControlError::UnknownNode(name.to_string()))
}

/// Returns the state of the cluster, after asking all nodes.
pub async fn cluster_state(Actions { supervisor, monitor, .. }: &Actions) -> ClusterState {
    let has_no_data =
        |name: &str| name.parse().is_ok_and(|name| !supervisor.data.holds_replica(&name));
    let deadline = Instant::now() + AGREEMENT_TIMEOUT;

    loop {
        monitor.refresh().await;
        let is_formed = supervisor.manifest.get().formed;
        let phase = if is_formed { ClusterPhase::Formed } else { ClusterPhase::Forming };
        let cluster = monitor.cluster_state(phase, has_no_data);

        // The members notice one after the other that a node has started or stopped. Until they
        // agree, that looks like a partition.
        let health = cluster.view.as_ref().map(ClusterView::health);
        let disagree = health.is_some_and(|health| health.finding("partial_partition").is_some());
        if !disagree || Instant::now() >= deadline {
            return cluster;
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
}
