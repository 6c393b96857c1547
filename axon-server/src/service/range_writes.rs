//! Admits writes that compare or delete large ranges.
//!
//! A replica applies nothing else while it visits the ranges of a write, however small the request is and even if it is
//! then rejected. So a node proposes one such write at a time, clients take turns, and after each one other writes have
//! the log for as long as it took.

use super::Call;
use crate::net::{Client, Turns};
use crate::wire::problem::Problem;
use axon_core::limits::OPERATIONS_MAX;
use axon_core::{Error, KeyRange, LocalSnapshot};
use std::ops::Bound;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until, timeout};

/// Ranges of up to so many keys and bytes cost no more than a transaction without ranges can.
const SMALL_KEYS: usize = OPERATIONS_MAX;
const SMALL_BYTES: usize = 4 << 20;
/// The pause after a write whose client has gone: its end is not observed.
const ABANDONED_PAUSE: Duration = Duration::from_secs(5);

/// The queue of one node.
#[derive(Debug)]
pub(super) struct RangeWrites {
    turns: Turns<Client>,
    /// When the next write may begin. Locked while one runs.
    next: Mutex<Instant>,
}

impl Default for RangeWrites {
    fn default() -> Self {
        Self { turns: Turns::default(), next: Mutex::new(Instant::now()) }
    }
}

impl Call {
    /// Runs `write`, which compares or deletes `ranges`. If they are large, it waits its turn first.
    pub(crate) async fn write_ranges<T>(
        &self,
        ranges: Vec<KeyRange>,
        write: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Problem> {
        // Boxed: most transactions have no ranges.
        if ranges.is_empty() || Box::pin(self.are_small(ranges)).await? {
            return Ok(write.await?);
        }
        let waiting = async {
            let turn = self.range_writes.turns.take(self.client.clone()).await;
            let next = self.range_writes.next.lock().await;
            sleep_until(*next).await;
            (turn, next)
        };
        let waited = Box::pin(timeout(self.turn_timeout(), waiting)).await;
        let busy = "too many writes with large ranges are waiting; retry shortly";
        let (_turn, mut next) = waited.map_err(|_| Problem::overloaded(busy))?;
        let begun = Instant::now();
        *next = begun + ABANDONED_PAUSE;
        let written = write.await;
        *next = Instant::now() + begun.elapsed();
        Ok(written?)
    }

    async fn are_small(&self, ranges: Vec<KeyRange>) -> Result<bool, Error> {
        let snapshot = self.local_snapshot().await?;
        self.cluster.scan(move || are_small(&snapshot, ranges)).await
    }
}

/// Reports whether all `ranges` together are small. Blocks on the disk.
fn are_small(snapshot: &LocalSnapshot, ranges: Vec<KeyRange>) -> Result<bool, Error> {
    let (mut keys, mut bytes) = (0, 0);
    for mut rest in ranges {
        loop {
            let page = snapshot.page(&rest, SMALL_KEYS + 1, SMALL_BYTES)?;
            let Some(last) = page.last() else { break };
            rest.start = Bound::Excluded(last.key.clone());
            keys += page.len();
            bytes += page.iter().map(|found| found.key.len() + found.value.len()).sum::<usize>();
            if keys > SMALL_KEYS || bytes > SMALL_BYTES {
                return Ok(false);
            }
        }
    }
    Ok(true)
}
