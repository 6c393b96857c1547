//! Full, slow, hanging and failing disks: replicas in one process, on simulated disks with adjustable free
//! space.

use axon_core::config::Promotion;
use axon_core::internals::Rng;
use axon_core::internals::storage::builtin::DiskEngine;
use axon_core::internals::transport::memory::{Cut, CutScope, Faults, MemNetwork};
use axon_core::serve::ReadKeys;
use axon_core::status::{EventKind, Status};
use axon_core::testing::{Fault, FaultyDisk};
use axon_core::{Builder, Cluster, Error, ErrorOutcome, LogIndex, ReadConsistency, Revision};
use axon_testkit::bucket::FaultyBucket;
use axon_testkit::{DEADLINE, replicas, simulate, until};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

const TOTAL: u64 = 10 << 30;
const LOW_BYTES: u64 = 40 << 20;
const RESERVE_BYTES: u64 = 8 << 20;
/// Below the watermark, but enough to keep the reserve.
const LOW: u64 = 20 << 20;
const AMPLE: u64 = 1 << 30;
/// Much longer than an in-memory disk takes, even on a busy machine.
const SYNC_P99_MAX: Duration = Duration::from_millis(150);

/// A replica and its disk.
struct DiskReplica {
    cluster: Cluster,
    disk: FaultyDisk,
    network: MemNetwork,
}

pub fn describe(root: &Path, network: &MemNetwork, number: u64, disk: &FaultyDisk) -> Builder {
    replicas::in_memory(network, number)
        .data_dir(root.join(format!("node{number}")))
        .storage(Arc::new(DiskEngine::on(Arc::new(disk.clone()), 1 << 20)))
        .configure(|config| {
            config.in_memory = false;
            config.disk_low_bytes = LOW_BYTES;
            config.disk_reserve_bytes = RESERVE_BYTES;
            config.sync_p99_max = SYNC_P99_MAX;
        })
}

impl DiskReplica {
    /// Starts a cluster of `count` replicas.
    async fn start(root: &Path, count: u64) -> Vec<Self> {
        let network = MemNetwork::new();
        let disks: Vec<FaultyDisk> = (0..count).map(|_| FaultyDisk::new()).collect();
        let describe = |number| describe(root, &network, number, &disks[number as usize - 1]);
        let started = replicas::start(count, describe).await.into_iter().zip(disks);
        started.map(|(cluster, disk)| Self { cluster, disk, network: network.clone() }).collect()
    }

    /// Starts a learner that joins through the first replica.
    async fn learner(&self, root: &Path, number: u64) -> Self {
        let (disk, network) = (FaultyDisk::new(), self.network.clone());
        let builder = describe(root, &network, number, &disk).join(["n1"]);
        let builder = builder.configure(|config| config.promotion = Promotion::Manual);
        let cluster = builder.start().await.unwrap();
        until("the learner is ready", async || cluster.readiness().ok()).await;
        Self { cluster, disk, network }
    }

    fn finding(&self, kind: &str) -> Option<String> {
        Some(self.cluster.health().unwrap().finding(kind)?.text.clone())
    }

    fn status(&self) -> Status {
        self.cluster.status().unwrap()
    }

    /// Reports whether it accepts no commands for lack of space. It may be unready for other reasons.
    fn is_paused(&self) -> bool {
        let readiness = self.cluster.readiness();
        matches!(readiness, Err(Error::NotReady { reason, .. }) if reason.contains("disk is full"))
    }

    async fn put(&self, key: &str) -> Result<(), Error> {
        self.cluster.store().put(key, "v").await.map(drop)
    }

    /// Returns the texts of all events of one kind.
    fn event_texts(&self, kind: EventKind) -> Vec<String> {
        let events = self.cluster.events(0).unwrap().events;
        events.into_iter().filter(|event| event.kind == kind).map(|event| event.text).collect()
    }

    /// Sets the free space of its disk, and waits until the replica has noticed.
    async fn set_free(&self, free: u64) {
        self.disk.leave_free(free, TOTAL);
        let low = free < LOW_BYTES;
        until("the replica checks its disk", async || {
            self.status()
                .disk
                .is_some_and(|disk| disk.total == TOTAL && disk.low == low)
                .then_some(())
        })
        .await;
    }
}

async fn start_three(root: &Path) -> Vec<DiskReplica> {
    crate::capture_log();
    DiskReplica::start(root, 3).await
}

fn leader(nodes: &[DiskReplica]) -> Option<usize> {
    nodes.iter().position(|node| node.status().raft_state.is_leader())
}

/// Waits until all replicas have applied the same entries, and checks that their states are equal.
async fn converge(nodes: &[DiskReplica]) {
    replicas::converge(nodes.iter().map(|node| &node.cluster)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_without_space_transfers_leadership_pauses_and_recovers() {
    let root = tempfile::tempdir().unwrap();
    let nodes = start_three(root.path()).await;
    let full = until("a leader", async || leader(&nodes)).await;
    nodes[full].set_free(LOW).await;
    let next = until("another replica is the leader", async || {
        leader(&nodes).filter(|next| *next != full)
    })
    .await;
    let reason = until("it reports the reason", async || {
        nodes[full].event_texts(EventKind::LeadershipHandedOver).pop()
    })
    .await;
    let name = nodes[next].status().name;
    assert!(reason.contains(&name) && reason.contains("low on disk space"), "{reason}");
    assert_eq!(nodes[full].event_texts(EventKind::DiskLow).len(), 1);

    // The cluster continues, and nothing reaches the full disk.
    until("it is paused", async || nodes[full].is_paused().then_some(())).await;
    let before = nodes[full].status().last_log_index;
    for number in 0..50 {
        let through = &nodes[number % nodes.len()];
        through.put(&format!("key {number}")).await.unwrap();
    }
    let others = nodes[next].status().last_log_index;
    assert!(others.0 >= before.0 + 50, "{others} after {before}");
    let behind = nodes[full].status().last_log_index;
    assert!(others.0 - behind.0 >= 40, "the paused replica is at {behind}, the others at {others}");
    let error = nodes[full].cluster.store().get("key 49").await.unwrap_err();
    assert!(matches!(error, Error::NotReady { .. }), "its state may be stale: {error}");
    nodes[next].cluster.store().get("key 49").await.unwrap().unwrap();
    let health = nodes[next].cluster.health().unwrap();
    assert!(health.writable && health.failures_tolerated == 0, "{health:?}");

    nodes[full].set_free(AMPLE).await;
    nodes[full].put("back").await.unwrap();
    converge(&nodes).await;
    assert_eq!(nodes[full].event_texts(EventKind::DiskBack).len(), 1);
    nodes[full].cluster.readiness().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_majority_with_space_writes_are_rejected_and_reads_continue() {
    let root = tempfile::tempdir().unwrap();
    let nodes = start_three(root.path()).await;
    nodes[0].put("k").await.unwrap();
    nodes[0].set_free(LOW).await;
    nodes[1].set_free(LOW).await;
    // A write that enters the log while the disks fill has an unknown outcome if its leader is replaced.
    for node in &nodes {
        until("it knows of both disks", async || node.finding("read_only")).await;
    }
    for node in &nodes {
        let error = until("writes are rejected", async || node.put("k").await.err()).await;
        assert_eq!((&error, error.outcome()), (&Error::DiskFull, ErrorOutcome::NotApplied));
    }
    // Writes are rejected before they reach the log.
    let last = nodes[2].status().last_log_index;
    for node in &nodes {
        assert_eq!(node.put("k").await, Err(Error::DiskFull));
        assert!(node.cluster.store().get("k").await.unwrap().is_some(), "reads continue");
    }
    assert_eq!(nodes[2].status().last_log_index, last);

    // The cluster can still commit: leadership moves, and the new leader commits its first entry.
    let target = nodes[2].status().node_id;
    nodes[0].cluster.transfer_leadership(Some(target)).await.unwrap();
    // It checks the disk reports of the voters four times a second.
    let error =
        until("the new leader rejects writes", async || nodes[0].put("k").await.err()).await;
    assert_eq!(error, Error::DiskFull);

    nodes[0].set_free(AMPLE).await;
    until("writes are accepted", async || nodes[1].put("after").await.ok()).await;
    nodes[1].set_free(AMPLE).await;
    for node in &nodes {
        node.put("k").await.unwrap();
    }
    converge(&nodes).await;
}

/// Starts a single replica on a disk of 100 MiB that nothing else uses. Time is simulated.
async fn on_a_small_disk(root: &Path) -> Cluster {
    let disk = FaultyDisk::new();
    disk.set_size(100 << 20);

    let network = MemNetwork::new();
    let describe = |number| {
        let builder = describe(root, &network, number, &disk);
        builder.configure(|config| config.disk_reserve_bytes = 64 << 20)
    };
    replicas::start(1, describe).await.remove(0)
}

#[test]
fn attempts_that_a_full_disk_rejects_do_not_keep_a_lock_held() {
    simulate(1, async {
        let root = tempfile::tempdir().unwrap();
        let cluster = on_a_small_disk(root.path()).await;
        let store = cluster.store();
        let once = store.with_idempotency_key("once").unwrap();
        let ttl = Duration::from_secs(30);
        let first = once.lock("lock").ttl(ttl).await.unwrap();

        let mut stored = 0;
        while store.put(format!("key/{stored}"), vec![0; 500_000]).await.is_ok() {
            stored += 1;
        }

        // The client never got the first response, and keeps asking.
        let _ = first.detach();
        assert_eq!(once.lock("lock").ttl(ttl).await.err(), Some(Error::DiskFull));
        for _ in 0..6 {
            tokio::time::sleep(ttl / 3).await;
            assert!(once.lock("lock").ttl(ttl).await.is_err());
        }
        assert_eq!(store.lock_queue("lock").await.unwrap(), []);
    });
}

#[test]
fn a_full_store_can_be_emptied_and_then_takes_writes_again() {
    for ttl in [None, Some(Duration::from_mins(5))] {
        simulate(1, async {
            let root = tempfile::tempdir().unwrap();
            let cluster = on_a_small_disk(root.path()).await;
            let store = cluster.store();
            let lock = store.lock("lock").await.unwrap();
            let once = store.with_idempotency_key("once").unwrap();
            let written = once.put("once", "v").await.unwrap();

            let put = async |number: u64| {
                let put = store.put(format!("key/{number}"), vec![0; 500_000]);
                if let Some(ttl) = ttl { put.ttl(ttl).await } else { put.await }
            };
            let mut stored = 0;
            while put(stored).await.is_ok() {
                stored += 1;
            }
            assert_eq!(put(stored).await, Err(Error::DiskFull));
            assert!(stored > 130, "only {stored} values of 0.5 MB fit");
            assert_eq!(once.put("once", "v").await, Ok(written), "a repetition has its outcome");

            lock.release().await.unwrap();
            store.compact(store.snapshot().await.unwrap().revision()).await.unwrap();
            cluster.backup().await.unwrap().next().await.unwrap();

            let stalled_reader =
                cluster.snapshot(ReadConsistency::Local, ReadKeys::All).await.unwrap();
            match ttl {
                Some(ttl) => tokio::time::sleep(ttl).await,
                None => drop(store.prefix("key/1").delete().await.unwrap()),
            }

            tokio::time::sleep(Duration::from_secs(10)).await;
            put(stored).await.unwrap();
            assert!(matches!(stalled_reader.get("key/1"), Err(Error::Compacted { .. })));
        });
    }
}

#[test]
#[ignore = "expensive"]
fn history_gives_way_before_a_write_is_rejected() {
    simulate(1, async {
        let root = tempfile::tempdir().unwrap();
        let cluster = on_a_small_disk(root.path()).await;
        let mut sizes = Vec::new();
        for _ in 0..250 {
            cluster.store().put("key", vec![0; 1_000_000]).await.unwrap();
            sizes.push(cluster.metrics().history_bytes);
        }

        // Each round gives up a whole value file, after which the history grows again.
        let history_bytes = sizes[150..].iter().sum::<u64>() / 100;
        assert!(history_bytes > 5_000_000, "only {history_bytes} bytes of history are left");
    });
}

#[test]
fn a_fast_writer_under_disk_pressure_leaves_no_gap_in_the_archive() {
    simulate(1, async {
        let root = tempfile::tempdir().unwrap();
        let disk = FaultyDisk::new();
        disk.set_size(100 << 20);

        let network = MemNetwork::new();
        let describe = |number| {
            describe(root.path(), &network, number, &disk)
                .archive(FaultyBucket::default().archive())
                .configure(|config| config.log_retention_bytes = 1 << 20)
        };
        let cluster = replicas::start(1, describe).await.remove(0);

        let window = || cluster.status().unwrap().archive?.windows.first().copied();
        until("there is a base backup", async || window()).await;

        let mut last = Revision(0);
        for _ in 0..80 {
            last = cluster.store().put("key", vec![0; 1_000_000]).await.unwrap().revision;
            tokio::time::sleep(Duration::from_millis(50)).await;
        }

        let complete_window = async || window().filter(|window| window.to.revision >= last);
        until("it is archived", complete_window).await;
    });
}

#[test]
fn a_full_follower_and_the_restart_of_another_cost_no_history() {
    simulate(1, async {
        let root = tempfile::tempdir().unwrap();
        let nodes = start_three(root.path()).await;
        let store = nodes[0].cluster.store();
        let first = store.put("key", vec![0; 1_000_000]).await.unwrap().revision;
        for _ in 0..3 {
            store.put("key", vec![0; 1_000_000]).await.unwrap();
        }

        nodes[2].set_free(LOW).await;
        nodes[1].cluster.shutdown().await.unwrap();
        tokio::time::sleep(Duration::from_secs(20)).await;
        assert!(nodes[0].status().compacted_revision < first);
    });
}

#[test]
fn a_replica_without_space_for_a_snapshot_warns_until_a_transfer_begins() {
    simulate(1, async {
        let root = tempfile::tempdir().unwrap();
        let first = DiskReplica::start(root.path(), 1).await.remove(0);
        let learner = first.learner(root.path(), 2).await;

        // Under disk pressure, the leader keeps little log for a member.
        first.set_free(150 << 20).await;
        learner.set_free(LOW).await;
        let mut rng = Rng::new(1);
        let incompressible: Vec<u8> = (0..50_000).map(|_| rng.next_u64() as u8).collect();
        first.cluster.store().put("noise", incompressible).await.unwrap();
        for number in 0..80 {
            first.disk.leave_free(150 << 20, TOTAL);
            first.cluster.store().put(format!("{number}"), vec![0; 1_000_000]).await.unwrap();
        }

        let warns = || learner.finding("disk_too_small").is_some();
        until("it warns", async || warns().then_some(())).await;

        // A refusal that outlasted a slow transfer would make the replica give up its files.
        let scope = CutScope::FramesAbove(10_000);
        first.network.set_all_faults(Faults { cut: Some(Cut::Stall), scope, ..Faults::default() });
        learner.set_free(AMPLE).await;
        until("the refusal is forgotten", async || (!warns()).then_some(())).await;
        assert!(learner.status().revision < first.status().revision);

        // Another process fills the disk during the transfer, and then frees most of the space.
        learner.set_free(LOW).await;
        first.network.set_all_faults(Faults::default());
        until("the transfer is aborted", async || warns().then_some(())).await;
        learner.set_free(AMPLE / 2).await;

        let freed_at = tokio::time::Instant::now();
        converge(&[first, learner]).await;
        assert!(freed_at.elapsed() < Duration::from_secs(30), "the next transfer was refused");
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_paused_replica_catches_up_when_it_is_needed() {
    let root = tempfile::tempdir().unwrap();
    let mut nodes = start_three(root.path()).await;
    let leading = until("a leader", async || leader(&nodes)).await;
    let paused = (leading + 1) % 3;
    nodes[paused].set_free(LOW).await;
    until("it is paused", async || nodes[paused].is_paused().then_some(())).await;
    for number in 0..20 {
        nodes[leading].put(&format!("key {number}")).await.unwrap();
    }
    // One of the two replicas with these entries stops: the paused one must receive them for a majority.
    let gone = nodes.remove(3 - leading - paused);
    gone.cluster.shutdown().await.unwrap();
    drop(gone);
    converge(&nodes).await;
    let error = until("writes are rejected", async || nodes[0].put("k").await.err()).await;
    assert!(matches!(error, Error::DiskFull | Error::NoLeader { .. }), "{error}");
    for node in &nodes {
        until("reads continue", async || node.cluster.store().get("key 19").await.ok().flatten())
            .await;
    }
    until("the verdict names both", async || {
        nodes[0].finding("read_only")?;
        nodes[0].finding("disk_full").and(nodes[0].finding("member_unreachable"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_change_of_voters_makes_writes_depend_on_a_full_disk() {
    let root = tempfile::tempdir().unwrap();
    let nodes = start_three(root.path()).await;
    let learner = nodes[0].learner(root.path(), 4).await;
    let leading = until("a leader", async || leader(&nodes)).await;
    let [leader, healthy, full] = [0, 1, 2].map(|step| &nodes[(leading + step) % 3]);
    learner.set_free(LOW).await;
    full.set_free(LOW).await;
    until("the leader knows", async || leader.finding("no_fault_tolerance")).await;

    // The learner falls behind, but that is not the reason that helps.
    leader.put("k").await.unwrap();
    let error = leader.cluster.promote(learner.status().node_id).await.unwrap_err();
    assert!(error.to_string().contains("node4 is low on disk space"), "{error}");
    for node in [healthy, leader] {
        let error = leader.cluster.remove(node.status().node_id).await.unwrap_err();
        assert!(matches!(error, Error::WouldLoseQuorum { alive: 1, needed: 2, .. }), "{error}");
    }
    leader.put("k").await.unwrap();

    // Full voters can be removed, also if the majority stays full.
    healthy.set_free(LOW).await;
    until("writes are rejected", async || leader.put("k").await.err()).await;
    for node in [full, healthy] {
        leader.cluster.remove(node.status().node_id).await.unwrap();
    }
    until("writes are accepted", async || leader.put("k").await.ok()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_keeps_running_on_a_completely_full_disk() {
    let root = tempfile::tempdir().unwrap();
    let node = DiskReplica::start(root.path(), 1).await.remove(0);
    node.put("k").await.unwrap();
    let reserve = root.path().join("node1").join("reserve");
    let has_reserve = || node.disk.paths().contains(&reserve);
    until("the reserve exists", async || has_reserve().then_some(())).await;

    // Even the release of the reserve frees nothing. Taking its space afterwards could interrupt a
    // checkpoint, which halts the replica once its retries have run out.
    node.disk.set_size(1);
    until("the replica checks its disk", async || node.status().disk?.low.then_some(())).await;
    assert!(!has_reserve(), "the reserve is released");
    assert_eq!(node.put("k").await, Err(Error::DiskFull));
    assert_eq!(node.cluster.checkpoint().await, Err(Error::DiskFull));
    assert!(node.cluster.store().get("k").await.unwrap().is_some());
    assert_eq!(node.status().halted, None);

    node.set_free(AMPLE).await;
    assert!(has_reserve(), "the reserve is created again before writes are accepted");
    node.put("k").await.unwrap();
    assert!(node.cluster.checkpoint().await.unwrap() > LogIndex(0));
    node.cluster.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_whose_disk_hangs_gives_up_leadership_and_is_not_ready() {
    let root = tempfile::tempdir().unwrap();
    let nodes = start_three(root.path()).await;
    let hanging = until("a leader", async || leader(&nodes)).await;
    let other = (hanging + 1) % nodes.len();
    nodes[hanging].disk.hang(true);
    // One write is enough to notice that the disk hangs.
    nodes[other].put("k").await.unwrap();
    let next = until("another replica is the leader", async || {
        leader(&nodes).filter(|next| *next != hanging)
    })
    .await;
    let reason = until("it reports the reason", async || {
        nodes[hanging].event_texts(EventKind::LeadershipHandedOver).pop()
    })
    .await;
    assert!(reason.contains(&nodes[next].status().name), "{reason}");
    assert!(reason.contains("disk I/O is stalled"), "{reason}");
    assert_eq!(nodes[hanging].event_texts(EventKind::DiskSlow).len(), 1);
    assert!(nodes[hanging].status().sync_p99 >= Duration::from_secs(2));

    // It reports that it is not ready, but still forwards requests that do not need its disk.
    assert!(matches!(nodes[hanging].cluster.readiness(), Err(Error::NotReady { .. })));
    for number in 0..10 {
        nodes[number % nodes.len()].put(&format!("key {number}")).await.unwrap();
    }
    let begun = tokio::time::Instant::now();
    let error = nodes[hanging].cluster.store().get("key 9").await.unwrap_err();
    assert!(matches!(error, Error::NotReady { .. }), "{error}");
    assert!(begun.elapsed() < Duration::from_secs(2));

    nodes[hanging].disk.hang(false);
    until("it is ready again", async || nodes[hanging].cluster.readiness().ok()).await;
    nodes[hanging].cluster.store().get("key 9").await.unwrap().unwrap();
    assert_eq!(nodes[hanging].event_texts(EventKind::DiskBack).len(), 1);
    converge(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_on_a_slow_disk_transfers_leadership_and_reports_the_reason() {
    let root = tempfile::tempdir().unwrap();
    let nodes = start_three(root.path()).await;
    let slow = until("a leader", async || leader(&nodes)).await;
    nodes[slow].disk.slow_syncs(2 * SYNC_P99_MAX);
    // Writes continue all the time: an idle disk does not count as slow.
    let next = until("another replica is the leader", async || {
        let _ = nodes[slow].put("k").await;
        leader(&nodes).filter(|next| *next != slow)
    })
    .await;
    let reason = until("it reports the reason", async || {
        nodes[slow].event_texts(EventKind::LeadershipHandedOver).pop()
    })
    .await;
    assert!(reason.contains(&nodes[next].status().name), "{reason}");
    let figures = |text: &str| {
        let words = text.split(|c: char| !c.is_ascii_digit());
        words.filter_map(|word| word.parse::<u64>().ok()).any(|figure| figure >= 300)
    };
    assert!(figures(&reason), "the text contains the duration: {reason}");
    let slow_events = nodes[slow].event_texts(EventKind::DiskSlow);
    assert_eq!(slow_events.len(), 1, "{slow_events:?}");
    assert!(figures(&slow_events[0]), "{slow_events:?}");
    nodes[next].put("after").await.unwrap();
    nodes[slow].disk.slow_syncs(Duration::ZERO);
    converge(&nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_replica_halts_when_its_log_fails() {
    let root = tempfile::tempdir().unwrap();
    let node = DiskReplica::start(root.path(), 1).await.remove(0);
    // Opens the session, so that the next put is a single entry.
    node.put("k").await.unwrap();
    until("the disk is idle", async || {
        let before = node.disk.operations();
        tokio::time::sleep(Duration::from_secs(1)).await;
        (node.disk.operations() == before).then_some(())
    })
    .await;
    // The first write is the entry. The second is the sync marker after it, which no call waits
    // for.
    node.disk.fail_write(2, Fault::Io);
    // The replica may halt before it answers.
    let _ = node.put("k").await;
    let cause = tokio::time::timeout(DEADLINE, node.cluster.stopped()).await.unwrap();
    assert!(matches!(&cause, Error::Halted { cause, .. } if cause.contains(".wal")), "{cause}");
    assert!(matches!(node.cluster.readiness(), Err(Error::Halted { .. })));
}
