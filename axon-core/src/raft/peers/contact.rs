//! When this replica last heard from a leader that has a quorum, and its recent elections.

use crate::raft::engine::types::Vote;
use crate::runtime::{self, lock};
use crate::types::NodeId;
use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

/// The number of elections that are remembered.
const ELECTIONS_MAX: usize = 32;

/// What the election timer and the leader stickiness are based on.
#[derive(Debug, Default)]
pub(crate) struct LeaderContact {
    last: Mutex<Option<Instant>>,
    suspicion: Notify,
    /// When the leader was found gone, unless a leader was heard from since.
    lost_at: watch::Sender<Option<Instant>>,
    leads_alone: AtomicBool,
    /// The last pre-vote that this replica has granted.
    pre_vote: Mutex<Option<PreVote>>,
    /// The last vote that this replica was asked for, or that it had stored at its start.
    requested_vote: Mutex<Option<Vote>>,
    /// When this replica was last a leader whose entries did not arrive.
    stall: Mutex<Option<Instant>>,
    elections: Mutex<VecDeque<RaftElection>>,
}

/// A pre-vote that this replica has granted.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PreVote {
    pub(crate) candidate: NodeId,
    pub(crate) granted_at: Instant,
}

/// An election in which this replica was a candidate or was asked for its vote.
#[derive(Debug)]
struct RaftElection {
    term: u64,
    begun: Instant,
}

impl LeaderContact {
    /// Records a message from the leader. The leader itself records when it sent the last message
    /// that a quorum has acknowledged.
    pub(crate) fn record(&self, at: Instant) {
        let mut last = lock(&self.last);
        *last = (*last).max(Some(at));
        self.lost_at.send_if_modified(|lost_at| lost_at.take().is_some());
    }

    /// Has the leader probed, because a call waits for it here or on another replica.
    pub(crate) fn suspect(&self) {
        self.suspicion.notify_one();
    }

    /// Waits until the leader is [suspected](Self::suspect).
    pub(crate) async fn suspected(&self) {
        self.suspicion.notified().await;
    }

    /// Records that the leader is gone, so that nobody waits for its next heartbeat.
    pub(crate) fn record_loss(&self) {
        self.lost_at.send_modify(|lost_at| *lost_at = lost_at.or(Some(runtime::now())));
    }

    pub(crate) fn is_lost(&self) -> bool {
        self.lost_at.borrow().is_some() && !self.leads_alone()
    }

    /// Returns a receiver of the time of the [loss](Self::record_loss).
    pub(crate) fn losses(&self) -> watch::Receiver<Option<Instant>> {
        self.lost_at.subscribe()
    }

    /// Returns the last contact; `None` if there was none since the start.
    pub(crate) fn last(&self) -> Option<Instant> {
        if self.leads_alone() { Some(runtime::now()) } else { *lock(&self.last) }
    }

    /// Reports whether this replica is the leader and the only voter, and so its own quorum.
    pub(crate) fn leads_alone(&self) -> bool {
        self.leads_alone.load(Ordering::Acquire)
    }

    pub(crate) fn set_leads_alone(&self, leads_alone: bool) {
        if self.leads_alone() {
            // Until now this replica was its own quorum.
            self.record(runtime::now());
        }
        self.leads_alone.store(leads_alone, Ordering::Release);
    }

    pub(crate) fn is_within(&self, time: Duration) -> bool {
        self.last().is_some_and(|last| last.elapsed() < time)
    }

    pub(crate) fn record_stall(&self) {
        *lock(&self.stall) = Some(runtime::now());
    }

    pub(crate) fn has_stalled_within(&self, time: Duration) -> bool {
        lock(&self.stall).is_some_and(|stall| stall.elapsed() < time)
    }

    pub(crate) fn record_pre_vote(&self, candidate: NodeId) {
        *lock(&self.pre_vote) = Some(PreVote { candidate, granted_at: runtime::now() });
    }

    pub(crate) fn pre_vote(&self) -> Option<PreVote> {
        *lock(&self.pre_vote)
    }

    /// Records a request for `vote`, and reports whether it differs from the last one.
    pub(crate) fn record_vote_request(&self, vote: Option<Vote>) -> bool {
        std::mem::replace(&mut *lock(&self.requested_vote), vote) != vote
    }

    /// Records an election that replaces a silent leader. A leadership transfer is not one.
    pub(crate) fn record_election(&self, term: u64) {
        let mut elections = lock(&self.elections);
        if elections.back().is_some_and(|last| last.term >= term) {
            return;
        }

        if elections.len() == ELECTIONS_MAX {
            elections.pop_front();
        }
        elections.push_back(RaftElection { term, begun: runtime::now() });
    }

    /// Counts the elections that began after `then`; all for `None`.
    pub(crate) fn elections_since(&self, then: Option<Instant>) -> usize {
        lock(&self.elections).iter().filter(|election| Some(election.begun) > then).count()
    }
}
