//! Retention of the log: replicas in memory, in simulated time.

use async_trait::async_trait;
use axon_core::config::History;
use axon_core::internals::Rng;
use axon_core::internals::runtime::simulation;
use axon_core::internals::storage::builtin::DiskEngine;
use axon_core::internals::transport::memory::{Cut, Faults, MemNetwork, MemTransport};
use axon_core::testing::FaultyDisk;
use axon_core::transport::{Channel, Lane, Transport, TransportError};
use axon_core::{Builder, Cluster, LogIndex};
use axon_testkit::{DEADLINE, replicas, until};
use bytes::Bytes;
use futures_util::{SinkExt, StreamExt};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

const VALUE_BYTES: usize = 64 << 10;

#[test]
fn a_log_over_its_retention_is_purged_at_checkpoints_but_triggers_none() {
    axon_testkit::simulate(1, async {
        let network = MemNetwork::new();
        let describe = |number| {
            replicas::in_memory(&network, number).configure(|config| {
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

#[test]
fn the_retention_holds_across_restarts() {
    const RETENTION_BYTES: usize = 4 << 20;
    const RETAINED_VALUES: usize = RETENTION_BYTES / VALUE_BYTES;

    axon_testkit::simulate(1, async {
        let disk = Arc::new(FaultyDisk::new());
        let directory = tempfile::tempdir().unwrap();
        let describe = || {
            Cluster::builder()
                .name("node1")
                .transport(Arc::new(MemNetwork::new().transport("n1")))
                .data_dir(directory.path())
                .storage(Arc::new(DiskEngine::on(disk.clone(), 1 << 20)))
                .configure(|config| config.log_retention_bytes = RETENTION_BYTES as u64)
        };
        describe().create_cluster().await.unwrap();

        // The replica never runs long enough to write as much as it retains.
        let mut value_indexes = Vec::new();
        let mut purged = LogIndex(0);
        for _ in 0..5 {
            let replica = simulation::on_node(1, describe().start()).await.unwrap();
            replica.wait_ready(DEADLINE).await.unwrap();

            for _ in 0..RETAINED_VALUES / 2 {
                replica.store().put("key", vec![7; VALUE_BYTES]).await.unwrap();
                value_indexes.push(replica.status().unwrap().last_log_index);
            }

            tokio::time::sleep(Duration::from_secs(15)).await;
            purged = replica.status().unwrap().purged_index;
            replica.shutdown().await.unwrap();
        }

        // The headers of the entries count, too, and the log is purged in steps of a mebibyte.
        let expected = RETAINED_VALUES - 1..=RETAINED_VALUES + (1 << 20) / VALUE_BYTES;
        let retained = value_indexes.iter().filter(|index| **index > purged).count();
        assert!(expected.contains(&retained), "the log has {retained} values");
    });
}

/// Changes a channel to the third replica.
type Link = fn(Lane, Channel) -> Channel;

struct WithLink(MemTransport, Link);

#[async_trait]
impl Transport for WithLink {
    async fn connect(&self, address: &str, lane: Lane) -> Result<Channel, TransportError> {
        let channel = self.0.connect(address, lane).await?;
        Ok(if address == "n3" { self.1(lane, channel) } else { channel })
    }

    async fn accept(&self) -> Result<Channel, TransportError> {
        self.0.accept().await
    }

    fn local_address(&self) -> String {
        self.0.local_address()
    }

    async fn close(&self) {
        self.0.close().await;
    }
}

fn describe(network: &MemNetwork, number: u64, link: Link) -> Builder {
    let transport = WithLink(network.transport(&format!("n{number}")), link);
    let replica = Cluster::builder().name(format!("node{number}")).transport(Arc::new(transport));
    replica.in_memory().configure(|config| config.log_retention_bytes = 1 << 20)
}

/// Starts three replicas, cuts the third one off, and writes until it needs a snapshot.
async fn leave_one_behind(network: &MemNetwork, cut: Cut, link: Link) -> Vec<Cluster> {
    let replicas = replicas::start(3, |number| describe(network, number, link)).await;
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
        until_caught_up(&leave_one_behind(&MemNetwork::new(), Cut::Stall, |_, it| it).await[0])
            .await;
    });
}

#[test]
#[ignore = "expensive"]
fn a_snapshot_whose_reply_is_lost_is_not_sent_forever() {
    axon_testkit::simulate(1, async {
        let (network, delay) = (MemNetwork::new(), Duration::from_millis(200));
        let replicas = leave_one_behind(&network, Cut::Break, |_, it| it).await;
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

#[test]
#[ignore = "expensive"]
fn a_snapshot_that_keeps_failing_is_retried_at_growing_intervals() {
    static ATTEMPTS: AtomicUsize = AtomicUsize::new(0);
    let breaking = |lane, mut channel: Channel| {
        if lane == Lane::Snapshot {
            ATTEMPTS.fetch_add(1, Ordering::Relaxed);
            // Only the reply to the handshake arrives.
            channel.stream = Box::pin(channel.stream.take(1));
        }
        channel
    };
    axon_testkit::simulate(1, async {
        let _replicas = leave_one_behind(&MemNetwork::new(), Cut::Break, breaking).await;
        tokio::time::sleep(Duration::from_secs(20)).await;
        let attempts = ATTEMPTS.load(Ordering::Relaxed);
        assert!((5..15).contains(&attempts), "{attempts} attempts");
    });
}

#[test]
#[ignore = "expensive"]
fn a_snapshot_arrives_although_each_channel_breaks_after_a_few_chunks() {
    let breaking = |lane, mut channel: Channel| {
        let mut frames = 0;
        channel.sink = Box::pin(channel.sink.with(move |frame: Bytes| {
            frames += 1;
            let is_broken = lane == Lane::Snapshot && frames > 20;
            let error = TransportError::Closed { message: "reset".into() };
            std::future::ready(if is_broken { Err(error) } else { Ok(frame) })
        }));
        channel
    };
    axon_testkit::simulate(1, async {
        until_caught_up(&leave_one_behind(&MemNetwork::new(), Cut::Break, breaking).await[0]).await;
    });
}

/// Sends entries and snapshots at 250 kB a second.
fn slow(lane: Lane, mut channel: Channel) -> Channel {
    if lane != Lane::Control {
        channel.sink = Box::pin(channel.sink.with(async |frame: Bytes| {
            tokio::time::sleep(Duration::from_micros(4 * frame.len() as u64)).await;
            Ok(frame)
        }));
    }
    channel
}

/// Starts three replicas, the first one on `disk`, and writes 15 MiB twice as fast as the third one receives them.
async fn outrun_one(disk: &FaultyDisk, directory: &Path, history: History) -> Vec<Cluster> {
    let network = MemNetwork::new();
    let describe = |number| {
        let replica = describe(&network, number, slow).configure(|config| {
            (config.history, config.checkpoint_interval) = (history, Duration::from_secs(1));
        });
        if number > 1 {
            return replica;
        }
        replica
            .data_dir(directory)
            .storage(Arc::new(DiskEngine::on(Arc::new(disk.clone()), 1 << 20)))
            .configure(|config| (config.in_memory, config.disk_reserve_bytes) = (false, 0))
    };
    let replicas = replicas::start(3, describe).await;
    for _ in 0..240 {
        put_and_pause(&replicas[0]).await;
    }
    replicas
}

/// Writes one value, at twice the rate of a [`slow`] link.
async fn put_and_pause(leader: &Cluster) {
    leader.store().put("key", vec![7; VALUE_BYTES]).await.unwrap();
    tokio::time::sleep(Duration::from_millis(125)).await;
}

#[test]
fn a_slow_follower_holds_the_log_that_it_lacks_until_the_disk_fills_up() {
    axon_testkit::simulate(1, async {
        let (disk, directory) = (FaultyDisk::new(), tempfile::tempdir().unwrap());
        let replicas = outrun_one(&disk, directory.path(), History::default()).await;
        let status = |at: usize| replicas[at].status().unwrap();
        let (purged, received) = (status(0).purged_index, status(2).applied_index);
        assert!(purged > LogIndex(80) && received < LogIndex(130), "{purged} and {received}");
        assert_eq!(replicas[0].metrics().snapshot_sends.micros.count(), 0);
        let health = replicas[0].health().unwrap();
        assert_eq!(health.finding("member_behind").unwrap().member.as_deref(), Some("node3"));

        // Far above the watermark of 10 MiB, but less than two segments of the log.
        disk.leave_free(60 << 20, 200 << 20);
        tokio::time::sleep(Duration::from_secs(12)).await;
        assert!(status(0).purged_index > LogIndex(210), "{}", status(0).purged_index);
        until_caught_up(&replicas[0]).await;
    });
}

#[test]
#[ignore = "expensive"]
fn a_slow_follower_gets_a_snapshot_if_that_is_smaller_than_the_log() {
    axon_testkit::simulate(1, async {
        let (disk, directory) = (FaultyDisk::new(), tempfile::tempdir().unwrap());
        let replicas = outrun_one(&disk, directory.path(), History::LatestOnly).await;

        // A purge waits for the appends in flight to the follower, so the log grows and shrinks in
        // turns. If it were kept for the follower, it would only grow.
        let mut lengths = Vec::new();
        for _ in 0..120 {
            put_and_pause(&replicas[0]).await;
            let status = replicas[0].status().unwrap();
            lengths.push(status.last_log_index.0 - status.purged_index.0);
        }

        assert!(lengths.iter().any(|length| *length < 80), "{lengths:?}");
        assert!(replicas[0].metrics().snapshot_sends.micros.count() > 0);
    });
}

#[test]
fn a_joining_replica_reports_that_it_receives_a_snapshot() {
    axon_testkit::simulate(1, async {
        let network = MemNetwork::new();
        let first = replicas::start(1, |number| describe(&network, number, slow)).await.remove(0);
        let mut rng = Rng::new(1);
        for _ in 0..4 {
            let value: Vec<u8> = (0..1 << 17).flat_map(|_| rng.next_u64().to_le_bytes()).collect();
            first.store().put("key", value).await.unwrap();
        }
        tokio::time::sleep(Duration::from_secs(15)).await;
        let joining = describe(&network, 3, slow).join(["n1"]).start();
        let joining = simulation::on_node(3, joining).await.unwrap();
        tokio::time::sleep(Duration::from_secs(5)).await;
        let error = joining.readiness().unwrap_err().to_string();
        assert!(error.contains("receiving a snapshot"), "{error}");
    });
}
