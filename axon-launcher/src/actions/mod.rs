//! Operator actions: checked against the quorum ([`plan`](axon_dashboard::plan)), run as operations ([`steps`], [`rolling_restart`],
//! [`decommission`]), and recorded as events. [`recover`] works offline, on a stopped cluster.
//!
//! * A dry run and the action use the same decision, and the action repeats it right before it takes a node down.
//! * Every request is an event with its actor, whether it was started or rejected.
//! * An operation continues when the client disconnects: it must not be left half done.

pub mod decommission;
pub mod recover;
pub mod rolling_restart;
pub mod steps;

use crate::data_dir::manifest::{Manifest, NODES_MAX, NodeName, NodeSpec};
use crate::error::ControlError;
use crate::operations::{Operations, Run};
use crate::supervisor::node::NodeHandle;
use crate::supervisor::{Supervisor, slot_is_free};
use axon_dashboard::Monitor;
use axon_dashboard::plan::{Action, decide_rolling, rolling_order};
use axon_dashboard::wire::{DryRun, Event, Operation, Progress, Severity};
use std::sync::Arc;
use std::time::Duration;
use steps::{cluster_state, decide_now};
use tokio::task::JoinHandle;

/// How long a request of `/api/control` waits for the operation before it.
const QUEUE_TIMEOUT: Duration = Duration::from_mins(1);

/// Longer than any operation that does more than wait.
const WORK_TIMEOUT: Duration = Duration::from_mins(2);

/// An operation that was started.
#[derive(Debug)]
pub struct Started {
    /// The operation, as it was then.
    pub operation: Operation,
    /// Its task; `None` when another request started it.
    end: Option<JoinHandle<Result<(), ControlError>>>,
    operations: Operations,
}

impl Started {
    /// Waits until the operation is done, or only waits, such as for a started node to be ready.
    pub async fn done(self) -> Result<(), ControlError> {
        let operation = self.operations.until_waits(self.operation.id, WORK_TIMEOUT).await;
        match (operation, self.end) {
            (Some(Operation { state: Progress::Running, .. }), _) => Ok(()),
            (_, Some(end)) => end.await?,
            (Some(Operation { error: Some(error), .. }), None) => {
                Err(ControlError::Internal(error))
            }
            (_, None) => Ok(()),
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
    pub async fn dry_run(&self, action: Action, name: &NodeName) -> Result<DryRun, ControlError> {
        Ok(decide_now(self, action, name).await?.0)
    }

    /// Returns what a rolling restart would do now.
    pub async fn dry_rolling_restart(&self) -> DryRun {
        decide_rolling(&cluster_state(self).await).0
    }

    /// Starts an action on a node. With `queue`, it waits for the node's running operation instead of failing. Fails if
    /// there is no such node, another operation is in progress, or the action is unsafe.
    pub async fn act(
        &self,
        action: Action,
        name: &NodeName,
        actor: &str,
        queue: bool,
    ) -> Result<Started, ControlError> {
        let nodes = &self.supervisor.nodes;
        if !matches!(action, Action::Stop | Action::Kill) {
            nodes.check_open()?;
            if queue {
                self.until_idle(name).await;
            }
        }
        // The operation before may have removed it.
        let node = nodes.find(name.as_str())?;
        let (decision, checked) = decide_now(self, action, name).await?;
        let verb =
            if action == Action::Transfer { "transfer leadership to" } else { action.as_str() };
        let what = format!("{verb} {name}");
        let request = Request::new(action.as_str(), what, Some(name), actor);
        self.check(&request, checked.map_err(Into::into))?;
        let actions = self.clone();
        self.start(request, decision.steps.clone(), |run| async move {
            steps::execute(&actions, action, &node, &decision, &run).await
        })
    }

    /// Starts a rolling restart. Fails if another operation is in progress, or the restart is unsafe.
    pub async fn rolling_restart(&self, actor: &str) -> Result<Started, ControlError> {
        self.supervisor.nodes.check_open()?;
        let cluster = cluster_state(self).await;
        let (decision, checked) = decide_rolling(&cluster);
        let what = "restart all nodes, one at a time".to_owned();
        let request = Request::new("rolling_restart", what, None, actor);
        self.check(&request, checked.map_err(Into::into))?;
        let order: Vec<String> =
            rolling_order(&cluster).iter().map(|node| node.name.clone()).collect();
        let (actions, actor) = (self.clone(), actor.to_owned());
        self.start(request, decision.steps, |run| async move {
            rolling_restart::run(&actions, &order, &actor, &run).await
        })
    }

    /// Starts to add a node. It joins as a learner, and the cluster promotes it unless it is to stay a `learner`. Fails
    /// if the name is taken, there are too many nodes, or another operation is in progress.
    pub async fn add(
        &self,
        name: &NodeName,
        learner: bool,
        actor: &str,
    ) -> Result<Started, ControlError> {
        self.supervisor.nodes.check_open()?;
        let request = Request::new("add", format!("add {name}"), Some(name), actor);
        let node = self.check(&request, self.create_node(name, learner).await)?;
        let mut steps = vec![
            format!("start {name}"),
            format!("wait until {name} has joined as a learner"),
            format!("wait until {name} has caught up"),
        ];
        if !learner {
            steps.push(format!("wait until {name} is a voter"));
        }
        let actions = self.clone();
        let started = self.start(request, steps, |run| async move {
            steps::add(&actions, &node, learner, &run).await
        });
        if started.is_err() {
            // A rolling restart is in progress. The node was not started.
            let keeps = |node: &NodeSpec| node.name != *name;
            self.supervisor.manifest.update(|manifest| manifest.nodes.retain(keeps)).await?;
            self.supervisor.nodes.remove(name.as_str());
        }
        started
    }

    /// Adds a node to the manifest.
    async fn create_node(
        &self,
        name: &NodeName,
        learner: bool,
    ) -> Result<NodeHandle, ControlError> {
        let Supervisor { data, manifest, .. } = &self.supervisor;
        let exists = data.found_nodes()?.contains(&name.to_string());
        // Whoever started it: a decommission removes members by their name.
        let is_member = cluster_state(self).await.node(name.as_str()).is_some();
        let create = |manifest: &mut Manifest| {
            let rejected = |reason: String| Err(ControlError::Rejected(reason));
            if is_member || manifest.node(name).is_some() {
                return rejected(format!("node {name} already exists"));
            }
            if exists {
                return rejected(format!(
                    "the directory nodes/{name} already exists but belongs to no node of this cluster; move the \
                     directory away first"
                ));
            }
            if manifest.nodes.len() >= NODES_MAX {
                return rejected(format!("a launcher runs at most {NODES_MAX} nodes"));
            }
            let Some(port) = manifest.free_slot(slot_is_free) else {
                return rejected("no free ports for another node".to_owned());
            };
            let node = NodeSpec { learner, ..NodeSpec::new(name.clone(), port) };
            manifest.nodes.push(node.clone());
            Ok(node)
        };
        Ok(self.supervisor.supervise(&manifest.edit(create).await?))
    }

    fn start<F, Fut>(
        &self,
        request: Request,
        steps: Vec<String>,
        work: F,
    ) -> Result<Started, ControlError>
    where
        F: FnOnce(Arc<Run>) -> Fut,
        Fut: Future<Output = Result<(), ControlError>> + Send + 'static,
    {
        let Request { kind, node, actor, what } = request.clone();
        let operations = self.operations.clone();
        let run = match operations.begin(kind, node, actor, steps) {
            Ok(run) => Arc::new(run),
            // The node is being stopped already: wait for the same end.
            Err(ControlError::Busy { id, kind: running, .. })
                if running == kind && matches!(kind, "stop" | "kill") =>
            {
                let operation = operations.find(id).ok_or(ControlError::UnknownOperation(id))?;
                return Ok(Started { operation, end: None, operations });
            }
            Err(error) => return self.check(&request, Err(error)),
        };
        let id = run.id;
        let events = self.supervisor.events.clone();
        let text = format!("asked to {what} (operation {id})");
        events.record(request.event(Severity::Info, kind, text));
        let operation = operations.find(id).expect("the operation has just begun");
        let work = work(Arc::clone(&run));
        let end = tokio::spawn(async move {
            let done = work.await;
            let record = |severity, result: &str| {
                let text = format!("operation {id} ({what}) {result}");
                events.record(request.event(severity, "operation", text));
            };
            match &done {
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
            done
        });
        Ok(Started { operation, end: Some(end), operations })
    }

    /// Waits for the running operation on a node; cancels it where it only waits.
    async fn until_idle(&self, name: &NodeName) {
        let running = self.operations.list().into_iter().find(|operation| {
            operation.node.as_deref() == Some(name.as_str()) && operation.state == Progress::Running
        });
        let Some(running) = running else { return };
        self.operations.until_waits(running.id, QUEUE_TIMEOUT).await;
        // This fails if it has ended in the meantime.
        self.operations.cancel(running.id).ok();
        self.operations.until_ended(running.id, QUEUE_TIMEOUT).await;
    }

    /// Records the rejection of a request.
    fn check<T>(
        &self,
        request: &Request,
        result: Result<T, ControlError>,
    ) -> Result<T, ControlError> {
        result.inspect_err(|error| {
            let text = format!("asked to {}: rejected, {error}", request.what);
            let event = request.event(Severity::Warning, request.kind, text);
            self.supervisor.events.record(event);
        })
    }
}

/// A request for an action.
#[derive(Debug, Clone)]
struct Request {
    kind: &'static str,
    /// The action and its node, in words.
    what: String,
    node: Option<String>,
    actor: String,
}

impl Request {
    fn new(kind: &'static str, what: String, node: Option<&NodeName>, actor: &str) -> Self {
        Self { kind, what, node: node.map(ToString::to_string), actor: actor.to_owned() }
    }

    fn event(&self, severity: Severity, kind: &str, text: String) -> Event {
        let event = Event::new(severity, kind, text).actor(&self.actor);
        Event { node: self.node.clone(), ..event }
    }
}
