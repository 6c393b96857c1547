//! Answers the Raft messages of peers: votes, heartbeats, appends, snapshots and read indexes.
//!
//! Votes and log ids that no cluster reaches are rejected before Raft sees them, and so are those
//! of another history ([`divergence`]). Who may send a message at all is up to the caller.

mod divergence;
mod receive_appends;
mod receive_snapshot;

pub(crate) use receive_appends::receive_appends;
pub(crate) use receive_snapshot::receive_snapshot;

use super::confirm::{self, TermReport};
use super::disk_guard::DiskGuard;
use super::election;
use super::engine::encoding::{EncodedLogId, EncodedVote};
use super::engine::history::EntryDigest;
use super::engine::snapshot::SnapshotCounters;
use super::engine::snapshot::incoming::IncomingSnapshots;
use super::engine::types::{TypeConfig, without_log};
use super::peers::message::{self, PeerReply};
use super::peers::votes::{RequestVote, TimeoutNow};
use super::read_index::ReadIndex;
use super::reader::RaftReader;
use super::start::Consensus;
use crate::deadlines::READ_INDEX_DEADLINE;
use crate::runtime;
use crate::storage::StateStore;
use crate::transport::rpc::Hello;
use crate::types::NodeId;
use openraft::raft::AppendEntriesRequest;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// How long the Raft core may take to process a heartbeat. The sender gives up sooner.
const HEARTBEAT_DEADLINE: Duration = Duration::from_secs(5);

/// What a candidate asks for.
#[derive(Clone, Copy)]
enum Ballot {
    PreVote,
    Vote,
}

/// Serves the Raft messages of peers.
pub(crate) struct RaftServer {
    raft: Arc<RaftReader>,
    disk_guard: Arc<DiskGuard>,
    read_index: ReadIndex,
    state_store: Arc<dyn StateStore>,
    snapshots: Arc<SnapshotCounters>,
    incoming_snapshots: Arc<IncomingSnapshots>,
    /// The last leader or candidate that was [vetted](Self::vet), with its term.
    vetted: Mutex<Option<(u64, NodeId)>>,
}

impl RaftServer {
    pub(crate) fn new(
        consensus: &Consensus,
        read_index: ReadIndex,
        state_store: Arc<dyn StateStore>,
        incoming_snapshots: Arc<IncomingSnapshots>,
    ) -> Self {
        Self {
            raft: consensus.raft.clone(),
            disk_guard: consensus.writer.disk_guard.clone(),
            read_index,
            state_store,
            snapshots: consensus.snapshots.clone(),
            incoming_snapshots,
            vetted: Mutex::default(),
        }
    }

    pub(crate) async fn heartbeat(
        &self,
        peer: &Hello,
        append: AppendEntriesRequest<TypeConfig>,
        has_quorum: bool,
    ) -> PeerReply {
        if let Err(reason) = self.check_append(peer.node_id, &append).await {
            return implausible(peer, reason);
        }

        // A leader without a quorum must not keep this replica from campaigning.
        if has_quorum {
            self.record_contact(&append);
        }
        self.disk_guard.record_heartbeat(&append);
        self.raft.lag.record_heartbeat(&append);

        // A Raft core whose disk is stalled never answers, and requests must not pile up.
        let appended = without_log(self.raft.core.append_entries(append));
        match tokio::time::timeout(HEARTBEAT_DEADLINE, appended).await {
            Ok(Ok(result)) => PeerReply::Appended(message::encode_appended(&result)),
            Ok(Err(_)) => PeerReply::Unavailable("this replica has halted".into()),
            Err(_) => PeerReply::Unavailable("disk I/O is stalled".into()),
        }
    }

    pub(crate) async fn vote(&self, peer: &Hello, request: RequestVote) -> PeerReply {
        if let Err(reason) = self.check_candidate(peer, request, Ballot::Vote).await {
            return implausible(peer, reason);
        }
        match election::vote(&self.raft, request.into()).await {
            Ok(response) => PeerReply::Vote(response.into()),
            Err(error) => halted(error),
        }
    }

    pub(crate) async fn pre_vote(&self, peer: &Hello, request: RequestVote) -> PeerReply {
        if let Err(reason) = self.check_candidate(peer, request, Ballot::PreVote).await {
            return implausible(peer, reason);
        }
        PeerReply::Vote(election::pre_vote(&self.raft, &request.into()).into())
    }

    /// Starts an election at once, because the leader `peer` transfers its leadership.
    pub(crate) async fn take_over(&self, peer: &Hello, request: TimeoutNow) -> PeerReply {
        if let Err(reason) = self.check_plausible(peer, request.vote, request.last_log_id) {
            return implausible(peer, reason);
        }
        match without_log(self.raft.core.handle_transfer_leader(request.into())).await {
            Ok(result) => PeerReply::Transferred(result.map_err(|error| error.to_string())),
            Err(fatal) => halted(fatal),
        }
    }

    /// Compares an entry of the leader `peer` with this replica's.
    pub(crate) fn compare(
        &self,
        peer: &Hello,
        vote: EncodedVote,
        digest: EntryDigest,
    ) -> PeerReply {
        let plausible = self.check_plausible(peer, vote, None);
        match plausible.and_then(|()| self.compare_entry(&vote.into(), digest)) {
            Ok(()) => PeerReply::Done,
            Err(reason) => implausible(peer, reason),
        }
    }

    /// Returns the read index, at once if the `term` that `peer` has entered completes a quorum.
    pub(crate) async fn read_index(&self, peer: &Hello, term: Option<u64>) -> PeerReply {
        if !self.raft.is_leader() {
            return self.raft.not_leader();
        }

        if let Some((voter, term)) = peer.node_id.zip(term)
            && let Some(index) = confirm::read_index_with(&self.raft, TermReport { voter, term })
        {
            return PeerReply::ReadIndex(index.0);
        }

        match self.read_index.index(self.raft.peers.deadline(READ_INDEX_DEADLINE)).await {
            Ok(index) => PeerReply::ReadIndex(index.0),
            Err(error) => PeerReply::Unavailable(error.to_string()),
        }
    }

    /// Returns the latest term that this replica has entered, to its leader.
    pub(crate) fn term(&self, peer: &Hello) -> PeerReply {
        if !self.is_vetted(peer.node_id) {
            return PeerReply::Unavailable("it is not this replica's leader".into());
        }
        PeerReply::Term(self.raft.log.promised_term())
    }

    pub(crate) fn probe_leader(&self) -> PeerReply {
        self.raft.peers.contact().suspect();
        PeerReply::Done
    }

    /// Checks that the candidate `peer` may ask for a vote.
    async fn check_candidate(
        &self,
        peer: &Hello,
        request: RequestVote,
        ballot: Ballot,
    ) -> Result<(), String> {
        self.check_plausible(peer, request.vote, request.last_log_id)?;
        let vote = request.vote.into();
        let last_log_id = request.last_log_id.map(Into::into);

        // A candidate with an older log may well lack committed entries, and gets no vote anyway.
        if last_log_id < self.raft.log.history().last {
            return Ok(());
        }
        match ballot {
            Ballot::Vote => self.vet(&vote, [last_log_id, None]).await,
            Ballot::PreVote => Box::pin(self.check_has_committed(&vote, [last_log_id, None])).await,
        }
    }

    fn check_plausible(
        &self,
        peer: &Hello,
        vote: EncodedVote,
        last_log_id: Option<EncodedLogId>,
    ) -> Result<(), String> {
        self.raft.plausibility().check(peer.node_id, &vote.into(), &last_log_id.map(Into::into))
    }

    /// Checks that `leader` may send this append.
    async fn check_append(
        &self,
        leader: Option<NodeId>,
        append: &AppendEntriesRequest<TypeConfig>,
    ) -> Result<(), String> {
        self.raft.check_not_removed(leader)?;
        self.raft.plausibility().check_append(leader, append)?;
        self.check_history(append)?;
        self.vet(&append.vote, [append.prev_log_id, append.leader_commit]).await
    }

    /// Restarts the election timer, unless the sender of `append` was deposed.
    fn record_contact(&self, append: &AppendEntriesRequest<TypeConfig>) {
        if append.vote.leader_id.term >= self.raft.term() {
            self.raft.peers.contact().record(runtime::now());
        }
    }
}

fn implausible(peer: &Hello, reason: String) -> PeerReply {
    tracing::warn!("rejected a message from {}: {reason}", peer.name);
    PeerReply::Refused { reason }
}

fn halted(fatal: impl std::fmt::Display) -> PeerReply {
    PeerReply::Unavailable(format!("this replica has halted: {fatal}"))
}
