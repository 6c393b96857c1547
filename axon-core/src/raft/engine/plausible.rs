//! Rejects terms and log indexes that no cluster reaches, before Raft stores them.
//!
//! Raft adopts the highest term that it hears of and never goes back. So after a single message
//! with the highest possible term, no replica could be elected again. Only a member can send such
//! a message, but a bug or a flipped bit is enough.
//!
//! * A term may exceed the known one by [`TERM_LEAP_MAX`], a log index by [`INDEX_LEAP_MAX`].
//! * No entry has a higher term than the vote of its leader.
//! * A member votes and leads only under its own id.

use super::types::{LogId, TypeConfig, Vote};
use crate::types::NodeId;
use openraft::raft::AppendEntriesRequest;

/// More elections than a replica can miss: one each second for 136 years.
const TERM_LEAP_MAX: u64 = 1 << 32;
/// More entries than a replica can miss: a million a second for nine years.
const INDEX_LEAP_MAX: u64 = 1 << 48;

/// Checks messages against this replica's own term and last log index.
pub(crate) struct Plausibility {
    pub(crate) term: u64,
    pub(crate) last_index: u64,
}

impl Plausibility {
    /// Checks the vote of `sender`, and the log ids that come with it.
    ///
    /// # Errors
    /// A description of what is implausible.
    pub(crate) fn check<'a>(
        &self,
        sender: Option<NodeId>,
        vote: &Vote,
        log_ids: impl IntoIterator<Item = &'a LogId>,
    ) -> Result<(), String> {
        let id = NodeId(vote.leader_id.voted_for);
        if sender != Some(id) {
            return Err(format!("the vote is for id {id}, not for the sender"));
        }
        check_term(self.term, vote)?;

        let term = vote.leader_id.term;
        for log_id in log_ids {
            if log_id.index > self.last_index.saturating_add(INDEX_LEAP_MAX) {
                return Err(format!("implausible log index {}", log_id.index));
            }
            if log_id.leader_id.term > term {
                return Err(format!(
                    "entry {} has a later term than the vote, {term}",
                    log_id.index
                ));
            }
        }
        Ok(())
    }

    pub(crate) fn check_append(
        &self,
        sender: Option<NodeId>,
        append: &AppendEntriesRequest<TypeConfig>,
    ) -> Result<(), String> {
        let entries = append.entries.iter().map(|entry| &entry.log_id);
        let others = append.prev_log_id.iter().chain(&append.leader_commit);
        self.check(sender, &append.vote, entries.chain(others))
    }
}

/// Checks the term of `vote` against a `known` one.
///
/// # Errors
/// If the term is too far ahead to be the result of elections.
pub(crate) fn check_term(known: u64, vote: &Vote) -> Result<(), String> {
    let term = vote.leader_id.term;
    if term > known.saturating_add(TERM_LEAP_MAX) {
        return Err(format!("implausible jump from term {known} to {term}"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::raft::engine::entry::log_id;

    #[test]
    fn rejects_what_no_cluster_reaches() {
        let known = Plausibility { term: 7, last_index: 100 };
        let check = |sender: u64, term: u64, (entry_term, index): (u64, u64)| {
            let vote = Vote::new(term, 2);
            known.check(Some(NodeId(sender)), &vote, &[log_id(entry_term, index)]).is_ok()
        };

        assert!(check(2, 7, (7, 100)));
        assert!(check(2, 1_000_000, (900_000, 1 << 40)), "it was away for long");
        assert!(!check(3, 7, (7, 100)), "the vote of another member");
        assert!(!check(2, u64::MAX, (7, 100)));
        assert!(!check(2, 7, (7, u64::MAX)));
        assert!(!check(2, 7, (8, 100)), "an entry of a later term");
        assert!(known.check(None, &Vote::new(7, 2), []).is_err(), "a joining node has no vote");
    }
}
