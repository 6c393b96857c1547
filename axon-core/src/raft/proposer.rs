//! Sends commands from any replica to the leader's log, in batches.
//!
//! One task takes all waiting commands as one batch: into the local log if this replica is the leader,
//! otherwise in one frame to the leader. While [`BATCHES_IN_FLIGHT_MAX`] batches are in flight, the next
//! batch grows. A command without an outcome is sent again until its deadline; its request id makes
//! sure that it is applied only once.
//!
//! Invariant: every caller gets its result, at its deadline at the latest.

use super::leader::{Leader, LeaderClient};
use super::peers::message::{self, BatchTraces, Proposed};
use super::peers::timing::Overlap;
use crate::error::{Error, ErrorOutcome, TransportError};
use crate::limiter::Permit;
use crate::machine::commands::Outcome;
use crate::runtime;
use crate::runtime::codec;
use crate::runtime::trace::Trace;
use crate::sizes::Sizes;
use bytes::Bytes;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::Instant;

/// Commands in one batch.
const BATCH_COMMANDS_MAX: usize = message::FORWARDED_MAX;
/// Batches in flight on a fast network. With more, batches are smaller and cost more; with fewer, the next batch waits for a
/// round trip that it could share.
const BATCHES_IN_FLIGHT_MAX: usize = 4;
/// The pause before a command that found no leader is sent again.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// How long a batch counts as in flight although its callers have given up. Otherwise short timeouts would let
/// any number of commands into the log.
const ABANDONED_AFTER: Duration = Duration::from_secs(5);
/// How long a caller should wait after [`Error::Overloaded`].
const OVERLOAD_RETRY: Duration = Duration::from_millis(100);

/// Sends commands to the leader, whichever replica that is.
pub(crate) struct Proposer {
    queue: mpsc::UnboundedSender<PendingCommand>,
    /// One permit per byte of commands in flight.
    bytes: Arc<Semaphore>,
    bytes_max: usize,
    leader_client: Arc<LeaderClient>,
}

/// A command without a result yet, and its caller.
struct PendingCommand {
    command: Bytes,
    begun: Instant,
    deadline: Instant,
    /// Whether an earlier attempt may have reached a log.
    attempted: bool,
    /// `None` once the caller has its result.
    done: Option<oneshot::Sender<Result<Outcome, Error>>>,
    trace: Option<Trace>,
    _bytes: OwnedSemaphorePermit,
    _admission: Option<Arc<Permit>>,
}

impl Proposer {
    /// Starts the proposer, which limits commands in flight to `inflight_bytes_max`.
    pub(crate) fn start(leader_client: Arc<LeaderClient>, inflight_bytes_max: usize) -> Self {
        let (queue, pending) = mpsc::unbounded_channel();
        runtime::spawn(dispatch(leader_client.clone(), pending));
        let bytes = Arc::new(Semaphore::new(inflight_bytes_max));
        Self { queue, bytes, bytes_max: inflight_bytes_max, leader_client }
    }

    /// Counts the commands in flight: the permit of each holds a reference.
    pub(crate) fn pending(&self) -> usize {
        Arc::strong_count(&self.bytes) - 1
    }

    /// Waits until no command is in flight.
    pub(crate) async fn idle(&self) {
        while self.bytes.available_permits() < self.bytes_max {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Proposes an encoded command and returns its outcome.
    ///
    /// Not cancel safe: the command may still be applied after this future is dropped.
    pub(crate) async fn propose(
        &self,
        command: Bytes,
        admission: Option<Arc<Permit>>,
        timeout: Duration,
        trace: Option<Trace>,
    ) -> Result<Outcome, Error> {
        let weight = command.len().max(256) as u32;
        let permit = self
            .bytes
            .clone()
            .try_acquire_many_owned(weight)
            .map_err(|_| Error::Overloaded { retry_after: OVERLOAD_RETRY })?;
        self.leader_client.counters.proposals.fetch_add(1, Ordering::Relaxed);
        let begun = runtime::now();
        let (done, result) = oneshot::channel();
        let pending = PendingCommand {
            command,
            begun,
            deadline: begun + timeout,
            attempted: false,
            done: Some(done),
            trace,
            _bytes: permit,
            _admission: admission,
        };
        self.queue.send(pending).map_err(|_| Error::ShutDown)?;
        let result = result.await.unwrap_or(Err(Error::ShutDown));
        if result.is_err() {
            self.leader_client.counters.failed_proposals.fetch_add(1, Ordering::Relaxed);
        }
        result
    }
}

/// Sends batches, and collects the commands that must be sent again.
async fn dispatch(
    leader_client: Arc<LeaderClient>,
    mut queue: mpsc::UnboundedReceiver<PendingCommand>,
) {
    let (retry_sender, mut retries) = mpsc::unbounded_channel::<PendingCommand>();
    // Commands that wait for the next tick before they are sent again.
    let mut parked: VecDeque<PendingCommand> = VecDeque::new();
    // Commands for the next batch.
    let mut next = Vec::new();
    let slots = Arc::new(Semaphore::new(BATCHES_IN_FLIGHT_MAX));
    let overlap = Overlap::new();
    let mut retry = tokio::time::interval(RETRY_INTERVAL);
    retry.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        let below_limit = slots.available_permits() > 0;
        let may_send = below_limit && parked.is_empty();
        tokio::select! {
            biased;
            Some(pending) = retries.recv() => {
                parked.push_back(pending);
                continue;
            }
            // Commands that waited for a batch to finish are sent immediately, not at the next tick.
            () = std::future::ready(()), if may_send && !next.is_empty() => {
                drain(&mut queue, &mut next);
            }
            received = queue.recv_many(&mut next, BATCH_COMMANDS_MAX), if may_send => {
                if received == 0 {
                    return;
                }
                // The runtime runs a woken task right after the task that woke it, before other callers that
                // are ready. Yielding lets those share the batch (16 clients: 14 % more puts a second; 64
                // clients: 9 %).
                tokio::task::yield_now().await;
                drain(&mut queue, &mut next);
            }
            _ = slots.acquire(), if !below_limit => continue,
            _ = retry.tick(), if !below_limit || !parked.is_empty() => {
                // The oldest commands go first.
                let newer = std::mem::take(&mut next);
                next.extend(parked.drain(..).chain(newer));
                drain(&mut queue, &mut next);
            }
        }
        fail_expired(&leader_client, &mut next);
        if !below_limit || next.is_empty() {
            continue;
        }
        let Some(leader) = leader_client.leader() else {
            parked.extend(next.drain(..));
            continue;
        };
        for batch in batches(std::mem::take(&mut next)) {
            let Ok(slot) = slots.clone().try_acquire_owned() else {
                next.extend(batch);
                continue;
            };
            let (peers, overlap) = (leader_client.peers.clone(), overlap.clone());
            let (leader_client, retry) = (leader_client.clone(), retry_sender.clone());
            let sending = BatchSender { leader_client, retry }.send(leader.clone(), batch);
            runtime::spawn(async move {
                overlap.run(peers.timing(), sending).await;
                drop(slot);
            });
        }
    }
}

/// Moves all commands from the queue to `next`.
fn drain(queue: &mut mpsc::UnboundedReceiver<PendingCommand>, next: &mut Vec<PendingCommand>) {
    while let Ok(pending) = queue.try_recv() {
        next.push(pending);
    }
}

fn batches(commands: Vec<PendingCommand>) -> Vec<Vec<PendingCommand>> {
    let mut batches: Vec<Vec<PendingCommand>> = Vec::new();
    let bytes_max = Sizes::current().batch_bytes;
    let mut bytes = 0;

    for pending in commands {
        bytes += pending.command.len();
        match batches.last_mut() {
            Some(batch) if bytes <= bytes_max && batch.len() < BATCH_COMMANDS_MAX => {
                batch.push(pending);
            }
            _ => {
                bytes = pending.command.len();
                batches.push(vec![pending]);
            }
        }
    }
    batches
}

/// Removes the commands that must not be sent any more, and fails them: those past their deadline, those
/// whose caller is gone, and all of them without a quorum. Otherwise a command might be committed long
/// after its caller received an error.
fn fail_expired(leader_client: &LeaderClient, commands: &mut Vec<PendingCommand>) {
    if commands.is_empty() {
        return;
    }
    let (now, lost) = (runtime::now(), leader_client.peers.quorum().lost);
    commands.retain_mut(|pending| {
        let expired = lost || now >= pending.deadline || pending.is_abandoned();
        if expired {
            pending.finish(Err(leader_client.unavailable(pending.begun, pending.outcome())));
        }
        !expired
    });
}

impl PendingCommand {
    fn outcome(&self) -> ErrorOutcome {
        if self.attempted { ErrorOutcome::Unknown } else { ErrorOutcome::NotApplied }
    }

    fn finish(&mut self, result: Result<Outcome, Error>) {
        if let Some(done) = self.done.take() {
            let _ = done.send(result);
        }
    }

    /// Reports whether no caller waits for the result any more.
    fn is_abandoned(&self) -> bool {
        self.done.as_ref().is_none_or(oneshot::Sender::is_closed)
    }
}

/// Sends one batch.
struct BatchSender {
    leader_client: Arc<LeaderClient>,
    retry: mpsc::UnboundedSender<PendingCommand>,
}

impl BatchSender {
    async fn send(self, leader: Leader, mut batch: Vec<PendingCommand>) {
        tracing::trace!(target: "axon_steps", commands = batch.len(), "batch formed");
        assert!(batch.len() <= BATCH_COMMANDS_MAX, "the leader would reject so many commands");
        let deadlines = batch.iter().map(|pending| pending.deadline);
        let deadline = deadlines.fold(runtime::now() + ABANDONED_AFTER, Instant::max);

        let commands: Vec<Bytes> = batch.iter().map(|pending| pending.command.clone()).collect();
        let traces = batch.iter().enumerate();
        let traces =
            traces.filter_map(|(position, pending)| Some((position, pending.trace.clone()?)));
        let mut attempt =
            std::pin::pin!(self.attempt(&leader, commands, traces.collect(), deadline));

        let results = loop {
            let open = batch.iter().filter(|pending| pending.done.is_some());
            let next_deadline = open.map(|pending| pending.deadline).min();
            if next_deadline.is_none() && runtime::now() >= deadline {
                return;
            }

            tokio::select! {
                biased;
                results = &mut attempt => break results,
                // Nothing can be committed now, but what was sent may still be committed later.
                () = self.leader_client.peers.quorum_lost() => break Err(true),
                // A leader that is cut off never answers.
                () = self.leader_client.replaced(&leader), if leader != Leader::Here => {
                    break Err(true);
                }
                () = tokio::time::sleep_until(next_deadline.unwrap_or(deadline)) => self.expire(&mut batch),
            }
        };

        let results = match results {
            Ok(results) => results,
            Err(true) => vec![Proposed::Unknown; batch.len()],
            Err(false) => vec![Proposed::NotLeader; batch.len()],
        };
        tracing::trace!(target: "axon_steps", "batch answered");
        assert_eq!(results.len(), batch.len(), "not one result for each command");
        let mut again = Vec::new();
        for (mut pending, result) in batch.drain(..).zip(results) {
            match result {
                // The session may have had the outcome of an earlier attempt.
                Proposed::Done(Outcome::Expired) if pending.attempted => {
                    pending.finish(Err(Error::RequestExpired));
                }
                Proposed::Done(outcome) => pending.finish(Ok(outcome)),
                Proposed::Refused(reason) if !pending.attempted => {
                    pending.finish(Err(Error::Refused { reason }));
                }
                Proposed::DiskFull if !pending.attempted => pending.finish(Err(Error::DiskFull)),
                // A rejection says nothing about an earlier attempt. Only its session, which goes
                // through the log, can tell whether that was applied.
                Proposed::NotLeader
                | Proposed::Deferred
                | Proposed::Refused(_)
                | Proposed::DiskFull => again.push(pending),
                Proposed::Unknown => {
                    pending.attempted = true;
                    again.push(pending);
                }
                Proposed::Stopped => {
                    pending.attempted = true;
                    match self.leader_client.fatal() {
                        Some(error) => pending.finish(Err(error)),
                        None => again.push(pending),
                    }
                }
            }
        }
        fail_expired(&self.leader_client, &mut again);
        for pending in again {
            // Fails only after the replica has stopped.
            let _ = self.retry.send(pending);
        }
    }

    /// Fails the commands whose deadline passes while the batch is in flight.
    fn expire(&self, batch: &mut [PendingCommand]) {
        let now = runtime::now();
        for pending in batch.iter_mut().filter(|pending| pending.deadline <= now) {
            pending.attempted = true;
            let error = self.leader_client.unavailable(pending.begun, pending.outcome());
            pending.finish(Err(error));
        }
    }

    /// Sends the commands once. Returns `Err(attempted)` when there is no result for any of them.
    async fn attempt(
        &self,
        leader: &Leader,
        commands: Vec<Bytes>,
        traces: BatchTraces,
        deadline: Instant,
    ) -> Result<Vec<Proposed>, bool> {
        match leader {
            Leader::Here => Ok(self.leader_client.write_local(commands).await),
            Leader::At(id, address) => {
                let forwarded = &self.leader_client.counters.forwarded_out;
                forwarded.fetch_add(commands.len() as u64, Ordering::Relaxed);
                let frame = message::encode_forward(commands.iter(), &traces);
                let left = deadline.saturating_duration_since(runtime::now());
                let peers = &self.leader_client.peers;
                let reply = peers.client(*id, address).request(frame, left).await;
                peers.record_forward(*id, &reply);

                let reply = reply.map_err(|error| {
                    !matches!(
                        error,
                        TransportError::Unreachable { .. } | TransportError::Refused { .. }
                    )
                })?;
                let results: Vec<Proposed> = codec::decode(&reply).map_err(|_| true)?;
                if results.len() == commands.len() { Ok(results) } else { Err(true) }
            }
        }
    }
}
