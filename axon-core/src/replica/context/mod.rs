//! The parts that all subjects of a replica share.
//!
//! A task that writes to the log, or changes the membership or the leader, gets the part for that
//! as an argument of its own. So its signature shows what it may do.

pub(crate) mod archiving;
pub(crate) mod files;
pub(crate) mod host;

use crate::config::Config;
use crate::fencing::{Claim, Fence};
use crate::mvcc::{Checkpointer, StateReader};
use crate::raft::clocks::Clocks;
use crate::raft::disk_guard::DiskGuard;
use crate::raft::engine::snapshot::SnapshotCounters;
use crate::raft::engine::snapshot::incoming::IncomingSnapshots;
use crate::raft::peers::Peers;
use crate::raft::reader::RaftReader;
use crate::raft::ticker::Ticks;
use crate::settings::Settings;
use crate::status::events::EventBuffer;
use crate::status::{Finding, ReplicaCounters};
use crate::storage::identity::Identity;
use crate::types::Member;
use archiving::ArchivingState;
use files::{FileHealth, Scrubbed};
use host::HostHooks;
use std::sync::Arc;
use tokio::sync::watch;

/// See the module documentation.
pub(crate) struct ReplicaContext {
    // What the replica was started with.
    pub(crate) config: Arc<Config>,
    pub(crate) identity: Identity,
    /// The entry that this replica should have in the membership.
    pub(crate) own_entry: Member,
    /// The settings of the cluster, if this replica creates it.
    pub(crate) initial_settings: Settings,
    pub(crate) host: HostHooks,

    // The parts below the replica.
    /// Reads the role, the members and the progress of the log.
    pub(crate) raft: Arc<RaftReader>,
    pub(crate) state: StateReader,
    pub(crate) checkpointer: Checkpointer,
    pub(crate) peers: Arc<Peers>,
    pub(crate) clocks: Arc<Clocks>,
    pub(crate) disk_guard: Arc<DiskGuard>,
    pub(crate) incoming_snapshots: Arc<IncomingSnapshots>,
    pub(crate) ticks: Ticks,

    // What operators see.
    pub(crate) events: Arc<EventBuffer>,
    pub(crate) counters: Arc<ReplicaCounters>,
    pub(crate) snapshots: Arc<SnapshotCounters>,

    // What one subject publishes for the others.
    pub(crate) files: FileHealth,
    /// From `membership/fence.rs`.
    pub(crate) fence: watch::Sender<Fence>,
    /// From a peer of another cluster: its latest claim that this replica is its member.
    pub(crate) claims: watch::Sender<Option<Claim>>,
    /// From `membership/seeds.rs`: where else members may be found.
    pub(crate) seeds: watch::Sender<Vec<String>>,
    /// From `health/findings/`.
    pub(crate) findings: watch::Sender<Findings>,
    /// From `integrity/scrub.rs`.
    pub(crate) last_scrub: watch::Sender<Option<Scrubbed>>,
    /// From the archiver.
    pub(crate) archiving: watch::Sender<ArchivingState>,
    /// Turns `true` when an orderly shutdown begins, so that this replica gets no vote.
    pub(crate) stopping: watch::Sender<bool>,
    /// Turns `true` when the archiver should upload the last entries, and then drop its receiver.
    pub(crate) archive_stop: watch::Sender<bool>,
}

/// The result of the last round of health checks.
#[derive(Default)]
pub(crate) struct Findings {
    /// The lasting findings of this replica, which go into its report.
    pub(crate) own: Vec<Finding>,
    /// The findings about the cluster that have lasted long enough for an alert.
    pub(crate) alerts: Vec<Finding>,
}
