//! Retention of the log: one replica in memory, in simulated time.

use axon_core::LogIndex;
use axon_core::internals::transport::memory::MemNetwork;
use axon_testkit::replicas;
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
