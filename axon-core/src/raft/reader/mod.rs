//! What Raft knows on this replica: its role and its leader, the [members](members), and how far
//! the logs have got ([`progress`]). Nothing here changes the cluster.

mod members;
mod progress;
pub(super) mod revocations;
mod status;

pub(crate) use progress::measure_lag;

use super::engine::members::MemberEntry;
use super::engine::types::{LogId, TypeConfig};
use super::leader::{LeaderClient, LeaderTerm};
use super::peers::Peers;
use super::peers::message::PeerReply;
use crate::config::Config;
use crate::error::{Error, ErrorOutcome, StorageError};
use crate::mvcc::StateReader;
use crate::status::RaftState;
use crate::storage::LogStore;
use crate::types::NodeId;
use openraft::rt::WatchReceiver;
use openraft::{RaftMetrics, ServerState};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use tokio::time::Instant;

/// Reads the state of a replica's Raft core.
pub(crate) struct RaftReader {
    leader_client: Arc<LeaderClient>,
    peers: Arc<Peers>,
    reader: StateReader,
    log_store: Arc<dyn LogStore>,
    config: Arc<Config>,
    /// Caches [`has_joined`](Self::has_joined).
    joined: AtomicBool,
    /// The last entry that may revoke access, and was not known to be committed at the start.
    unsettled_revocation: Option<LogId>,
    /// Caches [`knows_access`](Self::knows_access).
    is_access_known: AtomicBool,
}

impl RaftReader {
    pub(super) fn new(
        leader_client: Arc<LeaderClient>,
        log_store: Arc<dyn LogStore>,
        config: Arc<Config>,
        unsettled_revocation: Option<LogId>,
    ) -> Self {
        Self {
            peers: leader_client.peers.clone(),
            reader: leader_client.reader.clone(),
            leader_client,
            log_store,
            config,
            joined: AtomicBool::new(false),
            unsettled_revocation,
            is_access_known: AtomicBool::new(false),
        }
    }

    pub(crate) fn id(&self) -> NodeId {
        self.peers.myself().id
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.leader_client.is_leader()
    }

    /// See [`LeaderClient::is_resuming`].
    pub(crate) fn is_resuming(&self) -> bool {
        self.leader_client.is_resuming()
    }

    pub(crate) fn raft_state(&self) -> RaftState {
        let state = self.leader_client.raft.metrics().borrow_watched().state;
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
        self.leader_client.raft.metrics().borrow_watched().clone()
    }

    /// Returns the leader and its term according to `metrics`, or to a later heartbeat.
    pub(crate) fn leadership(&self, metrics: &RaftMetrics<TypeConfig>) -> Option<LeaderTerm> {
        self.leader_client.leadership(metrics)
    }

    pub(crate) fn term(&self) -> u64 {
        self.leader_client.term()
    }

    /// Returns the leader, unless it is silent or has no quorum. Raft itself remembers the last one
    /// until an election succeeds.
    pub(crate) fn active_leader(&self) -> Option<MemberEntry> {
        if self.peers.quorum().lost || self.peers.is_leader_silent() {
            return None;
        }
        self.leader()
    }

    /// Returns the reply of a replica that is not the leader.
    pub(crate) fn not_leader(&self) -> PeerReply {
        // A leader without an address has no network yet, so it cannot be dialed.
        let leader = self.leader().filter(|leader| !leader.member.peer_address.is_empty());
        PeerReply::NotLeader(
            leader.map(|MemberEntry { id, member, .. }| (id, self.peers.address_of(id, &member))),
        )
    }

    /// Returns the reason why no leader has answered a call that began at `begun`.
    pub(crate) fn unavailable(&self, begun: Instant, outcome: ErrorOutcome) -> Error {
        self.leader_client.unavailable(begun, outcome)
    }

    /// Returns why the Raft core or its log has stopped, if it has.
    pub(crate) fn failure(&self) -> Option<Error> {
        // The Raft core notices a failed log only with its next write, so ask the log, too. Ask it
        // first: it is closed after the core has stopped, so in this order a closed log is never
        // taken for a failed one.
        let log_failure = self.log_failure().map(|error| Error::halted(error.to_string()));
        self.leader_client.fatal().or(log_failure)
    }

    pub(crate) fn log_failure(&self) -> Option<StorageError> {
        self.log_store.failure()
    }
}
