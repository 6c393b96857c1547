//! Keys with a time to live, across restarts, restores and jumps of clocks.

use axon_core::backup::RestoreOptions;
use axon_core::internals::runtime::simulation;
use axon_core::internals::transport::memory::{Cut, MemNetwork};
use axon_core::{Builder, Cluster, Expiry, Op, ReadConsistency, Store};
use axon_testkit::{DEADLINE, replicas, simulate};
use futures_util::future::{join_all, try_join_all};
use std::path::Path;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

const TTL: Duration = Duration::from_mins(1);
const MOMENT: Duration = Duration::from_millis(500);
const DAY_MILLIS: i64 = 86_400_000;

fn on_disk(network: &MemNetwork, root: &Path, number: u64) -> Builder {
    let builder = replicas::in_memory(network, number).data_dir(root.join(number.to_string()));
    builder.configure(|config| config.in_memory = false)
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

        // A new cluster records its settings first.
        sleep(TTL / 4).await;
        let last_index = cluster.status().unwrap().last_log_index;
        sleep(TTL / 2).await;
        assert_eq!(cluster.status().unwrap().last_log_index, last_index);

        sleep(TTL).await;
        assert_eq!(count(&store).await, 1);
        assert_eq!(cluster.metrics().expiring_keys, 0);
    });
}

#[test]
fn a_ttl_that_is_shorter_than_a_tick_holds_up_no_read() {
    simulate(1, async {
        let network = MemNetwork::new();
        let nodes = replicas::start(3, |number| replicas::in_memory(&network, number)).await;
        let store = nodes[0].store();

        for round in 0..10 {
            sleep(Duration::from_millis(37 * round)).await;
            store.put("k", "v").ttl(Duration::from_millis(20)).await.unwrap();
            sleep(Duration::from_millis(23)).await;

            let begun = Instant::now();
            store.snapshot().await.unwrap();
            assert!(begun.elapsed() < Duration::from_millis(20), "{:?}", begun.elapsed());
        }
    });
}

#[test]
fn no_read_on_any_replica_returns_a_key_after_its_deadline() {
    simulate(1, async {
        let network = MemNetwork::new();
        let nodes = replicas::start(3, |number| replicas::in_memory(&network, number)).await;
        sleep(TTL).await;

        for (round, node) in (0..).zip(nodes.iter().cycle().take(12)) {
            let ttl = Duration::from_millis(1_000 + 37 * round);
            nodes[0].store().put("k", "v").ttl(ttl).await.unwrap();
            sleep(ttl + Duration::from_millis(1)).await;

            let consistency = [ReadConsistency::Linearizable, ReadConsistency::Local];
            let store = node.store().with_consistency(consistency[round as usize % 2]);
            let found = tokio::join!(store.get("k"), store.prefix("").page(), count(&store));
            assert_eq!(
                (found.0, found.1.unwrap().items, found.2),
                (Ok(None), vec![], 0),
                "{round}"
            );
        }
    });
}

#[test]
#[ignore = "expensive"]
fn keys_that_expired_during_an_outage_are_not_served() {
    for (replica_count, survivors) in [(1, 0), (3, 0), (3, 1)] {
        let root = tempfile::tempdir().unwrap();
        simulate(1, async {
            let network = MemNetwork::new();
            let builder = |number| on_disk(&network, root.path(), number);
            let mut nodes = replicas::start(replica_count, builder).await;

            // These take several batches to delete.
            for batch in 0..3 {
                let put = |key| Op::put_expiring(format!("{batch}/{key}"), "", Expiry::after(TTL));
                nodes[0].store().txn().then((0..500).map(put)).commit().await.unwrap();
            }
            nodes[0].store().put("later", "v").ttl(3 * TTL).await.unwrap();
            let deadline = Instant::now() + 3 * TTL;

            for node in nodes.drain(survivors as usize..) {
                node.shutdown().await.unwrap();
            }
            sleep(2 * TTL).await;

            // Of three clocks, one may be wrong.
            simulation::shift_wall_clock(3, DAY_MILLIS);
            for number in survivors + 1..=replica_count {
                nodes.push(simulation::on_node(number, builder(number).start()).await.unwrap());
            }

            let first_answer = loop {
                match nodes[0].store().prefix("").count().await {
                    Ok(counted) => break counted.count,
                    Err(_) => sleep(Duration::from_millis(1)).await,
                }
            };
            assert_eq!(first_answer, 1, "with {survivors} of {replica_count} replicas left");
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
fn a_clock_that_was_corrected_does_not_move_a_deadline_at_the_next_start() {
    for error in [DAY_MILLIS, -DAY_MILLIS] {
        let dir = tempfile::tempdir().unwrap();
        simulate(1, async {
            let open = async || simulation::on_node(1, Cluster::open(dir.path())).await.unwrap();
            simulation::shift_wall_clock(1, error);
            let cluster = open().await;
            cluster.store().put("k", "v").ttl(TTL).await.unwrap();
            let deadline = Instant::now() + TTL;

            simulation::shift_wall_clock(1, -error);
            if error > 0 {
                cluster.store().delete("absent").await.unwrap();
            }
            sleep(TTL / 4).await;
            cluster.shutdown().await.unwrap();
            sleep(TTL / 4).await;
            assert_expires_at(&open().await.store(), deadline).await;
        });
    }
}

/// A restore blocks its thread, so this runs in real time.
#[tokio::test]
async fn a_backup_keeps_deadlines() {
    let short_ttl = Duration::from_secs(2);
    let cluster = Cluster::builder().in_memory().init().start().await.unwrap();
    cluster.store().put("later", "v").ttl(10 * TTL).await.unwrap();
    cluster.store().put("sooner", "v").ttl(short_ttl).await.unwrap();

    let mut parts = cluster.backup().await.unwrap();
    let mut file = Vec::new();
    while let Some(part) = parts.next().await.unwrap() {
        file.extend_from_slice(&part);
    }
    sleep(short_ttl).await;

    let dir = tempfile::tempdir().unwrap();
    Cluster::builder().data_dir(dir.path()).restore(&file[..], RestoreOptions::default()).unwrap();
    let restored = Cluster::open(dir.path()).await.unwrap().store();
    assert_eq!(restored.get("sooner").await, Ok(None));
    assert_eq!(restored.get("later").await, cluster.store().get("later").await);
}

/// Stores keys that live for 30 days, [`TTL`] and five times that, and keeps the store closed for
/// twice the TTL. Then sets the clock back by 60 days. Returns the deadline of the key `later`.
async fn close_and_set_the_clock_back(dir: &Path) -> Instant {
    let cluster = open(dir).await;
    cluster.store().put("month", "v").ttl(Duration::from_hours(30 * 24)).await.unwrap();
    cluster.store().put("minute", "v").ttl(TTL).await.unwrap();
    cluster.store().put("later", "v").ttl(5 * TTL).await.unwrap();
    let later = Instant::now() + 5 * TTL;
    cluster.shutdown().await.unwrap();

    sleep(2 * TTL).await;
    simulation::shift_wall_clock(1, -60 * DAY_MILLIS);
    later
}

async fn open(dir: &Path) -> Cluster {
    simulation::on_node(1, Cluster::open(dir)).await.unwrap()
}

#[test]
fn no_key_expires_early_at_the_start_after_one_with_a_clock_that_was_behind() {
    for wrong_starts in [1, 2] {
        let dir = tempfile::tempdir().unwrap();
        simulate(1, async {
            close_and_set_the_clock_back(dir.path()).await;
            for _ in 0..wrong_starts {
                let cluster = open(dir.path()).await;
                cluster.store().put("new", "v").ttl(TTL).await.unwrap();
                cluster.shutdown().await.unwrap();
                sleep(TTL / 2).await;
            }

            simulation::shift_wall_clock(1, 60 * DAY_MILLIS);
            let cluster = open(dir.path()).await;
            for key in ["month", "later", "new"] {
                assert!(cluster.store().get(key).await.unwrap().is_some(), "{key} has expired");
            }

            // From now on, downtimes count again.
            cluster.shutdown().await.unwrap();
            sleep(5 * TTL).await;
            assert_eq!(count(&open(dir.path()).await.store()).await, 1);
        });
    }
}

#[test]
fn downtimes_count_again_once_an_idle_store_has_run_with_the_right_clock() {
    let dir = tempfile::tempdir().unwrap();
    simulate(1, async {
        close_and_set_the_clock_back(dir.path()).await;
        let cluster = open(dir.path()).await;
        sleep(TTL / 4).await;
        simulation::shift_wall_clock(1, 60 * DAY_MILLIS);
        sleep(TTL / 4).await;
        cluster.shutdown().await.unwrap();

        sleep(10 * TTL).await;
        assert_eq!(count(&open(dir.path()).await.store()).await, 1);
    });
}

#[test]
fn no_replica_is_ready_while_the_clocks_are_behind_and_a_restart_does_not_end_the_wait() {
    let root = tempfile::tempdir().unwrap();
    simulate(1, async {
        let network = MemNetwork::new();
        let describe = |number| on_disk(&network, root.path(), number);
        let mut nodes = replicas::start(3, describe).await;
        nodes[0].store().put("minute", "v").ttl(TTL).await.unwrap();

        let shift = |millis| (1..=3).for_each(|node| simulation::shift_wall_clock(node, millis));
        for shift_millis in [-DAY_MILLIS, 0] {
            join_all(nodes.iter().map(Cluster::shutdown)).await;
            sleep(TTL).await;
            shift(shift_millis);

            let start = |number| simulation::on_node(number, describe(number).start());
            nodes = try_join_all((1..=3).map(start)).await.unwrap();
            sleep(Duration::from_secs(10)).await;
            assert!(nodes.iter().all(|node| node.readiness().is_err()));
        }

        shift(DAY_MILLIS);
        assert_eq!(nodes[0].store().get("minute").await, Ok(None));
    });
}

#[test]
fn a_start_waits_for_a_clock_that_is_behind_to_be_set() {
    let dir = tempfile::tempdir().unwrap();
    simulate(1, async {
        let later = close_and_set_the_clock_back(dir.path()).await;
        let setting = async {
            sleep(Duration::from_secs(15)).await;
            simulation::shift_wall_clock(1, 60 * DAY_MILLIS);
        };
        let (cluster, ()) = tokio::join!(open(dir.path()), setting);

        let store = cluster.store();
        assert_eq!(store.get("minute").await, Ok(None));
        assert!(store.delete("month").await.unwrap().existed, "it has expired early");
        assert_expires_at(&store, later).await;
    });
}

#[test]
fn no_key_expires_early_if_a_clock_that_was_behind_is_set_later() {
    for step in [60 * DAY_MILLIS, 100 * DAY_MILLIS] {
        let dir = tempfile::tempdir().unwrap();
        simulate(1, async {
            close_and_set_the_clock_back(dir.path()).await;
            let store = open(dir.path()).await.store();
            store.put("new", "v").ttl(TTL).await.unwrap();
            let deadline = Instant::now() + TTL;

            simulation::shift_wall_clock(1, step);
            sleep_until(deadline - MOMENT).await;
            assert!(store.get("new").await.unwrap().is_some(), "it has expired early");
            assert!(store.delete("month").await.unwrap().existed, "it has expired early");
        });
    }
}

#[test]
fn a_view_drops_a_key_at_its_deadline_even_if_it_is_cut_off_or_its_clock_is_ahead() {
    for (is_cut_off, jump) in [(true, 0), (false, DAY_MILLIS), (true, DAY_MILLIS)] {
        simulate(1, async {
            let network = MemNetwork::new();
            let nodes = replicas::start(3, |number| replicas::in_memory(&network, number)).await;
            let sessions = nodes[2].store().typed::<u32>("");
            let view = simulation::on_node(3, sessions.live()).await.unwrap();
            view.barrier(sessions.put("k", &1).ttl(TTL).await.unwrap().revision).await.unwrap();
            let deadline = Instant::now() + TTL;

            simulation::shift_wall_clock(3, jump);
            sleep_until(deadline - 2 * MOMENT).await;
            if is_cut_off {
                network.isolate("n3", Some(Cut::Stall));
            }

            sleep_until(deadline - MOMENT / 5).await;
            assert_eq!(view.len(), 1, "the key has expired early");
            sleep_until(deadline + MOMENT / 5).await;
            assert_eq!(view.get("k"), Ok(None));
        });
    }
}
