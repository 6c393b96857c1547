//! `ReadIndex`: a read on any replica sees every write that was acknowledged before the read began.
//!
//! A round asks the leader for its commit index, and the leader first confirms with a quorum that
//! it still leads ([`confirm`]). One round serves all reads that wait when it begins. Then this
//! replica waits until it has applied that index, and reads locally: the data never crosses
//! the network.
//!
//! Reads have no timers of their own: the task that holds them checks their deadlines as it waits.

use super::confirm;
use super::peers::message::{PeerReply, PeerRequest};
use super::peers::timing::Overlap;
use super::reader::{LeaderLocation, RaftReader};
use crate::deadlines::CONFIRM_DEADLINE;
use crate::error::{Error, ErrorOutcome};
use crate::machine::metadata::VERSION_2;
use crate::runtime;
use crate::status::ReplicaCounters;
use crate::types::LogIndex;
use std::ops::ControlFlow;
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
/// The pause after a round that failed, and between two checks of the deadlines.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// Serves the linearizable reads of one replica.
#[derive(Clone)]
pub(crate) struct ReadIndex {
    queue: mpsc::UnboundedSender<PendingRead>,
}

struct PendingRead {
    begun: Instant,
    deadline: Instant,
    wait_for: WaitFor,
    done: oneshot::Sender<Result<(LogIndex, Receipt), Error>>,
}

/// What a read waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WaitFor {
    /// Only the read index.
    Index,
    /// The read index, and then until this replica has applied it.
    Apply,
}

/// A caller drops this when it takes its result, which tells [`run_rounds`] that it has resumed.
type Receipt = watch::Receiver<()>;

/// Why a round returned no index.
enum RoundError {
    Retry,
    Fatal(Error),
}

impl ReadIndex {
    /// Returns the handle, and the task that serves its reads.
    pub(crate) fn new(
        raft: Arc<RaftReader>,
        counters: Arc<ReplicaCounters>,
    ) -> (Self, impl Future<Output = ()>) {
        let (queue, reads) = mpsc::unbounded_channel();
        (Self { queue }, run_rounds(raft, counters, reads))
    }

    /// Returns once this replica has applied every write that was acknowledged before the call.
    pub(crate) async fn linearize(&self, timeout: Duration) -> Result<LogIndex, Error> {
        self.wait(timeout, WaitFor::Apply).await
    }

    /// Returns the index that a linearizable read on any replica must wait for. For the leader.
    pub(super) async fn index(&self, timeout: Duration) -> Result<LogIndex, Error> {
        self.wait(timeout, WaitFor::Index).await
    }

    async fn wait(&self, timeout: Duration, wait_for: WaitFor) -> Result<LogIndex, Error> {
        let begun = runtime::now();
        let (done, result) = oneshot::channel();
        let read = PendingRead { begun, deadline: begun + timeout, wait_for, done };
        self.queue.send(read).map_err(|_| Error::ShutDown)?;

        let (index, _receipt) = result.await.unwrap_or(Err(Error::ShutDown))?;
        Ok(index)
    }
}

/// Serves the queued reads in rounds. On a fast network only one round runs at a time: a round
/// costs as much as many reads, and concurrent rounds would each serve fewer.
async fn run_rounds(
    raft: Arc<RaftReader>,
    counters: Arc<ReplicaCounters>,
    mut queue: mpsc::UnboundedReceiver<PendingRead>,
) {
    let overlap = Overlap::new();
    let mut waiting = Vec::new();
    // Whether the last round had several reads. A lone caller has nobody to wait for.
    let mut has_several_callers = false;

    // Wait for a read, unless some have arrived during the previous round.
    while !waiting.is_empty() || queue.recv_many(&mut waiting, usize::MAX).await > 0 {
        if has_several_callers {
            collect_ready(&mut queue, &mut waiting).await;
        }
        has_several_callers = waiting.len() > 1;
        let batch = std::mem::take(&mut waiting);

        // Each result comes with a `Receipt`. The channel is closed once all of them are dropped.
        let receipts = watch::Sender::new(());
        let serving = serve(raft.clone(), counters.clone(), batch, receipts.clone());
        let serving = overlap.run(raft.peers.timing(), serving);

        // Reads that arrive now need the next round, but their deadlines already run.
        with_checks(pin!(serving), || {
            while let Ok(read) = queue.try_recv() {
                waiting.push(read);
            }
            fail_expired(&raft, &mut waiting);
            ControlFlow::Continue(())
        })
        .await;

        // The callers may read again as soon as they have their results, and yielding does not
        // reach those on the host's runtime. With 64 tasks, this wait gives a third more gets.
        if has_several_callers {
            let _ = timeout(CALLERS_WAIT_MAX, receipts.closed()).await;
        }
    }
}

/// Lets callers that are ready to run add their reads to `waiting`.
async fn collect_ready(
    queue: &mut mpsc::UnboundedReceiver<PendingRead>,
    waiting: &mut Vec<PendingRead>,
) {
    for _ in 0..YIELDS_MAX {
        tokio::task::yield_now().await;
        if queue.is_empty() {
            return;
        }
        queue.recv_many(waiting, usize::MAX).await;
    }
}

/// Gets one read index for all `reads`, and completes them.
async fn serve(
    raft: Arc<RaftReader>,
    counters: Arc<ReplicaCounters>,
    mut reads: Vec<PendingRead>,
    receipts: watch::Sender<()>,
) {
    let Some(index) = retry_rounds(&raft, &counters, &mut reads).await else { return };
    counters.linearizable_reads.fetch_add(reads.len() as u64, Ordering::Relaxed);

    let applied = raft.state.applied();
    let is_applied = *applied.borrow() >= index;
    for read in reads.extract_if(.., |read| is_applied || read.wait_for == WaitFor::Index) {
        read.finish(Ok((index, receipts.subscribe())));
    }
    if reads.is_empty() {
        return;
    }

    // The other reads wait for apply in a task, so that they do not hold up the next round.
    runtime::spawn(finish_when_applied(raft, applied, index, reads, receipts));
}

/// Completes `reads` once this replica has applied `index`, unless they expire first.
async fn finish_when_applied(
    raft: Arc<RaftReader>,
    mut applied: watch::Receiver<LogIndex>,
    index: LogIndex,
    mut reads: Vec<PendingRead>,
    receipts: watch::Sender<()>,
) {
    let applying = pin!(async { applied.wait_for(|applied| *applied >= index).await.is_ok() });
    let Some(is_applied) = with_checks(applying, || expire(&raft, &mut reads)).await else {
        return;
    };

    // The wait fails only if the replica has stopped. Dropping the reads tells their callers so.
    if is_applied {
        for read in reads {
            read.finish(Ok((index, receipts.subscribe())));
        }
    }
}

/// Runs rounds until one returns an index. Returns `None` once all `reads` have failed.
async fn retry_rounds(
    raft: &RaftReader,
    counters: &ReplicaCounters,
    reads: &mut Vec<PendingRead>,
) -> Option<LogIndex> {
    loop {
        counters.read_index_rounds.fetch_add(1, Ordering::Relaxed);
        let round = pin!(run_round(raft));

        match with_checks(round, || expire(raft, reads)).await? {
            Ok(index) => return Some(index),
            Err(RoundError::Retry) => fail_expired(raft, reads),
            Err(RoundError::Fatal(error)) => {
                for read in reads.drain(..) {
                    read.finish(Err(error.clone()));
                }
            }
        }

        if reads.is_empty() {
            return None;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Asks the leader once for the read index. Gives up if the leader is slow or has been replaced.
async fn run_round(raft: &RaftReader) -> Result<LogIndex, RoundError> {
    let leader = raft.leader_location().ok_or(RoundError::Retry)?;
    let deadline = raft.peers.deadline(CONFIRM_DEADLINE);
    let slow_or_replaced = timeout(deadline, raft.wait_until_replaced(&leader));

    tokio::select! {
        biased;
        index = ask_leader(raft, &leader) => index,
        () = raft.peers.quorum_lost() => Err(RoundError::Retry),
        _ = slow_or_replaced => Err(RoundError::Retry),
    }
}

async fn ask_leader(raft: &RaftReader, leader: &LeaderLocation) -> Result<LogIndex, RoundError> {
    match leader {
        LeaderLocation::Here => {
            let confirmed = confirm::read_index(raft).await.map_err(RoundError::Fatal)?;
            confirmed.ok_or(RoundError::Retry)
        }
        LeaderLocation::At(id, address) => {
            if raft.peers.rollbacks().has_other_history(*id) {
                return Err(RoundError::Retry);
            }

            let history = raft.log.history();
            let request = if raft.state.cluster_version() >= VERSION_2 {
                PeerRequest::ReadIndexInTerm(history.promised_term)
            } else {
                PeerRequest::ReadIndex
            };

            match raft.peers.ask(*id, address, &request, CONFIRM_DEADLINE).await {
                Ok(PeerReply::ReadIndex(index)) if history.accepts_read_index(index) => {
                    Ok(LogIndex(index))
                }
                _ => Err(RoundError::Retry),
            }
        }
    }
}

/// Waits for `future`, and calls `check` every [`RETRY_INTERVAL`]. Returns `None` if that breaks.
async fn with_checks<T>(
    mut future: impl Future<Output = T> + Unpin,
    mut check: impl FnMut() -> ControlFlow<()>,
) -> Option<T> {
    loop {
        if let Ok(output) = timeout(RETRY_INTERVAL, &mut future).await {
            return Some(output);
        }
        if check().is_break() {
            return None;
        }
    }
}

/// A check for [`with_checks`]: fails the expired `reads`, and breaks when none is left.
fn expire(raft: &RaftReader, reads: &mut Vec<PendingRead>) -> ControlFlow<()> {
    fail_expired(raft, reads);
    if reads.is_empty() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
}

/// Fails the reads whose deadline has passed, or all of them if the quorum is lost. Also drops
/// those whose caller is gone.
fn fail_expired(raft: &RaftReader, reads: &mut Vec<PendingRead>) {
    let now = runtime::now();
    let is_quorum_lost = raft.peers.quorum().lost;

    for read in std::mem::take(reads) {
        if is_quorum_lost || now >= read.deadline {
            let error = raft.unavailable(read.begun, ErrorOutcome::NotApplied);
            read.finish(Err(error));
        } else if !read.done.is_closed() {
            reads.push(read);
        }
    }
}

impl PendingRead {
    fn finish(self, result: Result<(LogIndex, Receipt), Error>) {
        let _ = self.done.send(result);
    }
}
