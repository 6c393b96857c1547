//! Three replicas in one process, for the tests of a service.
//!
//! They are real replicas: only their disks and their network are in memory. So elections, lost
//! leaders, partitions and restarts take as long, and have the same results, as in production.

use super::faulty_disk::FaultyDisk;
use super::reconnecting_store::ReconnectingStore;
use crate::Cluster;
use crate::config::Config;
use crate::error::{Error, ErrorKind};
use crate::runtime::{self, TaskRuntime, lock};
use crate::storage::StorageEngine;
use crate::storage::builtin::DiskEngine;
use crate::store::{Contention, LEASE_LIMIT_MAX, Store};
use crate::transport::memory::{Cut, MemNetwork};
use crate::types::LeaseId;
use futures_util::FutureExt;
use futures_util::future::select_ok;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tempfile::TempDir;

pub(super) const REPLICAS: usize = 3;
/// Longer than any lease, and short enough that clocks do not overflow.
const ADVANCE_MAX: Duration = Duration::from_secs(10_000_000_000);
/// A lease id that only serves to ask who answers.
const PROBE_LEASE: LeaseId = LeaseId(1 << 63);
const CACHE_BYTES: usize = 1 << 20;
const CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// How long a replica may take to start. A test that waits longer is stuck.
const START_DEADLINE: Duration = Duration::from_secs(30);

/// Three replicas in memory, numbered 0 to 2. Replica 0 is the first leader. Cheap to clone.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
/// use axon_core::testing::TestCluster;
///
/// let cluster = TestCluster::start().await?;
/// cluster.store(0).put("greeting", "hello").await?;
///
/// cluster.isolate(0);
/// cluster.store(1).put("greeting", "still here").await?;
/// cluster.heal().await?;
/// assert_eq!(cluster.store(0).get("greeting").await?.expect("it exists").value, "still here");
///
/// cluster.crash(2).await;
/// cluster.restart(2).await?;
/// assert!(cluster.store(2).get("greeting").await?.is_some());
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct TestCluster {
    replicas: Arc<Mutex<Vec<Cluster>>>,
    disks: Arc<Mutex<[FaultyDisk; REPLICAS]>>,
    /// Shared by all stores of a replica.
    contention: [Arc<Contention>; REPLICAS],
    network: MemNetwork,
    config: Arc<Config>,
    engine: Option<Arc<dyn StorageEngine>>,
    /// Contains the identities of the replicas, and the files of a custom engine.
    directory: Arc<TempDir>,
    /// For its own timers: the test may have paused its clock.
    pub(super) runtime: TaskRuntime,
}

opaque_debug!(TestCluster);

impl TestCluster {
    /// Starts three replicas. Returns when all of them vote and are ready.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// If a replica does not start.
    pub async fn start() -> Result<Self, Error> {
        Self::start_with(|_| {}).await
    }

    /// Like [`start`](Self::start), with other [`settings`](crate::Builder::configure) for all
    /// replicas. The cluster chooses their names, directories and addresses.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// If a setting is invalid, or a replica does not start.
    pub async fn start_with(settings: impl FnOnce(&mut Config)) -> Result<Self, Error> {
        Self::create(None, settings).await
    }

    /// Like [`start_with`](Self::start_with), with a custom storage `engine` in temporary
    /// directories. A [`crash`](Self::crash) then stops a replica at once, but loses nothing that
    /// the engine has written without a sync.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// If a setting is invalid, or a replica does not start.
    pub async fn start_with_storage(
        engine: Arc<dyn StorageEngine>,
        settings: impl FnOnce(&mut Config),
    ) -> Result<Self, Error> {
        Self::create(Some(engine), settings).await
    }

    async fn create(
        engine: Option<Arc<dyn StorageEngine>>,
        settings: impl FnOnce(&mut Config),
    ) -> Result<Self, Error> {
        let failed = |error| Error::halted(format!("cannot create a test cluster: {error}"));
        let mut config = Config::default();
        settings(&mut config);

        let cluster = Self {
            replicas: Arc::default(),
            disks: Arc::default(),
            contention: Default::default(),
            network: MemNetwork::new(),
            config: Arc::new(config),
            engine,
            directory: Arc::new(tempfile::tempdir().map_err(failed)?),
            runtime: TaskRuntime::start(1).map_err(failed)?,
        };

        cluster.builder(0).create_cluster().await?;
        for number in 0..REPLICAS {
            let replica = cluster.builder(number).start().await?;
            replica.wait_ready(START_DEADLINE).await?;
            lock(&cluster.replicas).push(replica);
        }

        cluster.wait_until_all_vote().await?;
        Ok(cluster)
    }

    async fn wait_until_all_vote(&self) -> Result<(), Error> {
        let all_vote = async {
            while self.replica(0).status()?.voters.len() < REPLICAS {
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
            Ok::<_, Error>(())
        };

        // The block delays the creation of the timer until it is in the cluster's own runtime.
        let waiting = async { tokio::time::timeout(START_DEADLINE, all_vote).await };
        match self.runtime.run(waiting).await {
            Ok(result) => result,
            Err(_) => Err(Error::not_ready("not all replicas became voters")),
        }
    }

    /// Returns replica `number`, as it was started last.
    ///
    /// # Panics
    /// If `number` is greater than 2. So do all other methods that take a number.
    #[must_use]
    pub fn replica(&self, number: usize) -> Cluster {
        lock(&self.replicas)[number].clone()
    }

    /// Returns the store of replica `number`, which outlives its crashes and restarts.
    ///
    /// While the replica is down, calls wait for it until their timeout, and then fail as
    /// [unavailable](ErrorKind::Unavailable). So do the calls and watches that the crash
    /// interrupts. Live views catch up afterwards, and leases go on if the replica is back in time.
    /// In contrast, the store of [`replica`](Self::replica) ends with it, as in production.
    pub fn store(&self, number: usize) -> Store {
        let cluster = self.clone();
        let backend = ReconnectingStore {
            replica: Arc::new(move || cluster.replica(number)),
            pinned: None,
            contention: self.contention[number].clone(),
            runtime: self.runtime.clone(),
        };
        Store::new(Arc::new(backend), self.config.request_timeout)
    }

    /// Cuts replica `number` off from the others, as a network partition does: nothing arrives, and
    /// nothing reports an error.
    pub fn isolate(&self, number: usize) {
        self.network.isolate(&name(number), Some(Cut::Stall));
    }

    /// Connects all replicas again. Returns when those that run are ready.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// As [`Cluster::wait_ready`].
    pub async fn heal(&self) -> Result<(), Error> {
        self.network.heal();

        for number in 0..REPLICAS {
            if let Err(error) = self.replica(number).wait_ready(START_DEADLINE).await
                && error.kind() != ErrorKind::Stopped
            {
                return Err(error);
            }
        }
        Ok(())
    }

    /// Stops replica `number`. Its data stays.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// As [`Cluster::shutdown`].
    pub async fn stop(&self, number: usize) -> Result<(), Error> {
        self.replica(number).shutdown().await
    }

    /// Cuts the power of replica `number`: it stops at once, and what it has not synced may be lost
    /// or torn.
    ///
    /// Cancel safe.
    pub async fn crash(&self, number: usize) {
        self.crash_with_seed(number, runtime::random_u128() as u64).await;
    }

    pub(super) async fn crash_with_seed(&self, number: usize, seed: u64) {
        // The disk fails first, so that the replica can write nothing more while it is killed.
        {
            let disk = &mut lock(&self.disks)[number];
            *disk = disk.crash(seed);
        }
        self.replica(number).kill().await;
    }

    /// Starts replica `number` again, with its data, and returns when it is ready. Stops it first
    /// if it runs. If both other replicas are down, it cannot get ready, so this does not wait.
    ///
    /// Not cancel safe: if the future is dropped, the replica may stay stopped.
    ///
    /// # Errors
    /// As [`Builder::start`](crate::Builder::start) and [`Cluster::wait_ready`].
    pub async fn restart(&self, number: usize) -> Result<(), Error> {
        let replica = self.launch(number).await?;

        let is_down = |other| {
            self.replica(other).readiness().is_err_and(|error| error.kind() == ErrorKind::Stopped)
        };
        if (0..REPLICAS).filter(|other| *other != number).all(is_down) {
            return Ok(());
        }
        replica.wait_ready(START_DEADLINE).await
    }

    /// Restarts replica `number`, without waiting for a quorum.
    pub(super) async fn launch(&self, number: usize) -> Result<Cluster, Error> {
        // After a crash this returns the error of its disk.
        let _ = self.stop(number).await;
        let replica = self.builder(number).start().await?;
        lock(&self.replicas)[number] = replica.clone();
        Ok(replica)
    }

    /// Lets `time` pass at once, as if all clients had been paused meanwhile. Timeouts and
    /// elections keep the usual clock.
    ///
    /// Keys and leases with less time left are gone when this returns, even if a
    /// [`Lease`](crate::Lease) is still held. Idempotency keys expire with the next write. History
    /// expires a moment later: wait for that before the next write, which would make the last
    /// revisions count as new.
    ///
    /// Not cancel safe: if the future is dropped, the time may have passed.
    ///
    /// # Errors
    /// If the cluster has no leader.
    pub async fn advance(&self, time: Duration) -> Result<(), Error> {
        let time = time.min(ADVANCE_MAX);

        // Only a leader counts the time of leases, and only once it answers keepalives. So wait
        // until some replica gets an answer.
        let probes = (0..REPLICAS).map(|number| {
            let leases = self.replica(number).store().leases();
            async move { leases.keep_all_alive(&[PROBE_LEASE]).await.map(|_| leases) }.boxed()
        });
        let (leases, _) = select_ok(probes).await?;

        for number in 0..REPLICAS {
            self.replica(number).skip_time(time);
        }
        for number in 0..REPLICAS {
            self.replica(number).delete_expired_keys().await;
        }

        // Page through the leases, and read each page again until its expired leases are gone.
        let mut after = None;
        loop {
            let page = leases.list(after, LEASE_LIMIT_MAX).await?;
            let has_expired = page.iter().any(|lease| lease.remaining.is_zero());
            if !has_expired {
                let Some(last) = page.last() else { return Ok(()) };
                after = Some(last.id);
            }
        }
    }

    fn builder(&self, number: usize) -> crate::cluster::Builder {
        let name = name(number);
        let disk = Arc::new(lock(&self.disks)[number].clone());
        let engine =
            self.engine.clone().unwrap_or_else(|| Arc::new(DiskEngine::on(disk, CACHE_BYTES)));
        let builder = Cluster::builder()
            .config((*self.config).clone())
            .data_dir(self.directory.path().join(&name))
            .transport(Arc::new(self.network.transport(&name)))
            .storage(engine)
            .name(name);
        if number == 0 { builder } else { builder.join([self::name(0), self::name(1)]) }
    }
}

/// Returns the name of replica `number`, which is also its address.
fn name(number: usize) -> String {
    format!("replica-{number}")
}
