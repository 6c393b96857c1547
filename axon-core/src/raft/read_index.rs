//! `ReadIndex`: a read on any replica sees every write that was acknowledged before the read began.
//!
//! A round asks the leader for its commit index; the leader first confirms with a quorum that it is still the
//! leader. One round serves all reads that wait when it begins. Then this replica waits until it has applied
//! that index, and reads locally: the data never crosses the network.

use super::leader::{Leader, LeaderClient};
use super::peers::message::{Reply, Request};
use super::peers::timing::Overlap;
use crate::error::{Error, ErrorOutcome};
use crate::runtime;
use crate::types::LogIndex;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

/// How often a round lets other tasks run before it begins, as long as they add reads.
const YIELDS_MAX: usize = 4;
/// How long a round may take on a fast network before it is repeated.
const ROUND_DEADLINE: Duration = Duration::from_millis(500);
/// The pause after a round that failed.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// Serves the linearizable reads of one replica.
pub(crate) struct ReadIndex {
    queue: mpsc::UnboundedSender<PendingRead>,
    leader_client: Arc<LeaderClient>,
}

struct PendingRead {
    begun: Instant,
    deadline: Instant,
    /// Whether to wait until the index is applied here; otherwise only the index is needed.
    wait_applied: bool,
    done: oneshot::Sender<Result<LogIndex, Error>>,
}

/// Why a round returned no index.
enum RoundError {
    Retry,
    Fatal(Error),
}

impl ReadIndex {
    pub(crate) fn start(
        leader_client: Arc<LeaderClient>,
        applied: watch::Receiver<LogIndex>,
    ) -> Self {
        let (queue, reads) = mpsc::unbounded_channel();
        runtime::spawn(run_rounds(leader_client.clone(), applied, reads));
        Self { queue, leader_client }
    }

    /// Returns once this replica has applied every write that was acknowledged before the call.
    pub(crate) async fn linearize(&self, timeout: Duration) -> Result<LogIndex, Error> {
        self.wait(timeout, true).await
    }

    /// Returns the index that a linearizable read on any replica must wait for. Only for the leader.
    pub(crate) async fn index(&self, timeout: Duration) -> Result<LogIndex, Error> {
        self.wait(timeout, false).await
    }

    async fn wait(&self, timeout: Duration, wait_applied: bool) -> Result<LogIndex, Error> {
        let begun = runtime::now();
        let (done, result) = oneshot::channel();
        let read = PendingRead { begun, deadline: begun + timeout, wait_applied, done };
        self.queue.send(read).map_err(|_| Error::ShutDown)?;
        match tokio::time::timeout_at(begun + timeout, result).await {
            Ok(result) => result.unwrap_or(Err(Error::ShutDown)),
            Err(_) => Err(self.leader_client.unavailable(begun, ErrorOutcome::NotApplied)),
        }
    }
}

/// Runs one round at a time on a fast network: a round costs as much as many reads, and concurrent ones would each
/// serve fewer.
async fn run_rounds(
    leader_client: Arc<LeaderClient>,
    applied: watch::Receiver<LogIndex>,
    mut reads: mpsc::UnboundedReceiver<PendingRead>,
) {
    let (overlap, mut waiting) = (Overlap::new(), Vec::new());
    while reads.recv_many(&mut waiting, usize::MAX).await > 0 {
        collect(&mut reads, &mut waiting).await;
        let serving = serve(leader_client.clone(), applied.clone(), std::mem::take(&mut waiting));
        overlap.run(leader_client.peers.timing(), serving).await;
    }
}

/// Repeats a round until each of the `waiting` reads has its index, or has failed.
async fn serve(
    leader_client: Arc<LeaderClient>,
    applied: watch::Receiver<LogIndex>,
    mut waiting: Vec<PendingRead>,
) {
    let counters = &leader_client.counters;
    let index = loop {
        counters.read_index_rounds.fetch_add(1, Ordering::Relaxed);
        match run_round(&leader_client).await {
            Ok(index) => break index,
            Err(RoundError::Fatal(error)) => {
                return waiting.into_iter().for_each(|read| read.finish(Err(error.clone())));
            }
            Err(RoundError::Retry) => fail_expired(&leader_client, &mut waiting),
        }
        if waiting.is_empty() {
            return;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    };
    counters.linearizable_reads.fetch_add(waiting.len() as u64, Ordering::Relaxed);
    let is_applied = *applied.borrow() >= index;
    for read in waiting.extract_if(.., |read| is_applied || !read.wait_applied) {
        read.finish(Ok(index));
    }
    if !waiting.is_empty() {
        runtime::spawn(finish_when_applied(leader_client, applied, waiting, index));
    }
}

/// Adds the reads of callers that are ready to run.
async fn collect(reads: &mut mpsc::UnboundedReceiver<PendingRead>, waiting: &mut Vec<PendingRead>) {
    for _ in 0..YIELDS_MAX {
        tokio::task::yield_now().await;
        if reads.is_empty() {
            return;
        }
        reads.recv_many(waiting, usize::MAX).await;
    }
}

/// Asks once for the index that reads must wait for.
async fn run_round(leader_client: &LeaderClient) -> Result<LogIndex, RoundError> {
    let leader = leader_client.leader().ok_or(RoundError::Retry)?;
    let deadline = leader_client.peers.timing().deadline(ROUND_DEADLINE);
    let given_up = tokio::time::timeout(deadline, leader_client.replaced(&leader));
    tokio::select! {
        biased;
        index = read_index(leader_client, &leader) => index,
        () = leader_client.peers.quorum_lost() => Err(RoundError::Retry),
        _ = given_up => Err(RoundError::Retry),
    }
}

/// Finishes reads once `index` is applied here.
async fn finish_when_applied(
    leader_client: Arc<LeaderClient>,
    mut applied: watch::Receiver<LogIndex>,
    mut waiting: Vec<PendingRead>,
    index: LogIndex,
) {
    while let Some(deadline) = waiting.iter().map(|read| read.deadline).min() {
        let caught_up = applied.wait_for(|applied| *applied >= index);
        let caught_up = matches!(tokio::time::timeout_at(deadline, caught_up).await, Ok(Ok(_)));
        if caught_up {
            waiting.drain(..).for_each(|read| read.finish(Ok(index)));
        } else {
            fail_expired(&leader_client, &mut waiting);
        }
    }
}

/// Fails the reads whose deadline has passed, or all of them when the quorum is lost.
fn fail_expired(leader_client: &LeaderClient, waiting: &mut Vec<PendingRead>) {
    let now = runtime::now();
    let lost = leader_client.peers.quorum().lost;
    for read in std::mem::take(waiting) {
        if lost || now >= read.deadline {
            let error = leader_client.unavailable(read.begun, ErrorOutcome::NotApplied);
            read.finish(Err(error));
        } else if !read.done.is_closed() {
            waiting.push(read);
        }
    }
}

async fn read_index(leader_client: &LeaderClient, leader: &Leader) -> Result<LogIndex, RoundError> {
    match leader {
        Leader::Here => confirm(leader_client).await,
        Leader::At(id, address) => {
            match leader_client.peers.ask(*id, address, &Request::ReadIndex, ROUND_DEADLINE).await {
                Ok(Reply::ReadIndex(index)) => Ok(LogIndex(index)),
                _ => Err(RoundError::Retry),
            }
        }
    }
}

/// Confirms with a quorum that this replica is the leader, and returns the index to wait for.
async fn confirm(leader_client: &LeaderClient) -> Result<LogIndex, RoundError> {
    match leader_client.confirm().await {
        Ok(Some((_, index))) => Ok(index),
        Ok(None) => Err(RoundError::Retry),
        Err(halted) => Err(RoundError::Fatal(halted)),
    }
}

impl PendingRead {
    fn finish(self, result: Result<LogIndex, Error>) {
        let _ = self.done.send(result);
    }
}
