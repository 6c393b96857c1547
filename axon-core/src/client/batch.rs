//! Sends the calls for one node in batches, as a replica's proposer does with commands.
//!
//! One task takes all waiting calls as one request. While a few requests have no response yet, the next one grows. The
//! node answers each call as soon as it is done, so a slow one holds up no other.
//!
//! Callers have the deadlines: a request ends when all its callers have their results, or are gone.

use super::http::{Activity, Connections, Request, upload_time};
use super::link::Link;
use crate::error::{Error, Stage};
use crate::runtime;
use crate::wire::batch::{Answer, BODY_BYTES_MAX, CALLS_MAX, Call, Reply};
use bytes::Bytes;
use hyper::Method;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::{sleep, timeout};

/// Bytes of calls in one request, unless a single call is larger.
const BATCH_BYTES_MAX: usize = 1 << 20;
/// Requests without a response that the next one waits for.
const SLOTS: usize = 2;
/// How long the next request waits for one of them: the node may be far away.
const SLOT_TIME: Duration = Duration::from_millis(20);
/// Requests in flight, each on a connection of its own.
const REQUESTS_MAX: usize = 32;
/// Further requests, and the time between them. Together they outlast a
/// [turn](crate::txn::KeyTurn), whose held writes may keep all the others open.
const SPARE_REQUESTS: usize = 16;
const SPARE_INTERVAL: Duration = Duration::from_millis(125);
/// When the node is asked whether it is there, while a large request may still be on its way, and
/// how long it has to answer.
const PROBE_AFTER: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Further callers wait for room in the queue.
const QUEUE_CALLS: usize = 4 * CALLS_MAX;

/// A call that waits for its reply.
#[derive(Debug)]
struct Caller {
    reply: oneshot::Sender<Result<Reply<'static>, Error>>,
    activity: Activity,
}

/// The queue of calls for one node, each as a line. Its task ends with it.
#[derive(Debug)]
pub(super) struct Batcher(mpsc::Sender<(Vec<u8>, Caller)>);

impl Batcher {
    pub(super) fn start(link: Arc<Link>, connections: Arc<Connections>) -> Self {
        let (queue, waiting) = mpsc::channel(QUEUE_CALLS);
        runtime::spawn(dispatch(link, connections, waiting));
        Self(queue)
    }

    /// Sends `call` once. Not cancel safe: it may be on its way.
    pub(super) async fn call(
        &self,
        call: &Call,
        activity: Activity,
    ) -> Result<Reply<'static>, Error> {
        let line = call.encode();
        if line.len() >= BODY_BYTES_MAX {
            return Err(Error::TooLarge {
                what: "request".into(),
                limit: BODY_BYTES_MAX,
                got: line.len() + 1,
            });
        }

        // The tasks end early only with their runtime.
        let (reply, replied) = oneshot::channel();
        self.0.send((line, Caller { reply, activity })).await.map_err(|_| Error::ShutDown)?;
        match replied.await.map_err(|_| Error::ShutDown)?? {
            Reply::Error(problem) => Err(problem.into_error()),
            reply => Ok(reply),
        }
    }
}

async fn dispatch(
    link: Arc<Link>,
    connections: Arc<Connections>,
    mut waiting: mpsc::Receiver<(Vec<u8>, Caller)>,
) {
    let requests = Arc::new(Semaphore::new(REQUESTS_MAX));
    let spare_requests = Arc::new(Semaphore::new(SPARE_REQUESTS));
    let slots = Arc::new(Semaphore::new(SLOTS));
    let mut next = None;

    loop {
        if next.is_none() {
            next = waiting.recv().await;
        }
        if next.is_none() {
            return;
        }

        let spare = async {
            sleep(SPARE_INTERVAL).await;
            spare_requests.clone().acquire_owned().await
        };
        let request = tokio::select! {
            biased;
            request = requests.clone().acquire_owned() => request,
            request = spare => request,
        };
        let request = request.expect("they stay open");
        let slot = slots.clone().acquire_owned().await.expect("it stays open");

        // The runtime runs a woken task right after the one that woke it. This lets the other callers that are ready
        // share the batch.
        tokio::task::yield_now().await;

        let mut body = Vec::new();
        let mut callers = Vec::new();
        while let Some((line, caller)) = next.take().or_else(|| waiting.try_recv().ok()) {
            let is_full = callers.len() == CALLS_MAX || body.len() + line.len() > BATCH_BYTES_MAX;
            if is_full && !callers.is_empty() {
                next = Some((line, caller));
                break;
            }
            if !caller.reply.is_closed() {
                body.extend_from_slice(&line);
                body.push(b'\n');
                callers.push(Some(caller));
            }
        }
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
            drop(request);
        });
    }
}

/// Sends one batch, and takes the callers that get a result out of `callers`.
async fn send(
    link: &Link,
    connections: &Connections,
    body: Vec<u8>,
    callers: &mut [Option<Caller>],
    slot: OwnedSemaphorePermit,
) -> Result<(), Error> {
    let upload_time = upload_time(body.len());
    for caller in callers.iter().flatten() {
        caller.activity.record_upload(upload_time);
    }

    // Sockets do not tell a slow upload from one to a node that is gone.
    let mut may_be_uploading = upload_time > PROBE_AFTER;
    let mut probe = std::pin::pin!(is_silent(link, connections));

    let request = Request::to(Method::POST, "/v1/batch", body.into()).ndjson();
    let mut check = tokio::time::interval_at(runtime::now() + SLOT_TIME, SLOT_TIME);
    let mut slot = Some(slot);
    let mut sending = std::pin::pin!(link.send(connections, &request));

    let mut answers = loop {
        tokio::select! {
            biased;
            sent = &mut sending => break sent?,
            is_silent = &mut probe, if may_be_uploading => {
                may_be_uploading = false;
                if is_silent {
                    callers.iter().flatten().for_each(|caller| caller.activity.clear());
                }
            }
            _ = check.tick() => drop(slot.take()),
        }
        if are_gone(callers) {
            return Ok(());
        }
    };
    drop(slot);

    let endpoint = &connections.endpoint;
    let mut received = None;
    loop {
        let answer = tokio::select! {
            biased;
            answer = answers.line(None) => answer?,
            _ = check.tick() => {
                if are_gone(callers) {
                    return Ok(());
                }

                // Their answers are behind the one that is arriving.
                if received != answers.activity.last() {
                    received = answers.activity.last();
                    for caller in callers.iter().flatten() {
                        caller.activity.record_download();
                    }
                }
                continue;
            }
        };

        // It is read to its end, so that the connection can be used again.
        let Some(Answer { index, result }) = answer else { break };
        let caller = callers.get_mut(index).and_then(Option::take);
        let _ = caller.ok_or_else(|| endpoint.malformed("unknown index"))?.reply.send(Ok(result));
    }

    if are_gone(callers) {
        Ok(())
    } else {
        Err(endpoint.failed(Stage::Http, "the response is truncated"))
    }
}

/// Reports whether the node fails to answer a small request, after [`PROBE_AFTER`].
async fn is_silent(link: &Link, connections: &Connections) -> bool {
    sleep(PROBE_AFTER).await;

    let request = Request::to(Method::GET, "/livez", Bytes::new());
    timeout(PROBE_TIMEOUT, Box::pin(link.send(connections, &request))).await.is_err()
}

fn are_gone(callers: &[Option<Caller>]) -> bool {
    callers.iter().flatten().all(|caller| caller.reply.is_closed())
}
