//! The state of a node, as its task sees it.

use super::client::ProbeResult;
use super::lifecycle::ProcessPhase;
use crate::data_dir::manifest::NodeSpec;
use axon_core::NodeId;
use axon_core::status::Status;
use axon_dashboard::wire::Exit;

/// How a process ended.
#[derive(Debug, Clone)]
pub struct LastExit {
    pub exit: Exit,
    /// Whether the process was asked to stop.
    pub requested: bool,
}

/// The state of a node, as its task sees it. Times are milliseconds since 1970.
#[derive(Debug, Clone, Default)]
pub struct NodeView {
    pub phase: ProcessPhase,
    /// When the phase began.
    pub since: u64,
    /// Its process id while it runs.
    pub pid: Option<u32>,
    /// When its process was started, if it runs.
    pub started: Option<u64>,
    /// When the node will be restarted after a crash.
    pub next_start: Option<u64>,
    /// The result of the last probe.
    pub observed: ProbeResult,
    /// The id that it last reported, also while it is down.
    pub node_id: Option<NodeId>,
    pub last_exit: Option<LastExit>,
    /// The current error, if any.
    pub error: Option<String>,
}

impl NodeView {
    /// Returns whether the node runs and responds.
    pub fn online(&self) -> bool {
        matches!(self.phase, ProcessPhase::Running { .. })
    }

    /// Records the result of a probe.
    pub fn observe(&mut self, observed: ProbeResult) {
        // The cluster assigns ids from 1 on, so 0 is not an id.
        let id = observed.status().map(|status| status.node_id).filter(|id| id.0 != 0);
        self.node_id = id.or(self.node_id);
        self.observed = observed;
    }

    /// Records that the node no longer has a process.
    pub fn clear_process(&mut self) {
        self.pid = None;
        self.started = None;
        self.observed = ProbeResult::Unresponsive;
    }

    /// Returns the node's status, if it runs and responds.
    pub fn status(&self) -> Option<&Status> {
        if self.online() { self.observed.status() } else { None }
    }

    /// Returns whether the node runs, and can serve.
    pub fn is_ready(&self) -> bool {
        self.online() && self.observed.ready()
    }

    /// Returns the node's id: the one that it last reported, or else the saved one.
    pub fn id(&self, spec: &NodeSpec) -> Option<NodeId> {
        self.node_id.or(spec.node_id)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::supervisor::lifecycle::CrashHistory;

    /// The status of the node `name`.
    pub(crate) fn status(name: &str) -> Status {
        let mut status = Status::default();
        status.node_id = NodeId(1);
        status.name = name.to_owned();
        status
    }

    /// A node with that status that runs and responds.
    pub(crate) fn view(name: &str) -> NodeView {
        NodeView {
            phase: ProcessPhase::Running { failures: CrashHistory::default() },
            pid: Some(1),
            observed: ProbeResult::Responding { status: Box::new(status(name)), ready: true },
            node_id: Some(NodeId(1)),
            ..NodeView::default()
        }
    }
}
