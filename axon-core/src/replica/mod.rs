//! A running replica: everything between consensus and the calls of its host.
//!
//! Each subject has a folder with its decisions, its background tasks and its answers to peers. A
//! decision that can cost the quorum or data is a function of plain data, and is tested by a table.
//! The modules, lowest first:
//!
//! * [`context`] has the parts that all subjects share.
//! * [`health`] judges this replica, and [`client`] writes and reads if that allows it.
//! * The other subjects: [`membership`], [`expiry`], [`backups`], [`space`], [`integrity`],
//!   [`settings`] and [`service_version`].
//! * [`server`] routes the requests of peers to them, and [`end`] waits until the replica cannot go
//!   on.
//! * [`start`] builds a replica, and lists its tasks. Start reading there.

pub(crate) mod backups;
pub(crate) mod client;
pub(crate) mod context;
pub(crate) mod end;
pub(crate) mod expiry;
pub(crate) mod health;
pub(crate) mod integrity;
pub(crate) mod membership;
mod server;
pub(crate) mod service_version;
mod settings;
mod space;
pub(crate) mod start;
#[cfg(test)]
mod tests;

use crate::deadlines::{LAST_CHECKPOINT_DEADLINE, TASKS_STOP_DEADLINE};
use crate::error::Error;
use crate::mvcc::watch::Hub;
use crate::raft::admin::RaftAdmin;
use crate::raft::server::RaftServer;
use crate::runtime::TaskSet;
use crate::storage::Storage;
use backups::unarchived::Unarchived;
use client::RaftClient;
use context::ReplicaContext;
use expiry::lease_client::LeaseClient;
use membership::gossip::Gossip;
use membership::leader_finder::LeaderFinder;
use membership::queue::ChangeQueue;
use std::sync::Arc;

/// The shared parts of a running replica, and those that can change its cluster.
pub(crate) struct Replica {
    pub(crate) context: Arc<ReplicaContext>,
    pub(crate) client: Arc<RaftClient>,
    pub(crate) leases: LeaseClient,
    /// Sends changes of membership to the leader, whose task takes them from its `changes`, and
    /// makes them with its `admin`.
    pub(crate) finder: Arc<LeaderFinder>,
    pub(crate) changes: Arc<ChangeQueue>,
    pub(crate) admin: Arc<RaftAdmin>,
    pub(crate) unarchived: Arc<Unarchived>,
    pub(crate) gossip: Arc<Gossip>,
    pub(crate) hub: Arc<Hub>,
    pub(crate) tasks: TaskSet,
    raft_server: Arc<RaftServer>,
    storage: Storage,
}

impl Replica {
    /// Ends its watches with `cause`, and its gossip.
    pub(crate) fn retire(&self, cause: &Error) {
        self.hub.close(cause);
        self.gossip.retire();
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
        let _ =
            tokio::time::timeout(LAST_CHECKPOINT_DEADLINE, self.context.checkpointer.close()).await;

        let _ = tokio::time::timeout(TASKS_STOP_DEADLINE, self.tasks.stop()).await;
        self.storage.clone().close().await;
        checkpointed
    }

    /// Makes a checkpoint if that is possible in time. Skipping it is safe: the log has everything.
    async fn make_last_checkpoint(&self) -> Result<(), Error> {
        let ReplicaContext { state, files, checkpointer, .. } = &*self.context;
        let has_fault = state.faults().borrow().is_some();
        if has_fault || files.is_deleted() || !checkpointer.has_disk_space() {
            return Ok(());
        }

        let checkpoint = checkpointer.checkpoint_now();
        match tokio::time::timeout(LAST_CHECKPOINT_DEADLINE, checkpoint).await {
            Ok(Err(error)) => Err(error.into()),
            Ok(Ok(_)) | Err(_) => Ok(()),
        }
    }

    /// Deletes the expired keys without waiting for a tick. Has no effect on a follower.
    #[cfg(feature = "testing")]
    pub(crate) async fn delete_expired_keys(&self) {
        expiry::keys::delete_expired_keys(&self.context, &self.client.writer).await;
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
