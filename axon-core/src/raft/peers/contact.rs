//! When this replica last heard from a leader that has a quorum, and the elections that it took part in.

use crate::runtime::{self, lock};
use crate::types::NodeId;
use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// The elections that are remembered.
const ELECTIONS_MAX: usize = 32;

/// See the module documentation.
#[derive(Debug, Default)]
pub(crate) struct LeaderContact {
    last: Mutex<Option<Instant>>,
    leads_alone: AtomicBool,
    /// The candidate that was last granted a pre-vote, and when.
    pre_vote: Mutex<Option<(NodeId, Instant)>>,
    /// When this replica was last a leader whose entries did not arrive.
    stall: Mutex<Option<Instant>>,
    /// Their terms, and when they began.
    elections: Mutex<VecDeque<(u64, Instant)>>,
}

impl LeaderContact {
    /// Records a message from the leader; on the leader, when it sent what a quorum has acknowledged.
    pub(crate) fn record(&self, at: Instant) {
        let mut last = lock(&self.last);
        *last = (*last).max(Some(at));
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
            self.record(runtime::now());
        }
        self.leads_alone.store(leads_alone, Ordering::Release);
    }

    pub(super) fn is_within(&self, time: Duration) -> bool {
        self.last().is_some_and(|last| last.elapsed() < time)
    }

    pub(crate) fn record_stall(&self) {
        *lock(&self.stall) = Some(runtime::now());
    }

    pub(crate) fn has_stalled_within(&self, time: Duration) -> bool {
        lock(&self.stall).is_some_and(|stall| stall.elapsed() < time)
    }

    pub(crate) fn record_pre_vote(&self, candidate: NodeId) {
        *lock(&self.pre_vote) = Some((candidate, runtime::now()));
    }

    pub(crate) fn pre_vote(&self) -> Option<(NodeId, Instant)> {
        *lock(&self.pre_vote)
    }

    /// Records an election that replaces a silent leader. A leadership transfer is not one.
    pub(crate) fn record_election(&self, term: u64) {
        let mut elections = lock(&self.elections);
        if elections.back().is_some_and(|(last, _)| *last >= term) {
            return;
        }
        if elections.len() == ELECTIONS_MAX {
            elections.pop_front();
        }
        elections.push_back((term, runtime::now()));
    }

    /// Counts the elections that began after `then`; all for `None`.
    pub(crate) fn elections_since(&self, then: Option<Instant>) -> usize {
        lock(&self.elections).iter().filter(|(_, at)| Some(*at) > then).count()
    }
}
