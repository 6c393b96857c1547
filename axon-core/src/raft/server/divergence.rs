//! Keeps the entries of another [history](crate::raft::engine::history) out of this replica.
//!
//! * Such a message is always rejected. The replica stops only if its sender leads with a quorum,
//!   so a leader that was left behind cannot stop those who have gone on.
//! * A longer log in a later term may be of another history, too. So a replica votes for a peer, or
//!   acknowledges it, only once it is [vetted](RaftServer::vet) for that term.

use super::RaftServer;
use crate::raft::engine::history::EntryDigest;
use crate::raft::engine::types::{LogId, TypeConfig, Vote};
use crate::raft::peers::message::{HasEntry, PeerReply, PeerRequest};
use crate::raft::peers::{PeerReport, Proof};
use crate::runtime::lock;
use crate::types::NodeId;
use openraft::raft::AppendEntriesRequest;
use std::time::Duration;

/// How long a peer may take to say whether it has an entry, on a fast network.
const VET_DEADLINE: Duration = Duration::from_secs(1);

impl RaftServer {
    /// Runs [`check_has_committed`](Self::check_has_committed) once for a peer and its term.
    pub(super) async fn vet(&self, vote: &Vote, log_ids: [Option<LogId>; 2]) -> Result<(), String> {
        let term = vote.leader_id.term;
        let peer = Some((term, NodeId(vote.leader_id.voted_for)));
        if *lock(&self.vetted) == peer || term < self.raft.log.promised_term() {
            return Ok(());
        }

        Box::pin(self.check_has_committed(vote, log_ids)).await?;
        *lock(&self.vetted) = peer;
        Ok(())
    }

    /// Reports whether `peer` is vetted for this replica's term.
    pub(super) fn is_vetted(&self, peer: Option<NodeId>) -> bool {
        let term = self.raft.log.promised_term();
        peer.is_some_and(|id| *lock(&self.vetted) == Some((term, id)))
    }

    /// Checks that the leader or candidate with `vote` has this replica's committed entries. It is
    /// not asked if its `log_ids` show that, as in an ordinary election. After a start, or a
    /// message of another history, they show nothing: the same term may have been won twice.
    ///
    /// Silence passes: this replica may need that leader's entries to learn its address.
    pub(super) async fn check_has_committed(
        &self,
        vote: &Vote,
        log_ids: [Option<LogId>; 2],
    ) -> Result<(), String> {
        let trusts_ids = lock(&self.vetted).is_some();
        let evidence = if trusts_ids { log_ids } else { [None; 2] };
        let Some(entry) = self.raft.log.history().unproven_entry(evidence.iter().flatten()) else {
            return Ok(());
        };

        let id = NodeId(vote.leader_id.voted_for);
        let Some(address) = self.raft.peers.address(id) else { return Ok(()) };

        let request = PeerRequest::HasEntry(HasEntry {
            entry: entry.into(),
            digest: self.raft.log.digest_up_to(entry.index),
            as_leader: vote.committed,
        });
        let asking = self.raft.peers.ask_at(id, &address, &request);
        match tokio::time::timeout(self.raft.peers.deadline(VET_DEADLINE), asking).await {
            Ok(Some(PeerReply::Refused { reason })) => Err(self.reject_history(vote, reason)),
            _ => Ok(()),
        }
    }

    /// Answers whether this replica has an entry. If it is asked as a leader, it must still be one:
    /// a leader that has crashed may have lost entries which its followers have committed.
    pub(crate) fn has_entry(&self, question: HasEntry) -> PeerReply {
        let HasEntry { entry, digest, as_leader } = question;
        if as_leader && !self.raft.is_leader() {
            return PeerReply::Done;
        }

        let log = &self.raft.log;
        let differs = digest.is_some_and(|digest| log.check_digest(digest).is_err());
        if differs || log.lacks(entry.into()) {
            let reason = format!("it lacks the committed entry {}", entry.index);
            return PeerReply::Refused { reason };
        }
        PeerReply::Done
    }

    /// Checks that `append` continues this replica's history.
    pub(super) fn check_history(
        &self,
        append: &AppendEntriesRequest<TypeConfig>,
    ) -> Result<(), String> {
        let AppendEntriesRequest { vote, prev_log_id, leader_commit, entries } = append;
        let history = self.raft.log.history();

        let log_ids =
            entries.iter().map(|entry| &entry.log_id).chain(prev_log_id).chain(leader_commit);
        let checked = history.check_leader(vote, log_ids);
        checked.map_err(|difference| self.reject_history(vote, difference))?;

        // Histories that have parted never meet again, so the last common log id tells.
        let mut known = entries.iter().rev().filter(|entry| Some(entry.log_id) <= history.last);
        let digest = known.find_map(EntryDigest::of);
        digest.map_or(Ok(()), |digest| self.compare_entry(vote, digest))
    }

    /// Checks the entry of the leader with `vote` against this replica's.
    pub(super) fn compare_entry(&self, vote: &Vote, digest: EntryDigest) -> Result<(), String> {
        let checked = self.raft.log.check_digest(digest);
        checked.map_err(|difference| self.reject_history(vote, difference))
    }

    /// Notes the `difference` of the leader with `vote`, and returns why its message is rejected.
    pub(super) fn reject_history(&self, vote: &Vote, difference: String) -> String {
        let leader = NodeId(vote.leader_id.voted_for);
        let reason = format!("id {leader} has another history: {difference}");
        let since = self.raft.peers.rollbacks().record_other_history(leader);
        lock(&self.vetted).take_if(|(_, vetted)| *vetted == leader);

        // A leader that wakes up still believes in its quorum for an election timeout.
        let settled = since + 2 * self.raft.peers.timing().election_timeout().end;
        let has_quorum = |report: PeerReport| {
            let health = &report.pong.health;
            let leads = health.leader == Some(leader) && health.term == vote.leader_id.term;
            leads && report.is_alive() && report.received >= settled
        };
        let is_current = vote.leader_id.term >= self.raft.log.promised_term();
        if is_current && self.raft.peers.report(leader).is_some_and(has_quorum) {
            self.raft.peers.rollbacks().record_proof(Proof::Diverged(leader, difference));
        }
        reason
    }
}
