//! The status of a replica and its cluster. Plain data, returned by [`Cluster`](crate::Cluster).

pub(crate) mod calls;
pub(crate) mod events;
pub(crate) mod health;
mod json;
mod metrics;
mod prometheus;
pub(crate) mod write_timer;

pub use crate::runtime::histogram::Histogram;
pub use crate::types::Member;
pub use calls::Calls;
pub use events::{Event, EventKind, RecentEvents};
#[cfg(feature = "serve")]
pub use health::{
    ClusterView, DiskState, FindingKind, Majority, MajorityChange, MemberChange, MemberReport,
    MemberView,
};
#[cfg(not(feature = "serve"))]
pub(crate) use health::{
    ClusterView, DiskState, FindingKind, Majority, MemberChange, MemberReport, MemberView,
};
pub use health::{Finding, Health, HealthState, Severity, VoterCount};
pub(crate) use metrics::ReplicaCounters;
pub use metrics::{MeasuredValue, Measurement, Metrics};
pub use write_timer::{WritePhase, WritePhases};

use crate::types::{ClusterId, LogIndex, NodeId, Revision};
use serde::{Deserialize, Serialize};
use std::time::{Duration, SystemTime};

/// A replica's role in the Raft protocol.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "client", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[allow(clippy::exhaustive_enums, reason = "Raft defines these roles")]
pub enum RaftState {
    /// It decides what is appended to the log.
    Leader,
    /// It votes and follows a leader, or waits for one.
    Follower,
    /// It asks for votes in an election.
    Candidate,
    /// It follows without voting.
    #[default]
    Learner,
}

impl RaftState {
    /// Reports whether this is the leader's role.
    #[must_use]
    pub const fn is_leader(self) -> bool {
        matches!(self, Self::Leader)
    }

    /// Returns the name shown to people and programs.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Candidate => "candidate",
            Self::Learner => "learner",
        }
    }
}

/// A replica's role in the membership.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "client", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Membership {
    /// It votes.
    Voter,
    /// It receives the log, and gets a vote when the cluster needs a voter.
    Standby,
    /// It receives the log without voting: it is a read replica, or waits for an operator.
    Learner,
    /// It is not a member yet, or no longer.
    #[default]
    None,
}

impl Membership {
    /// Reports whether it is a learner in Raft's sense: a member without a vote.
    #[must_use]
    pub const fn is_learner(self) -> bool {
        matches!(self, Self::Standby | Self::Learner)
    }

    /// Returns the name shown to people and programs.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Voter => "voter",
            Self::Standby => "standby",
            Self::Learner => "learner",
            Self::None => "none",
        }
    }
}

/// A replica's view of itself and its cluster at one moment.
///
/// In JSON, durations are milliseconds, and times are milliseconds since 1970.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "client", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Status {
    /// Its cluster.
    #[serde(with = "json")]
    #[cfg_attr(feature = "client", schema(value_type = String))]
    pub cluster_id: ClusterId,
    /// The setting [`name`](crate::settings::Settings::name) of its cluster; may be empty.
    pub cluster_name: String,
    /// Its id.
    pub node_id: NodeId,
    /// Its name.
    pub name: String,
    /// Its role in the Raft protocol.
    pub raft_state: RaftState,
    /// Its role in the membership, as far as it knows.
    pub membership: Membership,
    /// The leader that it follows; `None` after an election timeout of silence.
    pub leader: Option<Leader>,
    /// Its Raft term.
    pub term: u64,
    /// The last revision applied here.
    pub revision: Revision,
    /// History up to this revision is compacted.
    pub compacted_revision: Revision,
    /// The last entry in its log.
    pub last_log_index: LogIndex,
    /// The last entry it knows to be committed.
    pub committed_index: LogIndex,
    /// The last entry it has applied.
    pub applied_index: LogIndex,
    /// The last entry in its checkpoint.
    pub checkpoint_index: LogIndex,
    /// Log entries up to this one are purged.
    pub purged_index: LogIndex,
    /// The candidate it last voted for; `None` before its first term.
    pub vote: Option<NodeId>,
    /// How long ago a quorum last answered it, if it is the leader.
    #[serde(rename = "quorum_ack_age_ms", with = "json")]
    #[cfg_attr(feature = "client", schema(value_type = Option<f64>))]
    pub quorum_ack_age: Option<Duration>,
    /// Whether a voter is being replaced (joint consensus).
    pub joint: bool,
    /// How many voters are reachable from here.
    pub quorum: Quorum,
    /// The other members, by id.
    pub peers: Vec<PeerStatus>,
    /// The voters, sorted.
    pub voters: Vec<NodeId>,
    /// The members without a vote, including standbys, sorted.
    pub learners: Vec<NodeId>,
    /// The hash of the whole state as of `applied_index`.
    #[serde(with = "json")]
    #[cfg_attr(feature = "client", schema(value_type = String))]
    pub state_hash: u128,
    /// The results of the checks of its state.
    pub integrity: Integrity,
    /// The 99th percentile of its log's latest syncs.
    #[serde(rename = "sync_p99_ms", with = "json")]
    #[cfg_attr(feature = "client", schema(value_type = f64))]
    pub sync_p99: Duration,
    /// The space on its disk; `None` if it is not monitored, as in memory.
    pub disk: Option<DiskStatus>,
    /// Its archive, if it has one.
    pub archive: Option<ArchiveStatus>,
    /// Why it has halted, if it has.
    pub halted: Option<String>,
    /// The version of Axon that it runs.
    pub version: String,
    /// The version of its service, as the cluster has recorded it. Absent for `axon-server`, and
    /// while no member has stated a version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "client", schema(nullable = false))]
    pub service_version: Option<u32>,
    /// The cluster's minimum version of the service.
    #[serde(default)]
    pub minimum_service_version: u32,
}

impl Status {
    /// Returns a key that is greatest for the replica that knows its cluster best: the leader of
    /// the latest term, or else the replica that reaches most voters.
    #[must_use]
    pub fn recency(&self) -> impl Ord + use<> {
        let has_leader = self.leader.is_some();
        let leads = has_leader && self.raft_state.is_leader();
        (self.term, leads, has_leader, self.quorum.alive, self.applied_index)
    }
}

/// The leader, as a replica sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "client", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Leader {
    /// Its id.
    pub id: NodeId,
    /// Its name.
    pub name: String,
    /// The address of its API; empty if it has none.
    pub address: String,
}

/// How far an upgrade has come.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct UpgradeStatus {
    /// The cluster version in use.
    pub current: u16,
    /// The newest one that any member supports.
    pub target: u16,
    /// Why the upgrade to that cannot be finished, each with its remedy.
    pub obstacles: Vec<String>,
}

/// The archive of a replica, as that replica has last read it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "client", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct ArchiveStatus {
    /// Its location.
    pub url: String,
    /// Whether it is encrypted.
    pub encrypted: bool,
    /// What can be restored, oldest first: one window, unless there are gaps or damage.
    pub windows: Vec<ArchiveWindow>,
    /// The last log entry that this replica has seen in the archive. Axon 0.1 does not report it.
    #[serde(default)]
    #[cfg_attr(feature = "client", schema(value_type = Option<u64>))]
    pub archived_index: Option<LogIndex>,
    /// How long ago this replica applied the oldest entry that it has not seen in the archive; zero
    /// if there is none.
    #[serde(rename = "lag_ms", with = "json")]
    #[cfg_attr(feature = "client", schema(value_type = f64))]
    pub lag: Duration,
    /// When a replica last restored the archive and got the cluster's state hash.
    #[serde(with = "json")]
    #[cfg_attr(feature = "client", schema(value_type = Option<u64>))]
    pub verified: Option<SystemTime>,
}

/// A span in which every moment can be restored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "client", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct ArchiveWindow {
    /// The first moment.
    pub from: ArchivePoint,
    /// The last one.
    pub to: ArchivePoint,
}

/// A moment in an archive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "client", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct ArchivePoint {
    /// The store's revision.
    pub revision: Revision,
    /// The time.
    #[serde(with = "json")]
    #[cfg_attr(feature = "client", schema(value_type = u64))]
    pub time: SystemTime,
}

impl ArchivePoint {
    /// Creates the moment at which the store had `revision`.
    #[must_use]
    pub fn new(revision: Revision, time: SystemTime) -> Self {
        Self { revision, time }
    }
}

/// The space on the disk of a replica's data directory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "client", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct DiskStatus {
    /// Free bytes.
    pub free: u64,
    /// The size of the disk in bytes.
    pub total: u64,
    /// Whether it has too little free space: the replica accepts no writes until there is more.
    pub low: bool,
}

/// The results of the checks of a replica's state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "client", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Integrity {
    /// The last entry at which it recorded the hash of its state for a comparison; `None` if it has
    /// not since it started.
    pub recorded_index: Option<LogIndex>,
    /// The entry of the last checkpoint that was verified by a background scrub.
    pub scrubbed_index: Option<LogIndex>,
    /// How long ago that scrub ended.
    #[serde(rename = "scrubbed_age_ms", with = "json")]
    #[cfg_attr(feature = "client", schema(value_type = Option<f64>))]
    pub scrubbed_age: Option<Duration>,
    /// Why it no longer serves requests, if its state is damaged or differs.
    pub corruption: Option<String>,
}

/// The reachable voters and the number needed. During a membership change, of the configuration
/// that is worse off.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "client", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Quorum {
    /// Reachable voters, including this replica if it votes.
    pub alive: usize,
    /// Voters needed for a decision.
    pub needed: usize,
    /// All voters.
    pub voters: usize,
    /// Whether too few voters have been reachable for longer than a restart or an election takes.
    pub lost: bool,
}

/// Another member, as seen by this replica.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "client", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct PeerStatus {
    /// Its id.
    pub id: NodeId,
    /// The last entry that its log shares with the leader's; known only to the leader.
    pub matched: Option<LogIndex>,
    /// The number of entries in the leader's log after that.
    pub lag: Option<u64>,
    /// Whether it answered recently.
    pub alive: bool,
    /// How long ago it last answered; `None` if it has not since this replica started.
    #[serde(rename = "last_contact_ms", with = "json")]
    #[cfg_attr(feature = "client", schema(value_type = Option<f64>))]
    pub last_contact: Option<Duration>,
    /// How far its wall clock was ahead of this replica's then, in milliseconds; negative if it was
    /// behind.
    #[serde(rename = "clock_offset_ms")]
    pub clock_offset_millis: Option<i64>,
    /// The round trip to it: the upper quartile of the latest pings. `None` until it is measured.
    #[serde(rename = "round_trip_ms", with = "json")]
    #[cfg_attr(feature = "client", schema(value_type = Option<f64>))]
    pub round_trip: Option<Duration>,
    /// Why it cannot be reached. It may still be alive on a connection that was opened earlier.
    pub error: Option<String>,
    /// The version of its service, as the cluster has recorded it. Absent for `axon-server`, and
    /// while no member has stated a version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "client", schema(nullable = false))]
    pub service_version: Option<u32>,
}

/// A member, as seen by this replica.
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct MemberStatus {
    /// Its id.
    pub id: NodeId,
    /// Its entry in the membership.
    pub member: Member,
    /// Its role.
    pub membership: Membership,
    /// Whether this replica considers it the leader.
    pub leader: bool,
    /// Whether it answered recently.
    pub alive: bool,
    /// The Axon version it runs, once it has answered.
    pub version: Option<String>,
    /// The version of its service: see [`Status::service_version`].
    pub service_version: Option<u32>,
    /// The last entry that it had applied when it last answered.
    pub applied_index: Option<LogIndex>,
    /// How long ago it last answered; `None` if it has not since this replica started.
    pub last_contact: Option<Duration>,
}

/// A node known by gossip, with or without a leader.
///
/// It may be a member, a joining node, or a former member that is not forgotten yet.
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct SeenNode {
    /// Its id; `None` for a node that asked to join here and has none yet.
    pub id: Option<NodeId>,
    /// Its name.
    pub name: String,
    /// The address of its API; empty if it has none.
    pub address: String,
    /// Its current address for peers, which may not be in the membership yet.
    pub peer_address: String,
    /// The version of Axon that it runs; `None` if it was never heard from.
    pub version: Option<String>,
    /// Its role in the protocol, as returned by [`RaftState::as_str`]; `None` if it was never heard
    /// from.
    pub raft_state: Option<String>,
    /// The last applied entry that it reported, which may be slightly out of date; `None` if it was
    /// never heard from.
    pub applied_index: Option<LogIndex>,
    /// Whether this replica or others heard from it recently.
    pub alive: bool,
    /// How long ago it was last heard from, as far as known here; `None` if never.
    pub last_heard: Option<Duration>,
}

/// Snapshots transferred in one direction.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Transfers {
    /// The duration of each, in microseconds.
    pub micros: Histogram,
    /// The total number of bytes.
    pub bytes: u64,
}
