//! Limits how many clients stream the whole store at the same time.
//!
//! A stream holds a snapshot, and disk space with it, for as long as its client takes to read. Guarantees:
//!
//! * The number of streams at once is limited. Further ones are refused, or wait their turn.
//! * When all permits are taken, a new stream takes one from a client with more streams. So nobody can keep
//!   others from their first stream, however fast or slow it reads and however often it connects again. A stream that
//!   waits does so only after [`PATIENCE`], and only if it is its client's first.
//! * Otherwise it takes the permit of the slowest one below [`BYTES_PER_SECOND_MIN`], except in its first
//!   minute, and never from a client with fewer streams.
//!
//! A response that loses its permit breaks off.

use super::{Client, Turns};
use crate::wire::problem::Problem;
use axon_core::Error;
use parking_lot::{Mutex, MutexGuard};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

/// How long a stream waits for a permit to become free, before it takes one from a client with more streams.
const PATIENCE: Duration = Duration::from_secs(5);
/// How long a stream keeps its permit, however slow its client is.
const PROTECTED_FOR: Duration = Duration::from_mins(1);
/// The average rate at which a stream keeps its permit when others wait for one.
const BYTES_PER_SECOND_MIN: u64 = 1 << 20;

#[derive(Debug, Clone)]
pub(crate) struct StreamPermits(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    streams_max: usize,
    streams: Mutex<Vec<Arc<Progress>>>,
    /// Of the streams of a client that wait, only the first one watches for `released`.
    turns: Turns<Client>,
    released: Notify,
}

#[derive(Debug)]
struct Progress {
    client: Client,
    since: Instant,
    bytes: AtomicU64,
}

impl Progress {
    /// Returns the average rate in bytes a second.
    fn rate(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed) / self.since.elapsed().as_secs().max(1)
    }

    fn is_slow(&self) -> bool {
        self.since.elapsed() >= PROTECTED_FOR && self.rate() < BYTES_PER_SECOND_MIN
    }
}

/// The right to stream; released when dropped.
#[derive(Debug)]
pub(crate) struct StreamPermit {
    progress: Arc<Progress>,
    permits: StreamPermits,
}

impl StreamPermits {
    pub(crate) fn new(streams_max: usize) -> Self {
        Self(Arc::new(Shared { streams_max, ..Shared::default() }))
    }

    /// Returns a permit at once, or refuses it.
    pub(crate) fn acquire(&self, client: &Client) -> Result<StreamPermit, Problem> {
        let overloaded = || Problem::overloaded("too many concurrent backups; retry shortly");
        self.take(client, |_| true).ok_or_else(overloaded)
    }

    /// Waits for a permit. Cancel safe.
    pub(crate) async fn wait(&self, client: &Client) -> StreamPermit {
        let _turn = self.0.turns.take(client.clone()).await;
        let begun = Instant::now();
        loop {
            let released = self.0.released.notified();
            if let Some(permit) = self.take(client, |own| own == 0 && begun.elapsed() >= PATIENCE) {
                return permit;
            }
            // A stream may also become too slow.
            let _ = timeout(PATIENCE, released).await;
        }
    }

    /// `insists` tells from the number of the client's streams whether it takes a permit from one who has more.
    fn take(&self, client: &Client, insists: impl Fn(usize) -> bool) -> Option<StreamPermit> {
        let (since, bytes) = (Instant::now(), AtomicU64::new(0));
        let progress = Arc::new(Progress { client: client.clone(), since, bytes });
        let mut streams = self.streams();
        if streams.len() >= self.0.streams_max {
            let count =
                |client: &Client| streams.iter().filter(|stream| stream.client == *client).count();
            let own = count(client);
            let candidates = streams.iter().enumerate().filter_map(|(at, stream)| {
                let others = count(&stream.client);
                let gives_way =
                    (others > own + 1 && insists(own)) || (others >= own && stream.is_slow());
                gives_way.then(|| (usize::MAX - others, stream.rate(), at))
            });
            let (_, _, chosen) = candidates.min()?;
            streams.swap_remove(chosen);
        }
        streams.push(progress.clone());
        drop(streams);
        Some(StreamPermit { progress, permits: self.clone() })
    }

    fn streams(&self) -> MutexGuard<'_, Vec<Arc<Progress>>> {
        self.0.streams.lock()
    }
}

impl StreamPermit {
    /// Counts bytes produced for the client; fails if another stream has taken the permit.
    pub(crate) fn record(&self, bytes: usize) -> Result<(), Error> {
        self.progress.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        if self.permits.streams().iter().any(|stream| Arc::ptr_eq(stream, &self.progress)) {
            return Ok(());
        }
        tracing::warn!("evicted a slow backup or download: other clients are waiting");
        Err(Error::Overloaded { retry_after: PROTECTED_FOR })
    }
}

impl Drop for StreamPermit {
    fn drop(&mut self) {
        self.permits.streams().retain(|stream| !Arc::ptr_eq(stream, &self.progress));
        self.permits.0.released.notify_one();
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    const STREAMS_MAX: usize = 8;

    fn client(number: usize) -> Client {
        Client::at([10, 0, 0, number as u8].into())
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
    async fn a_client_with_many_streams_cannot_keep_out_others() {
        let permits = StreamPermits::new(STREAMS_MAX);
        let many: Vec<StreamPermit> =
            (0..STREAMS_MAX).map(|_| permits.acquire(&client(1)).unwrap()).collect();
        let other = permits.acquire(&client(2)).unwrap();
        assert_eq!(many.iter().filter(|stream| stream.record(1).is_ok()).count(), STREAMS_MAX - 1);
        // It connects again at once, and later, when the other stream is slow.
        assert!(permits.acquire(&client(1)).is_err());
        tokio::time::advance(2 * PROTECTED_FOR).await;
        let _again = permits.acquire(&client(1)).unwrap();
        other.record(1).unwrap();
    }
}
