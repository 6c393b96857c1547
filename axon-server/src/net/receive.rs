//! Reads request bodies.
//!
//! * A body larger than its limit is never held, whether or not its length was announced.
//! * Its memory is charged to a budget as it arrives; beyond the client's share it is rejected.
//! * A body that has already arrived needs no timer.

use super::Permit;
use crate::wire::problem::{Code, Problem};
use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::Body as HttpBody;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

/// A complete request body. Holds its share of the budget until dropped.
#[derive(Debug)]
pub(crate) struct ReceivedBody {
    bytes: Bytes,
    /// Whether `bytes` is a window into the connection's read buffer.
    is_borrowed: bool,
    permit: Permit,
}

impl ReceivedBody {
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Also charges the `bytes` by which the body grows when it is decoded.
    pub(crate) fn charge_growth(&mut self, bytes: usize) -> Result<(), Problem> {
        let total = self.permit.amount() + bytes;
        charge(&mut self.permit, total)
    }

    /// Frees the body, and returns its permit to cover what was decoded from it.
    pub(crate) fn into_permit(self) -> Permit {
        self.permit
    }

    /// Returns `part`, which must be a slice of this body, for long-term use.
    ///
    /// A body in one frame is a window into the connection's read buffer, all of which even a short
    /// slice would keep alive. So `part` is copied from such a body, which is small. A body of
    /// several frames has its own buffer, which is shared.
    pub(crate) fn keep(&self, part: &[u8]) -> Bytes {
        if self.is_borrowed { Bytes::copy_from_slice(part) } else { self.bytes.slice_ref(part) }
    }
}

/// Waits at most `limit` for `reading`, which reads a request.
pub(crate) async fn in_time<T>(
    limit: Duration,
    reading: impl Future<Output = T>,
) -> Result<T, Problem> {
    let mut reading = pin!(reading);

    // Most bodies arrive in one packet with the head and need no timer.
    if let Poll::Ready(read) = futures_util::poll!(reading.as_mut()) {
        return Ok(read);
    }

    Box::pin(tokio::time::timeout(limit, reading)).await.map_err(|_| {
        let error = format!("request body timed out after {} s", limit.as_secs_f64());
        Problem::new(Code::RequestTimeout, error).retryable()
    })
}

/// Charges `bytes` of a request body to `permit`.
pub(crate) fn charge(permit: &mut Permit, bytes: usize) -> Result<(), Problem> {
    if !permit.try_resize(bytes) {
        return Err(Problem::overloaded("too many request bodies are in flight; retry shortly"));
    }
    Ok(())
}

/// Reads `body` to its end, and charges it to `permit`. Fails beyond `limit` bytes.
pub(crate) async fn receive(
    body: impl HttpBody<Data = Bytes>,
    limit: usize,
    mut permit: Permit,
) -> Result<ReceivedBody, Problem> {
    if body.size_hint().lower() > limit as u64 {
        return Err(Problem::body_too_large(limit));
    }
    let announced = body.size_hint().exact().map_or(0, |bytes| bytes as usize);

    // The first frame is kept as it is. Only a second one makes a buffer necessary.
    let mut first = Bytes::new();
    let mut buffer = Vec::new();

    let mut body = pin!(body);
    while let Some(frame) = body.frame().await {
        let frame =
            frame.map_err(|_| Problem::bad_request("the body is truncated or malformed"))?;
        let Ok(data) = frame.into_data() else { continue };

        let bytes_before = first.len() + buffer.len();
        let bytes = bytes_before + data.len();
        if bytes > limit {
            return Err(Problem::body_too_large(limit));
        }

        if bytes_before == 0 {
            charge(&mut permit, bytes)?;
            first = data;
            continue;
        }

        // The buffer is allocated for all that was announced, so that is charged.
        let capacity = bytes.max(announced);
        charge(&mut permit, capacity)?;
        if buffer.is_empty() {
            buffer.reserve_exact(capacity);
            buffer.extend_from_slice(&std::mem::take(&mut first));
        }
        buffer.extend_from_slice(&data);
    }

    let is_borrowed = buffer.is_empty();
    let bytes = if is_borrowed { first } else { Bytes::from(buffer) };
    Ok(ReceivedBody { bytes, is_borrowed, permit })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::net::Budget;
    use crate::net::budget::tests::permit;
    use futures_util::stream;
    use http_body_util::{Full, StreamBody};
    use hyper::body::Frame;
    use std::convert::Infallible;

    fn frames(parts: &[&'static str]) -> impl HttpBody<Data = Bytes, Error = Infallible> + use<> {
        let parts: Vec<_> =
            parts.iter().map(|part| Ok(Frame::data(Bytes::from_static(part.as_bytes())))).collect();
        StreamBody::new(stream::iter(parts))
    }

    #[tokio::test]
    async fn a_body_is_assembled_from_its_frames() {
        let budget = Budget::new("test", 100);
        let received =
            receive(frames(&["ab", "", "cd", "e"]), 5, permit(&budget, "a")).await.unwrap();
        assert_eq!(received.bytes(), b"abcde");
        assert_eq!(received.keep(&received.bytes()[1..3]), "bc");
        assert_eq!(budget.used(), 5);
        drop(received);
        assert_eq!(budget.used(), 0);
    }

    #[tokio::test]
    async fn rejects_a_body_over_the_limit_with_or_without_a_length() {
        let budget = Budget::new("test", 100);
        let announced = receive(Full::new(Bytes::from("abcdef")), 5, permit(&budget, "a")).await;
        let streamed = receive(frames(&["abc", "def"]), 5, permit(&budget, "a")).await;
        assert_eq!(announced.unwrap_err().code(), Code::TooLarge);
        assert_eq!(streamed.unwrap_err().code(), Code::TooLarge);
        assert_eq!(budget.used(), 0, "the budget is released");
    }

    #[tokio::test]
    async fn rejects_bodies_over_the_budget_until_others_are_dropped() {
        let budget = Budget::new("test", 4);
        let first = receive(frames(&["abc"]), 5, permit(&budget, "a")).await.unwrap();
        let second = receive(frames(&["def"]), 5, permit(&budget, "a")).await;
        assert_eq!(second.unwrap_err().code(), Code::Overloaded);
        drop(first);
        assert!(receive(frames(&["def"]), 5, permit(&budget, "a")).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn a_body_that_does_not_arrive_times_out() {
        let timed_out = in_time(Duration::from_secs(30), std::future::pending::<()>()).await;
        assert_eq!(timed_out.unwrap_err().code(), Code::RequestTimeout);
    }
}
