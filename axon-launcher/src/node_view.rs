//! The state of a node, as its task sees it.

use crate::lifecycle::Phase;
use crate::probe::Observation;
use crate::wire::Exit;
use axon_core::NodeId;
use axon_server::wire::Status;

/// How a process ended.
#[derive(Debug, Clone)]
pub struct LastExit {
    /// How, and when.
    pub exit: Exit,
    /// Whether it was asked to stop.
    pub wanted: bool,
}

/// The state of a node, as its task sees it. Times are milliseconds since 1970.
#[derive(Debug, Clone, Default)]
pub struct View {
    /// The phase of its process.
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
    /// How its last process ended.
    pub last_exit: Option<LastExit>,
    /// What is wrong, in a sentence, if anything is.
    pub trouble: Option<String>,
}

impl View {
    /// Reports whether the node runs and answers.
    pub fn online(&self) -> bool {
        matches!(self.phase, Phase::Running { .. })
    }

    /// Records the result of a probe.
    pub fn observe(&mut self, observed: Observation) {
        let id = observed.status().map(|status| status.node_id).filter(|id| id.0 != 0);
        self.node_id = id.or(self.node_id);
        self.observed = observed;
    }

    /// Returns the node's status, if it runs and answers.
    pub fn status(&self) -> Option<&Status> {
        self.observed.status().filter(|_| self.online())
    }
}
