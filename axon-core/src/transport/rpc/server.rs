//! The server side of a channel.
//!
//! The caller's task does everything: it reads requests, runs their handlers and writes the responses. So a
//! request needs no task of its own, and nothing keeps running when the channel is closed.
//!
//! * Requests start in the order they arrived: a handler runs to its first wait before the next request is
//!   read, so everything that it queues until then is in order.
//! * A response is written as soon as it is ready, in any order.
//! * Requests in flight are bounded in number and bytes. Beyond that nothing is read, and the peer's sink
//!   waits. So does everything else while the peer does not read its responses.
//! * A channel without traffic and running requests for [`SILENCE`] to twice that is closed: its peer may be
//!   gone.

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
    /// The handlers of a channel share a task, so a long computation must run on its own task. They are
    /// called in the order of the requests, up to their first wait. They must be cancel safe: when the
    /// channel ends, they are dropped while waiting. Spawn a task for what must be finished.
    async fn handle(&self, peer: &Hello, body: Bytes) -> Bytes;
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
    let (peer, handler) = (&peer, &*handler);
    let Channel { mut sink, mut stream, .. } = channel;
    // The requests whose handlers are waiting: number, bytes and response.
    let mut running: FuturesUnordered<BoxFuture<'_, (u64, usize, Bytes)>> = FuturesUnordered::new();
    let (mut running_bytes, mut unflushed) = (0, 0);
    let mut ticks = tokio::time::interval(SILENCE);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks.reset();
    // Whether there was any traffic since the last tick.
    let mut active = true;
    loop {
        let may_read = running.len() < in_flight_max
            && running_bytes < IN_FLIGHT_BYTES_MAX
            && unflushed < UNFLUSHED_MAX;
        tokio::select! {
            biased;
            // This also starts the last request, before the next one is read.
            Some((number, bytes, answer)) = running.next() => {
                running_bytes -= bytes;
                timeout(SILENCE, sink.feed(frame(number, &answer))).await.map_err(|_| idle())??;
                unflushed += 1;
            }
            received = stream.next(), if may_read => {
                let Some(received) = received else { return Ok(()) };
                let (number, body) = unframe(received?)?;
                let bytes = body.len();
                running_bytes += bytes;
                let response = async move { (number, bytes, handler.handle(peer, body).await) };
                running.push(Box::pin(response));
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
