//! The actions on a node.

use serde::Deserialize;

/// An action on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Action {
    /// Start it.
    Start,
    /// Stop it.
    Stop,
    /// Stop it and start it again.
    Restart,
    /// Kill its process; it is restarted if it should run.
    Kill,
    /// Promote it to voter.
    Promote,
    /// Make it the leader.
    Transfer,
    /// Delete its data and let it join again, as after the loss of its disk.
    Replace,
    /// Remove it permanently, with its data.
    Decommission,
}

impl Action {
    const fn words(self) -> (&'static str, &'static str) {
        match self {
            Self::Start => ("start", "starting"),
            Self::Stop => ("stop", "stopping"),
            Self::Restart => ("restart", "restarting"),
            Self::Kill => ("kill", "killing"),
            Self::Promote => ("promote", "promoting"),
            Self::Transfer => ("transfer", "transferring leadership to"),
            Self::Replace => ("replace", "replacing"),
            Self::Decommission => ("decommission", "decommissioning"),
        }
    }

    /// Its name.
    pub const fn as_str(self) -> &'static str {
        self.words().0
    }

    /// The words before the name of the node in "restarting node2 leaves 1 of 3 voters".
    pub const fn doing(self) -> &'static str {
        self.words().1
    }
}
