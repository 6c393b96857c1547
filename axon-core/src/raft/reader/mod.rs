//! What Raft knows on this replica: its role and its [`leader`], the [`members`], and how far the
//! logs have got ([`progress`]). Outside of `raft/`, nothing here can change the cluster.

mod leader;
mod members;
mod progress;
pub(super) mod revocations;
mod status;

pub(crate) use leader::{Confirmation, LEADER_INTERVAL, LeaderLocation, LeaderTerm};
pub(crate) use members::ping_members;
pub(crate) use progress::measure_lag;

use super::engine::apply::Raft;
use super::engine::log::Log;
use super::engine::types::{LogId, TypeConfig, halted};
use super::followers::Followers;
use super::lag::Lag;
use super::peers::Peers;
use super::peers::network::ReplicationMarks;
use crate::config::Config;
use crate::error::{Error, StorageError};
use crate::mvcc::StateReader;
use crate::status::RaftState;
use crate::storage::LogStore;
use crate::types::NodeId;
use openraft::rt::WatchReceiver;
use openraft::{RaftMetrics, ServerState};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

/// Reads the state of a replica's Raft core.
pub(crate) struct RaftReader {
    pub(super) core: Raft,
    pub(crate) log: Log,
    pub(super) log_store: Arc<dyn LogStore>,
    pub(crate) state: StateReader,
    pub(crate) peers: Arc<Peers>,
    pub(super) config: Arc<Config>,
    pub(super) lag: Lag,
    pub(super) followers: Followers,
    pub(super) marks: Arc<ReplicationMarks>,
    pub(super) is_resuming: AtomicBool,
    /// Caches [`has_joined`](Self::has_joined).
    pub(super) joined: AtomicBool,
    /// The last entry that may revoke access, and was not known to be committed at the start.
    pub(super) unsettled_revocation: Option<LogId>,
    /// Caches [`knows_access`](Self::knows_access).
    pub(super) is_access_known: AtomicBool,
}

impl RaftReader {
    #[cfg(test)]
    pub(crate) fn core(&self) -> &Raft {
        &self.core
    }

    pub(crate) fn id(&self) -> NodeId {
        self.peers.myself().id
    }

    pub(crate) fn raft_state(&self) -> RaftState {
        let state = self.core.metrics().borrow_watched().state;
        match state {
            // A heartbeat has named a later leader, which the Raft core has not processed yet.
            ServerState::Leader if !self.is_leader() => RaftState::Follower,
            ServerState::Leader => RaftState::Leader,
            ServerState::Candidate => RaftState::Candidate,
            ServerState::Learner => RaftState::Learner,
            ServerState::Follower | ServerState::Shutdown => RaftState::Follower,
        }
    }

    pub(crate) fn metrics(&self) -> RaftMetrics<TypeConfig> {
        self.core.metrics().borrow_watched().clone()
    }

    /// Returns the current term.
    pub(crate) fn term(&self) -> u64 {
        self.core.metrics().borrow_watched().current_term
    }

    /// Returns the error that stopped the Raft core, if any.
    pub(crate) fn fatal(&self) -> Option<Error> {
        let metrics = self.core.metrics();
        let state = metrics.borrow_watched().running_state.clone();
        state.err().map(|fatal| halted(&fatal))
    }

    /// Returns why the Raft core or its log has stopped, if it has.
    pub(crate) fn failure(&self) -> Option<Error> {
        // The Raft core notices a failed log only with its next write, so ask the log, too. Ask it
        // first: it is closed after the core has stopped, so in this order a closed log is never
        // taken for a failed one.
        let log_failure = self.log_failure().map(|error| Error::halted(error.to_string()));
        self.fatal().or(log_failure)
    }

    pub(crate) fn log_failure(&self) -> Option<StorageError> {
        self.log_store.failure()
    }
}
