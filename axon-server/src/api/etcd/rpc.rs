//! Runs calls over gRPC, and over the JSON gateway, which carries the same messages.
//!
//! Each line of the table names one kind of call: [`unary`], [`stream()`] or [`refuse`]. The
//! framing is implemented here, and not by a gRPC library, so that both protocols share each
//! handler, and every byte is charged as it arrives.
//!
//! A stream produces its next message when the client has read the previous ones.

use super::access::Needs;
use super::format::{Format, Respond};
use super::proto::Record;
use super::requests::Requests;
use super::status::{GrpcCode, GrpcStatus};
use crate::net::RequestBody;
use crate::service::{Call, Class};
use crate::wire::problem::{self, Problem};
use axum::body::Body;
use axum::http::{HeaderName, Request, Response};
use bytes::Bytes;
use futures_util::future::pending;
use futures_util::{FutureExt, Stream, StreamExt, TryStreamExt, stream};
use http_body_util::StreamBody;
use hyper::body::Frame;
use std::convert::Infallible;
use std::future::{Ready, ready};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// With this header, a call fails while the server knows no leader.
const REQUIRE_LEADER: HeaderName = HeaderName::from_static("hasleader");
/// How often a stream with that header checks for a leader.
const LEADER_INTERVAL: Duration = Duration::from_secs(1);
/// How many checks in a row must find no leader to end such a stream. An ordinary election takes
/// less time.
const LEADERLESS_CHECKS: u32 = 4;
/// The size after which no further message of a stream is added to a frame.
const FRAME_BYTES: usize = 16 << 10;
/// The largest message of a stream that is encoded in JSON on a thread of the runtime.
const INLINE_JSON_BYTES_MAX: usize = 64 << 10;
/// A large message of a stream is sent in parts of this size, so that the budget of responses is
/// charged for one part at a time. A watch has already reserved the whole message, in the budget of
/// events.
const PART_BYTES: usize = 256 << 10;

fn requires_leader(request: &Request<RequestBody>) -> bool {
    request.headers().get(REQUIRE_LEADER).is_some_and(|value| value == "true")
}

/// Answers one message with one message.
pub(crate) async fn unary<Q: Needs, A: Respond, F: Future<Output = Result<A, GrpcStatus>>>(
    call: Arc<Call>,
    request: Request<RequestBody>,
    handle: impl FnOnce(Arc<Call>, Q) -> F,
) -> Response<Body> {
    let format = Format::of(&call);
    if requires_leader(&request) && !has_leader(&call) {
        return format.fail(&GrpcStatus::NO_LEADER);
    }

    // Holds the request's share of the memory until it is answered.
    let mut requests = Requests::new(call.clone(), request);
    let answering = async {
        let request: Q = requests.only().await?;
        if request.is_write_txn() {
            call.catch_up_access(Class::Write).await?;
        }

        if let Err(problem) = call.authorize(&request.needed()).await {
            // As in etcd, an invalid request is reported as such, and not as forbidden. If it is
            // authorized, its handler validates it.
            request.validate()?;
            return Err(problem.into());
        }
        handle(call.clone(), request).await
    };

    match answering.await {
        Ok(message) => message.respond(call),
        Err(status) => format.fail(&status),
    }
}

/// The status that ends a stream early.
struct Ended(GrpcStatus);

/// Converts the reason for which [`Call::guard_stream`] ends a stream.
impl From<Problem> for Ended {
    fn from(problem: Problem) -> Self {
        match problem.code() {
            problem::Code::Unauthorized | problem::Code::Forbidden => {
                Self(GrpcStatus::ACCESS_CHANGED)
            }
            _ => Self(problem.into()),
        }
    }
}

/// Answers a stream of messages with another one.
pub(crate) async fn stream<A, S>(
    call: Arc<Call>,
    request: Request<RequestBody>,
    open: impl FnOnce(Arc<Call>, Requests) -> S,
) -> Response<Body>
where
    A: Record + 'static,
    S: Stream<Item = Result<A, GrpcStatus>> + Send + 'static,
{
    let format = Format::of(&call);
    let requires_leader = requires_leader(&request);
    let mut requests = Requests::new(call.clone(), request);

    // The gateway has no streams of requests: its body must arrive first.
    if format == Format::Json
        && let Err(status) = requests.receive_all().await
    {
        return format.fail(&status);
    }

    let data = encode(open(call.clone(), requests), call.clone());
    let data = {
        let call = call.clone();
        data.map_err(move |status| end_status(&call, status, requires_leader))
    };

    let no_leader = leader_lost(call.clone(), requires_leader);
    let frames = frames(call.guard_stream(data), no_leader, format);
    format.response(Body::new(StreamBody::new(frames.map(Ok::<_, Infallible>))))
}

/// Returns the status that ends a stream whose handler has failed with `status`.
///
/// When the leader is lost, the replica may end the stream before [`leader_lost`] does. A client
/// that requires a leader gets the same error either way.
fn end_status(call: &Call, status: GrpcStatus, requires_leader: bool) -> Ended {
    let is_unavailable = status.code == GrpcCode::Unavailable;
    let is_leaderless = requires_leader && is_unavailable && !has_leader(call);
    Ended(if is_leaderless { GrpcStatus::NO_LEADER } else { status })
}

/// Completes when a stream must end for lack of a leader: never, unless it `requires_leader`.
async fn leader_lost(call: Arc<Call>, requires_leader: bool) {
    if !requires_leader {
        return pending().await;
    }
    leaderless(|| has_leader(&call)).await;
}

/// Encodes `messages` into pieces of a good size for a frame.
fn encode<A: Record + 'static>(
    messages: impl Stream<Item = Result<A, GrpcStatus>>,
    call: Arc<Call>,
) -> impl Stream<Item = Result<Bytes, GrpcStatus>> {
    let messages = Box::pin(messages.peekable());
    let data = stream::unfold((messages, call), |(mut messages, call)| async move {
        let data = next_data(messages.as_mut(), &call).await?;
        Some((data, (messages, call)))
    });

    // Split large pieces. An error passes through as it is.
    data.map_ok(|data| stream::iter(parts(data).map(Ok::<_, GrpcStatus>))).try_flatten()
}

/// Returns a frame for each piece of `data`, and then the frame with the status. The stream ends
/// with its first error, or when `no_leader` completes.
fn frames(
    data: impl Stream<Item = Result<Bytes, Ended>> + Unpin,
    no_leader: impl Future<Output = ()>,
    format: Format,
) -> impl Stream<Item = Frame<Bytes>> {
    // The state is `None` after the last frame.
    stream::unfold(Some((data, Box::pin(no_leader))), move |running| async move {
        let (mut data, mut no_leader) = running?;
        let next = tokio::select! {
            biased;
            () = &mut no_leader => Some(Err(Ended(GrpcStatus::NO_LEADER))),
            next = data.next() => next,
        };

        match next {
            Some(Ok(next)) => Some((Frame::data(next), Some((data, no_leader)))),
            Some(Err(Ended(status))) => Some((format.last_frame(Some(&status))?, None)),
            None => Some((format.last_frame(None)?, None)),
        }
    })
}

/// Answers every call of a method with the same error.
#[allow(clippy::needless_pass_by_value, reason = "the signature of all kinds of calls")]
pub(crate) fn refuse(
    call: Arc<Call>,
    _: Request<RequestBody>,
    status: fn() -> GrpcStatus,
) -> Ready<Response<Body>> {
    ready(Format::of(&call).fail(&status()))
}

/// Waits for a message, and encodes it together with those that are ready after it: each frame
/// costs more than a small message.
async fn next_data<A: Record + 'static>(
    mut messages: Pin<&mut stream::Peekable<impl Stream<Item = Result<A, GrpcStatus>>>>,
    call: &Call,
) -> Option<Result<Bytes, GrpcStatus>> {
    let format = Format::of(call);
    let first = match messages.next().await? {
        Ok(first) => first,
        Err(status) => return Some(Err(status)),
    };

    // Many watchers that encode a large change in JSON would keep the runtime from serving writes.
    // Protocol buffers only copy it.
    let is_costly = format == Format::Json && first.encoded_len() > INLINE_JSON_BYTES_MAX;
    let write = move || {
        let mut data = Vec::new();
        format.write_item(&first, &mut data);
        data
    };
    let mut data = if is_costly { Box::pin(call.cluster.bulk_scan(write)).await } else { write() };

    // Not in JSON, because some clients of the gateway expect one message in each chunk. An error
    // stays in the stream for the next call.
    while format == Format::Grpc
        && data.len() < FRAME_BYTES
        && let Some(Some(Ok(next))) = messages.as_mut().next_if(Result::is_ok).now_or_never()
    {
        format.write_item(&next, &mut data);
    }
    Some(Ok(data.into()))
}

/// Splits `data` into parts of [`PART_BYTES`], except that the last one may have up to twice that.
fn parts(mut data: Bytes) -> impl Iterator<Item = Bytes> {
    std::iter::from_fn(move || {
        if data.is_empty() {
            return None;
        }

        // A small rest stays with this part. In HTTP/2 only a large frame has a stall timeout, so a
        // client could stop before a small last part, which keeps all of `data` in memory.
        let bytes = if data.len() < 2 * PART_BYTES { data.len() } else { PART_BYTES };
        Some(data.split_to(bytes))
    })
}

/// Waits until there has been no leader for longer than an election takes.
async fn leaderless(has_leader: impl Fn() -> bool) {
    let mut misses = 0;
    while misses < LEADERLESS_CHECKS {
        sleep(LEADER_INTERVAL).await;
        misses = if has_leader() { 0 } else { misses + 1 };
    }
}

fn has_leader(call: &Call) -> bool {
    call.cluster.status().is_ok_and(|status| status.leader.is_some() && !status.quorum.lost)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::Instant;

    #[tokio::test(start_paused = true)]
    async fn a_stream_that_requires_a_leader_outlasts_elections() {
        let begun = Instant::now();
        // Two elections of up to 3 s, then the quorum is lost.
        leaderless(|| matches!(begun.elapsed().as_secs(), 0 | 2 | 6..10)).await;
        assert_eq!(begun.elapsed().as_secs(), 13);
    }
}
