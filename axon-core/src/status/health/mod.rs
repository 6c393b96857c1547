//! The health of a cluster: whether it takes writes, how many failures it tolerates, and what needs
//! attention.
//!
//! Each member describes itself in a [`MemberReport`], which its peers receive with every ping:
//! whom it reaches, its disk, its leader, and what it has found itself. [`ClusterView::health`] is
//! a pure function of these reports, and the only place that judges them. Applied to an
//! [edited view](ClusterView::after), it says what a removal, a promotion or a stop would do. The
//! checks of membership changes, the metrics, `axon doctor` and the dashboard only use its result.
//!
//! Healthy means progress, not heartbeats: a member that answers, but has a full or stalled disk or
//! does not keep up, does not count as working.
//!
//! * `view.rs` derives which members are online, and which of them can commit a write.
//! * `verdict.rs` has the findings that follow from several reports.
//! * `replica/health/findings/` has those that a replica makes by itself, and puts into its report.

mod finding;
#[cfg(test)]
mod tests;
mod verdict;
mod view;

pub use finding::{Finding, FindingKind, Severity};
pub(crate) use verdict::kinds as cluster_kinds;
pub use view::{
    ClusterView, DiskState, Majority, MajorityChange, MemberChange, MemberReport, MemberView,
};

use crate::types::NodeId;
use serde::{Deserialize, Serialize};

/// The health of a cluster at one moment. Returned by [`Cluster::health`](crate::Cluster::health).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "client", derive(utoipa::ToSchema), schema(as = ClusterHealth))]
#[non_exhaustive]
pub struct Health {
    /// What the cluster can do.
    pub state: HealthState,
    /// Whether it takes writes.
    pub writable: bool,
    /// How many more voters may fail before writes stop.
    pub failures_tolerated: usize,
    /// The leader, if a quorum acknowledges one.
    #[cfg_attr(feature = "client", schema(value_type = Option<u64>, required = true))]
    pub leader: Option<NodeId>,
    /// The numbers of voters.
    pub voters: VoterCount,
    /// The state in a sentence or two.
    pub summary: String,
    /// What an operator should know, most severe first.
    pub findings: Vec<Finding>,
}

impl Health {
    /// Returns the first finding of `kind`, such as `disk_full`.
    #[must_use]
    pub fn finding(&self, kind: &str) -> Option<&Finding> {
        self.findings.iter().find(|finding| finding.kind == kind)
    }
}

/// What a cluster can do. Without writes, the first finding says why.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "client", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum HealthState {
    /// It takes writes, and nothing needs attention.
    Healthy,
    /// It takes writes, but something needs attention.
    Degraded,
    /// A majority of the voters is online, but cannot take writes.
    ReadOnly,
    /// A majority of the voters could take writes, but has no leader.
    NoLeader,
    /// Too few voters are online.
    NoQuorum,
}

impl HealthState {
    /// Returns the name shown to people and programs.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::ReadOnly => "read_only",
            Self::NoLeader => "no_leader",
            Self::NoQuorum => "no_quorum",
        }
    }
}

/// The numbers of voters. During a membership change, of the configuration that is worse off.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "client", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct VoterCount {
    /// All voters.
    pub total: usize,
    /// Those that other members reach.
    pub online: usize,
    /// Those that are online, have disk space, and keep up with the leader.
    pub working: usize,
    /// The size of a majority.
    pub needed: usize,
}
