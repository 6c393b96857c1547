//! Confirms with a quorum that this replica still leads, without a message to any Raft core.
//!
//! A read must see every write that was acknowledged before it began (Raft thesis, section 6.4).
//! This leader's commit index covers those writes, unless a leader of a later term has made some.
//! That leader would need a majority that had entered its term before the read began. So it is
//! enough that a majority reports no later term, at any moment after the read began.
//!
//! * A voter reports [the latest term that it has entered](super::engine::log::Log::promised_term).
//!   It enters a term before it casts a vote, or accepts an entry, in that term.
//! * A follower that asks for a read index reports its term in that request. With three voters,
//!   the leader then asks nobody else.
//! * Only as many voters are asked as a majority needs, the nearest first.
//! * No clock is involved: the one timer decides only when another voter is asked.
//!
//! openraft's own confirmation handles the unusual cases: cluster version 1, which lacks these
//! messages, a leader that has not committed an entry yet, and a membership that was just appended.

use super::peers::message::{PeerReply, PeerRequest};
use super::peers::{Peers, is_majority};
use super::reader::{Confirmation, RaftReader};
use crate::deadlines::CONFIRM_DEADLINE;
use crate::error::Error;
use crate::machine::metadata::VERSION_2;
use crate::types::{LogIndex, NodeId};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::ServerState;
use openraft::rt::WatchReceiver;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::timeout;

/// How much longer than a round trip a voter may take before another one is asked too.
const HEDGE_DELAY: Duration = Duration::from_millis(5);

/// The term of a voter, at a moment after a read began.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TermReport {
    pub(crate) voter: NodeId,
    pub(crate) term: u64,
}

/// Returns the read index, or `None` if no quorum confirms that this replica leads.
pub(crate) async fn read_index(raft: &RaftReader) -> Result<Option<LogIndex>, Error> {
    if raft.is_resuming() {
        return Ok(None);
    }
    if let Some(round) = Round::start(raft) {
        return Ok(round.ask_voters().await);
    }

    let confirmation = raft.confirm().await?;
    Ok(confirmation.map(|Confirmation { index, .. }| index))
}

/// Returns the read index for a follower, if its `report` and this replica make a quorum.
pub(crate) fn read_index_with(raft: &RaftReader, report: TermReport) -> Option<LogIndex> {
    if raft.is_resuming() {
        return None;
    }

    let mut round = Round::start(raft)?;
    round.count(report);
    round.is_confirmed().then_some(round.index)
}

/// A read index, and the voters that have confirmed it so far.
struct Round<'a> {
    peers: &'a Peers,
    term: u64,
    index: LogIndex,
    configs: Vec<BTreeSet<u64>>,
    /// The voters that have reported no later term.
    confirmed_by: Vec<NodeId>,
}

impl<'a> Round<'a> {
    /// Takes this leader's commit index. Returns `None` in the cases that are left to openraft.
    fn start(raft: &'a RaftReader) -> Option<Self> {
        let RaftReader { core, log, peers, state, marks, .. } = raft;
        if state.cluster_version() < VERSION_2 {
            return None;
        }

        let metrics = core.metrics();
        let metrics = metrics.borrow_watched();
        let term = metrics.current_term;
        let committed = log.committed()?;

        // A follower may have applied an entry that this replica's log doesn't show as committed
        // yet.
        let index = LogIndex(committed.index.max(marks.announced_commit()));

        // Until a leader has committed an entry of its own, its commit index may be outdated. So
        // may the one that a restarted leader has stored, which is why it leads only in a new term
        // (`enable_leader_restore`).
        let has_committed = committed.committed_leader_id().term == term;
        let is_leading = metrics.state == ServerState::Leader && log.promised_term() == term;

        // Raft's metrics are published a moment after the log has changed.
        let membership = &metrics.membership_config;
        let is_membership_current =
            membership.log_id().is_some_and(|id| id.index >= log.last_membership_index());
        if !(is_leading && has_committed && is_membership_current) {
            return None;
        }

        let configs = membership.membership().get_joint_config().clone();
        Some(Self { peers, term, index, configs, confirmed_by: vec![peers.myself().id] })
    }

    /// Counts `report` towards the quorum, unless it is of a later term.
    fn count(&mut self, report: TermReport) {
        // A voter that was rolled back may have forgotten a later term.
        let is_rolled_back = self.peers.rollbacks().is_rolled_back(report.voter);
        if report.term <= self.term && !is_rolled_back {
            self.confirmed_by.push(report.voter);
        }
    }

    fn is_confirmed(&self) -> bool {
        self.is_confirmed_with(&[])
    }

    /// Reports whether the read index would be confirmed if these `others` confirmed it too.
    fn is_confirmed_with(&self, others: &[NodeId]) -> bool {
        is_majority(&self.configs, |id| self.confirmed_by.contains(&id) || others.contains(&id))
    }

    /// Asks voters until a quorum has confirmed the read index. Returns `None` if none does.
    async fn ask_voters(mut self) -> Option<LogIndex> {
        let peers = self.peers;
        let hedge_delay = HEDGE_DELAY + peers.timing().round_trip();
        let mut unasked = self.other_voters();
        let mut requests = FuturesUnordered::new();

        // The voters that were asked, and are not late yet.
        let mut expected = Vec::new();

        while !self.is_confirmed() {
            while !self.is_confirmed_with(&expected)
                && let Some(voter) = unasked.pop()
            {
                expected.push(voter);
                requests.push(async move { (voter, ask_term(peers, voter).await) });
            }

            let Ok(answered) = timeout(hedge_delay, requests.next()).await else {
                expected.clear();
                continue;
            };
            let (voter, term) = answered?;
            expected.retain(|other| *other != voter);
            if let Some(term) = term {
                self.count(TermReport { voter, term });
            }
        }
        Some(self.index)
    }

    /// Returns the other voters. The one that is expected to answer first comes last.
    fn other_voters(&self) -> Vec<NodeId> {
        let peers = self.peers;
        let mut voters: Vec<NodeId> = self.configs.iter().flatten().copied().map(NodeId).collect();
        voters.retain(|id| *id != peers.myself().id);

        voters.sort_by_cached_key(|id| (peers.is_alive(*id), Reverse(peers.round_trip(*id)), *id));
        voters.dedup();
        voters
    }
}

async fn ask_term(peers: &Peers, voter: NodeId) -> Option<u64> {
    match peers.ask(voter, &peers.address(voter)?, &PeerRequest::Term, CONFIRM_DEADLINE).await {
        Ok(PeerReply::Term(term)) => Some(term),
        _ => None,
    }
}
