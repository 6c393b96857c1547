//! Votes, log ids and memberships as Axon stores and sends them.
//!
//! openraft has a `serde` feature, but the layouts of its types change between its releases. They
//! are never serialized, so that a new release cannot change a file or a message.

use super::types::{LogId, Membership, Vote};
use crate::error::StorageError;
use crate::runtime::codec::{self, DecodeError};
use crate::types::Member;
use bytes::Bytes;
use openraft::vote::leader_id_std::CommittedLeaderId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The serialized form of a [`LogId`].
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct EncodedLogId {
    pub(crate) term: u64,
    pub(crate) index: u64,
}

impl From<LogId> for EncodedLogId {
    fn from(id: LogId) -> Self {
        Self { term: id.leader_id.term, index: id.index }
    }
}

impl From<EncodedLogId> for LogId {
    fn from(id: EncodedLogId) -> Self {
        Self::new(CommittedLeaderId::new(id.term), id.index)
    }
}

/// The serialized form of a [`Vote`].
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct EncodedVote {
    term: u64,
    voted_for: Option<u64>,
    /// Whether a quorum has granted the vote.
    committed: bool,
}

impl From<Vote> for EncodedVote {
    fn from(Vote { leader_id, committed }: Vote) -> Self {
        Self { term: leader_id.term, voted_for: Some(leader_id.voted_for), committed }
    }
}

impl From<EncodedVote> for Vote {
    fn from(vote: EncodedVote) -> Self {
        // openraft has no vote for nobody, and no member has the id 0.
        let voted_for = vote.voted_for.unwrap_or(0);
        Self { committed: vote.committed, ..Self::new(vote.term, voted_for) }
    }
}

/// The serialized form of a [`Membership`].
#[derive(Serialize, Deserialize)]
pub(crate) struct EncodedMembership {
    /// One set of voters, or two in a joint configuration.
    voters: Vec<BTreeSet<u64>>,
    /// The voters and the learners.
    members: BTreeMap<u64, Member>,
}

impl From<&Membership> for EncodedMembership {
    fn from(membership: &Membership) -> Self {
        Self {
            voters: membership.get_joint_config().clone(),
            members: membership.nodes().map(|(id, member)| (*id, member.clone())).collect(),
        }
    }
}

impl TryFrom<EncodedMembership> for Membership {
    type Error = DecodeError;

    fn try_from(encoded: EncodedMembership) -> Result<Self, DecodeError> {
        Self::new(encoded.voters, encoded.members)
            .map_err(|error| DecodeError::Malformed(error.to_string()))
    }
}

pub(crate) fn encode_log_id(log_id: &LogId) -> Bytes {
    codec::encode(&EncodedLogId::from(*log_id))
}

pub(crate) fn decode_log_id(bytes: &[u8]) -> Result<LogId, StorageError> {
    let log_id: EncodedLogId = codec::decode(bytes).map_err(|error| corrupt(&error))?;
    Ok(log_id.into())
}

pub(crate) fn encode_vote(vote: &Vote) -> Bytes {
    codec::encode(&EncodedVote::from(*vote))
}

pub(super) fn decode_vote(bytes: &[u8]) -> Result<Vote, StorageError> {
    let vote: EncodedVote = codec::decode(bytes).map_err(|error| corrupt(&error))?;
    Ok(vote.into())
}

fn corrupt(error: &DecodeError) -> StorageError {
    StorageError::corrupt("the log", error.to_string())
}
