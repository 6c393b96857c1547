//! Finds proof in a message that the cluster has two histories.
//!
//! Raft assumes that each id has one disk, which never goes back. So openraft takes a vote for its
//! own id as its own, and every entry up to its commit index as matching the leader's. After a disk
//! was copied or restored neither is true, and these checks come before openraft sees a message.
//!
//! * A leader has every committed entry (Raft paper, section 5.4), and terms never fall along a
//!   log.
//! * A term has one leader, and a log id has one command.
//! * Only a candidate itself makes a vote for its id, and only the winner commits it.

use super::encoding::EncodedLogId;
use super::types::{Entry, LogId, Vote};
use crate::types::NodeId;
use openraft::EntryPayload;
use serde::{Deserialize, Serialize};

/// What the log of a replica says at one moment.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct History {
    /// See [`Log::promised_term`](super::log::Log::promised_term).
    pub(crate) promised_term: u64,
    pub(crate) vote: Option<Vote>,
    /// The last entry that is known to be committed.
    pub(crate) committed: Option<LogId>,
    pub(crate) last: Option<LogId>,
}

impl History {
    /// Checks a message from the leader with `vote`, whose log has `log_ids`. That of a deposed
    /// leader passes: it may lack committed entries, and Raft rejects it.
    ///
    /// # Errors
    /// How the leader's history differs from this one.
    pub(crate) fn check_leader<'a>(
        &self,
        vote: &Vote,
        log_ids: impl IntoIterator<Item = &'a LogId>,
    ) -> Result<(), String> {
        let term = vote.leader_id.term;
        if term < self.promised_term {
            return Ok(());
        }

        let leader = self.leader_of(term);
        if let Some(other) = leader.filter(|leader| *leader != vote.leader_id.voted_for) {
            return Err(format!("id {other} has led term {term}, too"));
        }
        log_ids.into_iter().try_for_each(|log_id| self.check_entry(log_id))
    }

    /// Checks that a log can have both `log_id` and the committed entries.
    ///
    /// # Errors
    /// A description of the two entries.
    pub(crate) fn check_entry(&self, log_id: &LogId) -> Result<(), String> {
        let Some(committed) = self.committed else { return Ok(()) };
        let term = log_id.leader_id.term;
        let committed_term = committed.leader_id.term;

        let is_too_new = log_id.index <= committed.index && term > committed_term;
        let is_too_old = log_id.index >= committed.index && term < committed_term;
        if is_too_new || is_too_old {
            return Err(format!(
                "its entry {} is of term {term}, but entry {} was committed in term \
                 {committed_term}",
                log_id.index, committed.index
            ));
        }
        Ok(())
    }

    /// Returns the last committed entry, unless a log with `log_ids` evidently has it.
    pub(crate) fn unproven_entry<'a>(
        &self,
        log_ids: impl IntoIterator<Item = &'a LogId>,
    ) -> Option<LogId> {
        let committed = self.committed?;
        let follows =
            |id: &LogId| id.leader_id == committed.leader_id && id.index >= committed.index;
        if log_ids.into_iter().any(follows) { None } else { Some(committed) }
    }

    /// Reports whether `vote` is for `myself`, although this replica has not made it.
    pub(crate) fn lacks_own_vote(&self, myself: NodeId, vote: &Vote) -> bool {
        let term = vote.leader_id.term;
        let has_won_unknowingly =
            term == self.promised_term && vote.committed && self.leader_of(term) != Some(myself.0);
        vote.leader_id.voted_for == myself.0 && (term > self.promised_term || has_won_unknowingly)
    }

    /// Reports whether `myself` has not entered `term`, or has voted for another id in it.
    pub(crate) fn cannot_have_won(&self, myself: NodeId, term: u64) -> bool {
        let candidate = self.vote.map(|vote| vote.leader_id).filter(|id| id.term == term);
        term > self.promised_term || candidate.is_some_and(|id| id.voted_for != myself.0)
    }

    /// Reports whether the leader's read `index` can stand for this replica's own entries. It is
    /// never below what a follower has committed, and is beyond that in a later term.
    pub(crate) fn accepts_read_index(&self, index: u64) -> bool {
        self.committed.is_none_or(|committed| {
            let is_of_this_term = committed.leader_id.term == self.promised_term;
            index > committed.index || (index == committed.index && is_of_this_term)
        })
    }

    /// Returns the id that is known to have won `term`, if that is the term of the vote.
    pub(crate) fn leader_of(&self, term: u64) -> Option<u64> {
        let vote = self.vote.filter(|vote| vote.leader_id.term == term)?;
        let has_entries = self.last.is_some_and(|last| last.leader_id.term == term);
        (vote.committed || has_entries).then_some(vote.leader_id.voted_for)
    }
}

/// Identifies an entry with commands. A replica whose disk was restored may win the same term
/// again, and then gives the same log ids to other commands.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct EntryDigest {
    log_id: EncodedLogId,
    checksum: u32,
}

impl EntryDigest {
    /// Returns `None` for an entry without commands, which may be the same in two histories.
    pub(crate) fn of(entry: &Entry) -> Option<Self> {
        let EntryPayload::Normal(proposal) = &entry.payload else { return None };
        let stamp = crc32c::crc32c(&proposal.stamp.wall_millis.to_le_bytes());
        let checksum = crc32c::crc32c_append(stamp, &proposal.command);
        Some(Self { log_id: entry.log_id.into(), checksum })
    }

    pub(crate) fn index(self) -> u64 {
        self.log_id.index
    }

    /// Checks this digest of the leader's entry against the `own` entry at its index.
    ///
    /// # Errors
    /// If the two have the same log id, but differ.
    pub(crate) fn check(self, own: &Entry) -> Result<(), String> {
        let is_equal = Self::of(own).is_some_and(|own| own.checksum == self.checksum);
        if own.log_id == self.log_id.into() && !is_equal {
            return Err(format!("its entry {} has other commands", self.index()));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::clock::Stamp;
    use crate::raft::engine::entry::log_id;
    use crate::raft::engine::types::Proposal;

    /// A follower of id 1 in term 5, which has entries up to 30, and has committed 20.
    fn follower() -> History {
        History {
            promised_term: 5,
            vote: Some(Vote::new_committed(5, 1)),
            committed: Some(log_id(4, 20)),
            last: Some(log_id(5, 30)),
        }
    }

    #[test]
    fn a_leader_must_have_the_committed_entries() {
        for (term, leader, entry, passes) in [
            (5, 1, log_id(4, 20), true),
            (6, 2, log_id(3, 19), true),
            (6, 2, log_id(6, 21), true),
            (6, 2, log_id(6, 20), false),
            (6, 2, log_id(5, 10), false),
            (6, 2, log_id(3, 20), false),
            (6, 2, log_id(3, 40), false),
            (5, 2, log_id(4, 20), false),
            (3, 2, log_id(3, 40), true),
        ] {
            let checked = follower().check_leader(&Vote::new_committed(term, leader), &[entry]);
            assert_eq!(checked.is_ok(), passes, "{leader} in term {term} with {entry}");
        }

        let outvoted = History { vote: Some(Vote::new(6, 1)), promised_term: 6, ..follower() };
        assert_eq!(outvoted.check_leader(&Vote::new_committed(6, 2), []), Ok(()));
    }

    #[test]
    fn a_replica_knows_its_own_votes() {
        let candidate = History { vote: Some(Vote::new(6, 1)), promised_term: 6, ..follower() };

        for (history, vote, lacks) in [
            (follower(), Vote::new_committed(5, 1), false),
            (follower(), Vote::new(6, 2), false),
            (follower(), Vote::new(6, 1), true),
            (candidate, Vote::new(6, 1), false),
            (candidate, Vote::new_committed(5, 1), false),
            (candidate, Vote::new_committed(6, 1), true),
        ] {
            assert_eq!(history.lacks_own_vote(NodeId(1), &vote), lacks, "{vote} in {history:?}");
        }
    }

    #[test]
    fn a_read_index_is_beyond_the_entries_of_earlier_terms() {
        let current = History { committed: Some(log_id(5, 25)), ..follower() };

        assert_eq!(
            [19, 20, 21].map(|index| follower().accepts_read_index(index)),
            [false, false, true]
        );
        assert_eq!(
            [24, 25, 26].map(|index| current.accepts_read_index(index)),
            [false, true, true]
        );
    }

    #[test]
    fn a_log_id_has_one_command() {
        let entry = |term, command: &'static str| {
            let proposal = Proposal { stamp: Stamp::default(), command: command.into() };
            Entry { log_id: log_id(term, 7), payload: EntryPayload::Normal(proposal) }
        };
        let digest = EntryDigest::of(&entry(2, "put")).expect("it has a command");

        assert!(digest.check(&entry(2, "put")).is_ok());
        assert!(digest.check(&entry(1, "delete")).is_ok(), "Raft replaces it");
        assert!(digest.check(&entry(2, "delete")).is_err());
    }
}
