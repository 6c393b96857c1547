//! Keys with a time to live, across restarts, restores and jumps of clocks, in simulated time.

use axon_core::backup::RestoreOptions;
use axon_core::internals::runtime::simulation;
use axon_core::internals::transport::memory::MemNetwork;
use axon_core::{Builder, Cluster, Expiry, Op, Store};
use axon_testkit::{DEADLINE, replicas, simulate};
use std::path::Path;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

const TTL: Duration = Duration::from_mins(1);
const MOMENT: Duration = Duration::from_millis(500);
const DAY_MILLIS: i64 = 86_400_000;

fn on_disk(network: &MemNetwork, root: &Path, number: u64) -> Builder {
    let builder = replicas::in_memory(network, number).data_dir(root.join(number.to_string()));
    builder.settings(|config| config.in_memory = false)
}

async fn count(store: &Store) -> u64 {
    store.prefix("").count().await.unwrap().count
}

/// Asserts that the only key of `store` is deleted at `deadline`.
async fn assert_expires_at(store: &Store, deadline: Instant) {
    sleep_until(deadline - MOMENT).await;
    assert_eq!(count(store).await, 1, "the key has expired early");
    sleep_until(deadline + MOMENT).await;
    assert_eq!(count(store).await, 0, "the key has not expired");
}

#[test]
fn an_overwrite_or_a_delete_leaves_nothing_and_waiting_keys_write_nothing() {
    simulate(1, async {
        let cluster = Cluster::builder().in_memory().init().start().await.unwrap();
        let store = cluster.store();
        for key in ["refreshed", "refreshed", "permanent", "deleted"] {
            store.put(key, "v").ttl(TTL).await.unwrap();
        }
        store.put("permanent", "v").await.unwrap();
        store.delete("deleted").await.unwrap();
        assert_eq!(store.leases().list(None, 10).await.unwrap(), []);
        assert_eq!(cluster.metrics().expiring_keys, 1);

        let last_index = cluster.status().unwrap().last_log_index;
        sleep(TTL / 2).await;
        assert_eq!(cluster.status().unwrap().last_log_index, last_index);

        sleep(TTL).await;
        assert_eq!(count(&store).await, 1);
        assert_eq!(cluster.metrics().expiring_keys, 0);
    });
}

#[test]
fn keys_that_expired_while_all_replicas_were_down_are_not_served() {
    for replica_count in [1, 3] {
        let root = tempfile::tempdir().unwrap();
        simulate(1, async {
            let network = MemNetwork::new();
            let builder = |number| on_disk(&network, root.path(), number);
            let mut nodes = replicas::start(replica_count, builder).await;

            // These take several steps to delete.
            for batch in 0..3 {
                let put = |key| Op::put_expiring(format!("{batch}/{key}"), "", Expiry::after(TTL));
                nodes[0].store().txn().then((0..500).map(put)).commit().await.unwrap();
            }
            nodes[0].store().put("later", "v").ttl(3 * TTL).await.unwrap();
            let deadline = Instant::now() + 3 * TTL;

            for node in nodes.drain(..) {
                node.shutdown().await.unwrap();
            }
            sleep(2 * TTL).await;

            // Of three clocks, one may be wrong.
            simulation::shift_wall_clock(3, DAY_MILLIS);
            for number in 1..=replica_count {
                nodes.push(simulation::on_node(number, builder(number).start()).await.unwrap());
            }

            assert_eq!(count(&nodes[0].store().with_timeout(DEADLINE)).await, 1);
            assert_expires_at(&nodes[0].store(), deadline).await;
        });
    }
}

#[test]
fn neither_a_jump_of_a_clock_nor_a_rolling_restart_moves_a_deadline() {
    for (replica_count, jump) in [(1, DAY_MILLIS), (1, -DAY_MILLIS), (3, DAY_MILLIS)] {
        let root = tempfile::tempdir().unwrap();
        simulate(1, async {
            let network = MemNetwork::new();
            let builder = |number| on_disk(&network, root.path(), number);
            let mut nodes = replicas::start(replica_count, builder).await;
            nodes[0].store().put("k", "v").ttl(TTL).await.unwrap();
            let deadline = Instant::now() + TTL;

            for (number, node) in (1..).zip(&mut nodes) {
                simulation::shift_wall_clock(number, jump);
                sleep(TTL / 10).await;

                if replica_count > 1 {
                    node.shutdown().await.unwrap();
                    *node = simulation::on_node(number, builder(number).start()).await.unwrap();
                    node.wait_ready(DEADLINE).await.unwrap();
                }
            }
            nodes[0].store().delete("absent").await.unwrap();
            assert_expires_at(&nodes[0].store(), deadline).await;
        });
    }
}

#[test]
fn a_backup_keeps_deadlines() {
    let dir = tempfile::tempdir().unwrap();
    simulate(1, async {
        let cluster = Cluster::builder().in_memory().init().start().await.unwrap();
        cluster.store().put("sooner", "v").ttl(TTL).await.unwrap();
        cluster.store().put("later", "v").ttl(3 * TTL).await.unwrap();
        let deadline = Instant::now() + 3 * TTL;

        let mut parts = cluster.backup().await.unwrap();
        let mut file = Vec::new();
        while let Some(part) = parts.next().await.unwrap() {
            file.extend_from_slice(&part);
        }
        sleep(2 * TTL).await;

        let target = Cluster::builder().data_dir(dir.path());
        target.restore(&file[..], RestoreOptions::default()).unwrap();
        let restored = Cluster::open(dir.path()).await.unwrap().store();
        assert_eq!(count(&restored).await, 1);
        assert_expires_at(&restored, deadline).await;
    });
}
