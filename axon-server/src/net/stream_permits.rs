//! Limits how many clients stream the whole store at the same time.
//!
//! A stream holds a snapshot, and disk space with it, for as long as its client takes to read. So
//! the number of streams is limited, and further ones are refused or queued. A stream
//! that can wait leaves the last quarter of the permits to clients that have none. When no permit
//! is left for it, a new stream may evict another one, whose response then breaks off:
//!
//! * It evicts a stream of a client that has at least two more than its own client. So nobody can
//!   keep others from their first stream, however it reads and however often it reconnects. A
//!   stream that can wait evicts in this way only after [`EVICTION_DELAY`], only if its client has
//!   no other stream, and only a stream that has made no progress for as long.
//! * Or it evicts a stream below [`BYTES_PER_SECOND_MIN`], unless that is in its first minute or
//!   its client has fewer streams.

use super::ClientId;
use crate::wire::problem::Problem;
use axon_core::Error;
use axon_core::serve::KeyedMutex;
use parking_lot::{Mutex, MutexGuard};
use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

/// How long a stream waits for a free permit before it evicts one of a client with more streams.
const EVICTION_DELAY: Duration = Duration::from_secs(5);
/// How long a stream keeps its permit, however slow its client is.
const PROTECTED_FOR: Duration = Duration::from_mins(1);
/// The average rate at which a stream keeps its permit when others wait for one.
const BYTES_PER_SECOND_MIN: u64 = 1 << 20;

/// The permits to stream from a node. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct StreamPermits(Arc<PermitsInner>);

#[derive(Debug, Default)]
struct PermitsInner {
    streams_max: usize,
    streams: Mutex<Vec<Arc<StreamProgress>>>,
    /// Queues the waiting streams of each client, so that only its first waits for `released`.
    client_queues: KeyedMutex<ClientId>,
    released: Notify,
}

/// How far a stream has come.
#[derive(Debug)]
struct StreamProgress {
    client: ClientId,
    since: Instant,
    bytes: AtomicU64,
    advanced_at: Mutex<Instant>,
}

impl StreamProgress {
    /// Returns the average rate in bytes a second.
    fn rate(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed) / self.since.elapsed().as_secs().max(1)
    }

    fn is_stalled(&self) -> bool {
        self.advanced_at.lock().elapsed() >= EVICTION_DELAY
    }

    fn is_slow(&self) -> bool {
        self.since.elapsed() >= PROTECTED_FOR && self.rate() < BYTES_PER_SECOND_MIN
    }
}

/// When a new stream may evict one of a client that has more. Slow streams can always be evicted.
#[derive(Debug, Clone, Copy)]
enum Rebalance {
    Always,
    IfStalled,
    Never,
}

/// The right to stream; released when dropped.
#[derive(Debug)]
pub(crate) struct StreamPermit {
    progress: Arc<StreamProgress>,
    permits: StreamPermits,
}

impl StreamPermits {
    pub(crate) fn new(streams_max: usize) -> Self {
        Self(Arc::new(PermitsInner { streams_max, ..PermitsInner::default() }))
    }

    /// Returns a permit at once, or refuses it.
    pub(crate) fn acquire(&self, client: &ClientId) -> Result<StreamPermit, Problem> {
        let overloaded = || Problem::overloaded("too many concurrent backups; retry shortly");
        self.take(client, Rebalance::Always).ok_or_else(overloaded)
    }

    /// Waits for a permit. Cancel safe.
    pub(crate) async fn wait(&self, client: &ClientId) -> StreamPermit {
        let _first_of_client = self.0.client_queues.lock(client.clone()).await;
        let begun = Instant::now();

        loop {
            let released = self.0.released.notified();
            let has_waited = begun.elapsed() >= EVICTION_DELAY;
            let rebalance = if has_waited { Rebalance::IfStalled } else { Rebalance::Never };
            if let Some(permit) = self.take(client, rebalance) {
                return permit;
            }

            // Time alone can make an eviction possible, so try again also without a release.
            let _ = timeout(EVICTION_DELAY, released).await;
        }
    }

    /// Takes a free permit, or that of an evicted stream.
    fn take(&self, client: &ClientId, rebalance: Rebalance) -> Option<StreamPermit> {
        let progress = Arc::new(StreamProgress {
            client: client.clone(),
            since: Instant::now(),
            bytes: AtomicU64::new(0),
            advanced_at: Mutex::new(Instant::now()),
        });

        let mut streams = self.streams();
        let can_wait = !matches!(rebalance, Rebalance::Always);
        let has_stream = streams.iter().any(|stream| stream.client == *client);
        let reserved = if can_wait && has_stream { self.0.streams_max.div_ceil(4) } else { 0 };
        if streams.len() + reserved >= self.0.streams_max {
            let victim = choose_victim(&streams, client, rebalance)?;
            streams.swap_remove(victim);
        }
        streams.push(progress.clone());
        drop(streams);

        Some(StreamPermit { progress, permits: self.clone() })
    }

    fn streams(&self) -> MutexGuard<'_, Vec<Arc<StreamProgress>>> {
        self.0.streams.lock()
    }
}

/// Returns the index of the stream that a new one of `client` evicts: of those that it may, the
/// slowest of the client with most streams.
fn choose_victim(
    streams: &[Arc<StreamProgress>],
    client: &ClientId,
    rebalance: Rebalance,
) -> Option<usize> {
    let count =
        |client: &ClientId| streams.iter().filter(|stream| stream.client == *client).count();
    let own = count(client);

    let may_evict = |stream: &StreamProgress| {
        let may_rebalance = match rebalance {
            Rebalance::Always => true,
            Rebalance::IfStalled => own == 0 && stream.is_stalled(),
            Rebalance::Never => false,
        };
        let theirs = count(&stream.client);
        let has_too_many = may_rebalance && theirs > own + 1;
        let is_too_slow = theirs >= own && stream.is_slow();
        has_too_many || is_too_slow
    };
    let candidates = streams.iter().enumerate().filter(|(_, stream)| may_evict(stream));
    let (index, _) =
        candidates.min_by_key(|(_, stream)| (Reverse(count(&stream.client)), stream.rate()))?;
    Some(index)
}

impl StreamPermit {
    /// Counts bytes produced for the client; fails if another stream has taken the permit.
    pub(crate) fn record(&self, bytes: usize) -> Result<(), Error> {
        self.progress.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        *self.progress.advanced_at.lock() = Instant::now();
        if self.permits.streams().iter().any(|stream| Arc::ptr_eq(stream, &self.progress)) {
            return Ok(());
        }

        let client = &self.progress.client;
        tracing::warn!(%client, "evicted a slow backup or download: other clients are waiting");
        Err(Error::overloaded(PROTECTED_FOR))
    }
}

impl Drop for StreamPermit {
    fn drop(&mut self) {
        self.permits.streams().retain(|stream| !Arc::ptr_eq(stream, &self.progress));
        self.permits.0.released.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use futures_util::FutureExt;

    const STREAMS_MAX: usize = 8;

    fn client(number: usize) -> ClientId {
        ClientId::at([10, 0, 0, number as u8].into())
    }

    #[tokio::test(start_paused = true)]
    async fn only_slow_streams_lose_their_permit_and_only_to_new_clients() {
        let permits = StreamPermits::new(STREAMS_MAX);
        let streams: Vec<StreamPermit> =
            (0..STREAMS_MAX).map(|number| permits.acquire(&client(number)).unwrap()).collect();
        assert!(permits.acquire(&client(10)).is_err(), "all are protected at first");

        tokio::time::advance(PROTECTED_FOR).await;
        for (number, stream) in streams.iter().enumerate() {
            let bytes = if number < 2 { 10 << 20 } else { 100 << 20 };
            stream.record(bytes).unwrap();
        }
        streams[1].record(1).unwrap();

        let new = [permits.acquire(&client(10)).unwrap(), permits.acquire(&client(11)).unwrap()];
        assert!(permits.acquire(&client(12)).is_err(), "fast streams keep their permits");
        for (number, stream) in streams.iter().enumerate() {
            assert_eq!(stream.record(1).is_ok(), number >= 2);
        }
        drop(streams);
        assert_eq!(permits.streams().len(), new.len());
    }

    #[tokio::test(start_paused = true)]
    async fn a_waiting_stream_leaves_room_for_others_and_evicts_none_that_is_being_read() {
        let permits = StreamPermits::new(3);
        let take = |number| permits.wait(&client(number)).now_or_never();
        let mut running = vec![take(1).unwrap(), take(1).unwrap()];
        assert!(take(1).is_none());
        running.push(take(2).unwrap());

        let other = client(3);
        let mut waiting = std::pin::pin!(permits.wait(&other));

        for _ in 0..20 {
            assert!(timeout(Duration::from_secs(1), &mut waiting).await.is_err());
            for stream in &running {
                stream.record(1 << 20).unwrap();
            }
        }
        timeout(3 * EVICTION_DELAY, waiting).await.expect("the others have stopped reading");
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_with_many_streams_cannot_keep_out_others() {
        let permits = StreamPermits::new(STREAMS_MAX);
        let many: Vec<StreamPermit> =
            (0..STREAMS_MAX).map(|_| permits.acquire(&client(1)).unwrap()).collect();
        let other = permits.acquire(&client(2)).unwrap();
        assert_eq!(many.iter().filter(|stream| stream.record(1).is_ok()).count(), STREAMS_MAX - 1);

        // The first client reconnects at once, and later, when the other stream is slow.
        assert!(permits.acquire(&client(1)).is_err());
        tokio::time::advance(2 * PROTECTED_FOR).await;
        let _again = permits.acquire(&client(1)).unwrap();
        other.record(1).unwrap();
    }
}
