//! Retention of the log: replicas in memory, in simulated time.

use async_trait::async_trait;
use axon_core::config::History;
use axon_core::internals::storage::builtin::DiskEngine;
use axon_core::internals::transport::memory::{Cut, Faults, MemNetwork, MemTransport};
use axon_core::testing::FaultyDisk;
use axon_core::transport::{Channel, Lane, Transport, TransportError};
use axon_core::{Cluster, LogIndex};
use axon_testkit::{replicas, until};
use bytes::Bytes;
use futures_util::SinkExt;
use std::path::Path;
use std::sync::Arc;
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

/// Sends entries and snapshots to the third replica at 250 kB a second.
struct SlowLink(MemTransport);

#[async_trait]
impl Transport for SlowLink {
    async fn connect(&self, address: &str, lane: Lane) -> Result<Channel, TransportError> {
        let mut channel = self.0.connect(address, lane).await?;
        if address == "n3" && lane != Lane::Control {
            channel.sink = Box::pin(channel.sink.with(async |frame: Bytes| {
                tokio::time::sleep(Duration::from_micros(4 * frame.len() as u64)).await;
                Ok(frame)
            }));
        }
        Ok(channel)
    }

    async fn accept(&self) -> Result<Channel, TransportError> {
        self.0.accept().await
    }

    fn local_address(&self) -> String {
        self.0.local_address()
    }
}

/// Starts three replicas, the first one on `disk`, and writes 15 MiB twice as fast as the third one receives them.
async fn outrun_one(disk: &FaultyDisk, directory: &Path, history: History) -> Vec<Cluster> {
    let network = MemNetwork::new();
    let describe = |number| {
        let replica = replicas::in_memory(&network, number).settings(|config| {
            (config.history, config.log_retention_bytes) = (history, 1 << 20);
            config.checkpoint_interval = Duration::from_secs(1);
        });
        if number > 1 {
            return replica;
        }
        replica
            .transport(Arc::new(SlowLink(network.transport("n1"))))
            .data_dir(directory)
            .storage(Arc::new(DiskEngine::on(Arc::new(disk.clone()), 1 << 20)))
            .settings(|config| (config.in_memory, config.disk_reserve_bytes) = (false, 0))
    };
    let replicas = replicas::start(3, describe).await;
    for _ in 0..240 {
        replicas[0].store().put("key", vec![7; VALUE_BYTES]).await.unwrap();
        tokio::time::sleep(Duration::from_millis(125)).await;
    }
    replicas
}

#[test]
fn a_slow_follower_holds_the_log_that_it_lacks_until_space_is_scarce() {
    axon_testkit::simulate(1, async {
        let (disk, directory) = (FaultyDisk::new(), tempfile::tempdir().unwrap());
        let replicas = outrun_one(&disk, directory.path(), History::default()).await;
        let status = |at: usize| replicas[at].status().unwrap();
        let (purged, received) = (status(0).purged_index, status(2).applied_index);
        assert!(purged > LogIndex(80) && received < LogIndex(130), "{purged} and {received}");
        assert_eq!(replicas[0].metrics().snapshot_sends.micros.count(), 0);

        // Far above the watermark of 10 MiB, but less than two segments of the log.
        disk.leave_free(60 << 20, 200 << 20);
        tokio::time::sleep(Duration::from_secs(12)).await;
        assert!(status(0).purged_index > LogIndex(210), "{}", status(0).purged_index);
        until_caught_up(&replicas[0]).await;
    });
}

#[test]
fn a_slow_follower_gets_a_snapshot_if_that_is_smaller_than_the_log() {
    axon_testkit::simulate(1, async {
        let (disk, directory) = (FaultyDisk::new(), tempfile::tempdir().unwrap());
        let replicas = outrun_one(&disk, directory.path(), History::LatestOnly).await;
        let status = replicas[0].status().unwrap();
        assert!(status.last_log_index.0 - status.purged_index.0 < 120, "{status:?}");
        assert!(replicas[0].metrics().snapshot_sends.micros.count() > 0);
    });
}
