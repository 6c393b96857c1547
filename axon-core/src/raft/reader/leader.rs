//! Who leads, as far as this replica knows, and whether a quorum confirms that it is this one.

use super::RaftReader;
use crate::deadlines::CONFIRM_DEADLINE;
use crate::error::{Error, ErrorOutcome};
use crate::raft::engine::members::MemberEntry;
use crate::raft::engine::types::{TypeConfig, halted, without_log};
use crate::raft::peers::message::PeerReply;
use crate::runtime;
use crate::status::{Quorum, WritePhase};
use crate::types::{LogIndex, NodeId};
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::rt::WatchReceiver;
use openraft::{RaftMetrics, ReadPolicy};
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;

/// How long a new leader may take to apply what its predecessors wrote, before it tries again.
const CATCH_UP_DEADLINE: Duration = Duration::from_secs(5);
/// How often a request to the leader checks that it is still the leader, and has it probed.
pub(crate) const LEADER_INTERVAL: Duration = Duration::from_millis(10);

/// The leader, as seen from this replica.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum LeaderLocation {
    Here,
    /// Another replica, with its peer address.
    At(NodeId, String),
}

/// A leader and the term in which it leads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LeaderTerm {
    pub(crate) id: NodeId,
    pub(crate) term: u64,
}

/// A quorum's confirmation that this replica is the leader.
pub(crate) struct Confirmation {
    pub(crate) term: u64,
    /// The read index: what a linearizable read must wait for.
    pub(crate) index: LogIndex,
}

impl RaftReader {
    /// Returns where the calls of this replica go, if the leader is known.
    pub(crate) fn leader_location(&self) -> Option<LeaderLocation> {
        let metrics = self.core.metrics();
        let metrics = metrics.borrow_watched();
        let id = self.leadership(&metrics)?.id;
        if id == self.peers.myself().id {
            return Some(LeaderLocation::Here);
        }

        // The stored vote names a leader, too. But a leader sends only to the member's address, so
        // until it has, this replica may be a copy that must not forward calls.
        self.peers.contact().last()?;

        let member = metrics.membership_config.membership().get_node(&id.0)?;
        Some(LeaderLocation::At(id, member.peer_address.clone()))
    }

    /// Returns the leader, if it is known and a member.
    pub(crate) fn leader(&self) -> Option<MemberEntry> {
        let metrics = self.core.metrics();
        let metrics = metrics.borrow_watched();
        let id = self.leadership(&metrics)?.id;
        MemberEntry::find(metrics.membership_config.membership(), id)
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
        PeerReply::NotLeader(leader.map(|leader| (leader.id, self.peers.address_of(&leader))))
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.leader_location() == Some(LeaderLocation::Here)
    }

    /// Reports whether this replica has work left from an outage. As a leader, it serves no reads
    /// or writes meanwhile, and writes only its own housekeeping. Every replica starts this way.
    pub(crate) fn is_resuming(&self) -> bool {
        self.is_resuming.load(Ordering::Acquire)
    }

    /// Waits until a replica other than `leader` is known to lead, for a call that `leader` has yet
    /// to answer. Meanwhile, the leader is [probed](crate::raft::probe).
    pub(crate) async fn wait_until_replaced(&self, leader: &LeaderLocation) {
        loop {
            tokio::time::sleep(LEADER_INTERVAL).await;
            if self.leader_location().is_some_and(|current| current != *leader) {
                return;
            }
            self.peers.contact().suspect();
        }
    }

    /// Returns the leader and its term, if known. A heartbeat of a later term overrides `metrics`.
    pub(crate) fn leadership(&self, metrics: &RaftMetrics<TypeConfig>) -> Option<LeaderTerm> {
        let (id, term) = match self.lag.leader_after(metrics.current_term) {
            Some(later) => later,
            None => (metrics.current_leader?, metrics.current_term),
        };
        Some(LeaderTerm { id: NodeId(id), term })
    }

    /// Returns the most specific error for a call that could not be served.
    pub(crate) fn unavailable(&self, begun: Instant, outcome: ErrorOutcome) -> Error {
        let Quorum { alive, needed, voters, .. } = self.peers.quorum();
        if let Some(error) = self.fatal() {
            error
        } else if alive < needed {
            Error::no_quorum(alive, needed, voters, outcome)
        } else if self.leader_location().is_none() {
            Error::no_leader(outcome)
        } else {
            Error::timeout(begun.elapsed(), outcome)
        }
    }

    /// Returns what a batch that has got no reply from `leader` is most likely waiting for.
    pub(crate) fn stalled_phase(&self, leader: &LeaderLocation) -> WritePhase {
        match leader {
            LeaderLocation::Here => self.log.oldest_unapplied_phase(),
            LeaderLocation::At(..) => WritePhase::Leader,
        }
    }

    /// Asks a quorum whether this replica is still the leader. Returns `None` if it is unconfirmed.
    pub(crate) async fn confirm(&self) -> Result<Option<Confirmation>, Error> {
        match without_log(self.core.get_read_linearizer(ReadPolicy::ReadIndex)).await {
            Ok(linearizer) => {
                let read = linearizer.read_log_id();
                let term = read.committed_leader_id().term;
                Ok(Some(Confirmation { term, index: LogIndex(read.index()) }))
            }
            Err(RaftError::<TypeConfig, LinearizableReadError<TypeConfig>>::Fatal(fatal)) => {
                Err(halted(&fatal))
            }
            Err(RaftError::APIError(_)) => Ok(None),
        }
    }

    /// Waits until this replica is confirmed as the leader, and has applied everything from earlier
    /// terms. Returns its term.
    pub(crate) async fn catch_up(&self) -> Result<u64, Error> {
        let begun = runtime::now();
        let unavailable = || self.unavailable(begun, ErrorOutcome::NotApplied);

        let deadline = self.peers.deadline(CONFIRM_DEADLINE);
        let confirmed = tokio::time::timeout(deadline, self.confirm()).await.unwrap_or(Ok(None))?;
        let Confirmation { term, index } = confirmed.ok_or_else(unavailable)?;

        let mut applied = self.state.applied();
        let catching_up = applied.wait_for(|applied| *applied >= index);
        match tokio::time::timeout(CATCH_UP_DEADLINE, catching_up).await {
            Ok(Ok(_)) => Ok(term),
            _ => Err(unavailable()),
        }
    }
}
