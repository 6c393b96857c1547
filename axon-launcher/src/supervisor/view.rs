//! The state of a node, as its task sees it.

use super::client::Observation;
use super::lifecycle::Phase;
use axon_core::NodeId;
use axon_dashboard::wire::Exit;
use axon_server::wire::Status;

/// How a process ended.
#[derive(Debug, Clone)]
pub struct LastExit {
    pub exit: Exit,
    /// Whether it was asked to stop.
    pub wanted: bool,
}

/// The state of a node, as its task sees it. Times are milliseconds since 1970.
#[derive(Debug, Clone, Default)]
pub struct View {
    pub phase: Phase,
    /// When the phase began.
    pub since: u64,
    /// Its process id while it runs.
    pub pid: Option<u32>,
    /// When its process was started, if it runs.
    pub started: Option<u64>,
    /// When it is restarted, if it is.
    pub next_start: Option<u64>,
    /// The result of the last probe.
    pub observed: Observation,
    /// The id that it last reported, also while it is down.
    pub node_id: Option<NodeId>,
    pub last_exit: Option<LastExit>,
    /// The current error, if any.
    pub error: Option<String>,
}

impl View {
    /// Returns whether the node runs and responds.
    pub fn online(&self) -> bool {
        matches!(self.phase, Phase::Running { .. })
    }

    /// Records the result of a probe.
    pub fn observe(&mut self, observed: Observation) {
        let id = observed.status().map(|status| status.node_id).filter(|id| id.0 != 0);
        self.node_id = id.or(self.node_id);
        self.observed = observed;
    }

    /// Returns the node's status, if it runs and responds.
    pub fn status(&self) -> Option<&Status> {
        self.observed.status().filter(|_| self.online())
    }
}
