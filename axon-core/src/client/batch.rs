//! Sends the calls for one node in batches, as a replica's proposer does with commands.
//!
//! One task takes all waiting calls as one request. While a few requests have no response yet, the
//! next one waits, and so grows. The node answers each call as soon as it is done, so a slow call
//! holds up no other.
//!
//! Requests have no deadline of their own: one ends when all its callers have their results, or
//! have given up.
//!
//! Each caller has a [`TransferActivity`], in which its request records the progress of transfers.
//! Without progress, `failover.rs` soon sends the call to another node as well.

use super::endpoint::Endpoint;
use super::http::{Body, ConnectionPool, HttpRequest, TransferActivity, upload_time};
use super::link::Link;
use crate::error::{Error, Limit, Stage, check_len};
use crate::runtime;
use crate::wire::batch::{BODY_BYTES_MAX, BatchAnswer, BatchCall, CALLS_MAX, Reply};
use bytes::Bytes;
use hyper::Method;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::{Interval, sleep, timeout};

/// Bytes of calls in one request, unless a single call is larger.
const BATCH_BYTES_MAX: usize = 1 << 20;
/// The most calls in the queue. Further callers wait for room.
const QUEUE_CALLS: usize = 4 * CALLS_MAX;

/// A request holds a slot until its response begins. While all slots are taken, calls accumulate
/// for the next batch.
const SLOTS: usize = 2;
/// The longest that a request holds its slot, so that batches to a distant node overlap. Also the
/// interval at which a request checks on its callers.
const SLOT_TIME: Duration = Duration::from_millis(20);

/// The most requests in flight, each on a connection of its own.
const REQUESTS_MAX: usize = 32;
/// Further requests that may start, one every [`SPARE_INTERVAL`]. Writes that wait for an [advisory
/// lock](crate::txn::AdvisoryLock) may keep all the other requests open, which would hold up the
/// commit that they wait for. At this rate, the spare ones are not used up before the longest lock
/// (2 s) has expired.
const SPARE_REQUESTS: usize = 16;
const SPARE_INTERVAL: Duration = Duration::from_millis(125);

/// How long a large upload goes without a response before the node is probed.
const PROBE_AFTER: Duration = Duration::from_secs(1);
/// How long the node has to answer that probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// A caller that waits for its reply.
#[derive(Debug)]
struct PendingCall {
    reply: oneshot::Sender<Result<Reply<'static>, Error>>,
    activity: TransferActivity,
}

/// A call that waits for a batch.
#[derive(Debug)]
struct QueuedCall {
    /// The encoded call, without a newline.
    line: Vec<u8>,
    caller: PendingCall,
}

/// The calls of one request.
#[derive(Default)]
struct CallBatch {
    body: Vec<u8>,
    /// The caller of each line of the body; `None` once it has its reply.
    callers: Vec<Option<PendingCall>>,
}

/// The queue of calls for one node. Dropping it ends the task that sends them.
#[derive(Debug)]
pub(super) struct CallBatcher {
    queue: mpsc::Sender<QueuedCall>,
}

impl CallBatcher {
    pub(super) fn start(link: Arc<Link>, connections: Arc<ConnectionPool>) -> Self {
        let (queue, waiting) = mpsc::channel(QUEUE_CALLS);
        runtime::spawn(dispatch(link, connections, waiting));
        Self { queue }
    }

    /// Sends `call` once. Not cancel safe: the call may already be on its way.
    pub(super) async fn call(
        &self,
        call: &BatchCall,
        activity: TransferActivity,
    ) -> Result<Reply<'static>, Error> {
        let line = call.encode();
        let bytes_with_newline = line.len() + 1;
        check_len(Limit::Request, bytes_with_newline, BODY_BYTES_MAX)?;

        // The other ends of both channels are dropped early only if the runtime shuts down.
        let (reply, replied) = oneshot::channel();
        let queued = QueuedCall { line, caller: PendingCall { reply, activity } };
        self.queue.send(queued).await.map_err(|_| Error::ShutDown)?;

        match replied.await.map_err(|_| Error::ShutDown)?? {
            Reply::Error(problem) => Err(problem.into_error()),
            reply => Ok(reply),
        }
    }
}

/// Forms batches from the `waiting` calls, and sends each in a task of its own.
async fn dispatch(
    link: Arc<Link>,
    connections: Arc<ConnectionPool>,
    mut waiting: mpsc::Receiver<QueuedCall>,
) {
    let requests = Arc::new(Semaphore::new(REQUESTS_MAX));
    let spare_requests = Arc::new(Semaphore::new(SPARE_REQUESTS));
    let slots = Arc::new(Semaphore::new(SLOTS));

    // The first call of the next batch, if it is already out of the queue.
    let mut next = None;
    loop {
        if next.is_none() {
            let Some(call) = waiting.recv().await else { return };
            next = Some(call);
        }

        let request_permit = acquire_request(&requests, &spare_requests).await;
        let slot = slots.clone().acquire_owned().await.expect("it stays open");

        // The runtime runs a woken task right after the one that woke it. Yield, so that the other
        // callers that are ready can join this batch.
        tokio::task::yield_now().await;

        let CallBatch { body, mut callers } = take_batch(&mut next, &mut waiting);
        if callers.is_empty() {
            continue;
        }

        let link = link.clone();
        let connections = connections.clone();
        runtime::spawn(async move {
            if let Err(error) = send(&link, &connections, body, &mut callers, slot).await {
                for caller in callers.into_iter().flatten() {
                    let _ = caller.reply.send(Err(error.clone()));
                }
            }
            drop(request_permit);
        });
    }
}

/// Waits for the permit to start a request. Takes a spare one only after a delay.
async fn acquire_request(
    requests: &Arc<Semaphore>,
    spare_requests: &Arc<Semaphore>,
) -> OwnedSemaphorePermit {
    let spare = async {
        sleep(SPARE_INTERVAL).await;
        spare_requests.clone().acquire_owned().await
    };
    let permit = tokio::select! {
        biased;
        permit = requests.clone().acquire_owned() => permit,
        permit = spare => permit,
    };
    permit.expect("they stay open")
}

/// Takes `next` and as many `waiting` calls as fit into a batch, except those whose callers have
/// given up. Leaves the first call that does not fit in `next`.
fn take_batch(
    next: &mut Option<QueuedCall>,
    waiting: &mut mpsc::Receiver<QueuedCall>,
) -> CallBatch {
    let mut batch = CallBatch::default();
    while let Some(call) = next.take().or_else(|| waiting.try_recv().ok()) {
        let bytes = batch.body.len() + call.line.len();
        let is_full = batch.callers.len() == CALLS_MAX || bytes > BATCH_BYTES_MAX;
        if is_full && !batch.callers.is_empty() {
            *next = Some(call);
            break;
        }

        if !call.caller.reply.is_closed() {
            batch.body.extend_from_slice(&call.line);
            batch.body.push(b'\n');
            batch.callers.push(Some(call.caller));
        }
    }
    batch
}

/// Sends one batch, and takes each caller that gets its reply out of `callers`.
async fn send(
    link: &Link,
    connections: &ConnectionPool,
    body: Vec<u8>,
    callers: &mut [Option<PendingCall>],
    slot: OwnedSemaphorePermit,
) -> Result<(), Error> {
    // Keep the callers from failing over while the upload may still be in progress.
    let upload_time = upload_time(body.len());
    for caller in callers.iter().flatten() {
        caller.activity.record_upload(upload_time);
    }

    // On the socket, a slow upload looks like one to a node that is gone, and the callers would
    // wait for all of `upload_time`. A small second request tells the two apart.
    let mut needs_probe = upload_time > PROBE_AFTER;
    let mut probe = std::pin::pin!(probe_times_out(link, connections));

    let request = HttpRequest::to(Method::POST, "/v1/batch", body.into()).ndjson();
    let mut ticks = tokio::time::interval_at(runtime::now() + SLOT_TIME, SLOT_TIME);
    let mut slot = Some(slot);
    let mut sending = std::pin::pin!(link.send(connections, &request));

    // Wait for the response to begin. The first tick releases the slot.
    let mut answers = loop {
        tokio::select! {
            biased;
            sent = &mut sending => break sent?,
            probe_timed_out = &mut probe, if needs_probe => {
                needs_probe = false;
                if probe_timed_out {
                    // The upload no longer counts as progress, so the callers may fail over.
                    for caller in callers.iter().flatten() {
                        caller.activity.clear();
                    }
                }
            }
            _ = ticks.tick() => drop(slot.take()),
        }

        if nobody_waits(callers) {
            return Ok(());
        }
    };
    drop(slot);

    deliver_answers(&connections.endpoint, &mut answers, callers, &mut ticks).await
}

/// Passes each line of the response to its caller, as it arrives.
async fn deliver_answers(
    endpoint: &Endpoint,
    answers: &mut Body,
    callers: &mut [Option<PendingCall>],
    ticks: &mut Interval,
) -> Result<(), Error> {
    // Silence is no error here: the callers have their own deadlines.
    let silence_max = None;

    // Read to the end even after the last answer, so that the connection can be used again.
    let mut last_received = None;
    loop {
        let answer = tokio::select! {
            biased;
            answer = answers.line(silence_max) => answer?,
            _ = ticks.tick() => {
                if nobody_waits(callers) {
                    return Ok(());
                }

                // A long answer is progress for all callers, because theirs come after it.
                if last_received != answers.activity.last() {
                    last_received = answers.activity.last();
                    for caller in callers.iter().flatten() {
                        caller.activity.record_download();
                    }
                }
                continue;
            }
        };
        let Some(BatchAnswer { index, result }) = answer else { break };

        let Some(caller) = callers.get_mut(index).and_then(Option::take) else {
            return Err(endpoint.malformed("unknown index"));
        };
        let _ = caller.reply.send(Ok(result));
    }

    if nobody_waits(callers) {
        Ok(())
    } else {
        Err(endpoint.failed(Stage::Http, "the response is truncated"))
    }
}

/// Waits for [`PROBE_AFTER`], and then reports whether a small request to the node times out.
async fn probe_times_out(link: &Link, connections: &ConnectionPool) -> bool {
    sleep(PROBE_AFTER).await;

    let request = HttpRequest::to(Method::GET, "/livez", Bytes::new());
    timeout(PROBE_TIMEOUT, Box::pin(link.send(connections, &request))).await.is_err()
}

/// Reports whether each caller has its reply, or has given up.
fn nobody_waits(callers: &[Option<PendingCall>]) -> bool {
    callers.iter().flatten().all(|caller| caller.reply.is_closed())
}
