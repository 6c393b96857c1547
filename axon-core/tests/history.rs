//! Replicas keep their history within its limits during writes, changes of leader and restarts.

use axon_core::config::{History, Origin};
use axon_core::internals::runtime::{self, simulation};
use axon_core::internals::transport::memory::MemNetwork;
use axon_core::status::{Metrics, Status};
use axon_core::{Cluster, Config, Error, ErrorOutcome, Op, Revision};
use axon_testkit::fill;
use axon_testkit::{replicas, simulate, until};
use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

const DEADLINE: Duration = Duration::from_mins(1);
const BUDGET: u64 = 1 << 20;
const SMALL: History = History::Keep { bytes: BUDGET, age: Duration::from_hours(1) };

/// Replicas in memory, by number.
struct MemReplicas(BTreeMap<u64, Cluster>);

impl MemReplicas {
    async fn three(history: History) -> Self {
        let network = MemNetwork::default();
        let describe = |number| {
            replicas::in_memory(&network, number).configure(|config| config.history = history)
        };
        Self((1..).zip(replicas::start(3, describe).await).collect())
    }

    fn statuses(&self) -> Option<Vec<Status>> {
        replicas::statuses(self.0.values())
    }

    fn metrics(&self) -> Vec<Metrics> {
        self.0.values().map(Cluster::metrics).collect()
    }

    /// Returns the number of the leader.
    async fn leader(&self) -> u64 {
        until("there is a leader", async || {
            let mut all = self.0.iter();
            let leader_of = |replica: &Cluster| {
                let status = replica.status().ok()?;
                let leader = status.leader.map(|leader| leader.id);
                (status.raft_state.is_leader() && leader == Some(status.node_id)).then_some(())
            };
            all.find(|(_, replica)| leader_of(replica).is_some()).map(|(number, _)| *number)
        })
        .await
    }

    /// Overwrites 20 keys with values of 1 KiB, through one replica.
    async fn overwrite(&self, through: u64) {
        let store = self.0[&through].store();
        let puts = (0..20).map(|key| store.put(format!("key {key}"), vec![b'v'; 1 << 10]));
        simulation::on_node(through, futures_util::future::join_all(puts)).await;
        tokio::time::sleep(Duration::from_millis(20)).await;
    }

    /// Waits until all replicas have applied the same entries, and checks that their states are equal.
    async fn converge(&self) -> Metrics {
        replicas::converge(self.0.values()).await;
        let metrics = self.metrics();
        for one in &metrics {
            let past = |metrics: &Metrics| (metrics.history_bytes, metrics.swept_revision);
            assert_eq!(past(one), past(&metrics[0]));
        }
        metrics[0].clone()
    }
}

#[test]
fn the_history_stays_within_its_bytes_during_writes_and_changes_of_leader() {
    for seed in 1..=axon_testkit::size(1, 2) {
        simulate(seed, async {
            let mut replicas = MemReplicas::three(SMALL).await;
            let (mut most, mut killed) = (0, 0);
            let mut swept_by_first = 0;
            for round in 0..240 {
                if round == 120 {
                    killed = replicas.leader().await;
                    swept_by_first = replicas.metrics()[0].swept_revision.0;
                    assert!(swept_by_first > 0, "the first leader sweeps");
                    replicas.0.remove(&killed);
                    simulation::kill(killed);
                    replicas.leader().await;
                }
                let through = if killed == 2 { 3 } else { 2 };
                replicas.overwrite(through).await;
                let bytes = replicas.metrics().into_iter().map(|metrics| metrics.history_bytes);
                most = most.max(bytes.max().unwrap());
            }
            assert!(most > BUDGET, "more was written than the budget holds");
            assert!(most < BUDGET * 3 / 2, "seed {seed}: {most} bytes");
            until("all is swept", async || {
                let done = |one: &Metrics| {
                    one.history_bytes <= BUDGET && one.swept_revision == one.compacted_revision
                };
                replicas.metrics().iter().all(done).then_some(())
            })
            .await;
            let metrics = replicas.converge().await;
            assert!(metrics.history_bytes > BUDGET * 8 / 10, "no more is compacted than necessary");
            assert!(metrics.swept_revision.0 > swept_by_first, "the next leader continues");
        });
    }
}

#[test]
fn latest_only_keeps_no_history() {
    simulate(1, async {
        let replicas = MemReplicas::three(History::LatestOnly).await;
        let mut most = 0;
        for _ in 0..40 {
            replicas.overwrite(2).await;
            let bytes = replicas.metrics().into_iter().map(|metrics| metrics.history_bytes);
            most = most.max(bytes.max().unwrap());
        }
        assert!(most < 400 << 10, "{most} bytes of 800 KiB");
        until("only the last revision is left", async || {
            replicas.metrics().iter().all(|metrics| metrics.swept_revision.0 == 801).then_some(())
        })
        .await;
        let metrics = replicas.converge().await;
        assert!(metrics.history_bytes < 2 << 10, "{metrics:?}");
    });
}

#[test]
fn revisions_have_the_right_time_after_all_clocks_were_a_year_ahead() {
    const YEAR_MILLIS: i64 = 365 * 86_400_000;

    simulate(1, async {
        let replicas = MemReplicas::three(SMALL).await;
        for shift in [YEAR_MILLIS, -YEAR_MILLIS] {
            for node in 1..=3 {
                simulation::shift_wall_clock(node, shift);
            }
            replicas.overwrite(1).await;
            tokio::time::sleep(Duration::from_secs(4)).await;
        }

        let store = replicas.0[&1].store();
        let earlier = store.put("earlier", "").await.unwrap().revision;
        tokio::time::sleep(Duration::from_secs(10)).await;
        store.put("later", "").await.unwrap();

        let now = UNIX_EPOCH + Duration::from_millis(runtime::wall_clock_millis());
        assert_eq!(store.revision_at(now - Duration::from_secs(5)).await.unwrap(), earlier);
    });
}

#[test]
fn history_ages_without_writes() {
    simulate(1, async {
        let age = Duration::from_secs(30);
        let replicas = MemReplicas::three(History::Keep { bytes: u64::MAX, age }).await;
        let begun = runtime::now();
        replicas.overwrite(2).await;
        replicas.overwrite(2).await;
        let written = runtime::now();
        let mut gone = begun;
        until("it is gone", async || {
            let metrics = replicas.metrics();
            assert!(metrics.iter().all(|one| one.compacted_revision.0 <= 41));
            if metrics.iter().any(|one| one.compacted_revision.0 == 41) && gone == begun {
                gone = runtime::now();
            }
            metrics.iter().all(|one| one.swept_revision.0 == 41).then_some(())
        })
        .await;
        assert!(gone.duration_since(begun) >= age, "never early");
        assert!(
            gone.duration_since(written) < age + Duration::from_secs(2),
            "and not much too late"
        );
        replicas.converge().await;
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_keeps_the_size_and_the_limits_of_the_history() {
    let dir = tempfile::tempdir().unwrap();
    let config = fill!(Config {
        data_dir: Some(dir.path().into()),
        origin: Origin::Init(None),
        history: SMALL,
        checkpoint_interval: Duration::from_millis(200)
    });
    let mut before = None;
    for life in 0..3 {
        let cluster = Cluster::builder().config(config.clone()).start().await.unwrap();
        cluster.wait_ready(DEADLINE).await.unwrap();
        let metrics = cluster.metrics();
        let found = (metrics.history_bytes, metrics.swept_revision);
        assert_eq!(before.unwrap_or(found), found);
        let store = cluster.store();
        for _ in 0..40 {
            let puts = (0..50).map(|key| store.put(format!("key {key}"), vec![life; 1 << 10]));
            futures_util::future::try_join_all(puts).await.unwrap();
        }
        let metrics = until("the history is within its budget", async || {
            let metrics = cluster.metrics();
            // Compaction continues below the budget, and a batch may be in flight.
            tokio::time::sleep(Duration::from_millis(300)).await;
            let last = cluster.status().unwrap();
            let is_idle = last.applied_index == last.last_log_index
                && last.compacted_revision == metrics.swept_revision;
            (metrics.history_bytes <= BUDGET && is_idle).then_some(metrics)
        })
        .await;
        assert!(metrics.history_bytes > BUDGET * 8 / 10, "{metrics:?}");
        cluster.shutdown().await.unwrap();
        before = Some((metrics.history_bytes, metrics.swept_revision));
    }
}

/// The reads of a repeated transaction are repeated at its revision, which is compacted here.
#[test]
fn a_repeated_transaction_with_compacted_reads_fails_but_was_applied() {
    simulate(5, async {
        let replicas = MemReplicas::three(History::LatestOnly).await;
        let store = replicas.0[&replicas.leader().await].store();
        store.put("k", "1").await.unwrap();
        let once = store.with_idempotency_key("a request").unwrap();
        let swap = || once.txn().then([Op::get("k"), Op::put("k", "2")]).commit();
        let done = swap().await.unwrap();
        until("its past is forgotten", async || {
            let statuses = replicas.statuses()?;
            let forgotten =
                statuses.iter().all(|status| status.compacted_revision >= done.revision);
            forgotten.then_some(())
        })
        .await;
        let error = swap().await.unwrap_err();
        let cause = Error::compacted(Revision(2), done.revision);
        assert_eq!(error, Error::result_lost(done.revision, cause));
        assert_eq!(error.outcome(), ErrorOutcome::Unknown);
        assert_eq!(store.get("k").await.unwrap().unwrap().version, 2, "it was applied once");
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_that_is_deleted_and_forgotten_gives_its_disk_space_back() {
    let dir = tempfile::tempdir().unwrap();
    let config = fill!(Config {
        data_dir: Some(dir.path().into()),
        origin: Origin::Init(None),
        // A checkpoint amid the sweep could leave a copy that is too small to be copied again.
        checkpoint_interval: Duration::from_hours(1)
    });
    let cluster = Cluster::builder().config(config).start().await.unwrap();
    let store = cluster.store();
    store.put("kept", "v").await.unwrap();
    for number in 0..90 {
        store.put(format!("large/{number}"), vec![7; 1_000_000]).await.unwrap();
    }
    let file_bytes = || cluster.metrics().state_disk_bytes;
    let deleted = store.prefix("large/").delete().await.unwrap().revision;
    cluster.checkpoint().await.unwrap();
    assert!(file_bytes() > 90_000_000, "the history has the values");
    store.compact(deleted).await.unwrap();
    until("the sweep ends", async || (cluster.metrics().swept_revision >= deleted).then_some(()))
        .await;
    cluster.checkpoint().await.unwrap();
    assert!(file_bytes() < 8 << 20, "{} bytes", file_bytes());
    assert!(cluster.metrics().state_row_bytes < 1 << 20);
    assert_eq!(store.get("kept").await.unwrap().unwrap().value, "v");
}
