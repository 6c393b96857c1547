//! Sends lease queries to the leader, in batches. A query may keep its lease alive.
//!
//! Only the leader knows how much time a lease has left. On a fast network one batch is in flight
//! at a time, and the next one takes everything that arrived meanwhile. A batch without an answer
//! is sent again, since keeping a lease alive twice is harmless.

use crate::error::{Error, ErrorOutcome};
use crate::raft::peers::message::{LeaseQuery, LeaseTimes, PeerReply, PeerRequest};
use crate::raft::peers::timing::Overlap;
use crate::raft::reader::{LeaderLocation, RaftReader};
use crate::runtime;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};

/// The most queries in one batch.
pub(crate) const QUERIES_MAX: usize = 4_096;
/// The most queries of one call.
pub(crate) const CALL_QUERIES_MAX: usize = 256;
/// The most batches that wait for the lessor.
pub(crate) const LESSOR_CALLS_MAX: usize = 256;
/// The most calls that wait for the next batch.
const WAITING_MAX: usize = 4 * QUERIES_MAX;
/// How long the leader may take to answer a batch on a fast network.
const ANSWER_DEADLINE: Duration = Duration::from_secs(1);
/// The pause before a batch without an answer is sent again.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// The times of each queried lease; `None` for a lease that does not exist.
type Answers = Vec<Option<LeaseTimes>>;

/// A batch of queries for this replica's lessor, which drops `reply` if it cannot answer.
pub(crate) struct LeaseCall {
    pub(crate) queries: Vec<LeaseQuery>,
    pub(crate) reply: oneshot::Sender<Answers>,
}

/// Sends lease queries to the leader, whichever replica that is.
pub(crate) struct LeaseClient {
    queue: mpsc::Sender<PendingQuery>,
    sender: QuerySender,
}

struct PendingQuery {
    queries: Vec<LeaseQuery>,
    done: oneshot::Sender<Result<Answers, Error>>,
}

impl LeaseClient {
    /// Returns the client, and the task that sends its queries.
    pub(crate) fn new(
        raft: Arc<RaftReader>,
        lessor: mpsc::Sender<LeaseCall>,
    ) -> (Self, impl Future<Output = ()>) {
        let (queue, queries) = mpsc::channel(WAITING_MAX);
        let sender = QuerySender { raft, lessor };
        (Self { queue, sender: sender.clone() }, sender.run(queries))
    }

    /// Returns the times of each lease, after keeping it alive if its query says so.
    ///
    /// Cancel safe: the lease may or may not be kept alive.
    pub(crate) async fn ask(
        &self,
        queries: Vec<LeaseQuery>,
        timeout: Duration,
    ) -> Result<Answers, Error> {
        assert!(queries.len() <= CALL_QUERIES_MAX);
        let begun = runtime::now();
        let (done, answer) = oneshot::channel();
        self.queue.try_send(PendingQuery { queries, done }).map_err(|error| match error {
            TrySendError::Full(_) => Error::queue_full(),
            TrySendError::Closed(_) => Error::ShutDown,
        })?;

        match tokio::time::timeout(timeout, answer).await {
            Ok(answer) => answer.unwrap_or(Err(Error::ShutDown)),
            Err(_) => Err(self.sender.raft.unavailable(begun, ErrorOutcome::NotApplied)),
        }
    }

    /// Answers the queries of another replica.
    pub(crate) async fn answer(&self, queries: Vec<LeaseQuery>) -> PeerReply {
        if queries.len() <= QUERIES_MAX
            && let Some(answers) = self.sender.ask_lessor(queries).await
        {
            return PeerReply::Leases(answers);
        }
        self.sender.raft.not_leader()
    }
}

/// Takes batches of queries to the leader's lessor.
#[derive(Clone)]
struct QuerySender {
    raft: Arc<RaftReader>,
    /// The lessor of this replica.
    lessor: mpsc::Sender<LeaseCall>,
}

impl QuerySender {
    /// Sends the queued calls in batches, until the replica stops.
    async fn run(self, mut queue: mpsc::Receiver<PendingQuery>) {
        let overlap = Overlap::new();
        while let Some(first) = queue.recv().await {
            // Stop while any call still fits: one that was received cannot be put back.
            let mut count = first.queries.len();
            let mut batch = vec![first];
            while count + CALL_QUERIES_MAX <= QUERIES_MAX
                && let Ok(pending) = queue.try_recv()
            {
                count += pending.queries.len();
                batch.push(pending);
            }

            let serving = self.clone().serve(batch);
            overlap.run(self.raft.peers.timing(), serving).await;
        }
    }

    /// Sends a batch until it is answered, or nobody waits for it.
    async fn serve(self, mut batch: Vec<PendingQuery>) {
        loop {
            batch.retain(|pending| !pending.done.is_closed());
            if batch.is_empty() {
                return;
            }

            let queries: Vec<LeaseQuery> =
                batch.iter().flat_map(|pending| &pending.queries).copied().collect();
            let count = queries.len();
            if let Some(answers) = self.ask_leader(queries).await
                && answers.len() == count
            {
                let mut answers = answers.into_iter();
                for PendingQuery { queries, done } in batch {
                    let _ = done.send(Ok(answers.by_ref().take(queries.len()).collect()));
                }
                return;
            }

            if self.raft.peers.quorum().lost {
                for pending in batch {
                    let error = self.raft.unavailable(runtime::now(), ErrorOutcome::NotApplied);
                    let _ = pending.done.send(Err(error));
                }
                return;
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Sends `queries` once. Returns `None` if the leader is unknown, silent or replaced.
    async fn ask_leader(&self, queries: Vec<LeaseQuery>) -> Option<Answers> {
        let leader = self.raft.leader_location()?;
        let LeaderLocation::At(id, address) = &leader else {
            return self.ask_lessor(queries).await;
        };

        let request = PeerRequest::Leases(queries);
        tokio::select! {
            biased;
            reply = self.raft.peers.ask(*id, address, &request, ANSWER_DEADLINE) => match reply {
                Ok(PeerReply::Leases(answers)) => Some(answers),
                _ => None,
            },
            () = self.raft.wait_until_replaced(&leader) => None,
        }
    }

    async fn ask_lessor(&self, queries: Vec<LeaseQuery>) -> Option<Answers> {
        let (reply, answers) = oneshot::channel();
        self.lessor.try_send(LeaseCall { queries, reply }).ok()?;
        let deadline = self.raft.peers.deadline(ANSWER_DEADLINE);
        tokio::time::timeout(deadline, answers).await.ok()?.ok()
    }
}
