//! Retention of the log: replicas in memory, in simulated time.

use axon_core::internals::transport::memory::{Cut, Faults, MemNetwork};
use axon_core::{Cluster, LogIndex};
use axon_testkit::{replicas, until};
use std::time::Duration;

const VALUE_BYTES: usize = 64 << 10;

#[test]
fn a_log_over_its_retention_is_purged_at_checkpoints_but_triggers_none() {
    axon_testkit::simulate(1, async {
        let network = MemNetwork::new();
        let describe = |number| {
            replicas::in_memory(&network, number).settings(|config| {
                config.log_retention_bytes = 1 << 20;
                config.memory_bytes = Some(4 << 30);
                config.checkpoint_interval = Duration::from_hours(1);
            })
        };
        let replica = replicas::start(1, describe).await.remove(0);
        let store = replica.store();
        // About 16 MiB in ten seconds.
        let fill = async || {
            for number in 0..250 {
                store.put(format!("{number}"), vec![7; VALUE_BYTES]).await.unwrap();
                tokio::time::sleep(Duration::from_millis(40)).await;
            }
        };
        fill().await;
        assert_eq!(replica.metrics().checkpoint_micros.count(), 0);
        assert_eq!(replica.status().unwrap().purged_index, LogIndex(0));

        let checkpoint = replica.checkpoint().await.unwrap();
        tokio::time::sleep(Duration::from_secs(5)).await;
        let purged = replica.status().unwrap().purged_index;
        assert!(purged > LogIndex(200) && purged <= checkpoint, "purged up to {purged}");
        fill().await;
        assert_eq!(replica.metrics().checkpoint_micros.count(), 1, "only the requested checkpoint");
    });
}

/// Starts three replicas, cuts the third one off, and writes until it needs a snapshot.
async fn leave_one_behind(network: &MemNetwork, cut: Cut) -> Vec<Cluster> {
    let describe = |number| {
        replicas::in_memory(network, number).settings(|config| config.log_retention_bytes = 1 << 20)
    };
    let replicas = replicas::start(3, describe).await;
    network.isolate("n3", Some(cut));
    for _ in 0..100 {
        replicas[0].store().put("key", vec![7; VALUE_BYTES]).await.unwrap();
    }
    tokio::time::sleep(Duration::from_secs(90)).await;
    let purged = replicas[0].status().unwrap().purged_index;
    assert!(purged > LogIndex(50), "purged up to {purged}");
    network.heal();
    replicas
}

async fn until_caught_up(leader: &Cluster) {
    until("all followers have caught up", async || {
        leader.status().unwrap().peers.iter().all(|peer| peer.lag == Some(0)).then_some(())
    })
    .await;
}

#[test]
fn a_frozen_follower_does_not_stop_the_purge() {
    axon_testkit::simulate(1, async {
        until_caught_up(&leave_one_behind(&MemNetwork::new(), Cut::Stall).await[0]).await;
    });
}

#[test]
fn a_snapshot_whose_reply_is_lost_is_not_sent_forever() {
    axon_testkit::simulate(1, async {
        let (network, delay) = (MemNetwork::new(), Duration::from_millis(200));
        let replicas = leave_one_behind(&network, Cut::Break).await;
        let slow = Faults { delay_min: delay, delay_max: delay, ..Faults::default() };
        network.set_faults("n3", "n1", slow);
        until("the snapshot is installed", async || {
            (replicas[2].metrics().snapshot_receipts.micros.count() > 0).then_some(())
        })
        .await;
        assert_eq!(replicas[0].metrics().snapshot_sends.micros.count(), 0);
        network.isolate("n3", Some(Cut::Break));
        network.heal();
        until_caught_up(&replicas[0]).await;
        assert_eq!(
            replicas[2].metrics().snapshot_receipts.micros.count(),
            1,
            "it is not loaded again"
        );
    });
}
