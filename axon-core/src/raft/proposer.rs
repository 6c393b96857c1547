//! Sends commands from any replica to the leader's log, in batches.
//!
//! One task takes all waiting commands as one batch. If this replica is the leader, the batch goes
//! into the local log; otherwise it is forwarded to the leader in one frame. While
//! [`BATCHES_IN_FLIGHT_MAX`] batches are in flight, the next batch grows. A command without an
//! outcome is retried until its deadline. Its request id ensures that it is applied only once.
//!
//! Invariant: every caller gets its result, at its deadline at the latest.

use super::leader_writer::LeaderWriter;
use super::peers::message::{self, BatchReply, BatchTraces, Proposed};
use super::peers::timing::Overlap;
use super::reader::{LeaderLocation, RaftReader};
use crate::admission::AdmissionPermit;
use crate::error::{Error, ErrorOutcome, TransportError};
use crate::machine::commands::Outcome;
use crate::runtime;
use crate::runtime::codec;
use crate::runtime::trace::Trace;
use crate::sizes::Sizes;
use crate::status::ReplicaCounters;
use crate::status::write_timer::{WritePhase, WriteTimer};
use bytes::Bytes;
use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};
use tokio::time::Instant;

/// The most commands in one batch.
const BATCH_COMMANDS_MAX: usize = message::FORWARDED_MAX;
/// The most batches in flight on a fast network. With more, batches are smaller and cost more; with
/// fewer, the next batch waits for a round trip that it could share.
const BATCHES_IN_FLIGHT_MAX: usize = 4;
/// The pause before a command that found no leader is sent again.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// How long a batch counts as in flight although its callers have given up. Otherwise short
/// timeouts would let any number of commands into the log.
const ABANDONED_AFTER: Duration = Duration::from_secs(5);

/// Sends commands to the leader, whichever replica that is.
pub(crate) struct Proposer {
    /// Bounded by admission control. The replica's own tasks bypass that, but each of them proposes
    /// one command at a time.
    queue: mpsc::UnboundedSender<PendingCommand>,
    /// Has one receiver for each command in flight.
    in_flight: watch::Sender<()>,
    counters: Arc<ReplicaCounters>,
}

/// What a client's write holds until its command has ended, even if the caller is gone.
pub(crate) struct Admitted {
    _permit: AdmissionPermit,
    pub(crate) timer: Arc<WriteTimer>,
}

impl Admitted {
    pub(crate) fn new(permit: AdmissionPermit, timer: Arc<WriteTimer>) -> Arc<Self> {
        Arc::new(Self { _permit: permit, timer })
    }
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
    /// `None` for a command of the replica's own tasks.
    admitted: Option<Arc<Admitted>>,
    _in_flight: watch::Receiver<()>,
}

impl Proposer {
    /// Returns the proposer, and the task that sends its commands.
    pub(crate) fn new(writer: Arc<LeaderWriter>) -> (Self, impl Future<Output = ()>) {
        let (queue, pending) = mpsc::unbounded_channel();
        let counters = writer.counters.clone();
        (Self { queue, in_flight: watch::Sender::new(()), counters }, dispatch(writer, pending))
    }

    /// Returns the number of commands in flight.
    pub(crate) fn pending(&self) -> usize {
        self.in_flight.receiver_count()
    }

    /// Waits until no command is in flight.
    pub(crate) async fn idle(&self) {
        self.in_flight.closed().await;
    }

    /// Proposes an encoded command and returns its outcome.
    ///
    /// Not cancel safe: the command may still be applied after this future is dropped.
    pub(crate) async fn propose(
        &self,
        command: Bytes,
        admitted: Option<Arc<Admitted>>,
        timeout: Duration,
        trace: Option<Trace>,
    ) -> Result<Outcome, Error> {
        self.counters.proposals.fetch_add(1, Ordering::Relaxed);

        let begun = runtime::now();
        let (done, result) = oneshot::channel();
        let pending = PendingCommand {
            command,
            begun,
            deadline: begun + timeout,
            attempted: false,
            done: Some(done),
            trace,
            admitted,
            _in_flight: self.in_flight.subscribe(),
        };
        pending.enter(WritePhase::Batch, begun);
        self.queue.send(pending).map_err(|_| Error::ShutDown)?;

        let result = result.await.unwrap_or(Err(Error::ShutDown));
        if result.is_err() {
            self.counters.failed_proposals.fetch_add(1, Ordering::Relaxed);
        }
        result
    }
}

/// Sends queued commands and retries in batches, until the replica stops. A batch needs one of
/// [`BATCHES_IN_FLIGHT_MAX`] slots to start.
async fn dispatch(writer: Arc<LeaderWriter>, mut queue: mpsc::UnboundedReceiver<PendingCommand>) {
    let raft = writer.raft.clone();
    let (retry_sender, mut retries) = mpsc::unbounded_channel();
    let sender = BatchSender { writer, retry: retry_sender };
    let slots = Arc::new(Semaphore::new(BATCHES_IN_FLIGHT_MAX));
    let overlap = Overlap::new();
    let mut retry_timer = tokio::time::interval(RETRY_INTERVAL);
    retry_timer.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);

    // Commands that wait for the retry timer, and commands for the next batch.
    let mut parked: VecDeque<PendingCommand> = VecDeque::new();
    let mut next = Vec::new();
    // Whether the last batch had several commands. A lone caller has nobody to wait for.
    let mut has_several_callers = false;

    loop {
        // New commands must not overtake parked ones.
        let has_slot = slots.available_permits() > 0;
        let may_send = has_slot && parked.is_empty();

        tokio::select! {
            biased;
            Some(pending) = retries.recv() => {
                parked.push_back(pending);
                continue;
            }
            // Commands that only waited for a slot are sent at once.
            () = std::future::ready(()), if may_send && !next.is_empty() => {}
            received = queue.recv_many(&mut next, BATCH_COMMANDS_MAX), if may_send => {
                if received == 0 {
                    return;
                }
                // tokio runs a woken task right after the task that woke it, before other callers
                // that are ready. Yielding lets those share the batch, which gives 14 % more puts
                // a second with 16 clients, and 9 % more with 64.
                if has_several_callers {
                    tokio::task::yield_now().await;
                }
            }
            _ = slots.acquire(), if !has_slot => continue,
            // The timer also runs while all slots are taken, so that waiting commands expire.
            _ = retry_timer.tick(), if !has_slot || !parked.is_empty() => {
                let newer = std::mem::take(&mut next);
                next.extend(parked.drain(..).chain(newer));
            }
        }

        while let Ok(pending) = queue.try_recv() {
            next.push(pending);
        }
        fail_expired(&raft, &mut next);

        // On the leader it is known what holds up the batches in flight, and so these commands.
        if !has_slot && raft.is_leader() {
            enter_phase(&next, raft.log.oldest_unapplied_phase());
        }
        if !has_slot || next.is_empty() {
            continue;
        }

        let Some(leader) = raft.leader_location() else {
            enter_phase(&next, WritePhase::Leader);
            parked.extend(next.drain(..));
            continue;
        };

        has_several_callers = next.len() > 1;

        // The batches that get no slot stay in `next`.
        for batch in split_into_batches(std::mem::take(&mut next)) {
            match slots.clone().try_acquire_owned() {
                Ok(slot) => sender.clone().spawn(leader.clone(), batch, slot, overlap.clone()),
                Err(_) => next.extend(batch),
            }
        }
    }
}

/// Splits `commands` into batches that the leader accepts. A very large command is sent alone.
fn split_into_batches(commands: Vec<PendingCommand>) -> Vec<Vec<PendingCommand>> {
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

/// Removes and fails the commands that must not be sent any more: those past their deadline, those
/// whose caller is gone, and all of them if the quorum is lost. Otherwise a command might be
/// committed long after its caller received an error.
fn fail_expired(raft: &RaftReader, commands: &mut Vec<PendingCommand>) {
    if commands.is_empty() {
        return;
    }

    let now = runtime::now();
    let is_quorum_lost = raft.peers.quorum().lost;
    commands.retain_mut(|pending| {
        let is_expired = is_quorum_lost || now >= pending.deadline || pending.is_abandoned();
        if is_expired {
            pending.fail(raft);
        }
        !is_expired
    });
}

fn enter_phase(commands: &[PendingCommand], phase: WritePhase) {
    let now = runtime::now();
    for pending in commands {
        pending.enter(phase, now);
    }
}

impl PendingCommand {
    fn enter(&self, phase: WritePhase, now: Instant) {
        if let Some(admitted) = &self.admitted {
            admitted.timer.enter(phase, now);
        }
    }

    /// Tells the caller why the command was not served, and whether it may still be applied.
    fn fail(&mut self, raft: &RaftReader) {
        let outcome = if self.attempted { ErrorOutcome::Unknown } else { ErrorOutcome::NotApplied };
        self.finish(Err(raft.unavailable(self.begun, outcome)));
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

/// Why an attempt to send a batch has no results.
enum AttemptError {
    /// The batch did not reach the leader.
    NotDelivered,
    /// The batch may be in the leader's log.
    OutcomeUnknown,
}

/// Sends one batch, and hands the commands that need a retry back to [`dispatch`].
#[derive(Clone)]
struct BatchSender {
    writer: Arc<LeaderWriter>,
    retry: mpsc::UnboundedSender<PendingCommand>,
}

impl BatchSender {
    /// Sends `batch` in a task, which holds `slot` until the next batch may start.
    fn spawn(
        self,
        leader: LeaderLocation,
        batch: Vec<PendingCommand>,
        slot: OwnedSemaphorePermit,
        overlap: Overlap,
    ) {
        let peers = self.writer.raft.peers.clone();
        let sending = self.send(leader, batch);
        runtime::spawn(async move {
            overlap.run(peers.timing(), sending).await;
            drop(slot);
        });
    }

    async fn send(self, leader: LeaderLocation, mut batch: Vec<PendingCommand>) {
        tracing::trace!(target: "axon_phases", commands = batch.len(), "batch formed");
        assert!(batch.len() <= BATCH_COMMANDS_MAX, "the leader would reject so many commands");

        // This phase gets the time that the leader doesn't account for.
        let phase =
            if leader == LeaderLocation::Here { WritePhase::Batch } else { WritePhase::Forward };
        enter_phase(&batch, phase);

        let begun = runtime::now();
        let reply = self.attempt(&leader, &mut batch).await;
        let now = runtime::now();
        let BatchReply { results, phases } = reply.unwrap_or_else(|error| {
            let result = match error {
                AttemptError::NotDelivered => Proposed::NotLeader,
                AttemptError::OutcomeUnknown => Proposed::Unknown,
            };
            let phase = self.writer.raft.stalled_phase(&leader);
            BatchReply { results: vec![result; batch.len()], phases: vec![(phase, now - begun)] }
        });
        tracing::trace!(target: "axon_phases", "batch answered");
        assert_eq!(results.len(), batch.len(), "not one result for each command");

        let mut retries = Vec::new();
        for (mut pending, result) in batch.into_iter().zip(results) {
            if matches!(result, Proposed::Unknown | Proposed::Stopped) {
                pending.attempted = true;
            }
            if let Some(admitted) = &pending.admitted {
                admitted.timer.end_attempt(&phases, now);
            }

            let retry_phase = match result {
                Proposed::Deferred | Proposed::DiskFull => WritePhase::DiskSpace,
                _ => WritePhase::Leader,
            };
            if let Some(result) = self.final_result(&pending, result) {
                pending.finish(result);
            } else {
                pending.enter(retry_phase, now);
                retries.push(pending);
            }
        }

        fail_expired(&self.writer.raft, &mut retries);
        for pending in retries {
            // Fails only after the replica has stopped.
            let _ = self.retry.send(pending);
        }
    }

    /// Sends `batch` once and waits for its results. Meanwhile, fails each command at its deadline.
    async fn attempt(
        &self,
        leader: &LeaderLocation,
        batch: &mut [PendingCommand],
    ) -> Result<BatchReply, AttemptError> {
        // The batch is in flight until its last deadline, and at least for `ABANDONED_AFTER`.
        let deadlines = batch.iter().map(|pending| pending.deadline);
        let batch_deadline = deadlines.fold(runtime::now() + ABANDONED_AFTER, Instant::max);

        let commands = batch.iter().map(|pending| pending.command.clone()).collect();
        let mut writing = pin!(self.write(leader, commands, traces_of(batch), batch_deadline));

        loop {
            let unanswered = batch.iter().filter(|pending| pending.done.is_some());
            let wake_at = match unanswered.map(|pending| pending.deadline).min() {
                Some(next_deadline) => next_deadline,
                None if runtime::now() < batch_deadline => batch_deadline,
                None => return Err(AttemptError::OutcomeUnknown),
            };

            tokio::select! {
                biased;
                results = &mut writing => return results,
                // Nothing can be committed now, but what was sent may still be committed later.
                () = self.writer.raft.peers.quorum_lost() => {
                    return Err(AttemptError::OutcomeUnknown);
                }
                // A leader that is cut off never answers.
                () = self.writer.raft.wait_until_replaced(leader), if *leader != LeaderLocation::Here => {
                    return Err(AttemptError::OutcomeUnknown);
                }
                () = tokio::time::sleep_until(wake_at) => self.fail_overdue(batch),
            }
        }
    }

    /// Fails the commands whose deadline has passed while the batch is in flight.
    fn fail_overdue(&self, batch: &mut [PendingCommand]) {
        let now = runtime::now();
        for pending in batch.iter_mut().filter(|pending| pending.deadline <= now) {
            pending.attempted = true;
            pending.fail(&self.writer.raft);
        }
    }

    /// Writes `commands` to the log of `leader`, and returns one result for each.
    async fn write(
        &self,
        leader: &LeaderLocation,
        commands: Vec<Bytes>,
        traces: BatchTraces,
        deadline: Instant,
    ) -> Result<BatchReply, AttemptError> {
        let LeaderLocation::At(id, address) = leader else {
            return Ok(self.writer.write_local(commands).await);
        };
        let peers = &self.writer.raft.peers;

        self.writer.counters.forwarded_out.fetch_add(commands.len() as u64, Ordering::Relaxed);
        let frame = message::encode_forward(commands.iter(), &traces);
        let timeout = deadline.saturating_duration_since(runtime::now());
        let reply = peers.client(*id, address).request(frame, timeout).await;
        peers.record_forward(*id, &reply);

        let reply = reply.map_err(|error| match error {
            TransportError::Unreachable { .. } | TransportError::Refused { .. } => {
                AttemptError::NotDelivered
            }
            _ => AttemptError::OutcomeUnknown,
        })?;
        match codec::decode::<BatchReply>(&reply) {
            Ok(reply) if reply.results.len() == commands.len() => Ok(reply),
            _ => Err(AttemptError::OutcomeUnknown),
        }
    }

    /// Returns the result for the caller of `pending`, or `None` if the command must be retried.
    fn final_result(
        &self,
        pending: &PendingCommand,
        result: Proposed,
    ) -> Option<Result<Outcome, Error>> {
        match result {
            // An earlier attempt may have been applied, but its outcome has expired with the
            // session. So the caller must not conclude that nothing happened.
            Proposed::Done(Outcome::Expired) if pending.attempted => {
                Some(Err(Error::RequestExpired))
            }
            Proposed::Done(outcome) => Some(Ok(outcome)),

            // A rejection says nothing about an earlier attempt. Only the session, which is reached
            // through the log, can tell whether that attempt was applied.
            Proposed::Refused(_) | Proposed::DiskFull if pending.attempted => None,
            Proposed::Refused(reason) => Some(Err(Error::invalid_request(reason))),
            Proposed::DiskFull => Some(Err(Error::DiskFull)),

            Proposed::NotLeader | Proposed::Deferred | Proposed::Unknown => None,
            // If the replica that stopped is another one, its successor gets the command.
            Proposed::Stopped => self.writer.raft.fatal().map(Err),
        }
    }
}

fn traces_of(batch: &[PendingCommand]) -> BatchTraces {
    let positions = batch.iter().enumerate();
    positions.filter_map(|(position, pending)| Some((position, pending.trace.clone()?))).collect()
}
