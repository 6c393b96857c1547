//! Shows the nodes to the dashboard's monitor: their processes, and their reports.

use crate::data_dir::manifest::{Desired, NodeSpec};
use crate::operations::Operations;
use crate::supervisor::Supervisor;
use crate::supervisor::client::ProbeResult;
use crate::supervisor::lifecycle::ProcessPhase;
use crate::supervisor::view::NodeView;
use axon_dashboard::ReportSource;
use axon_dashboard::report::{Report, ReportQuery};
use axon_dashboard::wire::{Node, Operation, State};
use futures_util::future::BoxFuture;
use hyper::Method;
use std::time::Duration;

/// How long a node may take to report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// The launcher's nodes and operations, as a source for the monitor.
pub struct Processes {
    pub supervisor: Supervisor,
    pub operations: Operations,
}

impl ReportSource for Processes {
    fn name(&self) -> Option<&str> {
        None
    }

    fn ask<'a>(&'a self, name: &'a str, query: ReportQuery) -> BoxFuture<'a, Option<Report>> {
        Box::pin(async move {
            let Supervisor { nodes, client, .. } = &self.supervisor;

            // A member that the launcher does not run is asked through one that it does.
            let node = nodes.find(name).ok().or_else(|| nodes.best())?;
            let has_status = node.view().status().is_some();
            if !has_status {
                return None;
            }

            let port = node.location.api_port;
            let path = format!("/api/v1/reports/{name}");
            let body = serde_json::to_vec(&query).ok()?;
            let response =
                client.send(Method::POST, port, &path, body, REPORT_TIMEOUT).await.ok()?;
            serde_json::from_slice(&response.body).ok()
        })
    }

    fn cluster_id(&self) -> Option<String> {
        Some(self.supervisor.manifest.get().cluster_id.to_string())
    }

    fn processes(&self) -> Vec<Node> {
        let manifest = self.supervisor.manifest.get();
        let views = self.supervisor.nodes.views();
        let node = |spec: &NodeSpec| Some(node(spec, views.get(spec.name.as_str())?));
        manifest.nodes.iter().filter_map(node).collect()
    }

    fn operations(&self) -> Vec<Operation> {
        self.operations.list()
    }

    fn is_stopping(&self) -> bool {
        self.supervisor.nodes.is_stopping()
    }
}

/// Returns a node as the monitor shows it, before its report is added.
fn node(spec: &NodeSpec, view: &NodeView) -> Node {
    let state = match view.phase {
        ProcessPhase::Removed => State::Removed,
        _ if spec.decommission.is_some() => State::Decommissioning,
        ProcessPhase::Stopped => State::Stopped,
        // A node that responds, but is not a member yet, is still shown as starting.
        ProcessPhase::Running { .. } if view.observed != ProbeResult::Joining => State::Running,
        ProcessPhase::Starting { .. } | ProcessPhase::Running { .. } => State::Starting,
        ProcessPhase::Unhealthy { .. } => State::Unhealthy,
        ProcessPhase::Stopping { .. } => State::Stopping,
        ProcessPhase::Crashed { .. } => State::Crashed,
    };
    let unexpected_exit = view.last_exit.as_ref().filter(|last| !last.requested);

    Node {
        id: spec.name.to_string(),
        managed: true,
        node_id: view.id(spec).map(|id| id.0),
        address: format!("127.0.0.1:{}", spec.api_port),
        peer_address: format!("127.0.0.1:{}", spec.peer_port),
        state,
        since: view.since,
        desired_running: spec.desired == Desired::Running,
        error: view.error.clone(),
        exit: unexpected_exit.map(|last| last.exit.clone()),
        failures: view.phase.failures(),
        next_start: view.next_start,
        pid: view.pid,
        started: view.started,
        ready: view.is_ready(),
        ..Node::default()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::data_dir::manifest::{Decommission, Manifest};
    use crate::supervisor::lifecycle::tests::failed;
    use crate::supervisor::view::LastExit;
    use crate::supervisor::view::tests::view;
    use axon_dashboard::wire::Exit;

    #[test]
    fn each_phase_has_its_state() {
        let spec = &mut Manifest::new(9000, 1).unwrap().nodes[0];
        let mut view = view("node1");
        assert_eq!(node(spec, &view).state, State::Running);
        view.observed = ProbeResult::Joining;
        for (phase, wanted) in [
            (view.phase, State::Starting),
            (ProcessPhase::Stopped, State::Stopped),
            (ProcessPhase::Starting { failures: failed(1) }, State::Starting),
            (ProcessPhase::Unhealthy { failures: failed(0) }, State::Unhealthy),
            (ProcessPhase::Stopping { again: true }, State::Stopping),
            (ProcessPhase::Crashed { failures: failed(1), again: true }, State::Crashed),
            (ProcessPhase::Removed, State::Removed),
        ] {
            view.phase = phase;
            assert_eq!(node(spec, &view).state, wanted);
        }

        view.phase = ProcessPhase::Stopped;
        spec.decommission = Some(Decommission::Removing);
        assert_eq!(node(spec, &view).state, State::Decommissioning);
    }

    #[test]
    fn an_exit_on_request_is_not_a_crash() {
        let spec = &Manifest::new(9000, 1).unwrap().nodes[0];
        for wanted in [true, false] {
            let exit = Exit { code: Some(3), text: "ended".to_owned(), at: 0, lines: Vec::new() };
            let view = NodeView {
                last_exit: Some(LastExit { exit, requested: wanted }),
                ..NodeView::default()
            };
            assert_eq!(node(spec, &view).exit.is_none(), wanted);
        }
    }
}
