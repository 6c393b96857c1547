//! Ways out of a full disk that change many pages of the state at once. Time is simulated.

use axon_core::internals::transport::memory::MemNetwork;
use axon_core::testing::FaultyDisk;
use axon_core::{Cluster, Error, Expiry, KeyRange, Op, Store};
use axon_testkit::{replicas, simulate, until};
use futures_util::future::join_all;
use std::path::Path;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

const DISK_BYTES: u64 = 100 << 20;
/// The number of pages that [`scatter`] fills.
const PAGES: u64 = 4_500;
const KEYS_PER_PAGE: u64 = 7;

async fn start(root: &Path, disk: &FaultyDisk) -> Cluster {
    crate::capture_log();
    disk.set_size(DISK_BYTES);
    let network = MemNetwork::new();
    let describe = |number| crate::disk_space::describe(root, &network, number, disk);
    replicas::start(1, describe).await.remove(0)
}

/// Writes small values, and gives `expiry` to about one key of each page.
async fn scatter(store: &Store, expiry: Expiry) {
    let put = |number: &u64| {
        let expiry = if number.is_multiple_of(KEYS_PER_PAGE) { expiry } else { Expiry::Never };
        Op::put_expiring(small_key(*number), vec![0; 500], expiry)
    };

    let numbers: Vec<u64> = (0..PAGES * KEYS_PER_PAGE).collect();
    for batch in numbers.chunks(500) {
        store.txn().then(batch.iter().map(put)).commit().await.unwrap();
    }
}

fn small_key(number: u64) -> String {
    format!("small/{number:06}")
}

/// Writes large values until the disk is full.
async fn fill(store: &Store) {
    for number in 0.. {
        if let Err(error) = store.put(format!("large/{number}"), vec![0; 500_000]).await {
            return assert_eq!(error, Error::DiskFull);
        }
    }
}

async fn delete_until_writable(store: &Store) {
    store.delete_range_in_batches(KeyRange::prefix("large/")).await.unwrap();
    until("writes resume", async || store.put("k", "v").await.ok()).await;
}

#[test]
#[ignore = "expensive"]
fn the_end_of_a_lease_with_scattered_keys_does_not_block_a_full_store() {
    simulate(1, async {
        let root = tempfile::tempdir().unwrap();
        let cluster = start(root.path(), &FaultyDisk::new()).await;
        let store = cluster.store();
        let lease = store.leases().grant(None, Duration::from_hours(1)).await.unwrap();
        scatter(&store, Expiry::Lease(lease)).await;
        fill(&store).await;

        // A download that makes no progress must not keep the old pages.
        let mut held = cluster.backup().await.unwrap();
        store.leases().revoke(lease).await.unwrap();
        sleep(Duration::from_secs(5)).await;

        cluster.backup().await.unwrap();
        delete_until_writable(&store).await;
        let left = store.prefix("small/").count().await.unwrap().count;
        assert_eq!(left, PAGES * (KEYS_PER_PAGE - 1));

        held.next().await.unwrap();
        assert!(held.next().await.unwrap_err().to_string().contains("disk space"));
    });
}

/// Each of these deletes first deletes the expired keys that share the deadline of its key.
#[test]
#[ignore = "expensive"]
fn deletes_that_meet_expired_keys_do_not_block_a_full_store() {
    simulate(1, async {
        let root = tempfile::tempdir().unwrap();
        let cluster = start(root.path(), &FaultyDisk::new()).await;
        let store = cluster.store();
        let ttl = Duration::from_mins(2);
        scatter(&store, Expiry::after(ttl)).await;
        let deadline = Instant::now() + ttl;
        fill(&store).await;

        sleep_until(deadline).await;
        assert!(cluster.metrics().expiring_keys > 0, "no expired key is left to meet");
        let delete = |page: u64| store.delete(small_key(page * KEYS_PER_PAGE));
        for deleted in join_all((0..PAGES).step_by(50).map(delete)).await {
            assert!(!deleted.unwrap().existed);
        }

        delete_until_writable(&store).await;
        let left = store.prefix("small/").count().await.unwrap().count;
        assert_eq!(left, PAGES * (KEYS_PER_PAGE - 1));
    });
}

#[test]
fn the_history_is_kept_if_giving_it_up_would_not_help() {
    simulate(1, async {
        let root = tempfile::tempdir().unwrap();
        let disk = FaultyDisk::new();
        let cluster = start(root.path(), &disk).await;
        let store = cluster.store();
        disk.set_size(100 * DISK_BYTES);
        for _ in 0..8 {
            store.put("k", vec![0; 500_000]).await.unwrap();
        }
        cluster.checkpoint().await.unwrap();
        let compacted = cluster.status().unwrap().compacted_revision;

        // Another program fills the disk.
        disk.leave_free(4 << 20, 100 * DISK_BYTES);
        sleep(Duration::from_secs(30)).await;
        assert_eq!(store.put("k", "v").await, Err(Error::DiskFull));
        assert_eq!(cluster.status().unwrap().compacted_revision, compacted);
    });
}
