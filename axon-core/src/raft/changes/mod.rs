//! Requests for changes of membership or leadership, from peers and from local callers. They wait
//! in one queue, and `tasks/membership.rs` makes the changes one at a time.

mod announcements;

use super::client::RaftClient;
use super::peers::Peers;
use super::peers::message::{PeerReply, PeerRequest};
use super::reader::RaftReader;
use crate::deadlines::TRANSFER_DEADLINE;
use crate::mvcc::StateReader;
use crate::status::events::EventBuffer;
use crate::types::NodeId;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};

/// A queued change of membership or leadership.
pub(crate) struct MembershipChange {
    pub(crate) request: PeerRequest,
    /// Why leadership is transferred, unless an operator requested it.
    pub(crate) why: Option<String>,
    pub(crate) reply: oneshot::Sender<PeerReply>,
}

/// Rejects the promotion of the learner `name`.
pub(crate) fn low_on_space(name: &str) -> PeerReply {
    PeerReply::Refused { reason: format!("{name} is low on disk space: free up space first") }
}

/// Submits requests for changes to this replica's queue, or to that of a peer.
pub(crate) struct ChangeQueue {
    pub(super) queue: mpsc::Sender<MembershipChange>,
    pub(super) raft: Arc<RaftReader>,
    pub(super) client: Arc<RaftClient>,
    pub(super) reader: StateReader,
    pub(super) peers: Arc<Peers>,
    pub(super) events: Arc<EventBuffer>,
}

impl ChangeQueue {
    /// Queues a change of membership and waits for the reply.
    pub(crate) async fn submit_change(&self, request: PeerRequest) -> PeerReply {
        // Wait for a member outside of the queue, so that other changes do not wait with it.
        if let PeerRequest::Announce(announcement) = &request
            && self.raft.is_leader()
            && let Some(refusal) = Box::pin(self.refuse_announcement(announcement)).await
        {
            return refusal;
        }
        if let PeerRequest::Promote(id) = request
            && let Some(learner) = self.raft.member(id).filter(|entry| !entry.is_voter)
            && self.raft.is_leader()
        {
            // A learner without space takes no entries, so it would never catch up.
            let name = &learner.member.name;
            if self.peers.report(id).is_some_and(|report| report.is_alive())
                && !self.peers.has_space(id)
            {
                return low_on_space(name);
            }
            if !self.raft.has_caught_up(id).await {
                return PeerReply::Unavailable(format!("{name} is catching up"));
            }
        }
        self.queue_change(request, None).await
    }

    /// Transfers leadership to the voter with the shortest lag, if this replica is the leader and
    /// another voter may be alive. `why` is the reason in the event.
    pub(crate) async fn step_down(&self, why: &str) {
        let can_lead = |id: NodeId| {
            id != self.raft.id() && self.peers.report(id).is_none_or(|report| report.is_alive())
        };
        if self.raft.is_leader() && self.raft.voters().into_iter().any(can_lead) {
            let transfer = self.queue_change(PeerRequest::Transfer(None), Some(why.into()));
            let _ = tokio::time::timeout(self.peers.deadline(TRANSFER_DEADLINE), transfer).await;
        }
    }

    async fn queue_change(&self, request: PeerRequest, why: Option<String>) -> PeerReply {
        let (reply, received) = oneshot::channel();
        if self.queue.try_send(MembershipChange { request, why, reply }).is_err() {
            return PeerReply::Unavailable("too many membership changes are queued".into());
        }
        received.await.unwrap_or_else(|_| PeerReply::Unavailable("this replica is stopping".into()))
    }
}
