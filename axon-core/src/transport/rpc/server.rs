//! The server side of a channel.
//!
//! The caller's task does everything: it reads requests, runs their handlers and writes the
//! responses. So a request needs no task of its own, and nothing keeps running when the channel is
//! closed.
//!
//! * Requests start in the order they arrived. A handler runs to its first wait before the next
//!   request is read, so everything that it queues until then is in order.
//! * A response is written as soon as it is ready, in any order.
//! * Requests in flight are bounded in number and bytes. Beyond that nothing is read, and the
//!   peer's sink waits. While the peer does not read its responses, the whole channel waits.
//! * A channel that has had no traffic and no running request for [`SILENCE`] to twice that is
//!   closed, because its peer may be gone.

use super::{Hello, frame, unframe};
use crate::error::TransportError;
use crate::transport::Channel;
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{SinkExt, StreamExt};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::coop::consume_budget;
use tokio::time::{MissedTickBehavior, timeout};

/// How long a channel may be idle. Longer than a client keeps an idle connection.
const SILENCE: Duration = Duration::from_mins(1);

/// The most bytes of requests in flight on one channel; one request may exceed it.
const IN_FLIGHT_BYTES_MAX: usize = 64 << 20;

/// The most responses that wait for a flush, so that a stream of requests does not hold them back.
const UNFLUSHED_MAX: usize = 128;

/// Handles requests.
#[async_trait]
pub trait Handler: Send + Sync + 'static {
    /// Handles a request of `peer`, and returns the response.
    ///
    /// The handlers of a channel share a task, so a long computation must run on its own task. They
    /// are called in the order of the requests, up to their first wait. They must be cancel safe:
    /// when the channel ends, they are dropped while waiting. Spawn a task for what must finish.
    async fn handle(&self, peer: &Hello, body: Bytes) -> Bytes;
}

/// The result of a handler.
struct Response {
    /// The number and the size of the request.
    number: u64,
    request_bytes: usize,
    body: Bytes,
}

/// Handles the requests of `channel` until it ends, with at most `in_flight_max` at the same time.
///
/// Dropping the future closes the channel.
///
/// # Errors
/// The error that broke the channel. It is no error if the peer closes it.
pub async fn serve(
    peer: Hello,
    channel: Channel,
    handler: Arc<dyn Handler>,
    in_flight_max: usize,
) -> Result<(), TransportError> {
    let peer = &peer;
    let handler = &*handler;
    let Channel { mut sink, mut stream, .. } = channel;

    let mut running: FuturesUnordered<BoxFuture<'_, Response>> = FuturesUnordered::new();
    let mut running_bytes = 0;
    let mut unflushed = 0;

    // The reset skips the first tick, which would be immediate.
    let mut ticks = tokio::time::interval(SILENCE);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks.reset();
    // Whether there was any traffic since the last tick.
    let mut active = true;

    loop {
        let may_read = running.len() < in_flight_max
            && running_bytes < IN_FLIGHT_BYTES_MAX
            && unflushed < UNFLUSHED_MAX;

        // The order matters. Polling the handlers first starts the latest request before the next
        // one is read, and flushing last sends many responses at once.
        tokio::select! {
            biased;
            Some(Response { number, request_bytes, body }) = running.next() => {
                running_bytes -= request_bytes;
                timeout(SILENCE, sink.feed(frame(number, &body))).await.map_err(|_| idle())??;
                unflushed += 1;
            }
            received = stream.next(), if may_read => {
                let Some(received) = received else { return Ok(()) };
                let (number, request) = unframe(received?)?;
                let request_bytes = request.len();

                running_bytes += request_bytes;
                running.push(Box::pin(async move {
                    let body = handler.handle(peer, request).await;
                    Response { number, request_bytes, body }
                }));
            }
            flushed = sink.flush(), if unflushed > 0 => {
                flushed?;
                unflushed = 0;
            }
            _ = ticks.tick() => {
                if !active && running.is_empty() {
                    return Err(idle());
                }
                active = false;
                continue;
            }
        }
        active = true;

        // Other tasks must run even if there is always another request.
        consume_budget().await;
    }
}

fn idle() -> TransportError {
    TransportError::closed("idle timeout")
}
