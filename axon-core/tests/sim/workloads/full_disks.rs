//! A client that fills the disks, and empties the store again.
//!
//! However the disks were filled and whatever fails meanwhile, deletes must pass and writes must
//! resume. If they do not, the run exceeds its deadline.

use crate::plan::SMALL_DISK_BYTES;
use crate::random::one_of;
use crate::simulation::Simulation;
use axon_core::internals::Rng;
use axon_core::internals::runtime;
use axon_core::internals::sizes::Sizes;
use axon_core::{Error, KeyLease, KeyRange, Op, Store};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const PREFIX: &str = "fill/";
/// The bytes of the values of one write.
const WRITE_BYTES: usize = 128 << 10;
/// The number of writes whose values alone fill a disk.
const WRITES_MAX: u64 = SMALL_DISK_BYTES / WRITE_BYTES as u64;
/// The time to live of keys that are left to expire. Filling the disks must take less.
const TTL: Duration = Duration::from_secs(30);

/// What the disks are filled with.
#[derive(Debug, Clone, Copy)]
enum Filling {
    LargeValues,
    /// Values that are stored in the rows of their keys.
    SmallValues,
    /// Large values that are left to expire, instead of being deleted.
    LeasedKeys,
}

pub struct DiskFiller {
    pub sim: Arc<Simulation>,
    pub rng: Rng,
}

impl DiskFiller {
    pub async fn run(mut self) {
        let fillings = [Filling::LargeValues, Filling::SmallValues, Filling::LeasedKeys];

        while !self.sim.is_ending() {
            let filling = one_of(&mut self.rng, &fillings);
            let writes = self.fill(filling).await;
            self.sim.trace.note(format!("the disks are full after {writes} writes of {filling:?}"));

            self.empty(filling).await;

            let emptied = runtime::now();
            let put = |store: Store| async move { store.put("resumed", "").await };
            self.sim.retry(&mut self.rng, put).await;
            self.sim.trace.note(format!("writes resume after {:?}", emptied.elapsed()));
        }
    }

    /// Deletes the keys, or waits until they have expired.
    async fn empty(&mut self, filling: Filling) {
        let empty = |store: Store| async move {
            if matches!(filling, Filling::LeasedKeys) {
                while store.prefix(PREFIX).count().await?.count > 0 {
                    tokio::time::sleep(Duration::from_secs(1)).await;
                }
                return Ok(());
            }
            store.delete_range_in_steps(KeyRange::prefix(PREFIX)).await.map(drop)
        };
        self.sim.retry(&mut self.rng, empty).await;
    }

    /// Writes until a write is rejected, or the disks must have been full. Returns the number of
    /// writes.
    async fn fill(&mut self, filling: Filling) -> u64 {
        let value_bytes = match filling {
            Filling::SmallValues => Sizes::current().inline_value_bytes_max,
            Filling::LargeValues | Filling::LeasedKeys => WRITE_BYTES,
        };
        let lease = match filling {
            Filling::LeasedKeys => KeyLease::New { ttl_millis: TTL.as_millis() as u64 },
            Filling::LargeValues | Filling::SmallValues => KeyLease::None,
        };

        // Each attempt continues where the previous one has stopped.
        let written = Arc::new(AtomicU64::new(0));
        let fill = |store: Store| {
            let written = written.clone();
            async move {
                for write in written.load(Ordering::Relaxed)..WRITES_MAX {
                    let key = |number| format!("{PREFIX}{write}/{number}");
                    let put = |number| Op::put_leased(key(number), vec![0; value_bytes], lease);
                    let puts = (0..WRITE_BYTES / value_bytes).map(put);

                    match store.txn().then(puts).commit().await {
                        Ok(_) => written.store(write + 1, Ordering::Relaxed),
                        Err(Error::DiskFull) => break,
                        Err(error) => return Err(error),
                    }
                }
                Ok(())
            }
        };

        self.sim.retry(&mut self.rng, fill).await;
        written.load(Ordering::Relaxed)
    }
}
