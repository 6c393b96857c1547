//! A running Raft replica: the parts that the layers above use, and how it starts and stops.
//!
//! [`Replica`] only holds the parts together. A call from the host picks the parts that it needs.
//! A background task never gets the replica, but a struct with what it reads and what it may do.

mod revocations;
mod start;
mod status;
#[cfg(test)]
pub(super) mod tests;

pub(crate) use start::{ReplicaParts, start};

use super::admin::RaftAdmin;
use super::changes::ChangeQueue;
use super::client::RaftClient;
use super::disk_guard::DiskGuard;
use super::election;
use super::engine::clock::ClusterClock;
use super::engine::snapshot::SnapshotCounters;
use super::exporter::Exporter;
use super::health::Health;
use super::health::files::FileHealth;
use super::leader::LeaderClient;
use super::leader_writer::LeaderWriter;
use super::lease::client::LeaseClient;
use super::peers::Peers;
use super::peers::gossip_link::GossipLink;
use super::peers::join_requests::JoinRequests;
use super::reader::RaftReader;
use super::ticker::Ticks;
use super::unarchived::Unarchived;
use crate::deadlines::{
    HANDOVER_DEADLINE, LAST_CHECKPOINT_DEADLINE, LAST_UPLOAD_DEADLINE, TASKS_STOP_DEADLINE,
};
use crate::error::Error;
use crate::mvcc::{Checkpointer, StateReader};
use crate::runtime::{self, TaskSet};
use crate::settings::Settings;
use crate::status::ReplicaCounters;
use crate::status::events::EventBuffer;
use crate::storage::Storage;
use crate::types::NodeId;
use futures_util::future::{join, join_all};
use std::sync::Arc;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// The parts of a running replica. openraft and the log are behind them.
pub(crate) struct Replica {
    /// Reads the role, the members and the progress of the log.
    pub(crate) raft: Arc<RaftReader>,
    /// Reads the state.
    pub(crate) reader: StateReader,
    pub(crate) health: Arc<Health>,
    /// Proposes commands, and waits for read indexes.
    pub(crate) client: Arc<RaftClient>,
    pub(crate) lease_client: Arc<LeaseClient>,
    /// Requests changes of membership, which the leader's task makes with `admin`.
    pub(crate) changes: Arc<ChangeQueue>,
    pub(crate) admin: Arc<RaftAdmin>,
    pub(crate) exporter: Arc<Exporter>,
    pub(crate) unarchived: Arc<Unarchived>,
    pub(crate) checkpointer: Checkpointer,
    pub(crate) peers: Arc<Peers>,
    pub(crate) join_requests: Arc<JoinRequests>,
    pub(crate) gossip: Arc<GossipLink>,
    pub(crate) disk_guard: Arc<DiskGuard>,
    pub(crate) files: Arc<FileHealth>,
    pub(crate) cluster_clock: Arc<ClusterClock>,
    pub(crate) events: Arc<EventBuffer>,
    pub(crate) counters: Arc<ReplicaCounters>,
    /// The settings with which this replica would create a cluster.
    pub(crate) initial_settings: Arc<Settings>,
    pub(crate) ticks: Ticks,
    pub(crate) tasks: TaskSet,

    leader_client: Arc<LeaderClient>,
    writer: Arc<LeaderWriter>,
    storage: Storage,
    snapshots: Arc<SnapshotCounters>,
    revocations: revocations::Revocations,
    /// Turns `true` when an orderly shutdown begins.
    stopping: watch::Sender<bool>,
    /// Turns `true` when the archiver should upload the last entries.
    archive_stop: watch::Sender<bool>,
}

impl Replica {
    /// Starts Raft's timers. Until then, this replica follows a leader but never campaigns.
    pub(crate) fn start_elections(&self) {
        let starts_alone = self.raft.voters() == [self.raft.id()];
        let interval = self.health.config.heartbeat_interval;
        self.tasks.spawn(election::run(
            self.leader_client.clone(),
            self.disk_guard.clone(),
            interval,
            starts_alone,
        ));
    }

    /// Makes the reports of this replica say that it is shutting down, so that it gets no vote.
    pub(crate) fn mark_stopping(&self) {
        self.stopping.send_replace(true);
    }

    /// Lets the archiver upload the last entries. In case it cannot, gives them to the peers that
    /// lack them, in the time that the shutdown, which has `begun` then, has left.
    pub(crate) async fn finish_archiving(&self, begun: Instant) {
        self.archive_stop.send_replace(true);

        let is_alive = |id: &NodeId| self.peers.report(*id).is_some_and(|report| report.is_alive());
        let heirs = self.raft.member_ids().into_iter().filter(is_alive);
        let bequests = join_all(heirs.map(|id| self.unarchived.clone().bequeath(&self.peers, id)));

        let upload_deadline = runtime::now() + LAST_UPLOAD_DEADLINE;
        let uploaded = timeout_at(upload_deadline, self.archive_stop.closed());
        let passed_on = timeout_at(upload_deadline.max(begun + HANDOVER_DEADLINE), bequests);
        if !matches!(join(uploaded, passed_on).await, (Ok(()), Ok(_))) {
            tracing::warn!(
                "stopping before the archive or all peers have confirmed the last entries"
            );
        }
    }

    /// Stops the replica. Afterwards nothing writes to its files. Its transport stays open.
    ///
    /// An orderly stop makes a last checkpoint, which shortens the next start. Transferring
    /// leadership before that is left to the caller.
    pub(crate) async fn stop(&self, mode: StopMode) -> Result<(), Error> {
        self.admin.stop_core().await;

        // The deadlines keep a stalled disk from holding up the stop.
        let checkpointed = match mode {
            StopMode::Orderly => self.make_last_checkpoint().await,
            StopMode::Immediate => Ok(()),
        };
        let _ = tokio::time::timeout(LAST_CHECKPOINT_DEADLINE, self.checkpointer.close()).await;

        let _ = tokio::time::timeout(TASKS_STOP_DEADLINE, self.tasks.stop()).await;
        self.storage.clone().close().await;
        checkpointed
    }

    /// Makes a checkpoint if that is possible in time. Skipping it is safe: the log has everything.
    async fn make_last_checkpoint(&self) -> Result<(), Error> {
        let has_fault = self.reader.faults().borrow().is_some();
        if has_fault || self.health.files.is_deleted() || !self.checkpointer.has_disk_space() {
            return Ok(());
        }

        let checkpoint = self.checkpointer.checkpoint_now();
        match tokio::time::timeout(LAST_CHECKPOINT_DEADLINE, checkpoint).await {
            Ok(Err(error)) => Err(error.into()),
            Ok(Ok(_)) | Err(_) => Ok(()),
        }
    }

    /// Returns the time by which keys expire. Until a member has told it, the wall clock counts.
    pub(crate) fn expiry_millis(&self) -> u64 {
        let clock = &self.health.clocks.expiry;
        let view = self.reader.view();
        if clock.is_synchronized() {
            clock.now_millis().max(view.metadata().expiry_millis)
        } else {
            view.metadata().expiry_millis_at(self.health.clocks.wall_millis())
        }
    }
}

#[cfg(feature = "testing")]
impl Replica {
    pub(crate) fn expiry_clock(&self) -> &super::clocks::ExpiryClock {
        &self.health.clocks.expiry
    }

    /// Deletes the expired keys without waiting for a tick. Has no effect on a follower.
    pub(crate) async fn delete_expired_keys(&self) {
        super::expiry::delete_expired_keys(&self.expiry_task()).await;
    }
}

/// How a replica stops.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StopMode {
    /// It transfers leadership and writes a checkpoint first.
    Orderly,
    /// As after a crash.
    Immediate,
}
