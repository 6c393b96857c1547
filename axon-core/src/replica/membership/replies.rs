//! The replies with which a leader refuses a change of membership.

use crate::raft::peers::message::PeerReply;

/// The reply to a request. A refusal is an `Err`, so that `?` returns it early.
pub(super) type Decided = Result<PeerReply, PeerReply>;

/// Returns the reply to a request that a retry will not help.
pub(super) fn rejected(reason: impl Into<String>) -> PeerReply {
    PeerReply::Refused { reason: reason.into() }
}

/// Returns the reply to a request that may succeed later.
pub(super) fn unavailable(error: impl std::fmt::Display) -> PeerReply {
    PeerReply::Unavailable(format!("{error}"))
}

/// Rejects the promotion of the learner `name`.
pub(super) fn low_on_space(name: &str) -> PeerReply {
    rejected(format!("{name} is low on disk space: free up space first"))
}
