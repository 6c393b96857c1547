//! The disturbances, and the cluster on which they happen.

use super::slow::SlowDisk;
use crate::Check;
use crate::client::{BenchClient, Embedded};
use crate::drive::RunningLoad;
use crate::work::RequestSettings;
use axon_benches::Replicas;
use axon_core::config::History;
use axon_core::internals::storage::builtin::DiskEngine;
use axon_core::settings::Change;
use axon_core::{Builder, Config, Store};
use axon_testkit::until;
use clap::ValueEnum;
use futures_util::future::try_join_all;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The leader, an undisturbed follower, and the disturbed one.
const LEADER: usize = 0;
const BYSTANDER: usize = 1;
const FOLLOWER: usize = 2;

/// Puts in flight while the store is filled.
const FILLERS: usize = 256;

/// The time between checkpoints, in which some puts arrive.
const CHECKPOINT_EVERY: Duration = Duration::from_secs(1);

/// By how much a sync of the slow disk is delayed.
const SLOW: Duration = Duration::from_millis(100);

/// The retention of the log while the store is filled, so that a new node needs a snapshot.
const SHORT_LOG: u64 = 1 << 20;

/// An interval that does not elapse.
const NEVER: Duration = Duration::from_hours(24);

/// More than is written between two checkpoints.
const ENOUGH_BYTES: usize = 256 << 20;

/// The pause after a transfer of leadership.
const SETTLE: Duration = Duration::from_secs(1);

/// A disturbance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Disturbance {
    /// Every replica writes a checkpoint once a second; measured while one does.
    Checkpoint,
    /// Checkpoints come by themselves, with the default settings; measured from the first one on.
    Defaults,
    /// The leader compacts every overwritten version and the older history.
    Compaction,
    /// A new node receives a snapshot; measured until it has caught up.
    Snapshot,
    /// A follower restarts; measured until it has caught up.
    Restart,
    /// A follower's syncs take longer.
    SlowDisk,
}

/// Three replicas, and the disk of one of them.
pub struct DisturbedCluster {
    replicas: Replicas,
    disk: SlowDisk,
}

impl DisturbedCluster {
    /// Starts the cluster, fills it, and waits until the start of the log is purged: a new node needs a snapshot.
    pub async fn start(parent: &Path, work: &RequestSettings) -> Self {
        let disk = SlowDisk::default();
        let mut replicas = Replicas::start_with(3, parent, |at, builder| {
            let builder = builder.configure(|config| {
                config.log_retention_bytes = SHORT_LOG;
                config.history = History::Keep { bytes: u64::MAX, age: NEVER };
            });
            if at != FOLLOWER {
                return builder;
            }
            let cache_bytes = Config::default().memory().page_cache_bytes;
            let engine = DiskEngine::on(Arc::new(disk.clone()), cache_bytes);
            builder.storage(Arc::new(engine))
        })
        .await;
        replicas.make_leader(LEADER).await;
        let filling = work.clone();
        let fill = move |store: Store, number| {
            let value = filling.value(number);
            async move {
                let put = store.put(RequestSettings::key(number), value);
                put.await.expect("a healthy cluster acknowledges every put");
            }
        };
        axon_benches::drive(&replicas.stores(), FILLERS, work.keys, fill).await;
        for at in [LEADER, BYSTANDER, FOLLOWER] {
            let is_short =
                async || (replicas.cluster(at).status().ok()?.purged_index.0 > 0).then_some(());
            until("the log is short", is_short).await;
        }
        for at in [LEADER, BYSTANDER, FOLLOWER] {
            replicas.restart(at, quiet).await;
        }
        Self { replicas, disk }
    }

    /// Returns clients of the two undisturbed replicas.
    pub fn clients(&self, count: usize) -> Vec<BenchClient> {
        let node = |client: usize| [LEADER, BYSTANDER][client % 2];
        let client = |client| Embedded::new(self.replicas.cluster(node(client)));
        (0..count).map(|number| BenchClient::Embedded(Box::new(client(number)))).collect()
    }

    /// Restores the usual leader and writes checkpoints before a measurement.
    pub async fn prepare(&self) -> Check {
        self.replicas.make_leader(LEADER).await;
        self.checkpoint_all().await?;
        tokio::time::sleep(SETTLE).await;
        Ok(())
    }

    /// Restarts the replicas with or without automatic checkpoints.
    pub async fn set_automatic_checkpoints(&mut self, automatic: bool) -> Check {
        let defaults = |builder: Builder| {
            builder.configure(|config| {
                let defaults = Config::default();
                config.checkpoint_interval = defaults.checkpoint_interval;
                config.memory_bytes = defaults.memory_bytes;
            })
        };
        for at in [LEADER, BYSTANDER, FOLLOWER] {
            self.replicas.restart(at, if automatic { defaults } else { quiet }).await;
        }
        self.prepare().await
    }

    /// Causes a disturbance and measures `load` meanwhile. Returns how long it lasted.
    pub async fn disturb(
        &mut self,
        disturbance: Disturbance,
        length: Duration,
        load: &RunningLoad,
    ) -> Check<Duration> {
        Ok(match disturbance {
            Disturbance::Checkpoint => {
                tokio::time::sleep(CHECKPOINT_EVERY).await;
                let (lasted, written) = load.measure(self.checkpoint_all()).await;
                written?;
                lasted
            }
            Disturbance::Defaults => {
                let interval = Config::default().checkpoint_interval;
                tokio::time::sleep(interval).await;
                load.measure(tokio::time::sleep(length.max(2 * interval))).await.0
            }
            Disturbance::Compaction => {
                self.set_history_age(Duration::ZERO).await?;
                tokio::time::sleep(SETTLE).await;
                let swept = || self.replicas.cluster(BYSTANDER).metrics().swept_revision;
                let before = swept();
                let (lasted, ()) = load.measure(tokio::time::sleep(length)).await;
                self.set_history_age(NEVER).await?;
                if swept() == before {
                    return Err("nothing was compacted".into());
                }
                lasted
            }
            Disturbance::Snapshot => {
                let (lasted, ()) = load.measure(self.replicas.add_learner()).await;
                self.replicas.remove_last().await;
                lasted
            }
            Disturbance::Restart => {
                load.measure(self.replicas.restart(FOLLOWER, |builder| builder)).await.0
            }
            Disturbance::SlowDisk => {
                self.disk.delay(SLOW);
                let (lasted, ()) = load.measure(tokio::time::sleep(length)).await;
                self.disk.delay(Duration::ZERO);
                lasted
            }
        })
    }

    async fn set_history_age(&self, age: Duration) -> Check {
        let changing = self.replicas.cluster(LEADER).change_settings([Change::HistoryAge(age)]);
        changing.await.map_err(|error| format!("the history's age: {error}"))
    }

    /// Stops the replicas.
    pub async fn stop(self) {
        self.replicas.shutdown().await;
    }

    /// Writes a checkpoint on all three replicas concurrently.
    async fn checkpoint_all(&self) -> Check {
        let clusters = [LEADER, BYSTANDER, FOLLOWER].map(|at| self.replicas.cluster(at));
        let written = try_join_all(clusters.map(axon_core::Cluster::checkpoint)).await;
        written.map(drop).map_err(|error| format!("a checkpoint: {error}"))
    }
}

/// Disables checkpoints and purges.
fn quiet(builder: Builder) -> Builder {
    builder.configure(|config| {
        config.log_retention_bytes = Config::default().log_retention_bytes;
        config.checkpoint_interval = NEVER;
        config.memory_bytes = Some(4 * ENOUGH_BYTES);
    })
}
