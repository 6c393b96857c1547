//! Requests for changes of membership or leadership, from peers and from local callers. They wait
//! in one queue, and `coordinator.rs` makes the changes one at a time.

use super::copies;
use super::join_requests::JoinRequests;
use super::replies::low_on_space;
use crate::deadlines::TRANSFER_DEADLINE;
use crate::raft::peers::message::{PeerReply, PeerRequest};
use crate::replica::client::RaftClient;
use crate::replica::context::ReplicaContext;
use crate::types::NodeId;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};

/// The most queued changes.
const CHANGES_MAX: usize = 256;

/// A queued change of membership or leadership.
pub(crate) struct MembershipChange {
    pub(crate) request: PeerRequest,
    /// Why leadership is transferred, unless an operator requested it.
    pub(crate) why: Option<String>,
    pub(crate) reply: oneshot::Sender<PeerReply>,
}

/// Submits requests for changes to this replica's queue.
pub(crate) struct ChangeQueue {
    queue: mpsc::Sender<MembershipChange>,
    context: Arc<ReplicaContext>,
    client: Arc<RaftClient>,
    pub(super) join_requests: JoinRequests,
}

impl ChangeQueue {
    /// Returns the queue, and its end for the coordinator.
    pub(crate) fn new(
        context: Arc<ReplicaContext>,
        client: Arc<RaftClient>,
    ) -> (Self, mpsc::Receiver<MembershipChange>) {
        let (queue, receiver) = mpsc::channel(CHANGES_MAX);
        (Self { queue, context, client, join_requests: JoinRequests::default() }, receiver)
    }

    /// Queues a change of membership and waits for the reply.
    pub(crate) async fn submit_change(&self, request: PeerRequest) -> PeerReply {
        let Self { context, client, .. } = self;

        // Wait for a member outside of the queue, so that other changes do not wait with it.
        if let PeerRequest::Announce(announcement) = &request
            && context.raft.is_leader()
            && let Some(refusal) = Box::pin(copies::refuse(context, client, announcement)).await
        {
            return refusal;
        }
        if let PeerRequest::Promote(id) = request
            && let Some(learner) = context.raft.member(id).filter(|entry| !entry.is_voter)
            && context.raft.is_leader()
        {
            // A learner without space takes no entries, so it would never catch up.
            let name = &learner.member.name;
            if context.peers.alive_report(id).is_some() && !context.peers.has_space(id) {
                return low_on_space(name);
            }
            if !context.raft.has_caught_up(id).await {
                return PeerReply::Unavailable(format!("{name} is catching up"));
            }
        }
        self.queue_change(request, None).await
    }

    /// Transfers leadership to the voter with the shortest lag, if this replica is the leader and
    /// another voter may be alive. `why` is the reason in the event.
    pub(crate) async fn step_down(&self, why: &str) {
        let context = &self.context;
        let can_lead = |id: NodeId| {
            id != context.raft.id()
                && context.peers.report(id).is_none_or(|report| report.is_alive())
        };
        if context.raft.is_leader() && context.raft.voters().into_iter().any(can_lead) {
            let transfer = self.queue_change(PeerRequest::Transfer(None), Some(why.into()));
            let _ = tokio::time::timeout(context.peers.deadline(TRANSFER_DEADLINE), transfer).await;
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
