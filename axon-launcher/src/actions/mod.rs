//! The actions that operators request.
//!
//! An action is checked against the quorum ([`plan`](axon_dashboard::plan)), runs as an operation
//! ([`steps`], [`rolling_restart`], [`decommission`]), and is recorded as an event. [`recover`]
//! works offline, on a stopped cluster.
//!
//! * A dry run and the action use the same decision, and the action repeats that decision right
//!   before it takes a node down.
//! * Every request is recorded with its actor, whether it was started or rejected.
//! * An operation continues when the client disconnects: it must not be left half done.

pub mod decommission;
pub mod recover;
pub mod rolling_restart;
pub mod steps;

use crate::data_dir::manifest::{Manifest, NODES_MAX, NodeName, NodeSpec};
use crate::error::ControlError;
use crate::operations::{OperationHandle, Operations, is_urgent};
use crate::supervisor::node::NodeHandle;
use crate::supervisor::{Supervisor, slot_is_free};
use axon_dashboard::Monitor;
use axon_dashboard::events::EventLog;
use axon_dashboard::plan::{Decision, NodeAction, decide_rolling, rolling_order};
use axon_dashboard::wire::{DryRun, Event, Operation, Progress, Severity};
use serde::Deserialize;
use std::sync::Arc;
use std::time::Duration;
use steps::{cluster_state, decide_now};
use tokio::task::JoinHandle;

/// How long a request of `/api/control` waits for the operation before it.
const QUEUE_TIMEOUT: Duration = Duration::from_mins(1);

/// Longer than any operation that does more than wait.
const WORK_TIMEOUT: Duration = Duration::from_mins(2);

/// What a request does if another operation is running on its node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IfBusy {
    Fail,
    /// Waits until that operation ends, or cancels it once it only waits.
    Wait,
}

/// The membership that a new node should reach.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NewMembership {
    /// The node joins as a learner, and the cluster promotes it.
    #[default]
    Voter,
    /// The node stays a learner until it is promoted on request.
    Learner,
}

/// An operation that was started.
#[derive(Debug)]
pub struct Started {
    /// The operation, as it was at its start.
    pub operation: Operation,
    /// Its task; `None` when another request started it.
    task: Option<JoinHandle<Result<(), ControlError>>>,
    operations: Operations,
}

impl Started {
    /// Waits until the operation has ended, or has reached a step that only waits, such as for a
    /// started node to be ready.
    pub async fn done(self) -> Result<(), ControlError> {
        let operation = self.operations.until_waits(self.operation.id, WORK_TIMEOUT).await;
        if operation.as_ref().is_some_and(|operation| operation.state == Progress::Running) {
            return Ok(());
        }

        // Only the task has the typed error. The operation has just its text.
        if let Some(task) = self.task {
            return task.await?;
        }
        match operation.and_then(|operation| operation.error) {
            Some(error) => Err(ControlError::Internal(error)),
            None => Ok(()),
        }
    }
}

/// Starts actions. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Actions {
    pub operations: Operations,
    pub supervisor: Supervisor,
    pub monitor: Arc<Monitor>,
}

impl Actions {
    /// Returns what an action would do now.
    pub async fn dry_run(
        &self,
        action: NodeAction,
        name: &NodeName,
    ) -> Result<DryRun, ControlError> {
        Ok(decide_now(self, action, name).await?.dry_run)
    }

    /// Returns what a rolling restart would do now.
    pub async fn dry_rolling_restart(&self) -> DryRun {
        decide_rolling(&cluster_state(self).await).dry_run
    }

    /// Starts an action on a node.
    ///
    /// # Errors
    /// If there is no such node, another operation is in progress, or the action is unsafe.
    pub async fn act(
        &self,
        action: NodeAction,
        name: &NodeName,
        actor: &str,
        if_busy: IfBusy,
    ) -> Result<Started, ControlError> {
        let nodes = &self.supervisor.nodes;

        // A stop or a kill is never queued, and is accepted even while the launcher stops.
        if !is_urgent(action.as_str()) {
            nodes.check_not_stopping()?;
            if if_busy == IfBusy::Wait {
                self.end_running_operation(name).await;
            }
        }

        // The node is looked up after the wait, because the earlier operation may have removed it.
        let node = nodes.find(name.as_str())?;
        let Decision { dry_run, checked } = decide_now(self, action, name).await?;

        let what = match action {
            NodeAction::Transfer => format!("transfer leadership to {name}"),
            _ => format!("{} {name}", action.as_str()),
        };
        let request = RequestedAction::new(action.as_str(), what, Some(name), actor);
        checked.map_err(|rejection| self.reject(&request, rejection.into()))?;

        let actions = self.clone();
        self.spawn_operation(request, dry_run.steps.clone(), |run| async move {
            steps::execute(&actions, action, &node, &dry_run, &run).await
        })
    }

    /// Starts a rolling restart.
    ///
    /// # Errors
    /// If another operation is in progress, or the restart is unsafe.
    pub async fn rolling_restart(&self, actor: &str) -> Result<Started, ControlError> {
        self.supervisor.nodes.check_not_stopping()?;
        let cluster = cluster_state(self).await;
        let Decision { dry_run, checked } = decide_rolling(&cluster);

        let what = "restart all nodes, one at a time".to_owned();
        let request = RequestedAction::new("rolling_restart", what, None, actor);
        checked.map_err(|rejection| self.reject(&request, rejection.into()))?;

        let order: Vec<String> =
            rolling_order(&cluster).iter().map(|node| node.name.clone()).collect();
        let actions = self.clone();
        let actor = actor.to_owned();
        self.spawn_operation(request, dry_run.steps, |run| async move {
            rolling_restart::run(&actions, &order, &actor, &run).await
        })
    }

    /// Starts to add a node.
    ///
    /// # Errors
    /// If the name is taken, there are too many nodes, or another operation is in progress.
    pub async fn add(
        &self,
        name: &NodeName,
        membership: NewMembership,
        actor: &str,
    ) -> Result<Started, ControlError> {
        self.supervisor.nodes.check_not_stopping()?;
        let request = RequestedAction::new("add", format!("add {name}"), Some(name), actor);
        let created = self.create_node(name, membership).await;
        let node = created.map_err(|error| self.reject(&request, error))?;

        let mut steps = vec![
            format!("start {name}"),
            format!("wait until {name} has joined as a learner"),
            format!("wait until {name} has caught up"),
        ];
        if membership == NewMembership::Voter {
            steps.push(format!("wait until {name} is a voter"));
        }

        let actions = self.clone();
        let started = self.spawn_operation(request, steps, |run| async move {
            steps::add(&actions, &node, membership, &run).await
        });

        // If a rolling restart is in the way, the node was never started, and is simply forgotten.
        if started.is_err() {
            self.supervisor.forget(name).await?;
        }
        started
    }

    /// Cancels an operation before its next step, or immediately if it only waits.
    ///
    /// A new node joins by itself, so cancelling an `add` also stops the node.
    ///
    /// # Errors
    /// If there is no such operation, it has ended, or it is too late to cancel it.
    pub async fn cancel(&self, id: u64, actor: &str) -> Result<Operation, ControlError> {
        let operation = self.operations.find(id).ok_or(ControlError::UnknownOperation(id))?;
        let is_adding = operation.kind == "add" && operation.state == Progress::Running;
        let added = if is_adding { operation.node } else { None };
        let added = added.and_then(|name| self.supervisor.nodes.find(&name).ok());

        // Stopping a voter could cost the quorum, and a node that is ready may become one at once.
        let shown = self.monitor.state().nodes;
        let has_joined = |node: &&NodeHandle| {
            let mut voters = shown.iter().filter(|shown| steps::is_voter(shown));
            node.view().is_ready() || voters.any(|voter| voter.id == node.name().as_str())
        };
        if let Some(node) = added.as_ref().filter(has_joined) {
            let reason = format!("{} has already joined; decommission it instead", node.name());
            return Err(ControlError::Rejected(reason));
        }

        let operation = self.operations.cancel(id)?;
        let text = format!("asked to cancel operation {id} ({})", operation.kind);
        let event = Event::new(Severity::Info, "operation", text).actor(actor);
        let event =
            Event { node: operation.node.clone(), operation: Some(id), is_request: true, ..event };
        self.supervisor.events.record(event);

        if let Some(node) = added {
            self.act(NodeAction::Stop, node.name(), actor, IfBusy::Fail).await?;
        }
        Ok(operation)
    }

    /// Adds a node to the manifest and supervises it, without starting it.
    async fn create_node(
        &self,
        name: &NodeName,
        membership: NewMembership,
    ) -> Result<NodeHandle, ControlError> {
        let Supervisor { data, manifest, .. } = &self.supervisor;
        let has_directory = data.found_nodes()?.contains(&name.to_string());

        // The name must also differ from those of members that the launcher does not run. A
        // decommission removes members by name, so deleting the new node would remove that member
        // too.
        let is_member = cluster_state(self).await.node(name.as_str()).is_some();

        let create = |manifest: &mut Manifest| {
            let rejected = |reason: String| Err(ControlError::Rejected(reason));
            if is_member || manifest.node(name).is_some() {
                return rejected(format!("node {name} already exists"));
            }
            if has_directory {
                return rejected(format!(
                    "the directory nodes/{name} already exists but does not belong to any node in \
                     this cluster; move it elsewhere first"
                ));
            }
            if manifest.nodes.len() >= NODES_MAX {
                return rejected(format!("a launcher can run at most {NODES_MAX} nodes"));
            }
            let Some(port) = manifest.free_slot(slot_is_free) else {
                return rejected("no free ports for another node".to_owned());
            };

            let learner = membership == NewMembership::Learner;
            let spec = NodeSpec { learner, ..NodeSpec::new(name.clone(), port) };
            manifest.nodes.push(spec.clone());
            Ok(spec)
        };

        let spec = manifest.edit(create).await?;
        Ok(self.supervisor.supervise(&spec))
    }

    /// Begins an operation with these `steps`, and runs `work` in a task of its own.
    fn spawn_operation<F, Fut>(
        &self,
        request: RequestedAction,
        steps: Vec<String>,
        work: F,
    ) -> Result<Started, ControlError>
    where
        F: FnOnce(Arc<OperationHandle>) -> Fut,
        Fut: Future<Output = Result<(), ControlError>> + Send + 'static,
    {
        let RequestedAction { kind, node, actor, what } = request.clone();
        let operations = self.operations.clone();

        let run = match operations.begin(kind, node, actor, steps) {
            Ok(run) => Arc::new(run),
            // The node is already being stopped or killed, so this request shares that operation.
            Err(ControlError::Busy { id, kind: running, .. })
                if running == kind && is_urgent(kind) =>
            {
                let operation = operations.find(id).ok_or(ControlError::UnknownOperation(id))?;
                return Ok(Started { operation, task: None, operations });
            }
            Err(error) => return Err(self.reject(&request, error)),
        };

        let events = self.supervisor.events.clone();
        let text = format!("asked to {what} (operation {})", run.id);
        let event = request.event(Severity::Info, kind, text);
        events.record(Event { operation: Some(run.id), is_request: true, ..event });

        let operation = operations.find(run.id).expect("the operation has just begun");
        let work = work(Arc::clone(&run));
        let task = tokio::spawn(async move {
            let outcome = work.await;
            finish(&run, &request, &outcome, &events);
            outcome
        });
        Ok(Started { operation, task: Some(task), operations })
    }

    /// Waits for the running operation on a node, and cancels it once it only waits.
    async fn end_running_operation(&self, name: &NodeName) {
        let running = self.operations.list().into_iter().find(|operation| {
            operation.node.as_deref() == Some(name.as_str()) && operation.state == Progress::Running
        });
        let Some(running) = running else { return };

        self.operations.until_waits(running.id, QUEUE_TIMEOUT).await;

        // Cancelling fails if the operation has ended in the meantime.
        self.operations.cancel(running.id).ok();
        self.operations.until_ended(running.id, QUEUE_TIMEOUT).await;
    }

    /// Records that `request` is rejected with `error`, and returns the error.
    fn reject(&self, request: &RequestedAction, error: ControlError) -> ControlError {
        let text = format!("asked to {}: rejected, {error}", request.what);
        let event = request.event(Severity::Warning, request.kind, text);
        self.supervisor.events.record(Event { is_request: true, ..event });
        error
    }
}

/// Ends the operation of `request` with its `outcome`. Records an event unless it has succeeded.
fn finish(
    run: &OperationHandle,
    request: &RequestedAction,
    outcome: &Result<(), ControlError>,
    events: &EventLog,
) {
    let record = |severity, result: &str| {
        let text = format!("operation {} ({}) {result}", run.id, request.what);
        let event = request.event(severity, "operation", text);
        events.record(Event { operation: Some(run.id), ..event });
    };

    match outcome {
        Ok(()) => run.end(Progress::Done, None),
        Err(ControlError::Cancelled) => {
            run.end(Progress::Cancelled, None);
            record(Severity::Warning, "was cancelled");
        }
        Err(error) => {
            run.end(Progress::Failed, Some(error.to_string()));
            record(Severity::Error, &format!("failed: {error}"));
        }
    }
}

/// A request for an action.
#[derive(Debug, Clone)]
struct RequestedAction {
    kind: &'static str,
    /// The action and its node, in words.
    what: String,
    node: Option<String>,
    actor: String,
}

impl RequestedAction {
    fn new(kind: &'static str, what: String, node: Option<&NodeName>, actor: &str) -> Self {
        Self { kind, what, node: node.map(ToString::to_string), actor: actor.to_owned() }
    }

    fn event(&self, severity: Severity, kind: &str, text: String) -> Event {
        let event = Event::new(severity, kind, text).actor(&self.actor);
        Event { node: self.node.clone(), ..event }
    }
}
