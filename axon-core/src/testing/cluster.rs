//! Replicas in one process, for the tests of a service.
//!
//! They are real replicas: only their disks and their network are in memory. So elections, lost
//! leaders, partitions and restarts take as long, and have the same results, as in production.

use super::faulty_disk::FaultyDisk;
use super::reconnecting_store::ReconnectingStore;
use crate::Cluster;
use crate::config::Config;
use crate::error::{ConfigError, Error, ErrorKind};
use crate::runtime::{self, TaskRuntime, lock};
use crate::settings::VOTERS_MAX;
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

const REPLICAS_DEFAULT: usize = 3;
/// Longer than any lease, and short enough that clocks do not overflow.
const ADVANCE_MAX: Duration = Duration::from_secs(10_000_000_000);
/// A lease id that only serves to ask who answers.
const PROBE_LEASE: LeaseId = LeaseId(1 << 63);
const CACHE_BYTES: usize = 1 << 20;
const CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// How long a replica may take to start. A test that waits longer is stuck.
const START_DEADLINE: Duration = Duration::from_secs(30);

/// Replicas in memory, numbered from 0. Replica 0 is the first leader. Cheap to clone.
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
    /// By number.
    hosts: Arc<Mutex<Vec<Host>>>,
    /// Held while a replica is added, so that no other takes its number.
    adding: Arc<tokio::sync::Mutex<()>>,
    network: MemNetwork,
    config: Arc<Config>,
    engine: Option<Arc<dyn StorageEngine>>,
    /// Contains the identities of the replicas, and the files of a custom engine.
    directory: Arc<TempDir>,
    /// For its own timers: the test may have paused its clock.
    pub(super) runtime: TaskRuntime,
}

opaque_debug!(TestCluster);

/// The machine of one replica.
#[derive(Clone)]
struct Host {
    /// As it was started last.
    replica: Cluster,
    config: Arc<Config>,
    disk: FaultyDisk,
    /// Shared by all stores of the replica.
    contention: Arc<Contention>,
    is_isolated: bool,
    is_removed: bool,
}

impl Host {
    fn is_down(&self) -> bool {
        self.replica.readiness().is_err_and(|error| error.kind() == ErrorKind::Stopped)
    }
}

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
        Self::create(REPLICAS_DEFAULT, None, settings).await
    }

    /// Like [`start_with`](Self::start_with), with `count` replicas. As many of them vote as a
    /// cluster allows, unless the `settings` say otherwise.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// If `count` is 0, a setting is invalid, or a replica does not start.
    pub async fn start_replicas(
        count: usize,
        settings: impl FnOnce(&mut Config),
    ) -> Result<Self, Error> {
        Self::create(count, None, settings).await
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
        Self::create(REPLICAS_DEFAULT, Some(engine), settings).await
    }

    async fn create(
        count: usize,
        engine: Option<Arc<dyn StorageEngine>>,
        settings: impl FnOnce(&mut Config),
    ) -> Result<Self, Error> {
        if count == 0 {
            return Err(ConfigError::new("count", "a cluster needs at least one replica").into());
        }

        // A single replica keeps the default, so that it can grow to three voters.
        let is_default = count == 1 || count == REPLICAS_DEFAULT;
        let voters = (!is_default).then_some(count.min(VOTERS_MAX));
        let mut config = Config { voters, ..Config::default() };
        #[cfg(feature = "tcp")]
        {
            // Only a cluster with a secret can have users.
            config.secret =
                Some(crate::config::Secret::new(format!("{:032x}", runtime::random_u128()))?);
        }
        settings(&mut config);
        let voters = config.voters.unwrap_or(REPLICAS_DEFAULT).min(count);

        let failed = |error| Error::halted(format!("cannot create a test cluster: {error}"));
        let cluster = Self {
            hosts: Arc::default(),
            adding: Arc::default(),
            network: MemNetwork::new(),
            config: Arc::new(config),
            engine,
            directory: Arc::new(tempfile::tempdir().map_err(failed)?),
            runtime: TaskRuntime::start(1).map_err(failed)?,
        };

        for _ in 0..count {
            cluster.add().await?;
        }
        cluster.wait_for_voters(voters).await?;
        Ok(cluster)
    }

    async fn wait_for_voters(&self, count: usize) -> Result<(), Error> {
        let all_vote = async {
            while self.replica(0).status()?.voters.len() < count {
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

    /// Starts a further replica, and returns its number once it has joined and is ready. The cluster
    /// decides whether it votes, as in production.
    ///
    /// Not cancel safe: if the future is dropped, the cluster may keep a member that never runs.
    ///
    /// # Errors
    /// As [`Builder::start`](crate::Builder::start) and [`Cluster::wait_ready`].
    pub async fn add(&self) -> Result<usize, Error> {
        self.add_with(|_| {}).await
    }

    /// Like [`add`](Self::add), with changes to the cluster's `settings` for this replica.
    ///
    /// Not cancel safe, like `add`.
    ///
    /// # Errors
    /// As `add`.
    pub async fn add_with(&self, settings: impl FnOnce(&mut Config)) -> Result<usize, Error> {
        let mut config = (*self.config).clone();
        settings(&mut config);

        let _adding = self.adding.lock().await;
        let number = lock(&self.hosts).len();
        let disk = FaultyDisk::new();
        let builder = || self.builder(number, &config, &disk);

        // A replica that could not join may have left files under this number.
        let _ = std::fs::remove_dir_all(self.directory.path().join(name(number)));
        if number == 0 {
            builder().create_cluster().await?;
        }
        let replica = builder().start().await?;
        if let Err(error) = replica.wait_ready(START_DEADLINE).await {
            replica.kill().await;
            return Err(error);
        }

        lock(&self.hosts).push(Host {
            replica,
            config: Arc::new(config),
            disk,
            contention: Arc::default(),
            is_isolated: false,
            is_removed: false,
        });
        Ok(number)
    }

    /// Removes replica `number` from the cluster for good, and stops it. It may be down. The other
    /// replicas keep their numbers.
    ///
    /// Not cancel safe: if the future is dropped, the replica may still be removed.
    ///
    /// # Errors
    /// As [`Cluster::remove`].
    pub async fn remove(&self, number: usize) -> Result<(), Error> {
        let removed = self.replica(number);
        let other = self.reachable_replica(Some(number)).unwrap_or_else(|| removed.clone());
        other.remove(other.member_id(&name(number)).await?).await?;

        lock(&self.hosts)[number].is_removed = true;
        removed.kill().await;
        Ok(())
    }

    /// Returns the numbers of the replicas that were not removed, in order.
    #[must_use]
    pub fn numbers(&self) -> Vec<usize> {
        self.members().into_iter().map(|(number, _)| number).collect()
    }

    fn members(&self) -> Vec<(usize, Host)> {
        let hosts = lock(&self.hosts);
        hosts.iter().cloned().enumerate().filter(|(_, host)| !host.is_removed).collect()
    }

    fn host(&self, number: usize) -> Host {
        let host = lock(&self.hosts).get(number).cloned();
        host.unwrap_or_else(|| panic!("the test cluster has no replica {number}"))
    }

    /// Returns the replica that is most likely to answer, other than `excluded`.
    fn reachable_replica(&self, excluded: Option<usize>) -> Option<Cluster> {
        let others = self.members().into_iter().filter(|(number, _)| Some(*number) != excluded);
        let obstacles =
            |host: &Host| (host.is_down(), host.is_isolated, host.replica.readiness().is_err());
        others.map(|(_, host)| host).min_by_key(obstacles).map(|host| host.replica)
    }

    /// Returns replica `number`, as it was started last.
    ///
    /// # Panics
    /// If no replica ever had this `number`. So do all other methods that take a number.
    #[must_use]
    pub fn replica(&self, number: usize) -> Cluster {
        self.host(number).replica
    }

    /// Returns the store of replica `number`, which outlives its crashes and restarts.
    ///
    /// While the replica is down, calls wait for it until their timeout, and then fail as
    /// [unavailable](ErrorKind::Unavailable). So do the calls and watches that the crash
    /// interrupts. Live views catch up afterwards, and leases go on if the replica is back in time.
    /// In contrast, the store of [`replica`](Self::replica) ends with it, as in production.
    pub fn store(&self, number: usize) -> Store {
        let cluster = self.clone();
        self.reconnecting(move || cluster.replica(number), self.host(number).contention, None)
    }

    /// Returns the store of a process without a replica, like that of `Store::connect`. Each call
    /// goes to a replica that runs and is not isolated.
    ///
    /// Unlike a real client, it does not send a call again: one that a crash interrupts fails as
    /// [unavailable](ErrorKind::Unavailable).
    pub fn client(&self) -> Store {
        self.client_of(None)
    }

    /// Like [`client`](Self::client), for a process that states its `version` of the service. It is
    /// refused once the cluster's [minimum](Store::minimum_version) is higher.
    pub fn client_with_version(&self, version: u32) -> Store {
        self.client_of(Some(version)).for_service_version(version)
    }

    fn client_of(&self, service_version: Option<u32>) -> Store {
        let cluster = self.clone();
        let choose = move || cluster.reachable_replica(None).expect("the last member stays");
        self.reconnecting(choose, Arc::default(), service_version)
    }

    fn reconnecting(
        &self,
        replica: impl Fn() -> Cluster + Send + Sync + 'static,
        contention: Arc<Contention>,
        service_version: Option<u32>,
    ) -> Store {
        let backend = ReconnectingStore {
            replica: Arc::new(replica),
            pinned: None,
            service_version,
            contention,
            runtime: self.runtime.clone(),
        };
        Store::new(Arc::new(backend), self.config.request_timeout)
    }

    /// Cuts replica `number` off from the others, as a network partition does: nothing arrives, and
    /// nothing reports an error.
    pub fn isolate(&self, number: usize) {
        lock(&self.hosts)[number].is_isolated = true;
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
        lock(&self.hosts).iter_mut().for_each(|host| host.is_isolated = false);

        for number in self.numbers() {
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
            let disk = &mut lock(&self.hosts)[number].disk;
            *disk = disk.crash(seed);
        }
        self.replica(number).kill().await;
    }

    /// Starts replica `number` again, with its data, and returns when it is ready. Stops it first
    /// if it runs. If too many voters are down, it cannot get ready, so this does not wait.
    ///
    /// Not cancel safe: if the future is dropped, the replica may stay stopped.
    ///
    /// # Errors
    /// As [`Builder::start`](crate::Builder::start) and [`Cluster::wait_ready`].
    pub async fn restart(&self, number: usize) -> Result<(), Error> {
        let replica = self.launch(number).await?;

        let voters = replica.status()?.voters;
        let is_running_voter = |host: &Host| {
            let status = host.replica.status();
            !host.is_down() && status.is_ok_and(|status| voters.contains(&status.node_id))
        };
        let running = self.members().iter().filter(|(_, host)| is_running_voter(host)).count();
        if running <= voters.len() / 2 {
            return Ok(());
        }
        replica.wait_ready(START_DEADLINE).await
    }

    /// Like [`restart`](Self::restart), with changes to the `settings` of this replica, which its
    /// later restarts keep. Use it to deploy another [version](Config::service_version) of your
    /// service.
    ///
    /// Not cancel safe, like `restart`.
    ///
    /// # Errors
    /// As `restart`. The replica is down then.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// use axon_core::testing::TestCluster;
    ///
    /// let cluster = TestCluster::start_with(|config| config.service_version = Some(1)).await?;
    /// for number in cluster.numbers() {
    ///     assert!(cluster.replica(0).raise_minimum_version(2).await.is_err());
    ///     cluster.restart_with(number, |config| config.service_version = Some(2)).await?;
    /// }
    ///
    /// cluster.replica(0).raise_minimum_version(2).await?;
    /// assert!(cluster.client_with_version(1).get("greeting").await.is_err());
    /// # Ok(()) }
    /// ```
    pub async fn restart_with(
        &self,
        number: usize,
        settings: impl FnOnce(&mut Config),
    ) -> Result<(), Error> {
        let mut config = (*self.host(number).config).clone();
        settings(&mut config);
        lock(&self.hosts)[number].config = Arc::new(config);
        self.restart(number).await
    }

    /// Restarts replica `number`, without waiting for a quorum.
    pub(super) async fn launch(&self, number: usize) -> Result<Cluster, Error> {
        // After a crash this returns the error of its disk.
        let _ = self.stop(number).await;

        let Host { config, disk, .. } = self.host(number);
        let replica = self.builder(number, &config, &disk).start().await?;
        lock(&self.hosts)[number].replica = replica.clone();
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
        let probes = self.numbers().into_iter().map(|number| {
            let leases = self.replica(number).store().leases();
            async move { leases.keep_all_alive(&[PROBE_LEASE]).await.map(|_| leases) }.boxed()
        });
        let (leases, _) = select_ok(probes).await?;

        for number in self.numbers() {
            self.replica(number).skip_time(time);
        }
        for number in self.numbers() {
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

    fn builder(
        &self,
        number: usize,
        config: &Config,
        disk: &FaultyDisk,
    ) -> crate::cluster::Builder {
        let name = name(number);
        let disk = Arc::new(disk.clone());
        let engine =
            self.engine.clone().unwrap_or_else(|| Arc::new(DiskEngine::on(disk, CACHE_BYTES)));
        let builder = Cluster::builder()
            .config(config.clone())
            .data_dir(self.directory.path().join(&name))
            .transport(Arc::new(self.network.transport(&name)))
            .storage(engine)
            .name(name);

        let others: Vec<_> = self.numbers().into_iter().filter(|other| *other != number).collect();
        if others.is_empty() { builder } else { builder.join(others.into_iter().map(self::name)) }
    }
}

/// Returns the name of replica `number`, which is also its address.
fn name(number: usize) -> String {
    format!("replica-{number}")
}
