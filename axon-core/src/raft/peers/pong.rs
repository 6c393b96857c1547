//! What a replica tells its peers about itself. Its encoding is a format, like those in `message.rs`.

use crate::fencing::Progress;
use crate::status::MemberReport;
use crate::storage::space::Headroom;
use crate::types::NodeId;
use serde::{Deserialize, Serialize};

/// The reply to a ping, in which a replica describes itself.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub(crate) struct Pong {
    pub(crate) id: NodeId,
    /// Differs with each start.
    pub(crate) boot: u64,
    /// The newest cluster version that it supports.
    pub(crate) cluster_version: u16,
    pub(crate) applied_index: u64,
    /// The last entry that it has, in its log or its state.
    pub(crate) last_index: u64,
    /// The last entry that it has synced, and knows to be committed.
    pub(crate) durable_index: u64,
    /// The bytes of snapshots that it has received since its start.
    pub(crate) snapshot_bytes: u64,
    /// Whether it is shutting down.
    pub(crate) is_stopping: bool,
    /// Whether its address is in its own list of members.
    pub(crate) is_listed: bool,
    /// It would rather not be the leader.
    pub(crate) prefers_follower: bool,
    /// Whether it has found damage in its history, and waits for its repair.
    pub(crate) is_damaged: bool,
    pub(crate) disk: Headroom,
    /// The bytes of its rows.
    pub(crate) state_bytes: u64,
    /// What they take on its disk; 0 if that is not monitored.
    pub(crate) state_disk_bytes: u64,
    /// The 99th percentile of its log's latest syncs, in microseconds.
    pub(crate) sync_p99_micros: u64,
    /// Its wall clock, in milliseconds since 1970.
    pub(crate) clock_millis: u64,
    /// Its expiry clock, if that is synchronized.
    pub(crate) expiry_millis: Option<u64>,
    /// The id of the archive that it can write.
    pub(crate) archive: Option<u128>,
    /// The followers that do not keep up, if it is the leader.
    pub(crate) behind: Vec<NodeId>,
    /// The peers that it has found rolled back.
    pub(crate) rolled_back: Vec<NodeId>,
    pub(crate) health: MemberReport,
}

impl Pong {
    pub(crate) fn progress(&self) -> Progress {
        Progress { last_index: self.last_index, durable_index: self.durable_index }
    }
}
