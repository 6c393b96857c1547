//! Shared by the benchmarks and `load`.
//!
//! * [`Replicas`]: a cluster in this process, connected by TCP, with data on a real file system;
//! * [`mod@bench`]: settings and totals of the criterion benchmarks.

pub mod bench;

use axon_core::config::Promotion;
use axon_core::status::RaftState;
use axon_core::{Builder, Cluster, Store};
use axon_testkit::{DEADLINE, until};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tempfile::TempDir;
use tokio::task::JoinSet;

/// A cluster of replicas in this process. Its methods panic on errors, because a benchmark cannot handle
/// them.
pub struct Replicas {
    running: Vec<BenchReplica>,
    /// Replicas started so far; directories are not reused.
    started: usize,
    /// The parent of their directories, unless the caller owns it.
    data: Option<TempDir>,
}

struct BenchReplica {
    cluster: Cluster,
    /// For restarts.
    builder: Builder,
}

impl Replicas {
    /// Starts `count` voters with their data under `parent`, which must be on the disk to measure.
    ///
    /// # Panics
    /// When they do not come up.
    pub async fn start(count: usize, parent: &Path) -> Self {
        Self::start_with(count, parent, |_, builder| builder).await
    }

    /// Starts `count` voters. `change` receives the number of each and its default settings.
    ///
    /// # Panics
    /// When they do not come up.
    pub async fn start_with(
        count: usize,
        parent: &Path,
        change: impl Fn(usize, Builder) -> Builder,
    ) -> Self {
        let data = tempfile::tempdir_in(parent).expect("the benchmark's directory is writable");
        let mut replicas = Self { running: Vec::new(), started: 0, data: Some(data) };
        let builders: Vec<Builder> = (0..count).map(|at| change(at, replicas.next())).collect();
        let describe = |number| builders[number as usize - 1].clone();
        let started = axon_testkit::replicas::start(count as u64, describe).await;
        let running = started.into_iter().zip(builders);
        replicas.running =
            running.map(|(cluster, builder)| BenchReplica { cluster, builder }).collect();
        replicas
    }

    /// Starts a single replica on a directory that is kept.
    ///
    /// # Panics
    /// When it does not come up.
    pub async fn single(builder: Builder) -> Self {
        let mut replicas = Self { running: Vec::new(), started: 1, data: None };
        replicas.add(builder.init()).await;
        replicas
    }

    /// Adds a learner, and waits until it has caught up.
    ///
    /// # Panics
    /// When it does not.
    pub async fn add_learner(&mut self) {
        let builder = self.next().configure(|config| config.promotion = Promotion::Never);
        self.add(builder).await;
    }

    /// Removes the last replica, which joined by a snapshot, from the cluster, and its data.
    ///
    /// # Panics
    /// When it cannot be removed.
    pub async fn remove_last(&mut self) {
        let BenchReplica { cluster, .. } = self.running.pop().expect("one was added");
        // The counter is updated shortly after the snapshot is installed.
        until("a snapshot is installed", async || {
            (cluster.metrics().snapshot_receipts.micros.count() > 0).then_some(())
        })
        .await;
        let status = cluster.status().expect("it was running until now");
        self.running[0].cluster.remove(status.node_id).await.expect("it can be spared");
        // A removed replica stops by itself.
        let _ = cluster.shutdown().await;
        drop(cluster);
        std::fs::remove_dir_all(self.directory(&status.name))
            .expect("nobody uses its directory any more");
    }

    /// Restarts a replica at the same address with changed settings. Returns when it has caught up.
    ///
    /// # Panics
    /// When it does not.
    pub async fn restart(&mut self, at: usize, change: impl FnOnce(Builder) -> Builder) {
        let BenchReplica { cluster, builder } = &mut self.running[at];
        let id = cluster.status().expect("it was running until now").node_id;
        let members = cluster.members().expect("it was running until now");
        let own = members.into_iter().find(|member| member.id == id).expect("it is a member");
        *builder = change(builder.clone()).listen(own.member.peer_address);
        cluster.shutdown().await.expect("it was running until now");
        *cluster = open(builder.clone()).await;
    }

    /// Makes replica `at` the leader.
    ///
    /// # Panics
    /// When it does not.
    pub async fn make_leader(&self, at: usize) {
        let cluster = &self.running[at].cluster;
        let id = cluster.status().expect("it is running").node_id;
        until(&format!("replica {at} is the leader"), async || {
            if self.leader() == Some(at) {
                return Some(());
            }
            // Rejected while it is not possible yet.
            let _ = cluster.transfer_leadership(Some(id)).await;
            None
        })
        .await;
    }

    /// Returns one of the replicas.
    #[must_use]
    pub fn cluster(&self, at: usize) -> &Cluster {
        &self.running[at].cluster
    }

    /// Returns the store of each replica.
    #[must_use]
    pub fn stores(&self) -> Vec<Store> {
        self.running.iter().map(|replica| replica.cluster.store()).collect()
    }

    /// Returns the syncs of all logs, and the entries appended to them.
    #[must_use]
    pub fn logged(&self) -> (u64, u64) {
        let metrics = self.running.iter().map(|replica| replica.cluster.metrics().log);
        metrics.fold((0, 0), |sum, log| (sum.0 + log.syncs, sum.1 + log.appended_entries))
    }

    /// Returns the leader, if known.
    #[must_use]
    pub fn leader(&self) -> Option<usize> {
        let is_leader = |replica: &BenchReplica| {
            replica.cluster.status().is_ok_and(|status| status.raft_state == RaftState::Leader)
        };
        self.running.iter().position(is_leader)
    }

    /// Stops all replicas, the first one last to avoid elections.
    ///
    /// # Panics
    /// When a replica had halted, because the figures are invalid then.
    pub async fn shutdown(self) {
        for replica in self.running.iter().rev() {
            replica.cluster.shutdown().await.expect("the replica was running until now");
        }
    }

    /// Returns the default settings of the next replica.
    fn next(&mut self) -> Builder {
        self.started += 1;
        let name = format!("node{}", self.started);
        let builder = Cluster::builder().data_dir(self.directory(&name)).name(name);
        let builder = builder.listen("127.0.0.1:0");
        match self.running.first() {
            None => builder,
            Some(first) => {
                let members = first.cluster.members().expect("the first replica is ready");
                builder.join([members[0].member.peer_address.clone()])
            }
        }
    }

    fn directory(&self, name: &str) -> PathBuf {
        self.data.as_ref().expect("a single replica has no others").path().join(name)
    }

    async fn add(&mut self, builder: Builder) {
        let cluster = open(builder.clone()).await;
        self.running.push(BenchReplica { cluster, builder });
    }
}

async fn open(builder: Builder) -> Cluster {
    let cluster = builder.start().await.expect("the replica opens");
    cluster.wait_ready(DEADLINE).await.expect("the replica becomes ready");
    cluster
}

/// Calls `ask` with a store and a number, `count` times from `tasks` concurrent tasks that are spread over
/// `stores`. Returns how long that took.
///
/// # Panics
/// When a request does.
pub async fn drive<Asked>(
    stores: &[Store],
    tasks: usize,
    count: u64,
    ask: impl Fn(Store, u64) -> Asked + Clone + Send + 'static,
) -> Duration
where
    Asked: Future<Output = ()> + Send + 'static,
{
    let next = Arc::new(AtomicU64::new(0));
    let begun = Instant::now();
    let mut set = JoinSet::new();
    for task in 0..tasks {
        let (store, next, ask) =
            (stores[task % stores.len()].clone(), Arc::clone(&next), ask.clone());
        set.spawn(async move {
            loop {
                let number = next.fetch_add(1, Ordering::Relaxed);
                if number >= count {
                    return;
                }
                ask(store.clone(), number).await;
            }
        });
    }
    while let Some(ended) = set.join_next().await {
        ended.expect("no task panics");
    }
    begun.elapsed()
}
