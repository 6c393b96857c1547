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
use axon_core::{Cluster, Error, Expiry, KeyRange, LeaseId, Op, Rejection, Store};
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
/// One in this many scattered keys has a lease.
const KEYS_PER_PAGE: usize = 12;

/// What the disks are filled with.
#[derive(Debug, Clone, Copy)]
enum Filling {
    LargeValues,
    /// Values that are stored in the rows of their keys.
    SmallValues,
    /// Large values that are left to expire, instead of being deleted.
    ExpiringKeys,
    /// Small values, of which about one in each page is attached to a lease, and then large ones.
    /// The lease is revoked first.
    Scattered(LeaseId),
}

impl Filling {
    /// Returns the puts of the write with the number `write`.
    fn puts(self, write: u64) -> impl Iterator<Item = Op> {
        let is_small = match self {
            Self::SmallValues => true,
            Self::Scattered(_) => write < WRITES_MAX / 8,
            Self::LargeValues | Self::ExpiringKeys => false,
        };
        let value_bytes =
            if is_small { Sizes::current().inline_value_bytes_max } else { WRITE_BYTES };

        (0..WRITE_BYTES / value_bytes).map(move |number| {
            let expiry = match self {
                Self::ExpiringKeys => Expiry::after(TTL),
                Self::Scattered(lease) if number % KEYS_PER_PAGE == 1 => Expiry::Lease(lease),
                _ => Expiry::Never,
            };
            Op::put_expiring(format!("{PREFIX}{write}/{number}"), vec![0; value_bytes], expiry)
        })
    }
}

pub struct DiskFiller {
    pub sim: Arc<Simulation>,
    pub rng: Rng,
}

impl DiskFiller {
    pub async fn run(mut self) {
        while !self.sim.is_ending() {
            let Some(filling) = self.choose_filling().await else { return };
            let writes = self.fill(filling).await;
            self.sim.trace.note(format!("the disks are full after {writes} writes of {filling:?}"));

            // Nobody reads this backup.
            let back_up = |cluster: Cluster| async move { cluster.backup().await };
            let _held = self.sim.retry_on_cluster(&mut self.rng, back_up).await;
            self.empty(filling).await;

            let emptied = runtime::now();
            let put = |store: Store| async move { store.put("resumed", "").await };
            self.sim.retry(&mut self.rng, put).await;
            self.sim.trace.note(format!("writes resume after {:?}", emptied.elapsed()));
        }
    }

    async fn choose_filling(&mut self) -> Option<Filling> {
        if self.rng.once_in(2) {
            let fillings = [Filling::LargeValues, Filling::SmallValues, Filling::ExpiringKeys];
            return Some(one_of(&mut self.rng, &fillings));
        }

        let ttl = Duration::from_hours(1);
        let grant = |store: Store| async move { store.leases().grant(None, ttl).await };
        self.sim.retry(&mut self.rng, grant).await.map(Filling::Scattered)
    }

    /// Deletes the keys, or waits until they have expired.
    async fn empty(&mut self, filling: Filling) {
        let empty = |store: Store| async move {
            if matches!(filling, Filling::ExpiringKeys) {
                while store.prefix(PREFIX).count().await?.count > 0 {
                    tokio::time::sleep(Duration::from_secs(1)).await;
                }
                return Ok(());
            }
            if let Filling::Scattered(lease) = filling {
                match store.leases().revoke(lease).await {
                    Ok(_) | Err(Error::Rejected(Rejection::LeaseNotFound { .. })) => {}
                    Err(error) => return Err(error),
                }
            }
            store.delete_range_in_batches(KeyRange::prefix(PREFIX)).await.map(drop)
        };
        self.sim.retry(&mut self.rng, empty).await;
    }

    /// Writes until a write is rejected, or the disks must have been full. Returns the number of
    /// writes.
    async fn fill(&mut self, filling: Filling) -> u64 {
        // Each attempt continues where the previous one has stopped.
        let written = Arc::new(AtomicU64::new(0));
        let fill = |store: Store| {
            let written = written.clone();
            async move {
                for write in written.load(Ordering::Relaxed)..WRITES_MAX {
                    match store.txn().then(filling.puts(write)).commit().await {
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
