//! Elections and leadership on disks whose syncs take seconds. Time is simulated.

use axon_core::Cluster;
use axon_core::internals::runtime::simulation;
use axon_core::internals::transport::memory::{Cut, MemNetwork};
use axon_core::testing::FaultyDisk;
use axon_testkit::{DEADLINE, replicas, simulate, until};
use std::path::Path;
use std::time::Duration;
use tokio::time::sleep;

/// Starts three replicas, of which the first is the leader.
async fn start_three(root: &Path) -> Vec<Cluster> {
    crate::capture_log();
    let network = MemNetwork::new();
    let describe = |number| crate::disk_space::describe(root, &network, number, &FaultyDisk::new());
    replicas::start(3, describe).await
}

fn highest_term(cluster: &[Cluster]) -> u64 {
    cluster.iter().map(|replica| replica.status().unwrap().term).max().unwrap()
}

fn slow_all_syncs(time: Duration) {
    for node in 1..=3 {
        simulation::slow_syncs(node, time);
    }
}

#[test]
fn voters_with_slow_disks_elect_a_leader_and_keep_it() {
    for (seed, sync_millis) in (1..).zip([[0, 700], [5_000, 0], [700, 700], [5_000, 5_000]]) {
        simulate(seed, async {
            let root = tempfile::tempdir().unwrap();
            let mut cluster = start_three(root.path()).await;
            let term = highest_term(&cluster);
            for (node, millis) in (2..).zip(sync_millis) {
                simulation::slow_syncs(node, Duration::from_millis(millis));
            }
            drop(cluster.remove(0));

            let store = cluster[0].store().with_timeout(DEADLINE);
            for _ in 0..5 {
                store.put("k", "v").await.unwrap();
            }

            // A slow winner hands over to a faster voter.
            let elections = highest_term(&cluster) - term;
            assert!(elections <= 2, "{elections} elections with syncs of {sync_millis:?} ms");
        });
    }
}

#[test]
fn a_stall_of_shared_storage_causes_no_election() {
    simulate(1, async {
        let root = tempfile::tempdir().unwrap();
        let cluster = start_three(root.path()).await;
        let term = highest_term(&cluster);
        let store = cluster[1].store().with_timeout(DEADLINE);
        store.put("k", "v").await.unwrap();

        // A voter whose write ends just before the stall is ahead of the others.
        sleep(Duration::from_secs(2)).await;

        for seconds in [3, 3, 4, 8, 15] {
            slow_all_syncs(Duration::from_secs(seconds));
            let put = tokio::spawn(store.put("k", "v").into_future());
            sleep(Duration::from_secs(1)).await;
            slow_all_syncs(Duration::ZERO);

            put.await.unwrap().unwrap();
            sleep(Duration::from_secs(10)).await;
            assert_eq!(highest_term(&cluster), term, "after a stall of {seconds} s");
        }
    });
}

/// A simulated write waits before it reaches the disk, as a real one does for a free inode.
#[test]
fn a_write_that_does_not_become_durable_is_a_finding_whatever_it_waits_for() {
    simulate(1, async {
        let root = tempfile::tempdir().unwrap();
        let cluster = start_three(root.path()).await;

        slow_all_syncs(Duration::from_secs(30));
        cluster[0].store().put("k", "v").await.unwrap_err();
        let health = cluster[0].health().unwrap();
        assert!(!health.writable && health.finding("disk_stalled").is_some(), "{health:?}");

        slow_all_syncs(Duration::ZERO);
        until("writes resume", async || cluster[0].health().unwrap().writable.then_some(())).await;
    });
}

#[test]
#[ignore = "expensive"]
fn a_crash_right_after_a_snapshot_leaves_a_directory_that_opens() {
    (1..=6).for_each(|seed| simulate(seed, crash_right_after_a_snapshot()));
}

async fn crash_right_after_a_snapshot() {
    let root = tempfile::tempdir().unwrap();
    let network = MemNetwork::new();
    let describe = |number, disk: &FaultyDisk| {
        let builder = crate::disk_space::describe(root.path(), &network, number, disk);
        builder.configure(|config| config.log_retention_bytes = 0)
    };
    let disks = [FaultyDisk::new(), FaultyDisk::new(), FaultyDisk::new()];
    let cluster = replicas::start(3, |number| describe(number, &disks[number as usize - 1])).await;

    for replica in &cluster {
        replica.store().put("k", "committed").await.unwrap();
    }

    // The first leader appends many entries that are never committed.
    network.isolate("n1", Some(Cut::Break));
    for _ in 0..100 {
        tokio::spawn(cluster[0].store().put("k", "uncommitted").into_future());
        sleep(Duration::from_millis(3)).await;
    }

    // The next one commits fewer, and purges them.
    let store = cluster[1].store().with_timeout(DEADLINE);
    store.put("k", vec![7; 1_100_000]).await.unwrap();
    sleep(Duration::from_secs(10)).await;
    let purged = cluster[1].status().unwrap().purged_index;
    let old = cluster[0].status().unwrap();
    assert!((old.committed_index.next()..=old.last_log_index).contains(&purged));

    simulation::slow_syncs(1, Duration::from_secs(1));
    network.heal();
    let revision = cluster[1].status().unwrap().revision;
    let installing = async {
        while cluster[0].status().unwrap().revision < revision {
            sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(DEADLINE, installing).await.unwrap();
    let disk = disks[0].crash(1);
    cluster[0].kill().await;

    let restarted = describe(1, &disk).start().await.unwrap();
    restarted.wait_ready(DEADLINE).await.unwrap();
}
