//! Sends the calls for one node in batches, as a replica's proposer does with commands.
//!
//! One task takes all waiting calls as one request. While a few requests have no response yet, the next one grows. The
//! node answers each call as soon as it is done, so a slow one holds up no other.
//!
//! Callers have the deadlines: a request ends when all its callers have their results, or are gone.

use super::http::{Endpoint, Http, Request};
use crate::error::{Error, Stage};
use crate::runtime;
use crate::wire::batch::{Answer, BODY_BYTES_MAX, CALLS_MAX, Call, Reply};
use hyper::Method;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

/// Bytes of calls in one request, unless a single call is larger.
const BATCH_BYTES_MAX: usize = 1 << 20;
/// Requests without a response that the next one waits for.
const SLOTS: usize = 2;
/// How long the next request waits for one of them: the node may be far away.
const SLOT_TIME: Duration = Duration::from_millis(20);
/// Requests in flight, each on a connection of its own.
const REQUESTS_MAX: usize = 32;
/// Further callers wait for room in the queue.
const QUEUE_CALLS: usize = 4 * CALLS_MAX;

type Caller = oneshot::Sender<Result<Reply<'static>, Error>>;

/// The queue of calls for one node. Its task ends with it.
#[derive(Debug)]
pub(super) struct Batcher(mpsc::Sender<(Vec<u8>, Caller)>);

impl Batcher {
    pub(super) fn start(http: Arc<Http>, endpoint: Arc<Endpoint>) -> Self {
        let (queue, waiting) = mpsc::channel(QUEUE_CALLS);
        runtime::spawn(dispatch(http, endpoint, waiting));
        Self(queue)
    }

    /// Sends `call` once. Not cancel safe: it may be on its way.
    pub(super) async fn call(&self, call: &Call) -> Result<Reply<'static>, Error> {
        let (line, (caller, reply)) = (call.encode(), oneshot::channel());
        if line.len() >= BODY_BYTES_MAX {
            return Err(Error::TooLarge {
                what: "request".into(),
                limit: BODY_BYTES_MAX,
                got: line.len() + 1,
            });
        }
        // The tasks end early only with their runtime.
        self.0.send((line, caller)).await.map_err(|_| Error::ShutDown)?;
        match reply.await.map_err(|_| Error::ShutDown)?? {
            Reply::Error(problem) => Err(problem.into_error()),
            reply => Ok(reply),
        }
    }
}

async fn dispatch(
    http: Arc<Http>,
    endpoint: Arc<Endpoint>,
    mut waiting: mpsc::Receiver<(Vec<u8>, Caller)>,
) {
    let limits = [SLOTS, REQUESTS_MAX].map(|permits| Arc::new(Semaphore::new(permits)));
    let acquire =
        async |at: usize| limits[at].clone().acquire_owned().await.expect("it stays open");
    let mut next = None;
    loop {
        if next.is_none() {
            next = waiting.recv().await;
        }
        if next.is_none() {
            return;
        }
        let (request, slot) = (acquire(1).await, acquire(0).await);
        // The runtime runs a woken task right after the one that woke it. This lets the other callers that are ready
        // share the batch.
        tokio::task::yield_now().await;
        let (mut body, mut callers) = (Vec::new(), Vec::new());
        while let Some((line, caller)) = next.take().or_else(|| waiting.try_recv().ok()) {
            let is_full = callers.len() == CALLS_MAX || body.len() + line.len() > BATCH_BYTES_MAX;
            if is_full && !callers.is_empty() {
                next = Some((line, caller));
                break;
            }
            if !caller.is_closed() {
                body.extend_from_slice(&line);
                body.push(b'\n');
                callers.push(Some(caller));
            }
        }
        if !callers.is_empty() {
            let (http, endpoint) = (http.clone(), endpoint.clone());
            runtime::spawn(async move {
                if let Err(error) = send(&http, &endpoint, body, &mut callers, slot).await {
                    for caller in callers.into_iter().flatten() {
                        let _ = caller.send(Err(error.clone()));
                    }
                }
                drop(request);
            });
        }
    }
}

/// Sends one batch, and takes the callers that get a result out of `callers`.
async fn send(
    http: &Http,
    endpoint: &Arc<Endpoint>,
    body: Vec<u8>,
    callers: &mut [Option<Caller>],
    slot: OwnedSemaphorePermit,
) -> Result<(), Error> {
    let request = Request::to(Method::POST, "/v1/batch", body.into()).ndjson();
    let are_gone = |callers: &[Option<Caller>]| callers.iter().flatten().all(Caller::is_closed);
    let mut check = tokio::time::interval_at(runtime::now() + SLOT_TIME, SLOT_TIME);
    let (mut slot, mut sending) = (Some(slot), std::pin::pin!(http.send(endpoint, &request)));
    let mut answers = loop {
        tokio::select! {
            biased;
            sent = &mut sending => break sent?,
            _ = check.tick() => drop(slot.take()),
        }
        if are_gone(callers) {
            return Ok(());
        }
    };
    drop(slot);
    loop {
        let answer = tokio::select! {
            biased;
            answer = answers.line(None) => answer?,
            _ = check.tick() => if are_gone(callers) { return Ok(()) } else { continue },
        };
        // It is read to its end, so that the connection can be used again.
        let Some(Answer { index, result }) = answer else { break };
        let caller = callers.get_mut(index).and_then(Option::take);
        let _ = caller.ok_or_else(|| endpoint.malformed("unknown index"))?.send(Ok(result));
    }
    if are_gone(callers) {
        Ok(())
    } else {
        Err(endpoint.failed(Stage::Http, "the response is truncated"))
    }
}
