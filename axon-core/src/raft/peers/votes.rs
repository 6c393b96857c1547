//! The messages of elections, and their conversions from and to those of openraft.

use crate::raft::engine::encoding::{EncodedLogId, EncodedVote};
use crate::raft::engine::types::{LogId, TypeConfig, Vote};
use crate::types::NodeId;
use openraft::raft::{TransferLeaderRequest, VoteRequest, VoteResponse};
use serde::{Deserialize, Serialize};

/// A candidate's request for a vote or a pre-vote.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct RequestVote {
    pub(crate) vote: EncodedVote,
    pub(crate) last_log_id: Option<EncodedLogId>,
    /// The vote of the leader that transfers its leadership to the candidate.
    transfer_from: Option<EncodedVote>,
}

impl RequestVote {
    /// Creates the request of an ordinary election.
    pub(crate) fn new(vote: Vote, last_log_id: Option<LogId>) -> Self {
        VoteRequest::new(vote, last_log_id).into()
    }
}

impl From<VoteRequest<TypeConfig>> for RequestVote {
    fn from(request: VoteRequest<TypeConfig>) -> Self {
        Self {
            vote: request.vote.into(),
            last_log_id: request.last_log_id.map(Into::into),
            transfer_from: request.leadership_transfer_from.map(Into::into),
        }
    }
}

impl From<RequestVote> for VoteRequest<TypeConfig> {
    fn from(request: RequestVote) -> Self {
        Self {
            vote: request.vote.into(),
            last_log_id: request.last_log_id.map(Into::into),
            leadership_transfer_from: request.transfer_from.map(Into::into),
        }
    }
}

/// A voter's reply to a [`RequestVote`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct VoteReply {
    vote: EncodedVote,
    granted: bool,
    last_log_id: Option<EncodedLogId>,
}

impl From<VoteResponse<TypeConfig>> for VoteReply {
    fn from(response: VoteResponse<TypeConfig>) -> Self {
        Self {
            vote: response.vote.into(),
            granted: response.vote_granted,
            last_log_id: response.last_log_id.map(Into::into),
        }
    }
}

impl From<VoteReply> for VoteResponse<TypeConfig> {
    fn from(reply: VoteReply) -> Self {
        Self {
            vote: reply.vote.into(),
            vote_granted: reply.granted,
            last_log_id: reply.last_log_id.map(Into::into),
        }
    }
}

/// A leader's request that `target` start an election at once (Raft thesis, section 3.10).
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct TimeoutNow {
    /// The leader's vote.
    pub(crate) vote: EncodedVote,
    target: NodeId,
    /// The entry that the target must have first.
    pub(crate) last_log_id: Option<EncodedLogId>,
}

impl From<TransferLeaderRequest<TypeConfig>> for TimeoutNow {
    fn from(request: TransferLeaderRequest<TypeConfig>) -> Self {
        Self {
            vote: (*request.from_leader()).into(),
            target: NodeId(*request.to_node_id()),
            last_log_id: request.last_log_id().copied().map(Into::into),
        }
    }
}

impl From<TimeoutNow> for TransferLeaderRequest<TypeConfig> {
    fn from(request: TimeoutNow) -> Self {
        Self::new(request.vote.into(), request.target.0, request.last_log_id.map(Into::into))
    }
}
