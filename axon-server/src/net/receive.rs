//! Reads request bodies and limits the memory of bodies in both directions.
//!
//! * A request body larger than its limit is never held, whether or not its length was announced.
//! * All request bodies together are bounded by a semaphore with a permit for each byte; beyond it they are
//!   rejected.
//! * Pages and the answers of transactions wait for a [`PageBudget`] before they are built. Once they are on
//!   their way, [`http`](crate::net) counts what clients do not read.
//! * A body that has already arrived needs no timer.

use crate::net::guarded;
use crate::wire::problem::{Code, Problem};
use axon_core::store::PAGE_BYTES_MAX;
use axum::body::Body;
use axum::http::Response;
use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::Body as HttpBody;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

/// A complete request body. Holds its share of the budget until dropped.
#[derive(Debug)]
pub(crate) struct Received<'a> {
    bytes: Bytes,
    /// Whether `bytes` is a window into the connection's read buffer.
    borrowed: bool,
    _permit: SemaphorePermit<'a>,
}

impl Received<'_> {
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns `part`, which must be a slice of this body, for long-term use.
    ///
    /// A body in one frame is a window into the connection's read buffer. Stored as it is, sixteen bytes
    /// would keep all of that buffer alive. So such a body, which is small, is copied. A body of several
    /// frames has its own buffer, which is shared.
    pub(crate) fn keep(&self, part: &[u8]) -> Bytes {
        if self.borrowed { Bytes::copy_from_slice(part) } else { self.bytes.slice_ref(part) }
    }
}

/// Reads `body` to its end: at most `limit` bytes, within `timeout`.
pub(crate) async fn receive(
    body: impl HttpBody<Data = Bytes>,
    limit: usize,
    timeout: Duration,
    budget: &Semaphore,
) -> Result<Received<'_>, Problem> {
    if body.size_hint().lower() > limit as u64 {
        return Err(Problem::body_too_large(limit));
    }
    let mut read = pin!(read(body, limit, budget));
    // Most bodies arrive in one packet with the head and need no timer.
    if let Poll::Ready(received) = futures_util::poll!(read.as_mut()) {
        return received;
    }
    tokio::time::timeout(timeout, read).await.unwrap_or_else(|_| {
        Err(Problem::new(
            Code::RequestTimeout,
            format!("the body did not arrive within {} s", timeout.as_secs_f64()),
        )
        .retryable())
    })
}

async fn read(
    body: impl HttpBody<Data = Bytes>,
    limit: usize,
    budget: &Semaphore,
) -> Result<Received<'_>, Problem> {
    let acquire = |bytes: usize| {
        let permit = budget.try_acquire_many(bytes as u32);
        permit.map_err(|_| {
            Problem::overloaded("too many request bodies are in flight; retry shortly")
        })
    };
    let mut permit = acquire(0)?;
    let announced = body.size_hint().exact().map_or(0, |bytes| bytes as usize).min(limit);
    let mut body = pin!(body);
    let mut first = Bytes::new();
    let mut gathered = Vec::new();
    while let Some(frame) = body.frame().await {
        let frame =
            frame.map_err(|_| Problem::bad_request("the body is incomplete or malformed"))?;
        let Ok(data) = frame.into_data() else { continue };
        if first.len() + gathered.len() + data.len() > limit {
            return Err(Problem::body_too_large(limit));
        }
        permit.merge(acquire(data.len())?);
        if first.is_empty() && gathered.is_empty() {
            first = data;
            continue;
        }
        if gathered.is_empty() {
            gathered.reserve_exact(announced.max(first.len() + data.len()));
            gathered.extend_from_slice(&std::mem::take(&mut first));
        }
        gathered.extend_from_slice(&data);
    }
    let borrowed = gathered.is_empty();
    let bytes = if borrowed { first } else { Bytes::from(gathered) };
    Ok(Received { bytes, borrowed, _permit: permit })
}

/// Limits the bytes of responses in memory, from when they are built until they are on their way.
#[derive(Debug, Clone)]
pub(crate) struct PageBudget {
    // A permit is 1 KiB.
    free: Arc<Semaphore>,
    bytes: usize,
}

/// The share of one page; released when dropped.
#[derive(Debug)]
pub(crate) struct PagePermit(OwnedSemaphorePermit);

impl PageBudget {
    /// How long a new page waits for slow clients.
    const WAIT: Duration = Duration::from_secs(2);

    pub(crate) fn new(bytes: usize) -> Self {
        Self { free: Arc::new(Semaphore::new(bytes >> 10)), bytes }
    }

    /// Reserves memory to build a page in; waits for it for a short time.
    pub(crate) async fn acquire(&self) -> Result<PagePermit, Problem> {
        self.reserve(PAGE_BYTES_MAX).await
    }

    /// Reserves memory like [`acquire`](Self::acquire), for `values` values of up to `bytes` bytes and their encoding.
    pub(crate) async fn acquire_values(
        &self,
        values: usize,
        bytes: usize,
    ) -> Result<PagePermit, Problem> {
        self.reserve(values.saturating_mul(2 * bytes).min(self.bytes)).await
    }

    /// Reserves memory like [`acquire`](Self::acquire), for so many bytes.
    pub(crate) async fn reserve(&self, bytes: usize) -> Result<PagePermit, Problem> {
        let overloaded =
            || Problem::overloaded("too many large responses are in flight; retry shortly");
        let permit = self.free.clone().acquire_many_owned(bytes.div_ceil(1 << 10) as u32);
        let permit = tokio::time::timeout(Self::WAIT, permit).await.map_err(|_| overloaded())?;
        Ok(PagePermit(permit.expect("the semaphore is never closed")))
    }
}

impl PagePermit {
    /// Reduces the share to what `response` needs, and holds that until the response is sent.
    pub(crate) fn hold(mut self, response: Response<Body>) -> Response<Body> {
        let needed = (response.body().size_hint().lower() as usize).div_ceil(1 << 10);
        drop(self.0.split(self.0.num_permits().saturating_sub(needed)));
        response.map(|body| Body::new(guarded(body, self)))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use futures_util::stream;
    use http_body_util::{Full, StreamBody};
    use hyper::body::Frame;
    use std::convert::Infallible;

    const TIMEOUT: Duration = Duration::from_secs(30);

    fn frames(parts: &[&'static str]) -> impl HttpBody<Data = Bytes, Error = Infallible> + use<> {
        let parts: Vec<_> =
            parts.iter().map(|part| Ok(Frame::data(Bytes::from_static(part.as_bytes())))).collect();
        StreamBody::new(stream::iter(parts))
    }

    #[tokio::test]
    async fn a_body_is_assembled_from_its_frames() {
        let budget = Semaphore::new(100);
        let received = receive(frames(&["ab", "", "cd", "e"]), 5, TIMEOUT, &budget).await.unwrap();
        assert_eq!(received.bytes(), b"abcde");
        assert_eq!(received.keep(&received.bytes()[1..3]), "bc");
        assert_eq!(budget.available_permits(), 95);
        drop(received);
        assert_eq!(budget.available_permits(), 100);
    }

    #[tokio::test]
    async fn rejects_a_body_over_the_limit_with_or_without_a_length() {
        let budget = Semaphore::new(100);
        let announced = receive(Full::new(Bytes::from("abcdef")), 5, TIMEOUT, &budget).await;
        let streamed = receive(frames(&["abc", "def"]), 5, TIMEOUT, &budget).await;
        assert_eq!(announced.unwrap_err().code(), Code::TooLarge);
        assert_eq!(streamed.unwrap_err().code(), Code::TooLarge);
        assert_eq!(budget.available_permits(), 100, "the budget is released");
    }

    #[tokio::test]
    async fn rejects_bodies_over_the_budget_until_others_are_dropped() {
        let budget = Semaphore::new(5);
        let first = receive(frames(&["abc"]), 5, TIMEOUT, &budget).await.unwrap();
        let second = receive(frames(&["def"]), 5, TIMEOUT, &budget).await;
        assert_eq!(second.unwrap_err().code(), Code::Overloaded);
        drop(first);
        assert!(receive(frames(&["def"]), 5, TIMEOUT, &budget).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn a_page_holds_only_its_own_size_until_it_is_sent() {
        let budget = PageBudget::new(PAGE_BYTES_MAX + 4096);
        let first = budget.acquire().await.unwrap();
        let rejected = budget.acquire().await.unwrap_err();
        assert_eq!(rejected.code(), Code::Overloaded, "a page is being built");
        let held = first.hold(Response::new(Body::from(vec![0; 4000])));
        let second = budget.acquire().await.unwrap().hold(Response::new(Body::from(vec![0; 5000])));
        assert!(budget.acquire().await.is_err());
        drop((held, second));
        assert_eq!(budget.free.available_permits(), (PAGE_BYTES_MAX + 4096) >> 10);
    }

    #[tokio::test(start_paused = true)]
    async fn a_body_that_does_not_arrive_times_out() {
        let budget = Semaphore::new(5);
        let never = StreamBody::new(stream::pending::<Result<Frame<Bytes>, Infallible>>());
        let timed_out = receive(never, 5, TIMEOUT, &budget).await;
        assert_eq!(timed_out.unwrap_err().code(), Code::RequestTimeout);
    }
}
