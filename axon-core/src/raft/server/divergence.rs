//! Keeps the entries of another [history](crate::raft::engine::history) out of this replica.
//!
//! Such a message is always rejected. The replica stops only if its sender leads with a quorum, so
//! a leader that was left behind cannot stop those who have gone on.

use super::PeerServer;
use crate::raft::engine::history::EntryDigest;
use crate::raft::engine::types::{TypeConfig, Vote};
use crate::raft::peers::{PeerReport, Proof};
use crate::types::NodeId;
use openraft::raft::AppendEntriesRequest;

impl PeerServer {
    /// Checks that `append` continues this replica's history.
    pub(super) fn check_history(
        &self,
        append: &AppendEntriesRequest<TypeConfig>,
    ) -> Result<(), String> {
        let AppendEntriesRequest { vote, prev_log_id, leader_commit, entries } = append;
        let history = self.leader_client.log.history();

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
        let checked = self.leader_client.log.check_digest(digest);
        checked.map_err(|difference| self.reject_history(vote, difference))
    }

    /// Notes the `difference` of the leader with `vote`, and returns why its message is rejected.
    pub(super) fn reject_history(&self, vote: &Vote, difference: String) -> String {
        let leader = NodeId(vote.leader_id.voted_for);
        let reason = format!("id {leader} has another history: {difference}");

        let has_quorum = |report: PeerReport| {
            let health = &report.pong.health;
            report.is_alive() && health.leader == Some(leader) && health.term == vote.leader_id.term
        };
        let is_current = vote.leader_id.term >= self.leader_client.log.promised_term();
        if is_current && self.peers.report(leader).is_some_and(has_quorum) {
            self.peers.rollbacks().record_proof(Proof::Diverged(leader, difference));
        }
        reason
    }
}
