//! `ReadIndex`: a read on any replica sees every write that was acknowledged before the read began.
//!
//! A round asks the leader for its commit index; the leader first confirms with a quorum that it is still the
//! leader. One round serves all reads that wait when it begins. Then this replica waits until it has applied
//! that index, and reads locally: the data never crosses the network.
//!
//! Reads have no timers of their own: whichever task holds them checks their deadlines while it waits.

use super::leader::{Leader, LeaderClient};
use super::peers::message::{Reply, Request};
use super::peers::timing::Overlap;
use crate::error::{Error, ErrorOutcome};
use crate::runtime;
use crate::types::LogIndex;
use std::iter::from_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, timeout};

/// How often a round lets other tasks run before it begins, as long as they add reads.
const YIELDS_MAX: usize = 4;
/// How long a round waits for the callers of the previous one.
const CALLERS_WAIT_MAX: Duration = Duration::from_millis(1);
/// How long a round may take on a fast network before it is repeated.
const ROUND_DEADLINE: Duration = Duration::from_millis(500);
/// The pause after a round that failed, and between two checks of the deadlines.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// Serves the linearizable reads of one replica.
pub(crate) struct ReadIndex {
    queue: mpsc::UnboundedSender<PendingRead>,
}

struct PendingRead {
    begun: Instant,
    deadline: Instant,
    /// Whether to wait until the index is applied here; otherwise only the index is needed.
    wait_applied: bool,
    done: oneshot::Sender<Result<(LogIndex, Receipt), Error>>,
}

/// A caller drops this when it takes its result.
type Receipt = watch::Receiver<()>;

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
        runtime::spawn(run_rounds(leader_client, applied, reads));
        Self { queue }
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
        result.await.unwrap_or(Err(Error::ShutDown)).map(|(index, _)| index)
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
    while !waiting.is_empty() || reads.recv_many(&mut waiting, usize::MAX).await > 0 {
        collect(&mut reads, &mut waiting).await;
        let (batch, receipts) = (std::mem::take(&mut waiting), watch::Sender::new(()));
        let serving = serve(leader_client.clone(), applied.clone(), batch, receipts.clone());
        let serving = overlap.run(leader_client.peers.timing(), serving);
        checking(pin!(serving), || {
            waiting.extend(from_fn(|| reads.try_recv().ok()));
            fail_expired(&leader_client, &mut waiting);
            true
        })
        .await;
        // Callers that have not taken their results may read again, and yielding does not reach those on the
        // host's runtime (64 tasks: a third more gets a second).
        let _ = timeout(CALLERS_WAIT_MAX, receipts.closed()).await;
    }
}

/// Waits for `future`, and calls `check` every [`RETRY_INTERVAL`]. Gives up when that returns `false`.
async fn checking<T>(
    mut future: impl Future<Output = T> + Unpin,
    mut check: impl FnMut() -> bool,
) -> Option<T> {
    loop {
        match timeout(RETRY_INTERVAL, &mut future).await {
            Ok(output) => return Some(output),
            Err(_) if check() => {}
            Err(_) => return None,
        }
    }
}

/// Repeats a round until each of the `waiting` reads has its index, or has failed.
async fn serve(
    leader_client: Arc<LeaderClient>,
    mut applied: watch::Receiver<LogIndex>,
    mut waiting: Vec<PendingRead>,
    receipts: watch::Sender<()>,
) {
    let counters = &leader_client.counters;
    let index = loop {
        counters.read_index_rounds.fetch_add(1, Ordering::Relaxed);
        let round = pin!(run_round(&leader_client));
        let round = checking(round, || fail_expired(&leader_client, &mut waiting));
        match round.await.unwrap_or(Err(RoundError::Retry)) {
            Ok(index) => break index,
            Err(RoundError::Fatal(error)) => {
                return waiting.into_iter().for_each(|read| read.finish(Err(error.clone())));
            }
            Err(RoundError::Retry) if fail_expired(&leader_client, &mut waiting) => {}
            Err(RoundError::Retry) => return,
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    };
    counters.linearizable_reads.fetch_add(waiting.len() as u64, Ordering::Relaxed);
    let is_applied = *applied.borrow() >= index;
    for read in waiting.extract_if(.., |read| is_applied || !read.wait_applied) {
        read.finish(Ok((index, receipts.subscribe())));
    }
    if !waiting.is_empty() {
        runtime::spawn(async move {
            let applying =
                pin!(async { applied.wait_for(|applied| *applied >= index).await.is_ok() });
            let applying = checking(applying, || fail_expired(&leader_client, &mut waiting));
            if applying.await == Some(true) {
                for read in waiting {
                    read.finish(Ok((index, receipts.subscribe())));
                }
            }
        });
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
    let given_up = timeout(deadline, leader_client.replaced(&leader));
    tokio::select! {
        biased;
        index = read_index(leader_client, &leader) => index,
        () = leader_client.peers.quorum_lost() => Err(RoundError::Retry),
        _ = given_up => Err(RoundError::Retry),
    }
}

/// Fails the reads whose deadline has passed, or all of them when the quorum is lost. Returns whether any are left.
fn fail_expired(leader_client: &LeaderClient, waiting: &mut Vec<PendingRead>) -> bool {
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
    !waiting.is_empty()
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
    fn finish(self, result: Result<(LogIndex, Receipt), Error>) {
        let _ = self.done.send(result);
    }
}
